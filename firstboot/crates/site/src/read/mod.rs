//! Reads each key of a site file once, with its default and its validator.
//!
//! A missing or invalid key leaves a finding and a placeholder value, so that one run reads the whole
//! file. A site with findings is never handed out.

mod servers;

use std::net::Ipv4Addr;

use super::gateway;
use super::guests;
use super::keys;
use super::ports;
use super::reader::Section;
use super::shown::Show;
use super::values::{self, Network};
use super::{
    Backup, Enrol, General, Master, Moosefs, Net, Notify, PortRules, Power, Role, Secrets, Site,
    Watch,
};

const BOND_MODES: &[&str] = &[
    "balance-rr",
    "active-backup",
    "balance-xor",
    "broadcast",
    "802.3ad",
    "balance-tlb",
    "balance-alb",
];

/// TCP ports of a node on which something else listens: ssh, portmap, the SPICE proxy, the web console,
/// `MooseFS`, and dlm.
const TAKEN_PORTS: &[u16] = &[
    22, 111, 3128, 8006, 9419, 9420, 9421, 9422, 9423, 9424, 9425, 21064,
];

/// SMTP with implicit TLS (RFC 8314).
const SUBMISSIONS: u16 = 465;

const HASH: &str = "the hash of root's password, as `openssl passwd -6` makes it";

/// The contents of `site.secrets_file`.
#[derive(Clone, Default)]
pub(super) struct Second {
    /// `site.root_password_hash`
    pub hash: Option<String>,
    /// `[site.secrets]`
    pub secrets: Secrets,
    /// `notify.webhook`
    pub webhook: Option<String>,
}

impl Second {
    /// Stands in for a file that could not be read, so that none of its keys is reported as missing.
    pub(super) fn unread() -> Self {
        let relay_password = Some(String::new());
        let gateway_password_hash = Some(String::new());
        let secrets = Secrets {
            relay_password,
            gateway_password_hash,
            ..Secrets::default()
        };
        Self {
            hash: Some(String::new()),
            secrets,
            webhook: None,
        }
    }
}

/// Reads the whole site file, taking the secrets from `secrets_file` if there is one.
pub(super) fn site(root: &Section, secrets_file: Option<&Second>) -> Site {
    match root.number("schema", 0..=99) {
        Some(1) => {}
        Some(other) => root.note(
            "schema",
            other.to_string(),
            "1, the only one that this version knows",
        ),
        None if root.has("schema") => {}
        None => root.note_missing("schema", "schema = 1 in the first line"),
    }

    let (site, secrets) = general(&root.section("site"), secrets_file);
    let network = network(&root.section("network"));
    let nodes_network = nodes_of(network.lan, network.founder);
    let rack = site.rack.clone();

    let site = Site {
        site,
        secrets,
        enrol: enrol(&root.section("enrol")),
        network: network.clone(),
        nodes: servers::nodes(&root.section("nodes")),
        role: role(&root.section("role")),
        master: master(&root.section("master")),
        guests: guests::read(&root.section("guests")),
        watch: watch(&root.section("watch")),
        power: power(&root.section("power")),
        install: servers::install(&root.section("install")),
        disks: servers::disks(&root.section("disks")),
        moosefs: moosefs(&root.section("moosefs"), nodes_network),
        backup: backup(&root.section("backup")),
        notify: notify(&root.section("notify"), secrets_file),
        nas: root
            .sections("nas")
            .iter()
            .map(|section| servers::nas(section, &rack))
            .collect(),
        gateway: gateway::read(&root.section("gateway"), &network),
    };
    root.finish();
    site
}

/// Reads the secrets file, which must hold nothing else.
pub(super) fn second(root: &Section) -> Second {
    let section = root.section("site");
    let hash = section.has("root_password_hash").then(|| {
        section
            .secret("root_password_hash", HASH, values::password_hash)
            .unwrap_or_default()
    });
    let secrets = secrets(&section.section("secrets"));

    section.finish();
    let notify = root.section("notify");
    let webhook = webhook(&notify);
    notify.finish();
    root.finish();
    Second {
        hash,
        secrets,
        webhook,
    }
}

fn or(value: Option<String>, default: &str) -> String {
    value.unwrap_or_else(|| default.to_owned())
}

/// Converts a number whose range has already been checked.
fn narrow<T: TryFrom<i64>>(number: Option<i64>, default: T) -> T {
    number
        .and_then(|number| T::try_from(number).ok())
        .unwrap_or(default)
}

