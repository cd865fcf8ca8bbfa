//! The roles, names and addresses that follow from a site file, before any server has been seen.
//! Pure.

use std::fmt::Write;
use std::net::Ipv4Addr;

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_machine::facts::minimum::DEFAULT_PRIORITY;
use cias_site::networks::{ExtraNetwork, Traffic};
use cias_site::template::TemplateConfig;
use cias_site::vrid::virtual_router_id;
use cias_site::{
    DiskFilter, MAX_NODES, MachineEntry, NasConfig, NicRules, NodeIdentity, Site, ceph, gateway,
};
use serde::Serialize;

use super::storage;
use crate::commands::site_urls::SiteUrls;
use crate::payload::shipped::PackageSelection;
use crate::source::family::Family;

/// The minimum hardware of a Master. With less, the priority "auto" is low or 0.
const MASTER_MINIMUM_HARDWARE: &str = "8 GB of memory, an 80 GB system disk, and VT or AMD-V";

#[derive(Debug, Serialize)]
pub(crate) struct SitePlan {
    pub(crate) founder: FounderPlan,
    /// The VIP.
    pub(crate) master: Ipv4Addr,
    /// The addresses and names of the other nodes.
    pub(crate) pool: AddressPool,
    /// The servers that the site names.
    pub(crate) machines: Vec<ListedServer>,
    /// The storage servers outside the cluster.
    pub(crate) nas: Vec<NasConfig>,
    /// The virtual machine through which the guests are reached.
    pub(crate) gateway: GatewayPlan,
}

/// The node that creates the cluster.
#[derive(Debug, Serialize)]
pub(crate) struct FounderPlan {
    /// The MAC address or serial number that pins the founder, if any.
    pub(crate) pinned_by: Option<String>,
    /// Whether the servers elect the founder. If none is pinned and every priority is 0, there is
    /// none.
    pub(crate) elected: bool,
    /// The founder's permanent address and names.
    #[serde(flatten)]
    pub(crate) identity: NodeIdentity,
}

/// The gateway VM.
#[derive(Debug, Serialize)]
pub(crate) struct GatewayPlan {
    /// The guest id.
    pub(crate) guest: u32,
    /// The backup schedule, in cron's format.
    pub(crate) backup: String,
}

/// The addresses that nodes get one by one as they join.
#[derive(Debug, Serialize)]
pub(crate) struct AddressPool {
    pub(crate) first: Ipv4Addr,
    pub(crate) first_name: String,
    pub(crate) last: Ipv4Addr,
    pub(crate) last_name: String,
    pub(crate) nodes: u32,
}

/// One entry of `[[nodes.machine]]`.
#[derive(Debug, Serialize)]
pub(crate) struct ListedServer {
    /// The MAC address or serial number that identifies the server.
    pub(crate) matched_by: String,
    pub(crate) founder: bool,
    /// The entry's own host name.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// Address and names, if the entry fixes them.
    #[serde(rename = "place")]
    pub(crate) identity: Option<NodeIdentity>,
    /// Address and names if the server becomes the founder.
    #[serde(skip)]
    identity_as_founder: NodeIdentity,
    /// `None` if the priority follows from the hardware.
    pub(crate) priority: Option<u8>,
    /// Which disk becomes the system's.
    pub(crate) disk: DiskFilter,
    /// The addresses in the further networks, if the entry fixes the one in the LAN.
    other_addresses: Vec<Ipv4Addr>,
}

