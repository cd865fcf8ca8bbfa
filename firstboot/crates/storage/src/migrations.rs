//! Brings the storages, backup jobs and data disks that an earlier release has set up to today's form.
//! The steps of `cias run` call these, so that a dry run shows their changes.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::system::Sysroot;
use cias_machine::data_disks::{data_name, has_generated_name};
use cias_platform::backup_jobs::{BackupJobs, JobOptions};
use cias_platform::storage::{NFS_TYPE, Properties, Storage, StorageApi};
use cias_site::DataFilesystem;
use cias_state::journal;

use crate::backup::jobs::{GUESTS_JOB, calendar_event, has_same_scope};
use crate::backup::schedule::{
    BackupStorages, Crontab, GatewayPresence, ScheduleSettings, wanted_lines,
};
use crate::definitions::config::{
    AppliedStorages, GUEST_STORAGE, GUEST_STORAGE_CONTENT, GUEST_STORAGE_DIR, LOCAL_BACKUP_STORAGE,
    StorageAction, StoragePlan, WantedStorage, fixed_mismatch, is_same_value, merged_content,
};
use crate::definitions::step::{DUMP_LINK, defined_storages, is_diskless};
use crate::disks::driver::mount_type;
use crate::disks::fstab::Fstab;
use crate::disks::record::{DiskRecord, MountState};
use crate::disks::{self, data_mount_points};
use crate::moosefs::rival::configured_disks;

/// The options that the crontab's lines of earlier releases may lack.
pub(crate) const LATER_OPTIONS: [&str; 2] = ["mailto", "maxfiles"];

/// The default of `backup.guests` up to 0.5.0, and since. An upgrade makes this change unasked.
const DEFAULT_SCHEDULES: [&str; 2] = ["0 2 * * 7", "0 4 * * 7"];

/// Whether the step that defines the storages has once run to its end, where every release
/// makes [`DUMP_LINK`]. The link alone proves nothing, because `MooseFS` may be older than
/// `/etc/pve`.
fn was_set_up(root: &Sysroot) -> Result<bool> {
    let found = defined_storages(root)?;
    let ours = BackupStorages::new(is_diskless(root)?);
    let has_storage = found.contains_key(ours.guests) || found.contains_key(ours.gateway);
    Ok(has_storage && root.try_exists(DUMP_LINK)?)
}

/// The storages that a release without a record has applied. A missing one counts as deleted only in
/// a cluster that [`was_set_up`], and never if it is a NAS, which may be new in the site file.
pub(crate) fn infer_applied_storages(
    root: &Sysroot,
    found: &BTreeMap<String, Storage>,
    wanted: &[WantedStorage],
    has_gateway: bool,
) -> Result<AppliedStorages> {
    let was_set_up = was_set_up(root)?;
    let is_applied = |wanted: &&WantedStorage| {
        let is_nas = wanted.kind == NFS_TYPE;
        match found.get(&wanted.id) {
            Some(storage) => (was_set_up || is_nas) && fixed_mismatch(storage, wanted).is_none(),
            None => was_set_up && !is_nas,
        }
    };
    Ok(AppliedStorages::new(
        wanted.iter().filter(is_applied),
        has_gateway,
    ))
}

/// The backup jobs that a release without a record has applied.
pub(crate) fn infer_applied_jobs(
    root: &Sysroot,
    table: &Crontab,
    settings: &ScheduleSettings,
) -> Result<BackupJobs> {
    let mut applied = applied_lines(table, settings);
    // The gateway VM's job may be missing only because the VM is new.
    if !applied.contains_key(GUESTS_JOB) && was_set_up(root)? {
        applied.extend(wanted_lines(settings).remove_entry(GUESTS_JOB));
    }
    Ok(applied)
}

/// What a release that kept no record has applied, as far as its lines show. They may lack the
/// [`LATER_OPTIONS`], and treat VM 100 as the gateway in every site.
pub(crate) fn applied_lines(table: &Crontab, settings: &ScheduleSettings) -> BackupJobs {
    let gateway = GATEWAY_VM_ID.to_string();
    let mut applied = BackupJobs::new();
    for (id, mut job) in wanted_lines(settings) {
        let mut local = job.clone();
        local.insert("storage".to_owned(), LOCAL_BACKUP_STORAGE.to_owned());
        let Some((_, found)) = table.find(&[&job, &local]) else {
            continue;
        };

        if has_same_scope(&found, &local) {
            job = local;
        }
        if found.get("exclude") == Some(&gateway) {
            job.insert("exclude".to_owned(), gateway.clone());
        }
        job.retain(|name, _| found.contains_key(name) || !LATER_OPTIONS.contains(&name.as_str()));
        applied.insert(id, job);
    }
    applied
}

/// Whether a site without a gateway has our line for all guests. A Master of release 0.1.0 has added
/// a second one to that, which leaves VM 100 out.
pub(crate) fn may_have_second_guests_line(table: &Crontab, settings: &ScheduleSettings) -> bool {
    let for_all = &wanted_lines(settings)[GUESTS_JOB];
    settings.gateway == GatewayPresence::None && table.jobs().any(|(_, job)| job == *for_all)
}

