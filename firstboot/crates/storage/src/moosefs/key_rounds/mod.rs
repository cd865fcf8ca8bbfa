//! Introduces, replaces and withdraws the storage key in rounds (docs/dev/storage.md#the-keys-rounds).
//!
//! `/etc/pve` holds the current round. Each node's agent copies it to its key file and reports that,
//! and any agent begins the next round. No command takes part, so none can leave a round half done.

mod decide;
pub mod local;

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::{nodes, site_file};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::{durability, liveness};
use cias_platform::json_file::{JsonFile, Lenient};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::{NEWEST_STORAGE_KEY, STORAGE_KEY_ROUND, node_key_report};
use cias_site::schema::releases::version_numbers;
use cias_state::node::Node;

pub use self::decide::KeyObstacle;
use self::decide::{Decision, KeyReport, NodeFacts, ProofAbility, final_round, fingerprint};
use super::creation;
use super::key_file::{KeyFile, StorageKey};

/// How often the agent calls [`take_part`]. A round takes about as long.
pub const ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node that is online may take to report a round.
const ROUND_TIMEOUT: Duration = Duration::from_mins(1);

const ROUND_LOCK: &str = "cias-storage-key";

/// ONLY-FOR-0.5.0: whether this `version` of cias-firstboot is from before the storage key.
pub fn is_release_without_key(version: &str) -> bool {
    version_numbers(version).is_some_and(|numbers| numbers < vec![0, 6])
}

/// The current round; `None` if the cluster has never had a key.
fn read_round(root: &Sysroot) -> Result<Option<KeyFile>> {
    pmxcfs::require_mounted(root)?;
    let text = root.try_read_text(STORAGE_KEY_ROUND)?;
    pmxcfs::require_mounted(root)?;
    let Some(text) = text else {
        return Ok(None);
    };

    parse_round(&text).map(Some).with_context(|| {
        format!("{STORAGE_KEY_ROUND} is damaged: remove it, and the nodes agree on a key again")
    })
}

/// The round in the `text` of a key file. One that refuses what it sends is damaged too.
fn parse_round(text: &str) -> Option<KeyFile> {
    let mut round = KeyFile::parse(text).ok()?;
    round.stock_networks.clear();
    decide::accepts(&round, round.send).then_some(round)
}

fn round_or_stock(root: &Sysroot) -> Result<KeyFile> {
    Ok(read_round(root)?.unwrap_or_else(|| final_round(None)))
}

/// Whether every node speaks the stock protocol, and admits it.
pub fn is_proof_off(root: &Sysroot) -> Result<bool> {
    Ok(round_or_stock(root)? == final_round(None))
}

/// Has the agents replace the key, if the cluster has one.
pub fn ask_for_new_key(root: &Sysroot) -> Result<()> {
    pmxcfs::require_mounted(root)?;
    files::remove(&root.path(NEWEST_STORAGE_KEY))
}

/// The key that the rounds lead to, and whether it is stored. One that is not has just been made.
fn newest_key(root: &Sysroot) -> Result<(StorageKey, bool)> {
    let text = root.try_read_text(NEWEST_STORAGE_KEY)?;
    match text.and_then(|text| StorageKey::from_hex(text.trim())) {
        Some(key) => Ok((key, true)),
        None => Ok((StorageKey::generate()?, false)),
    }
}

fn store_newest_key(root: &Sysroot, key: StorageKey) -> Result<()> {
    pmxcfs::write_shared(&root.path(NEWEST_STORAGE_KEY), key.to_hex() + "\n")
}

/// Whether the cluster has neither a file system nor a key yet, so that it needs no rounds.
pub(super) fn is_before_first_key(root: &Sysroot) -> Result<bool> {
    Ok(creation::is_still_to_begin(root) == Some(true) && read_round(root)?.is_none())
}

/// Requires a new key at once. Only the founder calls this, [before the first](is_before_first_key).
pub(super) fn require_first_key(root: &Sysroot) -> Result<()> {
    let key = StorageKey::generate()?;
    store_newest_key(root, key)?;
    let round = final_round(Some(key));
    pmxcfs::write_shared(&root.path(STORAGE_KEY_ROUND), round.render())
}

