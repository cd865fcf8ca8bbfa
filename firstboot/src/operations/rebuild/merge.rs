//! Makes one `/etc/pve` of those that the nodes have. Pure.
//!
//! The freshest one counts, and each that is still written to. One that only lags does not: it would bring back
//! what was deleted since. One that froze when its cman ended counts only if no node has continued its history.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::snapshot::{File, Snapshot};

/// What belongs to the old cluster alone.
const DROPPED: [&str; 3] = ["cluster.conf", "priv/lock/", "priv/cias/moves/"];

/// What one node has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Holdings {
    pub files: Snapshot,
    /// Its `/etc/pve` takes writes.
    pub is_written_to: bool,
    /// If its pmxcfs claims a quorum but takes no writes: the nodes that were online when it froze.
    #[serde(default)]
    pub frozen_with: Option<Vec<String>>,
    /// The guests that run there.
    pub running: BTreeSet<u32>,
    /// The guests that have files on its own disk.
    pub local: BTreeSet<u32>,
    /// Its list of members.
    pub members: Vec<String>,
    /// The node that has begun a rebuild there.
    pub rebuilder: Option<String>,
    /// Why it cannot take part now.
    pub obstacle: Option<String>,
}

impl Holdings {
    /// Is it frozen, and had it the same history as one of these `nodes` until then?
    fn froze_with_any(&self, nodes: &[&String]) -> bool {
        self.frozen_with
            .iter()
            .flatten()
            .any(|name| nodes.contains(&name))
    }
}

/// The new `/etc/pve`.
#[derive(Debug, Default)]
pub struct Merged {
    /// The text of each path.
    pub files: BTreeMap<String, String>,
    /// The nodes whose files count.
    pub sources: Vec<String>,
    /// What a person should look at.
    pub doubts: Vec<String>,
}

/// Node, folder and number, if this is the path of a guest's configuration.
pub fn guest(path: &str) -> Option<(&str, &str, u32)> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["nodes", node, kind @ ("qemu-server" | "openvz"), name] => {
            Some((node, kind, name.strip_suffix(".conf")?.parse().ok()?))
        }
        _ => None,
    }
}

/// One node's version of a file: that node, the path and the file.
type Version<'a> = (&'a String, &'a String, &'a File);

/// The result, or why a person must decide.
pub fn merge(all: &BTreeMap<String, Holdings>) -> Result<Merged, String> {
    let mut by_age: Vec<_> = all
        .iter()
        .filter(|(_, each)| each.files.has_ledger())
        .collect();
    by_age.sort_by_key(|(_, each)| (each.files.time(), each.is_written_to));
    let writers: Vec<&String> = by_age
        .iter()
        .filter(|(_, each)| each.is_written_to)
        .map(|(name, _)| *name)
        .collect();
    // A frozen copy may have the newest file of all, if the others have deleted that since.
    let freshest = by_age
        .iter()
        .rfind(|(_, each)| !each.froze_with_any(&writers));
    let freshest = freshest
        .ok_or("no node has the cluster's files, nor a copy of them")?
        .0;
    let mut merged = Merged::default();
    // A guest is the same file in whichever node's folder it lies.
    let mut versions: BTreeMap<String, Vec<Version>> = BTreeMap::new();
    for (name, each) in by_age {
        let has_own_history = each.frozen_with.is_some()
            && !each.froze_with_any(&writers)
            && !each.froze_with_any(&[freshest]);
        let counts = each.is_written_to || name == freshest || has_own_history;
        merged.sources.extend(counts.then(|| name.clone()));
        for (path, file) in &each.files.0 {
            let id = guest(path).map(|(.., id)| id);
            if counts || id.is_some_and(|id| each.running.contains(&id)) {
                versions
                    .entry(id.map_or_else(|| path.clone(), |id| format!("guest {id}")))
                    .or_default()
                    .push((name, path, file));
            }
        }
    }
    for (what, found) in versions {
        let Some((name, path, file)) = found.iter().max_by_key(|(.., file)| file.time) else {
            continue;
        };
        if what == "cluster.conf"
            && ["<rm", "<fence", "<totem", "transport="]
                .iter()
                .any(|own| file.text.contains(own))
        {
            merged.doubts.push(
                "cluster.conf is made anew: enter your own settings again, such as fencing"
                    .to_owned(),
            );
        }
        if DROPPED.iter().any(|dropped| path.starts_with(dropped)) {
            continue;
        }
        if found.iter().any(|(.., other)| other.text != file.text) && !path.ends_with("/cias.json")
        {
            merged.doubts.push(format!(
                "{what} differs between the nodes: that of {name} is the newest, and is taken"
            ));
        }
        let path = match guest(path) {
            Some((node, kind, id)) => format!(
                "nodes/{}/{kind}/{id}.conf",
                owner(all, id, node, &file.text)?
            ),
            None => (*path).clone(),
        };
        merged.files.insert(path, file.text.clone());
    }
    Ok(merged)
}

