//! `cias rebuild`: creates the Proxmox VE cluster again on this node, from the freshest files that
//! any node has. `MooseFS` and the elector are not touched, and guests keep running.

pub(crate) mod guests;
pub(super) mod merge;
pub(crate) mod participant;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use cias_cluster::database;
use cias_cluster::networks::links;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::ElectorView;
use cias_host::system::Sysroot;
use cias_host::{files, outcome, parallel};
use cias_notify::event;
use cias_platform::cluster::{self, durability, ha_fencing, pvecm, votes};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_state::unfinished::REBUILD_JOURNAL;
use serde::{Deserialize, Serialize};

use self::merge::MergedFiles;
use crate::common::disarm;
use crate::common::local_node::{Confirmation, LocalNode, SETTLE_TIMEOUT, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, NodeHoldings};
use crate::departures::{remove, stranded};
use crate::storage::user_storage;

const MAX_PARALLEL_REQUESTS: usize = 16;

static JOURNAL_FILE: JsonFile<RebuildJournal, Strict> = JsonFile::local(REBUILD_JOURNAL, 0o600);

/// How far the rebuild has come, so that an interrupted one can continue.
#[derive(Default, Serialize, Deserialize)]
struct RebuildJournal {
    /// The nodes of the new cluster.
    members: Vec<ClusterPeer>,
    /// The nodes that are off for good.
    #[serde(rename = "lost")]
    lost_nodes: BTreeSet<String>,
    /// The warnings of the merge. `Some` once the new cluster has been created.
    #[serde(rename = "founded")]
    creation_warnings: Option<Vec<String>>,
    /// The nodes that have joined the new cluster.
    joined: BTreeSet<String>,
    /// The guests whose restore the plan has named. Earlier releases name none, and allow all.
    restores: Option<BTreeSet<u32>>,
}

impl RebuildJournal {
    fn not_yet_joined(&self, founder: &str) -> Vec<ClusterPeer> {
        self.members
            .iter()
            .filter(|peer| peer.name != founder && !self.joined.contains(&peer.name))
            .cloned()
            .collect()
    }

    /// What is still to do. `merged` is `None` once the cluster has been created.
    fn plan(&self, founder: &str, merged: Option<MergedFiles>) -> OperationReport {
        let mut plan = OperationReport::from_steps([match &merged {
            Some(MergedFiles { sources, .. }) => format!(
                "each node keeps its database below {}, and {founder} creates the cluster with the files of {}",
                database::SAVED_DIR,
                sources.join(", ")
            ),
            None => format!("{founder} has created the cluster, and goes on"),
        }]);

        let MergedFiles {
            files, warnings, ..
        } = merged.unwrap_or_default();
        plan.steps.extend(
            self.not_yet_joined(founder)
                .iter()
                .map(|peer| format!("{} joins", peer.name)),
        );
        let guests = files
            .keys()
            .filter_map(|path| merge::parse_guest_path(path));
        plan.steps
            .extend(guests.map(|guest| format!("guest {} belongs to {}", guest.id, guest.node)));
        plan.steps
            .push("guests that start at boot are started".to_owned());
        for name in &self.lost_nodes {
            plan.steps.push(format!(
                "{name} MUST BE OFF: it is removed, and its guests go to the others"
            ));
        }
        plan.follow_ups = warnings;
        plan
    }
}

