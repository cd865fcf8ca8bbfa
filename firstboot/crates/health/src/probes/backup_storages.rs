//! Whether the storages of the backup jobs can be reached, before a backup is missed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::mounts;
use cias_host::system::System;
use cias_platform::backup_server::PBS_TYPE;
use cias_platform::guests::config;
use cias_platform::guests::list::GuestList;
use cias_platform::guests::volume::VolumeLocation;
use cias_platform::storage::{self, MOOSEFS_MOUNT_POINT, Storage};
use cias_storage::backup::stop_mode::{covers, enabled_jobs};

use super::{Outcome, ProbedNode, guest_storages, warning};

const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The Master checks the storages that all nodes share, so that a dead NAS is one problem.
pub(super) fn check_common(system: &System, node: &ProbedNode) -> Result<Outcome> {
    check(system, node, true)
}

/// Each node checks the other storages to which its own guests are backed up.
pub(super) fn check_own(system: &System, node: &ProbedNode) -> Result<Outcome> {
    check(system, node, false)
}

fn check(system: &System, node: &ProbedNode, wants_common: bool) -> Result<Outcome> {
    let root = &system.root;
    let me = &node.identity.name;
    let storages = config::read_storages(root)?;
    let mut guests = GuestList::read(root)?.ids;
    guests.retain(|_, guest| wants_common || guest.node == *me);

    let mut names = BTreeSet::new();
    for (_, mut job) in enabled_jobs(root)? {
        if guests.iter().any(|(id, it)| covers(&job, &it.node, *id)) {
            names.extend(job.remove("storage"));
        }
    }
    // The storage `local` exists even if it is not defined.
    names
        .retain(|name| name != "local" && storages.get(name).is_none_or(is_common) == wants_common);

    let mut problems = Vec::new();
    for name in &names {
        if let Err(error) = reach(system, me, name, storages.get(name)) {
            let message = format!(
                "the backup storage {name} is unreachable: {error:#}; repair it, or change the backup job"
            );
            problems.push(
                warning(format!("backup-storage:{name}"), message)
                    .with_command(storage::mount_all().line()),
            );
        }
    }
    Ok((!names.is_empty()).then_some(problems))
}

pub(super) fn is_common(storage: &Storage) -> bool {
    VolumeLocation::of(storage) != VolumeLocation::Local
        && !storage.properties.contains_key("nodes")
}

fn reach(system: &System, me: &str, name: &str, storage: Option<&Storage>) -> Result<()> {
    let storage = storage.context("it is not defined")?;
    ensure!(storage.is_usable_on(me), "it is disabled on {me}");

    if storage.kind == PBS_TYPE
        && let Some(why) = guest_storages::why_inactive(system, me, name)?
    {
        bail!("its server does not answer, or refuses the login ({why})");
    }
    // MooseFS has its own probes.
    let is_outside = |directory: &&str| !Path::new(directory).starts_with(MOOSEFS_MOUNT_POINT);
    let Some(directory) = storage.directory().filter(is_outside) else {
        return Ok(());
    };
    if let Some(point) = mount_point(storage) {
        let mounts = mounts::all(&system.root);
        let mount = mounts
            .iter()
            .rfind(|it| Path::new(&it.point) == Path::new(point));
        let mount = mount.with_context(|| format!("nothing is mounted at {point}"))?;
        ensure!(!mount.is_read_only, "{point} is read-only");
    }
    ensure!(
        mounts::is_responsive(system, directory, MOUNT_TIMEOUT),
        "{directory} is missing or hangs"
    );
    Ok(())
}

/// Where the storage needs a mount, if it does.
fn mount_point(storage: &Storage) -> Option<&str> {
    if ["cephfs", "cifs", "glusterfs", "nfs"].contains(&storage.kind.as_str()) {
        return storage.directory();
    }
    match storage.property("is_mountpoint")? {
        "0" | "no" | "off" | "false" => None,
        point if point.starts_with('/') => Some(point),
        _ => storage.directory(),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;

    use super::super::example_node;
    use super::*;

    #[test]
    fn a_jobs_storage_is_reported_by_the_master_or_by_its_node() {
        for (storage, status, of_site, of_node) in [
            ("nfs: far; path /mnt/up", "", "", ""),
            ("nfs: far; path /mnt/down", "", "nothing is mounted", ""),
            ("nfs: far; path /mnt/up; disable", "", "disabled", ""),
            ("nfs: far; path /mnt/up; nodes b", "", "", "disabled on a"),
            ("nfs: unused; path /mnt/down", "", "not defined", ""),
            (
                "dir: far; path /mnt/down; is_mountpoint 1",
                "",
                "",
                "nothing is mounted",
            ),
            (
                "dir: far; path /mnt/up/x; is_mountpoint /mnt/up",
                "",
                "",
                "",
            ),
            ("pbs: far", "active", "", ""),
            ("pbs: far", "inactive", "does not answer", ""),
        ] {
            let files = format!(
                "/etc/pve/local -> nodes/a\n/run/cias/\n/etc/pve/storage.cfg = {storage}\n\
                 /etc/pve/jobs.cfg = vzdump: night; all 1; storage far\n\
                 /etc/pve/.vmlist = {{\"ids\":{{\"101\":{{\"node\":\"a\",\"type\":\"qemu\"}}}}}}\n\
                 /proc/mounts = nas:/x /mnt/up nfs rw 0 0\n"
            );
            let tree = Tree::from_text(&files.replace("; ", "\\n\\t"));
            let fake = Pve9Fake::default()
                .prints("pvesm status", &format!("far pbs {status} 0 0 0 0.00%"));

            for (wants_common, wanted) in [(true, of_site), (false, of_node)] {
                let found = check(&fake.on(tree.root()), &example_node(), wants_common).unwrap();
                let text: String = found.into_iter().flatten().map(|it| it.message).collect();
                assert!(
                    text.contains(wanted) && text.is_empty() == wanted.is_empty(),
                    "{storage}: {text}"
                );
            }
        }
    }
}
