//! Reads the forwarded ports of a machine: `services` and `ports`.

use cias_site::STATUS_PAGE_PORT;
use cias_site::reader::TableReader;
use cias_site::values::dns_label;

use super::PORTS;
use crate::numbers::{self, MASTER_PORT_BLOCK, Vmid};
use crate::schema::{AccessLevel, BackendScheme, ForwardedPort, MachineKind, MachineRow};
use crate::values;

/// The ports forwarded to the Master's VIP: name, port on the WAN, and port in the LAN.
const MASTER_SERVICES: [(&str, u16, u16); 4] = [
    ("status", MASTER_PORT_BLOCK + 7, STATUS_PAGE_PORT),
    ("ssh", MASTER_PORT_BLOCK + 22, 22),
    ("moosefs", MASTER_PORT_BLOCK + 25, 9425),
    ("web", MASTER_PORT_BLOCK + 43, 8006),
];

/// The services that show the same pages as the proxy does.
const WEB_SERVICES: [&str; 3] = ["http", "https", "web"];

/// The defaults of a service that every machine of a kind has.
#[derive(Clone, Copy, Debug)]
pub struct ServiceDefaults {
    pub name: &'static str,
    /// The last two digits of the WAN port.
    pub wan_digits: u16,
    pub lan_port: u16,
    pub level: AccessLevel,
    pub is_enabled: bool,
}

impl ServiceDefaults {
    const fn new(name: &'static str, wan_digits: u16, lan_port: u16, level: AccessLevel) -> Self {
        Self {
            name,
            wan_digits,
            lan_port,
            level,
            is_enabled: true,
        }
    }

    const fn off_by_default(mut self) -> Self {
        self.is_enabled = false;
        self
    }
}

const NODE_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::new("web", 43, 8006, AccessLevel::Admin),
    ServiceDefaults::new("ssh", 22, 22, AccessLevel::Admin),
    ServiceDefaults::new("spice", 28, 3128, AccessLevel::Admin).off_by_default(),
];

const NAS_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::new("http", 80, 80, AccessLevel::Admin).off_by_default(),
    ServiceDefaults::new("https", 43, 443, AccessLevel::Admin).off_by_default(),
    ServiceDefaults::new("ssh", 22, 22, AccessLevel::Admin).off_by_default(),
];

const GUEST_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::new("http", 80, 80, AccessLevel::Public),
    ServiceDefaults::new("https", 43, 443, AccessLevel::Admin),
    ServiceDefaults::new("ssh", 22, 22, AccessLevel::Admin),
    ServiceDefaults::new("rdp", 89, 3389, AccessLevel::Admin).off_by_default(),
];

/// The services of the rows in the table `vm`, `pve` or `nas`. Other tables have none.
pub fn service_defaults(table: &str) -> &'static [ServiceDefaults] {
    match table {
        "pve" => NODE_SERVICES,
        "nas" => NAS_SERVICES,
        "vm" => GUEST_SERVICES,
        _ => &[],
    }
}

pub(super) fn of_master() -> Vec<ForwardedPort> {
    let port = |(name, external, internal): (&str, u16, u16)| ForwardedPort {
        row: None,
        name: name.to_owned(),
        external,
        internal,
        count: 1,
        protocols: &["tcp"],
        level: AccessLevel::Admin,
        log: false,
    };
    MASTER_SERVICES.map(port).into()
}

/// The enabled services and the extra ports of a row.
pub(super) fn of_row(row: &TableReader, machine: &MachineRow) -> Vec<ForwardedPort> {
    let services = match machine.kind {
        MachineKind::Pve => NODE_SERVICES,
        MachineKind::Nas => NAS_SERVICES,
        MachineKind::Vm(_) => GUEST_SERVICES,
    };

    let mut ports: Vec<ForwardedPort> = row.read_section("services", |all| {
        services
            .iter()
            .filter_map(|defaults| {
                all.read_section(defaults.name, |section| {
                    service(section, *defaults, machine)
                })
            })
            .collect()
    });
    for (index, port) in row.rows("ports").iter().enumerate() {
        let extra_port = extra_port(port, index, services, &ports);
        ports.extend(extra_port);
        port.finish();
    }

    // The default level of nodes and NAS devices is no wish of the administrator's.
    if row.has("level") {
        warn_of_wider_web_ports(row, machine, &ports);
    }
    ports
}

/// Warns of each port that serves the machine's pages to more clients than its `level` admits.
fn warn_of_wider_web_ports(row: &TableReader, machine: &MachineRow, ports: &[ForwardedPort]) {
    for port in ports.iter().filter(|port| port.level < machine.level) {
        let key = match port.row {
            None if serves_pages(&port.name, port.internal, machine) => {
                format!("services.{}", port.name)
            }
            Some(index) if port.covers_lan_port(machine.port) => format!("ports[{index}]"),
            _ => continue,
        };
        let consequence = format!(
            "the level {} reaches the pages at this port, although the row has level = \"{}\"; remove this key to close it",
            port.level.name(),
            machine.level.name()
        );
        row.warn(&format!("{key}.secure"), &consequence);
    }
}