/// Starts or continues a rebuild. The nodes in `without` are off for good.
pub fn run(
    local_node: &LocalNode,
    without: &[String],
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let _lock = local_node.lock_operations()?;
    let mut journal = match JOURNAL_FILE.read(root)? {
        Some(journal) => journal,
        None => RebuildJournal {
            members: peers::all(root)?,
            ..RebuildJournal::default()
        },
    };
    if journal.members.iter().all(|peer| peer.name != *me) {
        return Err(refused(
            "this node has never been in a cluster with quorum under this version, and knows no members",
        ));
    }

    for name_or_address in without {
        if !journal.lost_nodes.contains(name_or_address) {
            journal
                .lost_nodes
                .insert(peers::find(root, name_or_address)?.name);
        }
    }
    for name in &journal.lost_nodes {
        links::refuse_if_online(root, |node| node == name)?;
        if journal.members.iter().any(|peer| peer.name == *name)
            && local_node.wait_for_master()?.is_reachable(name)
        {
            return Err(refused(format!(
                "--without names {name}, which is heard: power it off first"
            )));
        }
    }
    journal
        .members
        .retain(|peer| !journal.lost_nodes.contains(&peer.name));

    let mut is_untouched = false;
    let mut merged = None;
    if journal.creation_warnings.is_none() {
        let holdings = gather_holdings(local_node, &journal)?;
        is_untouched = holdings.values().all(|node| node.rebuilder.is_none());
        merged = Some(merge::merge(cluster::of(root), &holdings).map_err(refused)?);
    }

    let restores = if let Some(merged) = &merged {
        let planned =
            guests::plan_restores(local_node, &journal.members, &journal.lost_nodes, merged)?;
        journal.restores = Some(planned.ids);
        planned.text
    } else {
        let ids = journal.restores.iter().flatten();
        OperationReport::from_steps(
            ids.map(|id| format!("guest {id} is RESTORED if its disk is still gone")),
        )
    };
    let mut plan = journal.plan(me, merged);
    plan.append(restores);
    if ha_fencing::is_installed(root) {
        let step = "the HA manager is disarmed on all nodes until the last one has joined";
        plan.steps.insert(0, step.to_owned());
    }
    if !confirm(confirmation, &plan, local_node.cluster_name())? {
        return Ok(plan);
    }

    if journal.creation_warnings.is_none() {
        disarm_members(local_node, &journal.members, is_untouched)?;
    }
    JOURNAL_FILE.write(root, &journal)?;
    let done = execute(local_node, &mut journal)
        .context("the rebuild is not complete, and `cias rebuild` here goes on")?;

    let remedy = format!(
        "check the guests; {} on each node has what was there before",
        database::SAVED_DIR
    );
    local_node.notify(
        event::EventKind::Rebuilt,
        "the cluster was rebuilt",
        &remedy,
        &done.lines(),
    );
    JOURNAL_FILE.remove(root)?;
    Ok(done)
}

/// Disarms all nodes, or none if the old cluster `is_untouched`. Once a node has left that cluster,
/// an HA manager in it would start that node's guests a second time, so the others stay disarmed.
fn disarm_members(
    local_node: &LocalNode,
    members: &[ClusterPeer],
    is_untouched: bool,
) -> Result<()> {
    let operation = disarm::operation_name("cias rebuild", &local_node.identity.name);
    let disarmed = disarm::disarm_nodes(local_node, members, &operation);
    if disarmed.is_err() && is_untouched {
        for failure in disarm::arm_nodes(local_node, members, &operation) {
            log::warn!("{failure}");
        }
    }
    disarmed
}

