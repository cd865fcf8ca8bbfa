//! `cias doctor`: what is wrong in the cluster, and what mends it. Each node examines itself, all at the same time,
//! and the one that asks compares their charts.

mod chart;
mod compare;
mod configuration;
mod drive_cache;
mod failover;
mod finding;
mod fix;
mod free_space;
mod guests;
mod storage;

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use self::chart::{Chart, Pace};
use self::compare::Patient;
pub use self::finding::Finding;
use self::fix::Fix;
use self::guests::RunningGuests;
pub use self::storage::shared_mounts;
use crate::cluster::database::Membership;
use crate::cluster::peers::{self, Peer};
use crate::cluster::probe::Responder;
use crate::cluster::remote;
use crate::host::outcome::Class;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::{clock, command, crew, wait};
use crate::master::guard::view::View;
use crate::site::installed;
use crate::state::{journal, pause};

const LOG: &str = "/var/log/cias/operations.log";

/// How long daemons may take to catch up after a fix.
const CATCH_UP: Duration = Duration::from_secs(20);

/// How long a fix may take.
const FIX: Duration = Duration::from_mins(15);

/// The revision of the exchange between doctor and nodes. Release 0.1.0 sends none, which reads as 0.
const REVISION: u32 = 1;

/// What the doctor asks of a node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    Chart {
        pace: Pace,
        tries_multicast: bool,
        #[serde(default)]
        revision: u32,
    },
    Fix(Fix),
    Membership,
}

fn answer(system: &System, request: &Request) -> Result<Value> {
    Ok(match request {
        Request::Chart {
            pace,
            tries_multicast,
            revision,
        } => {
            let mut chart = Chart::take(&system.root, *pace, *tries_multicast)?;
            if *revision == 0 {
                adapt_to_first_release(&mut chart.findings);
            }
            to_value(chart)
        }
        Request::Fix(fix) => to_value(fix.apply(system)?),
        Request::Membership => to_value(Membership::read(&system.root)?),
    }?)
}

/// A doctor of release 0.1.0 cannot read a chart with a kind or a fix that it does not know, and would report this node
/// as unreachable. The findings keep their text and their remedy.
fn adapt_to_first_release(findings: &mut [Finding]) {
    for finding in findings {
        finding.kind = finding.kind.in_first_release();
        finding
            .fix
            .take_if(|fix| matches!(fix, Fix::WriteThrough(_)));
    }
}

fn ask<T: serde::de::DeserializeOwned>(
    system: &System,
    peer: &Peer,
    request: &Request,
    limit: Duration,
) -> Result<T> {
    if peer.name == journal::place(&system.root)?.name {
        return Ok(serde_json::from_value(answer(system, request)?)?);
    }
    remote::call(system, peer, "consult", request, limit)
}

/// `cias consult`: answers another node's doctor.
pub fn consult(root: &Sysroot) -> Result<()> {
    remote::serve(|request| {
        command::logged(root, "cias consult", LOG, |system| answer(system, &request))
    })
}

/// All members. A node whose join was never complete knows only itself.
fn members(root: &Sysroot) -> Result<Vec<Peer>> {
    let place = journal::place(root)?;
    let all = peers::all(root);
    Ok(if all.is_empty() {
        vec![Peer {
            name: place.name,
            address: place.address,
            keys: None,
            in_maintenance: false,
        }]
    } else {
        all
    })
}

/// All findings. Multicast is only tried `by_hand`, because a join at that moment needs the same port.
pub fn examine(system: &System, by_hand: bool) -> Result<Vec<Finding>> {
    examine_at(
        system,
        if by_hand { Pace::Quick } else { Pace::Patient },
        by_hand,
    )
}

fn examine_at(system: &System, pace: Pace, by_hand: bool) -> Result<Vec<Finding>> {
    let root = &system.root;
    pause::check(root)?;
    // The agent asks every few minutes, which does not belong in the log.
    let system = &System {
        root: root.clone(),
        runner: &Host::new(|_| ()),
        log: system.log,
    };
    let site = installed::load(root)?;
    let me = journal::place(root)?;
    let responder = by_hand
        .then(|| Responder::start(&site.secrets.key, &site.site.cluster_name, me.address).ok())
        .flatten();
    let patients = crew::each(&members(root)?, 128, |peer| {
        let tries_multicast = responder.is_some() && peer.name != me.name;
        let request = Request::Chart {
            pace,
            tries_multicast,
            revision: REVISION,
        };
        let mut chart: Result<Chart> = ask(system, peer, &request, pace.chart());
        let ahead = chart
            .as_ref()
            .ok()
            .zip(chart::time(system).ok())
            .map_or(0, |(chart, own)| chart.time - own);
        // Read afterwards: the node may have died just before.
        let view = View::read(root);
        let is_heard = view.as_ref().is_some_and(|view| view.hears(&peer.name));
        let guests = guests_of(root, &peer.name, chart.as_mut().ok(), view.as_ref());
        let chart = chart.map_err(|error| format!("{error:#}"));
        Patient {
            peer: peer.clone(),
            chart,
            ahead,
            is_heard,
            guests,
        }
    });

    let mut findings = guests::running_twice(&patients, |kind, id| guests::owner(root, kind, id));
    findings.extend(compare::findings(&me.name, &patients));

    let is_in_maintenance = |name: &str| {
        patients
            .iter()
            .any(|each| each.peer.name == name && each.peer.in_maintenance)
    };
    findings.extend(
        failover::members_without_vote(root)
            .into_iter()
            .filter(|each| !is_in_maintenance(&each.node)),
    );
    findings.sort_by_key(|finding| finding.kind);
    Ok(findings)
}

