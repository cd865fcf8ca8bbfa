//! Takes OSDs and whole nodes out of Ceph, only ever after a confirmed plan. An interrupted removal
//! is planned again from what Ceph still has.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::outcome::{ErrorClass, refused};
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::ceph::{
    self, CephConf, CephDaemons, CephStatus, CrushMap, Osd, OsdChange, OsdId, OsdMap, cephfs,
};
use cias_platform::cluster::liveness;
use cias_platform::json_file::{JsonFile, Strict};
use cias_state::journal;

use super::placement::Placement;

/// The UUIDs of this node's OSDs that an unfinished `cias leave` has marked out.
static DRAIN_RECORD: JsonFile<BTreeSet<String>, Strict> =
    JsonFile::local("/var/lib/cias/ceph-draining.json", 0o644);

const POLL_INTERVAL: Duration = Duration::from_secs(10);
const PEERING_TIMEOUT: Duration = Duration::from_mins(1);

/// A drain that shows no progress for this long gets a warning.
const DRAIN_STALL_TIME: Duration = Duration::from_mins(15);

pub(crate) struct OsdRemoval {
    /// As they were when the plan was made.
    osds: Vec<Osd>,
    /// Too few failure domains keep an OSD for all copies.
    lacks_domains: bool,
}

impl OsdRemoval {
    /// Refuses unless the other OSDs have all data, and can take the copies of those that still run.
    pub(crate) fn plan(system: &System, ids: &[OsdId]) -> Result<Self> {
        let map = OsdMap::read(system)?;
        let mut osds = map.osds.clone();
        osds.retain(|osd| ids.contains(&osd.id));
        if osds.is_empty() {
            return Ok(Self {
                osds,
                lacks_domains: false,
            });
        }
        require_all_data_available(system)?;

        let placement = Placement::new(&map, &CrushMap::read(system)?, ceph::osd_space(system)?)?;
        let lack_of_domains = placement.lack_of_domains(ids);
        if osds.iter().any(Osd::is_up) {
            if let Some(why) = lack_of_domains {
                return Err(refused(format!("{why}: add the new server or disk first")));
            }
            if let Some(why) = placement.lack_of_space(ids) {
                return Err(refused(format!("{why}: add disks or delete data first")));
            }
        }
        Ok(Self {
            osds,
            lacks_domains: lack_of_domains.is_some(),
        })
    }

    /// What [`Self::run`] does.
    pub(crate) fn describe(&self) -> Vec<String> {
        self.describe_with("its disk is WIPED if it still works")
    }

    /// The `remark` is about the disk of an OSD that is down.
    fn describe_with(&self, remark: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for osd in &self.osds {
            let id = osd.id;
            lines.push(if osd.is_up() {
                format!("Ceph moves the data of osd.{id} to other OSDs, and then its disk is WIPED")
            } else {
                format!(
                    "osd.{id} is down, and is PURGED from Ceph with its copy of the data: {remark}"
                )
            });
        }
        if self.lacks_domains {
            lines.push(
                "Ceph lacks a copy of its data until a new server or disk takes that place"
                    .to_owned(),
            );
        }
        lines
    }

    /// Removes OSDs of this node, which takes as long as their data needs to move.
    pub(crate) fn run(&self, system: &System) -> Result<()> {
        let mut running = Vec::new();
        // Those that are down come first, because no data is clean while they count.
        for osd in &self.osds {
            if osd.is_up() {
                running.push(osd);
            } else {
                require_still_down(system, osd)?;
                require_all_data_available(system)?;
                destroy(system, osd)?;
            }
        }

        let ids: Vec<OsdId> = running.iter().map(|osd| osd.id).collect();
        // Another node may have begun a removal while this plan awaited its confirmation.
        Self::plan(system, &ids)?;
        ceph::change_osds(system, OsdChange::MarkOut, &ids)?;
        for osd in running {
            wait_until_empty(system, osd)?;
            destroy(system, osd)?;
        }
        Ok(())
    }

    /// Removes OSDs of a dead node. Ceph never calls that safe while a copy has no node to go to.
    fn purge(&self, system: &System) -> Result<()> {
        // Each purge makes the placement groups peer, so they are checked only before the first.
        if !self.osds.is_empty() {
            require_all_data_available(system)?;
        }
        for osd in &self.osds {
            require_still_down(system, osd)?;
            ceph::purge_osd(system, osd.id)?;
        }
        Ok(())
    }
}