impl SitePlan {
    pub(crate) fn new(site: &Site) -> Self {
        let mac = &site.role.founder_mac;
        let serial = &site.role.founder_serial;
        let is_founder = |machine: &&MachineEntry| site.is_founder_entry(machine);

        let rows = site.nodes.rows;
        let positions = site.nodes.positions;
        let first = (rows.0, positions.0);
        let last = (rows.1, positions.1);
        let count = |(low, high): (u8, u8)| u32::from(high - low) + 1;

        let server = |machine: &MachineEntry| {
            let founder = is_founder(&machine);
            let identity = if founder {
                Some(site.founder_identity(Some(machine)))
            } else {
                site.entry_identity(machine)
            };
            ListedServer {
                matched_by: describe_hardware_id(machine.mac.as_deref(), machine.serial.as_deref())
                    .unwrap_or_default(),
                founder,
                name: machine.name.clone(),
                other_addresses: identity
                    .as_ref()
                    .map_or_default(|it| site.other_addresses_of(it.address)),
                identity,
                identity_as_founder: site.founder_identity(Some(machine)),
                priority: machine.priority.or(site.role.priority),
                disk: machine
                    .disk
                    .clone()
                    .unwrap_or_else(|| site.install.disk.clone()),
            }
        };

        let pinned_by = describe_hardware_id(mac.as_deref(), serial.as_deref());
        // `None` follows from the hardware and may be above 0.
        let mut priorities = site
            .nodes
            .machine
            .iter()
            .map(|machine| machine.priority.or(site.role.priority));
        let has_candidate =
            site.role.priority != Some(0) || priorities.any(|priority| priority != Some(0));

        Self {
            founder: FounderPlan {
                elected: pinned_by.is_none() && has_candidate,
                pinned_by,
                identity: site.founder_identity(site.nodes.machine.iter().find(is_founder)),
            },
            master: site.network.vip,
            pool: AddressPool {
                first: site.address_of(first),
                first_name: site.pool_identity(None, first).name,
                last: site.address_of(last),
                last_name: site.pool_identity(None, last).name,
                nodes: count(rows) * count(positions),
            },
            machines: site.nodes.machine.iter().map(server).collect(),
            nas: site.nas.clone(),
            gateway: GatewayPlan {
                guest: GATEWAY_VM_ID,
                backup: site.backup.gateway.clone(),
            },
        }
    }

    /// Without keepalived there is no VIP, and the founder stays the Master.
    pub(crate) fn urls(&self, site: &Site, selection: &PackageSelection) -> SiteUrls {
        let master = if selection.has_keepalived() {
            self.master
        } else {
            self.founder.identity.address
        };
        SiteUrls::new(site, master)
    }

    /// The plan as text, for an ISO of `family` with the programs of `selection`.
    pub(crate) fn to_text(
        &self,
        site: &Site,
        family: &dyn Family,
        selection: &PackageSelection,
    ) -> String {
        let founder = &self.founder;
        let pool = &self.pool;
        let net = &site.network;
        let wan_line = net.wan_address.zip(net.wan_gateway).map(|(wan, gateway)| {
            format!(
                "outside   {}/{}, gateway {gateway}\n",
                wan.address, wan.network.prefix
            )
        });
        // This fails only with a broken site key, which a valid site does not have.
        let vrid =
            virtual_router_id(site).map_or(String::new(), |vrid| format!(", VRRP number {vrid}"));
        let vip = match (selection.has_keepalived(), can_fail_over(site, selection)) {
            (true, true) => format!("(moves with the role){vrid}"),
            (true, false) => format!("(stays with the founder){vrid}"),
            (false, _) => "(not set up without keepalived)".to_owned(),
        };
        let limit = if pool.nodes as usize >= MAX_NODES {
            format!("limit     a cluster has at most {MAX_NODES} nodes\n")
        } else {
            String::new()
        };

        let mut text = format!(
            "cluster   {} ({})\n\
             founder   {}, {}\n\
             priority  {}\n\
             nodes     {} to {}, room for {}\n{limit}\
             names     {} to {}\n\
             Master    {} {vip}\n\
             network   {}/{}, gateway {}, bond0 {} below vmbr0\n{}{}{}",
            site.site.cluster_name,
            site.site.domain,
            founder.describe_identity(site),
            founder.how_chosen(),
            describe_priority(site),
            pool.first,
            pool.last,
            pool.nodes,
            pool.first_name,
            pool.last_name,
            self.master,
            net.lan.base,
            net.lan.prefix,
            net.gateway,
            net.bond_mode,
            optional_network_lines(site),
            nics_line(&net.ports),
            wan_line.unwrap_or_default(),
        );

        let mail = site.notify.mail.as_ref().unwrap_or(&site.site.mail);
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "system    {} on {}\n\
             data      {}\n\
             joining   {} on port {}\n\
             mail      {mail}\n",
            family.system_filesystem(site),
            describe_disk_filter(&site.install.disk, site),
            describe_data_disks(site),
            site.enrol.mode,
            site.enrol.port,
        );

