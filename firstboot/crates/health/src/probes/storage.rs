//! The checks of disks, mounts and `MooseFS`.

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{mismatch, peers};
use cias_host::system::System;
use cias_host::wait::within;
use cias_host::{mounts, parallel};
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_state::role::is_voting;
use cias_status_page::format::count_of;
use cias_status_page::problem::{FindingKind, Fix, Problem};
use cias_status_page::promises::PromiseState;
use cias_storage::disks;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::mount_point::shared_mounts;
use cias_storage::moosefs::{detect, diskless, history, old_mount, rival};
use cias_storage::recovery::hold;

use super::damage::{self, MISSING_CHUNKS_PROBLEM};
use super::{Outcome, ProbedNode, WRITE_PROBE, pending};

pub(super) fn check_packages(system: &System, _: &ProbedNode) -> Option<Problem> {
    let why = mismatch::explanation(&system.root)?;
    Some(Problem::of_kind(FindingKind::Mount, "packages", why))
}

pub(super) fn check_barriers(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    let warnings = disks::barriers::warnings(&system.root)?;
    let problem = super::joined(FindingKind::Disk, "barriers", &warnings);
    Ok(problem.map(|it| it.with_command("cias run")))
}

pub(super) fn check_drivers(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    let warnings = disks::driver::warnings(&system.root)?;
    let problem = super::joined(FindingKind::Disk, "disk-driver", &warnings);
    Ok(problem.map(|it| it.with_command("cias maintenance on && reboot")))
}

/// The problem with this `id`, if the mount at `point` does not answer.
fn find_hang(system: &System, node: &ProbedNode, point: &str, id: &str) -> Option<Problem> {
    if mounts::is_responsive(system, point, node.pace.response_timeout()) {
        return None;
    }
    let message = format!(
        "{point} does not answer, and all that use it wait; the remedy acts if another node reads it, and loses what is not yet written"
    );
    Some(
        Problem::of_kind(FindingKind::Mount, id, message)
            .with_command("cias watch mounts; cias watch mounts --later 3"),
    )
}

pub(super) fn check_nas_mounts(system: &System, node: &ProbedNode) -> Vec<Problem> {
    let mut points = shared_mounts(&system.root);
    points.retain(|point| point != MOOSEFS_MOUNT_POINT);
    let hangs = parallel::parallel_map(&points, 32, |point| {
        find_hang(system, node, point, &format!("mount:{point}"))
    });
    hangs.into_iter().flatten().collect()
}

pub(super) fn check_old_mount(system: &System, _: &ProbedNode) -> Option<Problem> {
    let warning = old_mount::warning(&system.root)?;
    Some(Problem::of_kind(FindingKind::Mount, "old-mount", warning))
}

/// Gives the doctor the cause of failing writes, under their id.
pub(super) fn check_moosefs_mount(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let root = &system.root;
    let is_mounted = shared_mounts(root)
        .iter()
        .any(|point| point == MOOSEFS_MOUNT_POINT);
    let problem = if is_mounted {
        find_hang(system, node, MOOSEFS_MOUNT_POINT, WRITE_PROBE)
    } else if detect::installed_dialect(root)?.is_none()
        || hold::explanation(root, &node.site).is_some()
    {
        None
    } else {
        let message = format!(
            "{MOOSEFS_MOUNT_POINT} is not mounted, so that guests with a disk there do not start"
        );
        Some(Problem::of_kind(FindingKind::Mount, WRITE_PROBE, message).with_command("cias run"))
    };
    Ok(problem.map(|it| it.with_state(PromiseState::Failed)))
}