/// The node on which a guest runs; else the one that has its local disks; else the one that was `named` last.
fn owner<'a>(
    all: &'a BTreeMap<String, Holdings>,
    id: u32,
    named: &'a str,
    text: &str,
) -> Result<&'a str, String> {
    let those = |has: fn(&Holdings) -> &BTreeSet<u32>| {
        all.iter()
            .filter(|(_, each)| has(each).contains(&id))
            .map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
    };
    let is_local =
        |line: &str| line.contains(&format!(" local:{id}/")) && !line.starts_with("unused");
    // What another node has of a guest of a lost node is only left over from earlier.
    let goes_by_disks = all.contains_key(named)
        && (text.lines().any(is_local) || text.contains("/var/lib/vz/private"));
    match (
        &those(|each| &each.running)[..],
        &those(|each| &each.local)[..],
    ) {
        ([node], _) => Ok(node),
        ([], [node]) if goes_by_disks => Ok(node),
        ([], _) => Ok(named),
        (nodes, _) => Err(format!(
            "guest {id} runs on {}: end it on all but one",
            nodes.join(" and ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words: `writable`, `runs`, `disk`, `frozen` beside `a` or `frozen-alone`, `at=TIME` of its ledger, and `OWNER@TIME` of guest 101.
    fn holdings(words: &str) -> Holdings {
        let guests = |word| words.contains(word).then_some(101).into_iter().collect();
        let file = |time: &str| File {
            time: time.parse().unwrap(),
            text: format!("ide0: local:101/{time}"),
        };
        let files = words
            .split(' ')
            .filter_map(|word| match word.split_once(['=', '@'])? {
                ("at", time) => Some(("priv/cias/ledger/0".to_owned(), file(time))),
                (node, time) => Some((format!("nodes/{node}/qemu-server/101.conf"), file(time))),
            });
        Holdings {
            files: Snapshot(files.collect()),
            is_written_to: words.contains("writable"),
            frozen_with: words
                .contains("frozen")
                .then(|| vec![if words.contains("alone") { "b" } else { "a" }.to_owned()]),
            running: guests("runs"),
            local: guests("disk"),
            ..Holdings::default()
        }
    }

    #[test]
    fn a_guest_has_its_newest_configuration_where_it_runs_or_has_its_disks() {
        for (case, a, b, wanted) in [
            (
                "made on the smaller side",
                "writable at=9",
                "writable at=1 b@2",
                "b@2",
            ),
            (
                "changed on both sides",
                "writable at=9 a@3",
                "writable at=1 a@4",
                "a@4",
            ),
            (
                "deleted while one node lagged",
                "writable at=9",
                "at=1 b@1",
                "",
            ),
            (
                "deleted while one node was frozen",
                "writable at=9",
                "frozen at=1 b@1",
                "",
            ),
            (
                "the newest file was deleted meanwhile",
                "writable at=1",
                "frozen at=1 b@5",
                "",
            ),
            (
                "deleted, and then the other node lost quorum",
                "at=9",
                "frozen at=1 b@1",
                "",
            ),
            (
                "made on a side of its own that froze",
                "writable at=9",
                "frozen-alone at=1 b@2",
                "b@2",
            ),
            ("only a frozen copy is left", "", "frozen at=1 b@1", "b@1"),
            (
                "forgotten, but it runs",
                "writable at=9",
                "at=1 b@1 runs",
                "b@1",
            ),
            ("moved, which keeps its time", "at=1 a@1", "at=9 b@1", "b@1"),
            (
                "its disks are elsewhere",
                "writable at=9 a@5",
                "at=1 disk",
                "b@5",
            ),
            (
                "left-over disks of a lost node's guest",
                "writable at=9 c@5",
                "at=1 disk",
                "c@5",
            ),
            (
                "an empty database is no history",
                "writable",
                "at=1 a@1",
                "a@1",
            ),
            (
                "it runs twice",
                "at=1 a@1 runs",
                "at=1 runs",
                "guest 101 runs on a and b: end it on all but one",
            ),
            (
                "nothing is left",
                "",
                "",
                "no node has the cluster's files, nor a copy of them",
            ),
        ] {
            let shown = |(path, text): (&String, &String)| {
                Some(format!("{}@{}", guest(path)?.0, text.rsplit('/').next()?))
            };
            let merged =
                merge(&[("a".to_owned(), holdings(a)), ("b".to_owned(), holdings(b))].into());
            assert_eq!(
                merged.map_or_else(
                    |why| why,
                    |merged| merged.files.iter().filter_map(shown).collect()
                ),
                wanted,
                "{case}"
            );
        }
    }
}
