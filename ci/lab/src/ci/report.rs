//! The tables that `lab ci` prints.

use std::time::{Duration, UNIX_EPOCH};

use super::job::CiJob;
use super::results::{JobHistory, JobResult};

const HEADER: &str =
    "job                              result       commit   date       seconds     CPU";

fn row(result: &JobResult) -> String {
    let ended_at = UNIX_EPOCH + Duration::from_secs(result.ended_at);
    format!(
        "{:32} {:12} {:8} {:.10} {:7} {:7}",
        result.name,
        result.outcome.label(),
        result.revision.commit,
        humantime::format_rfc3339(ended_at).to_string(),
        result.seconds,
        result.cpu_seconds
    )
}

/// The jobs in their order, each with its last result.
pub(super) fn job_list(jobs: &[CiJob], history: &JobHistory) -> String {
    let mut lines = vec![HEADER.to_owned()];
    for job in jobs {
        lines.push(match history.last_result(&job.name) {
            Some(result) => row(result),
            None => format!("{:32} none", job.name),
        });
    }
    lines.join("\n")
}

/// The results of a run, the jobs that were `not_started`, and a last line with the counts.
pub(super) fn run_summary(results: &[JobResult], not_started: &[&str]) -> String {
    let mut lines: Vec<String> = results.iter().map(row).collect();
    lines.sort();
    lines.insert(0, HEADER.to_owned());
    if !not_started.is_empty() {
        lines.push(format!(
            "not run for lack of time: {}",
            not_started.join(", ")
        ));
    }

    let passed = results.iter().filter(|job| job.outcome.is_pass()).count();
    let failed = results
        .iter()
        .filter(|job| job.outcome.is_failure())
        .count();
    let skipped = not_started.len() + results.len() - passed - failed;
    lines.push(format!(
        "{passed} passed, {failed} failed, {skipped} skipped"
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ci::results::JobOutcome::{Failed, Hung, OutOfTime, Passed};
    use crate::ci::results::tests::result_on_day;

    #[test]
    fn every_job_is_counted() {
        let results =
            [Passed, Failed, Hung, OutOfTime].map(|outcome| result_on_day("a", outcome, 1));
        let summary = run_summary(&results, &["e", "f"]);
        assert!(
            summary.contains(" 1970-01-02     100      30\n"),
            "{summary}"
        );
        assert!(
            summary.ends_with("time: e, f\n1 passed, 2 failed, 3 skipped"),
            "{summary}"
        );
    }
}
