//! Whether the status page shows what a stage of the trial waits for. Pure.

use cias_site::Site;
use cias_status_page::problem::UNREACHABLE_PROBLEM;
use cias_status_page::promises::{Promise, PromiseState};
use cias_status_page::snapshot::{Finding, Level, Snapshot};

use super::TAKEOVER_SERVERS;
use crate::commands::watch::view::SiteView;

/// The options of `pvesm` that name another computer.
const REMOTE_OPTIONS: [&str; 3] = ["server", "portal", "monhost"];

/// The warnings that the loss of one node explains, beside those of Ceph.
const EFFECTS_OF_LOSS: [&str; 8] = [
    "votes",
    "no-vote",
    "copies",
    "chunks",
    "metalogger",
    "memory",
    "moosefs-reserve",
    "failover",
];

/// The names of the site's storages that are on other computers.
pub(super) fn remote_storages(site: &Site) -> Vec<&str> {
    let mut names: Vec<&str> = site.nas.iter().map(|nas| nas.name.as_str()).collect();
    for storage in &site.storage {
        if REMOTE_OPTIONS
            .iter()
            .any(|it| storage.options.contains_key(*it))
        {
            names.push(&storage.name);
        }
    }
    names
}

/// The name and the subject in an id such as `mount:PATH@NODE`.
fn split_id(finding: &Finding) -> (&str, &str) {
    let id = finding.id.as_deref().unwrap_or_default();
    let problem = id.split_once('@').map_or(id, |(problem, _node)| problem);
    problem.split_once(':').unwrap_or((problem, ""))
}

/// Whether `finding` follows from the isolation, or from a choice of the site.
fn is_expected(site: &Site, finding: &Finding) -> bool {
    match split_id(finding) {
        // Ceph wants its clocks closer together than they get without a time server.
        ("mail" | "webhook" | "witness" | "qdevice" | "ceph-clock", _) => true,
        ("backup-storage" | "mount", storage) => {
            remote_storages(site).contains(&storage.trim_start_matches("/mnt/pve/"))
        }
        ("votes", _) => site.network.witness.is_some(),
        ("one-copy", _) => site.moosefs.goal == 1,
        _ => false,
    }
}

fn describe(finding: &Finding) -> String {
    format!("{}: {}", finding.node, finding.message)
}

/// The page, if it shows so many ready `nodes` and a Master. The error is a sentence.
fn page_with_master(view: &SiteView, nodes: usize) -> Result<(&Snapshot, &str), String> {
    let Some(page) = view.status.as_ref().filter(|_| view.ready_nodes >= nodes) else {
        return Err(format!(
            "{} of {nodes} nodes are ready: {}",
            view.ready_nodes,
            view.obstacle()
        ));
    };
    let master = page.election.master.as_deref();
    Ok((page, master.ok_or("there is no Master")?))
}

/// Returns the Master's name if the page is green, or else says why it is not.
pub(super) fn check_green(site: &Site, view: &SiteView, nodes: usize) -> Result<String, String> {
    let (page, master) = page_with_master(view, nodes)?;
    if let Some(finding) = page.findings.iter().find(|it| !is_expected(site, it)) {
        return Err(describe(finding));
    }
    // With a finding, the headline no longer tells whether something is pending.
    for promise in &page.promises {
        if matches!(promise.state, PromiseState::Pending | PromiseState::Unknown) {
            return Err(format!(
                "{}: {}",
                promise.name.as_str(),
                promise.notes.join("; ")
            ));
        }
    }
    if page.health.is_cluster_pending {
        return Err("a check of the cluster is pending".to_owned());
    }
    if page.findings.is_empty() && page.health.level != Level::Ok {
        return Err(page.health.summary.clone());
    }
    if view.awaits_ceph(site, nodes) {
        return Err("Ceph has no pool".to_owned());
    }
    if nodes >= TAKEOVER_SERVERS && page.election.voters_heard < TAKEOVER_SERVERS {
        return Err("fewer than three nodes have a vote".to_owned());
    }
    Ok(master.to_owned())
}

