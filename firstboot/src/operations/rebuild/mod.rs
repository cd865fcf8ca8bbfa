//! `cias rebuild`: founds the cluster of Proxmox VE anew on this node, from the freshest files that any member has.
//! `MooseFS` and the guard are not touched, and guests run on.

mod merge;
pub(super) mod part;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use self::merge::{Holdings, Merged};
use super::evacuate::Arrival;
use super::member::{Manner, Member, Outcome, SETTLE, refused};
use super::order::Order;
use crate::cluster::create::pvecm;
use crate::cluster::peers::{self, Peer};
use crate::cluster::{MOUNT, database, disk, lone};
use crate::host::{crew, files, mounts};
use crate::master::guard::view::View;
use crate::master::guests::config::{self, Config};
use crate::notify::event;
use crate::services::guests::own::{self, Kind};
use crate::services::moosefs::steps::{Mounted, mounted};

/// The rebuild that is under way.
const JOURNAL: &str = "/var/lib/cias/rebuild.json";

#[derive(Serialize, Deserialize)]
struct Journal {
    /// The members of the new cluster.
    members: Vec<Peer>,
    /// Those that are off for good.
    lost: BTreeSet<String>,
    merged: Merged,
    /// The steps that are done.
    done: BTreeSet<String>,
}

impl Journal {
    fn write(&self, member: &Member) -> Result<()> {
        files::write(&member.root.path(JOURNAL), serde_json::to_vec(self)?, 0o600)
    }

    /// Does a step unless it is done.
    fn once(&mut self, member: &Member, step: String, work: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        if self.done.contains(&step) {
            return Ok(());
        }
        member.say(&step);
        work(self).context("the rebuild is not complete, and `cias rebuild` here goes on")?;
        self.done.insert(step);
        self.write(member)
    }

    fn plan(&self, founder: &str) -> Outcome {
        let mut plan = Outcome::of([format!("each node keeps its database below {}", database::SAVED)]);
        plan.steps.push(format!(
            "{founder} founds the cluster with the files of {}",
            self.merged.sources.join(", ")
        ));
        plan.steps.extend(
            self.members
                .iter()
                .filter(|peer| peer.name != founder)
                .map(|peer| format!("{} joins", peer.name)),
        );
        plan.steps.extend(
            self.merged
                .files
                .keys()
                .filter_map(|path| merge::guest(path))
                .map(|(node, _, id)| format!("guest {id} belongs to {node}")),
        );
        plan.steps.extend(
            self.lost
                .iter()
                .map(|name| format!("{name} MUST BE OFF: it is removed, and its guests go to the others")),
        );
        plan.left.clone_from(&self.merged.doubts);
        plan
    }
}

/// Rebuilds, or goes on with that. The nodes `without` are off for good.
pub fn run(member: &Member, without: &[String], manner: Manner) -> Result<Outcome> {
    let (root, me, _lock) = (member.root, &member.place.name, member.lock()?);
    let begun: Option<Journal> = root.json(JOURNAL);
    let is_known = |typed: &&String| begun.as_ref().is_some_and(|journal| journal.lost.contains(*typed));
    let lost = without
        .iter()
        .filter(|typed| !is_known(typed))
        .map(|typed| Ok(peers::find(root, typed)?.name))
        .collect::<Result<BTreeSet<_>>>()?;
    for name in &lost {
        if member.view()?.hears(name) {
            return Err(refused(format!("--without names {name}, which is heard: switch it off first")));
        }
    }
    let (mut journal, holdings) = match begun {
        Some(journal) => (journal, BTreeMap::new()),
        None => gather(member, &lost)?,
    };
    journal.members.retain(|peer| !lost.contains(&peer.name));
    journal.lost.extend(lost);
    let plan = journal.plan(me);
    if !member.may_begin(manner, &plan, &member.site.site.cluster_name)? {
        return Ok(plan);
    }
    save(member, &holdings)?;
    journal.write(member)?;
    form(member, &mut journal)?;
    let mut done = Outcome {
        steps: vec![format!("the cluster is founded anew, with {} nodes", journal.members.len())],
        left: plan.left,
    };
    for peer in &journal.members {
        done.add(member.order(peer, Order::Resume)?);
    }
    for name in &journal.lost {
        done.add(member.order(&member.master()?, Order::Remove(name.clone()))?);
    }
    let way_out = format!("check the guests; {} on each node has what was there before", database::SAVED);
    member.tell(event::Kind::Rebuilt, "the cluster was rebuilt", &way_out, &done.lines());
    files::remove(&root.path(JOURNAL)).map(|()| done)
}

/// Asks each member what it has. All must answer: a silent one may run guests, and would come back with the old cluster.
fn gather(member: &Member, lost: &BTreeSet<String>) -> Result<(Journal, BTreeMap<String, Holdings>)> {
    let members: Vec<Peer> =
        peers::all(member.root).into_iter().filter(|peer| !lost.contains(&peer.name)).collect();
    if let Some(old) = members.iter().find(|peer| peer.keys.is_none()) {
        return Err(refused(format!(
            "{} has never told its ssh keys, without which it cannot be reached meanwhile: upgrade it",
            old.name
        )));
    }
    let mut all = BTreeMap::new();
    for (peer, answer) in
        members.iter().zip(crew::each(&members, 16, |peer| member.order::<Holdings>(peer, Order::Holdings)))
    {
        let holdings = answer.map_err(|error| {
            refused(format!("{error:#}; if it is off for good, add `--without {}`", peer.name))
        })?;
        if let Some(other) =
            holdings.rebuilder.as_ref().filter(|other| **other != member.place.name && !lost.contains(*other))
        {
            return Err(refused(format!("{other} has begun a rebuild: `cias rebuild` there goes on")));
        }
        all.insert(peer.name.clone(), holdings);
    }
    let view = View::read(member.root);
    let heard = view.iter().flat_map(View::hosts).map(|(card, _)| &card.name);
    if let Some(new) = heard
        .chain(all.values().flat_map(|holdings| &holdings.members))
        .find(|name| !all.contains_key(*name) && !lost.contains(*name))
    {
        return Err(refused(format!(
            "this node does not have {new} as a member, and others do: run it on one of those"
        )));
    }
    Ok((
        Journal {
            members,
            lost: lost.clone(),
            merged: merge::merge(&all).map_err(refused)?,
            done: BTreeSet::new(),
        },
        all,
    ))
}

