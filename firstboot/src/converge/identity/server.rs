//! Decides from serial number, NICs and system disk whether this is still the server on which the
//! journal was written.
//!
//! A new main board has other NICs, and some boards have new MAC addresses at each boot. The serial
//! number alone proves nothing, because the servers of one chassis may share it.

use std::collections::BTreeSet;

use anyhow::Result;

use super::names;
use super::ports::{self, INTERFACES, RULES};
use super::steps::{RELEASE, replace};
use crate::cluster::address_conflict;
use crate::converge::node;
use crate::facts::Facts;
use crate::facts::disks::{Source, own};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::site::{Site, installed};
use crate::state::journal::{self, Journal, NIC, Progress, SERIAL, State};

/// How this server compares with the one in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// The same server, or nothing was settled yet.
    Same,
    /// The same server, with some of its NICs replaced.
    SomePorts,
    /// The same server, but all of its NICs are new.
    OtherPorts,
    Other,
}

/// What identifies a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    /// Serial number and MAC addresses, as in [`State::machine`].
    pub machine: Vec<String>,
    /// MAC addresses of NICs that exist but are not used, in the same form.
    pub unused: Vec<String>,
    /// As in [`State::disk`].
    pub disk: Vec<String>,
}

impl Marks {
    /// Reads this server's ids. A system disk that cannot be identified counts as another disk.
    pub fn read(system: &System, facts: &Facts) -> Self {
        let hardware = facts.who();
        let unused = facts.nics.iter().filter(|nic| nic.unused.is_some());
        let unused = unused.map(|nic| format!("{NIC}{}", nic.mac)).collect();
        let serial = hardware
            .serial
            .iter()
            .map(|serial| format!("{SERIAL}{serial}"));
        let macs = hardware.macs.iter().map(|mac| format!("{NIC}{mac}"));
        let disk = Source::machine(system.runner)
            .below(&system.root)
            .system_marks()
            .unwrap_or_else(|error| {
                log::debug!("warning: it cannot be told which disk the system is on: {error:#}");
                Vec::new()
            });
        Self {
            machine: serial.chain(macs).collect(),
            unused,
            disk,
        }
    }
}

/// Has this node run under its name and address? That stays true even if the node is refused later.
/// A server that waits for an identity never has the step that releases the services.
pub fn has_run(state: &State) -> bool {
    let released = |stage: &journal::Stage| {
        stage
            .steps
            .iter()
            .any(|step| step.name == RELEASE && step.progress.is_done())
    };
    state.is_settled()
        || (state.place.is_some() && state.stage(journal::IDENTITY).is_some_and(released))
}

/// Is the identity complete? It is on a node that was refused later, but not after an interrupted
/// `--again`.
pub fn is_left_alone(state: &State) -> bool {
    let is_complete =
        |stage: &journal::Stage| stage.steps.iter().all(|step| step.progress.is_done());
    has_run(state) && state.stage(journal::IDENTITY).is_some_and(is_complete)
}

/// Compares this server with the one in the journal. After a repair the same server may have
/// another serial number or some other NICs.
pub fn compare(known: &State, ids: &Marks) -> Server {
    let with_prefix = |machine: &[String], prefix: &str| -> BTreeSet<String> {
        machine
            .iter()
            .filter(|id| id.starts_with(prefix))
            .cloned()
            .collect()
    };
    let old_macs = with_prefix(&known.machine, NIC);
    let new_macs = with_prefix(&ids.machine, NIC);
    if known.place.is_none() || known.machine.is_empty() || ids.machine.is_empty() {
        return Server::Same;
    }

    let has_same_serial =
        !with_prefix(&known.machine, SERIAL).is_disjoint(&with_prefix(&ids.machine, SERIAL));
    let has_same_serial_and_disk = has_same_serial && own::is_same(&known.disk, &ids.disk);
    // A NIC that still exists but is no longer used is not gone.
    let is_nic_gone = old_macs
        .iter()
        .any(|mac| !new_macs.contains(mac) && !ids.unused.contains(mac));

    if !old_macs.is_disjoint(&new_macs) {
        let is_replaced = is_nic_gone && !new_macs.is_subset(&old_macs);
        return if is_replaced && has_same_serial_and_disk {
            Server::SomePorts
        } else {
            Server::Same
        };
    }

    match (has_same_serial, has_same_serial_and_disk) {
        // Without any NIC there is none to switch to.
        (true, _) if new_macs.is_empty() => Server::Same,
        (_, true) if !is_nic_gone => Server::Same,
        (_, true) => Server::OtherPorts,
        _ => Server::Other,
    }
}

