//! Reads each key of a site file once, with its validator. The defaults are in `schema`, except for
//! those that follow from other keys.
//!
//! A missing or invalid key leaves a finding and a placeholder value, so that one run reads the
//! whole file. A site with findings is never handed out.

mod servers;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use super::defaults::is_default_address;
use super::reader::TableReader;
use super::shown::Disclosure;
use super::values::{self, Network};
use super::{
    BackupConfig, EnrolConfig, GeneralConfig, MAX_OUTAGE_MINUTES, MAX_POWER_CUT_MINUTES,
    MasterConfig, MoosefsConfig, NetworkConfig, NotifyConfig, PowerConfig, RoleConfig, Site,
    SiteSecrets, WatchConfig, gateway, guests, keys, ports, status_page,
};
use crate::{ProxmoxVersion, api_user, ceph, proxmox, storage};

pub(crate) const BOND_MODES: &[&str] = &[
    "balance-rr",
    "active-backup",
    "balance-xor",
    "broadcast",
    "802.3ad",
    "balance-tlb",
    "balance-alb",
];

/// TCP ports of a node on which something else listens: ssh, portmap, the SPICE proxy, the web
/// console, `MooseFS`, and dlm.
const RESERVED_TCP_PORTS: &[u16] = &[
    22, 111, 3128, 8006, 9419, 9420, 9421, 9422, 9423, 9424, 9425, 21064,
];

/// The IDs that IEEE 802.1Q does not reserve.
pub(crate) const VLAN_IDS: RangeInclusive<i64> = 1..=4094;

/// Corosync, the discovery of servers and the guests all send frames of up to 1500 bytes.
const LAN_MTU_BYTES: RangeInclusive<i64> = 1500..=MAX_MTU_BYTES;

/// The limit of Proxmox's own network settings.
pub(crate) const MAX_MTU_BYTES: i64 = 65_520;

/// SMTP with implicit TLS (RFC 8314).
const IMPLICIT_TLS_PORT: u16 = 465;

const WANTED_ROOT_HASH: &str = "the hash of root's password, as `openssl passwd -6` makes it";

/// The contents of `site.secrets_file`.
#[derive(Clone, Default)]
pub(super) struct SecretsFile {
    /// `site.root_password_hash`
    pub(crate) root_password_hash: Option<String>,
    /// `[site.secrets]`
    pub(crate) secrets: SiteSecrets,
    /// `notify.webhook`
    pub(crate) webhook: Option<String>,
    /// Where the secrets came from, if not from `site.secrets_file`.
    pub(crate) given_as: Option<String>,
}

impl SecretsFile {
    /// Stands in for a file that was not read, so that none of its keys is reported as missing.
    pub(super) fn unreadable() -> Self {
        let relay_password = Some(String::new());
        let gateway_password_hash = Some(String::new());
        let secrets = SiteSecrets {
            relay_password,
            gateway_password_hash,
            is_placeholder: true,
            ..SiteSecrets::default()
        };
        Self {
            root_password_hash: Some(String::new()),
            secrets,
            webhook: None,
            given_as: None,
        }
    }
}

/// Reads the whole site file, taking the secrets from `secrets_file` if there is one.
pub(super) fn site(root: &TableReader, secrets_file: Option<&SecretsFile>) -> Site {
    match root.number("schema", 0..=99) {
        Some(1) => {}
        Some(other) => root.report(
            "schema",
            other.to_string(),
            "1, the only one that this version knows",
        ),
        None if root.has("schema") => {}
        None => root.report_missing("schema", "schema = 1 in the first line"),
    }

    let (site, secrets) = general(&root.section("site"), secrets_file);
    let mut network = network(&root.section("network"));
    let rack = site.rack.clone();
    let enrol = enrol(&root.section("enrol"));
    let enrol_port = enrol.port;

    let nodes = servers::nodes(&root.section("nodes"));
    if let Some(range) = nodes.addresses {
        if root.findings().is_set("network.founder") && network.founder != range.first {
            root.report_problem(
                "network.founder",
                "it cannot be combined with nodes.addresses",
                "remove it, because the founder takes the first address of the range",
            );
        }
        network.founder = range.first;
    }
    let nodes_network = node_network(network.lan, network.founder);
    let proxmox = proxmox::read(&root.section("proxmox"));
    let gateway = gateway::read(&root.section("gateway"), &network);
    // The default route's default address is meant for a gateway VM, which needs the cluster first.
    let has_router = gateway.is_none() && !is_default_address("network.gateway", network.gateway);

    let mut site = Site {
        site,
        secrets,
        enrol,
        network,
        networks: crate::networks::read(&root.sections("networks")),
        nodes,
        role: role(&root.section("role"), has_router),
        master: master(&root.section("master")),
        guests: guests::read(&root.section("guests")),
        watch: watch(&root.section("watch"), proxmox.version),
        power: power(&root.section("power")),
        install: servers::install(&root.section("install")),
        disks: servers::disks(&root.section("disks")),
        moosefs: moosefs(&root.section("moosefs"), nodes_network),
        ceph: ceph::read(&root.section("ceph")),
        backup: backup(&root.section("backup")),
        storage: root.sections("storage").iter().map(storage::read).collect(),
        proxmox,
        api_user: root
            .sections("api_user")
            .iter()
            .map(api_user::read)
            .collect(),
        notify: notify(&root.section("notify"), secrets_file),
        status_page: status_page::read(&root.section("status_page"), enrol_port),
        nas: root
            .sections("nas")
            .iter()
            .map(|section| servers::nas(section, &rack))
            .collect(),
        gateway,
        hooks: crate::hooks::read(root),
    };
    site.derive_addresses_from_names();
    root.finish();
    ports::complete_rules(&mut site);
    site
}

