//! `cias enrol open`, `close`, `approve`, `deny` and `list`: the administrator's control over who
//! may join.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::clock;
use serde::Serialize;

use super::policy::{Admissions, Application, Standing};
use super::store;
use crate::cluster::ledger_store;
use crate::election::MachineId;
use crate::election::ledger::{Ledger, State};
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::host::text::write_line;
use crate::site::{HardwareId, Site, installed};

/// Opens the enrolment window for `minutes`, and returns the message to print.
pub fn open(root: &Sysroot, minutes: u32) -> Result<String> {
    needs_window(&installed::load(root)?)?;
    let until = clock::unix_now() + u64::from(minutes) * 60;
    store::set_window(root, until)?;
    Ok(format!("servers may join until {}", time(until)))
}

/// Closes the enrolment window, and returns the message to print.
pub fn close(root: &Sysroot) -> Result<String> {
    needs_window(&installed::load(root)?)?;
    store::set_window(root, 0)?;
    Ok("no more servers may join; joins that are under way go on".to_owned())
}

fn needs_window(site: &Site) -> Result<()> {
    if site.enrol.mode == "window" {
        return Ok(());
    }
    Err(Class::BadInput.error(format!(
        "{}: found enrol.mode = {:?}, which has no window, wanted \"window\": change it there on the Master, or use `cias enrol deny` for single servers",
        installed::FILE,
        site.enrol.mode
    )))
}

/// Approves or denies the one server that `selector` names, and returns the message to print.
pub fn decide(root: &Sysroot, selector: &str, approval: Standing) -> Result<String> {
    let site = installed::load(root)?;
    let ledger = ledger_store::read(root)?;
    let admissions = store::read(root)?;
    let server = find(&machines(&ledger, &admissions), selector)?.clone();
    let name = server.name;
    let application = Application {
        machine: server.id,
        standing: approval,
        name: name.clone(),
        address: server.address,
        who: HardwareId {
            macs: server.macs,
            serial: server.serial,
        },
        since: clock::unix_now(),
    };
    store::set(root, &application)?;

    let is_member = server.place == State::Member.name();
    Ok(match approval {
        Standing::Denied if is_member => format!(
            "{name} is denied, and has joined already: it stays in the cluster, and may not join it anew"
        ),
        Standing::Denied => format!("{name} is denied, until `cias enrol approve {name}`"),
        _ if site.enrol.mode == "approve" => {
            format!("{name} is approved: it joins when it asks next")
        }
        _ => format!(
            "{name} is approved; who may join is enrol.mode = {:?} in {}",
            site.enrol.mode,
            installed::FILE
        ),
    })
}

/// What `cias enrol list` shows.
#[derive(Clone, Debug, Serialize)]
pub struct List {
    /// `enrol.mode`.
    pub mode: String,
    /// Until when the window is open, if it is, in Unix time.
    pub open_until: Option<u64>,
    /// Sorted by address.
    pub machines: Vec<Machine>,
}

/// A server that has an identity in the ledger.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    pub id: MachineId,
    pub name: String,
    pub address: Ipv4Addr,
    /// Empty until the server has asked to join.
    pub macs: Vec<String>,
    pub serial: Option<String>,
    /// `offered` or `member`.
    pub place: &'static str,
    /// `pending`, `approved` or `denied`; `None` if the server has neither asked nor been decided
    /// about.
    pub standing: Option<Standing>,
    /// Since when the server has that approval, in Unix time.
    pub since: Option<u64>,
}

pub fn list(root: &Sysroot) -> Result<List> {
    let site = installed::load(root)?;
    let ledger = ledger_store::read(root)?;
    let admissions = store::read(root)?;
    let is_window_open = site.enrol.mode == "window" && admissions.is_open(clock::unix_now());
    let open_until = is_window_open.then_some(admissions.until);
    Ok(List {
        mode: site.enrol.mode,
        open_until,
        machines: machines(&ledger, &admissions),
    })
}

impl fmt::Display for List {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "mode: {}", self.mode)?;
        match (self.mode.as_str(), self.open_until) {
            ("window", Some(until)) => writeln!(out, ", open until {}", time(until))?,
            ("window", None) => writeln!(out, ", closed")?,
            _ => writeln!(out)?,
        }

        for machine in &self.machines {
            let standing = machine.standing.map_or("-", Standing::name);
            let hardware_ids: Vec<&str> = machine
                .macs
                .iter()
                .chain(&machine.serial)
                .map(String::as_str)
                .collect();
            let Machine {
                id,
                name,
                address,
                place,
                ..
            } = machine;
            let address = address.to_string();
            let hardware_ids = hardware_ids.join(" ");
            write_line(
                out,
                format_args!(
                    "{address:<15} {name:<24} {place:<8} {standing:<8} {id} {hardware_ids}"
                ),
            )?;
        }
        Ok(())
    }
}