/// The guests that run on a node. Its heartbeat stands in if the node does not answer or is of release 0.1.0, whose
/// chart then also gets the finding about frozen guests.
fn guests_of(
    root: &Sysroot,
    node: &str,
    chart: Option<&mut Chart>,
    view: Option<&View>,
) -> RunningGuests {
    if let Some(guests) = chart.as_ref().and_then(|chart| chart.guests.clone()) {
        return guests;
    }
    let Some((_, heartbeat)) =
        view.and_then(|view| view.hosts().find(|(card, _)| card.name == node))
    else {
        return RunningGuests::default();
    };

    if let Some(chart) = chart {
        chart
            .findings
            .extend(guests::frozen_by_heartbeat(node, heartbeat));
    }
    RunningGuests::of_heartbeat(root, heartbeat)
}

/// What the command prints.
#[derive(Debug, Serialize)]
pub struct Report {
    /// What `--fix` has done.
    pub fixed: Vec<String>,
    /// What is wrong now.
    pub findings: Vec<Finding>,
}

impl Report {
    /// For people.
    pub fn show(&self) -> String {
        let none = self
            .findings
            .is_empty()
            .then(|| "nothing is wrong".to_owned());
        let fixed = self.fixed.iter().map(|line| format!("done on {line}"));
        fixed
            .chain(self.findings.iter().flat_map(Finding::lines))
            .chain(none)
            .map(|line| line + "\n")
            .collect()
    }

    /// Fails if there is a finding.
    pub fn judge(&self) -> Result<()> {
        match self.findings.len() {
            0 => Ok(()),
            count => Err(Class::Failed.error(format!(
                "findings: {count}; begin with the first, from which others may follow"
            ))),
        }
    }
}

/// Examines, and if it `fixes`, does what loses no data: one fix at a time, as each may change what is found.
pub fn run(root: &Sysroot, fixes: bool, is_patient: bool) -> Result<Report> {
    command::logged(root, "cias doctor", LOG, |system| {
        let look = || {
            examine_at(
                system,
                if fixes || is_patient {
                    Pace::Patient
                } else {
                    Pace::Quick
                },
                true,
            )
        };
        let mut report = Report {
            fixed: Vec::new(),
            findings: look()?,
        };
        let mut tried = Vec::new();
        let due = |finding: &Finding| Some((finding.node.clone(), finding.fix.clone()?));
        let is_new = |next: &(String, Fix), tried: &[_]| fixes && !tried.contains(next);
        while let Some((found, next)) = report.findings.iter().find_map(|finding| {
            Some((
                &finding.found,
                due(finding).filter(|next| is_new(next, &tried))?,
            ))
        }) {
            let (node, fix) = &next;
            let sentence = format!("{node}: {}", fix.sentence());
            system.log.say(&format!("{node}: {found}"));
            system.log.say(&sentence);
            let mut patience = Duration::ZERO;
            for peer in members(root)?.iter().filter(|peer| peer.name == *node) {
                match ask(system, peer, &Request::Fix(fix.clone()), FIX) {
                    Ok(()) => {
                        report.fixed.push(sentence.clone());
                        patience = CATCH_UP;
                    }
                    Err(error) => system.log.say(&format!("warning: that failed: {error:#}")),
                }
            }
            let begin = clock::monotonic();
            report.findings = look()?;
            while report
                .findings
                .iter()
                .filter_map(due)
                .any(|still| still == next)
                && clock::since(begin) < patience
            {
                system.runner.sleep(wait::LOOK)?;
                report.findings = look()?;
            }
            tried.push(next);
        }
        Ok(report)
    })
}

#[cfg(test)]
mod tests {
    use super::finding::Kind;
    use super::*;

    #[test]
    fn doctors_and_nodes_of_the_first_release_understand_this_one() {
        let old_chart = r#"{"time":1,"pmxcfs":"quorate","online":["a"],"key":"","is_master":true,"hears_master":true,
            "rebuilder":null,"findings":[]}"#;
        assert_eq!(
            serde_json::from_str::<Chart>(old_chart).unwrap().guests,
            None
        );

        let new_kinds = [
            Kind::DiskFull,
            Kind::SetAside,
            Kind::Frozen,
            Kind::SiteMaintenance,
            Kind::RivalChunks,
        ];
        let mut findings = new_kinds.map(|kind| Finding::new(kind, "a", ""));
        adapt_to_first_release(&mut findings);
        let sent = findings.map(|finding| to_value(finding.kind).unwrap());
        assert_eq!(sent, ["disk", "disk", "no-master", "no-master", "chunks"]);
    }
}
