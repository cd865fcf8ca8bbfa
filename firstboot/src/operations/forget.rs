//! The last step of `cias leave` and `cias remove`: the Master takes a node that has no guests any
//! more out of all lists.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_platform::cluster::pvecm;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::{PENDING_REMOVALS, REMOVED_NODES_DIR};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use super::member::{Member, SETTLE};
use super::report::Outcome;
use super::request::{self, Farewell};
use crate::cluster::enrol::{keys, store};
use crate::cluster::members::Members;
use crate::cluster::peers::{self, Keys};
use crate::cluster::{conf, credentials, disk, ledger_store, torn};
use crate::election::ledger::{Entry, State};
use crate::host::files;
use crate::host::outcome::Class;
use crate::notify::{self, event};
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;

/// Stays in `/etc/pve` from the first step of a removal to the last, so that any Master can finish
/// it.
#[derive(Serialize, Deserialize)]
struct Record {
    farewell: Farewell,
    /// The node has left by `cias leave`, rather than being removed.
    has_left: bool,
    keys: Option<Keys>,
    is_told: bool,
}

/// Waits until no other node is being removed, and takes the removal lock.
pub(super) fn turn(local_node: &Member) -> Result<Flock<File>> {
    files::lock_in_turn(&local_node.root.path("/run/cias/remove.lock"))
}

/// The ledger's entry with this name or address, even a retired one.
pub(super) fn entry(local_node: &Member, name_or_address: &str) -> Result<Entry> {
    let ledger = ledger_store::read(local_node.root)?;
    let found = ledger
        .entries()
        .find(|entry| peers::is_meant(name_or_address, &entry.place.name, entry.place.address));
    found.cloned().ok_or_else(|| {
        let names = conf::nodes(local_node.root).join(", ");
        Class::BadInput.error(format!(
            "found the node {name_or_address:?}, wanted one of the cluster: {names}"
        ))
    })
}

pub(super) fn await_offline(local_node: &Member, name: &str) -> Result<()> {
    local_node.until(
        &format!("Proxmox VE to count {name} as offline"),
        Duration::from_mins(1),
        || {
            let members = Members::read(local_node.root).ok()??;
            (!members.is_online(name)).then_some(())
        },
    )
}

/// Forgets a node that has handed everything over. Any node but the Master forwards the request.
pub(super) fn departed(local_node: &Member, notice: Farewell) -> Result<Outcome> {
    let master = local_node.master()?;
    if master.name != local_node.place.name {
        return local_node.order(&master, request::ForgetNode(notice));
    }

    let _removal_lock = turn(local_node)?;
    await_offline(local_node, &notice.name)?;
    run(local_node, &entry(local_node, &notice.name)?, notice, true)
}

/// Finishes removals that were interrupted. If a dead node was not retired yet, its removal is
/// dropped instead, so that the watcher decides again.
pub(super) fn resume(local_node: &Member) -> Result<Outcome> {
    let root = local_node.root;
    let _removal_lock = turn(local_node)?;
    let mut done = Outcome::default();

    for name in root.names(PENDING_REMOVALS) {
        let file = format!("{PENDING_REMOVALS}/{name}");
        let Some(Record {
            farewell: notice,
            has_left,
            ..
        }) = root.json(&file)
        else {
            continue;
        };
        let entry = entry(local_node, &notice.name)?;
        if has_left || entry.state == State::Retired {
            done.add(run(local_node, &entry, notice, has_left)?);
        } else {
            files::remove(&root.path(&file))?;
        }
    }
    Ok(done)
}

/// Removes the node from the ledger and the cluster. The caller holds the removal lock.
pub(super) fn run(
    local_node: &Member,
    entry: &Entry,
    notice: Farewell,
    has_left: bool,
) -> Result<Outcome> {
    let root = local_node.root;
    let name = &entry.place.name;
    let address = entry.place.address;
    let record_file = format!("{PENDING_REMOVALS}/{name}");
    let node_directory = pmxcfs::node_dir(name);

    local_node.until("a quorum", SETTLE, || local_node.quorum())?;
    let join_keys = store::key_of(root, entry.machine)?.map(|key| Keys {
        root: key,
        host: Vec::new(),
    });
    let mut record = root.json(&record_file).unwrap_or_else(|| Record {
        farewell: notice,
        has_left,
        keys: Keys::of(root, name).or(join_keys),
        is_told: entry.state == State::Retired && !root.has(&node_directory),
    });
    pmxcfs::write_shared(&root.path(&record_file), serde_json::to_vec(&record)?)?;

    // From here on the node starts no service of the cluster if it boots.
    ledger_store::change(root, |ledger| Ok(ledger.set(address, State::Retired)))?;
    torn::undo(local_node.system)?;
    if conf::nodes(root).contains(name) {
        let output = pvecm::attempt(local_node.system.runner, &pvecm::remove_node(name))?;
        ensure!(
            !conf::nodes(root).contains(name),
            "`pvecm delnode {name}` has not done it: {output}"
        );
    }

    let mut done = record.farewell.done.clone();
    done.steps.push(format!(
        "{name} is no member any more, and {address} is retired"
    ));
    done.left.extend(clean(local_node, entry, &node_directory)?);
    if !record.is_told {
        if record.keys.is_none() {
            done.left.push(format!(
                "its key is not known: take the line of root@{name} out of {}",
                keys::FILE
            ));
        }
        tell(local_node, &record, &mut done);
        record.is_told = true;
        pmxcfs::write_shared(&root.path(&record_file), serde_json::to_vec(&record)?)?;
    }

    files::remove_folder(&root.path(&node_directory))?;
    // The server may have rejoined as another node, with the same keys.
    let has_rejoined = ledger_store::read(root)?.of(entry.machine).is_some();
    if let Some(node_keys) = &record.keys
        && !has_rejoined
    {
        forget_keys(local_node, credentials::KNOWN, node_keys)?;
        forget_keys(local_node, keys::FILE, node_keys)?;
    }

    files::remove(&root.path(&record_file))?;
    disk::sync(root)?;
    local_node.members()?;
    Ok(done)
}

