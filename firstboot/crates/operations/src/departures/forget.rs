//! The last step of `cias leave` and `cias remove`: the Master takes a node that has no guests any
//! more out of all lists.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::enrol::{keys, store};
use cias_cluster::peers::{self, NodeSshKeys};
use cias_cluster::{ledger_store, qdevice};
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_guests::ha::ha_manager;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_notify::{event, mail};
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{self, conf, conf_recovery, durability, node_files, pvecm, votes};
use cias_platform::guests::GuestKind;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::{PENDING_REMOVALS, REMOVED_NODES_DIR};
use cias_state::catalog;
use cias_storage::moosefs::key_rounds;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use crate::common::disarm;
use crate::common::local_node::{LocalNode, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, RemovalNotice};

/// How long corosync may take to count the votes after a node has stopped it cleanly.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Stays in `/etc/pve` from the first step of a removal to the last, so that any Master can finish
/// it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemovalRecord {
    #[serde(rename = "farewell")]
    notice: RemovalNotice,
    /// The node has left by `cias leave`, rather than being removed.
    has_left: bool,
    keys: Option<NodeSshKeys>,
    #[serde(rename = "is_told")]
    is_notified: bool,
}

fn record_file(name: &str) -> JsonFile<RemovalRecord, Strict> {
    JsonFile::shared_at(format!("{PENDING_REMOVALS}/{name}"))
}

/// Waits until no other node is being removed, and takes the removal lock.
pub(super) fn lock_removals(local_node: &LocalNode) -> Result<Flock<File>> {
    files::lock_blocking(&local_node.root.path("/run/cias/remove.lock"))
}

/// The ledger's entry with this name or address, even a retired one.
pub(super) fn ledger_entry(local_node: &LocalNode, name_or_address: &str) -> Result<LedgerEntry> {
    let ledger = ledger_store::read(local_node.root)?;
    let found = ledger.entries().find(|entry| {
        peers::matches_node(
            name_or_address,
            &entry.identity.name,
            entry.identity.address,
        )
    });
    if let Some(entry) = found {
        return Ok(entry.clone());
    }

    let names = conf::configured_nodes(local_node.root)?.join(", ");
    Err(ErrorClass::BadInput.error(format!(
        "{name_or_address:?} is not a node of the cluster, whose nodes are: {names}"
    )))
}

/// Refuses if the node was retired when `entry` was read, and its server has got that identity back
/// since. A repeated removal would hit the new node.
pub(super) fn require_not_rejoining(ledger: &Ledger, entry: &LedgerEntry) -> Result<()> {
    if entry.state == LedgerState::Retired && !ledger.is_retired(entry.identity.address) {
        return Err(refused(format!(
            "{} was removed already, and has begun to join again",
            entry.identity.name
        )));
    }
    Ok(())
}

/// Whether the cluster's configuration has the node `name`.
pub(super) fn is_configured(root: &Sysroot, name: &str) -> Result<bool> {
    let stack = cluster::of(root);
    let conf = stack.driver.parse_conf(&root.read_text(stack.shared_conf)?);
    Ok(conf.node_names().iter().any(|node| node == name))
}

pub(super) fn wait_until_offline(local_node: &LocalNode, name: &str) -> Result<()> {
    let what = format!("Proxmox VE to count {name} as offline");
    local_node.wait_for(&what, Duration::from_mins(1), || {
        let members = Members::read(local_node.root).ok()??;
        (!members.is_online(name)).then_some(())
    })
}

/// Forgets a node that has handed everything over. Any node but the Master forwards the request.
pub(crate) fn forget_departed_node(
    local_node: &LocalNode,
    notice: RemovalNotice,
) -> Result<OperationReport> {
    let master = local_node.master()?;
    if master.name != local_node.identity.name {
        return local_node.request(&master, request::ForgetNode(notice));
    }

    let _removal_lock = lock_removals(local_node)?;
    wait_until_offline(local_node, &notice.name)?;
    replace_departed_vote(local_node, &notice.name)?;
    let entry = ledger_entry(local_node, &notice.name)?;
    forget_node(local_node, &entry, notice, true)
}

