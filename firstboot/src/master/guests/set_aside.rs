//! Copies of guests that are kept, but not in use: the local disks of a guest that was restored elsewhere, or that
//! `cias revert` has replaced. Nothing deletes them but a person.
//!
//! Each disk is renamed within its directory to a name that does not end like an image. Proxmox VE does not list such a
//! file, so it neither migrates over it nor destroys it with the guest. A record in `/etc/pve` keeps the configuration.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use super::config::{self, Config};
use super::volume::{LOCAL_STORAGE_PATH, Role, Volume};
use crate::cluster::disk;
use crate::facts::disks::human;
use crate::host::files;
use crate::host::system::Sysroot;
use crate::services::guests::own::Kind;

/// The directory with one record for each copy.
const RECORDS: &str = "/etc/pve/priv/cias/set-aside";

/// A disk or a container's directory that was renamed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenamedFile {
    /// Its path in the configuration.
    pub original: String,
    /// Its path now.
    pub kept: String,
}

/// One copy of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAsideCopy {
    /// What `cias revert` calls it: the guest's number, the time in UTC and the node.
    pub name: String,
    /// The guest's number.
    pub id: u32,
    /// The guest's kind.
    pub kind: Kind,
    /// The node that has the files.
    pub node: String,
    /// The text of its configuration, with its snapshots.
    pub config: String,
    /// Its renamed files. Disks on shared storage and volumes that are no files keep their names.
    pub files: Vec<RenamedFile>,
    /// Whether all of them have been renamed.
    pub is_complete: bool,
}

/// The copies on all nodes, including those whose files a person has deleted.
pub fn all(root: &Sysroot) -> Vec<SetAsideCopy> {
    let read = |name: &String| {
        root.json(&format!("{RECORDS}/{name}"))
            .filter(|copy: &SetAsideCopy| copy.name == *name)
    };
    root.names(RECORDS).iter().filter_map(read).collect()
}

/// The copies of which this node, `me`, still has files.
pub fn on_node(root: &Sysroot, me: &str) -> Vec<SetAsideCopy> {
    let mut copies = all(root);
    copies.retain(|copy| copy.node == me && copy.files.iter().any(|file| root.has(&file.kept)));
    copies
}

/// Removes the record of each copy on this node, `me`, whose files a person has deleted.
pub fn forget_deleted(root: &Sysroot, me: &str) -> Result<()> {
    // A file on a storage that is not mounted is not deleted.
    let is_deleted = |file: &RenamedFile| {
        let storage_is_there = root
            .path(&file.original)
            .ancestors()
            .nth(2)
            .is_some_and(Path::exists);
        storage_is_there && !root.has(&file.kept)
    };
    for copy in all(root)
        .iter()
        .filter(|copy| copy.node == me && copy.is_complete && !copy.files.is_empty())
    {
        // A revert that was cut short has given the files their old names, and still needs the configuration.
        let may_be_reverting = config::find(root, copy.id).is_none()
            && copy.files.iter().any(|file| root.has(&file.original));
        if copy.files.iter().all(is_deleted) && !may_be_reverting {
            files::remove(&root.path(&format!("{RECORDS}/{}", copy.name)))?;
        }
    }
    Ok(())
}

/// Where a server that was removed under the name `former` has moved `path` before it joined again, if it has.
fn moved_at_rejoin(root: &Sysroot, former: &str, path: &str) -> Option<String> {
    let moved = format!(
        "{LOCAL_STORAGE_PATH}/removed-{former}{}",
        path.strip_prefix(LOCAL_STORAGE_PATH)?
    );
    root.has(&moved).then_some(moved)
}

/// The disks of `guest` that this server moved away when it gave up the name `former`.
pub fn files_moved_at_rejoin(root: &Sysroot, former: &str, guest: &Config) -> Vec<RenamedFile> {
    let disks = guest.volumes.iter().chain(&guest.snapshot_volumes);
    let paths: BTreeSet<&String> = disks.filter_map(|disk| disk.path.as_ref()).collect();
    let moved = |path: &String| {
        Some(RenamedFile {
            original: path.clone(),
            kept: moved_at_rejoin(root, former, path)?,
        })
    };
    paths.into_iter().filter_map(moved).collect()
}

