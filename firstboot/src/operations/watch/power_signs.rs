//! What a node can see of a power cut, and what follows from that.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::{address_conflict, peers};
use crate::host::runner::Command;
use crate::host::{crew, port};
use crate::master::guard::view::View;
use crate::operations::member::Member;
use crate::services::guests::own::Kind;
use crate::services::keepalived::BRIDGE;
use crate::state::journal;
use crate::state::role::Office;

/// What a UPS says, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ups {
    Mains,
    Battery,
    Low,
}

/// One sign of life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sign {
    /// It was never there since the boot, so that its silence says nothing.
    #[default]
    Never,
    Silent,
    There,
}

impl Sign {
    fn then(self, is_there: bool) -> Self {
        match (self, is_there) {
            (_, true) => Self::There,
            (Self::Never, false) => Self::Never,
            _ => Self::Silent,
        }
    }
}

/// All that a node sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signs {
    #[serde(skip)]
    pub ups: Option<Ups>,
    pub carrier: Sign,
    /// The router outside, and those of `power.targets` that are in the LAN.
    pub upstream: Sign,
    /// The other ones, which are reached through a gateway.
    pub internet: bool,
    pub hears_master: bool,
    pub is_master: bool,
}

impl Signs {
    /// Why the power counts as off; nothing if it does not. docs/operations.md has this as a table.
    pub fn cut(self) -> Option<&'static str> {
        match self.ups {
            Some(Ups::Mains) => None,
            Some(_) => Some("the UPS runs on its battery"),
            None if self.carrier == Sign::Silent => Some("no network port has a link"),
            None if self.internet
                || self.upstream != Sign::Silent
                || self.hears_master && !self.is_master =>
            {
                None
            }
            None => Some("neither the router outside nor any of power.targets answers"),
        }
    }

    /// The signs now, after these.
    pub fn look(self, member: &Member) -> Self {
        let (root, network) = (member.root, &member.site.network);
        let nodes: Vec<Ipv4Addr> = peers::all(root)
            .iter()
            .map(|peer| peer.address)
            .chain(port::addresses().iter().map(|own| own.address))
            .collect();
        let is_ours =
            |address: &Ipv4Addr| nodes.contains(address) || [network.vip, network.gateway].contains(address);
        let targets: Vec<Ipv4Addr> =
            member.site.power.targets.iter().copied().filter(|address| !is_ours(address)).collect();
        let answers = crew::each(&targets, 16, |address| {
            let ping = Command::new("ping").args(["-n", "-c", "1", "-w", "5", &address.to_string()]);
            member.system.runner.run(&ping).is_ok() && !is_a_guests(member, *address)
        });
        let any = |is_near| {
            targets
                .iter()
                .zip(&answers)
                .any(|(address, answers)| *answers && network.lan.contains(*address) == is_near)
        };
        // By address resolution, as only the Master has an address in that network.
        let resolves = |router| {
            address_conflict::find(member.system, BRIDGE, router, false).is_ok_and(|holder| holder.is_some())
        };
        Self {
            ups: ups(member),
            carrier: self.carrier.then(port::has_carrier(root, BRIDGE)),
            upstream: self.upstream.then(any(true) || network.wan_gateway.is_some_and(resolves)),
            internet: any(false),
            hears_master: View::read(root).is_some_and(|view| view.leader().is_some()),
            is_master: Office::of(root, journal::read(root).ok().flatten().and_then(|state| state.role))
                .is_master(),
        }
    }
}