        if site.ceph.enable {
            text += &ceph_lines(site);
        }
        text += &status_page_line(site, &self.urls(site, selection));
        let has_admins = site.gateway.is_some() || !site.status_page.admin_networks.is_empty();
        if site.moosefs.enable && selection.has_moosefs() && !has_admins {
            text +=
                "web view  to open MooseFS's, add your computer to status_page.admin_networks\n";
        }
        text += &storage::to_text(site, selection);
        if let Some(takeover) = family.describe_guest_takeover(site) {
            let _ = writeln!(text, "HA        {takeover}");
        }
        text.extend(site.gateway.as_ref().map(gateway_line));
        for storage in &site.storage {
            let _ = writeln!(text, "storage   {} ({})", storage.name, storage.kind);
        }
        for user in &site.api_user {
            let _ = writeln!(
                text,
                "API token {}!{}, as {}",
                user.name, user.token, user.role
            );
        }
        text.extend(site.template.iter().map(template_line));
        for nas in &self.nas {
            let name = &nas.name;
            let content = nas.content.join(", ");
            let _ = writeln!(
                text,
                "NAS       {name} at {}, its export /{name}: {content}",
                nas.address
            );
        }
        text + &self.server_lines(site, family)
    }

    /// The lines on the servers that have an entry.
    fn server_lines(&self, site: &Site, family: &dyn Family) -> String {
        let mut text = String::new();
        for (server, entry) in self.machines.iter().zip(&site.nodes.machine) {
            let own = site.for_server(Some(entry));
            text += &server.line(&self.founder, &own);
            if entry.filesystem.is_some() {
                let filesystem = family.system_filesystem(&own);
                let _ = writeln!(text, "          its system gets {filesystem}");
            }
            if !entry.disks.is_empty() {
                let _ = writeln!(text, "          its data: {}", describe_data_disks(&own));
            }
        }
        if site.has_entry_with_data_disks() {
            text += "machine   any other: formats no data disk, because it has no entry\n";
        }
        text
    }
}

/// A Master's successor needs the VIP, and MooseFS's metadata unless the site has turned MooseFS off.
pub(super) fn can_fail_over(site: &Site, selection: &PackageSelection) -> bool {
    selection.has_keepalived() && (selection.has_moosefs() || !site.moosefs.enable)
}

fn template_line(template: &TemplateConfig) -> String {
    let (name, vmid, origin) = (&template.name, template.vmid, template.origin());
    format!("template  {name} as VM {vmid}, from {origin}\n")
}

fn ceph_lines(site: &Site) -> String {
    let mut text = format!(
        "Ceph      {} in {}, from Proxmox's {} repository unless it is on the ISO\n\
         Ceph      an OSD on each data disk, and the storage {} once {} nodes have one\n",
        site.ceph.release.name(),
        site.ceph_network(),
        site.ceph_repository(),
        ceph::POOL,
        ceph::MIN_NODES,
    );
    let mut add = |line: &str| text.extend(["Ceph      ", line, "\n"]);

    let replication = site.ceph_replication_network();
    if replication != site.ceph_network() {
        add(&format!(
            "copies its data between the OSDs in {replication}"
        ));
    }
    if let Some(gib) = site.ceph.osd_memory_gib {
        add(&format!("{gib} GiB of memory for each OSD"));
    }
    if site.ceph.cephfs {
        let name = ceph::FILE_SYSTEM;
        add(&format!(
            "the storage {name} for ISOs, templates and snippets, with a metadata server beside each monitor"
        ));
    } else {
        add("no CephFS for ISOs, templates and snippets, unless you set ceph.cephfs");
    }
    if site.network.ntp.is_empty() {
        add("needs exact clocks, from the Internet unless you set network.ntp");
    }
    text
}

/// The line on where the status page is, and who may open it.
fn status_page_line(site: &Site, urls: &SiteUrls) -> String {
    if !site.status_page.enable {
        return "status    no page (status_page.enable)\n".to_owned();
    }

    let mut networks: Vec<String> = site
        .status_page_networks()
        .iter()
        .map(ToString::to_string)
        .collect();
    networks.dedup();
    format!(
        "status    {}, for {} (status_page.admin_networks)\n",
        urls.status_page_text(),
        networks.join(", ")
    )
}

