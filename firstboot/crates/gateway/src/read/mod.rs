//! Reads `router.toml` key by key. An invalid value is reported and replaced by a default, so that
//! one run finds every error.
//!
//! One expression gives a key its name, its default and its check. The finding for an unknown key
//! lists the known ones in the order in which they are read.

mod ports;
mod rows;

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use cias_site::reader::TableReader;
use cias_site::values::{address, interface, mac, mail};
use cias_site::{Disclosure, InterfaceAddress, Network};

pub use self::ports::{ServiceDefaults, service_defaults};
use super::schema::{
    AccessLists, AcmeSection, AdminPageSection, DEFAULT_HOSTNAME, DhcpSection, DnsSection,
    ErrorPage, ExternalAddresses, LanSection, ProxySection, RouterConfig, SiteSection, TlsMode,
    WanSection,
};
use super::values::{self, Choices};

/// The gateway's address in the standard address plan.
pub const DEFAULT_LAN_ADDRESS: InterfaceAddress = InterfaceAddress {
    address: Ipv4Addr::new(10, 0, 0, 254),
    network: Network::DEFAULT_LAN,
};

/// The Master's VIP in the standard address plan.
pub const DEFAULT_MASTER_VIP: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 254);

/// The default DHCP range for unknown hosts.
const DEFAULT_DHCP_RANGE: (Ipv4Addr, Ipv4Addr) = (
    Ipv4Addr::new(10, 251, 0, 1),
    Ipv4Addr::new(10, 251, 254, 254),
);

const LETS_ENCRYPT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

const DEFAULT_ERROR_MESSAGE: &str = "Nothing answers under this name at the moment.";
const WANTED_WAN_ADDRESS: &str = "a WAN address, such as 192.168.56.102";
const IS_ZENTYAL: Choices<bool> = &[("appliance", false), ("zentyal3", true)];
const WANTS_POOL: Choices<bool> = &[("pool", true), ("ignore", false)];
const PORTS: RangeInclusive<i64> = 1..=65_535;

/// Reads the whole file. The rows keep the file's order.
pub fn router(root: &TableReader) -> RouterConfig {
    root.require("schema", "schema = 1 as the first line");
    root.number("schema", 1..=1);

    let site = root.read_section("site", general);
    let lan = root.read_section("lan", lan);
    let wan = root.read_section("wan", wan);
    let external = root.read_section("external", external);
    let proxy = root.read_section("proxy", proxy);
    let (master, forwards_consoles) = root.read_section("master", |section| {
        let master = rows::master(section, lan.master_vip);
        (master, section.flag_or("consoles", true))
    });

    RouterConfig {
        lists: root.read_section("lists", |section| lists(section, external.pve, wan.prefix)),
        dhcp: root.read_section("dhcp", |section| dhcp(section, &lan)),
        dns: root.read_section("dns", |section| dns(section, &site.domain)),
        acme: root.read_section("acme", |section| acme(section, proxy.tls)),
        admin_page: root.read_section("admin_page", admin_page),
        master,
        forwards_consoles,
        error_page: root.read_section("error_page", error_page),
        machines: rows::machines(root, &proxy),
        redirects: rows::enabled_rows(root, "redirect", rows::redirect),
        site,
        lan,
        wan,
        external,
        proxy,
    }
}

/// A list of strings, sorted and without duplicates.
fn sorted_set<T: Ord>(
    section: &TableReader,
    key: &'static str,
    accept: impl Fn(&str) -> Result<T, String>,
) -> Option<Vec<T>> {
    let mut all = section.text_list(key, Disclosure::Value, accept)?;
    all.sort();
    all.dedup();
    Some(all)
}

fn general(section: &TableReader) -> SiteSection {
    let wanted = "the site's domain, such as example.com";
    let domain = section.required("domain", wanted, values::domain);
    let is_zentyal = section.text("mode", values::one_of(IS_ZENTYAL));
    section.number("vmid", 100..=100);
    SiteSection {
        domain: domain.unwrap_or_default(),
        is_zentyal: is_zentyal.unwrap_or_default(),
        hostname: section.text_or("hostname", DEFAULT_HOSTNAME, values::host),
    }
}

fn lan(section: &TableReader) -> LanSection {
    let master_vip = section
        .text("master_vip", address)
        .unwrap_or(DEFAULT_MASTER_VIP);
    LanSection {
        device: section.text_or("device", "lan0", values::device),
        address: section
            .text("address", interface)
            .unwrap_or(DEFAULT_LAN_ADDRESS),
        isolated: section.flag_or("isolated", false),
        master_vip,
        mgmt_ssh: sorted_set(section, "mgmt_ssh", address).unwrap_or_else(|| vec![master_vip]),
        mgmt_macs: sorted_set(section, "mgmt_macs", mac).unwrap_or_default(),
    }
}

fn wan(section: &TableReader) -> WanSection {
    let wanted = "the upstream router, such as 192.168.56.1";
    let gateway = section.required("gateway", wanted, address);
    let gateway = gateway.unwrap_or(Ipv4Addr::UNSPECIFIED);
    if let Some(tag @ 1..) = section.number("vlan", 0..=4094) {
        let consequence =
            format!("the gateway sends no tags: give its NIC net1 tag={tag} in Proxmox VE");
        section.warn("vlan", &consequence);
    }

    WanSection {
        device: section.text_or("device", "wan0", values::device),
        prefix: section
            .required("netmask", values::WANTED_NETMASK, values::netmask)
            .unwrap_or(24),
        gateway,
        forwarders: section
            .text_list("forwarders", Disclosure::Value, address)
            .unwrap_or_else(|| vec![gateway]),
    }
}

