//! Decides from serial number, NICs and system disk whether this is still the server on which the
//! journal was written.
//!
//! A new main board has other NICs, and some boards have new MAC addresses at each boot. The serial
//! number alone proves nothing, because the servers of one chassis may share it.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::address_conflict;
use cias_cluster::bond::nic_record::NicRecord;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_host::{files, logging};
use cias_machine::facts::ServerFacts;
use cias_machine::facts::disks::{DiskSource, system_disk};
use cias_platform::network;
use cias_site::{HardwareId, Site, installed};
use cias_state::journal::{self, Journal, JournalState, MAC_PREFIX, SERIAL_PREFIX, WorkProgress};

use super::interfaces::{self, INTERFACES_FILE};
use super::nic_names;
use super::steps::{RELEASE_STEP_NAME, replace_with_backup};
use crate::node;

/// How this server compares with the one in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HardwareMatch {
    /// The same server, or nothing was settled yet.
    Same,
    /// The same server, with some of its NICs replaced.
    SomeNicsReplaced,
    /// The same server, but all of its NICs are new.
    AllNicsReplaced,
    OtherServer,
}

/// What identifies a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerIds {
    /// Serial number and MAC addresses, as in [`JournalState::hardware_ids`].
    pub(crate) hardware_ids: Vec<String>,
    /// MAC addresses of NICs that exist but are not used, in the same form.
    pub(crate) unused_nics: Vec<String>,
    /// As in [`JournalState::system_disk_ids`].
    pub(crate) system_disk_ids: Vec<String>,
}

impl ServerIds {
    /// Reads this server's ids. A system disk that cannot be identified counts as another disk.
    pub(crate) fn read(system: &System, facts: &ServerFacts) -> Self {
        let unused_nics = facts
            .nics
            .iter()
            .filter(|nic| nic.unused_reason.is_some())
            .map(|nic| format!("{MAC_PREFIX}{}", nic.mac))
            .collect();

        let system_disk_ids = DiskSource::of_this_server(system.runner)
            .with_root(&system.root)
            .system_disk_ids()
            .unwrap_or_else(|error| {
                logging::record_warning(&format!(
                    "it cannot be told which disk the system is on: {error:#}"
                ));
                Vec::new()
            });

        Self {
            hardware_ids: journal_ids(&facts.hardware_id()),
            unused_nics,
            system_disk_ids,
        }
    }
}

/// Serial number and MAC addresses, as in [`JournalState::hardware_ids`].
pub(super) fn journal_ids(hardware: &HardwareId) -> Vec<String> {
    let serial = hardware
        .serial
        .iter()
        .map(|serial| format!("{SERIAL_PREFIX}{serial}"));
    let macs = hardware.macs.iter().map(|mac| format!("{MAC_PREFIX}{mac}"));
    serial.chain(macs).collect()
}

/// Has this node run under its name and address? That stays true even if the node is refused later.
/// A server that waits for an identity never has the step that releases the services.
pub(crate) fn has_run(state: &JournalState) -> bool {
    let released = |stage: &journal::StageRecord| {
        stage
            .steps
            .iter()
            .any(|step| step.name == RELEASE_STEP_NAME && step.progress.is_done())
    };
    state.has_identity()
        || (state.identity.is_some() && state.stage(journal::IDENTITY_STAGE).is_some_and(released))
}

/// Is the identity complete? It is on a node that was refused later, but not after an interrupted
/// `--again`.
pub fn is_identity_complete(state: &JournalState) -> bool {
    let is_complete =
        |stage: &journal::StageRecord| stage.steps.iter().all(|step| step.progress.is_done());
    has_run(state)
        && state
            .stage(journal::IDENTITY_STAGE)
            .is_some_and(is_complete)
}

/// Earlier versions recorded no system disk, and the disks of a mirror are replaced one by one.
pub(crate) fn has_unrecorded_system_disk(known: &JournalState, ids: &ServerIds) -> bool {
    let (then, now) = (&known.system_disk_ids, &ids.system_disk_ids);
    let has_new_disk = now.iter().any(|id| !then.contains(id));
    then.is_empty() || (has_new_disk && system_disk::is_same_disk(then, now))
}

