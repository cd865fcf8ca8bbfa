//! What each node does in a recovery.

use std::os::unix::fs::MetadataExt;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use cias_cluster::{database, site_file};
use cias_guests::gateway;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_state::role;
use cias_storage::disks;
use cias_storage::moosefs::data_disks::{DiskAccess, mounted_data_disks};
use cias_storage::moosefs::{creation, history, shutdown};
use cias_storage::recovery::hold::{KEEPS_CHUNKS_MARKER, RECOVERING_MARKER, STORAGE_HELD_MARKER};
use cias_storage::recovery::{bundle, chunks, store};

use super::lost_site;
use crate::OperationReport;
use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT, refused};
use crate::common::request::{DiskSurvey, NodeSurvey, RecoveryStep};
use crate::recovery::rebuild;

/// Below `MooseFS`'s directory: the metadata of a file system that the new cluster had created.
const REPLACED_METADATA_DIR: &str = "before-recovery";

/// Whether a disk with the id `on_disk` is known to belong to another file system.
pub(super) fn is_foreign(on_disk: u64, file_system: u64) -> bool {
    ![0, file_system].contains(&on_disk)
}

/// Changes nothing.
pub(crate) fn survey(local_node: &LocalNode) -> Result<NodeSurvey> {
    let root = local_node.root;
    let mut survey = NodeSurvey::default();
    if let Some(base) = history::newest_base_file(root) {
        survey.file_system = Some(bundle::file_system_id(&base.file)?);
    }

    let mut missing = disks::data_mount_points(root)?;
    for disk in mounted_data_disks(local_node.system)? {
        missing.retain(|point| *point != disk.mount_point);
        if let Err(error) = survey_disk(root, disk.mount_point, &mut survey) {
            survey.faults.push(format!("{error:#}"));
        }
    }
    survey.faults.extend(
        missing
            .iter()
            .map(|point| format!("{point} is not mounted")),
    );
    Ok(survey)
}

fn survey_disk(root: &Sysroot, point: String, survey: &mut NodeSurvey) -> Result<()> {
    for found in store::find(root, &point)? {
        match found {
            Ok(bundle) => survey.bundles.push(bundle),
            Err(error) => survey.faults.push(format!("{error:#}")),
        }
    }
    survey.disks.push(DiskSurvey {
        file_system: chunks::file_system_of(root, &point)?,
        chunks: chunks::list(root, &point)?.len(),
        point,
    });
    Ok(())
}

pub(crate) fn read_bundle(root: &Sysroot, path: &str) -> Result<String> {
    Ok(BASE64.encode(store::read_bytes(root, path)?))
}

pub(crate) fn execute(local_node: &LocalNode, step: RecoveryStep) -> Result<OperationReport> {
    let root = local_node.root;
    match step {
        RecoveryStep::Prepare(file_system) => prepare(local_node, file_system)?,
        RecoveryStep::TakeSettings(lost) => {
            let _lock = database::lock_journal(local_node.system)?;
            let site = lost_site::recovered(root, &lost)?;
            if !site.changed_keys.is_empty() {
                site_file::replace(root, &site.text)?;
            }
        }
        RecoveryStep::StartStorage => {
            files::remove(&root.path(STORAGE_HELD_MARKER))?;
            local_node.converge()?;
        }
        RecoveryStep::ResumeBundles => {
            save_settings(local_node)?;
            files::remove(&root.path(RECOVERING_MARKER))?;
        }
        RecoveryStep::StartGuests { restores, force } => {
            let mut recovery = rebuild::guests::recover(local_node, Some(&restores), "destroy it")?;
            ensure!(
                force || recovery.failed_restores.is_empty(),
                "{}: remove the cause, or go on with --force; until then no HA resource is defined",
                recovery.failed_restores.join("; ")
            );
            recovery.done.follow_ups.extend(recovery.failed_restores);
            return Ok(recovery.done);
        }
        RecoveryStep::PlanRelease => return plan_release(local_node),
        RecoveryStep::ReleaseChunks => {
            files::remove(&root.path(KEEPS_CHUNKS_MARKER))?;
            for point in writable_disks(local_node)? {
                files::remove_dir_all(&root.path(&chunks::kept_dir(&point)))?;
            }
        }
    }
    Ok(OperationReport::default())
}

