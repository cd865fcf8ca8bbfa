//! This node's key file, and the configuration that names it.
//!
//! A running mount cannot learn the name of that file. So a package that can prove is always given
//! it, also while the storage is open, and the file is never removed. A round changes only the file.

use std::fs::File;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::{files, proc_link, startup};
use cias_platform::cluster::{durability, liveness};
use cias_platform::packages::PENDING_PACKAGE;
use cias_platform::pmxcfs::cias::LEDGER_DIR;
use cias_site::Site;
use nix::fcntl::Flock;

use super::decide::{ProofAbility, accepts, final_round};
use super::{is_round_new, parse_round, read_round, round_or_stock};
use crate::moosefs::account::{SECRET_MODE, has_secret_access, secret_owner};
use crate::moosefs::config_file::{ConfigFile, GENERATED_HEADER, ensure_config_dir};
use crate::moosefs::daemon::{MfsDaemon, lock_in_run_dir};
use crate::moosefs::key_file::{KEY_FILE_SETTING, KeyFile};
use crate::moosefs::password::MountPassword;
use crate::moosefs::{detect, old_mount};

pub const KEY_FILE: &str = "/etc/mfs/storage.key";

/// Keeps the agent and `cias run` from writing an older round over a newer one.
const KEY_FILE_LOCK: &str = "/run/cias/storage-key.lock";

/// While a process holds this lock, its node asks for the stock protocol.
const SUSPENSION_LOCK: &str = "/run/cias/storage-key-suspended.lock";

const DAEMONS: [(MfsDaemon, ConfigFile); 3] = [
    (MfsDaemon::Master, ConfigFile::Master),
    (MfsDaemon::Metalogger, ConfigFile::Metalogger),
    (MfsDaemon::Chunkserver, ConfigFile::Chunkserver),
];

/// Has the rounds turn the proof off until the result is dropped, or this process dies.
pub fn suspend_proof(root: &Sysroot) -> Result<Flock<File>> {
    lock_in_run_dir(root, SUSPENSION_LOCK)
}

pub(super) fn is_proof_suspended(root: &Sysroot) -> Result<bool> {
    if !root.try_exists(SUSPENSION_LOCK)? {
        return Ok(false);
    }
    match files::try_lock(&root.path(SUSPENSION_LOCK), String::new) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(true),
        lock => lock.map(|_| false),
    }
}

/// The round that this node should have. A key file that is intact counts for more than an
/// `/etc/pve` that may be old, is damaged, or is an empty database, which has no ledger.
fn wanted_round(root: &Sysroot) -> Result<KeyFile> {
    let text = root.try_read_text(KEY_FILE)?;
    let Some(own) = text.as_deref().and_then(parse_round) else {
        return round_or_stock(root);
    };
    let shared = liveness::is_writable(root).then(|| read_round(root));
    Ok(match shared {
        Some(Ok(Some(round))) => round,
        Some(Ok(None)) if root.exists(LEDGER_DIR) => final_round(None),
        _ => own,
    })
}

fn key_file_text(round: &KeyFile, site: &Site) -> String {
    let mut file = round.clone();
    if site.moosefs.is_closed() {
        file.stock_networks.clone_from(&site.moosefs.clients);
    }
    format!(
        "{GENERATED_HEADER}from /etc/pve. Keep it secret. The agent overwrites your changes.\n{}",
        file.render()
    )
}

fn has_text(root: &Sysroot, text: &str) -> Result<bool> {
    Ok(files::has_content(&root.path(KEY_FILE), text, SECRET_MODE)
        && has_secret_access(root, KEY_FILE)?)
}

/// Whether `cias run` can leave the key file as it is. Any agent may begin a round at any moment,
/// and this node's agent follows some seconds later. So while the round is new, it is enough that
/// this node and the others admit each other.
///
/// `cias plan` also asks this on a server that has no `/etc/pve` yet.
pub(in crate::moosefs) fn is_key_file_current(root: &Sysroot, site: &Site) -> Result<bool> {
    if !root.try_exists(KEY_FILE)? {
        return Ok(false);
    }
    let wanted = wanted_round(root)?;
    let text = root.read_text(KEY_FILE)?;
    let Some(own) = parse_round(&text) else {
        return Ok(false);
    };

    let admit_each_other = accepts(&own, wanted.send) && accepts(&wanted, own.send);
    let is_in_step = own == wanted || (admit_each_other && is_round_new(root));
    Ok(is_in_step && text == key_file_text(&own, site) && has_secret_access(root, KEY_FILE)?)
}

