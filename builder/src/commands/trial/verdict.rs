//! Whether the status page shows what a stage of the trial waits for. Pure.

use cias_site::Site;
use cias_status_page::problem::UNREACHABLE_PROBLEM;
use cias_status_page::promises::{Promise, PromiseState};
use cias_status_page::snapshot::{Finding, Level, Snapshot};

use super::TAKEOVER_SERVERS;
use crate::commands::watch::view::SiteView;

/// The options of `pvesm` that name another computer.
const REMOTE_OPTIONS: [&str; 3] = ["server", "portal", "monhost"];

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

/// Whether `finding` says that something outside the cluster cannot be reached.
pub(super) fn is_caused_by_isolation(site: &Site, finding: &Finding) -> bool {
    let id = finding.id.as_deref().unwrap_or_default();
    let problem = id.split_once('@').map_or(id, |(problem, _node)| problem);
    match problem.split_once(':') {
        Some(("backup-storage" | "mount", storage)) => {
            remote_storages(site).contains(&storage.trim_start_matches("/mnt/pve/"))
        }
        _ => ["mail", "webhook", "witness", "qdevice"].contains(&problem),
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
    Ok((
        page,
        page.election
            .master
            .as_deref()
            .ok_or("there is no Master")?,
    ))
}

/// Returns the Master's name if the page is green, or else says why it is not.
pub(super) fn check_green(site: &Site, view: &SiteView, nodes: usize) -> Result<String, String> {
    let (page, master) = page_with_master(view, nodes)?;
    if let Some(finding) = page
        .findings
        .iter()
        .find(|it| !is_caused_by_isolation(site, it))
    {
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

    let loss = format!("{UNREACHABLE_PROBLEM}:{old_master}");
    for finding in page.findings.iter().filter(|it| it.level == Level::Error) {
        if finding.id.as_ref() != Some(&loss) && !is_caused_by_isolation(site, finding) {
            return Err(describe(finding));
        }
    }
    let writes = page.promises.iter().find(|it| it.name == Promise::Writes);
    if writes.is_none_or(|it| it.state > PromiseState::Ok) {
        return Err("the shared storage is not known to take writes".to_owned());
    }
    Ok(master.to_owned())
}
