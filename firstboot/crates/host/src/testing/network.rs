//! Runs a test in a network namespace of its own, so that it never touches this machine's rules and
//! routes.

use nix::sched::{CloneFlags, unshare};

use crate::runner::{Command, HostRunner, Runner};

/// Runs `test` in a new thread with a new network, which has only its loopback interface. Needs
/// root.
pub fn in_new_network<T: Send>(test: impl FnOnce() -> T + Send) -> T {
    let isolated = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        shell("ip link set lo up");
        test()
    };
    std::thread::scope(|scope| scope.spawn(isolated).join().unwrap())
}

/// Runs a shell script in the network of the calling thread, and returns what it prints.
pub fn shell(script: &str) -> String {
    HostRunner::unrestricted()
        .run(&Command::new("sh").args(["-ec", script]))
        .unwrap()
        .stdout
}
