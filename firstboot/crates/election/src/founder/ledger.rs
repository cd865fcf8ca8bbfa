//! The ledger: which machine has which place, that is, address and name. An address is never given to a
//! second machine.
//!
//! The Master keeps it on the cluster's file system, so it survives the loss of a Master. Files there are
//! limited to 128 KiB (docs/facts.md), so each row of addresses has its own file, with one JSON object per
//! line.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::MachineId;
use cias_host::outcome::Class;
use cias_site::{HardwareId, NodeAddress, Site};

/// What became of a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Given; the node has not joined yet.
    Offered,
    /// Its node joined the cluster.
    Member,
    /// Its node was removed. It is not given again.
    Retired,
}

/// What the ledger says of the place that a machine claims to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held<'a> {
    /// It is this machine's.
    Stands(&'a NodeAddress),
    /// It was taken from its node for good.
    Retired,
    /// It is another machine's. That may be the same server with another network port, so nothing is final.
    Other(MachineId),
    /// It was never given.
    Unknown,
}

/// A place and its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The machine.
    pub machine: MachineId,
    /// What became of it.
    pub state: State,
    /// Address and names.
    #[serde(flatten)]
    pub place: NodeAddress,
    /// The machine's serial number, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
}

/// Where places come from: for a site, its site file.
pub trait Places {
    /// The place that the site fixes for this machine, if it does.
    fn fixed(&self, who: &HardwareId) -> Result<Option<NodeAddress>>;
    /// All rows and positions, in the order in which they are given.
    fn positions(&self) -> Vec<(u8, u8)>;
    /// The place at a row and position, for this machine.
    fn place(&self, who: &HardwareId, position: (u8, u8)) -> Result<NodeAddress>;
    /// Does the address belong to somebody else: the founder, the Master's role, another machine by the site
    /// file?
    fn is_taken(&self, address: Ipv4Addr) -> bool;
    /// Does the site file give this position or name to a machine, at whatever address? Other sources reserve
    /// none.
    fn is_reserved(&self, _position: (u8, u8), _name: &str) -> bool {
        false
    }
}

/// The last position of a row that has a block of ports at the gateway (docs/facts.md 12).
const LAST_WITH_PORTS: u8 = 99;

impl Places for Site {
    fn fixed(&self, who: &HardwareId) -> Result<Option<NodeAddress>> {
        Ok(self
            .machine(who)?
            .and_then(|machine| self.entry_place(machine)))
    }

    /// Positions with a block of ports come first.
    fn positions(&self) -> Vec<(u8, u8)> {
        let (first, last) = self.nodes.rows;
        let (from, to) = self.nodes.positions;
        let part = |from: u8, to: u8| {
            (first..=last).flat_map(move |row| (from..=to).map(move |pos| (row, pos)))
        };
        part(from, to.min(LAST_WITH_PORTS))
            .chain(part(from.max(LAST_WITH_PORTS + 1), to))
            .collect()
    }

    fn place(&self, who: &HardwareId, position: (u8, u8)) -> Result<NodeAddress> {
        Ok(self.pool_place(self.machine(who)?, position))
    }

    fn is_taken(&self, address: Ipv4Addr) -> bool {
        let fixed = |machine| {
            self.entry_place(machine)
                .is_some_and(|place| place.address == address)
        };
        let net = &self.network;
        let own = [
            Some(net.founder),
            Some(net.vip),
            Some(net.gateway),
            net.witness,
        ];
        own.contains(&Some(address))
            || net.dns.contains(&address)
            || self.nas.iter().any(|nas| nas.address == address)
            || self.nodes.machine.iter().any(fixed)
    }

    fn is_reserved(&self, position: (u8, u8), name: &str) -> bool {
        let named = |machine| {
            self.entry_place(machine)
                .is_some_and(|place| place.name == name)
        };
        let mut machines = self.nodes.machine.iter();
        machines.any(|machine| machine.position == Some(position) || named(machine))
    }
}

/// The end of the error message if `entry` has the same serial number as this machine; else empty.
fn shared(entry: &Entry, who: &HardwareId) -> String {
    let serial = who
        .serial
        .as_ref()
        .filter(|serial| entry.serial.as_ref() == Some(serial));
    serial.map_or(String::new(), |serial| {
        format!("; both have the serial number {serial}, as servers of one chassis may, so name each by a MAC address")
    })
}

/// All places that were ever given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    entries: BTreeMap<Ipv4Addr, Entry>,
}

impl Ledger {
    /// All entries, in the order of their addresses.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// This machine's place, and whether it is new. The caller must save the ledger before it tells anybody.
    /// If no place is free, this is refused with a sentence for the node's screen.
    pub fn grant(
        &mut self,
        machine: MachineId,
        who: &HardwareId,
        places: &impl Places,
    ) -> Result<(NodeAddress, bool)> {
        if let Some(entry) = self.of(machine) {
            return Ok((entry.place.clone(), false));
        }
        let place = match places.fixed(who)? {
            Some(place) => match self.entries.get(&place.address) {
                None => self.unless_named(&place).map(|()| place)?,
                Some(entry) => {
                    return Err(Class::Refused.error(format!(
                        "site.toml fixes {} for this server, and the ledger has it as {} of machine {}: give it another address there, \
                         or a position of its own{}",
                        place.address,
                        entry.state.name(),
                        entry.machine,
                        shared(entry, who)
                    )));
                }
            },
            None => self.free(who, places)?,
        };
        let entry = Entry {
            machine,
            state: State::Offered,
            place: place.clone(),
            serial: who.serial.clone(),
        };
        self.entries.insert(place.address, entry);
        Ok((place, true))
    }

