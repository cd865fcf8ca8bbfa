//! The Master restores the local guests of a node that has been unreachable for long, and then
//! removes the node, unless the administrator must decide.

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
use crate::operations::member::Member;
use crate::operations::report::Outcome;
use crate::operations::{forget, last_copies, remove};
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;

/// One period in which a node is unreachable.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Silence {
    /// When the watcher first saw the outage.
    since: Duration,
    /// When the elector last heard the node. If this changes, a new outage has begun.
    heard: Option<Duration>,
    /// Another node was unreachable at the same time.
    had_company: bool,
    is_told: bool,
    /// Restores of the node's guests were requested. One that fails is not repeated at each check.
    #[serde(default)]
    has_restored: bool,
}

pub(super) fn look(pass: &Look) -> Result<Outcome> {
    let local_node = pass.member;
    let mut done = Outcome::default();
    if pass.acts {
        let was_draining = last_copies::end_leftover_drain(local_node)?;
        if was_draining {
            log::info!("this node's disks take chunks again, as it is not in maintenance");
        }
    }

    let Some(view) = View::read(local_node.root).filter(|view| view.is_master) else {
        pass.note(&())?;
        return Ok(pass.idle("only an elected Master watches the nodes"));
    };
    if pass.acts {
        done.add(forget::resume(local_node)?);
    }

    let all = local_node.members().unwrap_or_else(|error| {
        log::debug!("watch nodes: uses the last known list of nodes: {error:#}");
        peers::all(local_node.root)
    });
    let unreachable: Vec<_> = all
        .iter()
        .filter(|peer| !local_node.hears(&peer.name))
        .collect();
    let outages_before: BTreeMap<String, Silence> = pass.recall();
    let mut outages_now = BTreeMap::new();
    let timeout = Duration::from_mins(local_node.site.watch.minutes.into());

    for peer in &unreachable {
        let name = &peer.name;
        if peer.in_maintenance || timeout.is_zero() {
            let why = if timeout.is_zero() {
                "watch.minutes is 0"
            } else {
                "it is in maintenance"
            };
            done.steps
                .push(pass.decide(format!("{name} is unreachable, and stays: {why}")));
            continue;
        }

        let heard = last_word(&view, name).map(|other| other.heard);
        let known = outages_before
            .get(name)
            .copied()
            .filter(|known| known.heard == heard);
        let mut outage = known.unwrap_or(Silence {
            since: pass.begin(),
            heard,
            had_company: false,
            is_told: false,
            has_restored: false,
        });
        outage.had_company |= unreachable.len() > 1;

        let remaining = (outage.since + timeout).saturating_sub(pass.now);
        if remaining.is_zero() {
            done.add(conclude(pass, &view, name, all.len(), &mut outage));
        } else {
            let minutes = remaining.as_secs().div_ceil(60);
            done.steps.push(pass.decide(format!(
                "{name} is unreachable, and has {minutes} more minutes"
            )));
        }
        outages_now.insert(name, outage);
    }

    pass.note(&outages_now)?;
    Ok(if done == Outcome::default() {
        pass.idle("all nodes are heard")
    } else {
        done
    })
}

/// What the elector last heard from this node.
fn last_word<'v>(view: &'v View, name: &str) -> Option<&'v Peer> {
    view.peers
        .values()
        .filter(|other| other.card.name == name)
        .max_by_key(|other| other.heard)
}

/// Restores or removes a node whose timeout has expired. If that is not allowed or fails, one mail
/// says why.
fn conclude(
    pass: &Look,
    view: &View,
    name: &str,
    node_count: usize,
    outage: &mut Silence,
) -> Outcome {
    let local_node = pass.member;
    let attempt = match objection(local_node, view, name, node_count, *outage) {
        Ok(None) => restore_or_remove(pass, name, outage),
        Ok(Some(objection)) => Err(anyhow::anyhow!(objection)),
        Err(error) => Err(error),
    };
    let why = match attempt {
        Ok(done) => return done,
        Err(why) => why,
    };

    let remedy = format!("if it is off for good: `cias remove {name}`");
    let steps = vec![pass.decide(format!(
        "{name} is unreachable, and is not removed: {why:#}"
    ))];
    if pass.acts && !outage.is_told {
        outage.is_told = true;
        local_node.tell(
            event::Kind::NodesSilent,
            &format!("{name} is unreachable"),
            &remedy,
            &steps,
        );
    }
    Outcome {
        steps,
        left: vec![remedy],
    }
}

