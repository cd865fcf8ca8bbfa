//! The checks of disks, mounts and `MooseFS`.

use anyhow::Result;
use cias_host::mounts::Mount;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_host::{mounts, parallel};
use cias_platform::guests::volume::NAS_MOUNT_DIR;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;

use super::finding::{Finding, FindingKind};
use super::fix::Fix;
use super::node_report::{Check, CheckContext};
use crate::cluster::{mismatch, peers};
use crate::master::elector::view::ElectorView;
use crate::services::disks;
use crate::services::moosefs::chunks::MetadataClient;
use crate::services::moosefs::daemon::MfsDaemon;
use crate::services::moosefs::{detect, disk_faults, diskless, history, old_mount, rival};
use crate::state::role::is_voting;

pub(crate) const STORAGE_CHECKS: [(&str, Check); 9] = [
    ("the packages", check_packages),
    (
        "the version of MooseFS",
        super::moosefs_version::check_version,
    ),
    ("the chunkserver's disks", check_disk_faults),
    ("the disks", check_disks),
    ("the free space", super::free_space::check_free_space),
    ("the mounts", check_mounts),
    ("the metalogger", check_metalogger),
    ("the chunkserver", check_kept_out_chunkserver),
    ("the chunks", check_chunks),
];

/// Where `MooseFS` and each NAS are mounted now.
pub(crate) fn shared_mounts(root: &Sysroot) -> Vec<String> {
    mounts::all(root)
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| point == MOOSEFS_MOUNT_POINT || point.starts_with(NAS_MOUNT_DIR))
        .collect()
}

/// The finding has the kind `Mount`, because doctors of earlier releases must be able to read it.
#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn check_packages(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    Ok(mismatch::explanation(&system.root)
        .map(|why| node.finding(FindingKind::Mount, why))
        .into_iter()
        .collect())
}

fn check_disks(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let root = &system.root;
    let mounts = mounts::all(&system.root);
    let mut findings = Vec::new();
    for point in read_only_system_mounts(&mounts) {
        let message = format!(
            "{point} on its system disk takes no more writes, as after errors: a boot checks the file system; replace the disk if `dmesg` blames the hardware"
        );
        findings.push(
            node.finding(FindingKind::Disk, message)
                .with_remedy("reboot"),
        );
    }

    for warning in disks::barriers::warnings(root)? {
        findings.push(
            node.finding(FindingKind::Disk, warning)
                .with_remedy("cias run"),
        );
    }

    for point in &disks::data_mount_points(root)? {
        let Some(mount) = mounts.iter().rfind(|mount| mount.point == *point) else {
            let message = format!(
                "the data disk {point} is not mounted; if you have replaced it, run `cias disk remove {point}`"
            );
            findings.push(
                node.finding(FindingKind::Disk, message)
                    .with_remedy("cias run"),
            );
            continue;
        };
        if disks::errors::has_errors(root, &mount.source, mount)
            || std::fs::read_dir(root.path(point)).is_err()
        {
            let message = format!(
                "the file system of the data disk {point} has had errors: the command checks it, and says what to do if it cannot repair them"
            );
            findings.push(
                node.finding(FindingKind::Disk, message)
                    .with_remedy(disk_faults::check_command(root)),
            );
        }
    }
    Ok(findings)
}

/// This check touches no disk, so it answers while one hangs.
fn check_disk_faults(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let root = &system.root;
    let faults = disk_faults::query(root, node.identity.address)?;
    Ok(faults
        .iter()
        .map(|fault| {
            node.finding(FindingKind::Disk, fault.describe())
                .with_remedy(fault.remedy(root))
        })
        .collect())
}

/// The file systems of the system disk that the kernel has made read-only.
fn read_only_system_mounts(mounts: &[Mount]) -> impl Iterator<Item = &'static str> {
    let is_read_only = |point: &&str| {
        mounts
            .iter()
            .rfind(|mount| mount.point == *point)
            .is_some_and(|mount| mount.is_read_only)
    };
    ["/", "/var/lib/vz"].into_iter().filter(is_read_only)
}

fn check_mounts(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let points = shared_mounts(&system.root);
    let answers = parallel::parallel_map(&points, 32, |point| {
        mounts::is_responsive(system, point, node.pace.response_timeout())
    });

    let mut findings = Vec::new();
    for (point, does_answer) in points.iter().zip(answers) {
        if !does_answer {
            let message = format!(
                "{point} does not answer, and all that use it wait; the remedy acts if another node reads it, and loses what is not yet written"
            );
            let remedy = "cias watch mounts; cias watch mounts --later 3";
            findings.push(
                node.finding(FindingKind::Mount, message)
                    .with_remedy(remedy),
            );
        }
    }
    if let Some(warning) = old_mount::warning(&system.root) {
        findings.push(node.finding(FindingKind::Mount, warning));
    }

    let has_moosefs = detect::installed_dialect(&system.root)?.is_some();
    if has_moosefs && points.iter().all(|point| point != MOOSEFS_MOUNT_POINT) {
        let message = format!(
            "{MOOSEFS_MOUNT_POINT} is not mounted, so that guests with a disk there do not start"
        );
        findings.push(
            node.finding(FindingKind::Mount, message)
                .with_remedy("cias run"),
        );
    }
    Ok(findings)
}