/// The line on the gateway VM that the founder sets up.
fn gateway_line(gateway: &gateway::GatewayConfig) -> String {
    let kind = match gateway.kind {
        gateway::GatewayKind::Appliance => "the appliance",
        gateway::GatewayKind::Zentyal3 => "Zentyal 3.0",
    };
    let mut parts = vec![format!(
        "{}/{} for the nodes",
        gateway.proxmox_address,
        gateway.wan_network().prefix
    )];
    if let Some(address) = gateway.nas_address {
        parts.push(format!("{address} for the NAS"));
    }

    match gateway.vm_addresses.as_slice() {
        [] => {}
        [only] => parts.push(format!("{only} for guests")),
        [first, rest @ ..] => parts.push(format!("{first} and {} more for guests", rest.len())),
    }

    format!(
        "gateway   {kind}, behind {}: {}\n",
        gateway.gateway,
        parts.join(", ")
    )
}

impl FounderPlan {
    fn describe_identity(&self, site: &Site) -> String {
        let NodeIdentity { fqdn, address, .. } = &self.identity;
        let mut entries = site.nodes.machine.iter();
        let depends_on_entry = entries.any(|entry| {
            entry.name.is_some() || (site.nodes.addresses.is_some() && entry.address.is_some())
        });
        if self.elected && depends_on_entry {
            "keeps the name and address of its entry, if it has one".to_owned()
        } else {
            format!("{fqdn} at {address}")
        }
    }

    /// How the founder is chosen, in words.
    fn how_chosen(&self) -> String {
        match &self.pinned_by {
            Some(what) => format!("pinned by {what}"),
            None if self.elected => "elected: the highest priority wins".into(),
            None => "but nobody becomes it: every priority is 0; pin one in [role], or every \
                     server waits"
                .into(),
        }
    }
}

impl ListedServer {
    /// The server's line in the plan.
    fn line(&self, founder: &FounderPlan, site: &Site) -> String {
        let identity = match (&self.identity, &self.name) {
            (Some(identity), _) => describe_node(identity, &self.other_addresses),
            (None, Some(name)) => format!("{name} at the next free address"),
            (None, None) => "the next free address and name".into(),
        };
        let elected = &self.identity_as_founder;
        let may_be_elected = founder.elected && self.priority != Some(0);
        let elected_identity = if may_be_elected && self.identity.as_ref() != Some(elected) {
            format!(
                " (if it is elected, {} at {})",
                elected.fqdn, elected.address
            )
        } else {
            String::new()
        };
        let role = if self.founder { "founder, " } else { "" };
        let priority = self
            .priority
            .map_or("from the hardware".into(), |number| number.to_string());
        let disk = describe_disk_filter(&self.disk, site);
        format!(
            "machine   {}: {role}{identity}{}, priority {priority}, system on {disk}\n",
            self.matched_by, elected_identity
        )
    }
}

/// A node's name and all its addresses.
pub(crate) fn describe_node(identity: &NodeIdentity, other_addresses: &[Ipv4Addr]) -> String {
    let addresses = [&[identity.address], other_addresses].concat();
    format!("{} at {}", identity.fqdn, join(&addresses, " and "))
}

fn join(items: &[impl ToString], separator: &str) -> String {
    let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
    texts.join(separator)
}

/// A line for each of these settings that the site has.
fn optional_network_lines(site: &Site) -> String {
    let network = &site.network;
    let mut lines = Vec::new();
    if let Some(vlan) = network.vlan {
        lines.push(format!("VLAN      {vlan}, tagged\n"));
    }
    for vlan in &network.guest_vlans {
        lines.push(format!("VLAN      {vlan}, for guests\n"));
    }
    if let Some(mtu) = network.mtu {
        lines.push(format!("MTU       {mtu}\n"));
    }
    if !network.ntp.is_empty() {
        lines.push(format!("NTP       {}\n", network.ntp.join(", ")));
    }
    lines.extend(site.networks.iter().map(extra_network_line));
    lines.concat()
}

fn extra_network_line(network: &ExtraNetwork) -> String {
    let mut parts = vec![network.bond()];
    parts.extend(network.vlan.map(|vlan| format!("VLAN {vlan}")));
    parts.extend(network.subnet.map(|subnet| subnet.to_string()));
    parts.push(format!("MTU {}", network.mtu));
    for traffic in &network.carries {
        parts.push(match (traffic, network.bridge()) {
            (Traffic::Guests, Some(bridge)) => format!("guests on {bridge}"),
            _ => traffic.name().to_owned(),
        });
    }
    format!("network   {}: {}\n", network.name, parts.join(", "))
}

