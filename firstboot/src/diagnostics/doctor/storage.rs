//! What can be wrong with disks, mounts and `MooseFS`.

use anyhow::Result;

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
use crate::services::moosefs::steps::POINT;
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
        .filter(|point| point == POINT || point.starts_with(NAS))
        .collect()
}

/// The kind is one that the doctors of earlier releases know, as they must be able to read this node's answer.
#[expect(clippy::unnecessary_wraps, reason = "it is a `Test`")]
fn package_mismatch(system: &System, node: &Node) -> Result<Vec<Finding>> {
    Ok(mismatch::explanation(&system.root)
        .map(|why| node.finding(Kind::Mount, why))
        .into_iter()
        .collect())
}

fn data_disks(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let mounts = mounts::all(&system.root);
    let finding = |point: &String| match mounts.iter().rfind(|mount| mount.point == *point) {
        None => {
            let found = format!(
                "the data disk {point} is not mounted; if you have replaced it, take its line out of /etc/fstab"
            );
            Some(node.finding(Kind::Disk, found).cured_by("cias run"))
        }
        Some(mount) if mount.is_read_only || std::fs::read_dir(root.path(point)).is_err() => {
            let found = format!(
                "the data disk {point} has had errors, and takes no more chunks: replace it if `dmesg` blames the hardware"
            );
            let cure = format!(
                "mfschunkserver stop; umount {} && e2fsck -p {}; cias run",
                quote::word(point),
                quote::word(&mount.source)
            );
            Some(node.finding(Kind::Disk, found).cured_by(cure))
        }
        Some(_) => None,
    };
    let system_disk = failed_systems(&mounts).map(|point| {
        let found = format!("{point} on its system disk takes no more writes, as after errors: a boot checks the file system; replace the disk if `dmesg` blames the hardware");
        node.finding(Kind::Disk, found).cured_by("reboot")
    });
    Ok(system_disk
        .chain(disks::points(root)?.iter().filter_map(finding))
        .collect())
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
    let hangs = |point: &String| {
        let found = format!(
            "{point} does not answer, and all that use it wait; the cure acts if another node reads it, and loses what is not yet written"
        );
        (!mounts::answers(system, point, node.pace.prompt())).then(|| {
            node.finding(Kind::Mount, found)
                .cured_by("cias watch mounts; cias watch mounts --later 3")
        })
    };
    let mut all: Vec<Finding> = crew::each(&points, 32, hangs)
        .into_iter()
        .flatten()
        .collect();
    all.extend(soft_mount::warning(&system.root).map(|warning| node.finding(Kind::Mount, warning)));
    if detect::dialect(&system.root)?.is_some() && points.iter().all(|point| point != POINT) {
        all.push(
            node.finding(
                Kind::Mount,
                format!("{POINT} is not mounted, so that guests with a disk there do not start"),
            )
            .cured_by("cias run"),
        );
    }
    Ok(all)
}

/// The guard knows where the metadata server was some seconds ago.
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

#[expect(clippy::unnecessary_wraps, reason = "it is a `Test`")]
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

/// The Master asks for all nodes.
fn chunks(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    if !node.is_master || detect::dialect(root)?.is_none() {
        return Ok(Vec::new());
    }
    let server = Server::of(root, &node.site)?;
    let ask = move || {
        server
            .usage()
            .and_then(|usage| Ok((usage, server.matrix(true)?)))
    };
    let Some(Ok((usage, matrix))) = within(node.pace.prompt(), ask) else {
        let finding = node.finding(Kind::MetadataServer, "the metadata server does not answer, and all of MooseFS waits; if that lasts, end it, and it is restored from its log");
        return Ok(vec![
            finding.cured_by(
                Daemon::Master
                    .process(root)
                    .map_or("cias run".to_owned(), |process| {
                        format!("kill -KILL {process}")
                    }),
            ),
        ]);
    };
    let members = peers::all(root);
    let away: Vec<_> = members
        .iter()
        .filter(|peer| {
            usage
                .iter()
                .any(|each| each.address == peer.address && !each.is_connected)
        })
        .collect();
    let short = matrix.short(usize::MAX);
    let missing = matrix.missing();
    let count = format!("{short} chunks have too few copies, {missing} of them none");
    let finding = |peer: &&peers::Peer| {
        Finding::new(
            Kind::Chunks,
            &peer.name,
            format!("its chunkserver is away; {count}"),
        )
        .cured_by("cias run")
    };
    let view = View::read(root);
    let lives = |peer: &&&peers::Peer| {
        view.as_ref()
            .is_none_or(|view| !is_voting(root) || view.hears(&peer.name))
    };
    let mut all: Vec<Finding> = away.iter().filter(lives).map(finding).collect();
    let is_explained = !all.is_empty() || away.iter().any(|peer| peer.in_maintenance);
    if missing > 0 || short > 0 && !is_explained {
        all.push(node.finding(Kind::Chunks, format!("{count}: MooseFS makes copies by itself if a node has one and another has room; else add a node, or restore the files")));
    }
    Ok(all)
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