/// Reads the secrets file, which must hold nothing else.
pub(super) fn secrets_file(root: &TableReader) -> SecretsFile {
    let section = root.section("site");
    let hash = section.has("root_password_hash").then(|| {
        section
            .secret(
                "root_password_hash",
                WANTED_ROOT_HASH,
                values::root_password_hash,
            )
            .unwrap_or_default()
    });
    let secrets = secrets(&section.section("secrets"));

    section.finish();
    let notify = root.section("notify");
    let webhook = webhook(&notify);
    notify.finish();
    root.finish();
    SecretsFile {
        root_password_hash: hash,
        secrets,
        webhook,
        given_as: None,
    }
}

fn string_or(value: Option<String>, default: &str) -> String {
    value.unwrap_or_else(|| default.to_owned())
}

/// Converts a number whose range has already been checked.
fn number_or<T: TryFrom<i64>>(number: Option<i64>, default: T) -> T {
    number
        .and_then(|number| T::try_from(number).ok())
        .unwrap_or(default)
}

fn general(
    section: &TableReader,
    secrets_file: Option<&SecretsFile>,
) -> (GeneralConfig, SiteSecrets) {
    let external_hash =
        secrets_file.and_then(|secrets_file| secrets_file.root_password_hash.clone());
    check_not_in_both_files(
        section,
        "root_password_hash",
        secrets_file.filter(|_| external_hash.is_some()),
    );
    check_not_in_both_files(section, "secrets", secrets_file);
    // `load` has already read the secrets file. A site that comes from plain text cannot have one.
    if section.has("secrets_file") && secrets_file.is_none() {
        section.report_problem(
            "secrets_file",
            "a second file cannot be read here",
            "use a site file with the secrets merged into it, as `build` writes it",
        );
    }

    let hash = match external_hash {
        Some(hash) => hash,
        None => section
            .secret(
                "root_password_hash",
                WANTED_ROOT_HASH,
                values::root_password_hash,
            )
            .unwrap_or_default(),
    };

    let general = GeneralConfig {
        cluster_name: section.text_or_default("cluster_name", values::cluster_name),
        domain: string_or(
            section.required("domain", "the DNS domain of the nodes", values::node_domain),
            "",
        ),
        rack: section.text_or_default("rack", values::dns_label),
        mail: string_or(
            section.required(
                "mail",
                "the administrator's mail address",
                values::mail_or_local,
            ),
            "",
        ),
        timezone: section.text_or_default("timezone", values::timezone),
        country: section.text_or_default("country", values::country),
        keyboard: section.text_or_default("keyboard", values::keyboard),
        root_password_hash: hash,
        ssh_keys: section
            .text_list("ssh_keys", Disclosure::KeyType, keys::login_key)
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
fn check_not_in_both_files(section: &TableReader, key: &'static str, other: Option<&SecretsFile>) {
    if let Some(other) = other
        && section.has(key)
    {
        let name = other.given_as.as_deref().unwrap_or("site.secrets_file");
        section.report_problem(
            key,
            format!("it is set both here and in {name}"),
            "remove it from one of the two files",
        );
    }
}

fn secrets(section: &TableReader) -> SiteSecrets {
    let wanted_secret = "a secret as `cias-builder init` makes it";
    let secret = |key, accept: fn(&str) -> Result<String, String>| {
        string_or(section.secret(key, wanted_secret, accept), "")
    };
    let wanted_public = "the public half of the key above it";
    let public = |key| {
        string_or(
            section.required_showing(key, Disclosure::KeyType, wanted_public, keys::public_key),
            "",
        )
    };

    let secrets = SiteSecrets {
        key: secret("key", values::site_key),
        join_key: secret("join_key", keys::private_or_removed_key),
        join_key_public: public("join_key_public"),
        enrol_host_key: secret("enrol_host_key", keys::private_key),
        enrol_host_key_public: public("enrol_host_key_public"),
        vrrp_password: secret("vrrp_password", values::vrrp_password),
        // An invalid password becomes empty rather than missing.
        relay_password: section
            .has("relay_password")
            .then(|| secret("relay_password", values::relay_password)),
        gateway_password_hash: section.has("gateway_password_hash").then(|| {
            string_or(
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
            .then(|| secret("disk_key", values::site_key)),
        storage: storage::read_secrets(section),
        api_user: api_user::read_secrets(section),
        is_placeholder: false,
    };

    section.finish();
    keys::check_key_pairs(&secrets, section.findings());
    secrets
}

fn enrol(section: &TableReader) -> EnrolConfig {
    let mode = section.text_or_default(
        "mode",
        values::one_of(&["open", "window", "list", "approve"]),
    );
    let port: u16 = section.number_or_default("port", 1..=65535);
    if RESERVED_TCP_PORTS.contains(&port) {
        section.report(
            "port",
            port.to_string(),
            "a port that no other service of a node uses, such as 7322",
        );
    }
    section.finish();
    EnrolConfig { mode, port }
}

fn network(section: &TableReader) -> NetworkConfig {
    let gateway = section.text_or_default("gateway", values::address);
    let dns = section.text_list("dns", Disclosure::Value, values::address);
    let count = section.list_length("dns").unwrap_or(1);
    if !(1..=3).contains(&count) {
        section.report(
            "dns",
            format!("a list of {count}"),
            "one to three addresses (the resolver reads no more)",
        );
    }

    let net = NetworkConfig {
        lan: section.text_or_default("lan", values::network),
        gateway,
        dns: dns.unwrap_or_else(|| vec![gateway]),
        vip: section.text_or_default("vip", values::address),
        vrid: section
            .number("vrid", 1..=255)
            .and_then(|number| u8::try_from(number).ok()),
        founder: section.text_or_default("founder", values::address),
        bond_mode: section.text_or_default("bond_mode", values::one_of(BOND_MODES)),
        bond_miimon: section.number_or_default("bond_miimon", 10..=10000),
        ports: ports::read(&section.section("ports")),
        wan_address: section.text("wan_address", values::interface),
        wan_gateway: section.text("wan_gateway", values::address),
        witness: section.text("witness", values::address),
        qdevice: section.text("qdevice", values::address),
        vlan: section
            .number("vlan", VLAN_IDS)
            .and_then(|number| u16::try_from(number).ok()),
        guest_vlans: guest_vlans(section),
        vlan_aware: section.flag_or_default("vlan_aware"),
        mtu: section
            .number("mtu", LAN_MTU_BYTES)
            .and_then(|number| u16::try_from(number).ok()),
        ntp: section
            .text_list("ntp", Disclosure::Value, values::time_server)
            .unwrap_or_default(),
    };
    section.finish();
    net
}

/// The guests' VLANs in ascending order, each once.
fn guest_vlans(section: &TableReader) -> Vec<u16> {
    let numbers = section.number_list("guest_vlans", VLAN_IDS);
    let vlans: BTreeSet<u16> = numbers
        .into_iter()
        .flatten()
        .filter_map(|number| u16::try_from(number).ok())
        .collect();
    vlans.into_iter().collect()
}

fn role(section: &TableReader, has_router: bool) -> RoleConfig {
    let founder = section.section("founder");
    let founder_mac = founder.text("mac", values::mac);
    let founder_serial = founder.text("serial", values::serial);

    if founder.has("mac") && founder.has("serial") {
        founder.report_problem(
            "serial",
            "both mac and serial are set",
            "remove one of them",
        );
    } else if section.has("founder") && !founder.has("mac") && !founder.has("serial") {
        section.report_problem(
            "founder",
            "neither mac nor serial is set",
            "set one of them, or remove the table",
        );
    }
    founder.finish();
    let wait_for_lan = section.flag("wait_for_lan").unwrap_or(has_router);
    let priority = section.word_or_number("priority", "auto", 0..=100);
    let allow_small_master = section.flag_or_default("allow_small_master");
    section.finish();
    RoleConfig {
        founder_mac,
        founder_serial,
        wait_for_lan,
        priority: priority.and_then(|number| u8::try_from(number).ok()),
        allow_small_master,
    }
}

/// The nodes' network. In a LAN wider than /16 this is the founder's /16, so that other hosts, such
/// as guests, cannot mount `MooseFS`.
pub(super) fn node_network(lan: Network, founder: Ipv4Addr) -> Network {
    if lan.prefix < 16 {
        Network::containing(founder, 16)
    } else {
        lan
    }
}

fn moosefs(section: &TableReader, nodes: Network) -> MoosefsConfig {
    let enable = section.flag_or_default("enable");
    let moosefs = MoosefsConfig {
        enable,
        goal: section.number_or_default("goal", 1..=9),
        trash_time: section.number_or_default("trash_time", 0..=31_536_000),
        closed: section.flag("closed").or(enable.then_some(true)),
        clients: section
            .text_list("clients", Disclosure::Value, values::client_network)
            .unwrap_or_default(),
        networks: section
            .text_list("networks", Disclosure::Value, values::network)
            .unwrap_or_else(|| vec![nodes]),
        wan_web_view: section.flag_or_default("wan_web_view"),
    };
    if section.list_length("networks") == Some(0) {
        section.report_problem(
            "networks",
            "the list is empty",
            "name at least the nodes' own network",
        );
    }
    section.finish();
    moosefs
}

fn master(section: &TableReader) -> MasterConfig {
    let watchdog = section.text_or_default("watchdog", values::one_of(&["auto", "off"]));
    section.finish();
    MasterConfig { watchdog }
}

fn watch(section: &TableReader, version: Option<ProxmoxVersion>) -> WatchConfig {
    let given = section.number("minutes", 0..=MAX_OUTAGE_MINUTES.into());
    let minutes = number_or(given, WatchConfig::default_minutes(version));
    section.finish();
    WatchConfig { minutes }
}

fn power(section: &TableReader) -> PowerConfig {
    let targets = section.list_or_default("targets", values::address);
    let ups = section
        .text_list("ups", Disclosure::Value, values::ups_name)
        .unwrap_or_default();
    let minutes = section.number_or_default("minutes", 0..=MAX_POWER_CUT_MINUTES.into());
    let ups_only = section.flag_or_default("ups_only");
    section.finish();
    PowerConfig {
        targets,
        ups,
        minutes,
        ups_only,
    }
}

fn backup(section: &TableReader) -> BackupConfig {
    let backup = BackupConfig {
        guests: section.text_or_default("guests", values::schedule),
        gateway: section.text_or_default("gateway", values::schedule),
        storage: section.text("storage", storage::storage_name),
        retention: section.text("retention", storage::retention),
    };
    section.finish();
    backup
}

/// Findings never show the URL, because its path is often a secret.
fn webhook(section: &TableReader) -> Option<String> {
    section.text_showing("webhook", Disclosure::Nothing, values::url)
}

fn notify(section: &TableReader, secrets_file: Option<&SecretsFile>) -> NotifyConfig {
    let external_webhook = secrets_file.and_then(|secrets_file| secrets_file.webhook.clone());
    check_not_in_both_files(
        section,
        "webhook",
        secrets_file.filter(|_| external_webhook.is_some()),
    );

    let relay_user = section.text("relay_user", values::relay_user);
    let relay_port: u16 = section.number_or_default("relay_port", 1..=65535);
    if relay_port == IMPLICIT_TLS_PORT {
        section.report(
            "relay_port",
            relay_port.to_string(),
            "587 with relay_tls = \"required\": the nodes use STARTTLS, which port 465 does not \
             accept",
        );
    }

    // TLS is required by default if there is a user, so that no password is sent in the clear.
    let default_tls = if section.has("relay_user") || section.has("relay_fingerprint") {
        "required"
    } else {
        "may"
    };

    let notify = NotifyConfig {
        mail: section.text("mail", values::mail_or_local),
        relay: section.text("relay", values::host),
        relay_port,
        relay_tls: string_or(
            section.text("relay_tls", values::one_of(&["none", "may", "required"])),
            default_tls,
        ),
        relay_user,
        relay_fingerprint: section.text("relay_fingerprint", values::certificate_fingerprint),
        from: section.text("from", values::mail),
        webhook: external_webhook.or_else(|| webhook(section)),
        webhook_format: section.text(
            "webhook_format",
            values::one_of(&["json", "discord", "slack", "gotify", "ntfy"]),
        ),
    };
    section.finish();
    notify
}