fn tell(local_node: &Member, record: &Record, done: &mut Outcome) {
    let Farewell { name, mail, .. } = &record.farewell;
    let (kind, verb) = if record.has_left {
        (event::Kind::Left, "has left")
    } else {
        (event::Kind::Removed, "was removed")
    };
    let remedy = "see to what is left to you, if anything";
    let event = local_node.event(kind, &format!("{name} {verb}"), remedy, &done.lines());
    notify::tell(local_node.system, &local_node.site, event.clone());

    if let Some(address) = mail
        && address != notify::mail::to(&local_node.site)
    {
        let failure = notify::mail_to(local_node.system, &local_node.site, address.clone(), event);
        done.left.extend(failure);
    }
}

/// Removes the lines that contain any of a node's keys from a file in `/etc/pve`.
pub(super) fn forget_keys(local_node: &Member, file: &str, keys: &Keys) -> Result<()> {
    let path = local_node.root.path(file);
    let text = files::edited(&path)?.unwrap_or_default();
    let has_key =
        |line: &str| line.contains(&keys.root) || keys.host.iter().any(|key| line.contains(key));
    let remaining: String = text
        .split_inclusive('\n')
        .filter(|line| !has_key(line))
        .collect();
    pmxcfs::write_shared(&path, files::encoded(&remaining))
}

/// Cleans up what a node leaves behind, and returns what the administrator has to see to.
fn clean(local_node: &Member, entry: &Entry, node_directory: &str) -> Result<Vec<String>> {
    let root = local_node.root;
    let name = &entry.place.name;
    let mut left = Vec::new();

    // Keep the configurations of the guests that could not be moved.
    let kept = format!("{REMOVED_NODES_DIR}/{name}");
    for kind in Kind::ALL.map(Kind::folder) {
        for file in root.names(&format!("{node_directory}/{kind}")) {
            // The prefix keeps pmxcfs from taking the file for a guest, as it does any
            // `NUMBER.conf`.
            pmxcfs::write_shared(
                &root.path(&format!("{kept}/{kind}-{file}")),
                std::fs::read(root.path(&format!("{node_directory}/{kind}/{file}")))?,
            )?;
        }
    }
    left.extend(
        root.names(&kept)
            .iter()
            .map(|file| format!("{kept}/{file} is of a guest whose disks are on {name}")),
    );

    files::remove(&root.path(&peers::maintenance(name)))?;
    for file in [
        pmxcfs::STORAGE_CFG,
        pmxcfs::BACKUP_SCHEDULE,
        pmxcfs::CLUSTER_CONF,
    ] {
        let text = root.attribute(file).unwrap_or_default();
        if text.split([' ', ',', '\n', '"']).any(|word| word == name) {
            left.push(format!("{file} still names {name}"));
        }
    }

    let server = Server::of(root, &local_node.site)?;
    let address = entry.place.address;
    let forgotten = local_node.until("MooseFS", Duration::from_secs(30), || {
        server.forget(address).ok()?;
        let is_listed = server
            .usage()
            .ok()?
            .iter()
            .any(|usage| usage.address == address);
        (!is_listed).then_some(())
    });
    if forgotten.is_err() {
        left.push(format!(
            "MooseFS still lists its chunkserver: run `cias remove {name}` again later"
        ));
    }

    match server.matrix(true).map(|matrix| matrix.missing()) {
        Ok(0) => {}
        Ok(missing) => left.push(format!(
            "{missing} chunks have no copy: they are back once its data disks are in another node"
        )),
        Err(error) => log::debug!("cannot count the chunks without a copy: {error:#}"),
    }
    Ok(left)
}