/// Has a guest of this node answered for this address?
fn is_a_guests(member: &Member, address: Ipv4Addr) -> bool {
    let (root, address) = (member.root, address.to_string());
    let neighbours = root.attribute("/proc/net/arp").unwrap_or_default();
    let mac = neighbours
        .lines()
        .find_map(|line| line.strip_prefix(&address)?.strip_prefix(' ')?.split_whitespace().nth(2));
    let has_it = |text: String| {
        mac.is_some_and(|mac| text.to_lowercase().contains(mac))
            || text
                .lines()
                .filter(|line| line.starts_with("IP_ADDRESS="))
                .any(|line| line.split(['"', ' ']).any(|word| word == address))
    };
    let folders = Kind::ALL.map(|kind| format!("/etc/pve/local/{}", kind.folder()));
    // `/etc/pve` may hang, and the internet is nobody's guest.
    address.parse().is_ok_and(|address| member.site.network.lan.contains(address))
        && folders.iter().any(|folder| {
            root.names(folder)
                .iter()
                .filter_map(|name| root.attribute(&format!("{folder}/{name}")))
                .any(has_it)
        })
}

/// What apcupsd or NUT say. Of several the best counts: a server with two power supplies needs one.
pub fn ups(member: &Member) -> Option<Ups> {
    let ask = |command: Command| {
        member
            .system
            .runner
            .run(&command.limit(Duration::from_secs(10)))
            .map(|output| output.stdout)
            .unwrap_or_default()
    };
    let apc = ask(Command::new("apcaccess").arg("status"));
    let names = ask(Command::new("upsc").arg("-l"));
    let nut = names.lines().filter_map(|name| status(&ask(Command::new("upsc").args([name, "ups.status"]))));
    apc.lines().filter(|line| line.starts_with("STATUS")).filter_map(status).chain(nut).min()
}

fn status(line: &str) -> Option<Ups> {
    let has = |words: [&str; 2]| line.split_whitespace().any(|word| words.contains(&word));
    match (has(["ONLINE", "OL"]) || has(["CAL"; 2]), has(["ONBATT", "OB"]), has(["LOWBATT", "LB"])) {
        (true, ..) => Some(Ups::Mains),
        (_, true, false) => Some(Ups::Battery),
        (_, true, true) => Some(Ups::Low),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_row_of_the_manual_s_table_that_fits_decides() {
        let manual = include_str!("../../../../docs/operations.md")
            .lines()
            .skip_while(|line| !line.starts_with("| UPS |"));
        let rows: Vec<Vec<&str>> = manual
            .skip(2)
            .take_while(|line| line.starts_with('|'))
            .map(|line| line.split('|').skip(1).map(str::trim).collect())
            .collect();
        for case in 0..216_usize {
            let ups =
                [("none", None), ("mains", Some(Ups::Mains)), ("battery", Some(Ups::Battery))][case % 3];
            let [carrier, upstream] = [3, 9].map(|by| {
                [("never", Sign::Never), ("lost", Sign::Silent), ("yes", Sign::There)][case / by % 3]
            });
            let [internet, others, master] =
                [27, 54, 108].map(|by| [("no", false), ("yes", true)][case / by % 2]);
            let words = [ups.0, carrier.0, upstream.0, internet.0, others.0, master.0];
            let row = rows
                .iter()
                .find(|row| row.iter().zip(words).all(|(cell, word)| cell.is_empty() || *cell == word))
                .unwrap();
            let signs = Signs {
                ups: ups.1,
                carrier: carrier.1,
                upstream: upstream.1,
                internet: internet.1,
                hears_master: others.1,
                is_master: master.1,
            };
            assert_eq!(signs.cut().is_some(), row[6].starts_with("**off**"), "{words:?}");
        }
    }

    #[test]
    fn a_ups_is_believed_only_where_it_knows() {
        for (line, wanted) in [
            ("STATUS   : ONLINE LOWBATT", Some(Ups::Mains)),
            ("OB CAL", Some(Ups::Mains)),
            ("STATUS   : ONBATT ", Some(Ups::Battery)),
            ("OB DISCHRG LB\n", Some(Ups::Low)),
            ("STATUS   : COMMLOST", None),
        ] {
            assert_eq!(status(line), wanted, "{line}");
        }
    }
}
