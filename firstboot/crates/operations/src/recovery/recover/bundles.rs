//! `cias bundle`: lists this node's recovery bundles, writes one to a file, or unpacks one.

use std::path::Path;

use anyhow::Result;
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_storage::moosefs::mount_point::MFS_MOUNT_POINT;
use cias_storage::moosefs::quorum;
use cias_storage::recovery::bundle::Bundle;
use cias_storage::recovery::hold::RECOVERING_MARKER;
use cias_storage::recovery::status;
use cias_storage::recovery::store::{self, FoundBundle};

use super::{participant, plan};
use crate::OperationReport;
use crate::common::local_node::{LocalNode, refused};

pub fn list(local_node: &LocalNode) -> Result<OperationReport> {
    let root = local_node.root;
    let mut steps = Vec::new();
    for (point, copy) in status::read(root)? {
        steps.push(match (copy.error, copy.written_at) {
            (Some(error), _) => format!("{point}: failed: {error}"),
            (None, Some(time)) => format!("{point}: written at {}", clock::format_time(time)),
            (None, None) => format!("{point}: the first bundle is being written"),
        });
    }

    if steps.is_empty() {
        let reason = if local_node.storage().has_ceph() {
            "with Ceph only the Master does, if backup.storage holds files"
        } else {
            "it has no data disk, or is not set up yet"
        };
        steps.push(format!("this node keeps no bundle: {reason}"));
    }
    if quorum::waits_for_data_disk(root) {
        steps.push("each change is on a data disk before it is confirmed".to_owned());
    }
    Ok(OperationReport {
        steps,
        follow_ups: status::problems(root)?,
    })
}

pub fn export(local_node: &LocalNode, file: &Path) -> Result<OperationReport> {
    let root = local_node.root;
    let file = std::path::absolute(file)?;
    let shown = file.to_string_lossy();
    if root.try_exists(RECOVERING_MARKER)? {
        return Err(refused(
            "the site is being recovered: finish `cias recover` first",
        ));
    }
    if file.starts_with(MFS_MOUNT_POINT) {
        return Err(refused(format!(
            "{shown} would be lost with the storage: name a file elsewhere"
        )));
    }
    // The file may be the only bundle of a lost cluster.
    if root.try_exists(&shown)? {
        return Err(refused(format!("{shown} exists: name a new file")));
    }

    let mut report = OperationReport::default();
    if local_node.proven_quorum().is_some() {
        participant::save_settings(local_node)?;
    } else {
        report
            .steps
            .push("/etc/pve has no quorum, so this node's last copy of it is used".to_owned());
    }
    store::export(root, &root.path(&shown))?;

    let FoundBundle {
        header, version, ..
    } = FoundBundle::read(root, &shown)?;
    report.steps.push(if header.has_metadata() {
        format!("{shown} has the settings, and version {version} of the metadata")
    } else {
        format!("{shown} has the settings")
    });
    report
        .follow_ups
        .push("copy it off this node; only the site's key opens its secrets".to_owned());
    Ok(report)
}

pub fn unpack(
    local_node: &LocalNode,
    file: &Path,
    directory: &Path,
    key_from: Option<&Path>,
) -> Result<OperationReport> {
    let root = local_node.root;
    let file = std::path::absolute(file)?.display().to_string();
    let directory = std::path::absolute(directory)?.display().to_string();
    if root.try_exists(&directory)? {
        return Err(refused(format!("{directory} exists: name a new directory")));
    }

    let bytes = store::read_bytes(root, &file)?;
    let bundle = Bundle::parse(&bytes)
        .map_err(|error| ErrorClass::BadInput.error(format!("{file}: {error:#}")))?;
    let keys = plan::site_keys(local_node, key_from)?;
    let Some(settings) = bundle.settings.open(&keys)? else {
        return Err(refused(format!(
            "{file} is of another site: name that site's file with --key-from"
        )));
    };
    settings.unpack(root, &directory)?;

    let time = clock::format_time(bundle.header.settings_at);
    let follow_up = if settings.has_secrets {
        "delete the directory when you are done, because it holds secrets"
    } else {
        "the secrets are missing because of `cias rotate`: name the site file of that time with --key-from"
    };
    Ok(OperationReport {
        steps: vec![format!("{directory} has the settings as of {time}")],
        follow_ups: vec![follow_up.to_owned()],
    })
}
