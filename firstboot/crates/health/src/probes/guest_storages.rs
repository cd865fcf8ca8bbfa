//! Whether Proxmox VE can use the guests' storages on this node, and whether they have free space.
//! No storage is touched, so none can hang these probes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::list::GuestList;
use cias_platform::guests::local::{is_moosefs_storage, is_own_ceph_storage};
use cias_platform::guests::volume::{VolumeLocation, VolumeRole};
use cias_platform::pmxcfs;
use cias_platform::storage::{self, Storage};
use cias_platform::storage_status::{self, StatusTable};
use cias_site::ceph::FILE_SYSTEM;
use cias_status_page::problem::{CEPH_SETUP_PROBLEM, storage_problem_id};
use cias_status_page::promises::{Problem, PromiseState};
use cias_storage::ceph::health::ACCESS_PROBE;
use cias_storage::moosefs::daemon::services_were_stopped;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;

use super::{Outcome, ProbedNode, WRITE_PROBE, failed, pending, space};
use crate::cache::{Cache, IDLE_MAX_AGE};

pub(super) const STORAGES_PROBE: &str = cias_status_page::problem::STORAGES_PROBLEM;

/// While pvestatd reports nothing, only `pvesm` can tell that a storage is back.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How often the guests' configurations are read at most.
const GUESTS_INTERVAL: Duration = Duration::from_mins(1);

/// Other probes measure the pools of these types, and thick volumes do not grow.
const UNMEASURED_TYPES: [&str; 3] = ["lvm", "lvmthin", "zfspool"];

/// By the storages' definitions, since a change makes the table wrong.
static TABLES: Cache<StatusTable> = Cache::new();

pub(super) fn check_active(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let me = &node.identity.name;
    let storages = config::read_storages(root)?;
    let reported = storage_status::reported(root, me, Some(clock::unix_now()));

    let results = crate::read_fresh(root).unwrap_or_default().results;
    let find_problem = |probes: &[&str], states: &[PromiseState]| {
        let results = results.iter().filter(|it| probes.contains(&&*it.probe));
        let mut problems = results.flat_map(|it| &it.problems);
        problems.find(|it| states.contains(&it.state))
    };
    // A Ceph that is only slow, or lacks its manager, still answers, and must not hide a dead NAS.
    let blocked = [PromiseState::Pending, PromiseState::Failed];
    let silent = [
        PromiseState::Pending,
        PromiseState::Unknown,
        PromiseState::Failed,
    ];
    let outage = find_problem(&[WRITE_PROBE, ACCESS_PROBE], &silent)
        .or(find_problem(&["ceph-writes"], &blocked));
    let setup = find_problem(&[CEPH_SETUP_PROBLEM], &[PromiseState::Pending]);

    let mut problems = Vec::new();
    // Ceph has its pool before Proxmox VE has the storage.
    if let Some(cause) = setup.filter(|_| !storages.values().any(is_own_ceph_storage)) {
        let message = "the shared storage is not defined yet";
        problems.push(pending(STORAGES_PROBE, message).with_cause(&cause.id));
    }
    for (name, storage) in &storages {
        let is_own_pool = node.site.disks.zfs_pool.is_some()
            && name == node.site.zfs_storage()
            && storage.is_usable_on(me);
        if reported.contains_key(name) || !(is_own_pool || is_watched(root, me, name, storage)?) {
            continue;
        }
        let id = storage_problem_id(name);
        // `pvesm` would hang in a shared storage that is out of order, which has its own finding.
        let cause = outage.or(setup.filter(|_| is_own_ceph_storage(storage)));
        if cause.is_some() || node.is_setting_up || services_were_stopped(root) {
            let message = format!("the storage {name} is checked once the shared storage works");
            let mut problem = pending(id, message);
            problem.caused_by = cause.map(|it| it.id.clone());
            problems.push(problem);
        } else if let Some(why) = why_inactive(system, me, name)? {
            let message = format!("Proxmox VE cannot use the storage {name} on {me}: {why}");
            problems.push(failed(id, message).with_command(storage::mount_all().line()));
        }
    }
    Ok((!problems.is_empty()).then_some(problems))
}

