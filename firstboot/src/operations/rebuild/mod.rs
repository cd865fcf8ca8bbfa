//! `cias rebuild`: creates the Proxmox VE cluster again on this node, from the freshest files that
//! any node has. `MooseFS` and the elector are not touched, and guests keep running.

mod guests;
mod merge;
pub(super) mod part;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use cias_platform::cluster::pvecm;
use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

use self::merge::Merged;
use super::member::{Manner, Member, SETTLE, confirm, refused};
use super::report::Outcome;
use super::request::{self, Holdings};
use crate::cluster::peers::{self, Peer};
use crate::cluster::{database, disk, lone};
use crate::host::{crew, files};
use crate::master::guard::view::View;
use crate::notify::event;

const JOURNAL: &str = "/var/lib/cias/rebuild.json";

const CREW: usize = 16;

/// How far the rebuild has come, so that an interrupted one can continue.
#[derive(Default, Serialize, Deserialize)]
struct Journal {
    /// The nodes of the new cluster.
    members: Vec<Peer>,
    /// The nodes that are off for good.
    lost: BTreeSet<String>,
    /// The warnings of the merge. `Some` once the new cluster has been created.
    founded: Option<Vec<String>>,
    /// The nodes that have joined the new cluster.
    joined: BTreeSet<String>,
}

impl Journal {
    fn write(&self, local_node: &Member) -> Result<()> {
        files::write(
            &local_node.root.path(JOURNAL),
            serde_json::to_vec(self)?,
            0o600,
        )
    }

    fn outside(&self, founder: &str) -> Vec<Peer> {
        self.members
            .iter()
            .filter(|peer| peer.name != founder && !self.joined.contains(&peer.name))
            .cloned()
            .collect()
    }

    /// What is still to do. `merged` is `None` once the cluster has been created.
    fn plan(&self, founder: &str, merged: Option<Merged>) -> Outcome {
        let mut plan = Outcome::of([match &merged {
            Some(Merged { sources, .. }) => format!(
                "each node keeps its database below {}, and {founder} creates the cluster with the files of {}",
                database::SAVED,
                sources.join(", ")
            ),
            None => format!("{founder} has created the cluster, and goes on"),
        }]);

        let Merged { files, doubts, .. } = merged.unwrap_or_default();
        plan.steps.extend(
            self.outside(founder)
                .iter()
                .map(|peer| format!("{} joins", peer.name)),
        );
        let guests = files.keys().filter_map(|path| merge::guest(path));
        plan.steps
            .extend(guests.map(|guest| format!("guest {} belongs to {}", guest.id, guest.node)));
        plan.steps.push(
            "guests that start at boot are started; one whose disk is gone is RESTORED first"
                .to_owned(),
        );
        for name in &self.lost {
            plan.steps.push(format!(
                "{name} MUST BE OFF: it is removed, and its guests go to the others"
            ));
        }
        plan.left = doubts;
        plan
    }
}

/// Starts or continues a rebuild. The nodes in `without` are off for good.
pub fn run(local_node: &Member, without: &[String], confirmation: Manner) -> Result<Outcome> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let _lock = local_node.lock()?;
    let mut journal = root.json(JOURNAL).unwrap_or_else(|| Journal {
        members: peers::all(root),
        ..Journal::default()
    });
    if journal.members.iter().all(|peer| peer.name != *me) {
        return Err(refused(
            "this node has never been in a cluster with quorum under this version, and knows no members",
        ));
    }

    for name_or_address in without {
        if !journal.lost.contains(name_or_address) {
            journal
                .lost
                .insert(peers::find(root, name_or_address)?.name);
        }
    }
    for name in &journal.lost {
        if journal.members.iter().any(|peer| peer.name == *name) && local_node.view()?.hears(name) {
            return Err(refused(format!(
                "--without names {name}, which is heard: power it off first"
            )));
        }
    }
    journal
        .members
        .retain(|peer| !journal.lost.contains(&peer.name));

    let merged = if journal.founded.is_none() {
        let holdings = gather(local_node, &journal)?;
        Some(merge::merge(&holdings).map_err(refused)?)
    } else {
        None
    };
    let plan = journal.plan(me, merged);
    if !confirm(confirmation, &plan, &local_node.site.site.cluster_name)? {
        return Ok(plan);
    }

    journal.write(local_node)?;
    let done = carry_out(local_node, &mut journal)
        .context("the rebuild is not complete, and `cias rebuild` here goes on")?;

    let remedy = format!(
        "check the guests; {} on each node has what was there before",
        database::SAVED
    );
    local_node.tell(
        event::Kind::Rebuilt,
        "the cluster was rebuilt",
        &remedy,
        &done.lines(),
    );
    files::remove(&root.path(JOURNAL))?;
    Ok(done)
}

