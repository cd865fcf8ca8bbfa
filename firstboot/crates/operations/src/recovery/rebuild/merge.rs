//! Merges the nodes' copies of `/etc/pve` into one. Does no I/O.
//!
//! The freshest copy is a source, and so is every copy that is still writable. A copy that merely
//! lags is not, because it would bring back what was deleted since. A copy that froze when its
//! corosync died is a source only if no node has continued its history.

use std::collections::{BTreeMap, BTreeSet};

use cias_guests::{GuestMove, moves};
use cias_platform::cluster::snapshot::SnapshotFile;
use cias_platform::cluster::{ClusterStack, ha_fencing};
use cias_platform::guests::{GuestKind, config, datasets, lvm};
use cias_platform::{pmxcfs, replication};
use cias_state::catalog::{self, InRebuild};

use crate::common::request::NodeHoldings;

/// The locks of Proxmox VE belong to the old cluster alone, as its configuration does.
const LOCKS_PATH: &str = "priv/lock/";

const MOVES_PATH: &str = "priv/cias/moves/";

impl NodeHoldings {
    /// Whether this copy is frozen, and shared its history with one of `nodes` until then.
    fn froze_with_any(&self, nodes: &[&String]) -> bool {
        self.frozen_with
            .iter()
            .flatten()
            .any(|name| nodes.contains(&name))
    }
}

/// The new `/etc/pve`.
#[derive(Debug, Default)]
pub(crate) struct MergedFiles {
    /// The text of each path.
    pub(crate) files: BTreeMap<String, String>,
    /// The nodes whose copies were used.
    pub(crate) sources: Vec<String>,
    /// What the administrator should check.
    pub(crate) warnings: Vec<String>,
}

/// The parts of `nodes/NODE/DIRECTORY/ID.conf`.
pub(crate) struct GuestPath<'a> {
    pub(crate) node: &'a str,
    pub(crate) kind: GuestKind,
    pub(crate) id: u32,
}

pub(crate) fn parse_guest_path(path: &str) -> Option<GuestPath<'_>> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["nodes", node, directory, name] => {
            let id = name.strip_suffix(".conf")?.parse().ok()?;
            Some(GuestPath {
                node,
                kind: GuestKind::from_dir_name(directory)?,
                id,
            })
        }
        _ => None,
    }
}

/// One node's version of a file.
struct FileVersion<'a> {
    node: &'a str,
    path: &'a str,
    file: &'a SnapshotFile,
}

/// Merges the holdings of all nodes. The error says why the administrator must decide.
pub(crate) fn merge(
    stack: &ClusterStack,
    all: &BTreeMap<String, NodeHoldings>,
) -> Result<MergedFiles, String> {
    // Oldest first. A copy without a ledger is an empty database, and has no history.
    let mut by_age: Vec<_> = all
        .iter()
        .filter(|(_, holdings)| holdings.files.has_ledger())
        .collect();
    by_age.sort_by_key(|(_, holdings)| (holdings.files.last_modified(), holdings.is_writable));
    let writable: Vec<&String> = by_age
        .iter()
        .filter(|(_, holdings)| holdings.is_writable)
        .map(|(name, _)| *name)
        .collect();
    // A frozen copy may have the newest file of all, if the others have deleted that file since.
    let &(freshest, _) = by_age
        .iter()
        .rfind(|(_, holdings)| !holdings.froze_with_any(&writable))
        .ok_or("no node has the cluster's files, nor a copy of them")?;

    let mut merged = MergedFiles::default();
    let mut versions: BTreeMap<String, Vec<FileVersion>> = BTreeMap::new();
    for (node, holdings) in by_age {
        let has_own_history = holdings.frozen_with.is_some()
            && !holdings.froze_with_any(&writable)
            && !holdings.froze_with_any(&[freshest]);
        let is_source = holdings.is_writable || node == freshest || has_own_history;
        if is_source {
            merged.sources.push(node.clone());
        }

        for (path, file) in &holdings.files.0 {
            let guest_id = parse_guest_path(path).map(|parts| parts.id);
            let is_running_guest = guest_id.is_some_and(|id| holdings.running_guests.contains(&id));
            if is_source || is_running_guest {
                // A guest's configuration is the same file, whichever node's directory it is in.
                let label = guest_id.map_or_else(|| path.clone(), |id| format!("guest {id}"));
                versions
                    .entry(label)
                    .or_default()
                    .push(FileVersion { node, path, file });
            }
        }
    }

    for (label, versions) in &versions {
        merged.take_newest(stack, label, versions, all)?;
    }
    for version in versions.values().flatten() {
        if let Some(planned) = open_move(version.path, &version.file.text) {
            merged.cancel_move(&planned);
        }
    }
    Ok(merged)
}

