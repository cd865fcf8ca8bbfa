//! What each node does in a rebuild.

use std::time::Duration;

use anyhow::{Context, Result};

use super::merge::Holdings;
use crate::cluster::create::pvecm;
use crate::cluster::enrol::protocol::Welcome;
use crate::cluster::join::{ADD, trust};
use crate::cluster::peers::{self, Peer};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::{MOUNT, daemons, database, disk, members};
use crate::host::{files, mounts};
use crate::master::guests::processes;
use crate::operations::member::{Member, Outcome};
use crate::state::pause::REBUILDING;

/// What this node has: its `/etc/pve`, or else its last copy of that. Changes nothing.
pub fn holdings(member: &Member) -> Holdings {
    let root = member.root;
    let answers =
        mounts::answers(member.system, members::FILE, Duration::from_secs(10)) && !root.has(REBUILDING);
    // A file may go while the folder is read.
    let live =
        (0..3).filter(|_| answers).find_map(|_| Snapshot::take(root).ok()).filter(Snapshot::has_ledger);
    let has_files = |folder: &str| {
        let numbers =
            root.names(folder).into_iter().filter(|id| !root.names(&format!("{folder}/{id}")).is_empty());
        numbers.filter_map(|id| id.parse().ok()).collect::<Vec<u32>>()
    };
    Holdings {
        is_written_to: live.is_some() && members::is_writable(root),
        files: live.or_else(|| Snapshot::kept(root)).unwrap_or_default(),
        running: processes::running(root).into_keys().collect(),
        local: ["/var/lib/vz/images", "/var/lib/vz/private"].into_iter().flat_map(has_files).collect(),
        members: peers::all(root).into_iter().map(|peer| peer.name).collect(),
        rebuilder: root.attribute(REBUILDING),
    }
}

/// Has this node stand alone with an empty database, for the rebuild by `founder`.
pub fn dissolve(member: &Member, founder: &str) -> Result<()> {
    // If the founder dies, another node begins anew from these copies.
    holdings(member).files.keep(member.root)?;
    files::write(&member.root.path(REBUILDING), founder, 0o644)?;
    database::renew(member.system, "rebuild", None).map(drop)
}

/// Joins the new cluster, unless this node is in it.
pub fn join(member: &Member, founder: &Peer) -> Result<()> {
    let has_joined = || member.quorum().filter(|members| members.is_online(&founder.name));
    if has_joined().is_none() {
        if members::has_cluster(member.root)
            || member.root.has(daemons::AUTHKEY)
            || !member.root.has(&format!("{MOUNT}/local"))
        {
            dissolve(member, &founder.name)?;
        }
        let host_keys = founder.keys.clone().context("the founder's keys are not known")?.host;
        let cluster = member.site.site.cluster_name.clone();
        trust::know(
            member.system,
            &Welcome {
                master: founder.name.clone(),
                address: founder.address,
                host_keys,
                cluster,
                warning: None,
            },
        )?;
        let said =
            pvecm(member.system.runner, &["add", &founder.address.to_string()], |call| call.limit(ADD))?;
        member.until(&format!("the join ({said})"), daemons::SEEN, has_joined)?;
    }
    disk::sync_membership(member.root)
}

/// Has this node work as before, with its guests.
pub fn resume(member: &Member) -> Result<Outcome> {
    files::remove(&member.root.path(REBUILDING))?;
    member.members()?;
    daemons::restart(member.system, &database::READERS)?;
    // After a boot without a cluster this mounts MooseFS. It may fail for a guest that is yet to be restored.
    crate::master::bring_up::provision(member.system);
    let mut done = super::revive_guests(member)?;
    done.left.extend(member.converge().err().map(|error| format!("{}: {error:#}", member.place.name)));
    Ok(done)
}
