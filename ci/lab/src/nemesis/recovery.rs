//! After each round the site must recover by itself, and the disks must have every acknowledged
//! block.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;

use super::observer::{Observer, unix_millis};
use super::rules::{Fencing, FoundBlocks, check_disks};
use crate::rack::trace::Block;

/// A node that has booted waits two minutes for the last Master, and a chunk may stay locked for
/// two more.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(5);

/// The pause between two checks that start programs on the nodes.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

/// What an operator does for the guests that a backup or a migration has left locked.
const UNLOCK_GUESTS: &str = "cd /etc/pve/local/qemu-server && for id in $(grep -ls ^lock: *.conf | cut -d. -f1); \
    do echo unlocking guest $id; qm unlock $id && { qm resume $id || qm start $id; }; done";

/// Prints `process of guest ID` for each guest's process, frozen or not.
const GUEST_PROCESSES: &str =
    r"ps -eo args | sed -n 's|^guest-\([0-9]*\)/kvm .*|process of guest \1|p'";

/// Prints the command line of each process that has the watchdog open. The stand-in for the device
/// is left out: it reads from its standard input.
const WATCHDOG_USERS: &str = "find /proc/[0-9]*/fd -lname '/dev/watchdog*' ! -name 0 2>/dev/null \
    | cut -d/ -f3 | xargs -r ps -o args= -p";

/// The site has not recovered yet, for this reason.
struct NotRecovered(anyhow::Error);

/// Waits for the recovery, checks the disks, and returns the Master. Guests are only unlocked if
/// `may_unlock`.
pub(crate) fn wait_for_recovery(observer: &mut Observer, may_unlock: bool) -> Result<usize> {
    let mut reason = String::new();
    let mut next_check = Instant::now();
    let master = observer.until(RECOVERY_TIMEOUT, |observer| {
        if Instant::now() < next_check {
            return Ok(None);
        }
        if may_unlock {
            unlock_guests(observer)?;
        }
        let state = check_site(observer)?;
        next_check = Instant::now() + CHECK_PAUSE;

        let Err(NotRecovered(error)) = state else {
            return Ok(state.ok());
        };
        let new_reason = format!("{error:#}");
        if new_reason != reason {
            observer.log(&format!("waiting: {new_reason}"));
            reason = new_reason;
        }
        Ok(None)
    })?;
    let master = master.with_context(|| format!("no recovery: {reason}"))?;

    if observer.rules.fencing == Fencing::HaManager {
        check_watchdog_unused(observer)?;
    }
    let expected = observer.rules.expected_blocks();
    check_disks(&expected, &read_disks(observer)?)?;
    observer.rules.end_round(unix_millis())?;
    observer.log(&format!("recovered; server {master} is the Master"));
    Ok(master)
}

/// Only one process can open the device, and that must be Proxmox's `watchdog-mux`. Its stand-in
/// does not need to.
fn check_watchdog_unused(observer: &mut Observer) -> Result<()> {
    for node in 0..observer.rack.servers.len() {
        let users = observer.query(node, WATCHDOG_USERS)?.text;
        ensure!(
            users.is_empty(),
            "found /dev/watchdog open on server {node}: {users}"
        );
    }
    Ok(())
}

fn unlock_guests(observer: &mut Observer) -> Result<()> {
    for node in 0..observer.rack.servers.len() {
        let outcome = observer.query(node, UNLOCK_GUESTS)?;
        if outcome.text.contains("unlocking") {
            observer.log(&format!("server {node}: {}", outcome.text));
        }
    }
    Ok(())
}

/// Checks whether the site has recovered, cheapest checks first, and returns its Master if so. The
/// outer error means that a rule was broken.
fn check_site(observer: &mut Observer) -> Result<Result<usize, NotRecovered>> {
    let guests = match observer.rules.working_guests(unix_millis()) {
        Ok(guests) => guests,
        Err(error) => return Ok(Err(NotRecovered(error))),
    };

    let mut statuses = Vec::new();
    for node in 0..observer.rack.servers.len() {
        statuses.push(
            observer
                .query(node, &format!("hostname; cias status; {GUEST_PROCESSES}"))?
                .text,
        );
    }
    observer.names = statuses
        .iter()
        .map(|status| host_name(status).to_owned())
        .collect();
    let master = match check_processes(&statuses, &guests).and_then(|()| agreed_master(&statuses)) {
        Ok(master) => master,
        Err(error) => return Ok(Err(NotRecovered(error))),
    };

    let at_rest = observer.query(master, observer.rack.shell().check_guests_at_rest)?;
    if at_rest.code != Some(0) {
        let error = anyhow!("Proxmox VE is busy with guests: {}", at_rest.text);
        return Ok(Err(NotRecovered(error)));
    }

    let report = observer
        .query(master, "cias doctor --patient --json 2>/dev/null")?
        .text;
    let are_guests_unchanged = observer
        .rules
        .working_guests(unix_millis())
        .is_ok_and(|later| later == guests);
    let checked = check_doctor(&report).and_then(|()| {
        ensure!(
            are_guests_unchanged,
            "guests have stopped or moved during the check"
        );
        Ok(master)
    });
    Ok(checked.map_err(NotRecovered))
}