/// All servers in the ledger that were not removed, with what was decided about them.
fn machines(ledger: &Ledger, admissions: &Admissions) -> Vec<Machine> {
    let machine = |entry: &crate::election::ledger::Entry| {
        let application = admissions.applications.get(&entry.machine);
        Machine {
            id: entry.machine,
            name: entry.place.name.clone(),
            address: entry.place.address,
            macs: application
                .map(|application| application.who.macs.clone())
                .unwrap_or_default(),
            serial: entry
                .serial
                .clone()
                .or_else(|| application.and_then(|application| application.who.serial.clone())),
            place: entry.state.name(),
            standing: application.map(|application| application.standing),
            since: application.map(|application| application.since),
        }
    };
    ledger
        .entries()
        .filter(|entry| entry.state != State::Retired)
        .map(machine)
        .collect()
}

/// The one server that `selector` names.
fn find<'a>(machines: &'a [Machine], selector: &str) -> Result<&'a Machine> {
    let lowercase = selector.to_ascii_lowercase();
    // A machine id follows from the lowest MAC address, so that matches even before the server has
    // asked.
    let by_mac = MachineId::of(std::slice::from_ref(&lowercase));
    let is_selected = |machine: &&Machine| {
        machine.name == lowercase
            || machine.address.to_string() == selector
            || machine.id.to_string() == lowercase
            || machine.macs.contains(&lowercase)
            || by_mac == Some(machine.id)
            || machine.serial.as_deref() == Some(selector)
    };
    let found: Vec<&Machine> = machines.iter().filter(is_selected).collect();

    let (problem, candidates) = match found[..] {
        [one] => return Ok(one),
        [] => ("no server", machines.iter().collect()),
        _ => ("several servers", found),
    };

    let listed: Vec<String> = candidates
        .iter()
        .map(|machine| {
            format!(
                "{} ({}, machine {})",
                machine.name, machine.address, machine.id
            )
        })
        .collect();
    let listed = if listed.is_empty() {
        "no server has an address yet".to_owned()
    } else {
        listed.join("; ")
    };
    Err(Class::BadInput.error(format!(
        "found {problem} by {}, wanted the name, address, MAC address, serial number or machine id of one of: {listed}",
        crate::site::shown_value(selector)
    )))
}

fn time(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(clock::from_unix(seconds)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(byte: u8, name: &str, serial: Option<&str>, macs: &[&str]) -> Machine {
        Machine {
            id: MachineId([byte; 16]),
            name: name.to_owned(),
            address: [10, 254, 1, byte].into(),
            macs: macs.iter().map(|mac| (*mac).to_owned()).collect(),
            serial: serial.map(ToOwned::to_owned),
            place: "offered",
            standing: None,
            since: None,
        }
    }

    #[test]
    fn a_server_is_meant_by_any_of_its_marks_and_only_one_may_be() {
        let mut all = vec![
            machine(1, "pve-a-1-1", Some("S1"), &["52:54:00:00:00:01"]),
            machine(2, "pve-a-1-2", Some("SAME"), &[]),
            machine(3, "pve-a-1-3", Some("SAME"), &[]),
        ];
        all[1].id = MachineId::of(&["52:54:00:00:00:0a".to_owned()]).unwrap();
        for (who, wanted) in [
            ("pve-a-1-1", Some("pve-a-1-1")),
            ("PVE-A-1-1", Some("pve-a-1-1")),
            ("10.254.1.3", Some("pve-a-1-3")),
            ("52:54:00:00:00:01", Some("pve-a-1-1")),
            ("52:54:00:00:00:0A", Some("pve-a-1-2")),
            ("S1", Some("pve-a-1-1")),
            ("03030303030303030303030303030303", Some("pve-a-1-3")),
            ("SAME", None),
            ("pve-a-1", None),
            ("", None),
        ] {
            let found = find(&all, who);
            assert_eq!(
                found.as_ref().ok().map(|machine| machine.name.as_str()),
                wanted,
                "{who}"
            );
            if let Err(error) = found {
                assert_eq!(Class::of(&error), Class::BadInput);
                assert!(
                    error
                        .to_string()
                        .contains("pve-a-1-2 (10.254.1.2, machine "),
                    "{error}"
                );
            }
        }
        assert!(
            find(&[], "x")
                .unwrap_err()
                .to_string()
                .contains("no server has an address yet")
        );
    }
}