/// Keeps each node's `/etc/pve` as a tar file that a person can read.
fn save(member: &Member, all: &BTreeMap<String, Holdings>) -> Result<()> {
    if all.is_empty() {
        return Ok(());
    }
    let mut archive = tar::Builder::new(Vec::new());
    for (name, holdings) in all {
        for (path, file) in &holdings.files.0 {
            let (bytes, mut header) = (files::encoded(&file.text), tar::Header::new_gnu());
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(file.time.unsigned_abs());
            archive.append_data(&mut header, format!("{name}/{path}"), &bytes[..])?;
        }
    }
    let folder = database::new_folder(member.root, "all-nodes")?;
    files::write(&member.root.path(&format!("{folder}/etc-pve.tar")), archive.into_inner()?, 0o600)
}

fn form(member: &Member, journal: &mut Journal) -> Result<()> {
    let (founder, others): (Vec<Peer>, Vec<Peer>) =
        journal.members.iter().cloned().partition(|peer| peer.name == member.place.name);
    let founder = founder.first().context("this node is no member")?;
    let dissolve = |peer| member.order::<()>(peer, Order::Dissolve(founder.name.clone()));
    for peer in &others {
        journal.once(member, format!("{} sets its database aside", peer.name), |_| dissolve(peer))?;
    }
    journal.once(member, "this node founds the cluster".to_owned(), |journal| {
        dissolve(founder)?;
        // Before it is a cluster, so that nobody ever sees one without its ledger and its guests.
        for (path, text) in &journal.merged.files {
            files::write_shared(&member.root.path(&format!("{MOUNT}/{path}")), files::encoded(text))?;
        }
        let said = pvecm(member.system.runner, &["create", &member.site.site.cluster_name], |call| {
            call.limit(SETTLE)
        })?;
        member.until(&format!("the new cluster ({said})"), SETTLE, || member.quorum())?;
        disk::sync_membership(member.root)
    })?;
    for peer in &others {
        journal.once(member, format!("{} joins", peer.name), |_| {
            // A join that was cut short may have left a vote that is missing now.
            if member.quorum().is_none() {
                lone::expect_one(member.system.runner)?;
            }
            member.order(peer, Order::Join(founder.clone()))
        })?;
    }
    Ok(())
}

/// Restores those of this node's guests whose disks are gone, and starts those that start at boot.
fn revive_guests(member: &Member) -> Result<Outcome> {
    let (root, me, mut done) = (member.root, &member.place.name, Outcome::default());
    // The disks on a storage that is not mounted are not gone.
    let is_gone = |file: &String| {
        let is_reached = !file.starts_with("/mnt/")
            || mounts::all(root).iter().any(|mount| {
                mount.point.starts_with("/mnt/") && file.starts_with(&format!("{}/", mount.point))
            });
        is_reached && root.path(file).try_exists().is_ok_and(|exists| !exists)
    };
    for file in root.names(&format!("{MOUNT}/nodes/{me}/qemu-server")) {
        // The restore of an earlier try was cut short.
        if let Some(id) = file
            .strip_suffix(".conf.gone")
            .and_then(|id| id.parse().ok())
            .filter(|id| config::owner(root, *id).is_none())
        {
            files::rename(
                &root.path(&format!("{}.gone", config::file(me, id))),
                &root.path(&config::file(me, id)),
            )?;
        }
    }
    for own::Guest { id, kind, starts_at_boot, is_on_moosefs, .. } in own::all(root)? {
        if own::running(member.system, kind)?.contains(&id)
            || is_on_moosefs && mounted(root) != Mounted::MooseFs
        {
            continue;
        }
        let (file, mut archive) = (kind.file(me, id), None);
        if Config::read(root, &file)?.files.iter().any(is_gone) {
            let Some(found) = config::archive(root, id).filter(|_| kind == Kind::Machine) else {
                done.left
                    .push(format!("a disk of guest {id} on {me} is gone, and no archive of it was found"));
                continue;
            };
            files::rename(&root.path(&file), &root.path(&format!("{file}.gone")))?;
            archive = Some(found);
        }
        let arrival = Arrival { id, kind, archive, starts: starts_at_boot };
        match (super::evacuate::receive(member, &arrival), arrival.archive) {
            (Err(error), _) => done.left.push(format!("guest {id} on {me}: {error:#}")),
            (Ok(()), Some(archive)) => {
                done.steps.push(format!("guest {id} is on {me}, RESTORED from {archive}"))
            }
            (Ok(()), None) => done.steps.extend(starts_at_boot.then(|| format!("guest {id} runs on {me}"))),
        }
    }
    Ok(done)
}
