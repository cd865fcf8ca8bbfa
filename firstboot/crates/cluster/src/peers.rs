//! Each node's own list of the members, with their ssh keys.
//!
//! Proxmox VE keeps those keys in `/etc/pve`, so its nodes cannot reach each other just when that
//! is broken. This list is on the node's own disk, and follows `/etc/pve` while there is quorum.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_election::founder::ledger::LedgerState;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::{conf, liveness};
use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

use crate::enrol::keys::PublicKey;
use crate::ledger_store;

pub const PEERS_FILE: &str = "/var/lib/cias/peers.json";

/// The members' host keys, as ssh reads them.
pub(crate) const PEER_KNOWN_HOSTS: &str = "/var/lib/cias/known_hosts";

/// sshd reads this file after `authorized_keys`, which is a link into `/etc/pve`.
pub const PEER_AUTHORIZED_KEYS: &str = "/root/.ssh/authorized_keys2";

/// The comment that marks our lines in [`PEER_AUTHORIZED_KEYS`].
const PEER_KEY_COMMENT: &str = " cias-member\n";

/// A node's public keys, each as type and key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSshKeys {
    /// The key of the node's root.
    pub root: String,
    /// The host keys of the node's sshd.
    pub host: Vec<String>,
}

impl NodeSshKeys {
    /// This node's keys; `None` until its root has one.
    pub fn read_local(root: &Sysroot) -> Option<Self> {
        let read = |path: &str| {
            let key = PublicKey::parse(&root.read_trimmed(path)?).ok()?;
            Some(key.without_comment())
        };
        let host = ["rsa", "ecdsa"].map(|kind| read(&format!("/etc/ssh/ssh_host_{kind}_key.pub")));
        Some(Self {
            root: read("/root/.ssh/id_rsa.pub")?,
            host: host.into_iter().flatten().collect(),
        })
    }

    /// The keys that the node `name` has published.
    pub fn read_published(root: &Sysroot, name: &str) -> Option<Self> {
        root.read_json(&pmxcfs::cias::node_keys(name))
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPeer {
    pub name: String,
    /// The node's own address, not the VIP.
    pub address: Ipv4Addr,
    /// `None` for a node with an earlier version, which publishes no keys.
    pub keys: Option<NodeSshKeys>,
    /// The node takes no guests, and may be unreachable.
    pub in_maintenance: bool,
}

/// The file that exists while a node is in maintenance.
pub fn maintenance_marker(name: &str) -> String {
    format!("{}/{name}", pmxcfs::cias::MAINTENANCE_DIR)
}

/// Whether `/etc/pve` marks the node `name` as in maintenance.
pub fn is_in_maintenance(root: &Sysroot, name: &str) -> Result<bool> {
    root.try_exists(&maintenance_marker(name))
}

/// All members by address, this node among them; none before it is in a cluster.
pub fn all(root: &Sysroot) -> Result<Vec<ClusterPeer>> {
    let peers = root
        .try_read_json(PEERS_FILE)
        .context("the members are unknown until the agent lists them again, which needs quorum")?;
    Ok(peers.unwrap_or_default())
}

/// The addresses of [`all`] members.
pub fn addresses(root: &Sysroot) -> Result<Vec<Ipv4Addr>> {
    Ok(all(root)?.iter().map(|peer| peer.address).collect())
}

/// Like [`all`], for work that must go on with an unreadable list, and is safe without it.
pub fn all_or_warn(root: &Sysroot) -> Vec<ClusterPeer> {
    all(root).unwrap_or_else(|error| {
        log::warn!("{error:#}");
        Vec::new()
    })
}

/// Does what the administrator has `typed` name the node with this name and address?
pub fn matches_node(typed: &str, name: &str, address: Ipv4Addr) -> bool {
    typed
        .split('.')
        .next()
        .is_some_and(|host| host.eq_ignore_ascii_case(name))
        || typed.parse() == Ok(address)
}

/// The member with this name or address.
pub fn find(root: &Sysroot, typed: &str) -> Result<ClusterPeer> {
    let peers = all(root)?;
    if let Some(peer) = peers
        .iter()
        .find(|peer| matches_node(typed, &peer.name, peer.address))
    {
        return Ok(peer.clone());
    }

    let names: Vec<&str> = peers.iter().map(|peer| &*peer.name).collect();
    Err(ErrorClass::BadInput.error(format!(
        "{typed:?} is not a member of the cluster, whose members are: {}",
        names.join(", ")
    )))
}

/// Publishes the keys of this node, `me`, and updates its list from `/etc/pve`. Returns false, and
/// does nothing, if `/etc/pve` has no quorum or does not list this node.
pub fn refresh(root: &Sysroot, me: &str) -> Result<bool> {
    if !liveness::is_writable(root) {
        return Ok(false);
    }

    let ledger = ledger_store::read(root)?;
    let configured = conf::configured_nodes(root)?;
    let old_peers = all_or_warn(root);
    let identities: Vec<_> = ledger
        .entries()
        .filter(|entry| {
            entry.state == LedgerState::Member && configured.contains(&entry.identity.name)
        })
        .map(|entry| &entry.identity)
        .collect();
    if identities.iter().all(|identity| identity.name != me) {
        return Ok(false);
    }

    if let Some(own_keys) = NodeSshKeys::read_local(root)
        && NodeSshKeys::read_published(root, me).as_ref() != Some(&own_keys)
    {
        pmxcfs::write_shared(
            &root.path(&pmxcfs::cias::node_keys(me)),
            serde_json::to_vec(&own_keys)?,
        )?;
    }

    let old_keys = |name: &str| {
        old_peers
            .iter()
            .find(|peer| peer.name == name)?
            .keys
            .clone()
    };
    let mut peers = Vec::new();
    for identity in identities {
        peers.push(ClusterPeer {
            name: identity.name.clone(),
            address: identity.address,
            keys: NodeSshKeys::read_published(root, &identity.name)
                .or_else(|| old_keys(&identity.name)),
            in_maintenance: is_in_maintenance(root, &identity.name)?,
        });
    }
    save(root, &peers)?;
    Ok(true)
}

/// Saves the list, and the ssh files that follow from it. An administrator's own keys stay.
pub fn save(root: &Sysroot, peers: &[ClusterPeer]) -> Result<()> {
    let _lock = files::lock_blocking(&root.path(PEERS_FILE).with_extension("lock"))?;
    files::create_dir(&root.path("/root/.ssh"), 0o700)?;

    let found = files::read_editable(&root.path(PEER_AUTHORIZED_KEYS))?.unwrap_or_default();
    let mut authorized: String = found
        .split_inclusive('\n')
        .filter(|line| !line.ends_with(PEER_KEY_COMMENT))
        .collect();
    files::ensure_final_newline(&mut authorized);
    let mut known_hosts = String::new();
    for peer in peers {
        let Some(keys) = &peer.keys else { continue };
        let address = peer.address.to_string();
        authorized.extend(["from=\"", &address, "\" ", &keys.root, PEER_KEY_COMMENT]);
        known_hosts.extend(keys.host.iter().flat_map(|key| [&address, " ", key, "\n"]));
    }

    files::write_if_changed(
        &root.path(PEER_AUTHORIZED_KEYS),
        files::encode_lossless(&authorized),
        0o600,
    )?;
    files::write_if_changed(&root.path(PEER_KNOWN_HOSTS), known_hosts, 0o600)?;
    files::write_if_changed(&root.path(PEERS_FILE), serde_json::to_vec(peers)?, 0o600)?;
    Ok(())
}