/// Whether the schedule goes from the first of the [`DEFAULT_SCHEDULES`] to the second.
pub(crate) fn is_new_default_schedule(applied: &JobOptions, wanted: &JobOptions) -> bool {
    let has_schedule = |job: &JobOptions, time: &str| {
        job.get("schedule")
            .is_some_and(|it| it == time || *it == calendar_event(time))
    };
    let [old, new] = DEFAULT_SCHEDULES;
    has_schedule(applied, old) && has_schedule(wanted, new)
}

/// The limit that releases up to 0.5.0 gave to the storage `id`, if it is one of ours.
pub(crate) fn released_limit(api: &StorageApi, id: &str) -> Option<String> {
    if id == BackupStorages::SHARED.gateway {
        Some(api.retention(5))
    } else if [BackupStorages::SHARED.guests, LOCAL_BACKUP_STORAGE].contains(&id) {
        Some(api.retention(1))
    } else {
        None
    }
}

/// Gives the [`GUEST_STORAGE`] of releases up to 0.3.0 the thin images and the content types of a new
/// one. This happens once, so that the administrator can take them away again.
pub(crate) fn plan_image_defaults(
    api: &StorageApi,
    found: &BTreeMap<String, Storage>,
    applied: &AppliedStorages,
    plan: &mut StoragePlan,
) {
    let has_defaults = !api.thin_image_properties().is_empty() || !api.extra_content.is_empty();
    if !has_defaults || !plan.applied.storages.contains_key(GUEST_STORAGE) {
        return;
    }

    plan.applied.has_image_defaults = true;
    if !applied.has_image_defaults
        && let Some(storage) = found.get(GUEST_STORAGE)
        && storage.directory() == Some(GUEST_STORAGE_DIR)
    {
        let missing = missing_image_defaults(api, storage);
        if !missing.is_empty() {
            plan.actions
                .push(StorageAction::Set(GUEST_STORAGE.to_owned(), missing));
        }
    }
}

/// A property that the administrator has set stays, and so does content that they have restricted.
fn missing_image_defaults(api: &StorageApi, storage: &Storage) -> Properties {
    let mut missing = api.thin_image_properties();
    missing.retain(|(name, _)| !storage.properties.contains_key(*name));

    let content = storage.properties.get("content");
    let has_all = |types: &str| is_same_value(content, &merged_content(content, None, types));
    let extra = api.extra_content.join(",");
    if has_all(GUEST_STORAGE_CONTENT) && !has_all(&extra) {
        missing.push(("content", merged_content(content, None, &extra)));
    }
    missing
}

/// The data disks whose line in `fstab` names the ext3 driver, as releases up to 0.3.0 wrote it.
pub(crate) fn disks_with_ext3_driver(root: &Sysroot, fstab: &Fstab) -> Result<Vec<String>> {
    unrecorded_with_type(root, fstab, DataFilesystem::Ext3)
}

/// Records which data disks have the ext4 driver in `fstab`, so that each gets it only once.
pub(crate) fn record_ext4_drivers(root: &Sysroot, fstab: &Fstab) -> Result<()> {
    let points = unrecorded_with_type(root, fstab, DataFilesystem::Ext4)?;
    if points.is_empty() {
        return Ok(());
    }
    DiskRecord::update(root, |record| record.given_to_ext4_driver.extend(points))
}

fn unrecorded_with_type(
    root: &Sysroot,
    fstab: &Fstab,
    fs_type: DataFilesystem,
) -> Result<Vec<String>> {
    if mount_type(root, DataFilesystem::Ext3) == DataFilesystem::Ext3 {
        return Ok(Vec::new());
    }

    let recorded = DiskRecord::read(root)?.given_to_ext4_driver;
    let mut points = data_mount_points(root)?;
    points.retain(|point| {
        let has_type = fstab
            .entry(point)
            .is_some_and(|it| it.fs_type == fs_type.name());
        has_type && !recorded.contains(point)
    });
    Ok(points)
}

/// Records the chunkserver's disks that only its configuration tells as data disks, such as those
/// that an earlier release has taken. That file lacks a disk while it is missing.
pub(crate) fn remember_configured_disks(root: &Sysroot) -> Result<()> {
    for point in configured_disks(root) {
        if data_name(&point).is_some() && !has_generated_name(&point) {
            DiskRecord::update(root, |record| {
                record.mounts.entry(point).or_insert(MountState::InUse);
            })?;
        }
    }
    Ok(())
}

/// Whether this server has got past the step for the data disks. Earlier releases did not record
/// that, but their journal or the chunkserver's configuration shows it.
pub(crate) fn has_passed_disk_step(root: &Sysroot) -> Result<bool> {
    if !configured_disks(root).is_empty() {
        return Ok(true);
    }
    let state = journal::read(root)?.unwrap_or_default();
    let provision = state.stage(journal::PROVISION_STAGE);
    let steps = provision.iter().flat_map(|stage| &stage.steps);
    // That step's own entry is not done while it works on a later disk.
    let mut from_there = steps.skip_while(|step| step.name != disks::STEP_NAME);
    Ok(from_there.any(|step| step.progress.is_done()))
}
