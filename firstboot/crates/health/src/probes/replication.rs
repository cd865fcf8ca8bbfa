//! Whether the replication jobs of this node's guests keep their replicas up to date.

use anyhow::Result;
use cias_host::clock;
use cias_host::system::System;
use cias_platform::replication::{self, JobState};
use cias_status_page::promises::Problem;

use super::backups::local_time;
use super::calendar::{Schedule, format_local_time};
use super::{Outcome, ProbedNode, pending, warning};

/// Proxmox VE repeats a failed job at least this often.
const OVERDUE_SECONDS: u64 = 30 * 60;

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let jobs = replication::job_states(&system.root, &node.identity.name)?;
    if jobs.is_empty() {
        return Ok(None);
    }
    let utc_now = clock::unix_now();
    let now = local_time(system)?;
    // A node runs one job at a time, and a first copy may take hours.
    let is_busy = jobs.iter().any(|job| job.is_running);

    let judge = |job: &JobState| {
        let last_sync = (job.last_sync + now).saturating_sub(utc_now);
        let due = Schedule::parse(&job.schedule)
            .and_then(|it| it.last_due(last_sync, now.saturating_sub(OVERDUE_SECONDS)));
        problem_of(job, due, is_busy)
    };
    Ok(Some(jobs.iter().filter_map(judge).collect()))
}

/// `missed` is the local time of a run that should long have succeeded.
fn problem_of(job: &JobState, missed: Option<u64>, is_busy: bool) -> Option<Problem> {
    let cause = match &job.error {
        Some(error) => format!("has failed: {error}"),
        None => format!("is overdue: it was due at {}", format_local_time(missed?)),
    };
    // A reboot of the target makes a job fail once.
    let counts = job.fail_count > 1 || (missed.is_some() && !is_busy);
    let problem = if counts { warning } else { pending };
    let message = format!(
        "the replication of guest {} to {} {cause}",
        job.guest, job.target
    );
    Some(problem(format!("replication:{}", job.id), message).with_command("pvesr status"))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_job_counts_once_it_has_failed_twice_or_is_half_an_hour_late() {
        const WARNING: &str = "warning replication:101-0";
        const PENDING: &str = "pending replication:101-0";
        for (settings, minutes_ago, state, wanted, text) in [
            ("", 40, "", "", ""),
            (
                "",
                50,
                "",
                WARNING,
                "to b is overdue: it was due at 2026-01-15 12:00",
            ),
            ("", 50, r#","pid":7"#, PENDING, "overdue"),
            ("", 50, r#","pid":8"#, WARNING, "overdue"),
            ("schedule 3:00", 500, "", "", ""),
            ("schedule 3:00", 600, "", WARNING, "2026-01-15 03:00"),
            (
                "",
                20,
                r#","fail_count":1,"error":"no tunnel""#,
                PENDING,
                "no tunnel",
            ),
            (
                "",
                20,
                r#","fail_count":2,"error":"out of space""#,
                WARNING,
                "failed: out of space",
            ),
            (
                "",
                50,
                r#","fail_count":1,"error":"no tunnel""#,
                WARNING,
                "no tunnel",
            ),
            ("disable", 999, "", "", ""),
            ("remove_job full", 999, "", "", ""),
        ] {
            let last_sync = clock::unix_now() - minutes_ago * 60;
            // Guest 102 is on another node.
            let tree = Tree::from_text(&format!(
                "/proc/7/\n/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/qemu-server/101.conf = x\n\
                 /etc/pve/replication.cfg = local: 102-0\\n\\ttarget c\\n\\nlocal: 101-0\\n\\ttarget b\\n\\t{settings}\n\
                 /var/lib/pve-manager/pve-replication-state.json = {{\"101\":{{\"local/b\":{{\"last_sync\":{last_sync}{state}}}}}}}\n"
            ));
            let fake = Pve9Fake::default().prints("date", "2026-01-15T12:42:00Z\n");
            let check = || check(&fake.on(tree.root()), &example_node());

            assert_eq!(summary(check()), wanted, "{settings} {minutes_ago} {state}");
            let problems = check().unwrap().unwrap_or_default();
            assert!(
                problems.iter().all(|it| it.message.contains(text)),
                "{problems:?}"
            );
        }
    }
}
