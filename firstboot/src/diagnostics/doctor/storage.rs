//! The checks of disks, mounts and `MooseFS`.

use anyhow::Result;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;

use super::chart::{Node, Test};
use super::finding::{Finding, Kind};
use super::fix::Fix;
use crate::cluster::{mismatch, peers};
use crate::host::mounts::Mount;
use crate::host::system::{Sysroot, System};
use crate::host::wait::within;
use crate::host::{crew, mounts, quote};
use crate::master::guard::view::View;
use crate::master::guests::config::NAS;
use crate::services::disks;
use crate::services::moosefs::chunks::Server;
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::{detect, history, rival, soft_mount};
use crate::state::role::is_voting;

pub const TESTS: [(&str, Test); 7] = [
    ("the packages", package_mismatch),
    ("the disks", data_disks),
    ("the free space", super::free_space::findings),
    ("the mounts", hanging),
    ("the metalogger", metalogger),
    ("the chunkserver", kept_out_chunkserver),
    ("the chunks", chunks),
];

/// Where `MooseFS` and each NAS are mounted now.
pub fn shared_mounts(root: &Sysroot) -> Vec<String> {
    mounts::all(root)
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| point == MOOSEFS_MOUNT_POINT || point.starts_with(NAS))
        .collect()
}

/// The finding has the kind `Mount`, because doctors of earlier releases must be able to read it.
#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn package_mismatch(system: &System, node: &Node) -> Result<Vec<Finding>> {
    Ok(mismatch::explanation(&system.root)
        .map(|why| node.finding(Kind::Mount, why))
        .into_iter()
        .collect())
}

fn data_disks(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let mounts = mounts::all(&system.root);
    let mut findings = Vec::new();
    for point in failed_systems(&mounts) {
        let found = format!(
            "{point} on its system disk takes no more writes, as after errors: a boot checks the file system; replace the disk if `dmesg` blames the hardware"
        );
        findings.push(node.finding(Kind::Disk, found).cured_by("reboot"));
    }

    for point in &disks::points(root)? {
        let Some(mount) = mounts.iter().rfind(|mount| mount.point == *point) else {
            let found = format!(
                "the data disk {point} is not mounted; if you have replaced it, take its line out of /etc/fstab"
            );
            findings.push(node.finding(Kind::Disk, found).cured_by("cias run"));
            continue;
        };
        if mount.is_read_only || std::fs::read_dir(root.path(point)).is_err() {
            let found = format!(
                "the data disk {point} has had errors, and takes no more chunks: replace it if `dmesg` blames the hardware"
            );
            let remedy = format!(
                "mfschunkserver stop; umount {} && e2fsck -p {}; cias run",
                quote::word(point),
                quote::word(&mount.source)
            );
            findings.push(node.finding(Kind::Disk, found).cured_by(remedy));
        }
    }
    Ok(findings)
}

/// The file systems of the system disk that the kernel has made read-only.
fn failed_systems(mounts: &[Mount]) -> impl Iterator<Item = &'static str> {
    let is_read_only = |point: &&str| {
        mounts
            .iter()
            .rfind(|mount| mount.point == *point)
            .is_some_and(|mount| mount.is_read_only)
    };
    ["/", "/var/lib/vz"].into_iter().filter(is_read_only)
}

fn hanging(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let points = shared_mounts(&system.root);
    let answers = crew::each(&points, 32, |point| {
        mounts::answers(system, point, node.pace.prompt())
    });

    let mut findings = Vec::new();
    for (point, does_answer) in points.iter().zip(answers) {
        if !does_answer {
            let found = format!(
                "{point} does not answer, and all that use it wait; the remedy acts if another node reads it, and loses what is not yet written"
            );
            let remedy = "cias watch mounts; cias watch mounts --later 3";
            findings.push(node.finding(Kind::Mount, found).cured_by(remedy));
        }
    }
    if let Some(warning) = soft_mount::warning(&system.root) {
        findings.push(node.finding(Kind::Mount, warning));
    }

    let has_moosefs = detect::dialect(&system.root)?.is_some();
    if has_moosefs && points.iter().all(|point| point != MOOSEFS_MOUNT_POINT) {
        let found = format!(
            "{MOOSEFS_MOUNT_POINT} is not mounted, so that guests with a disk there do not start"
        );
        findings.push(node.finding(Kind::Mount, found).cured_by("cias run"));
    }
    Ok(findings)
}

