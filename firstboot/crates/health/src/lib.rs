//! Whether the site keeps its promises (docs/concepts/health.md).
//!
//! [`probes`] has the table of all probes. The collector's [`monitor`] runs them and publishes their
//! results, from which the page, the doctor, `cias status` and the [`mail`] are made. An
//! [`examination`] has all nodes run their quick probes again, and compares the nodes.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod acknowledged;
mod ages;
pub mod alerts;
mod cache;
mod causes;
pub mod doctor;
pub mod examination;
mod mail;
mod monitor;
pub mod power_cut;
pub mod probes;
pub mod status;
mod tracker;
pub mod updates;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use anyhow::{Context, Result};
use cias_cluster::last_cluster;
use cias_host::system::Sysroot;
use cias_state::pause;
use cias_status_page::promises::{HealthReading, ProbeResult, Promise, PromiseState, problems_in};
use cias_status_page::readings::Published;

/// Whether work in the background may use `/etc/pve`. A join and a rebuild unmount it, which an open
/// file could hinder.
pub fn is_unpaused_member(root: &Sysroot) -> bool {
    last_cluster::read(root).is_some() && pause::ensure_not_paused(root).is_ok()
}

/// This node's results as the monitor has just published them.
pub fn read_fresh(root: &Sysroot) -> Result<HealthReading> {
    HealthReading::fresh(root).context(
        "the status collector reports no results of its probes: /var/log/cias/status-page.log may show why",
    )
}

/// The lines of `cias status`.
pub(crate) fn status_lines(results: &[ProbeResult]) -> Vec<String> {
    let kept: Vec<&str> = Promise::ALL
        .into_iter()
        .filter(|promise| promise.state_in(results) == PromiseState::Ok)
        .map(Promise::as_str)
        .collect();

    let mut lines = Vec::new();
    if !kept.is_empty() {
        lines.push(format!(
            "health: ok on this node: {}; `cias status --watch` shows the whole site",
            kept.join(", ")
        ));
    }
    for (_, problem) in problems_in(results) {
        let state = problem.state.as_str();
        let line = format!("health: {} ({state})", problem.message);
        // Until their first run, all probes say the same.
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use cias_status_page::promises::Problem;

    use super::*;

    #[test]
    fn probes_that_say_the_same_share_a_line() {
        let results = ["first", "second"].map(|probe| ProbeResult {
            promise: Promise::Writes,
            probe: probe.to_owned(),
            problems: vec![Problem::new(PromiseState::Pending, probe, "wait")],
        });
        let mut lines = status_lines(&results);
        lines.retain(|line| line.contains("wait"));
        assert_eq!(lines, ["health: wait (pending)"]);
    }
}
