//! The address ledger: which server has which identity, that is, address and host name. An address
//! is never assigned to a second server.
//!
//! The Master keeps the ledger on the cluster file system, so it survives the loss of a Master.
//! Files there are limited to 128 KiB (docs/dev/facts.md), so each row of addresses has its own
//! file, with one JSON object per line.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_site::{HardwareId, MachineEntry, NodeIdentity, Site};
use serde::{Deserialize, Serialize};

use super::MachineId;

/// What became of an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LedgerState {
    /// Assigned, but the server has not joined yet.
    Offered,
    Member,
    /// The node was removed. Only the same server may get the identity again.
    Retired,
}

/// What the ledger says about an address that a server claims to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStatus<'a> {
    Valid(&'a NodeIdentity),
    /// The address's node was removed.
    Retired,
    /// The address belongs to another machine id. That may be the same server with another NIC, so
    /// nothing is final.
    Other(MachineId),
    /// The address was never assigned.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    pub machine: MachineId,
    pub state: LedgerState,
    #[serde(flatten)]
    pub identity: NodeIdentity,
    /// Only shown to people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
}

/// Where identities come from: the site file, or the simulator's stand-in.
pub trait IdentityPool {
    /// The identity that the site file fixes for this server, if any.
    fn fixed_identity(&self, hardware: &HardwareId) -> Result<Option<NodeIdentity>>;
    /// All rows and positions, in the order in which they are assigned.
    fn positions(&self) -> Vec<(u8, u8)>;
    /// The identity that this server would get at a row and position.
    fn identity_at(&self, hardware: &HardwareId, position: (u8, u8)) -> Result<NodeIdentity>;
    /// Does the address belong to something else, such as the founder, the VIP, or a server that
    /// the site file names?
    fn is_taken(&self, address: Ipv4Addr) -> bool;
    /// Does the site file give this position or name to another server, at whatever address?
    fn is_reserved(&self, _hardware: &HardwareId, _position: (u8, u8), _name: &str) -> bool {
        false
    }
    /// The name that the site file gives this server, whatever its address.
    fn own_name(&self, _hardware: &HardwareId) -> Result<Option<String>> {
        Ok(None)
    }
    /// Whether the site file gives the pool as `nodes.addresses`.
    fn is_range(&self) -> bool {
        false
    }
}

/// The last position in a row that has a block of TCP ports on the gateway VM
/// (docs/dev/facts.md 12).
const LAST_POSITION_WITH_PORTS: u8 = 99;

impl IdentityPool for Site {
    fn fixed_identity(&self, hardware: &HardwareId) -> Result<Option<NodeIdentity>> {
        Ok(self
            .matching_entry(hardware)?
            .and_then(|machine| self.entry_identity(machine)))
    }

    /// Positions with a block of ports come first.
    fn positions(&self) -> Vec<(u8, u8)> {
        let (first_row, last_row) = self.nodes.rows;
        let (from, to) = self.nodes.positions;
        let in_all_rows = |from: u8, to: u8| {
            (first_row..=last_row)
                .flat_map(move |row| (from..=to).map(move |position| (row, position)))
        };
        in_all_rows(from, to.min(LAST_POSITION_WITH_PORTS))
            .chain(in_all_rows(from.max(LAST_POSITION_WITH_PORTS + 1), to))
            .collect()
    }

    fn identity_at(&self, hardware: &HardwareId, position: (u8, u8)) -> Result<NodeIdentity> {
        Ok(self.pool_identity(self.matching_entry(hardware)?, position))
    }

    fn is_taken(&self, address: Ipv4Addr) -> bool {
        let has_address = |machine| {
            self.entry_identity(machine)
                .is_some_and(|identity| identity.address == address)
        };
        let network = &self.network;
        let reserved = [
            self.reserved_founder_address(),
            Some(network.vip),
            Some(network.gateway),
            network.witness,
        ];
        reserved.contains(&Some(address))
            || network.dns.contains(&address)
            || self.nas.iter().any(|nas| nas.address == address)
            || self.nodes.machine.iter().any(has_address)
    }

