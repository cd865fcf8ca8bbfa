//! Decides which problems make it unsafe to take a node out of service. All others, such as a worn
//! disk or a missed backup, are no worse during an update.

use cias_status_page::promises::{Problem, PromiseState};

/// By [`Problem::name`].
const UNSAFE: &[&str] = &[
    // A node is away or unfinished, or nothing is known of it.
    "unreachable",
    "silent",
    "slow",
    "collector",
    "members",
    "setup",
    "half-joined",
    "rebuilding",
    "recovery",
    // The cluster may not keep its quorum or its Master.
    "no-quorum",
    "no-master",
    "no-vote",
    "votes",
    "qdevice",
    "witness",
    "two-histories",
    "pmxcfs-down",
    "pmxcfs-behind",
    "cluster-conf",
    "cluster-key",
    "outdated-conf",
    // A node may not come back from its reboot, or the last packages have broken it.
    "stranger",
    "host-name",
    "firewall",
    "lan",
    "network",
    "service",
    "packages",
    // Guests cannot migrate safely.
    "runs-twice",
    "frozen",
    "site-maintenance",
    "ha-disarmed",
    "ha-stopped",
    "migration-network",
    // The storage does not work, or may not work without one node.
    "write",
    "waits",
    "hangs",
    "disk",
    "disk-full",
    "chunkserver",
    "chunks",
    "missing-chunks",
    "rival-chunks",
    "copies",
    "one-copy",
    "metadata-server",
    "metalogger",
];

/// Space that is running short is harmless, but not a file system that is full or a disk that is dying.
const UNSAFE_IF_FAILED: [&str; 4] = ["space", "moosefs", "thin-pool", "smart"];

/// Whether an update has to wait for the end of `problem`.
pub(super) fn is_obstacle(problem: &Problem, accepts_pending: bool) -> bool {
    let name = problem.name();
    match problem.state {
        PromiseState::Unused | PromiseState::Ok | PromiseState::Acknowledged => false,
        PromiseState::Pending if accepts_pending => false,
        PromiseState::Pending | PromiseState::Unknown | PromiseState::Warning => {
            UNSAFE.contains(&name)
        }
        PromiseState::Failed => UNSAFE.contains(&name) || UNSAFE_IF_FAILED.contains(&name),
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
        // The results are for the start of a node's turn, and for the time during it.
        for (id, state, wanted) in [
            ("worn:nvme0n1@a", Warning, [false, false]),
            ("backup:101@a", Failed, [false, false]),
            ("backups@a", Pending, [false, false]),
            ("pve-versions", Warning, [false, false]),
            ("space:/@a", Warning, [false, false]),
            ("space:/@a", Failed, [true, true]),
            ("unreachable:b", Failed, [true, true]),
            ("write@a", Unknown, [true, true]),
            ("copies", Pending, [true, false]),
            ("witness", Acknowledged, [false, false]),
        ] {
            let problem = Problem::new(state, id, "");
            let found = [false, true].map(|accepts_pending| is_obstacle(&problem, accepts_pending));
            assert_eq!(found, wanted, "{id}: {state:?}");
        }
    }

    #[test]
    fn each_name_is_one_that_a_check_still_uses() {
        let mut sources = product_sources();
        sources.retain(|file| file.path.contains("status"));
        let is_written = |text: String| sources.iter().any(|file| file.text.contains(&text));
        for name in UNSAFE.iter().chain(&UNSAFE_IF_FAILED) {
            let is_kind = serde_json::from_value::<FindingKind>((*name).into()).is_ok();
            let is_id = is_written(format!("\"{name}\"")) || is_written(format!("\"{name}:"));
            assert!(is_kind || is_id, "{name}");
        }
    }
}