/// Lowers the quorum if the cluster has none without the node that has `departed`, where that node
/// could not do so itself.
fn replace_departed_vote(local_node: &LocalNode, departed: &str) -> Result<()> {
    let root = local_node.root;
    if cluster::of(root).withdrawal_lowers_quorum {
        return Ok(());
    }

    // pmxcfs shows a node as offline a moment before corosync has counted the votes again.
    let members = Members::read(root)?.unwrap_or_default();
    let conf = conf::read_shared(root)?;
    if conf.is_sure_of_quorum(|name| members.is_online(name)) {
        return Ok(());
    }
    let has_lost_quorum = Wait::new(local_node.system.runner, RECOUNT_TIMEOUT).until(|| {
        let members = Members::read(root)?.unwrap_or_default();
        Ok(members.lacks_quorum_in(local_node.cluster_name()))
    })?;
    if !has_lost_quorum {
        return Ok(());
    }

    if conf.could_have_quorum(|name| name != departed && !members.is_online(name)) {
        return Err(ErrorClass::TryLater.error(format!(
            "the cluster has no quorum without {departed}, and the nodes that are offline could \
             have a quorum of their own: power them on"
        )));
    }
    votes::accept_present(local_node.system)
}

/// Finishes removals that were interrupted. If a dead node was not retired yet, its removal is
/// dropped instead, so that the watcher decides again.
pub(crate) fn finish_interrupted_removals(local_node: &LocalNode) -> Result<OperationReport> {
    let root = local_node.root;
    let _removal_lock = lock_removals(local_node)?;
    let mut done = OperationReport::default();

    for name in root.try_list_dir(PENDING_REMOVALS)? {
        // An interrupted write leaves `NODE.tmp.NUMBER`, which is no record.
        if name.contains(".tmp.") {
            continue;
        }
        let file = record_file(&name);
        let Some(RemovalRecord {
            notice, has_left, ..
        }) = file.read(root)?
        else {
            continue;
        };
        let entry = ledger_entry(local_node, &notice.name)?;
        if has_left || entry.state == LedgerState::Retired {
            done.append(forget_node(local_node, &entry, notice, has_left)?);
        } else {
            file.remove(root)?;
        }
    }
    Ok(done)
}

/// Removes the node from the ledger and the cluster. The caller holds the removal lock.
pub(super) fn forget_node(
    local_node: &LocalNode,
    entry: &LedgerEntry,
    notice: RemovalNotice,
    has_left: bool,
) -> Result<OperationReport> {
    let root = local_node.root;
    let name = &entry.identity.name;
    let address = entry.identity.address;
    let record_file = record_file(name);
    let node_directory = pmxcfs::node_dir(name);

    local_node.wait_for_quorum()?;
    let join_keys = store::admitted_key(root, entry.machine)?.map(|key| NodeSshKeys {
        root: key,
        host: Vec::new(),
    });
    let is_retired = entry.state == LedgerState::Retired;
    let mut record = match record_file.read(root)? {
        Some(record) => record,
        None => RemovalRecord {
            notice,
            has_left,
            keys: NodeSshKeys::read_published(root, name).or(join_keys),
            is_notified: is_retired && !root.try_exists(&node_directory)?,
        },
    };
    // A server gets its identity back under the ledger's lock, and only while there is no record.
    ledger_store::update(root, |ledger| {
        require_not_rejoining(ledger, entry)?;
        record_file.write(root, &record)
    })?;
    let copy = node_files::save(root, name, is_retired)?;

    // From here on the node starts no service of the cluster if it boots.
    ledger_store::update(root, |ledger| {
        Ok(ledger.set_state(address, LedgerState::Retired))
    })?;
    conf_recovery::restore_conf_with_quorum(local_node.system)?;
    let mut done = record.notice.report.clone();
    if is_configured(root, name)? {
        done.follow_ups.extend(end_ha_maintenance(local_node, name));
        remove_from_conf(local_node, name)?;
    }
    // The server keeps its copy of the storage key, and can no longer read the next one.
    key_rounds::ask_for_new_key(root)?;

    done.follow_ups
        .extend(arm_after_departure(local_node, name)?);
    done.steps.push(format!(
        "{name} is no member any more, and {address} is retired"
    ));
    done.steps
        .extend(copy.map(|copy| format!("a copy of its files from {node_directory} is in {copy}")));
    done.follow_ups
        .extend(clean_up_after(local_node, entry, &node_directory)?);
    if !record.is_notified {
        if record.keys.is_none() {
            done.follow_ups.push(format!(
                "its key is not known: take the line of root@{name} out of {}",
                keys::CLUSTER_AUTHORIZED_KEYS
            ));
        }
        notify_of_removal(local_node, &record, &mut done);
        record.is_notified = true;
        record_file.write(root, &record)?;
    }

    files::remove_dir_all(&root.path(&node_directory))?;
    // The server may have rejoined as another node, with the same keys.
    let has_rejoined = ledger_store::read(root)?.entry_of(entry.machine).is_some();
    if let Some(node_keys) = &record.keys
        && !has_rejoined
    {
        remove_keys(local_node, pmxcfs::KNOWN_HOSTS, node_keys)?;
        remove_keys(local_node, keys::CLUSTER_AUTHORIZED_KEYS, node_keys)?;
    }

    record_file.remove(root)?;
    durability::sync_pmxcfs(root)?;
    local_node.refresh_peers()?;
    Ok(done)
}

