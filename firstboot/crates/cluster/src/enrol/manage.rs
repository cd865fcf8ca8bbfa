//! `cias enrol open`, `close`, `approve`, `deny` and `list`: the administrator's control over who
//! may join.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::text::write_line;
use cias_site::{HardwareId, Site, installed};
use serde::Serialize;

use super::policy::{Approval, EnrolmentState, JoinApplication, hardware_ids};
use super::store;
use crate::ledger_store;

/// Opens the enrolment window for `minutes`, and returns the message to print.
pub fn open_window(root: &Sysroot, minutes: u32) -> Result<String> {
    require_window_mode(&installed::load(root)?)?;
    let until = clock::unix_now() + u64::from(minutes) * 60;
    store::set_window(root, until)?;
    Ok(format!(
        "servers may join until {}",
        clock::format_time(until)
    ))
}

/// Closes the enrolment window, and returns the message to print.
pub fn close_window(root: &Sysroot) -> Result<String> {
    require_window_mode(&installed::load(root)?)?;
    store::set_window(root, 0)?;
    Ok("no more servers may join; joins that are under way go on".to_owned())
}

fn require_window_mode(site: &Site) -> Result<()> {
    if site.enrol.mode == "window" {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "{}: enrol.mode is {:?}, which has no window: set it to \"window\" on the Master, or use \
         `cias enrol deny` for single servers",
        installed::SITE_FILE,
        site.enrol.mode
    )))
}

/// Approves or denies the one server that `selector` names, and returns the message to print.
pub fn set_approval(root: &Sysroot, selector: &str, approval: Approval) -> Result<String> {
    let site = installed::load(root)?;
    let ledger = ledger_store::read(root)?;
    let enrolment = store::read(root)?;
    let server = find_server(&enrolled_servers(&ledger, &enrolment), selector)?.clone();
    let name = server.name;
    let application = JoinApplication {
        machine: server.id,
        approval,
        name: name.clone(),
        address: server.address,
        hardware: HardwareId {
            macs: server.macs,
            serial: server.serial,
        },
        since: clock::unix_now(),
    };
    store::save_application(root, &application)?;

    let is_member = server.ledger_state == LedgerState::Member.name();
    Ok(match approval {
        Approval::Denied if is_member => format!(
            "{name} is denied, and has joined already: it stays in the cluster, and may not join it again"
        ),
        Approval::Denied => format!("{name} is denied, until `cias enrol approve {name}`"),
        _ if site.enrol.mode == "approve" => {
            format!("{name} is approved: it joins when it asks next")
        }
        _ => format!(
            "{name} is approved; who may join is enrol.mode = {:?} in {}",
            site.enrol.mode,
            installed::SITE_FILE
        ),
    })
}

/// What `cias enrol list` shows.
#[derive(Clone, Debug, Serialize)]
pub struct EnrolmentList {
    /// `enrol.mode`.
    pub(crate) mode: String,
    /// Until when the window is open, if it is, in Unix time.
    pub(crate) open_until: Option<u64>,
    /// Sorted by address.
    #[serde(rename = "machines")]
    pub(crate) servers: Vec<EnrolledServer>,
}

/// A server that has an identity in the ledger.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct EnrolledServer {
    pub(crate) id: MachineId,
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    /// Empty until the server has asked to join.
    pub(crate) macs: Vec<String>,
    pub(crate) serial: Option<String>,
    /// `offered` or `member`.
    #[serde(rename = "place")]
    pub(crate) ledger_state: &'static str,
    /// `pending`, `approved` or `denied`; `None` if the server has neither asked nor been decided
    /// about.
    #[serde(rename = "standing")]
    pub(crate) approval: Option<Approval>,
    /// Since when the server has that approval, in Unix time.
    pub(crate) since: Option<u64>,
}

pub fn list(root: &Sysroot) -> Result<EnrolmentList> {
    let site = installed::load(root)?;
    let ledger = ledger_store::read(root)?;
    let enrolment = store::read(root)?;
    let is_window_open = site.enrol.mode == "window" && enrolment.is_window_open(clock::unix_now());
    let open_until = is_window_open.then_some(enrolment.window_open_until);
    Ok(EnrolmentList {
        mode: site.enrol.mode,
        open_until,
        servers: enrolled_servers(&ledger, &enrolment),
    })
}

