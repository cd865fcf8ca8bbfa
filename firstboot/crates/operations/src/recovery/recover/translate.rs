//! Decides which files of the lost `/etc/pve` the new cluster gets, and under which names. The new
//! cluster keeps its own members, keys and certificates. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::cluster::ClusterStack;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::pmxcfs::{self, cias};
use cias_platform::storage;
use cias_state::catalog::{self, InRecovery};
use cias_storage::recovery::settings::{GATEWAY_RECORD, SiteSettings};
use serde::{Deserialize, Serialize};

use crate::recovery::rebuild::merge::{
    belongs_to_old_cluster, cancel_restore, open_move, parse_guest_path,
};

/// The beginnings of the paths at which the new cluster has its own keys.
const OWN_KEYS: [&str; 7] = [
    "authkey.",
    "pve-root-ca.",
    "pve-www.key",
    "priv/authkey.",
    "priv/authorized_keys",
    "priv/known_hosts",
    "priv/pve-root-ca.",
];

/// The files in a node's directory that its administrator writes.
const NODE_SETTINGS: [&str; 2] = ["config", "host.fw"];

/// The beginnings of the paths whose text names nodes.
const NAMING_NODES: [&str; 5] = ["ha/", "jobs.cfg", "mapping/", "storage.cfg", "vzdump.cron"];

/// Texts by their paths below `/etc/pve`, in the order in which they are written.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RecoveredFiles {
    pub(super) cluster: BTreeMap<String, String>,
    /// Written once the storage works.
    pub(super) guests: BTreeMap<String, String>,
    /// Written once the guests have their disks, because the HA manager starts them.
    pub(super) ha: BTreeMap<String, String>,
}

impl RecoveredFiles {
    /// Only these may be restored. A disk that the shared storage lacks was deleted on purpose.
    pub(super) fn guests_with_local_disks(&self) -> BTreeSet<u32> {
        let storages =
            storage::parse_storage_cfg(self.cluster.get("storage.cfg").map_or("", String::as_str));
        let mut ids = BTreeSet::new();
        for (path, text) in &self.guests {
            if let Some(guest) = parse_guest_path(path)
                && GuestConfig::parse(guest.kind, guest.id, text, &storages).disk_sharing
                    != DiskSharing::Shared
            {
                ids.insert(guest.id);
            }
        }
        ids
    }
}

/// `names` has the successors of the old nodes. The `founder` gets the gateway VM, and the guests of
/// nodes without a successor.
pub(super) fn translate(
    stack: &ClusterStack,
    settings: &SiteSettings,
    names: &BTreeMap<String, String>,
    founder: &str,
) -> RecoveredFiles {
    let has_gateway = settings.etc_pve.0.contains_key(GATEWAY_RECORD);
    let mut files = RecoveredFiles::default();

    for (path, text) in &without_open_restores(settings) {
        if belongs_to_old_cluster(stack, path) || begins_with_any(path, &OWN_KEYS) {
            continue;
        }
        let mut text = text.clone();
        if begins_with_any(path, &NAMING_NODES) {
            text = rename_nodes(&text, names);
        }

        match path.split('/').collect::<Vec<_>>()[..] {
            ["nodes", node, kind, name] if GuestKind::from_dir_name(kind).is_some() => {
                let is_gateway = has_gateway
                    && parse_guest_path(path).is_some_and(|guest| guest.id == GATEWAY_VM_ID);
                let owner = names
                    .get(node)
                    .filter(|_| !is_gateway)
                    .map_or(founder, String::as_str);
                files
                    .guests
                    .insert(format!("nodes/{owner}/{kind}/{name}"), unlock(&text));
            }
            ["nodes", node, name] if NODE_SETTINGS.contains(&name) => {
                if let Some(node) = names.get(node) {
                    files.cluster.insert(format!("nodes/{node}/{name}"), text);
                }
            }
            // A replication between the wrong nodes would overwrite the newer disk.
            ["nodes", ..] | ["replication.cfg"] => {}
            ["ha", ..] => {
                files.ha.insert(path.clone(), text);
            }
            ["priv", "cias", ..] => match catalog::find_in_pmxcfs(path).map(|it| it.recovery) {
                None | Some(InRecovery::Lost | InRecovery::Saved) => {}
                Some(InRecovery::WithSecrets) if !settings.has_secrets => {}
                Some(InRecovery::Restored | InRecovery::WithSecrets) => {
                    files.cluster.insert(path.clone(), text);
                }
                Some(InRecovery::WithHa) => {
                    files.ha.insert(path.clone(), text);
                }
                Some(InRecovery::Renamed) => {
                    files
                        .cluster
                        .insert(path.clone(), rename_ids(&text, settings, names));
                }
            },
            _ => {
                files.cluster.insert(path.clone(), text);
            }
        }
    }
    files
}