fn require_all_data_available(system: &System) -> Result<()> {
    // After any change of the OSDs, placement groups are inactive for a moment.
    let settled = Wait::new(system.runner, PEERING_TIMEOUT)
        .every(POLL_INTERVAL)
        .until_some(|| {
            let status = CephStatus::read(system)?;
            Ok((status.groups_in(&["peering", "activating"]) == 0).then_some(status))
        })?;
    let status = settled.map_or_else(|| CephStatus::read(system), Ok)?;

    match status.why_not_available() {
        None => Ok(()),
        Some(why) => Err(refused(format!(
            "an OSD to be removed may have the last copy of some data ({why}): \
             bring back what `ceph health detail` reports as down, or give that data up with `ceph osd purge ID --force`"
        ))),
    }
}

/// The OSD as it is now, unless it is gone. Its id alone may by now be that of a new one.
fn read_again(system: &System, osd: &Osd) -> Result<Option<Osd>> {
    let map = OsdMap::read(system)?;
    Ok(map.osds.into_iter().find(|it| it.uuid == osd.uuid))
}

fn require_still_down(system: &System, osd: &Osd) -> Result<()> {
    if read_again(system, osd)?.is_none_or(|now| now.is_up()) {
        return Err(changed_since_plan(osd));
    }
    Ok(())
}

fn changed_since_plan(osd: &Osd) -> anyhow::Error {
    refused(format!(
        "osd.{} has changed since the plan was made: repeat the command",
        osd.id
    ))
}

/// Has no time limit, and outlasts a change of manager, during which Ceph does not answer.
/// Fails once somebody has marked the OSD in again.
fn wait_until_empty(system: &System, osd: &Osd) -> Result<()> {
    let id = osd.id;
    let mut last_reason = String::new();
    let mut logged_at = system.runner.now();
    loop {
        let reason = match ceph::objection_to_destroy(system, &[id]) {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason.trim_start_matches("Error EBUSY: ").to_owned(),
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => format!("{error:#}"),
        };
        if read_again(system, osd).is_ok_and(|now| now.is_none_or(|it| it.is_in())) {
            return Err(changed_since_plan(osd));
        }

        let now = system.runner.now();
        if reason != last_reason {
            log::info!("waiting for Ceph to move the data of osd.{id}: {reason}");
            last_reason = reason;
            logged_at = now;
        } else if now > logged_at + DRAIN_STALL_TIME {
            log::warn!(
                "osd.{id} gets no emptier: `ceph status` shows why. If placement groups stay \
                 active+clean+remapped, run `ceph osd crush reweight osd.{id} 0`"
            );
            logged_at = now;
        }
        system.runner.sleep(POLL_INTERVAL)?;
    }
}

fn destroy(system: &System, osd: &Osd) -> Result<()> {
    read_again(system, osd)?.ok_or_else(|| changed_since_plan(osd))?;
    ceph::change_osds(system, OsdChange::MarkOut, &[osd.id])?;
    match ceph::destroy_own_osd(system, osd.id) {
        // `pveceph` cannot finish what it has begun: it refuses an OSD that has left the CRUSH map.
        Err(error) if ErrorClass::of(&error) != ErrorClass::Interrupted => {
            log::warn!("the disk of osd.{} may not be wiped: {error:#}", osd.id);
            match read_again(system, osd)? {
                Some(leftover) => ceph::purge_osd(system, leftover.id),
                None => Ok(()),
            }
        }
        result => result,
    }
}

/// All that a node has in Ceph.
pub struct NodeRemoval {
    node: String,
    is_dead: bool,
    osds: OsdRemoval,
    daemons: CephDaemons,
    metadata_servers: BTreeSet<String>,
}