/// Brings the key file up to date, if this node's `MooseFS` can use one. Returns the round.
pub(in crate::moosefs) fn follow_cluster(root: &Sysroot, site: &Site) -> Result<KeyFile> {
    let _lock = lock_in_run_dir(root, KEY_FILE_LOCK)?;
    let round = wanted_round(root)?;
    let text = key_file_text(&round, site);
    if !detect::can_prove_key(root)? || has_text(root, &text)? {
        return Ok(round);
    }

    // A power cut must not take a round back from /etc/pve that a key file has.
    durability::sync_pmxcfs(root)?;
    let path = root.path(KEY_FILE);
    if has_secret_access(root, KEY_FILE)? {
        // The daemons can read the file at every instant.
        files::rewrite(&path, text)?;
        return Ok(round);
    }
    ensure_config_dir(root)?;
    files::write(&path, text, SECRET_MODE)?;
    files::set_owner(&path, secret_owner(root)?)?;
    Ok(round)
}

/// The line that names the key file in `file`, if that configures a daemon.
pub(in crate::moosefs) fn setting_line(file: ConfigFile) -> Option<String> {
    let is_of_daemon = DAEMONS.iter().any(|(_, config)| *config == file);
    is_of_daemon.then(|| format!("{KEY_FILE_SETTING} = {KEY_FILE}\n"))
}

fn mount_option() -> String {
    format!("mfskeyfile={KEY_FILE}")
}

/// Whether a mount that is made on this node now proves the key, also one that is made by hand.
pub(in crate::moosefs) fn is_named_for_mounts(root: &Sysroot) -> Result<bool> {
    let options = MountPassword::Node.read_file(root)?;
    Ok(options.lines().any(|line| line == mount_option()))
}

/// Adds the option to the file that every `mfsmount` reads, or takes it out. Other versions of that
/// program would refuse to mount.
pub fn name_for_mounts(root: &Sysroot, is_named: bool) -> Result<()> {
    if is_named_for_mounts(root)? == is_named {
        return Ok(());
    }
    // The option comes first, because the password keeps itself last.
    let existing = MountPassword::Node.read_file(root)?;
    let mut text = String::from_iter(is_named.then(|| mount_option() + "\n"));
    let lines = existing.split_inclusive('\n');
    text.extend(lines.filter(|line| line.trim_end() != mount_option()));
    MountPassword::Node.write_file(root, &text)
}

/// Whether an `mfsmount` from before the last upgrade still runs, as for an administrator's own mount.
fn runs_replaced_mount_program(root: &Sysroot) -> bool {
    root.list_dir("/proc").iter().any(|process| {
        let link = root.path(&format!("/proc/{process}/exe"));
        proc_link::target(&link).is_some_and(|path| path.to_string_lossy().contains("/mfsmount"))
            && startup::is_target_deleted(&link)
    })
}

pub(super) fn ability(root: &Sysroot, round: &KeyFile) -> Result<ProofAbility> {
    let can_prove = detect::can_prove_key(root)?;
    if detect::installed_dialect(root)?.is_none() {
        // A node that runs no MooseFS holds nobody up.
        return Ok(ProofAbility::Everything);
    }
    if !can_prove {
        return Ok(ProofAbility::Nothing);
    }
    // ONLY-FOR-0.5.0: it rolls a failed upgrade back by itself, and would leave a key in the mount's file.
    if root.try_exists(PENDING_PACKAGE)? {
        return Ok(ProofAbility::Package);
    }

    for (daemon, file) in DAEMONS {
        let settings = root.try_read_text(&file.path())?.unwrap_or_default();
        let is_named = setting_line(file).is_some_and(|line| settings.contains(&line));
        // A reload is marked before the file is written, so it must be checked after it.
        if !is_named || daemon.needs_reload(root) || daemon.is_outdated(root) {
            return Ok(ProofAbility::Package);
        }
    }
    let is_before_requiring = round.send.is_some() && round.admits_any_stock_peer;
    if !is_named_for_mounts(root)?
        || old_mount::lacks_key_file(root)
        || is_before_requiring && runs_replaced_mount_program(root)
    {
        return Ok(ProofAbility::Daemons);
    }
    Ok(ProofAbility::Everything)
}