fn serves_pages(service: &str, lan_port: u16, machine: &MachineRow) -> bool {
    WEB_SERVICES.contains(&service) || lan_port == machine.port
}

fn service(
    section: &TableReader,
    defaults: ServiceDefaults,
    machine: &MachineRow,
) -> Option<ForwardedPort> {
    let external = wan_port(section).unwrap_or(defaults.wan_digits);
    let internal = section.number_or("int", defaults.lan_port, PORTS);
    let default_level = if serves_pages(defaults.name, internal, machine) {
        defaults.level.max(machine.level)
    } else {
        defaults.level
    };
    let port = ForwardedPort {
        row: None,
        name: defaults.name.to_owned(),
        external,
        internal,
        count: 1,
        protocols: section.text("proto", values::protocols).unwrap_or(&["tcp"]),
        level: section
            .text("secure", values::level)
            .unwrap_or(default_level),
        log: section.flag_or("log", false),
    };
    if !section.flag_or("enable", defaults.is_enabled) {
        return None;
    }

    let is_proxied_service = defaults.name == "http" && machine.scheme == BackendScheme::Http;
    if is_proxied_service && internal != machine.port && !section.has("int") {
        let consequence = format!(
            "only the proxy uses port {0}, and the forwarded port still leads to {internal}; set services.http.int = {0}, or to {internal} if that is meant",
            machine.port
        );
        section
            .findings()
            .warn(&format!("{}.port", machine.path), &consequence);
    }
    Some(port)
}

/// Reads a row of `ports`. Its name must differ from the `known` ports and from all `services`.
fn extra_port(
    section: &TableReader,
    index: usize,
    services: &[ServiceDefaults],
    known: &[ForwardedPort],
) -> Option<ForwardedPort> {
    let name = section.required("name", "what the port is for, such as syslog", |text| {
        let name = dns_label(&text.to_ascii_lowercase())?;
        let is_taken = known.iter().any(|port| port.name == name)
            || services.iter().any(|service| service.name == name);
        if is_taken {
            Err("a name that no other port or service of this row has".into())
        } else {
            Ok(name)
        }
    });

    section.require("ext", "the last two digits of the port outside");
    section.require("int", "the port inside");

    let mut external = wan_port(section);
    if let Some(service) = services
        .iter()
        .find(|service| Some(service.wan_digits) == external)
    {
        let wanted = format!("other digits: these belong to services.{}", service.name);
        section.report("ext", service.wan_digits, wanted);
        external = None;
    }

    let internal = section.number_as("int", PORTS);
    let count = section.number_or("count", 1, PORTS);
    let protocols = section.text("proto", values::protocols).unwrap_or(&["tcp"]);
    let level = section
        .text("secure", values::level)
        .unwrap_or(AccessLevel::Admin);
    let log = section.flag_or("log", false);
    let port = ForwardedPort {
        row: Some(index),
        name: name?,
        external: external?,
        internal: internal?,
        count,
        protocols,
        level,
        log,
    };

    if let Err(wanted) = check_range(&port, services) {
        section.report("count", count, wanted);
        return None;
    }
    Some(port)
}

/// Checks the ports that follow the first one. The error says what is wanted instead.
fn check_range(port: &ForwardedPort, services: &[ServiceDefaults]) -> Result<(), String> {
    if port.internal.checked_add(port.count - 1).is_none() {
        return Err("a range that ends at LAN port 65535 or below".into());
    }

    let first = port.external;
    let last = first.saturating_add(port.count - 1);
    if first >= 100 {
        if !numbers::is_free_range(first, last) {
            return Err("a range of free ports: from 1024 to 10099, and without 6422".into());
        }
        return Ok(());
    }

    if last >= 100 {
        return Err("a range that ends at 99 in the machine's block; for a longer one, set ext to a free port from 1024 on".into());
    }
    match services
        .iter()
        .find(|service| (first..=last).contains(&service.wan_digits))
    {
        Some(service) => Err(format!(
            "a range without the digits {}, which belong to services.{}",
            service.wan_digits, service.name
        )),
        None => Ok(()),
    }
}

/// Reads `ext`: two digits within the machine's block, or an absolute port outside all blocks.
fn wan_port(section: &TableReader) -> Option<u16> {
    let port = section.number_as("ext", 0..=65_535)?;
    if port < 100 {
        return Some(port);
    }

    let why = if numbers::is_reserved(port) {
        "which is reserved".to_owned()
    } else if let Some(owner) = Vmid::from_port(0, port) {
        format!("which lies in the block {owner}xx")
    } else {
        return Some(port);
    };
    let wanted = "0 to 99 for a port in the machine's own block, or a free port from 1024 to 10099";
    section.report("ext", format!("{port}, {why}"), wanted);
    None
}
