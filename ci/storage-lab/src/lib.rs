//! Shows whether the writes that a guest has flushed survive a fault.
//!
//! A [`Guest`] writes through QEMU's block layer on any [`Host`], and its [`Record`] checks the
//! image afterwards. A [`Cluster`] is MooseFS without the rest of CIAS, on disks that can lose power.

mod cluster;
mod guest;
mod host;
mod soak;

pub use cluster::{Cluster, Daemon, MASTER_ADDRESS, Node, Plan, Programs, flushes_of};
pub use cluster::{GIGABIT_QDISC, SLOW_FLUSH, STORAGE_KEY, SlowDisk, detach_descriptors};
pub use guest::{DISKS, Drive, Guest, KillSwitch, Pace, Record, Workload, check_copies};
pub use host::{Host, output_of, wait_until};
pub use soak::soak;