/// The line on NICs that are chosen differently from the default, if any.
fn nics_line(rules: &NicRules) -> String {
    let mut exceptions = Vec::new();
    for (word, marks) in [
        ("only", &rules.only),
        ("also", &rules.also),
        ("but not", &rules.except),
    ] {
        if !marks.is_empty() {
            exceptions.push(format!("{word} {}", join(marks, ", ")));
        }
    }
    if exceptions.is_empty() {
        return String::new();
    }
    let usual = if rules.only.is_empty() {
        "as usual, "
    } else {
        ""
    };
    format!("ports     {usual}{}\n", exceptions.join(", "))
}

fn describe_hardware_id(mac: Option<&str>, serial: Option<&str>) -> Option<String> {
    match (mac, serial) {
        (Some(mac), Some(serial)) => Some(format!("MAC {mac} or serial {serial}")),
        (Some(mac), None) => Some(format!("MAC {mac}")),
        (None, Some(serial)) => Some(format!("serial {serial}")),
        (None, None) => None,
    }
}

fn describe_priority(site: &Site) -> String {
    if let Some(priority) = site.role.priority {
        return priority.to_string();
    }
    let otherwise = if site.role.allow_small_master {
        "less"
    } else {
        "0 (never Master)"
    };
    format!("{DEFAULT_PRIORITY}, or {otherwise} without {MASTER_MINIMUM_HARDWARE}")
}

/// Which disks pass `filter`, in words.
fn describe_disk_filter(filter: &DiskFilter, site: &Site) -> String {
    let text = |key: &str, values: &[&str]| {
        (!values.is_empty()).then(|| format!("{key} {}", values.join(" and ")))
    };
    let limit = |key: &str, gib: Option<u32>| gib.map(|gib| format!("{key} {gib} GiB"));
    let parts = [
        text("path", &filter.paths()),
        text("serial", &filter.serials()),
        text("wwn", &filter.wwns()),
        text("model", filter.model.as_deref().as_slice()),
        text("ID_SERIAL", filter.id_serial.as_deref().as_slice()),
        limit("at least", filter.min_gib),
        limit("at most", filter.max_gib),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();

    let is_mirror = site.install.filesystem.is_mirror();
    let disks = if is_mirror { "two disks" } else { "the disk" };
    let pick = filter.pick.as_ref().map(|pick| {
        if is_mirror {
            format!("{pick} pair")
        } else {
            pick.clone()
        }
    });
    let rule = match (parts.is_empty(), pick) {
        (true, None) if is_mirror => "the only pair there is".into(),
        (true, None) => "the only one there is".into(),
        (true, Some(pick)) if filter.erase_data => format!("the {pick}"),
        (true, Some(pick)) => format!("the {pick} that is blank or has an operating system"),
        (false, None) => parts.join(", "),
        (false, Some(pick)) => format!("{}, the {pick} of these", parts.join(", ")),
    };
    if filter.erase_data {
        format!("{disks}: {rule}, WHATEVER IT HOLDS, but no data disk of CIAS")
    } else {
        format!("{disks}: {rule}")
    }
}

fn describe_data_disks(site: &Site) -> String {
    let disks = &site.disks;
    if !disks.enable {
        return "no other disk is touched".into();
    }

    let chosen = if disks.models.is_empty() {
        "every other disk".into()
    } else {
        format!("other disks of {}", disks.models.join(", "))
    };
    let formatted = match disks.wipe.as_str() {
        "blank" => "blank ones only",
        "foreign" => "also those with foreign data",
        _ => "all that are not in use",
    };
    let when = match disks.zfs_pool {
        Some(layout) if !disks.zfs_match.is_empty() => &format!(
            "once, for Ceph, and likewise those of {} for the ZFS pool on {}",
            disks.zfs_match.join(", "),
            layout.describe()
        ),
        Some(layout) => &format!("once, for the ZFS pool on {}", layout.describe()),
        None if disks.first_setup_only || site.install.filesystem.is_mirror() => {
            "at a server's first setup"
        }
        None => "at every boot",
    };
    let volume = disks.system_volume_gib.map_or(String::new(), |gib| {
        format!("{gib} GiB of the system disk, which a reinstallation erases, and ")
    });
    format!("{volume}{chosen}; may be formatted: {formatted}, {when}")
}