/// Reads the `text` of the file at `path`, if that is a move of the old cluster without an outcome.
pub(crate) fn open_move(path: &str, text: &str) -> Option<GuestMove> {
    let record = moves::parse(path.starts_with(MOVES_PATH).then_some(text)?).ok()?;
    record.outcome.is_none().then_some(record.planned)
}

/// Gives a guest that was being restored back to its old node in the texts of `files`, because it would
/// otherwise belong to none.
pub(crate) fn cancel_restore(files: &mut BTreeMap<String, String>, planned: &GuestMove) {
    let GuestMove { id, kind, from, .. } = planned;
    let is_the_guest = |path: &str| parse_guest_path(path).is_some_and(|guest| guest.id == *id);
    // An administrator may have given the id to a guest of the other kind.
    let has_arrived = files.iter().any(|(path, text)| {
        parse_guest_path(path)
            .is_some_and(|guest| guest.id == *id && !config::is_placeholder(guest.kind, text))
    });
    if !planned.method.is_restore() || has_arrived {
        return;
    }

    let old_path = format!("nodes/{from}/{}/{id}.conf", kind.dir_name());
    if let Some(text) = files.remove(&format!("{old_path}.dead")) {
        files.retain(|path, _| !is_the_guest(path));
        files.insert(old_path, text);
    }
}

impl MergedFiles {
    fn cancel_move(&mut self, planned: &GuestMove) {
        let warning = format!(
            "guest {} was being moved: see that it runs, and `cias revert` if it is missing",
            planned.id
        );
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
        cancel_restore(&mut self.files, planned);
    }

    /// Warns of an administrator's settings in a file that is not carried over.
    fn warn_of_lost_settings(&mut self, stack: &ClusterStack, path: &str, text: &str) {
        if pmxcfs::path(path) == stack.shared_conf
            && let Some(example) = stack.driver.parse_conf(text).custom_setting
        {
            self.warnings.push(format!(
                "{path} is regenerated: enter your own settings again, such as {example}"
            ));
        }
        if ha_fencing::DECISION_FILES.contains(&path)
            && ha_fencing::has_administrators_request(text)
        {
            self.warnings.push(
                "the HA manager starts armed, with no node in maintenance: repeat your `ha-manager crm-command`"
                    .to_owned(),
            );
        }
    }

    /// Adds the newest of the `versions` of one file, which warnings call `label`.
    fn take_newest(
        &mut self,
        stack: &ClusterStack,
        label: &str,
        versions: &[FileVersion],
        all: &BTreeMap<String, NodeHoldings>,
    ) -> Result<(), String> {
        let Some(&FileVersion { node, path, file }) =
            versions.iter().max_by_key(|version| version.file.modified)
        else {
            return Ok(());
        };

        if belongs_to_old_cluster(stack, path) {
            self.warn_of_lost_settings(stack, path, &file.text);
            return Ok(());
        }

        let differs = versions.iter().any(|other| other.file.text != file.text);
        if differs && !path.ends_with("/cias.json") {
            self.warnings.push(format!(
                "{label} differs between the nodes: that of {node} is the newest, and is taken"
            ));
        }

        let new_path = match parse_guest_path(path) {
            Some(GuestPath { node, kind, id }) => {
                let new_owner = choose_owner(all, id, node, &file.text)?;
                format!("nodes/{new_owner}/{}/{id}.conf", kind.dir_name())
            }
            None => path.to_owned(),
        };
        self.files.insert(new_path, file.text.clone());
        Ok(())
    }
}

pub(crate) fn belongs_to_old_cluster(stack: &ClusterStack, path: &str) -> bool {
    pmxcfs::path(path).starts_with(stack.shared_conf)
        || ha_fencing::DECISION_FILES.contains(&path)
        || ha_fencing::is_node_report(path)
        || path.starts_with(LOCKS_PATH)
        || catalog::find_in_pmxcfs(path).is_some_and(|file| file.rebuild == InRebuild::Dropped)
}

