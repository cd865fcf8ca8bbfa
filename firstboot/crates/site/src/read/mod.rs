//! Reads a site file, section by section. Each key is [declared](crate::schema::declare) where it
//! is read.
//!
//! A missing or invalid key leaves a finding and a placeholder value, so that one run reads the
//! whole file. A site with findings is never handed out.

mod general;
mod network;
mod notify;
mod servers;

pub(crate) use general::{SecretsFile, declare_secrets_file, secrets_file};
pub(crate) use network::{BOND_MODES, MAX_MTU_BYTES, VLAN_IDS, node_network};

use crate::findings::Findings;
use crate::reader::TableReader;
use crate::schema::Effect::{AtNextUse, AtOnce, Never};
use crate::schema::declare;
use crate::{
    BackupConfig, MAX_OUTAGE_MINUTES, MAX_POWER_CUT_MINUTES, MasterConfig, MoosefsConfig, Network,
    PowerConfig, ProxmoxVersion, RoleConfig, Site, WatchConfig, api_user, ceph, gateway, guests,
    ports, proxmox, status_page, storage, values,
};

/// The site of an empty file, for a simulation. It lacks the keys that have no default, such as the
/// secrets.
pub fn defaults() -> Site {
    site(&TableReader::empty(&Findings::new("", ""), None), None)
}

/// Reads the whole site file, taking the secrets from `secrets_file` if there is one.
pub(super) fn site(root: &TableReader, secrets_file: Option<&SecretsFile>) -> Site {
    match root.number("schema", 0..=99) {
        Some(1) => {}
        Some(other) => root.report("schema", other, "1, the only one that this version knows"),
        None => root.require("schema", "schema = 1 in the first line"),
    }

    let (site, secrets) = root.read_section("site", |it| general::general(it, secrets_file));
    let mut network = root.read_section("network", network::network);
    let rack = site.rack.clone();
    let enrol = root.read_section("enrol", network::enrol);
    let enrol_port = enrol.port;

    let nodes = root.read_section("nodes", servers::nodes);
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
    let proxmox = root.read_section("proxmox", proxmox::read);
    let gateway = root.read_section("gateway", |it| gateway::read(it, &network));
    // The default route's default address is meant for a gateway VM, which needs the cluster first.
    let has_router = gateway.is_none() && network.gateway.to_string() != network::DEFAULT_GATEWAY;

    let mut site = Site {
        site,
        secrets,
        enrol,
        network,
        networks: crate::networks::read(&root.sections("networks")),
        nodes,
        role: root.read_section("role", |it| role(it, has_router)),
        master: root.read_section("master", master),
        guests: root.read_section("guests", guests::read),
        watch: root.read_section("watch", |it| watch(it, proxmox.version)),
        power: root.read_section("power", power),
        install: root.read_section("install", servers::install),
        disks: root.read_section("disks", servers::disks),
        moosefs: root.read_section("moosefs", |it| moosefs(it, nodes_network)),
        ceph: root.read_section("ceph", ceph::read),
        backup: root.read_section("backup", backup),
        storage: root.sections("storage").iter().map(storage::read).collect(),
        proxmox,
        api_user: root.read_sections("api_user", api_user::read),
        template: root.read_sections("template", crate::template::read),
        notify: root.read_section("notify", |it| notify::notify(it, secrets_file)),
        status_page: root.read_section("status_page", |it| status_page::read(it, enrol_port)),
        nas: root.read_sections("nas", |it| servers::nas(it, &rack)),
        gateway,
        hooks: crate::hooks::read(root),
    };
    site.derive_addresses_from_names();
    root.finish();
    ports::complete_rules(&mut site);
    crate::networks::take_fixed_addresses(&mut site);
    site
}

fn role(section: &TableReader, has_router: bool) -> RoleConfig {
    let founder = section.section("founder");
    let founder_mac = declare(&founder, "mac", AtNextUse)
        .means("the server that creates the cluster, by the MAC address of one of its NICs")
        .reported_as("role.founder_mac")
        .text(values::mac);
    let founder_serial = declare(&founder, "serial", AtNextUse)
        .means("the server that creates the cluster, by its serial number")
        .reported_as("role.founder_serial")
        .text(values::serial);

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

    RoleConfig {
        founder_mac,
        founder_serial,
        wait_for_lan: declare(section, "wait_for_lan", AtNextUse)
            .means(
                "whether a server creates a cluster only once it has [heard the router or another \
                 server](../concepts/joining.md#a-port-that-passes-nothing); by default true with \
                 another `network.gateway` than 10.0.0.254. A site with a gateway VM never waits",
            )
            .flag_or(has_router),
        priority: declare(section, "priority", AtOnce)
            .means(
                "priority to become Master; 0 means never, and \"auto\" is 50 if the hardware is \
                 sufficient and otherwise depends on `allow_small_master`",
            )
            .number_or_word(&["auto"], 0..=100),
        allow_small_master: declare(section, "allow_small_master", AtOnce)
            .means(
                "whether \"auto\" gives a server below a Master's hardware minimum a low priority \
                 instead of 0",
            )
            .flag_or(true),
    }
}

