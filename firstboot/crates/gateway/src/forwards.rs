//! Derives the port forwards from `router.toml`.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::Serialize;

use super::schema::{AccessLevel, RouterConfig};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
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
                }));
            }
        }

        forwards.sort_unstable();
        Self { forwards, direct }
    }
}

impl fmt::Display for ForwardTable<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{:<21}    {:<23} {:<9} MACHINE, SERVICE",
            "OUTSIDE", "INSIDE", "LEVEL"
        )?;

        for PortForward {
            outside,
            protocol,
            inside,
            level,
            machine,
            service,
            ..
        } in &self.forwards
        {
            let inside = format!("{inside}/{protocol}");
            writeln!(
                out,
                "{outside:<21} -> {inside:<23} {:<9} {machine}, {service}",
                level.name()
            )?;
        }

        for DirectMapping {
            outside,
            inside,
            level,
            machine,
        } in &self.direct
        {
            writeln!(
                out,
                "{outside:<21} -> {inside:<23} {:<9} {machine}, all ports",
                level.name()
            )?;
        }
        Ok(())
    }
}
