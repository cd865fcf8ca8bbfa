//! The text of `cias status`: the verdict, the nodes, the guests, this node's state, and the URLs.

use cias_cluster::nodes;
use cias_host::clock;
use cias_host::text::{line, message};
use cias_state::journal::StageRecord;

use super::summary::StatusSummary;
use super::votes::ElectionStatus;
use super::{NodeStatus, OverallState, VipStatus, command_lines, guests};

impl NodeStatus {
    /// `is_verbose` adds step counts, frame counters, machine ids and whole command lines.
    pub fn to_text(&self, is_verbose: bool) -> String {
        let table = match &self.nodes_error {
            Some(error) => vec![format!("nodes: {error}")],
            None => nodes::table(&self.nodes, is_verbose, clock::unix_now()),
        };
        let guests = match &self.guests_error {
            Some(error) => vec![format!("guests: {error}")],
            None => guests::lines(self.guests.as_deref().unwrap_or_default()),
        };
        let mut paragraphs = vec![
            paragraph(&[StatusSummary::of(self).line()]),
            paragraph(&table),
            paragraph(&guests),
            self.setup_text(is_verbose) + &paragraph(&self.service_lines(is_verbose)),
            paragraph(&self.url_lines()),
        ];
        paragraphs.retain(|text| !text.is_empty());

        let text = paragraphs.join("\n");
        if is_verbose {
            return text;
        }
        text.split_inclusive('\n')
            .map(command_lines::shorten)
            .collect()
    }

    fn setup_text(&self, is_verbose: bool) -> String {
        let mut lines = vec![line(&self.headline())];
        if is_verbose {
            lines.extend(self.stages.iter().map(|stage| line(&stage_line(stage))));
        }
        for warning in &self.warnings {
            lines.push(format!("warning: {}", line(warning)));
        }
        for (label, text) in [
            ("reason", &self.error),
            ("overdue", &self.overdue),
            ("what to do", &self.remedy),
        ] {
            if let Some(text) = text {
                lines.push(format!("{label}: {}", message(text)));
            }
        }
        lines.join("\n") + "\n"
    }

    fn service_lines(&self, is_verbose: bool) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.nic_summary.iter().map(|nics| format!("NICs: {nics}")));
        lines.extend(self.vip.iter().map(vip_line));
        lines.extend(self.votes.iter().flat_map(ElectionStatus::lines));
        lines.extend(self.health.as_deref().map_or_default(crate::status_lines));
        if let Some(updates) = &self.updates {
            let reasons = updates.unknown_reason.iter().chain(&updates.reboot_reason);
            let reasons: Vec<String> = reasons.map(|reason| format!(" ({reason})")).collect();
            lines.push(format!(
                "updates of this node: {updates}{}",
                reasons.concat()
            ));
        }
        lines.extend(self.update_problem.clone());
        if self.site_maintenance {
            lines.push(
                "the site is in maintenance: no guest is taken over until `cias maintenance off --site`".to_owned(),
            );
        }

        if let Some(agent) = &self.agent {
            // During the setup, what the agent hears often explains a wait.
            if agent.running && (is_verbose || self.state != OverallState::Done) {
                lines.push(agent.published.activity_line());
            }
            if agent.running && is_verbose {
                lines.extend(agent.published.detail_lines());
            }
            lines.extend(agent.problem_lines());
        }
        lines
    }

    fn url_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(url) = &self.status_page_url {
            lines.push(format!("status page: {url}"));
        }
        let is_lan_url = |url: &&String| self.wan_urls.iter().all(|wan| wan.url != **url);
        lines.extend(self.web_urls.iter().filter(is_lan_url).cloned());
        lines.extend(self.wan_urls.iter().map(ToString::to_string));
        lines
    }
}

/// Joins the lines. Each is escaped, because it may quote another machine.
fn paragraph(lines: &[String]) -> String {
    lines.iter().map(|text| line(text) + "\n").collect()
}

fn stage_line(stage: &StageRecord) -> String {
    let done = stage.steps.iter().filter(|step| step.progress.is_done());
    let resumed = stage
        .resumed
        .as_ref()
        .map_or_default(|resumed| format!(", {resumed}"));
    format!(
        "{}: {} of {} steps done{resumed}",
        stage.name,
        done.count(),
        stage.steps.len()
    )
}

fn vip_line(vip: &VipStatus) -> String {
    let address = vip.address;
    let location = if vip.is_held_here { "here" } else { "not here" };
    let objection = vip
        .objection
        .as_ref()
        .map_or_default(|reason| format!(": {reason}"));
    format!("the Master's address {address} is {location}{objection}")
}