/// Makes the copies that this server had under the name `former` those of `me`.
pub fn follow_rejoin(root: &Sysroot, former: &str, me: &str) -> Result<()> {
    for mut copy in all(root).into_iter().filter(|copy| copy.node == former) {
        me.clone_into(&mut copy.node);
        for file in &mut copy.files {
            if let Some(moved) = moved_at_rejoin(root, former, &file.kept) {
                file.kept = moved;
            }
        }
        copy.write(root)?;
    }
    Ok(())
}

/// Keeps the failover manager and `cias revert` from renaming this node's disks at the same time.
pub fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_in_turn(&root.path("/run/cias/set-aside.lock"))
}

/// The volumes of `guest` that only this node, `me`, has, and that no guest of this node uses now.
pub fn abandoned_volumes(root: &Sysroot, me: &str, guest: &Config) -> Result<Vec<Volume>> {
    let mut in_use = Vec::new();
    for kind in Kind::ALL {
        for id in config::owned_of(root, me, kind)? {
            let other = Config::read(root, &kind.file(me, id))?;
            in_use.extend(
                other
                    .volumes
                    .into_iter()
                    .chain(other.snapshot_volumes)
                    .map(|volume| volume.name),
            );
        }
    }

    let mut abandoned: Vec<Volume> = Vec::new();
    for volume in guest.volumes.iter().chain(&guest.snapshot_volumes) {
        let exists = volume.path.as_ref().is_none_or(|path| root.has(path));
        let is_listed = abandoned.iter().any(|earlier| earlier.name == volume.name);
        if volume.is_local()
            && volume.role != Role::Cd
            && exists
            && !is_listed
            && !in_use.contains(&volume.name)
        {
            abandoned.push(volume.clone());
        }
    }
    Ok(abandoned)
}

/// Sets the stopped `guest` aside on this node, `me`, and removes `file`, where its configuration lies aside. It may be
/// repeated after a crash. `moved` are the files that have new names already. The caller holds the [`lock`].
pub fn keep(
    root: &Sysroot,
    me: &str,
    guest: &Config,
    file: &str,
    moved: Vec<RenamedFile>,
) -> Result<SetAsideCopy> {
    let mut copy = match unfinished(root, me, guest.id) {
        Some(copy) => copy,
        None => plan(root, me, guest, root.text(file)?, moved)?,
    };
    copy.write(root)?;

    for RenamedFile { original, kept } in &copy.files {
        if !root.has(kept) && root.has(original) {
            files::rename(&root.path(original), &root.path(kept))?;
        }
    }

    copy.is_complete = true;
    copy.write(root)?;
    files::remove(&root.path(file))?;
    Ok(copy)
}

/// The copy of the guest `id` whose renaming was cut short on this node, `me`.
pub fn unfinished(root: &Sysroot, me: &str, id: u32) -> Option<SetAsideCopy> {
    all(root)
        .into_iter()
        .find(|copy| copy.node == me && copy.id == id && !copy.is_complete)
}

fn plan(
    root: &Sysroot,
    me: &str,
    guest: &Config,
    config: String,
    mut files: Vec<RenamedFile>,
) -> Result<SetAsideCopy> {
    let name_at = |time| format!("{}-{}-{me}", guest.id, stamp(time));
    let mut time = SystemTime::now();
    while root.has(&format!("{RECORDS}/{}", name_at(time))) {
        time += Duration::from_secs(1);
    }

    for volume in abandoned_volumes(root, me, guest)? {
        // A path that is on no storage may be a device, and linked clones need a template's image under its name.
        let is_renamed =
            guest.kind == Kind::Container || volume.storage.is_some() && !guest.is_template;
        let is_moved = files
            .iter()
            .any(|file| volume.path.as_ref() == Some(&file.original));
        if let Some(original) = volume.path.filter(|_| is_renamed && !is_moved) {
            let kept = format!(
                "{}.set-aside-{}",
                original.trim_end_matches('/'),
                stamp(time)
            );
            ensure!(!root.has(&kept), "{kept} exists already");
            files.push(RenamedFile { original, kept });
        }
    }

    let Config { id, kind, .. } = *guest;
    Ok(SetAsideCopy {
        name: name_at(time),
        id,
        kind,
        node: me.to_owned(),
        config,
        files,
        is_complete: false,
    })
}

