//! Rotates the gateway VM's logs. The image has no logrotate.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

/// The older logs end in `.1`, which is the newest, up to this number.
const ROTATED_LOGS: u8 = 5;

/// Makes `log_file` the newest of its older logs, and drops the oldest.
pub fn rotate(root: &Sysroot, log_file: &str) -> Result<()> {
    let rotated = |number: u8| root.path(&format!("{log_file}.{number}"));
    for number in (1..ROTATED_LOGS).rev() {
        if rotated(number).exists() {
            files::rename(&rotated(number), &rotated(number + 1))?;
        }
    }
    files::rename(&root.path(log_file), &rotated(1))
}