/// What Proxmox VE says of the storage `name`, unless that is active on this node.
pub(super) fn why_inactive(system: &System, me: &str, name: &str) -> Result<Option<String>> {
    let root = &system.root;
    let reported = storage_status::reported(root, me, Some(clock::unix_now()));
    if reported.contains_key(name) {
        return Ok(None);
    }

    let ask = || {
        let table = StatusTable::read(system.runner)?;
        // Without pmxcfs, the `pvesm` of 3.2 succeeds and knows only `local`.
        pmxcfs::require_mounted(root).map(|()| table)
    };
    let subject = definitions(root)?;
    let mut table = TABLES.get(root, &subject, IDLE_MAX_AGE, ask);
    let is_settled = |it: &StatusTable| !it.lists(name) || it.usage(name).is_some();
    if reported.is_empty() && !table.as_deref().is_ok_and(is_settled) {
        table = TABLES.get(root, &subject, RETRY_INTERVAL, ask);
    }
    let table = table?;
    Ok(table.usage(name).is_none().then(|| table.complaint(name)))
}

fn definitions(root: &Sysroot) -> Result<String> {
    Ok(format!("{:?}", config::read_storages(root)?))
}

/// The site's shared storage is watched before any guest uses it. A storage that is not shared is
/// watched only where a guest uses it, because its definition often covers nodes that lack it.
fn is_watched(root: &Sysroot, me: &str, name: &str, storage: &Storage) -> Result<bool> {
    /// Each storage on which a guest has a volume, with that guest's node.
    static IN_USE: Cache<BTreeSet<(String, String)>> = Cache::new();

    if !storage.is_usable_on(me) {
        return Ok(false);
    }
    let is_of_site =
        is_own_ceph_storage(storage) || (is_moosefs_storage(storage) && is_moosefs_mounted(root));
    let content = storage.property("content");
    if is_of_site && (name == FILE_SYSTEM || content.is_none_or(|it| it.contains("images"))) {
        return Ok(true);
    }

    let read = || read_storages_in_use(root);
    let in_use = IN_USE.get(root, "", GUESTS_INTERVAL, read);
    let in_use = in_use.or_else(|_| IN_USE.get(root, "", Duration::ZERO, read))?;
    let is_shared = VolumeLocation::of(storage) != VolumeLocation::Local;
    Ok(in_use
        .iter()
        .any(|(used, node)| used == name && (is_shared || node == me)))
}

fn read_storages_in_use(root: &Sysroot) -> Result<BTreeSet<(String, String)>> {
    let mut in_use = BTreeSet::new();
    for (id, guest) in GuestList::read(root)?.ids {
        let config = GuestConfig::read(root, &guest.kind().config_file(&guest.node, id))?;
        for volume in config.volumes {
            if volume.role != VolumeRole::Unused {
                in_use.extend(volume.storage.map(|name| (name, guest.node.clone())));
            }
        }
    }
    Ok(in_use)
}

/// The Master measures the storages that all nodes share, so that a full NAS is one problem.
pub(super) fn check_common_space(system: &System, node: &ProbedNode) -> Result<Outcome> {
    check_space(&system.root, &node.identity.name, true)
}

pub(super) fn check_own_space(system: &System, node: &ProbedNode) -> Result<Outcome> {
    check_space(&system.root, &node.identity.name, false)
}

