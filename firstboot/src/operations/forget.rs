//! The Master takes a node without guests out of all lists: the end of `cias leave` and of `cias remove`.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use super::member::{Member, Outcome, SETTLE};
use super::order::Order;
use crate::cluster::create::pvecm;
use crate::cluster::enrol::{keys, store};
use crate::cluster::members::Members;
use crate::cluster::peers::{self, Keys};
use crate::cluster::{FOLDER, conf, credentials, disk, ledger_store, torn};
use crate::election::ledger::{Entry, State};
use crate::host::files;
use crate::host::outcome::Class;
use crate::notify::{self, event};
use crate::services::guests::own::Kind;
use crate::services::moosefs::chunks::Server;

/// What is to be told of a node that goes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Farewell {
    pub name: String,
    /// Who gets a mail besides the administrator.
    pub mail: Option<String>,
    pub done: Outcome,
}

/// What is kept in `/etc/pve` from the first step to the last, so that any Master can go on.
#[derive(Serialize, Deserialize)]
struct Record {
    farewell: Farewell,
    /// The node has gone by itself.
    has_left: bool,
    keys: Option<Keys>,
    is_told: bool,
}

fn records() -> String {
    format!("{FOLDER}/going")
}

/// Waits until no other node is being removed.
pub(super) fn turn(member: &Member) -> Result<Flock<File>> {
    files::lock_in_turn(&member.root.path("/run/cias/remove.lock"))
}

/// The place with this name or address, also a retired one.
pub(super) fn entry(member: &Member, typed: &str) -> Result<Entry> {
    let ledger = ledger_store::read(member.root)?;
    let found = ledger
        .entries()
        .find(|entry| peers::is_meant(typed, &entry.place.name, entry.place.address));
    found.cloned().ok_or_else(|| {
        let names = conf::nodes(member.root).join(", ");
        Class::BadInput.error(format!(
            "found the node {typed:?}, wanted one of the cluster: {names}"
        ))
    })
}

pub(super) fn await_offline(member: &Member, name: &str) -> Result<()> {
    let is_offline = || {
        Members::read(member.root)
            .ok()?
            .filter(|members| !members.is_online(name))
            .map(drop)
    };
    member.until(
        &format!("Proxmox VE to count {name} as offline"),
        Duration::from_mins(1),
        is_offline,
    )
}

/// Forgets a node that has given all away. Any other member passes that on to the Master.
pub(super) fn departed(member: &Member, farewell: Farewell) -> Result<Outcome> {
    let master = member.master()?;
    if master.name != member.place.name {
        return member.order(&master, Order::Forget(farewell));
    }
    let _turn = turn(member)?;
    await_offline(member, &farewell.name)?;
    run(member, &entry(member, &farewell.name)?, farewell, true)
}

/// Finishes what was cut short. A silent node that still has its place is judged anew.
pub(super) fn resume(member: &Member) -> Result<Outcome> {
    let root = member.root;
    let _turn = turn(member)?;
    let mut done = Outcome::default();
    for file in root
        .names(&records())
        .iter()
        .map(|name| format!("{}/{name}", records()))
    {
        let Some(Record {
            farewell, has_left, ..
        }) = root.json(&file)
        else {
            continue;
        };
        let entry = entry(member, &farewell.name)?;
        if has_left || entry.state == State::Retired {
            done.add(run(member, &entry, farewell, has_left)?);
        } else {
            files::remove(&root.path(&file))?;
        }
    }
    Ok(done)
}