fn general(section: &Section, secrets_file: Option<&Second>) -> (General, Secrets) {
    let external_hash = secrets_file.and_then(|secrets_file| secrets_file.hash.clone());
    in_one_file(section, "root_password_hash", external_hash.is_some());
    in_one_file(section, "secrets", secrets_file.is_some());
    // `load` has already read the secrets file. A site that comes from plain text cannot have one.
    if section.has("secrets_file") && secrets_file.is_none() {
        section.note(
            "secrets_file",
            "a second file",
            "the secrets merged into this one, as `build` does",
        );
    }

    let hash = match external_hash {
        Some(hash) => hash,
        None => section
            .secret("root_password_hash", HASH, values::password_hash)
            .unwrap_or_default(),
    };

    let general = General {
        cluster_name: or(
            section.text("cluster_name", values::cluster_name),
            "DLLL-CIAS",
        ),
        domain: or(
            section.needed("domain", "the DNS domain of the nodes", values::domain),
            "",
        ),
        rack: or(section.text("rack", values::label), "rack-a"),
        mail: or(
            section.needed("mail", "the administrator's mail address", values::mail),
            "",
        ),
        timezone: or(section.text("timezone", values::timezone), "Europe/Berlin"),
        country: or(section.text("country", values::country), "de"),
        keyboard: or(section.text("keyboard", values::keyboard), "en-us"),
        root_password_hash: hash,
        ssh_keys: section
            .texts("ssh_keys", Show::KeyKind, keys::public)
            .unwrap_or_default(),
    };

    let secrets = match secrets_file {
        Some(secrets_file) => secrets_file.secrets.clone(),
        None => secrets(&section.section("secrets")),
    };
    section.finish();
    (general, secrets)
}

/// Reports a secret that is set in both files.
fn in_one_file(section: &Section, key: &'static str, is_elsewhere: bool) {
    if is_elsewhere && section.has(key) {
        section.note(
            key,
            "it here and in site.secrets_file",
            "it in one of the two files",
        );
    }
}

fn secrets(section: &Section) -> Secrets {
    let wanted_secret = "a secret as `cias-builder init` makes it";
    let secret = |key, accept: fn(&str) -> Result<String, String>| {
        or(section.secret(key, wanted_secret, accept), "")
    };
    let wanted_public = "the public half of the key above it";
    let public = |key| {
        or(
            section.shown_needed(key, Show::KeyKind, wanted_public, keys::public),
            "",
        )
    };

    let secrets = Secrets {
        key: secret("key", values::key),
        join_key: secret("join_key", keys::private_or_forgotten),
        join_key_public: public("join_key_public"),
        enrol_host_key: secret("enrol_host_key", keys::private),
        enrol_host_key_public: public("enrol_host_key_public"),
        vrrp_password: secret("vrrp_password", values::vrrp_password),
        // An invalid password becomes empty rather than missing.
        relay_password: section
            .has("relay_password")
            .then(|| secret("relay_password", values::relay_password)),
        gateway_password_hash: section.has("gateway_password_hash").then(|| {
            or(
                section.secret(
                    "gateway_password_hash",
                    "a hash as `openssl passwd -6` makes it",
                    values::password_hash,
                ),
                "",
            )
        }),
        disk_key: section
            .has("disk_key")
            .then(|| secret("disk_key", values::key)),
    };

    section.finish();
    keys::judge_pairs(&secrets, section.findings());
    secrets
}

fn enrol(section: &Section) -> Enrol {
    let mode = or(
        section.text("mode", values::word(&["open", "window", "list", "approve"])),
        "open",
    );
    let port = narrow(section.number("port", 1..=65535), 7322);
    if TAKEN_PORTS.contains(&port) {
        section.note(
            "port",
            port.to_string(),
            "a port that no other service of a node uses, such as 7322",
        );
    }
    section.finish();
    Enrol { mode, port }
}

fn network(section: &Section) -> Net {
    let address = |key, default: [u8; 4]| {
        section
            .text(key, values::address)
            .unwrap_or_else(|| Ipv4Addr::from(default))
    };

    let gateway = address("gateway", [10, 0, 0, 254]);
    let dns = section.texts("dns", Show::Value, values::address);
    let count = section.length("dns").unwrap_or(1);
    if !(1..=3).contains(&count) {
        section.note(
            "dns",
            format!("a list of {count}"),
            "one to three addresses (the resolver reads no more)",
        );
    }

    let net = Net {
        lan: section.text("lan", values::network).unwrap_or(Network::LAN),
        gateway,
        dns: dns.unwrap_or_else(|| vec![gateway]),
        vip: address("vip", [10, 254, 0, 254]),
        vrid: section
            .number("vrid", 1..=255)
            .and_then(|number| u8::try_from(number).ok()),
        founder: address("founder", [10, 254, 0, 1]),
        bond_mode: or(
            section.text("bond_mode", values::word(BOND_MODES)),
            "active-backup",
        ),
        bond_miimon: narrow(section.number("bond_miimon", 10..=10000), 100),
        ports: ports(&section.section("ports")),
        wan_address: section.text("wan_address", values::interface),
        wan_gateway: section.text("wan_gateway", values::address),
        witness: section.text("witness", values::address),
    };
    section.finish();
    net
}