fn execute(local_node: &LocalNode, journal: &mut RebuildJournal) -> Result<OperationReport> {
    let founder = journal
        .members
        .iter()
        .find(|peer| peer.name == local_node.identity.name)
        .cloned();
    let founder = founder.context("this node is no member")?;

    if journal.creation_warnings.is_none() {
        journal.creation_warnings = Some(recreate_cluster(local_node, journal)?);
        JOURNAL_FILE.write(local_node.root, journal)?;
    }

    for peer in journal.not_yet_joined(&founder.name) {
        log::info!("{} joins", peer.name);
        regain_quorum(local_node)?;
        local_node.request(&peer, request::JoinRebuiltCluster(founder.clone()))?;
        journal.joined.insert(peer.name);
        JOURNAL_FILE.write(local_node.root, journal)?;
    }
    if !journal.lost_nodes.is_empty() {
        regain_quorum(local_node)?;
    }

    let names: Vec<&str> = journal.members.iter().map(|peer| &*peer.name).collect();
    let mut done = OperationReport {
        steps: vec![format!(
            "the cluster was created again, and has the nodes {}",
            names.join(", ")
        )],
        follow_ups: journal.creation_warnings.clone().unwrap_or_default(),
    };

    log::info!("each node sees to its services and guests");
    let resume = |peer: &ClusterPeer| match journal.restores.clone() {
        Some(restores) => local_node.request(peer, request::ResumeAsShown(restores)),
        None => local_node.request(peer, request::ResumeAfterRebuild),
    };
    let replies = parallel::parallel_map(&journal.members, MAX_PARALLEL_REQUESTS, resume);
    // A restore that has failed on one node must not keep the guests of the lost nodes down.
    let removals = journal
        .lost_nodes
        .iter()
        .map(|name| remove_lost_node(local_node, name));
    let results: Vec<_> = replies.into_iter().chain(removals).collect();
    outcome::join_errors(
        results
            .into_iter()
            .map(|result| result.map(|report| done.append(report))),
    )?;
    Ok(done)
}

/// The rebuild's plan has given no guest up, so the node stays if one of them cannot be restored.
fn remove_lost_node(local_node: &LocalNode, name: &str) -> Result<OperationReport> {
    let left_in_ceph = user_storage::check_lost_node(local_node, name)?;
    let (mut guests, text) = stranded::plan(local_node, name)?;
    guests.refusals.clear();
    let mut removed = remove::ask_master(local_node, name, guests);
    if let Ok(done) = &mut removed {
        done.follow_ups.extend(left_in_ceph);
    }
    if text.follow_ups.is_empty() {
        return removed;
    }
    removed.with_context(|| {
        format!(
            "{}; `cias remove {name}` accepts that",
            text.follow_ups.join("; ")
        )
    })
}

/// Lowers the expected votes if quorum is lost. An interrupted join, or a node that died after
/// joining, leaves a vote that is missing.
fn regain_quorum(local_node: &LocalNode) -> Result<()> {
    if local_node.proven_quorum().is_none() {
        votes::accept_present(local_node.system)?;
    }
    local_node.wait_for_quorum()
}

/// Asks each node for its holdings. All must answer: an unreachable one may run guests, and would
/// come back with the old cluster.
fn gather_holdings(
    local_node: &LocalNode,
    journal: &RebuildJournal,
) -> Result<BTreeMap<String, NodeHoldings>> {
    let RebuildJournal {
        members,
        lost_nodes,
        ..
    } = journal;
    if let Some(old) = members.iter().find(|peer| peer.keys.is_none()) {
        return Err(refused(format!(
            "{} has never published its ssh keys, without which it cannot be reached meanwhile: upgrade it",
            old.name
        )));
    }

    let mut all = BTreeMap::new();
    let replies = parallel::parallel_map(members, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::GetHoldings)
    });
    for (peer, reply) in members.iter().zip(replies) {
        let holdings = reply.map_err(|error| {
            refused(format!(
                "{error:#}; if it is off for good, add `--without {}`",
                peer.name
            ))
        })?;
        if let Some(other) = &holdings.rebuilder
            && *other != local_node.identity.name
            && !lost_nodes.contains(other)
        {
            return Err(refused(format!(
                "{other} has begun a rebuild: `cias rebuild` there goes on"
            )));
        }
        if let Some(obstacle) = &holdings.obstacle {
            return Err(refused(format!("{}: {obstacle}", peer.name)));
        }
        all.insert(peer.name.clone(), holdings);
    }

    let view = ElectorView::read_fresh(local_node.root);
    let heard = view
        .iter()
        .flat_map(ElectorView::heartbeats)
        .map(|(status, _)| &status.name);
    let mut known_elsewhere = heard.chain(all.values().flat_map(|holdings| &holdings.members));
    if let Some(unknown) =
        known_elsewhere.find(|name| !all.contains_key(*name) && !lost_nodes.contains(*name))
    {
        return Err(refused(format!(
            "this node does not have {unknown} as a member, and others do: run it on one of those"
        )));
    }
    require_same_links(&all)?;
    Ok(all)
}