    fn free(&self, who: &HardwareId, places: &impl Places) -> Result<NodeAddress> {
        let positions = places.positions();
        let count = positions.len();
        for position in positions {
            let place = places.place(who, position)?;
            let is_given =
                self.entries.contains_key(&place.address) || self.namesake(&place).is_some();
            if !is_given
                && !places.is_taken(place.address)
                && !places.is_reserved(position, &place.name)
            {
                return Ok(place);
            }
        }
        let retired = self
            .entries()
            .filter(|entry| entry.state == State::Retired)
            .count();
        Err(Class::Refused.error(format!(
            "all {count} addresses of nodes.rows and nodes.positions are given, {retired} of them to nodes that were removed, and none is \
             given twice: widen nodes.positions in the Master's /etc/cias/site.toml (up to 1..254), and end its agent, which init starts anew: \
             `pkill -f 'cias-firstboot agent'`"
        )))
    }

    /// Looks up the place at `address`, which this machine claims to have.
    pub fn held(&self, machine: MachineId, address: Ipv4Addr) -> Held<'_> {
        match self.entries.get(&address) {
            Some(entry) if entry.state == State::Retired => Held::Retired,
            Some(entry) if entry.machine == machine => Held::Stands(&entry.place),
            Some(entry) => Held::Other(entry.machine),
            None => Held::Unknown,
        }
    }

    /// The place that this machine has now.
    pub fn of(&self, machine: MachineId) -> Option<&Entry> {
        self.entries()
            .find(|entry| entry.machine == machine && entry.state != State::Retired)
    }

    /// The entry at another address with this name, in any state. The cluster knows its nodes by name, so
    /// only a ledger that was edited by hand has the same name twice.
    pub fn namesake(&self, place: &NodeAddress) -> Option<&Entry> {
        self.entries()
            .find(|entry| entry.place.name == place.name && entry.place.address != place.address)
    }

    fn unless_named(&self, place: &NodeAddress) -> Result<()> {
        let Some(other) = self.namesake(place) else {
            return Ok(());
        };
        Err(Class::Refused.error(format!(
            "site.toml gives {} the name {}, and the ledger has that name as {} of machine {} with {}: no name is given twice, so give this \
             server a position of its own there, without an address beside it",
            place.address,
            place.name,
            other.state.name(),
            other.machine,
            other.place.address
        )))
    }

    /// Adds the founder, which gets no offer. Refused if another entry has its name.
    pub fn enter(&mut self, entry: Entry) -> Result<()> {
        self.unless_named(&entry.place)?;
        self.entries.insert(entry.place.address, entry);
        Ok(())
    }

    /// Records that the node with this address joined or was removed; false if the address was never given.
    pub fn set(&mut self, address: Ipv4Addr, state: State) -> bool {
        self.entries
            .get_mut(&address)
            .map(|entry| entry.state = state)
            .is_some()
    }

    /// Was the place at this address taken from its node for good?
    pub fn is_retired(&self, address: Ipv4Addr) -> bool {
        self.entries
            .get(&address)
            .is_some_and(|entry| entry.state == State::Retired)
    }

    /// The content of each row's file, by row.
    pub fn files(&self) -> Result<BTreeMap<u8, String>> {
        let mut files: BTreeMap<u8, String> = BTreeMap::new();
        for entry in self.entries() {
            let line = serde_json::to_string(entry).context("writing an entry of the ledger")?;
            let file = files.entry(row_of(entry.place.address)).or_default();
            file.push_str(&line);
            file.push('\n');
        }
        Ok(files)
    }

    /// Reads a row's file. If a line can't be read, no places are given: its address might be given twice.
    pub fn read(&mut self, file: &str, text: &str) -> Result<()> {
        for (number, line) in (1..).zip(text.lines()) {
            let entry: Entry = serde_json::from_str(line).map_err(|error| {
                Class::BadInput.error(format!(
                    "{file}:{number}: found no entry of the ledger ({error}): no place is given until this line is mended or restored"
                ))
            })?;
            if let Some(other) = self
                .entries
                .get(&entry.place.address)
                .filter(|other| **other != entry)
            {
                return Err(Class::BadInput.error(format!(
                    "{file}:{number}: {} is machine {}'s and machine {}'s: no place is given until one of the two lines is removed",
                    entry.place.address, other.machine, entry.machine
                )));
            }
            // A duplicate name must not stop the Master. Nobody can join with it.
            self.entries.insert(entry.place.address, entry);
        }
        Ok(())
    }
}

impl State {
    /// As it is shown.
    pub fn name(self) -> &'static str {
        match self {
            Self::Offered => "offered",
            Self::Member => "member",
            Self::Retired => "retired",
        }
    }
}

fn row_of(address: Ipv4Addr) -> u8 {
    address.octets()[2]
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
