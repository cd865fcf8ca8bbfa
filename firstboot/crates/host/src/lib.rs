//! Access to the machine: files, commands, clock, log, console, network interfaces, signed
//! channels.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod clock;
pub mod colour;
pub mod console;
pub mod crash;
pub mod crontab;
pub mod failpoint;
pub mod files;
pub mod hex;
pub mod hosts;
pub mod interfaces;
pub mod interrupt;
pub mod logging;
pub mod mac;
pub mod modes;
pub mod mounts;
pub mod nic_tap;
pub mod outcome;
pub mod parallel;
pub mod proc_link;
pub mod prompt;
pub mod qmp;
pub mod quote;
pub mod random;
pub mod render;
pub mod runner;
pub mod shadow;
pub mod signed_channel;
pub mod ssh_keys;
pub mod startup;
pub mod syscalls;
pub mod system;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;
pub mod tickle;
pub mod wait;
pub mod watchdog;
