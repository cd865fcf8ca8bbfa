//! Which port outside leads where.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::Serialize;

use super::numbers::MASTER_BLOCK;
use super::schema::{Level, MASTER_NAME, Router};

/// The ports of the Master's role address: name, last two digits outside, and the port inside.
const OF_THE_MASTER: [(&str, u16, u16); 3] =
    [("ssh", 22, 22), ("moosefs", 25, 9425), ("web", 43, 8006)];

/// One port that is forwarded.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Forward<'r> {
    /// Where it is outside.
    pub outside: SocketAddrV4,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// Where it leads.
    pub inside: SocketAddrV4,
    /// Who may come.
    pub level: Level,
    /// The machine's name.
    pub machine: &'r str,
    /// What the port is for.
    pub service: &'r str,
    /// New connections are logged.
    pub log: bool,
}

/// A guest that has an outside address of its own, with all its ports.
#[derive(Debug, Serialize)]
pub struct Direct<'r> {
    /// Its address outside.
    pub outside: Ipv4Addr,
    /// Its address inside.
    pub inside: Ipv4Addr,
    /// Who may come.
    pub level: Level,
    /// The guest's name.
    pub machine: &'r str,
}

/// All that is forwarded.
#[derive(Debug, Serialize)]
pub struct Table<'r> {
    /// The ports, in the order of their places outside.
    pub forwards: Vec<Forward<'r>>,
    /// The guests with addresses of their own.
    pub direct: Vec<Direct<'r>>,
}

impl<'r> Table<'r> {
    /// What follows from the file.
    pub fn of(router: &'r Router) -> Self {
        let of_the_master = OF_THE_MASTER.map(|(service, digits, inside)| Forward {
            outside: SocketAddrV4::new(router.external.pve, MASTER_BLOCK + digits),
            protocol: "tcp",
            inside: SocketAddrV4::new(router.lan.master_vip, inside),
            level: Level::Admin,
            machine: MASTER_NAME,
            service,
            log: false,
        });
        let mut forwards = Vec::from(of_the_master);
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
