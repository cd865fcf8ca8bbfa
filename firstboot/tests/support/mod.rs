//! Shared test support: simulated nodes, disks and networks.

pub mod auto_installer;
pub mod by_hand;
pub mod installer;
pub mod loop_devices;
pub mod master;
pub mod network;
pub mod node;
pub mod program;
pub mod pve9;
pub mod released;
pub mod server;
#[allow(dead_code, reason = "the tests of the documents use the rest")]
pub mod standins;
pub mod terminal;

/// Whether the process with this directory in `/proc` has released its locks and ports. Its `exe`
/// and `cmdline` go earlier, and its main thread can be a zombie while another thread still runs.
pub fn has_ended(process: impl AsRef<std::path::Path>) -> bool {
    let status = std::fs::read_to_string(process.as_ref().join("status")).unwrap_or_default();
    status.is_empty() || (status.contains("State:\tZ") && status.contains("Threads:\t1\n"))
}

/// The first command for a shell in a new mount namespace. The namespace inherits the mounts of
/// other running tests, and would keep their loop devices busy.
pub fn unmount_inherited() -> String {
    let dir = std::env::temp_dir();
    format!(
        "while read -r _ point _; do case $point in {}/*) umount -l \"$point\" || : ;; esac; done </proc/mounts",
        dir.display()
    )
}
