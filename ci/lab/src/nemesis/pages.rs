//! Checks that no node's status page is green while a guest has been unable to write for a minute.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::observer::{NodeCommand, Observer};
use super::rules::BlockedDisk;

/// How often the pages are requested while a disk is blocked, and how long each may take.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

/// One request for each node's page.
pub(super) struct PageRequests {
    /// The disk that was blocked when they were sent.
    disk: BlockedDisk,
    sent_at: Instant,
    commands: Vec<NodeCommand>,
}

#[derive(Deserialize)]
struct StatusDocument {
    health: Health,
}

#[derive(Deserialize)]
struct Health {
    level: String,
    summary: String,
}

impl PageRequests {
    /// Each node is asked on its loopback interface, so a node that is cut off answers too.
    pub(super) fn send(observer: &Observer, disk: BlockedDisk) -> Result<Self> {
        let line = observer.rack.shell().print_status_page("/status.json");
        let mut commands = Vec::new();
        for node in 0..observer.rack.servers.len() {
            commands.extend(observer.start(node, &line)?);
        }
        Ok(Self {
            disk,
            sent_at: Instant::now(),
            commands,
        })
    }

    pub(super) fn are_due(&self) -> bool {
        self.sent_at.elapsed() >= REQUEST_INTERVAL
    }

    /// Fails if a page was green, and the disk is still blocked.
    pub(super) fn check(self, observer: &Observer) -> Result<()> {
        if !observer.rules.blocked_disks().contains(&self.disk) {
            return Ok(());
        }

        let BlockedDisk { guest, path } = &self.disk;
        let mut summaries = Vec::new();
        for mut command in self.commands {
            let node = command.node;
            let response = command.outcome()?.filter(|ended| ended.code == Some(0));
            let summary = match response {
                Some(response) => summary_unless_green(&response.text).with_context(|| {
                    format!("server {node}, while guest {guest} cannot write to {path}")
                })?,
                None => "no answer".to_owned(),
            };
            summaries.push(format!("{node}: {summary}"));
        }
        observer.log(&format!(
            "guest {guest} cannot write; the pages say {summaries:?}"
        ));
        Ok(())
    }
}

fn summary_unless_green(json: &str) -> Result<String> {
    let StatusDocument { health } = serde_json::from_str(json).context("parsing status.json")?;
    ensure!(health.level != "ok", "the status page is green");
    Ok(health.summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_green_or_has_no_verdict_fails() {
        let page = |level| format!(r#"{{"health": {{"level": "{level}", "summary": "text"}}}}"#);
        assert_eq!(summary_unless_green(&page("warning")).unwrap(), "text");
        summary_unless_green(&page("ok")).unwrap_err();
        summary_unless_green("{}").unwrap_err();
    }
}