/// Renews the copy of `/etc/pve` from which this node's bundles are made.
pub(super) fn save_settings(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    // A file may vanish while the directory is read, and the agent may be saving a copy too.
    local_node.wait_for("a copy of /etc/pve", SETTLE_TIMEOUT, || {
        local_node.proven_quorum()?;
        PmxcfsSnapshot::take(root).ok()?.save(root).ok()
    })?;
    durability::sync_pmxcfs(root)
}

/// Nothing can be deleted from the other disks.
fn writable_disks(local_node: &LocalNode) -> Result<Vec<String>> {
    let mut disks = mounted_data_disks(local_node.system)?;
    disks.retain(|disk| disk.access == DiskAccess::ReadWrite);
    Ok(disks.into_iter().map(|disk| disk.mount_point).collect())
}

/// Voters remember how far their metadata was, and would refuse or replace the recovered one.
pub(super) fn require_no_votes(root: &Sysroot) -> Result<()> {
    if role::is_voting(root) {
        return Err(refused(
            "this cluster has a working storage of its own: to recover another, install its nodes \
             again, and power the servers with the old data disks on first",
        ));
    }
    Ok(())
}

fn prepare(local_node: &LocalNode, file_system: u64) -> Result<()> {
    let root = local_node.root;
    // A `cias run` that is under way would not see the markers.
    let _lock = database::lock_journal(local_node.system)?;
    require_no_votes(root)?;
    for marker in [RECOVERING_MARKER, STORAGE_HELD_MARKER, KEEPS_CHUNKS_MARKER] {
        files::write(&root.path(marker), "", 0o644)?;
    }

    gateway::discard::set_aside(local_node.system)?;
    shutdown::stop_storage(local_node.system)?;
    shutdown::stop_metalogger(local_node.system)?;
    set_metadata_aside(root)?;

    for point in writable_disks(local_node)? {
        if is_foreign(chunks::file_system_of(root, &point)?, file_system) {
            chunks::set_aside(root, &point)?;
        }
        chunks::keep(root, &point)?;
    }
    Ok(())
}

fn set_metadata_aside(root: &Sysroot) -> Result<()> {
    let mut names = history::history_files(root)?;
    // With this file the chunkserver refuses any other file system.
    names.push("chunkserverid.mfs".to_owned());

    let aside = history::data_path(root, REPLACED_METADATA_DIR);
    for name in names {
        let path = history::data_path(root, &name);
        if path.try_exists()? {
            files::create_dir(&aside, 0o750)?;
            files::rename(&path, &aside.join(name))?;
        }
    }
    files::remove(&root.path(creation::CREATION_MARKER))
}

fn plan_release(local_node: &LocalNode) -> Result<OperationReport> {
    let root = local_node.root;
    let mut plan = OperationReport::default();
    for point in writable_disks(local_node)? {
        let directory = chunks::kept_dir(&point);
        if !root.try_exists(&directory)? {
            continue;
        }

        let mut count = 0;
        let mut bytes = 0;
        for name in root.try_list_dir(&directory)? {
            let file = root.path(&directory).join(&name).metadata()?;
            if name.starts_with("chunk_") && file.nlink() == 1 {
                count += 1;
                bytes += file.len();
            }
        }
        plan.steps.push(format!(
            "{}: {directory} is DELETED, with {count} chunks ({} MiB) that MooseFS has given up",
            local_node.identity.name,
            bytes.div_ceil(1 << 20)
        ));
    }
    Ok(plan)
}
