//! Gives a node another database of the cluster file system. The old one is kept.

use std::fs::File;
use std::time::SystemTime;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::database::{MembershipFiles, set_aside};
use cias_platform::cluster::{ha_fencing, stack};
use cias_platform::interruption;
use cias_state::journal;
use nix::fcntl::Flock;

/// Holds everything that a repair or a removal has replaced. Nothing ever deletes it.
pub const SAVED_DIR: &str = "/var/lib/cias/saved";

/// Creates a new directory below [`SAVED_DIR`], and returns its path.
pub fn create_backup_dir(root: &Sysroot, occasion: &str) -> Result<String> {
    let time = humantime::format_rfc3339_millis(SystemTime::now())
        .to_string()
        .replace(':', "");
    let directory = format!("{SAVED_DIR}/{time}-{occasion}");
    files::create_dir(&root.path(&directory), 0o700)?;
    Ok(directory)
}

/// Takes the journal's lock, which keeps `cias run` from starting what is being taken apart. Waits
/// for a run that is under way.
pub fn lock_journal(system: &System) -> Result<Flock<File>> {
    let path = system.root.path(journal::JOURNAL_LOCK_FILE);
    if let Ok(lock) = files::try_lock(&path, String::new) {
        return Ok(lock);
    }
    log::info!("waits until `cias run` has ended on this node");
    files::lock_blocking(&path)
}

/// Restarts pmxcfs and corosync with the present database.
pub fn restart_stack(system: &System) -> Result<()> {
    let _journal_lock = lock_journal(system)?;
    ha_fencing::while_disarmed(system, || {
        interruption::marked(&system.root, stack::RESTART_MARKER, || {
            stack::stop(system)?;
            stack::start(system)
        })
    })?;
    stack::start_failed_services(system)
}

/// Restarts pmxcfs with an empty database: alone, or with a `membership`, in which case it gets the
/// database of the other nodes. Returns the directory that holds the old one.
pub fn replace_database(
    system: &System,
    occasion: &str,
    membership: Option<&MembershipFiles>,
) -> Result<String> {
    let root = &system.root;
    let _journal_lock = lock_journal(system)?;
    ha_fencing::while_disarmed(system, || {
        // The agent must not start pmxcfs on a database that is half replaced.
        files::remove(&root.path(stack::RESTART_MARKER))?;
        stack::stop(system)?;

        let backup_dir = create_backup_dir(root, occasion)?;
        set_aside(root, &backup_dir)?;
        if let Some(membership) = membership {
            membership.install(root)?;
            interruption::marked(root, stack::RESTART_MARKER, || stack::start(system))?;
        } else {
            stack::start(system)?;
        }
        Ok(backup_dir)
    })
}