/// Refuses a system disk that was copied or moved here: the first server may still use its name and
/// address.
pub fn refuse_another(ids: &Marks, known: &State) -> Result<()> {
    let Some(identity) = &known.place else {
        return Ok(());
    };
    if compare(known, ids) != Server::Other {
        return Ok(());
    }

    let serial_hint = if ids
        .machine
        .iter()
        .any(|id| id.starts_with(SERIAL) && known.machine.contains(id))
    {
        "; servers of one chassis may share their serial number, and the system disk is not known to be the same"
    } else {
        ""
    };
    Err(Class::Refused.error(format!(
        "{} is another machine's: found {}, wanted one of {}{serial_hint}; two servers as {} would fight over {}: if this disk moved here for good, \
         `cias run --again` keeps its name and address, else install this server anew",
        journal::FILE,
        ids.machine.join(", "),
        known.machine.join(", "),
        identity.fqdn,
        identity.address
    )))
}

/// Refuses to start the agent under a node's name if the disk may have come from another server.
pub fn require_same(system: &System, facts: &Facts, known: &State) -> Result<()> {
    let ids = Marks::read(system, facts);
    refuse_another(&ids, known)?;
    if compare(known, &ids) == Server::OtherPorts {
        return Err(Class::TryLater.error(format!(
            "this server has other network ports than {} knows: `cias run --stage identity`, which each boot begins with, takes them or tells why not",
            journal::FILE
        )));
    }
    Ok(())
}

/// Switches a settled node to the NICs that it has now. No other file of its identity is written,
/// since an administrator may have changed it. The site must still give the node the same name and
/// address.
pub fn take_ports(system: &System, site: &Site, journal: &mut Journal, ids: Marks) -> Result<()> {
    let all_new = compare(journal.state(), &ids) == Server::OtherPorts;
    names::mend(system);
    let plan = node::plan_identity(site, system)?;
    let facts = Facts::gather(&system.root, system.runner);

    let state = journal.state();
    let fresh = plan.content(INTERFACES).unwrap_or_default();
    let present_nics = ports::bonded(fresh).unwrap_or_default();
    let before = state.macs().join(", ");
    let now = describe_nics(&facts, &present_nics);
    let identity = match &state.place {
        Some(identity) if plan.place.as_ref() == Some(identity) => identity.clone(),
        _ => return Err(identity_lost_error(all_new, &now, &before)),
    };

    let unused = facts.nics.iter().filter(|nic| nic.unused.is_some());
    let unused: Vec<&str> = unused.map(|nic| nic.name.as_str()).collect();
    let present = files::edited(&system.root.path(INTERFACES))?;
    let text = present.map_or(fresh.to_owned(), |present| {
        ports::replaced(&present, fresh, &unused, all_new)
    });
    replace(
        &system.root,
        RULES,
        plan.content(RULES).unwrap_or_default().as_bytes(),
    )?;
    replace(&system.root, INTERFACES, &files::encoded(&text))?;

    // Last, so that all of this is repeated after a power cut.
    journal.update(|state| {
        state.recognise(ids.machine, ids.disk);
        state.ports = Some(plan.ports.clone());
        // The address may now belong to the server that this disk came from, so that is checked
        // again.
        if all_new {
            repeat_address_check(state);
        }
    })?;

    let has = "has other network ports, with the serial number and the system disk that it had";
    let taken = match ports::bonded(&text) {
        Some(names) if names.iter().any(|name| present_nics.contains(name)) => {
            format!("takes {}", describe_nics(&facts, &names))
        }
        _ => format!(
            "found {now}, and {INTERFACES} has them for something else than a bond: see to it that vmbr0 has one"
        ),
    };
    log::info!(
        "identity: {} {has}: {taken}, before {before}",
        identity.fqdn
    );
    Ok(())
}

/// Formats NICs as `eth0, eth1 (MAC, MAC)`.
fn describe_nics(facts: &Facts, names: &[&str]) -> String {
    let macs: Vec<&str> = facts
        .nics
        .iter()
        .filter(|nic| names.contains(&nic.name.as_str()))
        .map(|nic| nic.mac.as_str())
        .collect();
    format!("{} ({})", names.join(", "), macs.join(", "))
}

