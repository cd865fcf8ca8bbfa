//! What founding and joining have in common: the services that a cluster is made of, and what follows once it
//! is there.

use std::time::Duration;

use anyhow::Result;

use super::members::{self, Members};
use super::membership::{self, Seen, Stand};
use super::{cman, credentials, disk, enrol, keys, last_cluster, liveness, torn};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::wait::await_until;

/// How long the cluster may take to be seen once its services were started.
pub const SEEN: Duration = Duration::from_mins(1);

/// How long a node that was in a cluster, or half in it, waits for quorum: the others may just be starting.
pub const QUORUM: Duration = Duration::from_secs(90);

/// How long the cluster's file system may take to be mounted.
const MOUNT: Duration = Duration::from_secs(30);

/// How long a service may take; cman waits at most 105 s itself (docs/facts.md 16).
const SERVICE: Duration = Duration::from_mins(3);

/// The key of the cluster's messages.
pub const AUTHKEY: &str = "/var/lib/pve-cluster/corosync.authkey";

/// The way out for a cluster without quorum.
pub const NO_QUORUM: &str = "switch on more of its nodes, and `pvecm status` here counts them";

/// The state of this node's membership in the cluster `name`. Fails if a person must decide, or if something
/// must be waited for. Starts the cluster's file system if it is not there.
pub fn stand(system: &System, name: &str) -> Result<Stand> {
    let mut found = membership::stand(&Seen::look(&system.root), name);
    if found == Stand::Unmounted {
        service(system, &["pve-cluster", "start"])?;
        await_mount(system)?;
        found = membership::stand(&Seen::look(&system.root), name);
    }
    if found == Stand::Torn {
        torn::mend(system)?;
        found = membership::stand(&Seen::look(&system.root), name);
    }
    if found == Stand::Alone {
        // A rollback may have been cut off before it restored them.
        if keys::are_kept(&system.root) {
            keys::restore(&system.root)?;
            disk::sync(&system.root)?;
            keys::forget(&system.root)?;
        }
    }
    match &found {
        Stand::Foreign(_) | Stand::Left(_) => Err(refuse(&found, name)),
        _ => Ok(found),
    }
}

/// The sentence for a node that a person must look at.
pub fn refuse(stand: &Stand, name: &str) -> anyhow::Error {
    Class::Refused.error(match stand {
        Stand::Foreign(other) => format!(
            "/etc/pve/cluster.conf: found the cluster {other:?}, wanted {name:?} (site.cluster_name) or none: a node is in one cluster; correct the \
             site file, or install this node anew"
        ),
        _ => format!(
            "{}: this node was a member of a cluster and is in none now, wanted {name:?}: if it was taken out of it for good and is to come \
             back, remove that file and start `cias run`",
            last_cluster::FILE
        ),
    })
}

/// Waits until the cluster's file system is there.
pub fn await_mount(system: &System) -> Result<()> {
    let there = await_until(system.runner, MOUNT, || {
        membership::is_there(&system.root).then_some(())
    })?;
    there.ok_or_else(|| {
        Class::TryLater.error(
            "the cluster's file system is not mounted at /etc/pve: `service pve-cluster status` and /var/log/syslog tell why",
        )
    })
}

/// Calls a service's script and returns its complaint, if any. Whether it worked is checked elsewhere.
pub fn service(system: &System, words: &[&str]) -> Result<String> {
    let call = Command::new("service")
        .args(words.iter().copied())
        .limit(SERVICE);
    Ok(system.runner.output(&call)?.failure())
}

/// Restarts those of the services that are installed. A failure is only logged, since they can be started by
/// hand.
pub fn restart(system: &System, services: &[&str]) -> Result<()> {
    let is_there = |service: &&&str| system.root.has(&format!("/etc/init.d/{service}"));
    for name in services.iter().filter(is_there) {
        let complaint = service(system, &[name, "restart"])?;
        if !complaint.is_empty() {
            system
                .log
                .note(&format!("warning: {name} was not restarted: {complaint}"));
        }
    }
    Ok(())
}

/// Waits until this node and `others` are seen in the cluster `name`, with quorum.
pub fn await_members(
    system: &System,
    name: &str,
    others: &[&str],
    limit: Duration,
) -> Result<bool> {
    let look = || {
        let members = Members::read(&system.root).ok().flatten()?;
        let are_shown =
            members.is_quorate_in(name) && others.iter().all(|other| members.is_online(other));
        (are_shown && members::is_writable(&system.root)).then_some(())
    };
    Ok(await_until(system.runner, limit, look)?.is_some())
}

/// For a member without quorum: starts cman if it does not run, and waits. A member never leaves its cluster
/// by itself.
pub fn await_quorum(system: &System, name: &str) -> Result<()> {
    if cman::has_ended(&system.root) {
        // Only the doctor can tell whether the nodes still have one history, so the restart is left to those who ask it.
        return Err(Class::TryLater.error(
            "cman has ended: the agent starts it again if that is safe, and `cias doctor` tells what stands in the way",
        ));
    }

    // If cman runs already, this starts what it left out while there was no quorum (docs/facts.md 16).
    service(system, &["cman", "start"])?;
    if await_members(system, name, &[], QUORUM)? {
        return Ok(());
    }

    liveness::refuse_false_quorum(&system.root)?;
    Err(Class::TryLater.error(format!("the cluster {name} has no quorum: {NO_QUORUM}")))
}

/// The steps after this node has become a member. After a power cut they are repeated, since [`Stand::Done`]
/// is reached only at their end.
pub fn conclude(system: &System, name: &str) -> Result<()> {
    liveness::poll(&system.root)?;
    keys::restore(&system.root)?;
    credentials::complete(system)?;
    // From here on this node relies on the cluster to remember it.
    disk::sync_membership(&system.root)?;
    last_cluster::remember(&system.root, name)?;
    enrol::forget_join_key(system)?;
    keys::forget(&system.root)
}
