//! Derives the port forwards from `router.toml`.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;

use serde::Serialize;

use super::schema::{AccessLevel, MachineKind, RouterConfig};

/// Proxmox VE 3.2 sends a console to these ports of the host in the browser's address bar, so they
/// cannot lie in a block.
const CONSOLE_PORTS: [(&str, RangeInclusive<u16>); 2] =
    [("spice", 3128..=3128), ("vnc", 5900..=5999)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct PortForward<'r> {
    /// The WAN side.
    pub outside: SocketAddrV4,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// The LAN side.
    pub inside: SocketAddrV4,
    /// Who may connect.
    pub level: AccessLevel,
    pub machine: &'r str,
    pub service: &'r str,
    /// Whether new connections are logged.
    pub log: bool,
    /// How many consecutive ports are forwarded, from `outside` and `inside` on.
    pub count: u16,
}

impl PortForward<'_> {
    /// One forward for each port of the range.
    pub fn single_ports(self) -> impl Iterator<Item = Self> {
        let shifted = |first: SocketAddrV4, offset: u16| {
            SocketAddrV4::new(*first.ip(), first.port() + offset)
        };
        (0..self.count).map(move |offset| Self {
            outside: shifted(self.outside, offset),
            inside: shifted(self.inside, offset),
            count: 1,
            ..self
        })
    }
}

/// A guest with a WAN address of its own, all of whose ports are forwarded.
#[derive(Debug, Serialize)]
pub struct DirectMapping<'r> {
    pub outside: Ipv4Addr,
    pub inside: Ipv4Addr,
    /// Who may connect.
    pub level: AccessLevel,
    pub machine: &'r str,
}

#[derive(Debug, Serialize)]
pub struct ForwardTable<'r> {
    /// Sorted by WAN address and port.
    pub forwards: Vec<PortForward<'r>>,
    pub direct: Vec<DirectMapping<'r>>,
}

impl<'r> ForwardTable<'r> {
    pub fn of(router: &'r RouterConfig) -> Self {
        let mut forwards = Vec::new();
        let mut direct = Vec::new();

        for row in router.all_machines().filter(|row| row.publish) {
            let inside = row.address;
            let machine = &*row.name;
            direct.extend(row.direct.map(|outside| DirectMapping {
                outside,
                inside,
                level: row.level,
                machine,
            }));

            let Some(address) = row.wan_address(&router.external) else {
                continue;
            };
            for port in &row.ports {
                let Some(number) = port.wan_port(row.port_block()) else {
                    continue;
                };
                forwards.extend(port.protocols.iter().map(|protocol| PortForward {
                    outside: SocketAddrV4::new(address, number),
                    protocol,
                    inside: SocketAddrV4::new(inside, port.internal),
                    level: port.level,
                    machine,
                    service: &port.name,
                    log: port.log,
                    count: port.count,
                }));
            }
        }

        if router.forwards_consoles {
            let consoles = console_forwards(router, &forwards);
            forwards.extend(consoles);
        }
        forwards.sort_unstable();
        Self { forwards, direct }
    }

    /// The LAN and the WAN address of each machine that does not leave with the address of its index.
    pub(crate) fn own_wan_addresses(&self, router: &RouterConfig) -> Vec<(Ipv4Addr, Ipv4Addr)> {
        let mut pairs = Vec::new();
        for direct in &self.direct {
            pairs.push((direct.inside, direct.outside));
        }
        for machine in &router.machines {
            if machine.kind == MachineKind::Nas
                && let Some(address) = router.external.nas
            {
                pairs.push((machine.address, address));
            }
        }
        pairs
    }
}

/// The forwards to the Master's consoles, without the ports that the proxy or a row has.
fn console_forwards<'r>(router: &'r RouterConfig, of_rows: &[PortForward]) -> Vec<PortForward<'r>> {
    let mut taken = BTreeSet::from([router.proxy.http_port, router.proxy.https_port]);
    for forward in of_rows {
        if *forward.outside.ip() == router.external.pve && forward.protocol == "tcp" {
            taken.extend(forward.single_ports().map(|single| single.outside.port()));
        }
    }

    let mut consoles: Vec<PortForward> = Vec::new();
    for (service, ports) in CONSOLE_PORTS {
        for port in ports.filter(|port| !taken.contains(port)) {
            match consoles.last_mut() {
                Some(range) if range.outside.port() + range.count == port => range.count += 1,
                _ => consoles.push(PortForward {
                    outside: SocketAddrV4::new(router.external.pve, port),
                    protocol: "tcp",
                    inside: SocketAddrV4::new(router.master.address, port),
                    level: AccessLevel::Admin,
                    machine: &router.master.name,
                    service,
                    log: false,
                    count: 1,
                }),
            }
        }
    }
    consoles
}

impl fmt::Display for ForwardTable<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{:<21}    {:<23} {:<9} MACHINE, SERVICE",
            "OUTSIDE", "INSIDE", "LEVEL"
        )?;

        for forward in &self.forwards {
            let (outside, level, count) = (forward.outside, forward.level.name(), forward.count);
            let inside = format!("{}/{}", forward.inside, forward.protocol);
            write!(out, "{outside:<21} -> {inside:<23} {level:<9} ")?;
            write!(out, "{}, {}", forward.machine, forward.service)?;
            if count > 1 {
                let last = outside.port() + (count - 1);
                write!(out, ", {count} ports up to {last}")?;
            }
            writeln!(out)?;
        }
        for direct in &self.direct {
            let (outside, inside, level) = (direct.outside, direct.inside, direct.level.name());
            write!(out, "{outside:<21} -> {inside:<23} {level:<9} ")?;
            writeln!(out, "{}, all ports", direct.machine)?;
        }
        Ok(())
    }
}
