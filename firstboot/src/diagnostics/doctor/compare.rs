//! What only the charts of all nodes together show. Pure.

use super::chart::{Chart, Pmxcfs};
use super::finding::{Finding, Kind};
use super::fix::Fix;
use crate::cluster::peers::Peer;

/// Clocks may differ by so many seconds.
const SKEW: i64 = 5;

/// One member, as the doctor has found it.
pub struct Patient {
    pub peer: Peer,
    /// Its chart, or why there is none.
    pub chart: Result<Chart, String>,
    /// By how many seconds its clock is ahead of this node's.
    pub ahead: i64,
    /// This node's guard hears it.
    pub is_heard: bool,
}

type Answered<'a> = (&'a Patient, &'a Chart);

/// All findings of the doctor on the node `me`.
pub fn findings(me: &str, patients: &[Patient]) -> Vec<Finding> {
    let answered: Vec<Answered> =
        patients.iter().filter_map(|patient| Some((patient, patient.chart.as_ref().ok()?))).collect();
    let silent: Vec<&Peer> = patients
        .iter()
        .filter(|patient| patient.chart.is_err() && !patient.is_heard)
        .map(|patient| &patient.peer)
        .collect();
    let mut all: Vec<Finding> = answered.iter().flat_map(|(_, chart)| chart.findings.clone()).collect();
    all.retain(|finding| silent.iter().all(|peer| peer.name != finding.node));
    all.extend(
        two_histories(me, &answered)
            .map_or_else(|| databases(me, &answered, &silent), |finding| vec![finding]),
    );
    all.extend(clocks(&answered));
    all.extend(masters(me, &answered, !silent.is_empty()));
    for Patient { peer, chart, is_heard, .. } in
        patients.iter().filter(|patient| !patient.peer.in_maintenance)
    {
        all.extend(chart.as_ref().err().map(|why| {
            if *is_heard {
                let found =
                    format!("it lives, but ssh fails, as when its /etc/pve hangs; use its console ({why})");
                Finding::new(Kind::Silent, &peer.name, found).cured_by("service ssh start; cias doctor --fix")
            } else {
                let found =
                    format!("{} is silent: switch it on, or remove it if it is off for good", peer.name);
                Finding::new(Kind::Silent, me, found).cured_by(format!("cias remove {}", peer.name))
            }
        }));
    }
    all.retain(|finding| {
        finding.node == me
            || !patients.iter().any(|each| each.peer.name == finding.node && each.peer.in_maintenance)
    });
    all.sort_by_key(|finding| finding.kind);
    all
}

/// When two such sides meet, pmxcfs throws all changes of one away.
fn two_histories(me: &str, answered: &[Answered]) -> Option<Finding> {
    let writing =
        || answered.iter().filter(|(_, chart)| matches!(chart.pmxcfs, Pmxcfs::Quorate | Pmxcfs::Alone));
    let is_apart = |(one, chart): &Answered, (other, its): &Answered| {
        one.peer.name != other.peer.name
            && !chart.online.contains(&other.peer.name)
            && !its.online.contains(&one.peer.name)
    };
    let (one, other) = writing().find_map(|one| {
        Some((&one.0.peer.name, &writing().find(|other| is_apart(one, other))?.0.peer.name))
    })?;
    let found = format!(
        "{one} and {other} each write to an /etc/pve of their own: restart neither, for when they meet all changes of one side are lost"
    );
    Some(Finding::new(Kind::TwoHistories, me, found).cured_by("cias rebuild"))
}

