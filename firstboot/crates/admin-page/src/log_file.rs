//! The log of logins and changes, each with its time, user and address.

use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use cias_host::files;
use cias_host::logging::{self, LogScope};
use cias_host::system::Sysroot;

pub(crate) const LOG_FILE: &str = "/var/log/cias-admin-page.log";

/// The log is rotated once it has this size.
const MAX_LOG_BYTES: u64 = 2 << 20;

/// The older logs end in `.1`, which is the newest, up to this number.
const ROTATED_LOGS: u8 = 5;

static ROTATION_LOCK: Mutex<()> = Mutex::new(());

/// Sends the calling thread's lines to the log, after rotating it if it is full. Each request opens
/// the log for itself, so a rotation loses no line.
pub(crate) fn open(root: &Sysroot) -> Result<LogScope> {
    let _lock = ROTATION_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = root.path(LOG_FILE);
    if path.metadata().is_ok_and(|log| log.len() >= MAX_LOG_BYTES) {
        rotate(root)?;
    }
    logging::to_file(&path)
}

fn rotate(root: &Sysroot) -> Result<()> {
    let rotated = |number: u8| root.path(&format!("{LOG_FILE}.{number}"));
    for number in (1..ROTATED_LOGS).rev() {
        if rotated(number).exists() {
            files::rename(&rotated(number), &rotated(number + 1))?;
        }
    }
    files::rename(&root.path(LOG_FILE), &rotated(1))
}