/// Returns the new Master's name if the `survivors` work again, or else says why they do not.
pub(super) fn check_takeover(
    site: &Site,
    view: &SiteView,
    survivors: usize,
    old_master: &str,
) -> Result<String, String> {
    let (page, master) = page_with_master(view, survivors)?;
    if master == old_master {
        return Err(format!("no node has taken over from {old_master}"));
    }

    for finding in &page.findings {
        let (name, subject) = split_id(finding);
        let is_loss = name == UNREACHABLE_PROBLEM && subject == old_master;
        let is_effect = finding.level == Level::Warning
            && (EFFECTS_OF_LOSS.contains(&name) || name.starts_with("ceph-"));
        if !is_loss && !is_effect && !is_expected(site, finding) {
            return Err(describe(finding));
        }
    }
    for needed in [Promise::Writes, Promise::Gateway] {
        let promise = page.promises.iter().find(|it| it.name == needed);
        if promise.is_none_or(|it| it.state > PromiseState::Ok) {
            return Err(format!(
                "the promise `{}` is not kept again",
                needed.as_str()
            ));
        }
    }
    Ok(master.to_owned())
}

/// The finding that a node's setup has stopped at a step.
pub(super) fn stopped_setup(page: &Snapshot) -> Option<String> {
    page.findings
        .iter()
        .find(|it| it.kind == "setup")
        .map(describe)
}

/// For how long successive pages have said the same.
#[derive(Default)]
pub(super) struct PageStreak {
    statement: Option<String>,
    first_time: u64,
    last_time: u64,
}

impl PageStreak {
    /// A page that is away for longer has had an outage.
    const MAX_GAP_SECONDS: u64 = 20;

    /// Adds the page of `time`, and returns the streak's seconds; 0 without a `statement`.
    pub(super) fn extend(&mut self, statement: Option<&String>, time: u64) -> u64 {
        let is_same = statement.is_some() && statement == self.statement.as_ref();
        if !is_same || time.abs_diff(self.last_time) > Self::MAX_GAP_SECONDS {
            self.statement = statement.cloned();
            self.first_time = time;
        }
        self.last_time = time;
        time.saturating_sub(self.first_time)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_flaw_of_a_page_holds_up_the_stages_that_it_concerns() {
        let site = cias_site::testing::example_site();
        let mut good: Value =
            serde_json::from_str(include_str!("../../../../docs/examples/status.json")).unwrap();
        good["nodes"][2] = good["nodes"][1].clone();
        good["findings"][0]["id"] = json!("mail@a");

        for (pointer, value, is_green, has_taken_over) in [
            ("/findings/0/id", json!("ceph-clock"), true, true),
            ("/findings/0/id", json!("votes"), false, true),
            ("/findings/0/id", json!("unreachable:old"), false, true),
            ("/findings/0/id", json!("unreachable:a"), false, false),
            ("/findings/0/id", json!("hook:x@a"), false, false),
            ("/findings/0/id", json!("mount:/mnt/mfs@a"), false, false),
            ("/findings", json!([]), false, true),
            ("/health/is_cluster_pending", json!(true), false, true),
            ("/nodes/2/state", json!("joining"), false, true),
            ("/promises/0/state", json!("unknown"), false, false),
            ("/promises/4/state", json!("pending"), false, false),
            ("/election/voters_heard", json!(2), false, true),
            ("/election/has_quorum", json!(false), false, false),
            ("/election/master", json!(null), false, false),
            ("/election/master", json!("old"), true, false),
        ] {
            let mut page = good.clone();
            *page.pointer_mut(pointer).unwrap() = value.clone();
            let view = SiteView::new(Ok(serde_json::from_value(page).unwrap()), Vec::new());
            let found = (
                check_green(&site, &view, 3).is_ok(),
                check_takeover(&site, &view, 2, "old").is_ok(),
            );
            assert_eq!(found, (is_green, has_taken_over), "{pointer} = {value}");
        }
    }

    #[test]
    fn an_outage_a_bad_page_or_another_master_begins_a_new_streak() {
        let mut streak = PageStreak::default();
        let pages = [
            (Some("a"), 0),
            (Some("a"), 9),
            (Some("a"), 60),
            (None, 61),
            (Some("a"), 62),
            (Some("b"), 63),
        ];
        let seconds =
            pages.map(|(master, time)| streak.extend(master.map(String::from).as_ref(), time));
        assert_eq!(seconds, [0, 9, 0, 0, 0, 0]);
    }
}
