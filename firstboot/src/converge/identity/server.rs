//! Is this still the server that the journal was written on? Serial number, ports and system disk tell.
//!
//! A new main board has other ports, and some boards have new MAC addresses at each boot. The serial number
//! alone proves nothing, because the servers of one chassis may share it.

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
use crate::site::installed;
use crate::state::journal::{self, Journal, NIC, Progress, SERIAL, State};

/// How this server compares with the one in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// The same server, or nothing was settled yet.
    Same,
    /// The same server, with some of its network ports replaced.
    SomePorts,
    /// The same server, but all of its network ports are new.
    OtherPorts,
    /// Another server.
    Other,
}

/// What identifies a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    /// Serial number and MAC addresses, as in `State::machine`.
    pub machine: Vec<String>,
    /// MAC addresses of ports that exist but are not used, in the same form.
    pub unused: Vec<String>,
    /// As in `State::disk`.
    pub disk: Vec<String>,
}

impl Marks {
    /// Reads the marks of this server. If the system disk cannot be identified, it counts as another one.
    pub fn read(system: &System, facts: &Facts) -> Self {
        let who = facts.who();
        let unused = facts.nics.iter().filter(|nic| nic.unused.is_some());
        let unused = unused.map(|nic| format!("{NIC}{}", nic.mac)).collect();
        let serial = who.serial.iter().map(|serial| format!("{SERIAL}{serial}"));
        let macs = who.macs.iter().map(|mac| format!("{NIC}{mac}"));
        let disk = Source::machine(system.runner)
            .below(&system.root)
            .system_marks()
            .unwrap_or_else(|error| {
                system.log.note(&format!(
                    "warning: it cannot be told which disk the system is on: {error:#}"
                ));
                Vec::new()
            });
        Self {
            machine: serial.chain(macs).collect(),
            unused,
            disk,
        }
    }
}

/// Has this node run under its name and address? That stays true even if the node is refused later. A server
/// that waits for a place never has the step that releases the services.
pub fn has_run(state: &State) -> bool {
    let released = |stage: &journal::Stage| {
        stage
            .steps
            .iter()
            .any(|step| step.name == RELEASE && step.progress.is_done())
    };
    state.is_settled()
        || state.place.is_some()
            && state
                .stage(crate::state::journal::IDENTITY)
                .is_some_and(released)
}

/// Is its identity complete? It is on a node that was refused later, but not after an interrupted `--again`.
pub fn is_left_alone(state: &State) -> bool {
    let is_whole = |stage: &journal::Stage| stage.steps.iter().all(|step| step.progress.is_done());
    has_run(state)
        && state
            .stage(crate::state::journal::IDENTITY)
            .is_some_and(is_whole)
}

/// Compares this server with the one in the journal. After a repair the same server may have another serial
/// number or some other ports.
pub fn compare(known: &State, marks: &Marks) -> Server {
    let of = |machine: &[String], kind: &str| -> BTreeSet<String> {
        machine
            .iter()
            .filter(|mark| mark.starts_with(kind))
            .cloned()
            .collect()
    };
    let before = of(&known.machine, NIC);
    let now = of(&marks.machine, NIC);
    if known.place.is_none() || known.machine.is_empty() || marks.machine.is_empty() {
        return Server::Same;
    }
    let has_serial = !of(&known.machine, SERIAL).is_disjoint(&of(&marks.machine, SERIAL));
    let is_proved = has_serial && own::is_same(&known.disk, &marks.disk);
    // A port that still exists but is not used any more is not gone.
    let is_gone = before
        .iter()
        .any(|mac| !now.contains(mac) && !marks.unused.contains(mac));
    if !before.is_disjoint(&now) {
        let is_replaced = is_gone && !now.is_subset(&before);
        return if is_replaced && is_proved {
            Server::SomePorts
        } else {
            Server::Same
        };
    }
    match (has_serial, is_proved) {
        // Without any port there is none to switch to.
        (true, _) if now.is_empty() => Server::Same,
        (_, true) if !is_gone => Server::Same,
        (_, true) => Server::OtherPorts,
        _ => Server::Other,
    }
}