/// Compares the metalogger with the metadata server's version of some seconds ago, which the
/// elector knows.
pub(super) fn check_metalogger(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let root = &system.root;
    if !node.storage().has_moosefs() {
        return Ok(None);
    }
    let Some(view) = ElectorView::read_fresh(root).filter(|view| view.leader().is_some()) else {
        return Ok(None);
    };

    let position = &view.status.position;
    let behind = position
        .version
        .saturating_sub(history::metalogger_version(root));

    let fault = match MfsDaemon::Metalogger.pid(root) {
        None => "does not run".to_owned(),
        Some(_) if behind > 0 && history::HistoryLabel::read(root)?.term == position.history => {
            format!("is {} behind", count_of(behind, "change"))
        }
        Some(_) => return Ok(None),
    };
    let message = format!("its metalogger {fault}: a takeover has one copy less to choose from");
    Ok(Some(
        Problem::of_kind(FindingKind::Metalogger, "metalogger", message).with_fix(Fix::Metalogger),
    ))
}

pub(super) fn check_kept_out_chunkserver(system: &System, _: &ProbedNode) -> Option<Problem> {
    let why = rival::quarantine_warning(&system.root)?;
    Some(
        Problem::of_kind(FindingKind::RivalChunks, "rival-chunks", why)
            .with_command("cias rival-chunks"),
    )
}

/// Only the Master runs this check, for all nodes.
pub fn check_chunks(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    if !node.is_master || detect::installed_dialect(root)?.is_none() {
        return Ok(Some(Vec::new()));
    }

    let server = MetadataClient::at_vip(root, &node.site)?;
    let query = move || {
        let usage = server.usage()?;
        let is_counting = server.is_counting_chunks()?;
        anyhow::Ok((usage, is_counting, server.chunk_matrix(true)?))
    };
    let Some(Ok((usage, is_counting, matrix))) = within(node.pace.response_timeout(), query) else {
        // The recovery has a probe of its own.
        if MfsDaemon::Master.pid(root).is_none() && hold::explanation(root, &node.site).is_some() {
            return Ok(Some(Vec::new()));
        }
        let message = "the metadata server does not answer, and all of MooseFS waits; if that lasts, end it, and it is restored from its log";
        let remedy = match MfsDaemon::Master.pid(root) {
            Some(pid) => format!("kill -KILL {pid}"),
            None => "cias run".to_owned(),
        };
        return Ok(Some(vec![
            Problem::of_kind(FindingKind::MetadataServer, "metadata-server", message)
                .with_command(remedy),
            pending(MISSING_CHUNKS_PROBLEM, "the chunks cannot be counted")
                .with_cause("metadata-server"),
        ]));
    };

    let mut disconnected = peers::all(root)?;
    disconnected.retain(|peer| {
        usage
            .iter()
            .any(|server| server.address == peer.address && !server.is_connected)
    });
    let missing = matrix.missing();

    // A node that is off has a finding of its own.
    let view = ElectorView::read_fresh(root);
    let mut findings = Vec::new();
    if usage.iter().all(|server| !server.is_connected) && diskless::is_diskless(root) {
        findings.push(Problem::of_kind(
            FindingKind::Chunks,
            "diskless",
            diskless::DISKLESS_WARNING,
        ));
    }
    for peer in &disconnected {
        let is_off = view
            .as_ref()
            .is_some_and(|view| is_voting(root) && !view.is_reachable(&peer.name));
        if !is_off && !peer.in_maintenance {
            let message = "its chunkserver is away, and with it the copies on its data disks";
            findings.push(
                Problem::of_node(FindingKind::Chunks, &peer.name, message).with_command("cias run"),
            );
        }
    }

    if missing > 0 {
        let excuse = damage::excuse(&disconnected, is_counting);
        findings.extend(damage::findings(system, node, missing, excuse.as_deref()));
    }
    Ok(Some(findings))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;
    use cias_storage::moosefs::dialect::ALL_DIALECTS;
    use cias_storage::testing::dpkg_status;

    use super::super::Pace;
    use super::*;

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
        let node = ProbedNode {
            node: cias_state::node::Node::example(site).on(tree.root()),
            is_setting_up: false,
            is_master: true,
            pace: Pace::Quick,
        };
        let advice = || {
            let fake = Fake::default();
            let system = fake.on(tree.root());
            let findings = [
                check_moosefs_mount(&system, &node).unwrap(),
                super::super::recovery::check_hold(&system, &node),
            ];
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