/// Takes the next step for a node whose removal is allowed. The node is removed only
/// once all its local guests have been restored.
fn restore_or_remove(pass: &Look, name: &str, outage: &mut Silence) -> Result<Outcome> {
    let local_node = pass.member;
    let is_moving = moves::open(local_node.root)
        .iter()
        .any(|open| open.from == name);
    let local_guests = guests_with_local_disks(local_node.root, name)?;

    match next_step(is_moving, &local_guests, outage.has_restored) {
        Step::Wait => Ok(Outcome::of([pass.decide(format!(
            "{name} is unreachable, and its guests are moving to other nodes"
        ))])),
        Step::Restore => {
            let decision = pass.decide(format!(
                "{name} is unreachable: its local guests are restored, and then it is removed"
            ));
            if pass.acts {
                dead::request_restore(&local_node.site, local_node.place.address, name)?;
                // If a guest cannot be restored, that is news even after an earlier mail.
                outage.has_restored = true;
                outage.is_told = false;
            }
            Ok(Outcome::of([decision]))
        }
        Step::Keep => {
            let ids: Vec<String> = local_guests.iter().map(u32::to_string).collect();
            anyhow::bail!(
                "it has the newest disks of guests that were not restored: {}",
                ids.join(", ")
            )
        }
        Step::Remove if pass.acts => {
            log::info!(
                "watch nodes: removes {name}: it has been unreachable for longer than watch.minutes, and has no guest with a local disk"
            );
            remove::dead(local_node, name)
        }
        Step::Remove => Ok(Outcome::of([format!("{name} is removed")])),
    }
}

/// What the watcher does next with a node whose timeout has expired.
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

/// The VMs with a disk on this node that exist nowhere else, including those whose restore was cut
/// short.
fn guests_with_local_disks(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    let mut guests = config::owned(root, node)?;
    guests.retain(|id| {
        !Config::read(root, &config::file(node, *id))
            .is_ok_and(|guest| guest.disks == Disks::Shared)
    });

    let names = root.names(&Kind::Machine.config_dir(node));
    let set_aside = names
        .iter()
        .filter_map(|file| file.strip_suffix(".conf.dead")?.parse::<u32>().ok());
    guests.extend(set_aside.filter(|id| config::owner(root, *id).is_none()));
    Ok(guests)
}

/// Why the node must not be removed automatically. Whatever cannot be found out is an error, so
/// that the node stays.
fn objection(
    local_node: &Member,
    view: &View,
    name: &str,
    node_count: usize,
    outage: Silence,
) -> Result<Option<&'static str>> {
    let root = local_node.root;
    let vms = config::owned(root, name)?;
    let is_unsure = Report::last(root)
        .gone
        .get(name)
        .is_none_or(|gone| *gone == Certainty::Unsure);

    let objections = [
        (node_count <= 2, "the site has only two nodes"),
        (
            outage.had_company,
            "several nodes were unreachable at once, as when a switch or a fuse fails",
        ),
        (
            last_word(view, name).is_some_and(|other| other.card.is_leaving),
            "it was shut down cleanly, and may be meant to come back",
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
            !vms.is_empty() && !local_node.site.guests.restart(),
            "it has guests, and guests.takeover is \"leave\"",
        ),
    ];
    if let Some((_, why)) = objections.into_iter().find(|(holds, _)| *holds) {
        return Ok(Some(why));
    }

    let missing = Server::of(root, &local_node.site)?.matrix(true)?.missing();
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