impl NodeRemoval {
    /// Unless it `is_dead`, the `node` is this one.
    pub fn plan(system: &System, node: &str, is_dead: bool) -> Result<Self> {
        let daemons = CephDaemons::read(system)?;
        let ids = daemons.osds_on(node);
        if is_dead {
            let up = OsdMap::read(system)?.ids_where(Osd::is_up);
            let quorum = CephStatus::read(system)?.quorum_names;
            if ids.iter().any(|id| up.contains(id))
                || daemons
                    .monitors_on(node)
                    .iter()
                    .any(|it| quorum.contains(it))
            {
                return Err(refused(format!(
                    "Ceph still counts daemons of {node} as running: make sure that it is off, and try again in a minute"
                )));
            }
        }

        // Ceph forgets a metadata server that is down, and `pveceph` deletes its section first.
        let mut metadata_servers = BTreeSet::from_iter(daemons.metadata_servers_on(node));
        if let Some(conf) = CephConf::read(&system.root)? {
            metadata_servers.extend(conf.metadata_servers_on(node));
        }

        let removal = Self {
            node: node.to_owned(),
            is_dead,
            osds: OsdRemoval::plan(system, &ids)?,
            daemons,
            metadata_servers,
        };
        if !is_dead {
            removal.require_other_daemons(system)?;
        }
        Ok(removal)
    }

    fn require_other_daemons(&self, system: &System) -> Result<()> {
        let node = &self.node;
        match self.daemons.objection_apart_from_osds(system, &[node])? {
            Some(why) => Err(refused(format!("Ceph cannot spare {node}: {why}"))),
            None => Ok(()),
        }
    }

    pub fn describe(&self) -> Vec<String> {
        let node = &self.node;
        let mut lines = if self.is_dead {
            self.osds.describe_with(
                "if only the system disk is dead, installing the server again would keep it",
            )
        } else {
            self.osds.describe()
        };
        if !self.daemons.monitors_on(node).is_empty() {
            lines.push(format!(
                "the monitor and any manager of {node} are taken out of Ceph"
            ));
        }
        if !self.metadata_servers.is_empty() {
            lines.push(format!(
                "the metadata server of {node} is taken out of Ceph"
            ));
        }
        lines
    }

    /// Returns a line for the report.
    pub fn run(&self, system: &System) -> Result<String> {
        let node = &self.node;
        if self.is_dead {
            self.osds.purge(system)?;
        } else {
            self.drain(system)?;
            // The drain may have taken hours.
            self.require_other_daemons(system)?;
        }
        ceph::remove_host(system, node)?;
        for server in &self.metadata_servers {
            if self.is_dead {
                cephfs::remove_server(system, server)?;
            } else {
                cephfs::destroy_own_server(system, server)?;
            }
        }

        // Ceph lists neither a dead manager nor a half-made monitor. Both are named after their node.
        let with_default = |names: Vec<String>| -> BTreeSet<String> {
            names.into_iter().chain([node.clone()]).collect()
        };
        for manager in with_default(self.daemons.managers_on(node)) {
            if !self.is_dead {
                ceph::destroy_own_manager(system, &manager)?;
            }
            ceph::delete_key(system, &format!("mgr.{manager}"))?;
        }
        if !self.is_dead {
            for monitor in self.daemons.monitors_on(node) {
                ceph::destroy_own_monitor(system, &monitor)?;
            }
        }
        for monitor in with_default(self.daemons.monitors_on(node)) {
            ceph::remove_monitor(system, &monitor)?;
        }
        Ok(format!("{node} has no part in Ceph any more"))
    }

    fn drain(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let in_use = self.osds.osds.iter().filter(|osd| osd.is_in());
        let uuids = in_use.map(|osd| osd.uuid.clone());
        DRAIN_RECORD.update(root, |recorded| recorded.extend(uuids))?;

        self.osds.run(system)?;
        DRAIN_RECORD.remove(root)
    }
}

/// Gives their data back to the OSDs that an interrupted `cias leave` was emptying.
pub fn cancel_drain(system: &System) -> Result<()> {
    let root = &system.root;
    let Some(uuids) = DRAIN_RECORD.read(root)? else {
        return Ok(());
    };
    let ids = OsdMap::read(system)?.ids_where(|osd| uuids.contains(&osd.uuid));
    ceph::change_osds(system, OsdChange::MarkIn, &ids)?;
    DRAIN_RECORD.remove(root)
}