/// A time such as `20140310T020001Z`.
fn stamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time)
        .to_string()
        .replace(['-', ':'], "")
}

impl SetAsideCopy {
    fn write(&self, root: &Sysroot) -> Result<()> {
        files::write_shared(
            &root.path(&format!("{RECORDS}/{}", self.name)),
            serde_json::to_vec(self)?,
        )?;
        disk::sync(root)
    }

    /// The guest as it was.
    pub fn guest(&self, root: &Sysroot) -> Result<Config> {
        Ok(Config::parse(
            self.kind,
            self.id,
            &self.config,
            &config::storages(root)?,
        ))
    }

    /// The command that goes back to this copy.
    pub fn command(&self) -> String {
        format!("cias revert {}", self.name)
    }

    /// A sentence about this copy, on the node that has it.
    pub fn describe(&self, root: &Sysroot) -> String {
        let with_size = |file: &RenamedFile| match root.path(&file.kept).metadata() {
            Ok(found) if found.is_file() => {
                format!("{} ({})", file.kept, human(found.blocks() * 512))
            }
            _ => file.kept.clone(),
        };
        let files: Vec<String> = self.files.iter().map(with_size).collect();
        let kept = if files.is_empty() {
            "its volumes".to_owned()
        } else {
            files.join(", ")
        };
        format!(
            "{} keeps a copy of guest {} in {kept}; `{}` goes back to it",
            self.node,
            self.id,
            self.command()
        )
    }

    /// Fails unless this node has all that the copy needs, and can give its files their names back once the guest's
    /// current copy is set aside.
    pub fn require_usable(&self, root: &Sysroot) -> Result<()> {
        let current = self.kind.file(&self.node, self.id);
        let current = root
            .has(&current)
            .then(|| Config::read(root, &current))
            .transpose()?;
        let is_current = |path: &String| {
            let mut volumes = current
                .iter()
                .flat_map(|guest| guest.volumes.iter().chain(&guest.snapshot_volumes));
            volumes.any(|volume| volume.path.as_ref() == Some(path))
        };
        // Only an earlier revert that was cut short leaves the guest without a configuration.
        let may_be_back = config::find(root, self.id).is_none();

        for RenamedFile { original, kept } in &self.files {
            match (root.has(kept), root.has(original)) {
                (true, true) if !is_current(original) => {
                    bail!("{original} is in the way of {kept}: rename it")
                }
                (false, is_back) if !(is_back && may_be_back) => {
                    bail!("{kept} does not exist any more")
                }
                _ => {}
            }
        }

        for disk in self.guest(root)?.with_role(Role::Disk) {
            let Some(path) = &disk.path else { continue };
            let is_renamed = self.files.iter().any(|file| file.original == *path);
            ensure!(
                is_renamed || root.has(path),
                "{path}, the copy's {}, does not exist any more",
                disk.key
            );
        }
        Ok(())
    }

    /// Makes this copy the guest again. No node may have the guest's number. The caller holds the [`lock`].
    pub fn reinstate(&self, root: &Sysroot) -> Result<()> {
        if let Some((owner, _)) = config::find(root, self.id) {
            bail!("guest {} belongs to {owner}", self.id);
        }
        self.require_usable(root)?;

        for RenamedFile { original, kept } in self.files.iter().filter(|file| root.has(&file.kept))
        {
            let target = root.path(original);
            if let Some(directory) = target.parent().filter(|directory| !directory.exists()) {
                files::make_folder(directory, 0o755)?;
            }
            files::rename(&root.path(kept), &target)?;
        }
        files::write_shared(
            &root.path(&self.kind.file(&self.node, self.id)),
            files::encoded(&self.config),
        )?;
        files::remove(&root.path(&format!("{RECORDS}/{}", self.name)))?;
        disk::sync(root)
    }
}
