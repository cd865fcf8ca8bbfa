//! Checks that a migration overwrites nothing. `qm migrate` and `pvectl migrate` copy over whatever
//! has the same path on the target, which may be the only copy of a guest's newest data.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::remote;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::volume::{LOCAL_STORAGE_PATH, VolumeLocation, VolumeRole};
use cias_platform::storage::Storage;
use cias_platform::storage_status;

use crate::{GuestMove, restore};

/// Prints which of the paths on standard input exist. It needs only a shell, so the target may run
/// any version of this program.
const LIST_EXISTING_SCRIPT: &str = r#"while IFS= read -r p; do if [ -e "$p" ] || [ -L "$p" ]; then printf 'exists %s\n' "$p"; fi; done; echo checked"#;

/// The extensions of the files that Proxmox VE takes for disk images.
const IMAGE_EXTENSIONS: [&str; 3] = [".raw", ".qcow2", ".vmdk"];

/// Refuses if a migration from this node would overwrite something on its `target`.
pub(crate) fn check(system: &System, planned: &GuestMove, target: &ClusterPeer) -> Result<()> {
    refuse_during_restore(system, planned.id, &target.name)?;
    refuse_inactive_storage(&system.root, &planned.old_config(), &target.name)?;
    let copied = copied_paths(&system.root, planned)?;
    if copied.is_empty() {
        return Ok(());
    }
    refuse_existing(system, planned.id, &copied, target)
}

/// Like [`check`], for a target of which only the name is known.
pub(crate) fn check_by_name(system: &System, planned: &GuestMove) -> Result<()> {
    let GuestMove { id, to, .. } = planned;
    refuse_during_restore(system, *id, to)?;
    let copied = copied_paths(&system.root, planned)?;
    if copied.is_empty() {
        return Ok(());
    }
    refuse_existing(system, *id, &copied, &peers::find(&system.root, to)?)
}

/// A cancelled restore runs to its end, and would then replace the configuration of a guest that
/// has arrived meanwhile.
fn refuse_during_restore(system: &System, id: u32, target: &str) -> Result<()> {
    match restore::unfinished_configurations(system, target, id)?.first() {
        None => Ok(()),
        Some(file) => Err(ErrorClass::Refused.error(format!(
            "{target} is restoring guest {id}: wait for the end, or remove {file} if no qmrestore runs there"
        ))),
    }
}

/// Refuses if the target's pvestatd reports on storages, but not on one of the guest's disks.
fn refuse_inactive_storage(root: &Sysroot, config_file: &str, target: &str) -> Result<()> {
    let active = storage_status::reported(root, target, None);
    let guest = GuestConfig::read(root, config_file)?;
    let disks = guest.volumes_with_role(VolumeRole::Disk);
    let mut storages = disks.filter_map(|disk| disk.storage.as_ref());
    match storages.find(|name| !active.is_empty() && !active.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(ErrorClass::Refused.error(format!(
            "its storage {name} is not active on {target}: `pvesm status` there says why"
        ))),
    }
}

/// Everything that the migration copies. For a VM that includes each local image with its id,
/// attached or not.
fn copied_paths(root: &Sysroot, planned: &GuestMove) -> Result<BTreeSet<String>> {
    let guest = GuestConfig::read(root, &planned.old_config())?;
    let disks = guest
        .all_volumes()
        .filter(|volume| volume.is_local() && volume.role != VolumeRole::Cd);
    let mut paths: BTreeSet<String> = disks.filter_map(|disk| disk.path.clone()).collect();

    if planned.kind == GuestKind::Vm {
        let storages = config::read_storages(root)?;
        let local = storages
            .values()
            .filter(|storage| VolumeLocation::of(storage) == VolumeLocation::Local);
        let directories = local.filter_map(Storage::directory);
        for directory in directories.chain([LOCAL_STORAGE_PATH]) {
            let images = format!("{directory}/images/{}", planned.id);
            for name in root.try_list_dir(&images)? {
                if IMAGE_EXTENSIONS
                    .iter()
                    .any(|extension| name.ends_with(extension))
                {
                    paths.insert(format!("{images}/{name}"));
                }
            }
        }
    }
    Ok(paths)
}

fn refuse_existing(
    system: &System,
    id: u32,
    paths: &BTreeSet<String>,
    target: &ClusterPeer,
) -> Result<()> {
    let name = &target.name;
    let mut input = String::new();
    for path in paths {
        input.push_str(path);
        input.push('\n');
    }

    let list = remote::ssh_command(system, target)?
        .arg(LIST_EXISTING_SCRIPT)
        .stdin(input)
        .timeout(Duration::from_mins(1));
    let output = system
        .runner
        .run(&list)
        .with_context(|| format!("looking for files of guest {id} on {name}"))?;
    ensure!(
        output.stdout.lines().any(|line| line == "checked"),
        "{name} has not said which files of guest {id} it has"
    );

    let existing: Vec<&str> = output
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("exists "))
        .collect();
    if existing.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "the migration would overwrite {} on {name}: see what is in there, and rename or delete it",
        existing.join(" and ")
    )))
}
