//! The chunks on a data disk during a recovery. Each gets a second name, a hard link, so that its
//! file survives if `MooseFS` deletes it as unknown, outdated or surplus.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{clock, files, hex};

use super::store::{RECOVERY_DIR, read_bytes};

/// Where a chunkserver records which file system a disk belongs to.
pub(crate) const ID_FILE: &str = ".metaid";

pub fn kept_dir(point: &str) -> String {
    format!("{point}/{RECOVERY_DIR}/kept-chunks")
}

/// Exists once all chunks have their links.
fn completion_marker(point: &str) -> String {
    format!("{}/complete", kept_dir(point))
}

pub(crate) fn are_kept(root: &Sysroot, point: &str) -> Result<bool> {
    root.try_exists(&completion_marker(point))
}

/// The id of the file system whose chunks the disk has; 0 if the disk does not say.
pub fn file_system_of(root: &Sysroot, point: &str) -> Result<u64> {
    let path = format!("{point}/{ID_FILE}");
    if !root.try_exists(&path)? {
        return Ok(0);
    }
    let bytes = read_bytes(root, &path)?;
    Ok(bytes.try_into().map_or(0, u64::from_be_bytes))
}

/// The paths of all chunks below `point`.
pub fn list(root: &Sysroot, point: &str) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for directory in root.try_list_dir(point)? {
        if hex::decode::<1>(&directory.to_lowercase()).is_some() {
            let names = root.try_list_dir(&format!("{point}/{directory}"))?;
            let chunks = names.iter().filter(|name| name.starts_with("chunk_"));
            paths.extend(chunks.map(|name| format!("{directory}/{name}")));
        }
    }
    Ok(paths)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Links all chunks into [`kept_dir`]. No chunkserver may have the disk.
pub fn keep(root: &Sysroot, point: &str) -> Result<()> {
    let kept = root.path(&kept_dir(point));
    files::create_dir(&kept, 0o700)?;
    for chunk in list(root, point)? {
        let link = kept.join(file_name(&chunk));
        if !link.try_exists()? {
            files::hard_link(&root.path(point).join(&chunk), &link)?;
        }
    }
    files::sync(&kept)?;
    files::write(&root.path(&completion_marker(point)), "", 0o600)
}

/// Moves the chunks of another file system out of the chunkserver's sight, which may not run.
pub fn set_aside(root: &Sysroot, point: &str) -> Result<()> {
    let disk = root.path(point);
    let aside = disk.join(format!("{RECOVERY_DIR}/other-chunks-{}", clock::unix_now()));
    files::create_dir(&aside, 0o700)?;
    for chunk in list(root, point)? {
        files::rename(&disk.join(&chunk), &aside.join(file_name(&chunk)))?;
    }

    // The chunkserver would trust this list of its chunks.
    files::remove(&disk.join(".chunkdb"))?;
    if disk.join(ID_FILE).try_exists()? {
        files::rename(&disk.join(ID_FILE), &aside.join(ID_FILE))?;
    }
    Ok(())
}