/// Starts no program: [`check_active`] has asked for whatever pvestatd does not report.
fn check_space(root: &Sysroot, me: &str, wants_common: bool) -> Result<Outcome> {
    let reported = storage_status::reported(root, me, Some(clock::unix_now()));
    let table = TABLES.last(root, &definitions(root)?, IDLE_MAX_AGE * 2);
    let table = table.and_then(Result::ok);

    let mut problems = Vec::new();
    for (name, storage) in &config::read_storages(root)? {
        let has_own_probe = name == "local"
            || UNMEASURED_TYPES.contains(&storage.kind.as_str())
            || is_moosefs_storage(storage)
            || is_own_ceph_storage(storage);
        if has_own_probe || super::backup_storages::is_common(storage) != wants_common {
            continue;
        }

        let id = format!("storage-space:{name}");
        let usage = reported.get(name).copied();
        let problem = match usage.or_else(|| table.as_ref()?.usage(name)) {
            Some(usage) => space::storage_shortage(usage).map(|(state, shortage)| {
                let effect = "when it is full, guests with disks on it stop";
                let message = format!("the storage {name} {shortage}: {effect}");
                Problem::new(state, id, message)
            }),
            None => {
                Some(pending(id, format!("the space of {name} is not known")).with_cause("storage"))
            }
        };
        if problem.is_some() && is_watched(root, me, name, storage)? {
            problems.extend(problem.map(|it| it.with_command(storage::mount_all().line())));
        }
    }
    Ok((!problems.is_empty()).then_some(problems))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::{Fake, Pve9Fake};
    use cias_status_page::promises::{HealthReading, ProbeResult, Promise};
    use cias_status_page::readings::Reading;

    use super::super::{example_node, summary};
    use super::*;

    /// This node's guest uses `ssd`, and that of the node b uses `nas` and `other`.
    const FILES: &str = "/etc/pve/local -> nodes/a\n/run/cias/status-page/\n\
        /etc/pve/storage.cfg = dir: ssd\\n\\tpath /ssd\\n\\ndir: other\\n\\tpath /other\\n\\n\
        nfs: nas\\n\\tpath /nas\\n\\nnfs: unused\\n\\tpath /unused\\n\\nrbd: guests\\n\n\
        /etc/pve/.vmlist = {\"ids\":{\"101\":{\"node\":\"a\",\"type\":\"qemu\"},\"102\":{\"node\":\"b\",\"type\":\"qemu\"}}}\n\
        /etc/pve/nodes/a/qemu-server/101.conf = scsi0: ssd:101/a.raw\\nunused0: unused:101/a.raw\n\
        /etc/pve/nodes/b/qemu-server/102.conf = scsi0: nas:102/a.raw\\nscsi1: other:102/a.raw\n";

    const BAD_KEY: &str = "Not a proper rbd authentication file: /etc/pve/priv/ceph/guests.keyring";

    /// A node of Proxmox VE 9 whose pvestatd reports these storages, each with its used GiB of 100.
    fn node_reporting(storages: &[(&str, u64)]) -> Tree {
        let tree = Tree::from_text(FILES);
        cias_platform::testing::mark_as_pve9(&tree.root());
        report(&tree, storages);
        tree
    }

    fn report(tree: &Tree, storages: &[(&str, u64)]) {
        let (now, total) = (clock::unix_now(), 100_u64 << 30);
        let line = |(id, used): &(&str, u64)| {
            format!("pve-storage-9.0/a/{id}:{now}:{total}:{}", used << 30)
        };
        let lines: Vec<String> = storages.iter().map(line).collect();
        put(&tree.root().path("/etc/pve/.rrd"), lines.join("\n"));
    }

    fn publish_problem(tree: &Tree, probe: &str, state: PromiseState) {
        let results = vec![ProbeResult {
            promise: Promise::Writes,
            probe: probe.to_owned(),
            problems: vec![Problem::new(state, probe, "")],
        }];
        let health = HealthReading {
            results,
            ..HealthReading::default()
        };
        Reading::now(health).publish(&tree.root()).unwrap();
    }

    #[test]
    fn a_node_whose_storages_in_use_are_reported_starts_no_program() {
        let tree = node_reporting(&[("ssd", 1), ("nas", 1), ("guests", 1)]);
        let fake = Pve9Fake::default();
        for check in [check_active, check_own_space, check_common_space] {
            assert_eq!(summary(check(&fake.on(tree.root()), &example_node())), "");
        }
        assert_eq!(fake.lines(), [""; 0]);
    }

    #[test]
    fn an_inactive_storage_fails_with_proxmoxs_reason_until_it_is_reported() {
        let tree = node_reporting(&[("ssd", 1), ("nas", 1)]);
        let fake = Pve9Fake::default().answers("pvesm status", |_| cias_host::runner::Output {
            code: 0,
            stdout: "guests rbd inactive 0 0 0 0.00%\n".into(),
            stderr: format!("storage 'unused' is not online\n{BAD_KEY}\n"),
        });
        let check = || check_active(&fake.on(tree.root()), &example_node());

        assert_eq!(summary(check()), "failed storage:guests");
        assert!(
            check().unwrap().unwrap()[0]
                .message
                .ends_with(&format!("on a: {BAD_KEY}"))
        );
        report(&tree, &[("ssd", 1), ("nas", 1), ("guests", 1)]);
        assert_eq!(summary(check()), "");
        assert_eq!(fake.lines(), ["pvesm status"]);
    }

    #[test]
    fn a_pvesm_that_fails_leaves_the_storages_unknown() {
        let tree = node_reporting(&[]);
        let fake = Pve9Fake::default().fails("pvesm status", 255, "no");
        assert!(check_active(&fake.on(tree.root()), &example_node()).is_err());
    }

    #[test]
    fn a_slow_ceph_hides_no_other_fault() {
        let tree = node_reporting(&[]);
        publish_problem(&tree, "ceph-writes", PromiseState::Warning);
        let fake = Pve9Fake::default().fails("pvesm status", 255, "no");
        assert!(check_active(&fake.on(tree.root()), &example_node()).is_err());
    }

    #[test]
    fn an_outage_or_the_setup_of_the_shared_storage_is_no_second_alarm() {
        for (probe, state) in [
            (WRITE_PROBE, PromiseState::Failed),
            (ACCESS_PROBE, PromiseState::Unknown),
            (CEPH_SETUP_PROBLEM, PromiseState::Pending),
        ] {
            let tree = node_reporting(&[("ssd", 1), ("nas", 1)]);
            publish_problem(&tree, probe, state);
            let fake = Pve9Fake::default();
            let outcome = check_active(&fake.on(tree.root()), &example_node());
            assert_eq!(summary(outcome), "pending storage:guests", "{probe}");
            assert_eq!(fake.lines(), [""; 0]);
        }
    }

    #[test]
    fn a_new_ceph_is_pending_until_its_storage_is_defined() {
        let tree = node_reporting(&[]);
        put(&tree.root().path(pmxcfs::STORAGE_CFG), "");
        publish_problem(&tree, CEPH_SETUP_PROBLEM, PromiseState::Pending);
        let outcome = check_active(&Pve9Fake::default().on(tree.root()), &example_node());
        assert_eq!(summary(outcome), "pending storages");
    }

    #[test]
    fn a_full_storage_in_use_is_reported_by_its_node_or_by_the_master() {
        let full = ["ssd", "other", "unused", "guests"].map(|id| (id, 100));
        let tree = node_reporting(&[&full[..], &[("nas", 91)]].concat());
        let found = [false, true].map(|common| summary(check_space(&tree.root(), "a", common)));
        assert_eq!(
            found,
            ["failed storage-space:ssd", "warning storage-space:nas"]
        );
    }

    #[test]
    fn on_proxmox_ve_3_2_one_call_serves_all_probes_until_a_definition_changes() {
        let tree = Tree::from_text(FILES);
        let table = "ssd dir 1 9000 9000 0 100%\nnas nfs 1 9 1 8 11%\nguests rbd 1 9 1 8 11%\n";
        let fake = Fake::default().prints("pvesm status", table);
        let system = fake.on(tree.root());

        for _ in 0..2 {
            assert_eq!(summary(check_active(&system, &example_node())), "");
            let space = check_own_space(&system, &example_node());
            assert_eq!(summary(space), "failed storage-space:ssd");
        }
        assert_eq!(fake.lines().len(), 1);

        put(&tree.root().path(pmxcfs::STORAGE_CFG), "rbd: new\n");
        assert_eq!(
            summary(check_active(&system, &example_node())),
            "failed storage:new"
        );
        assert_eq!(fake.lines().len(), 2);
    }
}