/// The node on which a guest runs, else the one that has its local disks, else its `last_owner`.
fn choose_owner<'a>(
    all: &'a BTreeMap<String, NodeHoldings>,
    id: u32,
    last_owner: &'a str,
    config: &str,
) -> Result<&'a str, String> {
    let nodes_with = |guests_of: fn(&NodeHoldings) -> &BTreeSet<u32>| {
        all.iter()
            .filter(|(_, holdings)| guests_of(holdings).contains(&id))
            .map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
    };
    let mut prefixes = vec![
        format!(" local:{id}/"),
        format!(" {}:", lvm::DEFAULT_STORAGE),
    ];
    // A replica has the name of the guest's disk, but older data.
    let is_replicated = all.values().any(|it| replication::has_job(&it.files, id));
    if !is_replicated && all.get(last_owner).is_some_and(|it| it.has_listed_zfs) {
        prefixes.push(format!(" {}:", datasets::DEFAULT_STORAGE));
    }
    let is_local = |line: &str| {
        prefixes.iter().any(|prefix| line.contains(prefix))
            && !line.starts_with("unused")
            && !line.contains("media=cdrom")
    };
    // If the last owner is lost, the guest's disks on another node are only leftovers.
    let follows_disks = all.contains_key(last_owner)
        && (config.lines().any(is_local) || config.contains("/var/lib/vz/private"));

    let running_on = nodes_with(|holdings| &holdings.running_guests);
    let disks_on = nodes_with(|holdings| &holdings.local_guests);
    match (&running_on[..], &disks_on[..]) {
        ([node], _) => Ok(node),
        ([], [node]) if follows_disks => Ok(node),
        ([], _) => Ok(last_owner),
        (nodes, _) => Err(format!(
            "guest {id} runs on {}: end it on all but one",
            nodes.join(" and ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use cias_platform::Platform;
    use cias_platform::cluster::of_platform;
    use cias_platform::cluster::snapshot::PmxcfsSnapshot;
    use cias_platform::cluster::testing::corosync_conf;

    use super::*;

    /// Keywords: `writable`, `runs`, `disk`, `frozen` (together with `a`) or `frozen-alone`,
    /// `at=TIME` of the ledger, and `OWNER@TIME` of guest 101.
    fn holdings(words: &str) -> NodeHoldings {
        let guests = |word| words.contains(word).then_some(101).into_iter().collect();
        let file = |time: &str| SnapshotFile {
            modified: time.parse().unwrap(),
            text: format!("ide0: local:101/{time}"),
        };
        let files = words
            .split(' ')
            .filter_map(|word| match word.split_once(['=', '@'])? {
                ("at", time) => Some(("priv/cias/ledger/0".to_owned(), file(time))),
                (node, time) => Some((format!("nodes/{node}/qemu-server/101.conf"), file(time))),
            });
        NodeHoldings {
            files: PmxcfsSnapshot(files.collect()),
            is_writable: words.contains("writable"),
            frozen_with: words
                .contains("frozen")
                .then(|| vec![if words.contains("alone") { "b" } else { "a" }.to_owned()]),
            running_guests: guests("runs"),
            local_guests: guests("disk"),
            ..NodeHoldings::default()
        }
    }

    #[test]
    fn neither_corosync_conf_nor_the_ha_managers_decisions_reach_the_new_cluster() {
        let with_qdevice = corosync_conf(&["a", "b"]) + "quorum {\n device {\n }\n}\n";
        let mut node = holdings("writable at=1");
        for (path, text) in [
            ("corosync.conf", with_qdevice.as_str()),
            ("corosync.conf.new", ""),
            ("ha/crm_commands", "migrate vm:101 b"),
            (
                "ha/manager_status",
                r#"{"node_request":{"b":{"maintenance":1}}}"#,
            ),
            ("ha/resources.cfg", "vm: 101"),
            ("nodes/b/lrm_status", r#"{"mode":"restart"}"#),
        ] {
            let file = SnapshotFile {
                modified: 1,
                text: text.to_owned(),
            };
            node.files.0.insert(path.to_owned(), file);
        }

        let merged = merge(
            of_platform(Platform::Pve9),
            &[("a".to_owned(), node)].into(),
        )
        .unwrap();

        let paths: Vec<&String> = merged.files.keys().collect();
        assert_eq!(paths, ["ha/resources.cfg", "priv/cias/ledger/0"]);
        let [conf, ha] = &merged.warnings[..] else {
            panic!("{:?}", merged.warnings);
        };
        assert!(conf.starts_with("corosync.conf is regenerated") && conf.ends_with("the QDevice"));
        assert!(ha.contains("maintenance"), "{ha}");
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
            assert_eq!(merged_guests(a, b), wanted, "{case}");
        }
    }

    #[test]
    fn a_guest_on_local_lvm_follows_its_disks() {
        let all = [
            ("a".to_owned(), holdings("")),
            ("b".to_owned(), holdings("disk")),
        ]
        .into();
        assert_eq!(
            choose_owner(&all, 101, "a", "scsi0: local-lvm:vm-101-disk-0"),
            Ok("b")
        );
        assert_eq!(
            ["pve/vm-101-disk-0", "pve/set-aside-1-vm-101-disk-0"]
                .map(lvm::guest_on_default_storage),
            [Some(101), None]
        );
    }

    #[test]
    fn a_guest_on_local_zfs_follows_its_disks_but_no_replica_or_leftover() {
        for (has_listed_zfs, jobs, wanted) in [
            (true, "local: 1010-0", "b"),
            (true, "local: 101-0", "a"),
            (false, "", "a"),
        ] {
            let mut owner = NodeHoldings {
                has_listed_zfs,
                ..holdings("")
            };
            let file = SnapshotFile {
                modified: 0,
                text: jobs.to_owned(),
            };
            owner.files.0.insert("replication.cfg".to_owned(), file);
            let all = [("a".to_owned(), owner), ("b".to_owned(), holdings("disk"))].into();
            let config = "rootfs: local-zfs:subvol-101-disk-0";
            assert_eq!(choose_owner(&all, 101, "a", config), Ok(wanted));
        }
    }

    #[test]
    fn only_a_guest_whose_restore_was_open_gets_its_configuration_back() {
        for (outcome, wanted) in [("null", "101.conf"), ("\"done\"", "101.conf.dead")] {
            let record = format!(
                r#"{{"id":101,"from":"c","to":"a","way":{{"restore":"x"}},"outcome":{outcome}}}"#
            );
            let mut node = holdings("writable at=1");
            for (path, text) in [
                ("priv/cias/moves/101", record),
                ("nodes/c/qemu-server/101.conf.dead", "name: web".to_owned()),
            ] {
                node.files
                    .0
                    .insert(path.to_owned(), SnapshotFile { modified: 1, text });
            }

            let merged = merge(
                of_platform(Platform::Pve3),
                &[("a".to_owned(), node)].into(),
            )
            .unwrap();

            assert_eq!(
                merged.files.keys().collect::<Vec<_>>(),
                [
                    &format!("nodes/c/qemu-server/{wanted}"),
                    "priv/cias/ledger/0"
                ]
            );
        }
    }

    #[test]
    fn only_a_placeholder_gives_way_to_the_guest_that_was_being_restored() {
        let planned = GuestMove::new(101, "c", "a", cias_guests::MoveMethod::Restore("x".into()));
        let placeholder = "meta: rtime=1,uid=a\n\n[PENDING]\nmeta: uid=b\n";
        let container = "HOSTNAME=\"mail\"\nVE_PRIVATE=\"/var/lib/vz/private/101\"\n";
        for (directory, found, wanted) in [
            ("qemu-server", placeholder, "name: web"),
            ("qemu-server", "name: mail", "name: mail"),
            ("openvz", container, container),
        ] {
            let mut files = BTreeMap::from([
                (format!("nodes/a/{directory}/101.conf"), found.into()),
                (
                    "nodes/c/qemu-server/101.conf.dead".into(),
                    "name: web".into(),
                ),
            ]);

            cancel_restore(&mut files, &planned);

            files.retain(|path, _| parse_guest_path(path).is_some());
            assert_eq!(files.values().collect::<Vec<_>>(), [wanted]);
        }
    }

    /// Where the merge of two nodes' holdings puts each guest, and which version; or why it fails.
    fn merged_guests(a: &str, b: &str) -> String {
        let shown = |(path, text): (&String, &String)| {
            let node = parse_guest_path(path)?.node;
            Some(format!("{node}@{}", text.rsplit('/').next()?))
        };
        let nodes = [("a".to_owned(), holdings(a)), ("b".to_owned(), holdings(b))];
        match merge(of_platform(Platform::Pve3), &nodes.into()) {
            Ok(merged) => merged.files.iter().filter_map(shown).collect(),
            Err(why) => why,
        }
    }
}
