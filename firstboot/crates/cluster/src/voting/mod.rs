//! What the election daemon and the failover manager share with each other, and with all code that
//! must know who is alive and who is the Master.

pub mod node;
pub mod view;

/// Where the failover managers talk to each other.
pub const FAILOVER_PORT: u16 = 9424;
