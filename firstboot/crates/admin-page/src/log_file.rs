//! The log of logins and changes, each with its time, user and address.

use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use cias_gateway::appliance::log_rotation;
use cias_host::logging::{self, LogScope};
use cias_host::system::Sysroot;

pub(crate) const LOG_FILE: &str = "/var/log/cias-admin-page.log";

/// The log is rotated once it has this size.
const MAX_LOG_BYTES: u64 = 2 << 20;

static ROTATION_LOCK: Mutex<()> = Mutex::new(());

/// Sends the calling thread's lines to the log, after rotating it if it is full. Each request opens
/// the log for itself, so a rotation loses no line.
pub(crate) fn open(root: &Sysroot) -> Result<LogScope> {
    let _lock = ROTATION_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = root.path(LOG_FILE);
    if path.metadata().is_ok_and(|log| log.len() >= MAX_LOG_BYTES) {
        log_rotation::rotate(root, LOG_FILE)?;
    }
    logging::to_file(&path)
}