fn external(section: &TableReader) -> ExternalAddresses {
    ExternalAddresses {
        pve: section
            .required("pve", WANTED_WAN_ADDRESS, address)
            .unwrap_or(Ipv4Addr::UNSPECIFIED),
        nas: section.text("nas", address),
        vm: section
            .section("vm")
            .pairs(values::guest_index, address)
            .into_iter()
            .collect(),
    }
}

fn lists(section: &TableReader, wan_address: Ipv4Addr, prefix: u8) -> AccessLists {
    let wan_network = || vec![Network::containing(wan_address, prefix).to_string()];
    AccessLists {
        admin: sorted_set(section, "admin", values::source_network).unwrap_or_else(wan_network),
        workplace: sorted_set(section, "workplace", values::source_network).unwrap_or_default(),
        blacklist: sorted_set(section, "blacklist", values::source_network).unwrap_or_default(),
    }
}

fn dhcp(section: &TableReader, lan: &LanSection) -> DhcpSection {
    let is_in_lan = |(first, last): &(Ipv4Addr, Ipv4Addr)| {
        lan.address.network.has_host_address(*first) && lan.address.network.has_host_address(*last)
    };

    let range = section.text("range", values::address_range);
    if let Some((first, last)) = range.filter(|range| !is_in_lan(range)) {
        let wanted = "addresses in the network of lan.address";
        section.report("range", format!("{first}-{last}"), wanted);
    }
    let range = range.or(Some(DEFAULT_DHCP_RANGE).filter(is_in_lan));

    let wants_pool = section.text("unknown", values::one_of(WANTS_POOL));
    if wants_pool == Some(true) && range.is_none() {
        section.require("range", "FIRST-LAST in the network of lan.address");
    }

    let authoritative = section.flag("authoritative");
    let warn_of_strangers = |key, harm| {
        let consequence = format!("strangers on the same wire {harm}, since lan.isolated is false");
        section.warn(key, &consequence);
    };
    if !lan.isolated && wants_pool == Some(true) {
        warn_of_strangers("unknown", "get leases");
    }
    if !lan.isolated && authoritative == Some(true) {
        warn_of_strangers("authoritative", "lose the leases of their own network");
    }

    let pool = range.filter(|_| wants_pool.unwrap_or(lan.isolated));
    // Only an authoritative server renews a lease that it has lost in a failover. That harms nobody
    // where strangers get no answer.
    let answers_no_stranger = lan.isolated || pool.is_none();
    DhcpSection {
        enable: section.flag_or("enable", true),
        pool,
        lease: section.text_or("lease", "1h", values::lease_time),
        authoritative: authoritative.unwrap_or(answers_no_stranger),
    }
}

fn dns(section: &TableReader, domain: &str) -> DnsSection {
    let extra_zones = sorted_set(section, "zones", values::domain).unwrap_or_default();
    DnsSection {
        authoritative_on_wan: section.flag_or("authoritative_on_wan", true),
        forward_unknown: section.flag_or("forward_unknown", true),
        nameserver: section.text_or("nameserver", "ns", values::host),
        ttl: section.number_or("ttl", 300, 1..=604_800),
        zones: [domain.to_owned()]
            .into_iter()
            .chain(extra_zones.into_iter().filter(|zone| zone != domain))
            .collect(),
        records: rows::enabled_rows(section, "record", rows::record),
    }
}

fn proxy(section: &TableReader) -> ProxySection {
    ProxySection {
        http_port: section.number_or("http_port", 80, PORTS),
        https_port: section.number_or("https_port", 443, PORTS),
        alive: section.number_or("alive", 30, 1..=3600),
        timeout: section.number_or("timeout", 300, 1..=86_400),
        tls: section
            .text("tls", values::one_of(values::TLS_MODES))
            .unwrap_or(TlsMode::Off),
        redirect_to_https: section.flag_or("redirect_to_https", false),
    }
}

/// The table is validated even while `proxy.tls` does not use it.
fn acme(section: &TableReader, tls: TlsMode) -> Option<AcmeSection> {
    let directory = section.text_or("directory", LETS_ENCRYPT_DIRECTORY, values::acme_directory);
    let email = section.text("email", mail);
    let has_agreed = section.flag("agree_to_terms");
    // A key that was pasted by mistake must not appear in the finding.
    let ca_certificate = if section.has("ca_certificate") {
        let wanted = "a PEM certificate";
        section.secret("ca_certificate", wanted, values::pem_certificates)
    } else {
        None
    };
    if tls != TlsMode::Acme {
        return None;
    }

    let wanted = "true, once you have read the certificate authority's terms of service";
    if has_agreed == Some(false) {
        section.report("agree_to_terms", "false", wanted);
    }
    section.require("agree_to_terms", wanted);
    Some(AcmeSection {
        directory,
        email,
        ca_certificate,
    })
}

fn admin_page(section: &TableReader) -> AdminPageSection {
    AdminPageSection {
        enable: section.flag_or("enable", true),
    }
}

/// The limits keep the page within one buffer of `haproxy`, even if each character needs an entity.
fn error_page(section: &TableReader) -> ErrorPage {
    let links = [
        ("Home", section.text("home", values::link)),
        ("About", section.text("about", values::link)),
        ("Contact", section.text("contact", values::contact)),
    ];
    ErrorPage {
        title: section.text_or("title", "Service not available", values::bounded_text(100)),
        message: section.text_or("message", DEFAULT_ERROR_MESSAGE, values::bounded_text(1000)),
        html: section.flag_or("html", false),
        links: links
            .into_iter()
            .filter_map(|(label, url)| Some((label, url?)))
            .collect(),
    }
}