/// ha-manager remembers a maintenance by the node's name, and would keep its guests off a server that
/// joins under that name. Returns what is left to the administrator.
fn end_ha_maintenance(local_node: &LocalNode, name: &str) -> Option<String> {
    let error = ha_manager::end_maintenance(local_node.system, name, false).err()?;
    Some(format!(
        "if {name} joins again, run `ha-manager crm-command node-maintenance disable {name}`, \
         which has failed now: {error:#}"
    ))
}

/// Takes a node out of the cluster's configuration, and returns once `/etc/pve` can be written.
fn remove_from_conf(local_node: &LocalNode, name: &str) -> Result<()> {
    let (root, system) = (local_node.root, local_node.system);
    let before = Members::read(root)?.unwrap_or_default();

    let output = pvecm::attempt(system.runner, &pvecm::remove_node(name))?;
    ensure!(
        !is_configured(root, name)?,
        "`pvecm delnode {name}` has not done it: {output}"
    );

    votes::keep_lowered_quorum(system, local_node.cluster_name(), &before)?;
    local_node.wait_for_quorum()
}

/// Arms the HA manager on the nodes that `departed` has disarmed, even if it died before it had left.
fn arm_after_departure(local_node: &LocalNode, departed: &str) -> Result<Vec<String>> {
    let mut nodes = peers::all(local_node.root)?;
    nodes.retain(|peer| peer.name != departed && local_node.is_reachable(&peer.name));
    let operation = disarm::operation_name("cias leave", departed);
    Ok(disarm::arm_nodes(local_node, &nodes, &operation))
}

fn notify_of_removal(local_node: &LocalNode, record: &RemovalRecord, done: &mut OperationReport) {
    let RemovalNotice {
        name,
        extra_recipient,
        ..
    } = &record.notice;
    let (kind, verb) = if record.has_left {
        (event::EventKind::Left, "has left")
    } else {
        (event::EventKind::Removed, "was removed")
    };
    let remedy = "see to what is left to you, if anything";
    let subject = format!("{name} {verb}");
    let event = cias_notify::report(local_node, kind, &subject, remedy, &done.lines());
    cias_notify::send_event(local_node.system, &local_node.site, event.clone());

    if let Some(address) = extra_recipient
        && address != mail::recipient(&local_node.site)
    {
        let failure =
            cias_notify::mail_to(local_node.system, &local_node.site, address.clone(), event);
        done.follow_ups.extend(failure);
    }
}

/// Removes the lines that contain any of a node's keys from a file in `/etc/pve`.
pub(super) fn remove_keys(local_node: &LocalNode, file: &str, keys: &NodeSshKeys) -> Result<()> {
    let path = local_node.root.path(file);
    let text = files::read_editable(&path)?.unwrap_or_default();
    let has_key =
        |line: &str| line.contains(&keys.root) || keys.host.iter().any(|key| line.contains(key));
    let remaining: String = text
        .split_inclusive('\n')
        .filter(|line| !has_key(line))
        .collect();
    pmxcfs::write_shared(&path, files::encode_lossless(&remaining))
}

