//! `cias rebuild`: founds the cluster of Proxmox VE anew on this node, from the freshest files that any member has.
//! `MooseFS` and the guard are not touched, and guests run on.

mod guests;
mod merge;
pub(super) mod part;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use self::merge::{Holdings, Merged};
use super::member::{Manner, Member, Outcome, SETTLE, refused};
use super::order::Order;
use crate::cluster::create::pvecm;
use crate::cluster::peers::{self, Peer};
use crate::cluster::{MOUNT, database, disk, lone};
use crate::host::{crew, files};
use crate::master::guard::view::View;
use crate::notify::event;

/// The rebuild that is under way.
const JOURNAL: &str = "/var/lib/cias/rebuild.json";

/// So many nodes are asked at a time.
const CREW: usize = 16;

#[derive(Default, Serialize, Deserialize)]
struct Journal {
    /// The members of the new cluster.
    members: Vec<Peer>,
    /// Those that are off for good.
    lost: BTreeSet<String>,
    /// What is left to a person, once the new cluster is founded.
    founded: Option<Vec<String>>,
    /// The members that have joined it.
    joined: BTreeSet<String>,
}

impl Journal {
    fn write(&self, member: &Member) -> Result<()> {
        files::write(&member.root.path(JOURNAL), serde_json::to_vec(self)?, 0o600)
    }

    /// The members that have yet to join the `founder`.
    fn outside(&self, founder: &str) -> Vec<Peer> {
        self.members
            .iter()
            .filter(|peer| peer.name != founder && !self.joined.contains(&peer.name))
            .cloned()
            .collect()
    }

    /// What is still to do. There is nothing `merged` once the cluster is founded.
    fn plan(&self, founder: &str, merged: Option<Merged>) -> Outcome {
        let mut plan = Outcome::of([match &merged {
            Some(Merged { sources, .. }) => format!(
                "each node keeps its database below {}, and {founder} founds the cluster with the files of {}",
                database::SAVED,
                sources.join(", ")
            ),
            None => format!("{founder} has founded the cluster, and goes on"),
        }]);
        let Merged { files, doubts, .. } = merged.unwrap_or_default();
        plan.steps.extend(
            self.outside(founder)
                .iter()
                .map(|peer| format!("{} joins", peer.name)),
        );
        let guests = files.keys().filter_map(|path| merge::guest(path));
        plan.steps
            .extend(guests.map(|(node, _, id)| format!("guest {id} belongs to {node}")));
        plan.steps.push(
            "guests that start at boot are started; one whose disk is gone is RESTORED first"
                .to_owned(),
        );
        let removed =
            |name| format!("{name} MUST BE OFF: it is removed, and its guests go to the others");
        plan.steps.extend(self.lost.iter().map(removed));
        plan.left = doubts;
        plan
    }
}

/// Rebuilds, or goes on with that. The nodes `without` are off for good.
pub fn run(member: &Member, without: &[String], manner: Manner) -> Result<Outcome> {
    let root = member.root;
    let me = &member.place.name;
    let _lock = member.lock()?;
    let mut journal = root.json(JOURNAL).unwrap_or_else(|| Journal {
        members: peers::all(root),
        ..Journal::default()
    });
    if journal.members.iter().all(|peer| peer.name != *me) {
        return Err(refused(
            "this node has never been in a cluster with quorum under this version, and knows no members",
        ));
    }
    for typed in without {
        if !journal.lost.contains(typed) {
            journal.lost.insert(peers::find(root, typed)?.name);
        }
    }
    for name in &journal.lost {
        if journal.members.iter().any(|peer| peer.name == *name) && member.view()?.hears(name) {
            return Err(refused(format!(
                "--without names {name}, which is heard: switch it off first"
            )));
        }
    }
    journal
        .members
        .retain(|peer| !journal.lost.contains(&peer.name));
    let merged = journal
        .founded
        .is_none()
        .then(|| merge::merge(&gather(member, &journal)?).map_err(refused));
    let plan = journal.plan(me, merged.transpose()?);
    if !member.may_begin(manner, &plan, &member.site.site.cluster_name)? {
        return Ok(plan);
    }
    journal.write(member)?;
    let done = carry_out(member, &mut journal)
        .context("the rebuild is not complete, and `cias rebuild` here goes on")?;
    let way_out = format!(
        "check the guests; {} on each node has what was there before",
        database::SAVED
    );
    member.tell(
        event::Kind::Rebuilt,
        "the cluster was rebuilt",
        &way_out,
        &done.lines(),
    );
    files::remove(&root.path(JOURNAL)).map(|()| done)
}