/// Each node keeps links that were moved off the LAN, so the nodes meet only if all have them.
fn require_same_links(all: &BTreeMap<String, NodeHoldings>) -> Result<()> {
    for ((name, node), (other_name, other)) in all.iter().zip(all.iter().skip(1)) {
        if !node.moved_links.keys().eq(other.moved_links.keys()) {
            return Err(refused(format!(
                "{name} and {other_name} disagree on whether corosync was moved off the LAN: \
                 give all nodes the same /etc/corosync/corosync.conf, and the same release of CIAS"
            )));
        }
    }
    Ok(())
}

/// Dissolves the old cluster, creates the new one on this node, and returns the merge's warnings.
fn recreate_cluster(local_node: &LocalNode, journal: &RebuildJournal) -> Result<Vec<String>> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    log::info!("each node sets its database aside");
    let dissolved = parallel::parallel_map(&journal.members, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::DissolveCluster(me.clone()))
    });
    dissolved.into_iter().collect::<Result<()>>()?;

    // Gather again, because the old cluster has accepted writes since the plan was shown.
    let all = gather_holdings(local_node, journal)?;
    let archive = archive_holdings(local_node, &all)?;
    let merged = merge::merge(cluster::of(root), &all).map_err(refused)?;

    log::info!("this node creates the cluster");
    // The files come first, so that nobody ever sees a cluster without its ledger and its guests.
    write_to_pmxcfs(root, &merged.files)?;

    let links = participant::own_links(local_node)?;
    let create = pvecm::create(local_node.cluster_name(), &links).timeout(SETTLE_TIMEOUT);
    let output = pvecm::attempt(local_node.system.runner, &create)?;
    let what = format!("the new cluster ({output})");
    local_node.wait_until(&what, || local_node.proven_quorum().is_some())?;
    durability::sync_membership(root)?;

    let mut warnings = merged.warnings;
    if !warnings.is_empty() {
        warnings.push(format!(
            "compare what each node had, which is in {archive} on {me}"
        ));
    }
    Ok(warnings)
}

/// Writes `texts`, which are keyed by their paths below `/etc/pve`.
pub(super) fn write_to_pmxcfs(root: &Sysroot, texts: &BTreeMap<String, String>) -> Result<()> {
    for (path, text) in texts {
        let file = root.path(&pmxcfs::path(path));
        pmxcfs::write_shared(&file, files::encode_lossless(text))?;
    }
    Ok(())
}

/// Keeps each node's `/etc/pve` in a tar file for the administrator, and returns its path.
fn archive_holdings(
    local_node: &LocalNode,
    all: &BTreeMap<String, NodeHoldings>,
) -> Result<String> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, holdings) in all {
        for (path, file) in &holdings.files.0 {
            let bytes = files::encode_lossless(&file.text);
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(file.modified.unsigned_abs());
            archive.append_data(&mut header, format!("{name}/{path}"), &bytes[..])?;
        }
    }

    let directory = database::create_backup_dir(local_node.root, "all-nodes")?;
    let path = format!("{directory}/etc-pve.tar");
    files::write(&local_node.root.path(&path), archive.into_inner()?, 0o600)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_must_have_been_moved_on_all_nodes_or_on_none() {
        let check = |moved: &str| {
            let mut all = BTreeMap::new();
            for (name, host) in ["a", "b", "c"].into_iter().zip(1..) {
                let mut node = NodeHoldings::default();
                if moved.contains(name) {
                    node.moved_links.insert(0, [172, 16, 0, host].into());
                }
                all.insert(name.to_owned(), node);
            }
            require_same_links(&all)
        };

        check("").unwrap();
        check("abc").unwrap();
        let refusal = check("ab").unwrap_err().to_string();
        assert!(refusal.contains("b and c disagree"), "{refusal}");
    }
}