fn carry_out(local_node: &Member, journal: &mut Journal) -> Result<Outcome> {
    let founder = journal
        .members
        .iter()
        .find(|peer| peer.name == local_node.place.name)
        .cloned();
    let founder = founder.context("this node is no member")?;

    if journal.founded.is_none() {
        journal.founded = Some(found(local_node, journal)?);
        journal.write(local_node)?;
    }

    for peer in journal.outside(&founder.name) {
        log::info!("{} joins", peer.name);
        regain_quorum(local_node)?;
        local_node.order(&peer, request::JoinRebuiltCluster(founder.clone()))?;
        journal.joined.insert(peer.name);
        journal.write(local_node)?;
    }
    if !journal.lost.is_empty() {
        regain_quorum(local_node)?;
    }

    let mut done = Outcome {
        steps: vec![format!(
            "the cluster was created again, and has the nodes {}",
            names(&journal.members)
        )],
        left: journal.founded.clone().unwrap_or_default(),
    };

    log::info!("each node sees to its services and guests");
    let replies = crew::each(&journal.members, CREW, |peer| {
        local_node.order(peer, request::ResumeAfterRebuild)
    });
    for reply in replies {
        done.add(reply?);
    }
    for name in &journal.lost {
        done.add(local_node.order(&local_node.master()?, request::RemoveDeadNode(name.clone()))?);
    }
    Ok(done)
}

fn names(peers: &[Peer]) -> String {
    peers
        .iter()
        .map(|peer| &*peer.name)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Lowers the expected votes if quorum is lost. An interrupted join, or a node that died after
/// joining, leaves a vote that is missing.
fn regain_quorum(local_node: &Member) -> Result<()> {
    if local_node.quorum().is_none() {
        lone::expect_one(local_node.system.runner)?;
    }
    local_node.until("a quorum", SETTLE, || local_node.quorum())?;
    Ok(())
}

/// Asks each node for its holdings. All must answer: an unreachable one may run guests, and would
/// come back with the old cluster.
fn gather(local_node: &Member, journal: &Journal) -> Result<BTreeMap<String, Holdings>> {
    let Journal { members, lost, .. } = journal;
    if let Some(old) = members.iter().find(|peer| peer.keys.is_none()) {
        return Err(refused(format!(
            "{} has never published its ssh keys, without which it cannot be reached meanwhile: upgrade it",
            old.name
        )));
    }

    let mut all = BTreeMap::new();
    let answers = crew::each(members, CREW, |peer| {
        local_node.order(peer, request::GetHoldings)
    });
    for (peer, answer) in members.iter().zip(answers) {
        let holdings = answer.map_err(|error| {
            refused(format!(
                "{error:#}; if it is off for good, add `--without {}`",
                peer.name
            ))
        })?;
        if let Some(other) = &holdings.rebuilder
            && *other != local_node.place.name
            && !lost.contains(other)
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

    let view = View::read(local_node.root);
    let heard = view
        .iter()
        .flat_map(View::hosts)
        .map(|(status, _)| &status.name);
    let mut known_elsewhere = heard.chain(all.values().flat_map(|holdings| &holdings.members));
    if let Some(unknown) =
        known_elsewhere.find(|name| !all.contains_key(*name) && !lost.contains(*name))
    {
        return Err(refused(format!(
            "this node does not have {unknown} as a member, and others do: run it on one of those"
        )));
    }
    Ok(all)
}

/// Dissolves the old cluster, creates the new one on this node, and returns the merge's warnings.
fn found(local_node: &Member, journal: &Journal) -> Result<Vec<String>> {
    let root = local_node.root;
    let me = &local_node.place.name;
    log::info!("each node sets its database aside");
    let dissolved = crew::each(&journal.members, CREW, |peer| {
        local_node.order(peer, request::DissolveCluster(me.clone()))
    });
    dissolved.into_iter().collect::<Result<()>>()?;

    // Gather again, because the old cluster has accepted writes since the plan was shown.
    let all = gather(local_node, journal)?;
    let archive = save(local_node, &all)?;
    let Merged {
        files, mut doubts, ..
    } = merge::merge(&all).map_err(refused)?;

    log::info!("this node creates the cluster");
    // The files come first, so that nobody ever sees a cluster without its ledger and its guests.
    for (path, text) in &files {
        pmxcfs::write_shared(&root.path(&pmxcfs::path(path)), files::encoded(text))?;
    }

    let create = pvecm::create(&local_node.site.site.cluster_name).limit(SETTLE);
    let output = pvecm::attempt(local_node.system.runner, &create)?;
    local_node.until(&format!("the new cluster ({output})"), SETTLE, || {
        local_node.quorum()
    })?;
    disk::sync_membership(root)?;

    if !doubts.is_empty() {
        doubts.push(format!(
            "compare what each node had, which is in {archive} on {me}"
        ));
    }
    Ok(doubts)
}

/// Keeps each node's `/etc/pve` in a tar file for the administrator, and returns its path.
fn save(local_node: &Member, all: &BTreeMap<String, Holdings>) -> Result<String> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, holdings) in all {
        for (path, file) in &holdings.files.0 {
            let bytes = files::encoded(&file.text);
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(file.time.unsigned_abs());
            archive.append_data(&mut header, format!("{name}/{path}"), &bytes[..])?;
        }
    }

    let path = format!(
        "{}/etc-pve.tar",
        database::new_folder(local_node.root, "all-nodes")?
    );
    files::write(&local_node.root.path(&path), archive.into_inner()?, 0o600)?;
    Ok(path)
}