fn carry_out(member: &Member, journal: &mut Journal) -> Result<Outcome> {
    let founder = journal
        .members
        .iter()
        .find(|peer| peer.name == member.place.name)
        .cloned();
    let founder = founder.context("this node is no member")?;
    if journal.founded.is_none() {
        journal.founded = Some(found(member, journal)?);
        journal.write(member)?;
    }
    for peer in journal.outside(&founder.name) {
        member.say(&format!("{} joins", peer.name));
        regain_quorum(member)?;
        member.order::<()>(&peer, Order::Join(founder.clone()))?;
        journal.joined.insert(peer.name);
        journal.write(member)?;
    }
    if !journal.lost.is_empty() {
        regain_quorum(member)?;
    }
    let mut done = Outcome {
        steps: vec![format!(
            "the cluster is founded anew, and has the nodes {}",
            names(&journal.members)
        )],
        left: journal.founded.clone().unwrap_or_default(),
    };
    member.say("each node sees to its services and guests");
    for resumed in crew::each(&journal.members, CREW, |peer| {
        member.order(peer, Order::Resume)
    }) {
        done.add(resumed?);
    }
    for name in &journal.lost {
        done.add(member.order(&member.master()?, Order::Remove(name.clone()))?);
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

/// A join that was cut short, or a node that died after its own, has left a vote that is missing now.
fn regain_quorum(member: &Member) -> Result<()> {
    if member.quorum().is_none() {
        lone::expect_one(member.system.runner)?;
    }
    member
        .until("a quorum", SETTLE, || member.quorum())
        .map(drop)
}

/// Asks each member what it has. All must answer: a silent one may run guests, and would come back with the old cluster.
fn gather(member: &Member, journal: &Journal) -> Result<BTreeMap<String, Holdings>> {
    let Journal { members, lost, .. } = journal;
    if let Some(old) = members.iter().find(|peer| peer.keys.is_none()) {
        return Err(refused(format!(
            "{} has never told its ssh keys, without which it cannot be reached meanwhile: upgrade it",
            old.name
        )));
    }
    let mut all = BTreeMap::new();
    let answers = crew::each(members, CREW, |peer| {
        member.order::<Holdings>(peer, Order::Holdings)
    });
    for (peer, answer) in members.iter().zip(answers) {
        let holdings = answer.map_err(|error| {
            refused(format!(
                "{error:#}; if it is off for good, add `--without {}`",
                peer.name
            ))
        })?;
        if let Some(other) = holdings
            .rebuilder
            .as_ref()
            .filter(|other| **other != member.place.name && !lost.contains(*other))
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
    let view = View::read(member.root);
    let heard = view
        .iter()
        .flat_map(View::hosts)
        .map(|(card, _)| &card.name);
    let mut named = heard.chain(all.values().flat_map(|holdings| &holdings.members));
    if let Some(new) = named.find(|name| !all.contains_key(*name) && !lost.contains(*name)) {
        return Err(refused(format!(
            "this node does not have {new} as a member, and others do: run it on one of those"
        )));
    }
    Ok(all)
}

/// Takes the old cluster apart, founds the new one here, and returns what is left to a person.
fn found(member: &Member, journal: &Journal) -> Result<Vec<String>> {
    let root = member.root;
    let me = &member.place.name;
    member.say("each node sets its database aside");
    let dissolved = crew::each(&journal.members, CREW, |peer| {
        member.order(peer, Order::Dissolve(me.clone()))
    });
    dissolved.into_iter().collect::<Result<()>>()?;
    // Asked anew, because the old cluster has taken writes since the plan was shown.
    let all = gather(member, journal)?;
    let archive = save(member, &all)?;
    let Merged {
        files, mut doubts, ..
    } = merge::merge(&all).map_err(refused)?;
    member.say("this node founds the cluster");
    // Before it is a cluster, so that nobody ever sees one without its ledger and its guests.
    for (path, text) in &files {
        files::write_shared(&root.path(&format!("{MOUNT}/{path}")), files::encoded(text))?;
    }
    let said = pvecm(
        member.system.runner,
        &["create", &member.site.site.cluster_name],
        |call| call.limit(SETTLE),
    )?;
    member.until(&format!("the new cluster ({said})"), SETTLE, || {
        member.quorum()
    })?;
    disk::sync_membership(root)?;
    if !doubts.is_empty() {
        doubts.push(format!(
            "compare what each node had, which is in {archive} on {me}"
        ));
    }
    Ok(doubts)
}

/// Keeps each node's `/etc/pve` in a tar file that a person can read, and returns its path.
fn save(member: &Member, all: &BTreeMap<String, Holdings>) -> Result<String> {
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
        database::new_folder(member.root, "all-nodes")?
    );
    files::write(&member.root.path(&path), archive.into_inner()?, 0o600).map(|()| path)
}