    fn is_reserved(&self, hardware: &HardwareId, position: (u8, u8), name: &str) -> bool {
        let has_name = |machine: &MachineEntry| {
            machine.name.as_deref() == Some(name)
                || self
                    .entry_identity(machine)
                    .is_some_and(|identity| identity.name == name)
        };
        let machines = self.nodes.machine.iter();
        machines
            .filter(|machine| !hardware.matches(machine))
            .any(|machine| machine.position == Some(position) || has_name(machine))
    }

    fn own_name(&self, hardware: &HardwareId) -> Result<Option<String>> {
        let entry = self.matching_entry(hardware)?;
        Ok(entry.and_then(|machine| machine.name.clone()))
    }

    fn is_range(&self) -> bool {
        self.nodes.addresses.is_some()
    }
}

/// A hint to append to an error if `entry` has the same serial number as this server; otherwise
/// empty.
fn shared_serial_hint(entry: &LedgerEntry, hardware: &HardwareId) -> String {
    let serial = hardware
        .serial
        .as_ref()
        .filter(|serial| entry.serial.as_ref() == Some(serial));
    serial.map_or(String::new(), |serial| {
        format!("; both have the serial number {serial}, as servers of one chassis may, so name each by a MAC address")
    })
}

/// All identities that were ever assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    entries: BTreeMap<Ipv4Addr, LedgerEntry>,
}

impl Ledger {
    /// All entries, in the order of their addresses.
    pub fn entries(&self) -> impl Iterator<Item = &LedgerEntry> {
        self.entries.values()
    }

    /// Returns this server's identity, and whether it is new. The caller must save the ledger
    /// before it tells anybody. If no identity is free, the error is a sentence for the server's
    /// console.
    pub fn assign(
        &mut self,
        machine: MachineId,
        hardware: &HardwareId,
        pool: &impl IdentityPool,
    ) -> Result<(NodeIdentity, bool)> {
        if let Some(entry) = self.entry_of(machine) {
            return Ok((entry.identity.clone(), false));
        }

        if let Some(name) = pool.own_name(hardware)?
            && let Some(other) = self.entries().find(|entry| entry.identity.name == name)
        {
            return Err(ErrorClass::Refused.error(format!(
                "site.toml names this server {name}, and the ledger has that name as {} of machine {} with {}: no name is given twice, \
                 so give this server another name there{}",
                other.state.name(),
                other.machine,
                other.identity.address,
                shared_serial_hint(other, hardware)
            )));
        }

        let identity = match pool.fixed_identity(hardware)? {
            Some(identity) => match self.entries.get(&identity.address) {
                None => {
                    self.ensure_name_is_free(&identity)?;
                    identity
                }
                Some(entry) => {
                    return Err(ErrorClass::Refused.error(format!(
                        "site.toml fixes {} for this server, and the ledger has it as {} of machine {}: give it another address there, \
                         or a position of its own{}",
                        identity.address,
                        entry.state.name(),
                        entry.machine,
                        shared_serial_hint(entry, hardware)
                    )));
                }
            },
            None => self.next_free_identity(hardware, pool)?,
        };

        let entry = LedgerEntry {
            machine,
            state: LedgerState::Offered,
            identity: identity.clone(),
            serial: hardware.serial.clone(),
        };
        self.entries.insert(identity.address, entry);
        Ok((identity, true))
    }

    fn next_free_identity(
        &self,
        hardware: &HardwareId,
        pool: &impl IdentityPool,
    ) -> Result<NodeIdentity> {
        let positions = pool.positions();
        let count = positions.len();
        for position in positions {
            let identity = pool.identity_at(hardware, position)?;
            let is_assigned =
                self.entries.contains_key(&identity.address) || self.namesake(&identity).is_some();
            if !is_assigned
                && !pool.is_taken(identity.address)
                && !pool.is_reserved(hardware, position, &identity.name)
            {
                return Ok(identity);
            }
        }

        let retired = self
            .entries()
            .filter(|entry| entry.state == LedgerState::Retired)
            .count();
        if pool.is_range() {
            return Err(ErrorClass::Refused.error(format!(
                "all {count} addresses of nodes.addresses are taken, {retired} of them by nodes that were removed: raise the end of \
                 the range with `cias site apply`"
            )));
        }
        Err(ErrorClass::Refused.error(format!(
            "all {count} addresses of nodes.rows and nodes.positions are taken, {retired} of them by nodes that were removed: \
             widen nodes.positions (up to 1..254) with `cias site apply`"
        )))
    }