/// The refusal for a server to which, with its new NICs, the site file gives another identity.
fn identity_lost_error(all_new: bool, now: &str, before: &str) -> anyhow::Error {
    let site_file = installed::FILE;
    if !all_new {
        return Class::Refused.error(format!(
            "found {now}, before {before}; with these {site_file} does not give this server the identity that it has: put one of the new \
             addresses where the file names an old one, and run `cias run` again"
));
    }
    Class::Refused.error(format!(
        "this server has the serial number and the system disk that {} knows, and other network ports: found {now}, before {before}; with these \
         {site_file} does not give it the identity that it has: if its main board was replaced, put one of the new addresses where the file names an \
         old one, and run `cias run` again; if the disk came out of another server of the same chassis, install this server anew",
        journal::FILE
))
}

/// Marks the check for an address conflict as not yet done.
fn repeat_address_check(state: &mut State) {
    let stages = state
        .stages
        .iter_mut()
        .filter(|stage| stage.name == journal::PROVISION);
    for step in stages.flat_map(|stage| &mut stage.steps) {
        if step.name == address_conflict::STEP {
            step.progress = Progress::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::NodeAddress;

    #[test]
    fn a_node_that_has_run_is_told_by_its_steps_whatever_came_later() {
        use Progress::{Done, Pending, Warning, Working};
        let place = Some(NodeAddress {
            address: [10, 254, 1, 1].into(),
            name: "n".into(),
            fqdn: "n.x".into(),
        });
        for (what, place, steps, wanted) in [
            ("refused later", &place, &[Done, Warning][..], [true; 2]),
            (
                "cut short under --again",
                &place,
                &[Working, Done],
                [true, false],
            ),
            (
                "cut short the first time",
                &place,
                &[Done, Pending],
                [false; 2],
            ),
            (
                "waited, and has just got its place",
                &place,
                &[Done],
                [false; 2],
            ),
            ("waits", &None, &[Done], [false; 2]),
        ] {
            let mut state = State {
                place: place.clone(),
                ..State::default()
            };
            let identity = state.stage_mut(crate::state::journal::IDENTITY);
            identity.progress = Progress::Failed;
            let named = ["write /etc/network/interfaces", RELEASE]
                .into_iter()
                .zip(steps);
            let step = |(name, progress): (&str, &Progress)| journal::Step {
                name: name.into(),
                progress: *progress,
                warnings: Vec::new(),
            };
            identity.steps = named.map(step).collect();
            assert_eq!([has_run(&state), is_left_alone(&state)], wanted, "{what}");
        }
    }

    #[test]
    fn ports_prove_the_server_and_else_serial_number_and_disk_together() {
        // A capital letter is a serial number, another one a port; u is a port that is not used.
        let mark = |word: &str| match word {
            "u" => "NIC unused".to_owned(),
            _ if word.chars().all(char::is_uppercase) => format!("serial number {word}"),
            _ => format!("NIC {word}"),
        };
        let marks = |text: &str| text.split_whitespace().map(mark).collect();
        let place = NodeAddress {
            address: [10, 254, 1, 1].into(),
            name: "n".into(),
            fqdn: "n.x".into(),
        };
        let known = |machine: &str| State {
            place: Some(place.clone()),
            machine: marks(machine),
            disk: marks("D"),
            ..State::default()
        };
        for (then, now, disk, wanted) in [
            ("S a b", "S a b", "D", Server::Same),
            ("S a b", "T b", "E", Server::Same),
            ("S a", "S a b", "D", Server::Same),
            ("S a b", "S a c", "D", Server::SomePorts),
            ("S a b", "S a c", "E", Server::Same),
            ("S a u", "S a c", "D", Server::Same),
            ("S u", "S c", "D", Server::Same),
            ("S u", "S c", "E", Server::Other),
            ("S a u", "S c", "D", Server::OtherPorts),
            ("S a", "S c", "D", Server::OtherPorts),
            ("S a", "S c", "E", Server::Other),
            ("S a", "S c", "", Server::Other),
            ("S a", "T c", "D", Server::Other),
            ("a", "c", "D", Server::Other),
            ("S a", "S", "E", Server::Same),
            ("", "S a", "D", Server::Same),
        ] {
            let found = Marks {
                machine: marks(now),
                unused: marks("u"),
                disk: marks(disk),
            };
            assert_eq!(
                compare(&known(then), &found),
                wanted,
                "{then}, then {now} with {disk}"
            );
            let unsettled = State {
                place: None,
                ..known(then)
            };
            assert_eq!(
                compare(&unsettled, &found),
                Server::Same,
                "nothing is settled"
            );
        }
    }
}