/// Does it, in the caller's [`turn`].
pub(super) fn run(
    member: &Member,
    entry: &Entry,
    farewell: Farewell,
    has_left: bool,
) -> Result<Outcome> {
    let root = member.root;
    let name = &entry.place.name;
    let address = entry.place.address;
    let file = format!("{}/{name}", records());
    let folder = format!("/etc/pve/nodes/{name}");
    member.until("a quorum", SETTLE, || member.quorum())?;
    let joined_with = store::key_of(root, entry.machine)?.map(|key| Keys {
        root: key,
        host: Vec::new(),
    });
    let mut record = root.json(&file).unwrap_or_else(|| Record {
        farewell,
        has_left,
        keys: Keys::of(root, name).or(joined_with),
        is_told: entry.state == State::Retired && !root.has(&folder),
    });
    files::write_shared(&root.path(&file), serde_json::to_vec(&record)?)?;
    // From here on the node starts no service of the cluster if it boots.
    ledger_store::change(root, |ledger| Ok(ledger.set(address, State::Retired)))?;
    torn::undo(member.system)?;
    if conf::nodes(root).contains(name) {
        let said = pvecm(member.system.runner, &["delnode", name], |call| call)?;
        ensure!(
            !conf::nodes(root).contains(name),
            "`pvecm delnode {name}` has not done it: {said}"
        );
    }
    let mut done = record.farewell.done.clone();
    done.steps.push(format!(
        "{name} is no member any more, and {address} is retired"
    ));
    done.left.extend(clean(member, entry, &folder)?);
    if !record.is_told {
        if record.keys.is_none() {
            done.left.push(format!(
                "its key is not known: take the line of root@{name} out of {}",
                keys::FILE
            ));
        }
        tell(member, &record, &mut done);
        record.is_told = true;
        files::write_shared(&root.path(&file), serde_json::to_vec(&record)?)?;
    }
    files::remove_folder(&root.path(&folder))?;
    // The machine may be back as another node, with the same keys.
    if let (Some(own), None) = (&record.keys, ledger_store::read(root)?.of(entry.machine)) {
        [credentials::KNOWN, keys::FILE]
            .iter()
            .try_for_each(|file| forget_keys(member, file, own))?;
    }
    files::remove(&root.path(&file))?;
    disk::sync(root)?;
    member.members().map(|_| done)
}

fn tell(member: &Member, record: &Record, done: &mut Outcome) {
    let Farewell { name, mail, .. } = &record.farewell;
    let (kind, verb) = if record.has_left {
        (event::Kind::Left, "has left")
    } else {
        (event::Kind::Removed, "was removed")
    };
    let way_out = "see to what is left to you, if anything";
    let event = member.event(kind, &format!("{name} {verb}"), way_out, &done.lines());
    notify::tell(member.system, &member.site, event.clone());
    if let Some(address) = mail
        .clone()
        .filter(|address| address != notify::mail::to(&member.site))
    {
        done.left
            .extend(notify::mail_to(member.system, &member.site, address, event));
    }
}

/// Takes the lines with any of a node's keys out of a file in `/etc/pve`.
pub(super) fn forget_keys(member: &Member, file: &str, keys: &Keys) -> Result<()> {
    let path = member.root.path(file);
    let text = files::edited(&path)?.unwrap_or_default();
    let stays = |line: &&str| {
        !keys
            .host
            .iter()
            .chain([&keys.root])
            .any(|key| line.contains(key))
    };
    files::write_shared(
        &path,
        files::encoded(&text.split_inclusive('\n').filter(stays).collect::<String>()),
    )
}

/// Cleans what a node leaves behind, and returns what it does not clean.
fn clean(member: &Member, entry: &Entry, folder: &str) -> Result<Vec<String>> {
    let root = member.root;
    let name = &entry.place.name;
    let mut left = Vec::new();
    let kept = format!("{FOLDER}/removed/{name}");
    for kind in Kind::ALL.map(Kind::folder) {
        for file in root.names(&format!("{folder}/{kind}")) {
            // pmxcfs takes any `NUMBER.conf` for a guest, wherever it lies.
            files::write_shared(
                &root.path(&format!("{kept}/{kind}-{file}")),
                std::fs::read(root.path(&format!("{folder}/{kind}/{file}")))?,
            )?;
        }
    }
    left.extend(
        root.names(&kept)
            .iter()
            .map(|file| format!("{kept}/{file} is of a guest whose disks are on {name}")),
    );
    files::remove(&root.path(&peers::maintenance(name)))?;
    for file in
        ["storage.cfg", "vzdump.cron", "cluster.conf"].map(|file| format!("/etc/pve/{file}"))
    {
        let text = root.attribute(&file).unwrap_or_default();
        left.extend(
            text.split([' ', ',', '\n', '"'])
                .any(|word| word == name)
                .then(|| format!("{file} still names {name}")),
        );
    }
    let server = Server::of(root, &member.site)?;
    let is_forgotten = || {
        server.forget(entry.place.address).ok()?;
        server
            .usage()
            .ok()?
            .iter()
            .all(|each| each.address != entry.place.address)
            .then_some(())
    };
    if member
        .until("MooseFS", Duration::from_secs(30), is_forgotten)
        .is_err()
    {
        left.push(format!(
            "MooseFS still lists its chunkserver: run `cias remove {name}` again later"
        ));
    }
    let missing = server
        .matrix(true)
        .map(|matrix| matrix.missing())
        .unwrap_or_default();
    left.extend((missing > 0).then(|| {
        format!(
            "{missing} chunks have no copy: they are back once its data disks are in another node"
        )
    }));
    Ok(left)
}