/// Compares this server with the one in the journal. After a repair the same server may have
/// another serial number or some other NICs.
pub(crate) fn compare_hardware(known: &JournalState, ids: &ServerIds) -> HardwareMatch {
    let with_prefix = |all_ids: &[String], prefix: &str| -> BTreeSet<String> {
        all_ids
            .iter()
            .filter(|id| id.starts_with(prefix))
            .cloned()
            .collect()
    };
    let old_macs = with_prefix(&known.hardware_ids, MAC_PREFIX);
    let new_macs = with_prefix(&ids.hardware_ids, MAC_PREFIX);
    if known.identity.is_none() || known.hardware_ids.is_empty() || ids.hardware_ids.is_empty() {
        return HardwareMatch::Same;
    }

    let has_same_serial = !with_prefix(&known.hardware_ids, SERIAL_PREFIX)
        .is_disjoint(&with_prefix(&ids.hardware_ids, SERIAL_PREFIX));
    let has_same_serial_and_disk =
        has_same_serial && system_disk::is_same_disk(&known.system_disk_ids, &ids.system_disk_ids);
    // A NIC that still exists but is no longer used is not gone.
    let is_nic_gone = old_macs
        .iter()
        .any(|mac| !new_macs.contains(mac) && !ids.unused_nics.contains(mac));

    if !old_macs.is_disjoint(&new_macs) {
        let is_replaced = is_nic_gone && !new_macs.is_subset(&old_macs);
        return if is_replaced && has_same_serial_and_disk {
            HardwareMatch::SomeNicsReplaced
        } else {
            HardwareMatch::Same
        };
    }

    match (has_same_serial, has_same_serial_and_disk) {
        // Without any NIC there is none to switch to.
        (true, _) if new_macs.is_empty() => HardwareMatch::Same,
        (_, true) if !is_nic_gone => HardwareMatch::Same,
        (_, true) => HardwareMatch::AllNicsReplaced,
        _ => HardwareMatch::OtherServer,
    }
}

/// Refuses a system disk that was copied or moved here: the first server may still use its name and
/// address.
pub(crate) fn refuse_moved_disk(ids: &ServerIds, known: &JournalState) -> Result<()> {
    let Some(identity) = &known.identity else {
        return Ok(());
    };
    if compare_hardware(known, ids) != HardwareMatch::OtherServer {
        return Ok(());
    }

    let serial_hint = if ids
        .hardware_ids
        .iter()
        .any(|id| id.starts_with(SERIAL_PREFIX) && known.hardware_ids.contains(id))
    {
        "; servers of one chassis may share their serial number, and the system disk is not known to be the same"
    } else {
        ""
    };
    Err(ErrorClass::Refused.error(format!(
        "{} is another machine's: found {}, wanted one of {}{serial_hint}; two servers as {} would fight over {}: if this disk moved here for good, \
         `cias run --again` keeps its name and address, else reinstall this server",
        journal::JOURNAL_FILE,
        ids.hardware_ids.join(", "),
        known.hardware_ids.join(", "),
        identity.fqdn,
        identity.address
    )))
}

/// Refuses to start the agent under a node's name if the disk may have come from another server.
pub fn require_same_server(
    system: &System,
    facts: &ServerFacts,
    known: &JournalState,
) -> Result<()> {
    let ids = ServerIds::read(system, facts);
    refuse_moved_disk(&ids, known)?;
    if compare_hardware(known, &ids) == HardwareMatch::AllNicsReplaced {
        return Err(ErrorClass::TryLater.error(format!(
            "this server has other NICs than {} knows: `cias run --stage identity`, which each boot begins with, takes them or shows why not",
            journal::JOURNAL_FILE
        )));
    }
    Ok(())
}

