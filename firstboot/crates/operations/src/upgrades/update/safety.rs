//! Decides which problems hold an update up, by [`Problem::name`]. Any that is not listed here does,
//! and so does a probe without a result, which reports under its own name.

use std::collections::BTreeSet;

use cias_status_page::promises::{Problem, PromiseState};

/// These are no worse while a node is out of service.
const HARMLESS: &[&str] = &[
    // Wear, speed and spare links.
    "worn",
    "temperature",
    "smart-unreadable",
    "slow-disk",
    "slow-disks",
    "packet-loss",
    "link",
    "bond-links",
    "corosync-link",
    "bond-mode",
    "bond-speed",
    "mixed-bond",
    // The plan judges by itself where guests can go.
    "survival",
    "failover",
    "memory",
    "lock",
    "set-aside",
    "vlan",
    "storage-space",
    // The reboot of a job's target makes it fail.
    "replication",
    // Not `differing-copies`: a reboot makes MooseFS keep either of those.
    "scrub",
    "copies-differed",
    // Backups, certificates and alerts.
    "backup",
    "backups",
    "backup-storage",
    "backup-storages",
    "site-backup-storages",
    "bundle",
    "cron",
    "job",
    "certificate",
    "certificates",
    "site-certificates",
    "alarms",
    "mail",
    "webhook",
    "gateway-login",
    // Settings, and what a reboot or the update itself repairs.
    "stopped-services",
    "barriers",
    "disk-driver",
    "drive-cache",
    "diskless",
    "guest-filter",
    "noexec",
    "open-storage",
    "open-mount",
    "old-mount",
    "moosefs-version",
    "site-file",
    "sshd",
    "settings",
    "hook",
    "template",
    "release",
    "pve-versions",
    "update",
    "pending-updates",
    "security-updates",
    "update-lists",
    "maintenance",
];

/// Space that is running short is harmless, unlike a file system that is full or unreadable. So
/// are those of Ceph's warnings that concern neither its daemons nor its copies.
const HARMLESS_AS_WARNING: &[&str] = &[
    "ceph-check",
    "ceph-headroom",
    "ceph-idle-osd",
    "ceph-space",
    "space",
    "data-space",
    "thin-pool",
    "zfs-space",
    "zfs-sync",
    "moosefs",
    "moosefs-reserve",
];

/// An updated monitor reports keys of the old type as errors, and they can be replaced only once all
/// nodes are updated.
const OLD_CEPH_KEYS: &str = "ceph-check:AUTH_INSECURE_";

/// If one of these appears during the update, the new packages may be the cause.
const HARMLESS_IF_KNOWN: [&str; 7] = [
    "stopped", "crashed", "ha-error", "restart", "gateway", "down", "storage",
];

/// Whether an update has to wait for the end of `problem`. It began with the `known` ids.
pub(super) fn is_obstacle(
    problem: &Problem,
    known: &BTreeSet<String>,
    accepts_pending: bool,
) -> bool {
    let name = problem.name();
    match problem.state {
        PromiseState::Unused | PromiseState::Ok | PromiseState::Acknowledged => false,
        PromiseState::Pending if accepts_pending => false,
        PromiseState::Warning if HARMLESS_AS_WARNING.contains(&name) => false,
        _ if problem.id.starts_with(OLD_CEPH_KEYS) => false,
        _ if HARMLESS_IF_KNOWN.contains(&name) => !known.contains(&problem.id),
        _ => !HARMLESS.contains(&name),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::sources::product_sources;
    use cias_status_page::problem::FindingKind;

    use super::*;

    #[test]
    fn only_what_endangers_the_cluster_holds_an_update_up() {
        use PromiseState::{Acknowledged, Failed, Pending, Unknown, Warning};
        let known = ["crashed:101@a", "storage:guests@a", "copies"]
            .map(String::from)
            .into();
        // The results are for the start of a node's turn, and for the time during it.
        for (id, state, wanted) in [
            ("worn:nvme0n1@a", Warning, [false, false]),
            ("backup:101@a", Failed, [false, false]),
            ("backups@a", Pending, [false, false]),
            ("pve-versions", Warning, [false, false]),
            ("space:/@a", Warning, [false, false]),
            ("space:/@a", Failed, [true, true]),
            (
                "ceph-check:AUTH_INSECURE_SERVICE_TICKETS",
                Failed,
                [false, false],
            ),
            ("ceph-check:PG_DAMAGED", Failed, [true, true]),
            ("ceph-headroom", Warning, [false, false]),
            ("unreachable:b", Failed, [true, true]),
            ("crashed:101@a", Warning, [false, false]),
            ("crashed:102@a", Warning, [true, true]),
            ("storage:guests@a", Failed, [false, false]),
            ("storage:guests@b", Failed, [true, true]),
            ("replication:101-0@a", Pending, [false, false]),
            ("differing-copies:/mnt/mfs/a", Warning, [true, true]),
            ("copies-differed:/mnt/mfs/a", Warning, [false, false]),
            ("scrub", Warning, [false, false]),
            ("of-a-later-release", Warning, [true, true]),
            ("space@a", Unknown, [true, true]),
            ("write@a", Unknown, [true, true]),
            ("copies", Pending, [true, false]),
            ("witness", Acknowledged, [false, false]),
        ] {
            let problem = Problem::new(state, id, "");
            let found =
                [false, true].map(|accepts_pending| is_obstacle(&problem, &known, accepts_pending));
            assert_eq!(found, wanted, "{id}: {state:?}");
        }
    }

    #[test]
    fn each_name_is_one_that_a_check_still_uses() {
        let mut sources = product_sources();
        sources.retain(|file| {
            ["health", "status", "notify"]
                .iter()
                .any(|part| file.path.contains(part))
        });
        let is_written = |text: String| sources.iter().any(|file| file.text.contains(&text));
        for name in HARMLESS
            .iter()
            .chain(HARMLESS_AS_WARNING)
            .chain(&HARMLESS_IF_KNOWN)
        {
            let is_kind = serde_json::from_value::<FindingKind>((*name).into()).is_ok();
            let is_id = is_written(format!("\"{name}\"")) || is_written(format!("\"{name}:"));
            assert!(is_kind || is_id, "{name}");
        }
    }
}