/// Cleans up what a node leaves behind, and returns what the administrator has to see to.
fn clean_up_after(
    local_node: &LocalNode,
    entry: &LedgerEntry,
    node_directory: &str,
) -> Result<Vec<String>> {
    let root = local_node.root;
    let name = &entry.identity.name;
    let mut follow_ups = Vec::new();

    // Keep the configurations of the guests that could not be moved.
    let kept = format!("{REMOVED_NODES_DIR}/{name}");
    for kind in GuestKind::ALL.map(GuestKind::dir_name) {
        for file in root.try_list_dir(&format!("{node_directory}/{kind}"))? {
            // The prefix keeps pmxcfs from taking the file for a guest, as it does any
            // `NUMBER.conf`.
            pmxcfs::write_shared(
                &root.path(&format!("{kept}/{kind}-{file}")),
                std::fs::read(root.path(&format!("{node_directory}/{kind}/{file}")))?,
            )?;
        }
    }
    follow_ups.extend(
        root.try_list_dir(&kept)?
            .iter()
            .filter(|file| {
                GuestKind::ALL
                    .iter()
                    .any(|kind| file.starts_with(kind.dir_name()))
            })
            .map(|file| format!("{kept}/{file} is of a guest whose disks are on {name}")),
    );

    cias_health::alerts::hand_alerts_to_master(root, name)?;
    for entry in catalog::cluster_entries_of(name) {
        files::remove(&root.path(&entry))?;
    }
    for file in cluster::of(root).files_naming_nodes {
        let text = files::read_editable(&root.path(file))?.unwrap_or_default();
        if text
            .split([' ', ',', '\n', '"', '\t', ':'])
            .any(|word| word == name)
        {
            follow_ups.push(format!("{file} still names {name}"));
        }
    }

    if qdevice::is_set_up_by_hand(root)? {
        follow_ups.push(format!(
            "the QDevice was set up for another number of nodes: {}",
            conf::QDEVICE_REMEDY
        ));
    }

    if local_node.storage().has_moosefs() {
        follow_ups.extend(forget_storage(local_node, entry)?);
    }
    Ok(follow_ups)
}

/// A removed node that was only cut off connects its chunkserver and its mount once more, before it
/// learns of its removal. `MooseFS` would then expect that chunkserver back for a week.
pub(crate) fn forget_returned_storage(local_node: &LocalNode) -> Result<()> {
    let ledger = ledger_store::read(local_node.root)?;
    let has_removed_nodes = ledger
        .entries()
        .any(|entry| entry.state == LedgerState::Retired);
    if !local_node.storage().has_moosefs() || !has_removed_nodes {
        return Ok(());
    }

    let server = local_node.metadata_server()?;
    for chunkserver in server.usage()? {
        let address = chunkserver.address;
        if !chunkserver.is_connected && ledger.is_retired(address) {
            log::info!("MooseFS forgets the chunkserver at {address}, whose node was removed");
            server.remove_chunkserver(address)?;
        }
    }
    server.end_sessions(|address| ledger.is_retired(address))
}

/// Has `MooseFS` forget the node's chunkserver and mounts, and returns what the administrator has to
/// see to.
fn forget_storage(local_node: &LocalNode, entry: &LedgerEntry) -> Result<Vec<String>> {
    let name = &entry.identity.name;
    let mut follow_ups = Vec::new();
    let server = local_node.metadata_server()?;
    let address = entry.identity.address;
    let forgotten = local_node.wait_for("MooseFS", Duration::from_secs(30), || {
        server.remove_chunkserver(address).ok()?;
        let is_listed = server
            .usage()
            .ok()?
            .iter()
            .any(|usage| usage.address == address);
        (!is_listed).then_some(())
    });
    if forgotten.is_err() {
        follow_ups.push(format!(
            "MooseFS still lists the chunkserver of {name}: `cias watch nodes` on the Master tries again"
        ));
    }

    // The node watcher tries again.
    if let Err(error) = server.end_sessions(|mount| mount == address) {
        log::debug!("cannot end the sessions of {name}: {error:#}");
    }

    match server.chunk_matrix(true).map(|matrix| matrix.missing()) {
        Ok(0) => {}
        Ok(missing) => follow_ups.push(format!(
            "{missing} chunks have no copy: they are back once its data disks are in another node"
        )),
        Err(error) => log::debug!("cannot count the chunks without a copy: {error:#}"),
    }
    Ok(follow_ups)
}

#[cfg(test)]
mod tests {
    use cias_election::founder::MachineId;
    use cias_host::testing::assert_fails;
    use cias_platform::cluster::liveness::testing::quorate_member;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_repeated_removal_leaves_a_returning_server_alone() {
        let tree = quorate_member();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let node = LocalNode::example(&system);
        let entry = |state| LedgerEntry {
            machine: MachineId([1; 16]),
            state,
            identity: node.site.pool_identity(None, (2, 7)),
            serial: None,
        };
        ledger_store::update(node.root, |ledger| {
            ledger.insert(entry(LedgerState::Offered))
        })
        .unwrap();

        let stale = entry(LedgerState::Retired);
        let notice = RemovalNotice {
            name: stale.identity.name.clone(),
            extra_recipient: None,
            report: OperationReport::default(),
        };
        assert_fails(
            forget_node(&node, &stale, notice, false),
            ErrorClass::Refused,
            "join again",
        );
        assert_eq!(
            ledger_entry(&node, &stale.identity.name).unwrap().state,
            LedgerState::Offered
        );
        assert!(!node.root.exists(PENDING_REMOVALS));
    }
}