/// Refuses a system disk that was copied or moved here: the first server may still use its name and address.
pub fn refuse_another(marks: &Marks, known: &State) -> Result<()> {
    let Some(place) = known
        .place
        .as_ref()
        .filter(|_| compare(known, marks) == Server::Other)
    else {
        return Ok(());
    };
    let both = if marks
        .machine
        .iter()
        .any(|mark| mark.starts_with(SERIAL) && known.machine.contains(mark))
    {
        "; servers of one chassis may share their serial number, and the system disk is not known to be the same"
    } else {
        ""
    };
    Err(Class::Refused.error(format!(
        "{} is another machine's: found {}, wanted one of {}{both}; two servers as {} would fight over {}: if this disk moved here for good, \
         `cias run --again` keeps its name and address, else install this server anew",
        journal::FILE,
        marks.machine.join(", "),
        known.machine.join(", "),
        place.fqdn,
        place.address
    )))
}

/// Refuses to start the agent under a node's name if the disk may have come from another server.
pub fn require_same(system: &System, facts: &Facts, known: &State) -> Result<()> {
    let marks = Marks::read(system, facts);
    refuse_another(&marks, known)?;
    if compare(known, &marks) == Server::OtherPorts {
        return Err(Class::TryLater.error(format!(
            "this server has other network ports than {} knows: `cias run --stage identity`, which each boot begins with, takes them or tells why not",
            journal::FILE
        )));
    }
    Ok(())
}

/// Switches a settled node to the network ports that it has now. No other file of its identity is written,
/// since a person may have changed it. The site must still give the node the same name and address.
pub fn take_ports(system: &System, journal: &mut Journal, marks: Marks) -> Result<()> {
    let all = compare(journal.state(), &marks) == Server::OtherPorts;
    let site = installed::load(&system.root)?;
    names::mend(system);
    let plan = node::plan_identity(&site, system)?;
    let facts = Facts::gather(&system.root, system.runner);
    let shown = |names: &[&str]| {
        let nics = facts
            .nics
            .iter()
            .filter(|nic| names.contains(&nic.name.as_str()));
        format!(
            "{} ({})",
            names.join(", "),
            nics.map(|nic| nic.mac.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        )
    };
    let state = journal.state();
    let fresh = plan.content(INTERFACES).unwrap_or_default();
    let there = ports::bonded(fresh).unwrap_or_default();
    let before = state.macs().join(", ");
    let now = shown(&there);
    let Some(place) = state
        .place
        .clone()
        .filter(|place| plan.place.as_ref() == Some(place))
    else {
        if !all {
            return Err(Class::Refused.error(format!(
                "found {now}, before {before}; with these {} does not give this server the place that it has: put one of the new addresses where the \
                 file names an old one, and run `cias run` again",
                installed::FILE
            )));
        }
        return Err(Class::Refused.error(format!(
            "this server has the serial number and the system disk that {} knows, and other network ports: found {now}, before {before}; with these \
             {} does not give it the place that it has: if its main board was replaced, put one of the new addresses where the file names an old one, \
             and run `cias run` again; if the disk came out of another server of the same chassis, install this server anew",
            journal::FILE,
            installed::FILE
        )));
    };
    let unused = facts.nics.iter().filter(|nic| nic.unused.is_some());
    let unused: Vec<&str> = unused.map(|nic| nic.name.as_str()).collect();
    let present = files::edited(&system.root.path(INTERFACES))?;
    let text = present.map_or(fresh.to_owned(), |present| {
        ports::replaced(&present, fresh, &unused, all)
    });
    replace(
        &system.root,
        RULES,
        plan.content(RULES).unwrap_or_default().as_bytes(),
    )?;
    replace(&system.root, INTERFACES, &files::encoded(&text))?;
    // Last, so that all of this is repeated after a power cut.
    journal.update(|state| {
        state.recognise(marks.machine, marks.disk);
        state.ports = Some(plan.ports.clone());
        // The address may now belong to the server that this disk came from, so that is checked again.
        let steps = state
            .stages
            .iter_mut()
            .filter(|stage| stage.name == journal::PROVISION);
        for step in steps
            .flat_map(|stage| &mut stage.steps)
            .filter(|step| all && step.name == address_conflict::STEP)
        {
            step.progress = Progress::Pending;
        }
    })?;
    let has = "has other network ports, with the serial number and the system disk that it had";
    let taken = match ports::bonded(&text) {
        Some(names) if names.iter().any(|name| there.contains(name)) => {
            format!("takes {}", shown(&names))
        }
        _ => format!(
            "found {now}, and {INTERFACES} has them for something else than a bond: see to it that vmbr0 has one"
        ),
    };
    system.log.say(&format!(
        "identity: {} {has}: {taken}, before {before}",
        place.fqdn
    ));
    Ok(())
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
