//! Security updates that have waited for too long, and package lists that would hide them.

use anyhow::Result;
use cias_host::clock;
use cias_host::system::System;
use cias_status_page::problem::Problem;

use super::{ProbedNode, warning};
use crate::updates::UPDATE_AGES;

const TWO_WEEKS_SECONDS: u64 = 14 * 86_400;

pub(super) fn check(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let ages = UPDATE_AGES.read_or_default(&system.root)?;
    let is_overdue = |since: &u64| clock::unix_now() >= since + TWO_WEEKS_SECONDS;

    let mut problems = Vec::new();
    if let Some((name, _)) = ages.security.iter().find(|(_, since)| is_overdue(since)) {
        let message = format!("security updates have waited for two weeks: one is for {name}");
        problems.push(warning("security-updates", message).with_command("cias update"));
    }
    if ages.unknown_since.as_ref().is_some_and(is_overdue) {
        let message =
            "its pending updates have been unknown for two weeks: apt lacks current lists";
        problems.push(warning("update-lists", message).with_command("apt-get update"));
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn both_warnings_come_after_two_weeks() {
        for (days, wanted) in [
            (13, ""),
            (14, "warning security-updates, warning update-lists"),
        ] {
            let since = clock::unix_now() - days * 86_400;
            let ages = format!(r#"{{"security":{{"a":{since}}},"unknown_since":{since}}}"#);
            let tree = Tree::from_text(&format!("{UPDATE_AGES} = {ages}\n"));
            let found = check(&Fake::default().on(tree.root()), &example_node());
            assert_eq!(summary(found), wanted);
        }
    }
}
