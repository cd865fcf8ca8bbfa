//! The gateway VM's archive in a diskless cluster. It lies on the node that made it. That node
//! announces it in `/etc/pve`, and the others fetch it from there.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_cluster::remote::rsync_shell;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::backup_jobs::GATEWAY_ARCHIVE;
use cias_platform::cluster::members::Members;
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

use super::archive_names::newest_gateway_archive;
use super::{CopyOutcome, LOCAL_GATEWAY_ARCHIVE, UNVERIFIED_COPY};
use crate::definitions::config::LOCAL_BACKUP_DIR;

const FETCH_TIMEOUT: Duration = Duration::from_hours(6);

/// If an unreadable file counted as missing, a former holder would announce its older archive.
static ANNOUNCED_ARCHIVE: JsonFile<HeldArchive, Replaceable> = JsonFile::shared(GATEWAY_ARCHIVE);

/// An archive on a node's own disk.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HeldArchive {
    node: String,
    name: String,
    size: u64,
}

fn own_node(root: &Sysroot) -> Option<String> {
    root.link_target_name(pmxcfs::LOCAL_NODE_LINK)
}

fn archive_path(name: &str) -> String {
    format!("{LOCAL_BACKUP_DIR}/dump/{name}")
}

/// This node's newest archive.
fn own_archive(root: &Sysroot) -> Option<HeldArchive> {
    let names = root.list_dir(&archive_path(""));
    let name = newest_gateway_archive(&names)?;
    Some(HeldArchive {
        node: own_node(root)?,
        name: name.to_owned(),
        size: root.path(&archive_path(name)).metadata().ok()?.len(),
    })
}

/// This node's newest archive, if it is newer than the announced one. A node without an archive
/// does not read the announcement, so that a read error cannot fail a cluster that never uses it.
fn unannounced_archive(root: &Sysroot) -> Result<Option<HeldArchive>> {
    let Some(own) = own_archive(root) else {
        return Ok(None);
    };
    let announced = ANNOUNCED_ARCHIVE.read(root)?;
    let is_newer = announced.is_none_or(|announced| announced.name < own.name);
    Ok(is_newer.then_some(own))
}

/// Tells the other nodes of a new archive on this one.
pub fn announce_own_archive(root: &Sysroot) -> Result<()> {
    let Some(archive) = unannounced_archive(root)? else {
        return Ok(());
    };
    ANNOUNCED_ARCHIVE.write(root, &archive)
}

/// The source of this node's copy, unless `archive` is newer. Names sort by their time.
fn current_copy(root: &Sysroot, archive: &HeldArchive) -> Option<String> {
    super::source_of_local_copy(root)
        .filter(|name| *name >= archive.name && root.exists(LOCAL_GATEWAY_ARCHIVE))
}

/// The name of an archive that is newer than this node's copy, on a node that is online.
pub(super) fn newer_archive(root: &Sysroot) -> Option<String> {
    let archive = match unannounced_archive(root).ok()? {
        Some(own) => own,
        None => ANNOUNCED_ARCHIVE.read(root).ok()??,
    };
    if current_copy(root, &archive).is_some() {
        return None;
    }
    let members = Members::read(root).ok()??;
    members.is_online(&archive.node).then_some(archive.name)
}

pub(super) fn copy_newest_archive(system: &System) -> Result<CopyOutcome> {
    let root = &system.root;
    announce_own_archive(root)?;
    let Some(archive) = ANNOUNCED_ARCHIVE.read(root)? else {
        return Ok(CopyOutcome::NoArchive);
    };
    if let Some(name) = current_copy(root, &archive) {
        return Ok(CopyOutcome::UpToDate(name));
    }

    let path = archive_path(&archive.name);
    let target = root.path(UNVERIFIED_COPY);
    if own_node(root).as_ref() == Some(&archive.node) {
        super::copy_archive(&root.path(&path), archive.size, &target)?;
    } else {
        let address = peers::find(root, &archive.node)?.address;
        // `--inplace` leaves no temporary file behind after a power cut.
        let fetch = Command::new("rsync")
            .args(["-a", "--inplace", "--chmod=go-rwx"])
            .args(["-e", &rsync_shell(root, address)])
            .arg(format!("root@{address}:{path}"))
            .arg(target.display().to_string())
            .env("HOME", "/root");
        system.runner.run(&fetch.timeout(FETCH_TIMEOUT))?;
        std::fs::File::open(&target)
            .and_then(|file| files::sync_file(&file))
            .with_context(|| format!("flushing {UNVERIFIED_COPY}"))?;
    }
    super::replace_local_copy(system, &archive.name, archive.size)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_former_holder_neither_announces_nor_copies_its_older_archive() {
        let old = "vzdump-qemu-100-2014_03_10-02_00_01.vma";
        let new = "vzdump-qemu-100-2015_03_10-02_00_01.vma";
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n{} = old\n{LOCAL_GATEWAY_ARCHIVE} = new\n\
             {LOCAL_GATEWAY_ARCHIVE}.from = {new} 4\n\
             {GATEWAY_ARCHIVE} = {{\"node\": \"b\", \"name\": \"{new}\", \"size\": 4}}\n",
            archive_path(old)
        ));
        let root = tree.root();
        let outcome = copy_newest_archive(&Fake::default().on(tree.root())).unwrap();
        assert_eq!(outcome, CopyOutcome::UpToDate(new.to_owned()));
        assert!(root.read_text(GATEWAY_ARCHIVE).unwrap().contains(new));
    }

    #[test]
    fn an_unreadable_announcement_is_not_replaced() {
        let old = archive_path("vzdump-qemu-100-2014_03_10-02_00_01.vma");
        // Not even root can read a link to itself.
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n{old} = old\n{GATEWAY_ARCHIVE} -> gateway-archive.json\n"
        ));
        let root = tree.root();

        assert!(announce_own_archive(&root).is_err());
        assert!(copy_newest_archive(&Fake::default().on(tree.root())).is_err());
        assert!(root.path(GATEWAY_ARCHIVE).is_symlink());
    }

    #[test]
    fn a_node_without_an_archive_does_not_read_the_announcement() {
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n{GATEWAY_ARCHIVE} -> gateway-archive.json\n"
        ));

        announce_own_archive(&tree.root()).unwrap();
        assert!(tree.root().path(GATEWAY_ARCHIVE).is_symlink());
    }

    #[test]
    fn a_damaged_announcement_is_replaced() {
        let name = "vzdump-qemu-100-2014_03_10-02_00_01.vma";
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n{} = old\n{GATEWAY_ARCHIVE} = {{\n",
            archive_path(name)
        ));
        let root = tree.root();

        announce_own_archive(&root).unwrap();
        assert!(root.read_text(GATEWAY_ARCHIVE).unwrap().contains(name));
    }
}