/// Compares the metalogger with the metadata server's version of some seconds ago, which the
/// elector knows.
fn check_metalogger(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let root = &system.root;
    if detect::is_turned_off_in(root, &node.site) {
        return Ok(Vec::new());
    }
    let Some(view) = ElectorView::read_fresh(root).filter(|view| view.leader().is_some()) else {
        return Ok(Vec::new());
    };

    let behind = view
        .status
        .position
        .version
        .saturating_sub(history::metalogger_version(root));
    let problem = match MfsDaemon::Metalogger.pid(root) {
        None => "does not run".to_owned(),
        Some(_)
            if behind > 0
                && history::HistoryLabel::read(root)?.term == view.status.position.history =>
        {
            format!("is {behind} changes behind")
        }
        Some(_) => return Ok(Vec::new()),
    };

    Ok(vec![
        node.finding(
            FindingKind::Metalogger,
            format!("its metalogger {problem}: a takeover has one copy less to choose from"),
        )
        .with_fix(Fix::Metalogger),
    ])
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of every check")]
fn check_kept_out_chunkserver(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let finding = |why| {
        node.finding(FindingKind::RivalChunks, why)
            .with_remedy("cias rival-chunks")
    };
    Ok(rival::quarantine_warning(&system.root)
        .map(finding)
        .into_iter()
        .collect())
}

/// Only the Master runs this check, for all nodes.
fn check_chunks(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let root = &system.root;
    if !node.is_master || detect::installed_dialect(root)?.is_none() {
        return Ok(Vec::new());
    }

    let server = MetadataClient::at_vip(root, &node.site)?;
    let query = move || {
        let usage = server.usage()?;
        let is_counting = server.is_counting_chunks()?;
        anyhow::Ok((usage, is_counting, server.chunk_matrix(true)?))
    };
    let Some(Ok((usage, is_counting, matrix))) = within(node.pace.response_timeout(), query) else {
        let message = "the metadata server does not answer, and all of MooseFS waits; if that lasts, end it, and it is restored from its log";
        let remedy = match MfsDaemon::Master.pid(root) {
            Some(pid) => format!("kill -KILL {pid}"),
            None => "cias run".to_owned(),
        };
        return Ok(vec![
            node.finding(FindingKind::MetadataServer, message)
                .with_remedy(remedy),
        ]);
    };

    let mut disconnected = peers::all(root);
    disconnected.retain(|peer| {
        usage
            .iter()
            .any(|server| server.address == peer.address && !server.is_connected)
    });
    let undergoal = matrix.under_replicated(usize::MAX);
    let missing = matrix.missing();
    let counts = format!("{undergoal} chunks have too few copies, {missing} of them none");

    // A node that is off has a finding of its own.
    let view = ElectorView::read_fresh(root);
    let mut findings = Vec::new();
    if usage.iter().all(|server| !server.is_connected) && diskless::is_diskless(root) {
        findings.push(node.finding(FindingKind::Chunks, diskless::DISKLESS_WARNING));
    }
    for peer in &disconnected {
        let is_off = view
            .as_ref()
            .is_some_and(|view| is_voting(root) && !view.is_reachable(&peer.name));
        if !is_off {
            let message = format!("its chunkserver is away; {counts}");
            findings.push(
                Finding::new(FindingKind::Chunks, &peer.name, message).with_remedy("cias run"),
            );
        }
    }

    let is_explained = !findings.is_empty() || disconnected.iter().any(|peer| peer.in_maintenance);
    if missing > 0 {
        let excuse = super::damage::excuse(&disconnected, is_counting);
        findings.extend(super::damage::findings(
            root,
            node,
            missing,
            excuse.as_deref(),
        ));
    }
    if undergoal > missing && !is_explained {
        let message = format!(
            "{counts}: MooseFS makes copies by itself if a node has one and another has free space; else add a node"
        );
        findings.push(node.finding(FindingKind::Chunks, message));
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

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
                read_only_system_mounts(&mounts::all(&tree.root())).collect::<String>(),
                wanted,
                "{table}"
            );
        }
    }
}
