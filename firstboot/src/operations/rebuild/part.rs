//! What each node does in a rebuild.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};

use super::merge::Holdings;
use crate::cluster::create::pvecm;
use crate::cluster::enrol::protocol::Welcome;
use crate::cluster::join::{ADD, trust};
use crate::cluster::liveness::{self, NotLive};
use crate::cluster::members::{self, Members};
use crate::cluster::peers::{self, Peer};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::{MOUNT, daemons, database, disk};
use crate::host::system::Sysroot;
use crate::host::{files, mounts};
use crate::master::bring_up;
use crate::master::guests::processes;
use crate::operations::member::{Member, Outcome, SETTLE};
use crate::services::moosefs::steps::{Mounted, mounted};
use crate::state::pause::REBUILDING;

/// What this node had when a rebuild took it apart.
const HAD: &str = "/var/lib/cias/rebuild-holdings.json";

/// What this node has: its `/etc/pve`, or else its last copy of that. Changes nothing.
pub fn holdings(member: &Member) -> Holdings {
    let root = member.root;
    let obstacle = database::require_stoppable(root)
        .err()
        .map(|error| error.to_string());
    let rebuilder = root.attribute(REBUILDING);
    let running = running(root);
    if let Some(had) = rebuilder.as_ref().and_then(|_| root.json(HAD)) {
        return Holdings {
            running,
            rebuilder,
            obstacle,
            ..had
        };
    }
    let answers = mounts::answers(member.system, members::FILE, Duration::from_secs(20));
    // A file may go while the folder is read.
    let live = (0..3)
        .filter(|_| answers)
        .find_map(|_| Snapshot::take(root).ok())
        .filter(Snapshot::has_ledger);
    let has_files = |folder: &str| {
        let numbers = root
            .names(folder)
            .into_iter()
            .filter(|id| !root.names(&format!("{folder}/{id}")).is_empty());
        numbers
            .filter_map(|id| id.parse().ok())
            .collect::<Vec<u32>>()
    };
    let proof = match live {
        Some(_) => liveness::prove_without_hanging(member.system, liveness::MEMBERSHIP_CHANGE),
        None => Err(NotLive::ReadOnly),
    };
    let is_frozen = matches!(proof, Err(NotLive::Frozen(_) | NotLive::Hangs));
    Holdings {
        is_written_to: proof.is_ok(),
        frozen_with: is_frozen.then(|| {
            Members::read(root)
                .ok()
                .flatten()
                .unwrap_or_default()
                .online()
        }),
        files: live.or_else(|| Snapshot::kept(root)).unwrap_or_default(),
        running,
        local: ["/var/lib/vz/images", "/var/lib/vz/private"]
            .into_iter()
            .flat_map(has_files)
            .collect(),
        members: peers::all(root).into_iter().map(|peer| peer.name).collect(),
        rebuilder,
        obstacle,
    }
}

/// The guests that run here, found without `/etc/pve`. The kernel lists its containers, and the host as number 0.
fn running(root: &Sysroot) -> BTreeSet<u32> {
    let list = root.attribute("/proc/vz/veinfo").unwrap_or_default();
    let containers = list
        .lines()
        .filter_map(|line| line.split_whitespace().next()?.parse().ok());
    containers
        .filter(|id| *id != 0)
        .chain(processes::running(root).into_keys())
        .collect()
}

/// Has this node stand alone with an empty database, for the rebuild by `founder`.
pub fn dissolve(member: &Member, founder: &str) -> Result<()> {
    // The new cluster is made of this, also if another node has to begin anew.
    files::write_if_changed(
        &member.root.path(HAD),
        serde_json::to_vec(&holdings(member))?,
        0o600,
    )?;
    files::write(&member.root.path(REBUILDING), founder, 0o644)?;
    database::renew(member.system, "rebuild", None).map(drop)
}

/// Joins the new cluster, unless this node is in it.
pub fn join(member: &Member, founder: &Peer) -> Result<()> {
    let has_joined = || {
        member
            .quorum()
            .filter(|members| members.is_online(&founder.name))
    };
    if has_joined().is_none() {
        if members::has_cluster(member.root)
            || member.root.has(daemons::AUTHKEY)
            || !member.root.has(&format!("{MOUNT}/local"))
        {
            dissolve(member, &founder.name)?;
        }
        let host_keys = founder
            .keys
            .clone()
            .context("the founder's keys are not known")?
            .host;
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
        let said = pvecm(
            member.system.runner,
            &["add", &founder.address.to_string()],
            |call| call.limit(ADD),
        )?;
        member.until(&format!("the join ({said})"), daemons::SEEN, has_joined)?;
    }
    disk::sync_membership(member.root)
}

/// Has this node work as before, with its guests.
pub fn resume(member: &Member) -> Result<Outcome> {
    files::remove(&member.root.path(REBUILDING))?;
    files::remove(&member.root.path(HAD))?;
    member.until("a quorum", SETTLE, || member.members().ok())?;
    daemons::restart(member.system, &database::READERS)?;
    // After a boot without a cluster this mounts MooseFS. It may fail for a guest that is yet to be restored.
    if mounted(member.root) != Mounted::MooseFs {
        bring_up::provision(member.system);
    }
    let mut done = super::guests::revive(member)?;
    done.left.extend(
        member
            .converge()
            .err()
            .map(|error| format!("{}: {error:#}", member.place.name)),
    );
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn running_containers_count_and_their_host_does_not() {
        let tree = Tree::from_text(
            "/proc/vz/veinfo = 110     0    12     10.1.1.1\n         0     0   140\n",
        );
        assert_eq!(running(&tree.root()), [110].into());
    }
}