fn report_file(node: &str) -> JsonFile<KeyReport, Lenient> {
    JsonFile::shared_at(node_key_report(node))
}

fn decide_now(root: &Sysroot, newest_key: StorageKey) -> Result<Decision> {
    let round = round_or_stock(root)?;
    let mut members = Vec::new();
    for node in nodes::read(root)?
        .into_iter()
        .filter(nodes::NodeRow::is_member)
    {
        // ONLY-FOR-0.5.0: it reports nothing, and has no key file that could be behind.
        let report = if node.version.as_deref().is_some_and(is_release_without_key) {
            Some(KeyReport {
                round: fingerprint(&round),
                wants_proof: true,
                ability: ProofAbility::Nothing,
            })
        } else {
            report_file(&node.name).read(root)
        };
        members.push(NodeFacts {
            name: node.name,
            is_online: node.online,
            report,
        });
    }

    // A founder enters itself into the ledger some time after it has created the cluster.
    if members.is_empty() {
        return Ok(Decision::Done);
    }
    Ok(decide::decide(&round, newest_key, &members))
}

/// Whether the agents may still be on their way to the current round.
fn is_round_new(root: &Sysroot) -> bool {
    let begun = std::fs::metadata(root.path(STORAGE_KEY_ROUND)).and_then(|file| file.modified());
    begun.is_ok_and(|begun| begun.elapsed().unwrap_or_default() < ROUND_TIMEOUT)
}

/// The nodes for which the rounds wait, each with the reason.
pub fn obstacles(root: &Sysroot) -> Result<Vec<(String, KeyObstacle)>> {
    let Decision::Wait(mut obstacles) = decide_now(root, newest_key(root)?.0)? else {
        return Ok(Vec::new());
    };
    if is_round_new(root) {
        obstacles.retain(|(_, obstacle)| *obstacle != KeyObstacle::Behind);
    }
    Ok(obstacles)
}

/// This node's part in the rounds. Without quorum it keeps what it has.
pub(crate) fn take_part(node: &Node) -> Result<()> {
    let (root, me) = (&node.root, &node.identity.name);
    if !liveness::is_writable(root) || is_before_first_key(root)? {
        return Ok(());
    }
    let round = local::follow_cluster(root, &node.site)?;

    // The site file that a node has brought along must not open or close the cluster's storage.
    if site_file::is_behind(root, me)? {
        return Ok(());
    }
    let report = KeyReport {
        round: fingerprint(&round),
        wants_proof: node.site.moosefs.is_closed() && !local::is_proof_suspended(root)?,
        ability: local::ability(root, &round)?,
    };
    if report_file(me).read(root).as_ref() != Some(&report) {
        report_file(me).write(root, &report)?;
    }

    if !matches!(decide_now(root, newest_key(root)?.0)?, Decision::Begin(_)) {
        return Ok(());
    }
    match pmxcfs::with_lock(root, ROUND_LOCK, || begin_next_round(root)) {
        // Another node is beginning that round, or the quorum has just gone.
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(()),
        result => result,
    }
}

/// The caller holds the [`ROUND_LOCK`].
fn begin_next_round(root: &Sysroot) -> Result<()> {
    let (key, is_stored) = newest_key(root)?;
    let Decision::Begin(next) = decide_now(root, key)? else {
        return Ok(());
    };
    if next == final_round(None) {
        // ONLY-FOR-0.5.0: that release may follow, and it removes a node without replacing the key.
        ask_for_new_key(root)?;
    } else if !is_stored {
        store_newest_key(root, key)?;
    }
    pmxcfs::write_shared(&root.path(STORAGE_KEY_ROUND), next.render())?;
    durability::sync_pmxcfs(root)?;

    log::info!(
        "storage key: the nodes now send {}, and accept {} key(s){}",
        next.send.map_or("none", |_| "one"),
        next.accept.len(),
        if next.admits_any_stock_peer {
            " and peers without one"
        } else {
            ""
        }
    );
    Ok(())
}