fn moosefs(section: &TableReader, nodes: Network) -> MoosefsConfig {
    let enable = declare(section, "enable", Never)
        .means("whether the site [uses MooseFS](../concepts/storage.md)")
        .flag_or(true);
    MoosefsConfig {
        enable,
        goal: declare(section, "goal", AtOnce)
            .means("number of copies of each chunk")
            .number_or(2, 1..=9),
        trash_time: declare(section, "trash_time", AtOnce)
            .means("seconds for which deleted files are kept")
            .number_or(86_400, 0..=31_536_000),
        closed: {
            let closed = declare(section, "closed", AtOnce)
                .means(
                    "whether [only the nodes and `clients`](../how-to/close-the-storage.md) reach \
                     MooseFS, and need a key or a password",
                )
                .flag_or(enable);
            (enable || section.has("closed")).then_some(closed)
        },
        clients: declare(section, "clients", AtOnce)
            .means(
                "addresses or networks besides the nodes that may reach closed storage; by default \
                 none",
            )
            .list(values::client_network),
        networks: declare(section, "networks", AtOnce)
            .means(
                "networks that may mount open storage; by default `network.lan`, or the founder's \
                 /16 in a wider LAN",
            )
            .not_empty("name at least the nodes' own network")
            .list_or(vec![nodes], values::network),
        wan_web_view: declare(section, "wan_web_view", AtOnce)
            .means(
                "whether the web view on port 9425, which has no login, is open on \
                 `network.wan_address` too",
            )
            .flag_or(false),
    }
}

fn master(section: &TableReader) -> MasterConfig {
    MasterConfig {
        watchdog: declare(section, "watchdog", AtOnce)
            .means(
                "only on Proxmox VE 3.2: whether the kernel reboots a node whose election daemon \
                 has died",
            )
            .text_or("auto", values::one_of(&["auto", "off"])),
    }
}

fn watch(section: &TableReader, version: Option<ProxmoxVersion>) -> WatchConfig {
    let default = WatchConfig::default_minutes(version);
    WatchConfig {
        minutes: declare(section, "minutes", AtOnce)
            .means(
                "minutes until an unreachable node is removed; 0 means never. With \
                 `proxmox.version = \"3.2\"` the default is 30",
            )
            .number_or(default, 0..=MAX_OUTAGE_MINUTES.into()),
    }
}

fn power(section: &TableReader) -> PowerConfig {
    PowerConfig {
        targets: declare(section, "targets", AtOnce)
            .means(
                "addresses whose answer to a ping shows that the building has power, without \
                 `ups_only`",
            )
            .with_example("8.8.8.8")
            .list_or(vec![[8, 8, 8, 8].into()], values::address),
        ups: declare(section, "ups", AtOnce)
            .means(
                "UPS units to ask through NUT, besides those attached to the node; needs the \
                 package `nut-client`",
            )
            .list(values::ups_name),
        minutes: declare(section, "minutes", AtOnce)
            .means("minutes from a power cut until the nodes shut down; 0 means never")
            .number_or(15, 0..=MAX_POWER_CUT_MINUTES.into()),
        ups_only: declare(section, "ups_only", AtOnce)
            .means("whether a power cut counts only if a UPS reports it")
            .flag_or(true),
    }
}

fn backup(section: &TableReader) -> BackupConfig {
    BackupConfig {
        guests: declare(section, "guests", AtOnce)
            .means(
                "when guests are backed up. Proxmox VE 9 also takes schedules such as `*/2:00` and \
                 `monthly`",
            )
            .text_or("0 4 * * 7", values::schedule),
        gateway: declare(section, "gateway", AtOnce)
            .means("when the gateway VM is backed up")
            .text_or("0 2 * * 1", values::schedule),
        storage: declare(section, "storage", AtOnce)
            .means(
                "the `[[storage]]` or `[[nas]]` for the backups of all guests but the gateway VM; \
                 by default `a_mfs`, or without MooseFS `cias-backup` on each node's system disk",
            )
            .text(storage::storage_name),
        retention: declare(section, "retention", AtOnce)
            .means(
                "which of those backups are kept; by default two in the cluster, and elsewhere the \
                 storage decides. For a NAS, `init` writes \"keep-last=4\"",
            )
            .with_caveat("at the next backup, which deletes the backups that it does not keep")
            .text(storage::retention),
    }
}