/// The texts of the lost `/etc/pve`, in which each guest that was being restored is on its old node.
fn without_open_restores(settings: &SiteSettings) -> BTreeMap<String, String> {
    let files = &settings.etc_pve.0;
    let mut texts = files
        .iter()
        .map(|(path, file)| (path.clone(), file.text.clone()))
        .collect();
    for (path, file) in files {
        if let Some(planned) = open_move(path, &file.text) {
            cancel_restore(&mut texts, &planned);
        }
    }
    texts
}

/// Whether the new cluster's file at `path` would contradict the recovered ones.
pub(super) fn is_superseded(path: &str) -> bool {
    let absolute = pmxcfs::path(path);
    absolute.starts_with(cias::GATEWAY_VERSIONS_DIR) || absolute == storage::DISKLESS_MARKER
}

fn begins_with_any(path: &str, beginnings: &[&str]) -> bool {
    beginnings
        .iter()
        .any(|beginning| path.starts_with(beginning))
}

/// Replaces the names in the values of `node` and `nodes`; a storage may be named after a node, too.
fn rename_nodes(text: &str, names: &BTreeMap<String, String>) -> String {
    let is_separator = |c: char| c.is_whitespace() || ",:=".contains(c);
    let mut renamed = String::new();
    let mut is_in_value = false;
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let new_name = names.get(word).filter(|_| is_in_value);
        renamed.push_str(new_name.map_or(word, String::as_str));
        renamed.push_str(&piece[word.len()..]);

        if ["node", "nodes"].contains(&word.trim_start_matches('-')) {
            is_in_value = true;
        } else if !word.is_empty() && piece.ends_with(char::is_whitespace) {
            is_in_value = false;
        }
    }
    renamed
}

/// Replaces the nodes in lines such as `smart:sda@NODE`. A line about a node without a successor is
/// left out, because another server may have that name now.
fn rename_ids(text: &str, settings: &SiteSettings, names: &BTreeMap<String, String>) -> String {
    const SEPARATORS: [char; 3] = [':', '@', '\n'];
    let paths = settings.etc_pve.0.keys();
    let old_nodes: BTreeSet<&str> = paths
        .filter_map(|path| path.strip_prefix("nodes/")?.split('/').next())
        .collect();
    let is_gone = |word: &str| old_nodes.contains(word) && !names.contains_key(word);

    let mut renamed = String::new();
    for line in text.split_inclusive('\n') {
        if line.split(SEPARATORS).any(is_gone) {
            continue;
        }
        for piece in line.split_inclusive(SEPARATORS) {
            let word = piece.trim_end_matches(SEPARATORS);
            renamed.push_str(names.get(word).map_or(word, String::as_str));
            renamed.push_str(&piece[word.len()..]);
        }
    }
    renamed
}

/// A backup or a migration has ended with its node. Other locks mark disks that are half changed.
fn unlock(config: &str) -> String {
    config
        .split_inclusive('\n')
        .filter(|line| !["lock: backup", "lock: migrate"].contains(&line.trim_end()))
        .collect()
}
