//! What the tests share: pretended machines, clusters and wires.

pub mod by_hand;
pub mod installer;
pub mod loops;
pub mod master;
pub mod node;
pub mod program;
pub mod released;
pub mod server;
#[allow(dead_code, reason = "the tests of the documents use the rest")]
pub mod standins;
pub mod wire;

/// What a shell does first in a mount namespace of its own: the disks that other tests have mounted at this moment are mounted there,
/// too, and would stay so.
pub fn let_go() -> String {
    let folder = std::env::temp_dir();
    format!(
        "while read -r _ point _; do case $point in {}/*) umount -l \"$point\" || : ;; esac; done </proc/mounts",
        folder.display()
    )
}

/// Is this root's process? If not, says that a test is skipped.
pub fn is_root() -> bool {
    let is_root = nix::unistd::geteuid().is_root();
    if !is_root {
        eprintln!("skipped: loop devices, network namespaces and an sshd need root");
    }
    is_root
}

/// Leaves a test that makes loop devices, unless root runs it.
macro_rules! needs_root {
    () => {
        if !crate::support::is_root() {
            return;
        }
    };
}
pub(crate) use needs_root;
