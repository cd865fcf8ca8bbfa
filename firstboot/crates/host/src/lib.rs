//! Access to the machine: its files, commands, clock, console and network ports.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own files"))]

pub mod clock;
pub mod command;
pub mod console;
pub mod crew;
pub mod crontab;
pub mod failpoint;
pub mod files;
pub mod hosts;
pub mod interrupt;
pub mod iptables;
pub mod log;
pub mod modes;
pub mod mounts;
pub mod outcome;
pub mod port;
pub mod quote;
pub mod render;
pub mod runner;
pub mod service;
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