impl fmt::Display for EnrolmentList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "mode: {}", self.mode)?;
        match (self.mode.as_str(), self.open_until) {
            ("window", Some(until)) => writeln!(out, ", open until {}", clock::format_time(until))?,
            ("window", None) => writeln!(out, ", closed")?,
            _ => writeln!(out)?,
        }

        for server in &self.servers {
            let (id, name, ledger_state) = (server.id, &server.name, server.ledger_state);
            let address = server.address.to_string();
            let approval = server.approval.map_or("-", Approval::as_str);
            let hardware_ids = hardware_ids(&server.macs, server.serial.as_ref()).join(" ");
            write_line(
                out,
                format_args!(
                    "{address:<15} {name:<24} {ledger_state:<8} {approval:<8} {id} {hardware_ids}"
                ),
            )?;
        }
        Ok(())
    }
}

/// All servers in the ledger that were not removed, with what was decided about them.
fn enrolled_servers(ledger: &Ledger, enrolment: &EnrolmentState) -> Vec<EnrolledServer> {
    let to_server = |entry: &LedgerEntry| {
        let application = enrolment.applications.get(&entry.machine);
        let hardware = application.map_or_default(|application| application.hardware.clone());
        EnrolledServer {
            id: entry.machine,
            name: entry.identity.name.clone(),
            address: entry.identity.address,
            macs: hardware.macs,
            serial: entry.serial.clone().or(hardware.serial),
            ledger_state: entry.state.name(),
            approval: application.map(|application| application.approval),
            since: application.map(|application| application.since),
        }
    };
    ledger
        .entries()
        .filter(|entry| entry.state != LedgerState::Retired)
        .map(to_server)
        .collect()
}

/// The one server that `selector` names.
fn find_server<'a>(servers: &'a [EnrolledServer], selector: &str) -> Result<&'a EnrolledServer> {
    let lowercase = selector.to_ascii_lowercase();
    // A machine id follows from the lowest MAC address, so that matches even before the server has
    // asked.
    let by_mac = MachineId::from_macs(std::slice::from_ref(&lowercase));
    let is_selected = |server: &&EnrolledServer| {
        server.name == lowercase
            || server.address.to_string() == selector
            || server.id.to_string() == lowercase
            || server.macs.contains(&lowercase)
            || by_mac == Some(server.id)
            || server.serial.as_deref() == Some(selector)
    };
    let found: Vec<&EnrolledServer> = servers.iter().filter(is_selected).collect();

    let (problem, candidates) = match found[..] {
        [one] => return Ok(one),
        [] => ("no server matches", servers.iter().collect()),
        _ => ("several servers match", found),
    };

    let listed: Vec<String> = candidates
        .iter()
        .map(|server| {
            format!(
                "{} ({}, machine {})",
                server.name, server.address, server.id
            )
        })
        .collect();
    let listed = if listed.is_empty() {
        "no server has an address yet".to_owned()
    } else {
        listed.join("; ")
    };
    Err(ErrorClass::BadInput.error(format!(
        "{problem} {}; give the name, address, MAC address, serial number or machine id of one of \
         these: {listed}",
        cias_site::describe_value(selector)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(byte: u8, name: &str, serial: Option<&str>, macs: &[&str]) -> EnrolledServer {
        EnrolledServer {
            id: MachineId([byte; 16]),
            name: name.to_owned(),
            address: [10, 254, 1, byte].into(),
            macs: macs.iter().map(|mac| (*mac).to_owned()).collect(),
            serial: serial.map(ToOwned::to_owned),
            ledger_state: "offered",
            approval: None,
            since: None,
        }
    }

    #[test]
    fn a_selector_must_match_exactly_one_server() {
        let mut all = vec![
            machine(1, "pve-a-1-1", Some("S1"), &["52:54:00:00:00:01"]),
            machine(2, "pve-a-1-2", Some("SAME"), &[]),
            machine(3, "pve-a-1-3", Some("SAME"), &[]),
        ];
        all[1].id = MachineId::from_macs(&["52:54:00:00:00:0a".to_owned()]).unwrap();
        for (selector, wanted) in [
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
            let found = find_server(&all, selector);
            assert_eq!(
                found.as_ref().ok().map(|machine| machine.name.as_str()),
                wanted,
                "{selector}"
            );
            if let Err(error) = found {
                assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
                assert!(
                    error
                        .to_string()
                        .contains("pve-a-1-2 (10.254.1.2, machine "),
                    "{error}"
                );
            }
        }
        assert!(
            find_server(&[], "x")
                .unwrap_err()
                .to_string()
                .contains("no server has an address yet")
        );
    }
}
