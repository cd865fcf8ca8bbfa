//! Keeps Ceph from copying the data of a node that is off on purpose.
//!
//! The flag `noout` goes on single OSDs, so that an administrator's flag on a host or on the cluster
//! stays apart. Each flag is recorded before it is set, and only recorded flags are cleared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, outcome};
use cias_platform::ceph::{self, CephDaemons, OsdChange, OsdMap};
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{durability, liveness};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs::cias::CEPH_NOOUT_DIR;
use cias_platform::{capabilities, init, pmxcfs, programs};
use cias_state::role::MasterRole;
use serde::{Deserialize, Serialize};

pub const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// How long the OSDs of a node that should be back keep the flag. Then Ceph must be free to heal.
const RETURN_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Default, Serialize, Deserialize)]
struct NooutRecord {
    osd_uuids: BTreeSet<String>,
    /// Ceph has confirmed the flags.
    is_set: bool,
}

fn record_file(node: &str) -> JsonFile<NooutRecord, Strict> {
    JsonFile::shared_at(format!("{CEPH_NOOUT_DIR}/{node}.json"))
}

fn recorded_nodes(root: &Sysroot) -> Result<Vec<String>> {
    let names = root.try_list_dir(CEPH_NOOUT_DIR)?;
    let nodes = names.iter().filter_map(|name| name.strip_suffix(".json"));
    Ok(nodes.map(str::to_owned).collect())
}

/// The UUIDs of the OSDs whose flag is ours.
pub fn flagged_osds(root: &Sysroot) -> Result<BTreeSet<String>> {
    let mut uuids = BTreeSet::new();
    for node in recorded_nodes(root)? {
        uuids.extend(record_file(&node).read_or_default(root)?.osd_uuids);
    }
    Ok(uuids)
}

/// Sets the flag on the OSDs of these `nodes`. The Ceph of Proxmox VE 3.2 has no such flag.
pub fn set(system: &System, nodes: &[&str]) -> Result<()> {
    let root = &system.root;
    if !capabilities::of(root).manages_ceph || !ceph::is_set_up(root)? {
        return Ok(());
    }
    let daemons = CephDaemons::read(system)?;
    // The map is read before the records, which thus list any flag that another node has just set.
    let map = OsdMap::read(system)?;

    let mut unflagged = Vec::new();
    let mut records = Vec::new();
    for node in nodes {
        let mut record = record_file(node).read_or_default(root)?;
        for osd in &map.osds {
            if daemons.host_of(osd.id) == Some(node) && !osd.has_noout() {
                record.osd_uuids.insert(osd.uuid.clone());
                record.is_set = false;
                unflagged.push(osd.id);
            }
        }
        record_file(node).write(root, &record)?;
        records.push((node, record));
    }
    durability::sync_pmxcfs(root)?;

    ceph::change_osds(system, OsdChange::SetNoout, &unflagged)?;
    for (node, mut record) in records {
        record.is_set = true;
        record_file(node).write(root, &record)?;
    }
    Ok(())
}

/// Clears our flags from the OSDs of `node`, provided that they are up again or the node `is_overdue`.
pub fn clear(system: &System, node: &str, is_overdue: bool) -> Result<()> {
    let root = &system.root;
    let Some(record) = record_file(node).read(root)? else {
        return Ok(());
    };

    if ceph::is_set_up(root)? {
        let mut map = OsdMap::read(system)?;
        map.osds.retain(|osd| record.osd_uuids.contains(&osd.uuid));
        if !is_overdue && map.osds.iter().any(|osd| osd.is_in() && !osd.is_up()) {
            return Ok(());
        }
        ceph::change_osds(
            system,
            OsdChange::ClearNoout,
            &map.ids_where(ceph::Osd::has_noout),
        )?;
    }
    record_file(node).remove(root)
}

/// On the Master: makes the flags follow the maintenance markers after an interrupted command, and
/// clears those of a shutdown. While they agree, Ceph is not asked.
#[derive(Default)]
pub(crate) struct NooutKeeper {
    /// Since when each node has had flags without being in maintenance.
    expected_since: BTreeMap<String, Duration>,
}

impl NooutKeeper {
    pub fn check(&mut self, root: &Sysroot) -> Result<()> {
        let runner = programs::runner();
        self.check_at(&System::new(root.clone(), &runner), clock::monotonic())
    }

    fn check_at(&mut self, system: &System, now: Duration) -> Result<()> {
        let root = &system.root;
        let is_master = MasterRole::read(root)?.is_master();
        // In a shutdown of the site, nodes set their flags long before their OSDs stop.
        let is_shutdown = init::is_shutting_down(root)
            || ElectorView::read_fresh(root).is_some_and(|view| view.is_site_shutdown());
        if !is_master || !liveness::is_writable(root) || is_shutdown {
            self.expected_since.clear();
            return Ok(());
        }
        self.update(system, now)
    }

