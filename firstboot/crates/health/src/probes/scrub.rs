//! Reports what the scrub has recorded.

use anyhow::Result;
use cias_host::system::System;
use cias_host::{quote, text};
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::moosefs::file_users;
use cias_storage::moosefs::scrub_record::{COPIES_DIFFERED, ScrubRecord};

use super::ProbedNode;

pub(super) const SCRUB_PROBE: &str = "scrub";

const COPIES_DIFFER: &str =
    "has copies that differ: choose the good one before a node restarts, or MooseFS keeps either";

/// The runs of about an hour. A single one may fail because a daemon restarts.
const FAILED_RUNS_UNTIL_WARNING: u32 = 12;

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    if !node.is_master {
        return Ok(Vec::new());
    }
    let record = ScrubRecord::read(&system.root)?;

    let mut problems = Vec::new();
    if !record.differences.is_empty() || !record.vanished.is_empty() {
        let guests = file_users::readable_guests(&system.root, node.pace.response_timeout() / 2);
        let mut warn = |name: &str, file: &str, what: &str| {
            let id = format!("{name}:{}", text::line(file));
            let message = format!("{} {what}", file_users::file_label(file, &guests));
            let command = format!("cias repair {} --compare", quote::argument(file));
            problems.push(Problem::of_kind(FindingKind::Chunks, id, message).with_command(command));
        };
        for file in record.differences.keys() {
            warn("differing-copies", file, COPIES_DIFFER);
        }
        for file in record.vanished.keys() {
            warn("copies-differed", file, COPIES_DIFFERED);
        }
    }
    if record.failed_runs >= FAILED_RUNS_UNTIL_WARNING {
        let message = format!("the scrub cannot compare the copies: {}", record.last_error);
        problems.push(
            Problem::of_kind(FindingKind::Chunks, SCRUB_PROBE, message)
                .with_command("cias watch scrub"),
        );
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::super::{example_node, summary};
    use super::*;

    fn check_record(text: &str) -> Result<Vec<Problem>> {
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n/etc/pve/priv/cias/health/scrub.json = {text}\n"
        ));
        check(&Fake::default().on(tree.root()), &example_node())
    }

    #[test]
    fn differences_and_a_scrub_that_keeps_failing_are_warnings() {
        for (record, wanted) in [
            (r#"{"failed_runs": 11}"#, ""),
            (r#"{"failed_runs": 12}"#, "warning scrub"),
            (
                r#"{"vanished": {"/mnt/mfs/a": [0, 7]}}"#,
                "warning copies-differed:/mnt/mfs/a",
            ),
            (
                r#"{"differences": {"/mnt/mfs/a": {"7": {"id": 1, "version": 1, "valid_on": []}}}}"#,
                "warning differing-copies:/mnt/mfs/a",
            ),
        ] {
            assert_eq!(summary(check_record(record)), wanted);
        }
    }

    #[test]
    fn a_damaged_record_is_not_healthy() {
        let error = check_record("{").unwrap_err();
        assert!(error.to_string().contains("remove it"), "{error}");
    }
}
