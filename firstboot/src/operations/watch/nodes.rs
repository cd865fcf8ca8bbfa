//! The Master restores the local guests of a node that has been unreachable for long, and then removes the node, unless
//! a person must decide.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Look;
use crate::cluster::peers;
use crate::host::system::Sysroot;
use crate::master::dead;
use crate::master::guard::seat::Peer;
use crate::master::guard::view::{Certainty, Report, View};
use crate::master::guests::config::{self, Config, Disks};
use crate::master::guests::moves;
use crate::notify::event;
use crate::operations::member::{Member, Outcome};
use crate::operations::{forget, last_copies, remove};
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;

/// One silence of one node.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Silence {
    /// When it was first found.
    since: Duration,
    /// When the guard last heard the node. With another time it is another silence.
    heard: Option<Duration>,
    /// Another node was silent at the same time.
    had_company: bool,
    is_told: bool,
    /// The restores of its guests were requested. One that fails is not repeated at each check.
    #[serde(default)]
    has_restored: bool,
}

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let member = look.member;
    let mut done = Outcome::default();
    if look.acts && last_copies::end_leftover_drain(member)? {
        member.say("this node's disks take chunks again, as it is not in maintenance");
    }

    let Some(view) = View::read(member.root).filter(|view| view.is_master) else {
        look.note(&())?;
        return Ok(Outcome::of(["only an elected Master watches the nodes"]));
    };
    if look.acts {
        done.add(forget::resume(member)?);
    }
    let all = member.members().unwrap_or_else(|_| peers::all(member.root));
    let silent: Vec<_> = all
        .iter()
        .filter(|peer| !member.hears(&peer.name))
        .collect();
    let (before, mut after): (BTreeMap<String, Silence>, _) = (look.recall(), BTreeMap::new());
    let term = Duration::from_mins(member.site.watch.minutes.into());
    for peer in &silent {
        let name = &peer.name;
        if peer.in_maintenance || term.is_zero() {
            let why = if term.is_zero() {
                "watch.minutes is 0"
            } else {
                "it is in maintenance"
            };
            done.steps
                .push(format!("{name} is silent, and stays: {why}"));
            continue;
        }
        let heard = last_word(&view, name).map(|other| other.heard);
        let known = before
            .get(name)
            .copied()
            .filter(|known| known.heard == heard);
        let mut silence = known.unwrap_or(Silence {
            since: look.begin(),
            heard,
            had_company: false,
            is_told: false,
            has_restored: false,
        });
        silence.had_company |= silent.len() > 1;
        let left = (silence.since + term).saturating_sub(look.now);
        if left.is_zero() {
            done.add(conclude(look, &view, name, all.len(), &mut silence));
        } else {
            let minutes = left.as_secs().div_ceil(60);
            done.steps
                .push(format!("{name} is silent, and has {minutes} more minutes"));
        }
        after.insert(name, silence);
    }
    look.note(&after)?;
    Ok(if done == Outcome::default() {
        Outcome::of(["all nodes are heard"])
    } else {
        done
    })
}

/// What the guard has last heard of this node.
fn last_word<'v>(view: &'v View, name: &str) -> Option<&'v Peer> {
    view.peers
        .values()
        .filter(|other| other.card.name == name)
        .max_by_key(|other| other.heard)
}

/// Removes this one of `count` nodes, whose time is over. If that may not be or fails, one mail says why.
fn conclude(look: &Look, view: &View, name: &str, count: usize, silence: &mut Silence) -> Outcome {
    let member = look.member;
    let removed =
        objection(member, view, name, count, *silence).and_then(|objection| match objection {
            Some(objection) => anyhow::bail!(objection),
            None => restore_or_remove(look, name, silence),
        });
    removed.unwrap_or_else(|why| {
        let done = Outcome {
            steps: vec![format!("{name} is silent, and is not removed: {why:#}")],
            left: vec![format!("if it is off for good: `cias remove {name}`")],
        };
        if look.acts && !std::mem::replace(&mut silence.is_told, true) {
            member.tell(
                event::Kind::NodesSilent,
                &format!("{name} is silent"),
                &done.left[0],
                &done.steps,
            );
        }
        done
    })
}