    fn update(&mut self, system: &System, now: Duration) -> Result<()> {
        let root = &system.root;
        let recorded = recorded_nodes(root)?;
        self.expected_since
            .retain(|node, _| recorded.contains(node));

        let mut nodes = BTreeSet::from_iter(recorded);
        nodes.extend(pmxcfs::node_names(root));
        outcome::join_errors(nodes.iter().map(|node| self.update_node(system, node, now)))
    }

    fn update_node(&mut self, system: &System, node: &str, now: Duration) -> Result<()> {
        let root = &system.root;
        let record = record_file(node).read(root)?;
        if root.try_exists(&peers::maintenance_marker(node))? {
            self.expected_since.remove(node);
            if record.is_none_or(|record| !record.is_set) {
                set(system, &[node])?;
            }
        } else if record.is_some() {
            let since = *self.expected_since.entry(node.to_owned()).or_insert(now);
            let is_overdue = now >= since + RETURN_TIMEOUT;
            // OSDs that have stopped together with the monitors still count as up.
            let is_online = Members::read(root)?.is_some_and(|members| members.is_online(node));
            // A new record may be from a shutdown that is about to reach this node.
            if is_overdue || (is_online && now > since) {
                clear(system, node, is_overdue)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::master::state::ElectorPhase;
    use cias_election::master::wire::ShutdownScope;
    use cias_host::files;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{join, members, put};
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;
    use cias_state::role::{ELECTOR_VIEW_FILE, VOTES_FILE};

    use super::*;

    #[test]
    fn the_master_finishes_a_cut_command_and_lets_ceph_heal_if_the_node_stays_off() {
        let tree = Tree::from_text("/etc/pve/ceph.conf = [mon.a]\n/etc/pve/nodes/b/\n");
        let root = tree.root();
        join(tree.path(), "a", 1, &[("a", 1), ("b", 0)]);
        mark_as_pve9(&root);
        let mut keeper = NooutKeeper::default();
        let mut last_call_at = |minutes, flag: &str| {
            let osd =
                format!(r#"{{"osd":1,"uuid":"u","up":1,"in":1,"up_from":1,"state":["{flag}"]}}"#);
            let map = format!(r#"{{"epoch":1,"pools":[],"osds":[{osd}]}}"#);
            let fake = Pve9Fake::default()
                .prints(
                    "ceph --conf /etc/pve/ceph.conf node",
                    r#"{"mon":{},"osd":{"b":[1]}}"#,
                )
                .prints("ceph", &map);
            keeper
                .update(&fake.on(tree.root()), Duration::from_mins(minutes))
                .unwrap();
            fake.lines().pop().unwrap_or_default()
        };

        let marker = root.path(&peers::maintenance_marker("b"));
        put(&marker, "[]");
        assert!(last_call_at(0, "up").ends_with(" set-group noout osd.1"));
        assert_eq!(last_call_at(60, "noout"), "");

        files::remove(&marker).unwrap();
        assert_eq!(last_call_at(61, "noout"), "");
        assert_eq!(last_call_at(90, "noout"), "");
        assert!(last_call_at(91, "noout").ends_with("unset-group noout osd.1"));
        assert_eq!(last_call_at(92, "up"), "");
    }

    #[test]
    fn a_master_that_halts_late_leaves_the_flags_of_the_sites_shutdown() {
        for shutdown in [Some(ShutdownScope::Site), None] {
            let tree = Tree::from_text(
                "/etc/pve/ceph.conf = [mon.a]\n/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n",
            );
            let root = tree.root();
            mark_as_pve9(&root);
            put(
                &root.path("/etc/pve/.members"),
                members("a", 1, &[("a", 1), ("b", 1)]),
            );
            put(
                &root.path(record_file("b").path()),
                r#"{"osd_uuids":["u"],"is_set":true}"#,
            );
            put(&root.path(VOTES_FILE), "");
            let mut view = single_voter_view(ElectorPhase::Master);
            view.written_at += Duration::from_hours(1);
            view.status.address = Some([10, 254, 0, 1].into());
            view.status.shutdown = shutdown;
            put(
                &root.path(ELECTOR_VIEW_FILE),
                serde_json::to_vec(&view).unwrap(),
            );

            let osd = r#"{"osd":1,"uuid":"u","up":1,"in":1,"up_from":1,"state":["noout"]}"#;
            let map = format!(r#"{{"epoch":1,"pools":[],"osds":[{osd}]}}"#);
            let fake = Pve9Fake::default().prints("ceph", &map);
            let mut keeper = NooutKeeper::default();
            for now in [CHECK_INTERVAL, 2 * CHECK_INTERVAL] {
                keeper.check_at(&fake.on(tree.root()), now).unwrap();
            }
            let is_cleared = fake.lines().iter().any(|line| line.contains("unset-group"));
            assert_eq!(is_cleared, shutdown.is_none());
        }
    }
}