/// Compares the metalogger with the metadata server's version of some seconds ago, which the
/// elector knows.
fn metalogger(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let Some(view) = View::read(root).filter(|view| view.leader().is_some()) else {
        return Ok(Vec::new());
    };

    let behind = view.card.mark.version.saturating_sub(history::logged(root));
    let found = match Daemon::Metalogger.process(root) {
        None => "does not run".to_owned(),
        Some(_) if behind > 0 && history::Label::read(root)?.reign == view.card.mark.history => {
            format!("is {behind} changes behind")
        }
        Some(_) => return Ok(Vec::new()),
    };

    Ok(vec![
        node.finding(
            Kind::Metalogger,
            format!("its metalogger {found}: a takeover has one copy less to choose from"),
        )
        .fixed_by(Fix::Metalogger),
    ])
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn kept_out_chunkserver(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let finding = |why| {
        node.finding(Kind::RivalChunks, why)
            .cured_by("cias rival-chunks")
    };
    Ok(rival::kept_out(&system.root)
        .map(finding)
        .into_iter()
        .collect())
}

/// Only the Master runs this check, for all nodes.
fn chunks(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    if !node.is_master || detect::dialect(root)?.is_none() {
        return Ok(Vec::new());
    }

    let server = Server::of(root, &node.site)?;
    let query = move || {
        server
            .usage()
            .and_then(|usage| Ok((usage, server.matrix(true)?)))
    };
    let Some(Ok((usage, matrix))) = within(node.pace.prompt(), query) else {
        let found = "the metadata server does not answer, and all of MooseFS waits; if that lasts, end it, and it is restored from its log";
        let remedy = match Daemon::Master.process(root) {
            Some(pid) => format!("kill -KILL {pid}"),
            None => "cias run".to_owned(),
        };
        return Ok(vec![
            node.finding(Kind::MetadataServer, found).cured_by(remedy),
        ]);
    };

    let mut disconnected = peers::all(root);
    disconnected.retain(|peer| {
        usage
            .iter()
            .any(|server| server.address == peer.address && !server.is_connected)
    });
    let undergoal = matrix.short(usize::MAX);
    let missing = matrix.missing();
    let counts = format!("{undergoal} chunks have too few copies, {missing} of them none");

    // A node that is off has a finding of its own.
    let view = View::read(root);
    let mut findings = Vec::new();
    for peer in &disconnected {
        let is_off = view
            .as_ref()
            .is_some_and(|view| is_voting(root) && !view.hears(&peer.name));
        if !is_off {
            let found = format!("its chunkserver is away; {counts}");
            findings.push(Finding::new(Kind::Chunks, &peer.name, found).cured_by("cias run"));
        }
    }

    let is_explained = !findings.is_empty() || disconnected.iter().any(|peer| peer.in_maintenance);
    if missing > 0 || (undergoal > 0 && !is_explained) {
        let found = format!(
            "{counts}: MooseFS makes copies by itself if a node has one and another has free space; else add a node, or restore the files"
        );
        findings.push(node.finding(Kind::Chunks, found));
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn the_last_mount_tells_whether_the_system_disk_takes_writes() {
        for (table, wanted) in [
            (
                "rootfs / rootfs ro\n/dev/a / ext3 rw,errors=remount-ro\n/dev/c /cdrom iso9660 ro",
                "",
            ),
            (
                "rootfs / rootfs rw\n/dev/a / ext3 ro,errors=remount-ro\n/dev/b /var/lib/vz ext3 rw",
                "/",
            ),
            (
                "/dev/a / ext3 rw\n/dev/b /var/lib/vz ext3 ro",
                "/var/lib/vz",
            ),
        ] {
            let tree = Tree::from_text(&format!("/proc/mounts = {}", table.replace('\n', "\n ")));
            assert_eq!(
                failed_systems(&mounts::all(&tree.root())).collect::<String>(),
                wanted,
                "{table}"
            );
        }
    }
}
