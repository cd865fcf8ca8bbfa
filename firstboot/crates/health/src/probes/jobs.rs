//! The commands that cron starts, such as `cias export-vms`.

use anyhow::Result;
use cias_host::clock;
use cias_host::system::System;
use cias_state::jobs::{FAILED_JOBS_DIR, JobFailure};
use cias_status_page::problem::Problem;

use super::{ProbedNode, warning};

pub(super) const JOB_PROBLEM: &str = "job";

/// A reboot of another node may spoil a run or two of the job that runs every five minutes. Until
/// then a failure is not even pending, which would hold up an update.
const GRACE_SECONDS: u64 = 12 * 60;

pub(super) fn check(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let mut problems = Vec::new();
    for job in root.try_list_dir(FAILED_JOBS_DIR)? {
        // A file that is being written has a name that begins with a dot.
        if !job.starts_with('.')
            && let Some(failure) =
                root.try_read_json::<JobFailure>(&format!("{FAILED_JOBS_DIR}/{job}"))?
            && clock::unix_now().abs_diff(failure.since) >= GRACE_SECONDS
        {
            let message = format!("the scheduled job {job} has failed: {}", failure.error);
            let problem = warning(format!("{JOB_PROBLEM}:{job}"), message);
            problems.push(problem.with_command(format!("cias {job}")));
        }
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use cias_host::outcome::ErrorClass;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;
    use cias_state::jobs::record;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_job_is_a_warning_from_its_lasting_failure_until_it_succeeds() {
        let tree = Tree::from_text("/var/lib/cias/\n");
        let root = tree.root();
        let fake = Fake::default();
        let problems_after = |result: Result<()>| {
            let is_ok = result.is_ok();
            assert_eq!(record(&root, "export-vms", result).is_ok(), is_ok);
            summary(check(&fake.on(tree.root()), &example_node()))
        };
        let fail = |class: ErrorClass| Err(class.error("why"));

        assert_eq!(problems_after(Ok(())), "");
        assert_eq!(problems_after(fail(ErrorClass::Failed)), "");

        let since = clock::unix_now() - GRACE_SECONDS;
        put(
            &root.path(&format!("{FAILED_JOBS_DIR}/export-vms")),
            format!(r#"{{"since": {since}, "error": ""}}"#),
        );
        for class in [ErrorClass::Failed, ErrorClass::TryLater] {
            assert_eq!(problems_after(fail(class)), "warning job:export-vms");
        }
        assert_eq!(problems_after(Ok(())), "");
    }
}