/// Switches a settled node to the NICs that it has now. No other file of its identity is written,
/// since an administrator may have changed it. The site must still give the node the same name and
/// address.
pub(crate) fn switch_to_new_nics(
    system: &System,
    site: &Site,
    journal: &mut Journal,
    ids: ServerIds,
) -> Result<()> {
    let root = &system.root;
    let all_new = compare_hardware(journal.state(), &ids) == HardwareMatch::AllNicsReplaced;
    nic_names::repair_leftover_names(system, &site.network.ports);
    let plan = node::plan_identity(site, system)?;
    let facts = ServerFacts::gather_with_rules(root, system.runner, &site.network.ports);

    let state = journal.state();
    let fresh = plan.content(INTERFACES_FILE).unwrap_or_default();
    let present_nics = interfaces::bond_nics(&fresh).unwrap_or_default();
    let before = state.macs().join(", ");
    let now = describe_nics(&facts, &present_nics);
    let identity = match &state.identity {
        Some(identity) if plan.identity.as_ref() == Some(identity) => identity.clone(),
        _ => return Err(identity_lost_error(all_new, &now, &before)),
    };

    let unused = facts.nics.iter().filter(|nic| nic.unused_reason.is_some());
    let unused: Vec<&str> = unused.map(|nic| nic.name.as_str()).collect();
    let present = files::read_editable(&root.path(INTERFACES_FILE))?;
    let text = present.map_or(fresh.clone(), |present| {
        interfaces::replace_bond_nics(&present, &fresh, &unused, all_new)
    });
    NicRecord::refresh(root, site, &facts, false)?;
    for (path, names) in nic_names::name_files(network::of(root), &facts.nics)? {
        replace_with_backup(root, &path, names.as_bytes())?;
    }
    replace_with_backup(root, INTERFACES_FILE, &files::encode_lossless(&text))?;

    // Last, so that all of this is repeated after a power cut.
    journal.update(|state| {
        state.set_hardware_ids(ids.hardware_ids, ids.system_disk_ids);
        state.nic_summary = Some(plan.nic_summary.clone());
        // The address may now belong to the server that this disk came from, so that is checked
        // again.
        if all_new {
            repeat_address_check(state);
        }
    })?;

    let taken = match interfaces::bond_nics(&text) {
        Some(names) if names.iter().any(|name| present_nics.contains(name)) => {
            format!("takes {}", describe_nics(&facts, &names))
        }
        _ => format!(
            "found {now}, and {INTERFACES_FILE} has them for something else than a bond: see to it that vmbr0 has one"
        ),
    };
    log::info!(
        "identity: {} has other NICs, with the serial number and the system disk that it had: {taken}, before {before}",
        identity.fqdn
    );
    Ok(())
}

/// Formats NICs as `eth0, eth1 (MAC, MAC)`.
fn describe_nics(facts: &ServerFacts, names: &[&str]) -> String {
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
    let site_file = installed::SITE_FILE;
    if !all_new {
        return ErrorClass::Refused.error(format!(
            "found {now}, before {before}; with these {site_file} does not give this server the identity that it has: put one of the new \
             addresses where the file names an old one, and run `cias run` again"
));
    }
    ErrorClass::Refused.error(format!(
        "this server has the serial number and the system disk that {} knows, and other NICs: found {now}, before {before}; with these \
         {site_file} does not give it the identity that it has: if its main board was replaced, put one of the new addresses where the file names an \
         old one, and run `cias run` again; if the disk came out of another server of the same chassis, reinstall this server",
        journal::JOURNAL_FILE
))
}