/// Cancels the drain if another node has ended this one's maintenance.
pub(crate) fn cancel_drain_after_maintenance(system: &System) -> Result<()> {
    let root = &system.root;
    if !root.try_exists(DRAIN_RECORD.path())? || !liveness::is_writable(root) {
        return Ok(());
    }
    let name = journal::read_identity(root)?.name;
    if peers::find(root, &name)?.in_maintenance {
        return Ok(());
    }
    cancel_drain(system)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::programs::Pve9Fake;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_drain_ends_when_the_osd_is_marked_in_again_or_replaced() {
        let row = |uuid: &str, is_in: u8| {
            format!(r#"{{"osd":1,"uuid":"{uuid}","up":1,"in":{is_in},"up_from":1,"state":[]}}"#)
        };
        let tree = Tree::from_text("/etc/pve/ceph.conf = [mon.a]\n");
        let planned: Osd = serde_json::from_str(&row("old", 1)).unwrap();

        for now in [row("old", 1), row("new", 0)] {
            let map = format!(r#"{{"epoch":1,"pools":[],"osds":[{now}]}}"#);
            let fake = Pve9Fake::default()
                .prints("ceph --conf /etc/pve/ceph.conf osd dump", &map)
                .fails(
                    "ceph",
                    16,
                    "Error EBUSY: OSD(s) 1 have 33 pgs currently mapped to them.",
                );
            let error = wait_until_empty(&fake.on(tree.root()), &planned).unwrap_err();
            assert!(error.to_string().contains("osd.1 has changed"), "{error}");
        }
    }

    /// The recorded answers of a Ceph in which a, b and c have osd.2, osd.1 and osd.0. Its pools keep
    /// two copies, and the OSDs `out` are draining.
    fn ceph_with(out: &[usize]) -> Pve9Fake {
        let recorded = |name: &str| {
            std::fs::read_to_string(format!("../../tests/fixtures/ceph/{name}.json")).unwrap()
        };
        let mut map: serde_json::Value = serde_json::from_str(&recorded("osd-dump")).unwrap();
        for pool in 0..2 {
            map["pools"][pool]["size"] = 2.into();
        }
        for id in out {
            map["osds"][id]["in"] = 0.into();
        }

        let line = |words: &str| format!("ceph --conf /etc/pve/ceph.conf {words}");
        let mut fake = Pve9Fake::default().prints(&line("osd dump"), &map.to_string());
        for words in ["status", "osd df", "osd crush dump"] {
            fake = fake.prints(&line(words), &recorded(&words.replace(' ', "-")));
        }
        fake
    }

    #[test]
    fn of_two_removals_that_were_planned_together_the_second_is_refused() {
        let tree = Tree::from_text("/etc/pve/ceph.conf = [mon.a]\n");
        let removal = OsdRemoval::plan(&ceph_with(&[]).on(tree.root()), &[2]).unwrap();

        let later = ceph_with(&[1]);
        assert_fails(
            removal.run(&later.on(tree.root())),
            ErrorClass::Refused,
            "only 1 would have",
        );
        assert!(!later.lines().iter().any(|line| line.contains("osd out")));
    }

    #[test]
    fn a_drain_is_cancelled_once_another_node_has_ended_the_maintenance() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n");
        let root = tree.root();
        let place = json!({"address": "10.254.0.1", "name": "a", "fqdn": "a.example.com"});
        let journal = json!({"schema": 1, "place": place, "role": "founder", "stages": []});
        put(
            &root.path("/var/lib/cias/journal.json"),
            journal.to_string(),
        );
        put(
            &root.path(DRAIN_RECORD.path()),
            r#"["a369e727-c857-48d5-b781-99d1a99f9efc"]"#,
        );

        for in_maintenance in [true, false] {
            let me =
                json!({"name": "a", "address": "10.254.0.1", "in_maintenance": in_maintenance});
            put(&root.path(peers::PEERS_FILE), json!([me]).to_string());
            let ceph = ceph_with(&[1, 2]);
            cancel_drain_after_maintenance(&ceph.on(tree.root())).unwrap();

            let is_cancelled = ceph
                .lines()
                .iter()
                .any(|line| line.ends_with("osd in osd.2"));
            assert_eq!(is_cancelled, !in_maintenance);
            assert_eq!(root.exists(DRAIN_RECORD.path()), in_maintenance);
        }
    }
}
