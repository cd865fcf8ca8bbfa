//! Mounts anew what hangs on this node while another node reads it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};

use super::Look;
use crate::cluster::peers;
use crate::diagnostics::doctor::shared_mounts;
use crate::host::mounts::answers;
use crate::host::runner::Command;
use crate::master::guard::view::View;
use crate::master::guests::processes;
use crate::notify::event::Kind;
use crate::operations::member::{Member, Outcome};
use crate::operations::order::Order;
use crate::services::moosefs::steps::POINT;

/// How long a mount may be silent: before another node is asked, and once more afterwards.
const PATIENCE: Duration = Duration::from_secs(20);

/// How long it must hang while another node reads. Guests lose their disks with the old mount, and a locked chunk alone
/// may hold a client up for two minutes.
const TERM: Duration = Duration::from_mins(3);

/// Is something mounted at `point`, and does it answer?
pub(in crate::operations) fn reads(member: &Member, point: &str) -> bool {
    shared_mounts(member.root).iter().any(|own| own == point)
        && answers(member.system, point, PATIENCE)
}

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let member = look.member;
    let mut done = Outcome::default();
    if View::last(member.root).is_some_and(|view| !view.guests.frozen.is_empty()) {
        look.note(&())?;
        return Ok(Outcome::of([
            "the guard keeps this node from its storages while its guests are frozen",
        ]));
    }
    let (before, mut after): (BTreeMap<String, Duration>, _) = (look.recall(), BTreeMap::new());
    for point in shared_mounts(member.root)
        .iter()
        .filter(|point| !reads(member, point))
    {
        let mut others = peers::all(member.root)
            .into_iter()
            .filter(|peer| peer.name != member.place.name)
            .take(3);
        let Some(reader) = others.find(|peer| {
            member
                .order(peer, Order::Reads(point.clone()))
                .unwrap_or(false)
        }) else {
            done.left.push(format!(
                "{point} hangs, and no other node reads it: see to its server"
            ));
            continue;
        };
        // Its server may have come back just now.
        if reads(member, point) {
            continue;
        }
        let since = before.get(point).copied().unwrap_or(look.begin());
        let reader = reader.name;
        if look.now < since + TERM {
            after.insert(point.clone(), since);
            done.steps.push(format!(
                "{point} hangs while {reader} reads it: the next look mounts it anew"
            ));
            continue;
        }
        let sentence = format!("{point} hangs while {reader} reads it, and is mounted anew");
        if look.acts {
            let guests: Vec<u32> = processes::running(member.root).into_keys().collect();
            let mounted = remount(member, point);
            let lines = [
                sentence.clone(),
                mounted.as_ref().map_or_else(
                    |error| format!("{error:#}"),
                    |()| format!("guests on this node: {guests:?}"),
                ),
            ];
            member.tell(
                Kind::Remounted,
                &format!("{point} hung on {}", member.place.name),
                "stop and start each guest that has a disk there",
                &lines,
            );
            mounted?;
        }
        done.steps.push(sentence);
    }
    look.note(&after)?;
    Ok(if done == Outcome::default() {
        Outcome::of(["no mount hangs"])
    } else {
        done
    })
}

fn remount(member: &Member, point: &str) -> Result<()> {
    // The old client must not bring its writes to the disks later.
    let is_client = |words: &[&str]| {
        words[0].contains("mfsmount")
            && words
                .iter()
                .flat_map(|word| word.split([' ', ')']))
                .any(|word| word == point)
    };
    for process in member.root.processes(is_client) {
        let _ = kill(process, Signal::SIGKILL);
    }
    member.system.runner.output(&Command::new("umount").args([
        "--no-canonicalize",
        "-f",
        "-l",
        point,
    ]))?;
    if point == POINT {
        member.converge()?;
    }
    // Proxmox VE mounts a NAS by itself.
    member.until("the new mount", Duration::from_mins(1), || {
        shared_mounts(member.root)
            .iter()
            .any(|own| own == point)
            .then_some(())
    })
}