fn databases(me: &str, answered: &[Answered], silent: &[&Peer]) -> Vec<Finding> {
    let with = |state| answered.iter().find(move |(_, chart)| chart.pmxcfs == state);
    let quorate = with(Pmxcfs::Quorate);
    // Of two nodes the sound one has no quorum without the other.
    let donor = quorate.or_else(|| with(Pmxcfs::Outvoted));
    let mut all = Vec::new();
    for (patient, chart) in answered {
        let finding = |kind, found: &str| Finding::new(kind, &patient.peer.name, found);
        let fetch = |(donor, _): &Answered| Fix::FetchFrom(donor.peer.name.clone());
        all.push(match (chart.pmxcfs, quorate) {
            (Pmxcfs::Down, _) => finding(Kind::PmxcfsDown, "pmxcfs does not run, or hangs: there is no /etc/pve, and no guest can be started").fixed_by(quorate.map_or(Fix::Restart, fetch)),
            (Pmxcfs::Empty, _) => {
                let empty = finding(Kind::ClusterConf, "its /etc/pve lacks the cluster's files, so that it knows no guests");
                if let Some(donor) = donor { empty.fixed_by(fetch(donor)) } else { empty.cured_by("cias rebuild") }
            }
            (Pmxcfs::Alone, _) => finding(Kind::ClusterConf, "it writes to its /etc/pve outside of the cluster, as after `pmxcfs -l` or without cluster.conf").cured_by("cias rebuild"),
            (Pmxcfs::Quorate, _) | (Pmxcfs::Outvoted, None) => continue,
            (_, Some(donor)) if donor.1.key != chart.key => finding(Kind::ClusterKey, "its corosync.authkey is not the cluster's, so that the others do not understand it").fixed_by(fetch(donor)),
            (_, Some(donor)) => finding(Kind::PmxcfsBehind, "its /etc/pve is read-only and falls behind: cman does not run there, or does not reach the others").fixed_by(fetch(donor)),
            (Pmxcfs::Unconnected, None) => finding(Kind::NoQuorum, "no quorum: cman does not run there, so that its vote is missing").fixed_by(Fix::Restart),
        });
    }
    if quorate.is_none() && all.is_empty() {
        let finding = |why: String| {
            Finding::new(Kind::NoQuorum, me, format!("no quorum, so that /etc/pve is read-only: {why}"))
        };
        all.extend(silent.iter().map(|Peer { name, .. }| {
            finding(format!("the vote of {name} is missing; switch it on, or say that it is off"))
                .cured_by(format!("cias dead {name}"))
        }));
        all.extend(silent.is_empty().then(|| finding("all nodes live, and their cman do not find each other; if multicast passes, found the cluster anew".to_owned()).cured_by("cias rebuild")));
    }
    all
}

fn masters(me: &str, answered: &[Answered], are_some_silent: bool) -> Vec<Finding> {
    let lacking: Vec<_> = answered.iter().filter(|(_, chart)| chart.lacks_master).collect();
    if are_some_silent && lacking.len() == answered.len() {
        let found = "there is no Master, so that MooseFS waits and guests may be frozen: switch more nodes on, or go on without them";
        return vec![Finding::new(Kind::NoMaster, me, found).cured_by("cias promote --alone")];
    }
    let finding = |(patient, _): &&Answered| {
        Finding::new(
            Kind::NoMaster,
            &patient.peer.name,
            "its guard hears no Master, so that its guests may be frozen: `cias status` there tells why",
        )
    };
    lacking.iter().map(finding).collect()
}

/// The middle clock counts, and of two the Master's.
fn clocks(answered: &[Answered]) -> Vec<Finding> {
    let distance = |(one, chart): &&Answered| {
        (answered.iter().map(|(other, _)| (one.ahead - other.ahead).abs()).sum::<i64>(), !chart.is_master)
    };
    let Some((right, _)) = answered.iter().min_by_key(distance) else { return Vec::new() };
    let wrong = answered
        .iter()
        .map(|(patient, _)| (patient, (patient.ahead - right.ahead).abs()))
        .filter(|(_, off)| *off > SKEW);
    wrong
        .map(|(patient, off)| {
            let found = format!("its clock is {off} s off that of {}: logins fail, and the wrong archive counts as the newest", right.peer.name);
            Finding::new(Kind::Clock, &patient.peer.name, found).cured_by(format!("date -s @$(ssh {} date +%s) && hwclock --systohc --utc", right.peer.address))
        })
        .collect()
}
