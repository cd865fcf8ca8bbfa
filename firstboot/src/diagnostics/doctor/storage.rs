//! The checks of disks, mounts and `MooseFS`.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_host::{mounts, parallel};
use cias_platform::guests::volume::NAS_MOUNT_DIR;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_status_page::promises::{COPIES_PROBLEM, PromiseState};

use super::finding::{Finding, FindingKind};
use super::fix::Fix;
use super::node_report::{Check, CheckContext};
use crate::cluster::{mismatch, peers};
use crate::master::elector::view::ElectorView;
use crate::services::disks;
use crate::services::moosefs::chunks::MetadataClient;
use crate::services::moosefs::daemon::MfsDaemon;
use crate::services::moosefs::{detect, diskless, history, old_mount, rival};
use crate::services::recovery::hold;
use crate::state::role::is_voting;
use crate::status::health::probes::{WRITE_PROBE, redundancy};

pub(crate) const STORAGE_CHECKS: [(&str, Check); 8] = [
    ("the packages", check_packages),
    (
        "the version of MooseFS",
        super::moosefs_version::check_version,
    ),
    ("the disks", check_barriers),
    ("the disks", check_drivers),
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

fn check_barriers(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let finding = |warning| {
        node.finding(FindingKind::Disk, warning)
            .with_remedy("cias run")
    };
    Ok(disks::barriers::warnings(&system.root)?
        .into_iter()
        .map(finding)
        .collect())
}

fn check_drivers(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let finding = |warning| {
        node.finding(FindingKind::Disk, warning)
            .with_remedy("cias maintenance on && reboot")
    };
    Ok(disks::driver::warnings(&system.root)?
        .into_iter()
        .map(finding)
        .collect())
}

fn check_mounts(system: &System, node: &CheckContext) -> Result<Vec<Finding>> {
    let write_problem = format!("{WRITE_PROBE}@{}", node.identity.name);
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
            let finding = node
                .finding(FindingKind::Mount, message)
                .with_remedy(remedy);
            findings.push(if point == MOOSEFS_MOUNT_POINT {
                finding.also_probed_as(&write_problem, PromiseState::Failed)
            } else {
                finding
            });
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
        let finding = match hold::explanation(&system.root, &node.site) {
            Some(reason) => node
                .finding(FindingKind::Mount, reason)
                .with_remedy("cias recover --dry-run"),
            None => node
                .finding(FindingKind::Mount, message)
                .with_remedy("cias run"),
        };
        findings.push(finding.also_probed_as(&write_problem, PromiseState::Failed));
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
        // The check of the mounts names the recovery.
        if MfsDaemon::Master.pid(root).is_none() && hold::explanation(root, &node.site).is_some() {
            return Ok(Vec::new());
        }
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

    let mut disconnected = peers::all(root)?;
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
        let message = redundancy::describe_shortage(undergoal, missing);
        findings.push(
            node.finding(FindingKind::Chunks, message)
                .also_probed_as(COPIES_PROBLEM, PromiseState::Pending),
        );
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;

    use super::super::node_report::Pace;
    use super::*;
    use crate::services::moosefs::detect::tests::dpkg_status;
    use crate::services::moosefs::dialect::ALL_DIALECTS;

    #[test]
    fn a_server_that_waits_for_a_recovery_is_not_told_to_mount() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/fstab = UUID=1 /data/disk1 ext4 defaults 0 0\n\
             /data/disk1/0A/chunk_000000000000000A_00000001.mfs = data\n",
        );
        let root = tree.root();
        put(
            &root.path("/var/lib/dpkg/status"),
            dpkg_status(ALL_DIALECTS[0], "1.6.27-5"),
        );
        let site = cias_site::testing::example_site();
        let node = CheckContext {
            identity: site.founder_identity(None),
            site,
            is_master: true,
            pace: Pace::Quick,
        };
        let advice = || {
            let findings = check_mounts(&Fake::default().on(tree.root()), &node).unwrap();
            let text = serde_json::to_string(&findings).unwrap();
            ["cias run", "cias recover"].map(|command| text.contains(command))
        };
        assert_eq!(advice(), [true, false]);

        put(
            &root.path("/data/disk1/cias-recovery/0123456789abcdef/bundle"),
            "x",
        );
        assert_eq!(advice(), [false, true]);
    }
}
