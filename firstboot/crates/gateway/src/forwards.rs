//! Derives the port forwards from `router.toml`.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::Serialize;

use super::numbers::MASTER_PORT_BLOCK;
use super::schema::{AccessLevel, MASTER_HOSTNAME, RouterConfig};

/// The ports forwarded to the Master's VIP: name, last two digits on the WAN, and port in the LAN.
const MASTER_SERVICES: [(&str, u16, u16); 3] =
    [("ssh", 22, 22), ("moosefs", 25, 9425), ("web", 43, 8006)];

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
        let master_forwards = MASTER_SERVICES.map(|(service, digits, inside)| PortForward {
            outside: SocketAddrV4::new(router.external.pve, MASTER_PORT_BLOCK + digits),
            protocol: "tcp",
            inside: SocketAddrV4::new(router.lan.master_vip, inside),
            level: AccessLevel::Admin,
            machine: MASTER_HOSTNAME,
            service,
            log: false,
        });
        let mut forwards = Vec::from(master_forwards);
        let mut direct = Vec::new();

        for row in router.machines.iter().filter(|row| row.publish) {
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
