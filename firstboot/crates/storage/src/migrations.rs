//! Brings the storages and data disks that an earlier release has set up to today's form. The steps
//! of `cias run` call these, so that a dry run shows their changes.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_machine::data_disks::{data_name, has_generated_name};
use cias_platform::storage::{Properties, Storage, StorageApi};
use cias_site::DataFilesystem;

use crate::definitions::config::{
    AppliedStorages, GUEST_STORAGE, GUEST_STORAGE_CONTENT, GUEST_STORAGE_DIR, StorageAction,
    StoragePlan, is_same_value, merged_content,
};
use crate::disks::data_mount_points;
use crate::disks::driver::mount_type;
use crate::disks::fstab::Fstab;
use crate::disks::record::{DiskRecord, MountState};
use crate::moosefs::rival::configured_disks;

/// Gives the [`GUEST_STORAGE`] of releases up to 0.3.0 the thin images and the content types of a new
/// one. This happens once, so that the administrator can take them away again.
pub(crate) fn plan_image_defaults(
    api: &dyn StorageApi,
    found: &BTreeMap<String, Storage>,
    applied: &AppliedStorages,
    plan: &mut StoragePlan,
) {
    let has_defaults = !api.thin_image_properties().is_empty() || !api.extra_content().is_empty();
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
fn missing_image_defaults(api: &dyn StorageApi, storage: &Storage) -> Properties {
    let mut missing = api.thin_image_properties();
    missing.retain(|(name, _)| !storage.properties.contains_key(*name));

    let content = storage.properties.get("content");
    let has_all = |types: &str| is_same_value(content, &merged_content(content, None, types));
    let extra = api.extra_content().join(",");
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