    /// Looks up `address`, which this server claims to have.
    pub fn check_claim(&self, machine: MachineId, address: Ipv4Addr) -> ClaimStatus<'_> {
        match self.entries.get(&address) {
            Some(entry) if entry.state == LedgerState::Retired => ClaimStatus::Retired,
            Some(entry) if entry.machine == machine => ClaimStatus::Valid(&entry.identity),
            Some(entry) => ClaimStatus::Other(entry.machine),
            None => ClaimStatus::Unknown,
        }
    }

    /// This server's entry, unless it is retired.
    pub fn entry_of(&self, machine: MachineId) -> Option<&LedgerEntry> {
        self.entries()
            .find(|entry| entry.machine == machine && entry.state != LedgerState::Retired)
    }

    /// The entry that has the same name at another address, in any state. The cluster knows its
    /// nodes by name, so a name occurs twice only in a ledger that was edited by hand.
    pub fn namesake(&self, identity: &NodeIdentity) -> Option<&LedgerEntry> {
        self.entries().find(|entry| {
            entry.identity.name == identity.name && entry.identity.address != identity.address
        })
    }

    fn ensure_name_is_free(&self, identity: &NodeIdentity) -> Result<()> {
        let Some(other) = self.namesake(identity) else {
            return Ok(());
        };
        Err(ErrorClass::Refused.error(format!(
            "site.toml gives {} the name {}, and the ledger has that name as {} of machine {} with {}: no name is given twice, so give this \
             server a position of its own there, without an address beside it",
            identity.address,
            identity.name,
            other.state.name(),
            other.machine,
            other.identity.address
        )))
    }

    /// Adds the founder, which gets no offer. Refused if another entry has its name.
    pub fn insert(&mut self, entry: LedgerEntry) -> Result<()> {
        self.ensure_name_is_free(&entry.identity)?;
        self.entries.insert(entry.identity.address, entry);
        Ok(())
    }

    /// Records that the node with this address has joined or was removed. Returns false if the
    /// address was never assigned.
    pub fn set_state(&mut self, address: Ipv4Addr, state: LedgerState) -> bool {
        let Some(entry) = self.entries.get_mut(&address) else {
            return false;
        };
        entry.state = state;
        true
    }

    /// Was the node with this address removed?
    pub fn is_retired(&self, address: Ipv4Addr) -> bool {
        self.entries
            .get(&address)
            .is_some_and(|entry| entry.state == LedgerState::Retired)
    }

    /// The content of each row's file, by row.
    pub fn to_files(&self) -> Result<BTreeMap<u8, String>> {
        let mut files: BTreeMap<u8, String> = BTreeMap::new();
        for entry in self.entries() {
            let line = serde_json::to_string(entry).context("writing an entry of the ledger")?;
            let file = files.entry(row_of(entry.identity.address)).or_default();
            file.push_str(&line);
            file.push('\n');
        }
        Ok(files)
    }

    /// Adds the entries of one row's file. A line that cannot be read is an error, because its
    /// address might otherwise be assigned twice.
    pub fn load_file(&mut self, file: &str, text: &str) -> Result<()> {
        for (number, line) in (1..).zip(text.lines()) {
            let entry: LedgerEntry = serde_json::from_str(line).map_err(|error| {
                ErrorClass::BadInput.error(format!(
                    "{file}:{number}: this is not a valid entry of the ledger ({error}): no \
                     address is assigned until this line is repaired or restored"
                ))
            })?;

            if let Some(other) = self
                .entries
                .get(&entry.identity.address)
                .filter(|other| **other != entry)
            {
                return Err(ErrorClass::BadInput.error(format!(
                    "{file}:{number}: {} is machine {}'s and machine {}'s: no address is assigned until one of the two lines is removed",
                    entry.identity.address, other.machine, entry.machine
                )));
            }

            // A duplicate name must not stop the Master. Nobody can join with it.
            self.entries.insert(entry.identity.address, entry);
        }
        Ok(())
    }
}

impl LedgerState {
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
mod tests;
