//! Each node's own list of the members, with their ssh keys.
//!
//! Proxmox VE keeps those keys in `/etc/pve`, so that its nodes cannot reach each other just when that is broken.
//! This list is on the node's own disk, and follows `/etc/pve` while there is quorum.

use std::net::Ipv4Addr;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::enrol::keys::PublicKey;
use super::{FOLDER, conf, ledger_store, members};
use crate::election::ledger::State;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;

const FILE: &str = "/var/lib/cias/peers.json";

/// The members' host keys, as ssh reads them.
pub const KNOWN_HOSTS: &str = "/var/lib/cias/known_hosts";

/// sshd reads this file after `authorized_keys`, which is a link into `/etc/pve`.
const AUTHORIZED: &str = "/root/.ssh/authorized_keys2";

/// The comment of our lines in it.
const MARK: &str = " cias-member\n";

/// A node's public keys, each as kind and key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// That of its root.
    pub root: String,
    /// Those of its sshd.
    pub host: Vec<String>,
}

impl Keys {
    /// This node's, once it has them.
    pub fn own(root: &Sysroot) -> Option<Self> {
        let read = |path: &str| Some(PublicKey::read(&root.attribute(path)?).ok()?.bare());
        let host = ["rsa", "ecdsa"].map(|kind| read(&format!("/etc/ssh/ssh_host_{kind}_key.pub")));
        Some(Self {
            root: read("/root/.ssh/id_rsa.pub")?,
            host: host.into_iter().flatten().collect(),
        })
    }

    /// Those that the node of this name has published.
    pub fn of(root: &Sysroot, name: &str) -> Option<Self> {
        root.json(&Self::file(name))
    }

    fn file(name: &str) -> String {
        format!("/etc/pve/nodes/{name}/cias-keys.json")
    }
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its host name.
    pub name: String,
    /// Its own address.
    pub address: Ipv4Addr,
    /// Its keys; earlier versions publish none.
    pub keys: Option<Keys>,
    /// It takes no guests, and may be silent.
    pub in_maintenance: bool,
}

/// The file that exists while a node is in maintenance.
pub fn maintenance(name: &str) -> String {
    format!("{FOLDER}/maintenance/{name}")
}

/// All members by address, this node among them.
pub fn all(root: &Sysroot) -> Vec<Peer> {
    root.json(FILE).unwrap_or_default()
}

/// Does what a person has `typed` mean the node with this name and address?
pub fn is_meant(typed: &str, name: &str, address: Ipv4Addr) -> bool {
    typed
        .split('.')
        .next()
        .is_some_and(|host| host.eq_ignore_ascii_case(name))
        || typed.parse() == Ok(address)
}

/// The member with this name or address.
pub fn find(root: &Sysroot, typed: &str) -> Result<Peer> {
    let all = all(root);
    all.iter()
        .find(|peer| is_meant(typed, &peer.name, peer.address))
        .cloned()
        .ok_or_else(|| {
            let names: Vec<&str> = all.iter().map(|peer| &*peer.name).collect();
            Class::BadInput.error(format!(
                "found the node {typed:?}, wanted a member of the cluster: {}",
                names.join(", ")
            ))
        })
}

/// Publishes the keys of this node, `me`, and renews its list. Returns whether `/etc/pve` could be believed.
pub fn refresh(root: &Sysroot, me: &str) -> Result<bool> {
    if !members::is_writable(root) {
        return Ok(false);
    }
    let ledger = ledger_store::read(root)?;
    let names = conf::nodes(root);
    let known = all(root);
    let both = ledger
        .entries()
        .filter(|entry| entry.state == State::Member && names.contains(&entry.place.name));
    let places: Vec<_> = both.map(|entry| &entry.place).collect();
    if places.iter().all(|place| place.name != me) {
        return Ok(false);
    }
    if let Some(own) = Keys::own(root).filter(|own| Some(own) != Keys::of(root, me).as_ref()) {
        files::write_shared(&root.path(&Keys::file(me)), serde_json::to_vec(&own)?)?;
    }
    let last = |name: &str| known.iter().find(|peer| peer.name == name)?.keys.clone();
    let peers = places.iter().map(|place| Peer {
        name: place.name.clone(),
        address: place.address,
        keys: Keys::of(root, &place.name).or_else(|| last(&place.name)),
        in_maintenance: root.has(&maintenance(&place.name)),
    });
    keep(root, &peers.collect::<Vec<_>>()).map(|()| true)
}

/// Makes this the list. A person's lines among root's keys stay.
pub fn keep(root: &Sysroot, peers: &[Peer]) -> Result<()> {
    let _turn = files::lock_in_turn(&root.path(FILE).with_extension("lock"))?;
    files::make_folder(&root.path("/root/.ssh"), 0o700)?;
    let found = files::edited(&root.path(AUTHORIZED))?.unwrap_or_default();
    let mut authorized: String = found
        .split_inclusive('\n')
        .filter(|line| !line.ends_with(MARK))
        .collect();
    files::end_line(&mut authorized);
    let mut hosts = String::new();
    for (address, keys) in peers
        .iter()
        .filter_map(|peer| Some((peer.address.to_string(), peer.keys.as_ref()?)))
    {
        authorized.extend(["from=\"", &address, "\" ", &keys.root, MARK]);
        hosts.extend(keys.host.iter().flat_map(|key| [&address, " ", key, "\n"]));
    }
    files::write_if_changed(&root.path(AUTHORIZED), files::encoded(&authorized), 0o600)?;
    files::write_if_changed(&root.path(KNOWN_HOSTS), hosts, 0o600)?;
    files::write_if_changed(&root.path(FILE), serde_json::to_vec(peers)?, 0o600).map(drop)
}
