//! Derives the port forwards from `router.toml`.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::Serialize;

use super::numbers::MASTER_BLOCK;
use super::schema::{Level, MASTER_NAME, Router};

/// The ports forwarded to the Master's VIP: name, last two digits on the WAN, and port in the LAN.
const OF_THE_MASTER: [(&str, u16, u16); 3] =
    [("ssh", 22, 22), ("moosefs", 25, 9425), ("web", 43, 8006)];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Forward<'r> {
    /// The WAN side.
    pub outside: SocketAddrV4,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// The LAN side.
    pub inside: SocketAddrV4,
    /// Who may connect.
    pub level: Level,
    pub machine: &'r str,
    pub service: &'r str,
    /// Whether new connections are logged.
    pub log: bool,
}

/// A guest with a WAN address of its own, all of whose ports are forwarded.
#[derive(Debug, Serialize)]
pub struct Direct<'r> {
    pub outside: Ipv4Addr,
    pub inside: Ipv4Addr,
    /// Who may connect.
    pub level: Level,
    pub machine: &'r str,
}

#[derive(Debug, Serialize)]
pub struct Table<'r> {
    /// Sorted by WAN address and port.
    pub forwards: Vec<Forward<'r>>,
    pub direct: Vec<Direct<'r>>,
}

impl<'r> Table<'r> {
    pub fn of(router: &'r Router) -> Self {
        let master_forwards = OF_THE_MASTER.map(|(service, digits, inside)| Forward {
            outside: SocketAddrV4::new(router.external.pve, MASTER_BLOCK + digits),
            protocol: "tcp",
            inside: SocketAddrV4::new(router.lan.master_vip, inside),
            level: Level::Admin,
            machine: MASTER_NAME,
            service,
            log: false,
        });
        let mut forwards = Vec::from(master_forwards);
        let mut direct = Vec::new();

        for row in router.machines.iter().filter(|row| row.publish) {
            let inside = row.address;
            let machine = &*row.name;
            direct.extend(row.direct.map(|outside| Direct {
                outside,
                inside,
                level: row.level,
                machine,
            }));

            let Some(address) = row.outside(&router.external) else {
                continue;
            };
            for port in &row.ports {
                let Some(number) = port.number(row.block()) else {
                    continue;
                };
                forwards.extend(port.protocols.iter().map(|protocol| Forward {
                    outside: SocketAddrV4::new(address, number),
                    protocol,
                    inside: SocketAddrV4::new(inside, port.inside),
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

impl fmt::Display for Table<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{:<21}    {:<23} {:<9} MACHINE, SERVICE",
            "OUTSIDE", "INSIDE", "LEVEL"
        )?;

        for Forward {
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

        for Direct {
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