/// Takes the next step for a node that nothing else keeps. It is removed only once all its local guests were restored.
fn restore_or_remove(look: &Look, name: &str, silence: &mut Silence) -> Result<Outcome> {
    let member = look.member;
    let is_moving = moves::open(member.root)
        .iter()
        .any(|each| each.from == name);
    let local_guests = guests_with_local_disks(member.root, name)?;

    match next_step(is_moving, &local_guests, silence.has_restored) {
        Step::Wait => Ok(Outcome::of([format!(
            "{name} is silent, and its guests are moving to other nodes"
        )])),
        Step::Restore => {
            if look.acts {
                dead::request_restore(&member.site, member.place.address, name)?;
                // If a guest cannot be restored, that is news even after an earlier mail.
                (silence.has_restored, silence.is_told) = (true, false);
            }
            Ok(Outcome::of([format!(
                "{name} is silent: its local guests are restored, and then it is removed"
            )]))
        }
        Step::Keep => {
            let ids: Vec<String> = local_guests.iter().map(u32::to_string).collect();
            anyhow::bail!(
                "it has the newest disks of guests that were not restored: {}",
                ids.join(", ")
            )
        }
        Step::Remove if look.acts => remove::dead(member, name),
        Step::Remove => Ok(Outcome::of([format!("{name} is removed")])),
    }
}

/// What the watcher does next with a node whose time is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Restore,
    Keep,
    Remove,
}

fn next_step(is_moving: bool, local_guests: &BTreeSet<u32>, has_restored: bool) -> Step {
    if is_moving {
        Step::Wait
    } else if local_guests.is_empty() {
        Step::Remove
    } else if has_restored {
        Step::Keep
    } else {
        Step::Restore
    }
}

/// The VMs with a disk on this node that exist nowhere else, including those whose restore was cut short.
fn guests_with_local_disks(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    let mut guests = config::owned(root, node)?;
    guests.retain(|id| {
        !Config::read(root, &config::file(node, *id))
            .is_ok_and(|guest| guest.disks == Disks::Shared)
    });

    let names = root.names(&format!("/etc/pve/nodes/{node}/{}", Kind::Machine.folder()));
    let set_aside = names
        .iter()
        .filter_map(|file| file.strip_suffix(".conf.dead")?.parse::<u32>().ok());
    guests.extend(set_aside.filter(|id| config::owner(root, *id).is_none()));
    Ok(guests)
}

/// Why the node is not removed without a person. What cannot be found out is an error, so that the node stays.
fn objection(
    member: &Member,
    view: &View,
    name: &str,
    count: usize,
    silence: Silence,
) -> Result<Option<&'static str>> {
    let root = member.root;
    let machines = config::owned(root, name)?;
    let is_unsure = Report::last(root)
        .gone
        .get(name)
        .is_none_or(|gone| *gone == Certainty::Unsure);
    let objections = [
        (count <= 2, "the site has only two nodes"),
        (
            silence.had_company,
            "several nodes were silent at once, as when a switch or a fuse fails",
        ),
        (
            last_word(view, name).is_some_and(|other| other.card.is_leaving),
            "it was shut down in order, and may be meant to come back",
        ),
        (
            is_unsure,
            "its guests may still run, as nothing is known to have stopped them",
        ),
        (
            !config::owned_of(root, name, Kind::Container)?.is_empty(),
            "it has containers, which may still run",
        ),
        (
            !machines.is_empty() && !member.site.guests.restart(),
            "it has guests, and guests.takeover is \"leave\"",
        ),
    ];
    if let Some((_, why)) = objections.into_iter().find(|(holds, _)| *holds) {
        return Ok(Some(why));
    }
    let missing = Server::of(root, &member.site)?.matrix(true)?.missing();
    Ok((missing > 0).then_some("it may have the only copy of some chunks"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn a_node_is_removed_only_after_all_its_local_guests_were_restored() {
        let local = "virtio0: local:101/disk.raw";
        for (what, files, is_moving, has_restored, wanted) in [
            (
                "shared",
                "b/qemu-server/101.conf = virtio0: a_mfs:101/disk.raw",
                false,
                false,
                Step::Remove,
            ),
            (
                "local",
                "b/qemu-server/101.conf = LOCAL",
                false,
                false,
                Step::Restore,
            ),
            (
                "being restored",
                "b/qemu-server/101.conf.dead = LOCAL",
                true,
                true,
                Step::Wait,
            ),
            (
                "no archive",
                "b/qemu-server/101.conf = LOCAL",
                false,
                true,
                Step::Keep,
            ),
            (
                "cut short",
                "b/qemu-server/101.conf.dead = LOCAL",
                false,
                true,
                Step::Keep,
            ),
            (
                "restored",
                "b/qemu-server/101.conf.dead = LOCAL\n/etc/pve/nodes/c/qemu-server/101.conf = LOCAL",
                false,
                true,
                Step::Remove,
            ),
        ] {
            let tree = Tree::from_text(&format!(
                "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared\n/etc/pve/nodes/{}\n",
                files.replace("LOCAL", local)
            ));
            let guests = guests_with_local_disks(&tree.root(), "b").unwrap();
            assert_eq!(
                next_step(is_moving, &guests, has_restored),
                wanted,
                "{what}"
            );
        }
    }
}