/// Each guest has one process. A frozen one that is left over elsewhere could be thawed later.
fn check_processes(statuses: &[String], guests: &BTreeMap<u32, usize>) -> Result<()> {
    for (id, node) in guests {
        let line = format!("process of guest {id}");
        let mut found = Vec::new();
        for (server, status) in statuses.iter().enumerate() {
            found.extend(
                status
                    .lines()
                    .filter(|status_line| *status_line == line)
                    .map(|_| server),
            );
        }
        ensure!(
            found == [*node],
            "guest {id} has processes on the servers {found:?}, wanted one on {node}"
        );
    }
    Ok(())
}

fn host_name(status: &str) -> &str {
    status.lines().next().unwrap_or_default()
}

/// The Master that `cias status` names on all nodes, each of which must hear all nodes as voters.
fn agreed_master(statuses: &[String]) -> Result<usize> {
    let count = statuses.len();
    let mut masters = Vec::new();
    for (node, status) in statuses.iter().enumerate() {
        let votes = status
            .lines()
            .find(|line| line.starts_with("votes:") && line.contains(" voter"))
            .unwrap_or(status);
        let master = statuses
            .iter()
            .map(|status| host_name(status))
            .position(|name| votes.contains(&format!("{name} is the Master")));
        match master {
            Some(master) if votes.contains(&format!("; {count} of {count} voters")) => {
                masters.push(master);
            }
            _ => bail!("server {node} lacks a Master or a voter: {votes}"),
        }
    }
    ensure!(
        masters.iter().all(|master| *master == masters[0]),
        "the servers name the Masters {masters:?}"
    );
    Ok(masters[0])
}

#[derive(Deserialize)]
struct DoctorReport {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    node: String,
    found: String,
}

/// The doctor may only find chunks that MooseFS is still copying, which it begins minutes after a
/// fault, and disks that a restore has set aside. The rules decide whether that restore was right.
fn check_doctor(json: &str) -> Result<()> {
    let report: DoctorReport =
        serde_json::from_str(json).with_context(|| format!("the doctor says {json:?}"))?;
    let is_harmless =
        |found: &str| found.contains("too few copies: MooseFS") || found.contains("cias revert");
    match report
        .findings
        .iter()
        .find(|finding| !is_harmless(&finding.found))
    {
        Some(Finding { node, found }) => bail!("the doctor finds on {node}: {found}"),
        None => Ok(()),
    }
}

/// The blocks in all files on the guests' storages, as each node reads them. Archives do not count.
fn read_disks(observer: &mut Observer) -> Result<FoundBlocks> {
    let mut found = observer.retired_disks.clone();
    for node in 0..observer.rack.servers.len() {
        found.extend(read_blocks(
            observer,
            node,
            "/var/lib/vz /mnt/mfs/a/images",
        )?);
    }
    Ok(found)
}

/// The blocks in the files below these `directories` of a node.
pub(super) fn read_blocks(
    observer: &mut Observer,
    node: usize,
    directories: &str,
) -> Result<FoundBlocks> {
    let line = format!(
        "grep -raoE --exclude-dir=dump '{}' {directories}",
        Block::PATTERN
    );
    let outcome = observer.query(node, &line)?;
    let complaint = outcome
        .text
        .lines()
        .find(|line| !line.starts_with('/'))
        .unwrap_or_default();
    let has_no_block = outcome.code == Some(1) && outcome.text.is_empty();
    ensure!(
        outcome.code == Some(0) || has_no_block,
        "server {node} cannot read the guests' disks: {complaint}"
    );

    let mut found = FoundBlocks::new();
    for (path, block) in outcome
        .text
        .lines()
        .filter_map(|line| line.rsplit_once(':'))
    {
        found
            .entry((node, path.to_owned()))
            .or_default()
            .insert(Block::parse(block)?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rack::NODE_NAMES;

    fn status(node: usize, master: usize, voters: &str) -> String {
        format!(
            "{}\nstate: done\nvotes: {} is the Master in term 2; {voters} voters are heard\n",
            NODE_NAMES[node], NODE_NAMES[master]
        )
    }

    #[test]
    fn all_nodes_must_name_one_master_and_have_their_votes() {
        let with_third = |third: String| {
            agreed_master(&[status(0, 1, "3 of 3"), status(1, 1, "3 of 3"), third]).ok()
        };
        assert_eq!(with_third(status(2, 1, "3 of 3")), Some(1));
        for third in [
            status(2, 2, "3 of 3"),
            status(2, 1, "2 of 3"),
            status(2, 1, "2 of 2"),
            "server 2 is off".to_owned(),
        ] {
            assert_eq!(with_third(third.clone()), None, "{third}");
        }
    }

    #[test]
    fn a_guest_must_have_one_process() {
        let check = |statuses: [&str; 2]| {
            check_processes(&statuses.map(str::to_owned), &[(101, 1)].into()).is_ok()
        };
        assert!(check(["process of guest 1010", "process of guest 101"]));
        assert!(!check(["process of guest 101", "process of guest 101"]));
        assert!(!check(["", ""]));
    }

    #[test]
    fn the_doctor_may_only_find_chunks_that_are_being_copied() {
        let check = |found: &str| {
            check_doctor(&format!(
                r#"{{"findings": [{{"node": "a", "found": "{found}"}}]}}"#
            ))
        };
        check_doctor(r#"{"findings": []}"#).unwrap();
        check("3 chunks have too few copies: MooseFS makes them").unwrap();
        check("a is damaged: there is no valid copy of 10 of its chunks").unwrap_err();
        check_doctor("server 0 is off").unwrap_err();
    }
}