fn ports(section: &Section) -> PortRules {
    let list = |key| {
        section
            .texts(key, Show::Value, ports::mark)
            .unwrap_or_default()
    };
    let rules = PortRules {
        also: list("also"),
        except: list("except"),
    };
    if let Some(both) = rules.also.iter().find(|mark| rules.except.contains(mark)) {
        section.note(
            "except",
            format!("{both}, which network.ports.also has too"),
            "it in one of the two lists",
        );
    }
    section.finish();
    rules
}

fn role(section: &Section) -> Role {
    let founder = section.section("founder");
    let founder_mac = founder.text("mac", values::mac);
    let founder_serial = founder.text("serial", values::serial);

    if founder.has("mac") && founder.has("serial") {
        founder.note("serial", "mac and serial", "only one of them");
    } else if section.has("founder") && !founder.has("mac") && !founder.has("serial") {
        section.note(
            "founder",
            "neither mac nor serial",
            "one of them, or no founder at all",
        );
    }
    founder.finish();
    let priority = section.word_or_number("priority", "auto", 0..=100);
    section.finish();
    Role {
        founder_mac,
        founder_serial,
        priority: priority.and_then(|number| u8::try_from(number).ok()),
    }
}

/// The nodes' network. In a LAN wider than /16 this is the founder's /16, so that other hosts, such as
/// guests, cannot mount `MooseFS`.
pub(super) fn nodes_of(lan: Network, founder: Ipv4Addr) -> Network {
    if lan.prefix < 16 {
        Network::containing(founder, 16)
    } else {
        lan
    }
}

fn moosefs(section: &Section, nodes: Network) -> Moosefs {
    let moosefs = Moosefs {
        goal: narrow(section.number("goal", 1..=9), 2),
        trash_time: narrow(section.number("trash_time", 0..=31_536_000), 86400),
        networks: section
            .texts("networks", Show::Value, values::network)
            .unwrap_or_else(|| vec![nodes]),
        wan_web_view: section.flag("wan_web_view").unwrap_or(false),
    };
    if section.length("networks") == Some(0) {
        section.note(
            "networks",
            "an empty list",
            "at least one network: the nodes themselves must mount",
        );
    }
    section.finish();
    moosefs
}

fn master(section: &Section) -> Master {
    let watchdog = or(
        section.text("watchdog", values::word(&["auto", "off"])),
        "auto",
    );
    section.finish();
    Master { watchdog }
}

fn watch(section: &Section) -> Watch {
    let minutes = narrow(section.number("minutes", 0..=43_200), 30);
    section.finish();
    Watch { minutes }
}

fn power(section: &Section) -> Power {
    let targets = section
        .texts("targets", Show::Value, values::address)
        .unwrap_or_else(|| vec![Ipv4Addr::new(8, 8, 8, 8)]);
    let ups = section
        .texts("ups", Show::Value, values::ups_name)
        .unwrap_or_default();
    let minutes = narrow(section.number("minutes", 0..=1440), 15);
    section.finish();
    Power {
        targets,
        ups,
        minutes,
    }
}

fn backup(section: &Section) -> Backup {
    let backup = Backup {
        guests: or(section.text("guests", values::schedule), "0 2 * * 7"),
        gateway: or(section.text("gateway", values::schedule), "0 2 * * 1"),
    };
    section.finish();
    backup
}

/// Findings never show the URL, because its path is often a secret.
fn webhook(section: &Section) -> Option<String> {
    section.shown_text("webhook", Show::Nothing, values::url)
}

fn notify(section: &Section, secrets_file: Option<&Second>) -> Notify {
    let external_webhook = secrets_file.and_then(|secrets_file| secrets_file.webhook.clone());
    in_one_file(section, "webhook", external_webhook.is_some());

    let relay_user = section.text("relay_user", values::relay_user);
    let relay_port = narrow(section.number("relay_port", 1..=65535), 25);
    if relay_port == SUBMISSIONS {
        section.note(
            "relay_port",
            relay_port.to_string(),
            "587 with relay_tls = \"required\": postfix 2.9 on the target begins in the clear and then asks for TLS, which 465 does not take",
        );
    }

    // TLS is required by default if there is a user, so that no password is sent in the clear.
    let default_tls = if section.has("relay_user") {
        "required"
    } else {
        "may"
    };

    let notify = Notify {
        mail: section.text("mail", values::mail),
        relay: section.text("relay", values::host),
        relay_port,
        relay_tls: or(
            section.text("relay_tls", values::word(&["none", "may", "required"])),
            default_tls,
        ),
        relay_user,
        webhook: external_webhook.or_else(|| webhook(section)),
    };
    section.finish();
    notify
}
