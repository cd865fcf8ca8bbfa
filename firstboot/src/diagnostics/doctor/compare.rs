//! What only the charts of all nodes together show. Pure.

mod frozen;

use super::chart::{Chart, Pmxcfs};
use super::finding::{Finding, Kind};
use super::fix::Fix;
use super::guests::RunningGuests;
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
    /// The guests that run there, as far as that is known.
    pub guests: RunningGuests,
}

type Answered<'a> = (&'a Patient, &'a Chart);

/// All findings of the doctor on the node `me`.
pub fn findings(me: &str, patients: &[Patient]) -> Vec<Finding> {
    let answered: Vec<Answered> = patients
        .iter()
        .filter_map(|patient| Some((patient, patient.chart.as_ref().ok()?)))
        .collect();
    let silent: Vec<&Peer> = patients
        .iter()
        .filter(|patient| patient.chart.is_err() && !patient.is_heard)
        .map(|patient| &patient.peer)
        .collect();
    let mut all: Vec<Finding> = answered
        .iter()
        .flat_map(|(_, chart)| chart.findings.clone())
        .collect();
    all.retain(|finding| silent.iter().all(|peer| peer.name != finding.node));

    // `cias run`, the Master's remedy for a chunkserver that is away, does not start one that is kept out.
    let kept_out: Vec<String> = all
        .iter()
        .filter(|each| each.kind == Kind::RivalChunks)
        .map(|each| each.node.clone())
        .collect();
    all.retain(|each| {
        each.kind != Kind::Chunks || each.cure.is_none() || !kept_out.contains(&each.node)
    });

    let overall = rebuilding(&answered).or_else(|| two_histories(me, &answered));
    // A node that cannot reach the others, or whose disk is full, would lose its own files by a cure, and get none.
    let is_cut_off = |node: &str| {
        all.iter()
            .any(|cause| cause.node == node && cause.kind <= Kind::Multicast)
    };
    let held_back = |finding: Finding| {
        if is_cut_off(&finding.node) {
            finding.uncured()
        } else {
            finding
        }
    };
    let of_databases: Vec<Finding> = match overall {
        Some(finding) => vec![finding],
        None => databases(me, &answered, &silent)
            .into_iter()
            .map(held_back)
            .collect(),
    };
    all.extend(of_databases);
    all.extend(clocks(&answered));
    all.extend(masters(me, &answered, silent.len() * 2 >= patients.len()));
    for Patient {
        peer,
        chart,
        is_heard,
        ..
    } in patients
        .iter()
        .filter(|patient| !patient.peer.in_maintenance)
    {
        all.extend(chart.as_ref().err().map(|why| {
            if *is_heard {
                let found = format!(
                    "it lives, but ssh fails, as when its /etc/pve hangs: use its console, or `cias doctor --patient` if it is only busy ({why})"
                );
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
            || !patients
                .iter()
                .any(|each| each.peer.name == finding.node && each.peer.in_maintenance)
    });
    all.sort_by_key(|finding| finding.kind);
    // Every node reports that, and one command ends it on all.
    all.dedup_by(|next, first| {
        next.kind == Kind::SiteMaintenance && first.kind == Kind::SiteMaintenance
    });
    all
}

fn rebuilding(answered: &[Answered]) -> Option<Finding> {
    let (patient, founder) = answered
        .iter()
        .find_map(|(patient, chart)| Some((patient, chart.rebuilder.as_ref()?)))?;
    let found = format!(
        "its rebuild has taken {} out of the cluster, and is not complete",
        patient.peer.name
    );
    Some(Finding::new(Kind::Rebuilding, founder, found).cured_by("cias rebuild"))
}

/// When two such sides meet, pmxcfs throws all changes of one away.
fn two_histories(me: &str, answered: &[Answered]) -> Option<Finding> {
    let has_written = |chart: &Chart| {
        matches!(chart.pmxcfs, Pmxcfs::Quorate | Pmxcfs::Alone) || chart.false_quorum.is_some()
    };
    let writing = || answered.iter().filter(|(_, chart)| has_written(chart));
    let is_apart = |(one, chart): &Answered, (other, its): &Answered| {
        one.peer.name != other.peer.name
            && !chart.online.contains(&other.peer.name)
            && !its.online.contains(&one.peer.name)
            // A node that froze while the other one was off shares its history by way of a third node.
            && !chart.online.iter().any(|third| its.online.contains(third))
    };
    let (one, other) = writing().find_map(|one| {
        Some((
            &one.0.peer.name,
            &writing().find(|other| is_apart(one, other))?.0.peer.name,
        ))
    })?;
    let found = format!(
        "{one} and {other} each write to an /etc/pve of their own: restart neither, for when they meet all changes of one side are lost"
    );
    Some(Finding::new(Kind::TwoHistories, me, found).cured_by("cias rebuild"))
}

fn databases(me: &str, answered: &[Answered], silent: &[&Peer]) -> Vec<Finding> {
    let is_credible = |node: &&Answered| frozen::contradicted_by(node, answered).is_none();
    let with = |state| {
        answered
            .iter()
            .filter(is_credible)
            .find(move |(_, chart)| chart.pmxcfs == state)
    };
    let quorate = with(Pmxcfs::Quorate);
    // Of two nodes the sound one has no quorum without the other.
    let donor = quorate.or_else(|| with(Pmxcfs::Outvoted));
    let mut all = Vec::new();
    for node @ (patient, chart) in answered {
        if let Some(finding) = frozen::finding(node, answered, quorate) {
            all.push(finding);
            continue;
        }

        let finding = |kind, found: &str| Finding::new(kind, &patient.peer.name, found);
        let fetch = |(donor, _): &Answered| Fix::FetchFrom(donor.peer.name.clone());
        all.push(match (chart.pmxcfs, quorate) {
            (Pmxcfs::Down, _) => {
                // Where nobody has quorum, its own database may be the newest.
                let own_first = donor.map(|(donor, _)| Fix::RestartOrFetchFrom(donor.peer.name.clone()));
                let fix = quorate.map(fetch).or(own_first).unwrap_or(Fix::Restart);
                finding(Kind::PmxcfsDown, "pmxcfs does not run, or hangs: there is no /etc/pve, and no guest can be started").fixed_by(fix)
            }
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
            Finding::new(
                Kind::NoQuorum,
                me,
                format!("no quorum, so that /etc/pve is read-only: {why}"),
            )
        };
        let has_votes = answered
            .iter()
            .any(|(_, chart)| chart.hears_master.is_some());
        all.extend(silent.iter().map(|Peer { name, .. }| {
            finding(format!(
                "the vote of {name} is missing; switch it on, or make sure that it is off"
            ))
            .cured_by(if has_votes {
                format!("cias dead {name}")
            } else {
                "pvecm expected 1".to_owned()
            })
        }));
        all.extend(silent.is_empty().then(|| finding("all nodes live, and their cman do not find each other; if multicast passes, found the cluster anew".to_owned()).cured_by("cias rebuild")));
    }
    all
}

fn masters(me: &str, answered: &[Answered], lack_a_majority: bool) -> Vec<Finding> {
    let lacking: Vec<_> = answered
        .iter()
        .filter(|(_, chart)| chart.hears_master == Some(false))
        .collect();
    let is_master_heard = answered
        .iter()
        .any(|(_, chart)| chart.hears_master == Some(true));
    if lack_a_majority && !lacking.is_empty() && !is_master_heard {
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
        (
            answered
                .iter()
                .map(|(other, _)| (one.ahead - other.ahead).abs())
                .sum::<i64>(),
            !chart.is_master,
        )
    };
    let Some((right, _)) = answered.iter().min_by_key(distance) else {
        return Vec::new();
    };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::liveness::NotLive;

    /// A node by words: the state of its pmxcfs or `off`, and what else is odd about it.
    fn patient((name, words): (&str, &str)) -> Patient {
        let has = |word| words.split(' ').any(|each| each == word);
        let usual = if has("apart") { "" } else { "abc" };
        let online = words
            .split(' ')
            .find_map(|word| word.strip_prefix("sees="))
            .unwrap_or(usual);
        let chart = serde_json::from_value(words.split(' ').next().into()).map(|pmxcfs| Chart {
            time: 0,
            pmxcfs,
            false_quorum: [
                ("frozen", NotLive::Frozen("busy".into())),
                ("hangs", NotLive::Hangs),
            ]
            .into_iter()
            .find_map(|(word, reason)| has(word).then_some(reason)),
            has_cman_ended: has("no-cman"),
            online: online.chars().map(String::from).collect(),
            key: has("other-key").to_string(),
            is_master: has("master"),
            hears_master: (!has("no-votes")).then_some(!has("no-master")),
            rebuilder: has("rebuilt").then(|| "c".to_owned()),
            findings: has("no-multicast")
                .then(|| Finding::new(Kind::Multicast, name, ""))
                .into_iter()
                .chain(has("full").then(|| Finding::new(Kind::DiskFull, name, "")))
                .chain(has("rival").then(|| Finding::new(Kind::RivalChunks, name, "")))
                .chain(
                    has("away").then(|| Finding::new(Kind::Chunks, name, "").cured_by("cias run")),
                )
                .collect(),
            guests: None,
        });
        let address = [10, 0, 0, name.as_bytes()[0]].into();
        Patient {
            peer: Peer {
                name: name.to_owned(),
                address,
                keys: None,
                in_maintenance: has("maintenance"),
            },
            chart: chart.map_err(|error| error.to_string()),
            ahead: words
                .split(' ')
                .find_map(|word| word.parse().ok())
                .unwrap_or(0),
            is_heard: !has("off"),
            guests: RunningGuests::default(),
        }
    }

    /// The findings of the doctor on `a`.
    pub(super) fn examined(nodes: &str) -> Vec<Finding> {
        let patients: Vec<_> = ["a", "b", "c"]
            .into_iter()
            .zip(nodes.split(", "))
            .map(patient)
            .collect();
        findings("a", &patients)
    }

    /// Node, kind and cure of each of them.
    pub(super) fn found(nodes: &str) -> String {
        let shown = |Finding {
                         node,
                         kind,
                         fix,
                         cure,
                         ..
                     }| {
            let cure = fix
                .map(|fix: Fix| format!("{fix:?}"))
                .or(cure)
                .unwrap_or("-".to_owned());
            format!("{node} {kind:?} {}", cure.replace('"', ""))
        };
        examined(nodes)
            .into_iter()
            .map(shown)
            .collect::<Vec<_>>()
            .join(" | ")
    }

    #[test]
    fn a_database_is_only_replaced_by_one_that_cannot_be_older() {
        for (nodes, wanted) in [
            ("quorate, quorate, quorate", ""),
            ("quorate, quorate, down", "c PmxcfsDown FetchFrom(a)"),
            ("outvoted, down", "b PmxcfsDown RestartOrFetchFrom(a)"),
            ("down, down", "a PmxcfsDown Restart | b PmxcfsDown Restart"),
            ("outvoted, empty", "b ClusterConf FetchFrom(a)"),
            ("empty", "a ClusterConf cias rebuild"),
            (
                "quorate, quorate, unconnected",
                "c PmxcfsBehind FetchFrom(a)",
            ),
            (
                "quorate, quorate, outvoted other-key",
                "c ClusterKey FetchFrom(a)",
            ),
            (
                "quorate, quorate, outvoted no-multicast",
                "c Multicast - | c PmxcfsBehind -",
            ),
            (
                "quorate, quorate, down full",
                "c DiskFull - | c PmxcfsDown -",
            ),
            ("outvoted, unconnected", "b NoQuorum Restart"),
            (
                "quorate apart, quorate apart, outvoted",
                "a TwoHistories cias rebuild",
            ),
            (
                "quorate apart, down, alone apart",
                "a TwoHistories cias rebuild",
            ),
            (
                "quorate, empty rebuilt, quorate",
                "c Rebuilding cias rebuild",
            ),
        ] {
            assert_eq!(found(nodes), wanted, "{nodes}");
        }
    }

    #[test]
    fn what_silent_nodes_mean_depends_on_the_majority() {
        for (nodes, wanted) in [
            ("quorate, quorate, off", "a Silent cias remove c"),
            ("quorate, quorate, off maintenance", ""),
            (
                "quorate, quorate, heard",
                "c Silent service ssh start; cias doctor --fix",
            ),
            ("outvoted, outvoted", "a NoQuorum cias rebuild"),
            (
                "outvoted, off",
                "a NoQuorum cias dead b | a Silent cias remove b",
            ),
            (
                "outvoted no-votes, off",
                "a NoQuorum pvecm expected 1 | a Silent cias remove b",
            ),
            (
                "outvoted no-master, off",
                "a NoMaster cias promote --alone | a NoQuorum cias dead b | a Silent cias remove b",
            ),
            (
                "quorate no-master, quorate no-master, off",
                "a NoMaster - | b NoMaster - | a Silent cias remove c",
            ),
        ] {
            assert_eq!(found(nodes), wanted, "{nodes}");
        }
    }

    #[test]
    fn a_chunkserver_that_is_kept_out_is_not_to_be_started() {
        assert_eq!(
            found("quorate, quorate away, quorate away rival"),
            "c RivalChunks - | b Chunks cias run"
        );
    }

    #[test]
    fn the_middle_clock_counts_and_of_two_the_masters() {
        for (nodes, wanted) in [
            ("quorate, quorate 5, quorate -5", None),
            ("quorate, quorate, quorate -6", Some(('c', 97))),
            ("quorate master, quorate 90, quorate 90", Some(('a', 98))),
            ("quorate, quorate master 90", Some(('a', 98))),
        ] {
            let cure = |(node, right)| {
                format!(
                    "{node} Clock date -s @$(ssh 10.0.0.{right} date +%s) && hwclock --systohc --utc"
                )
            };
            assert_eq!(
                found(nodes),
                wanted.map(cure).unwrap_or_default(),
                "{nodes}"
            );
        }
    }
}