/// Marks the check for an address conflict as not yet done.
fn repeat_address_check(state: &mut JournalState) {
    let stages = state
        .stages
        .iter_mut()
        .filter(|stage| stage.name == journal::PROVISION_STAGE);
    for step in stages.flat_map(|stage| &mut stage.steps) {
        if step.name == address_conflict::ADDRESS_CHECK_STEP_NAME {
            step.progress = WorkProgress::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_site::NodeIdentity;

    use super::*;

    #[test]
    fn a_node_that_has_run_is_recognised_by_its_steps() {
        use WorkProgress::{Done, Pending, Warning, Working};
        let settled = Some(NodeIdentity {
            address: [10, 254, 1, 1].into(),
            name: "n".into(),
            fqdn: "n.x".into(),
        });
        for (what, settled, steps, wanted) in [
            ("refused later", &settled, &[Done, Warning][..], [true; 2]),
            (
                "cut short under --again",
                &settled,
                &[Working, Done],
                [true, false],
            ),
            (
                "cut short the first time",
                &settled,
                &[Done, Pending],
                [false; 2],
            ),
            (
                "waited, and has just got its identity",
                &settled,
                &[Done],
                [false; 2],
            ),
            ("waits", &None, &[Done], [false; 2]),
        ] {
            let mut state = JournalState {
                identity: settled.clone(),
                ..JournalState::default()
            };
            let identity = state.stage_mut(cias_state::journal::IDENTITY_STAGE);
            identity.progress = WorkProgress::Failed;
            let named = ["write /etc/network/interfaces", RELEASE_STEP_NAME]
                .into_iter()
                .zip(steps);
            let step = |(name, progress): (&str, &WorkProgress)| journal::StepRecord {
                name: name.into(),
                progress: *progress,
                warnings: Vec::new(),
            };
            identity.steps = named.map(step).collect();
            assert_eq!(
                [has_run(&state), is_identity_complete(&state)],
                wanted,
                "{what}"
            );
        }
    }

    #[test]
    fn a_server_is_recognised_by_a_nic_or_by_serial_number_and_disk() {
        // A capital letter is a serial number, any other a NIC; u is a NIC that is not used.
        let to_id = |word: &str| match word {
            "u" => "NIC unused".to_owned(),
            _ if word.chars().all(char::is_uppercase) => format!("serial number {word}"),
            _ => format!("NIC {word}"),
        };
        let ids = |text: &str| text.split_whitespace().map(to_id).collect();
        let identity = NodeIdentity {
            address: [10, 254, 1, 1].into(),
            name: "n".into(),
            fqdn: "n.x".into(),
        };
        let known = |hardware: &str| JournalState {
            identity: Some(identity.clone()),
            hardware_ids: ids(hardware),
            system_disk_ids: ids("D"),
            ..JournalState::default()
        };
        for (then, now, disk, wanted) in [
            ("S a b", "S a b", "D", HardwareMatch::Same),
            ("S a b", "T b", "E", HardwareMatch::Same),
            ("S a", "S a b", "D", HardwareMatch::Same),
            ("S a b", "S a c", "D", HardwareMatch::SomeNicsReplaced),
            ("S a b", "S a c", "E", HardwareMatch::Same),
            ("S a u", "S a c", "D", HardwareMatch::Same),
            ("S u", "S c", "D", HardwareMatch::Same),
            ("S u", "S c", "E", HardwareMatch::OtherServer),
            ("S a u", "S c", "D", HardwareMatch::AllNicsReplaced),
            ("S a", "S c", "D", HardwareMatch::AllNicsReplaced),
            ("S a", "S c", "E", HardwareMatch::OtherServer),
            ("S a", "S c", "", HardwareMatch::OtherServer),
            ("S a", "T c", "D", HardwareMatch::OtherServer),
            ("a", "c", "D", HardwareMatch::OtherServer),
            ("S a", "S", "E", HardwareMatch::Same),
            ("", "S a", "D", HardwareMatch::Same),
        ] {
            let found = ServerIds {
                hardware_ids: ids(now),
                unused_nics: ids("u"),
                system_disk_ids: ids(disk),
            };
            assert_eq!(
                compare_hardware(&known(then), &found),
                wanted,
                "{then}, then {now} with {disk}"
            );
            let unsettled = JournalState {
                identity: None,
                ..known(then)
            };
            assert_eq!(
                compare_hardware(&unsettled, &found),
                HardwareMatch::Same,
                "nothing is settled"
            );
        }
    }
}
