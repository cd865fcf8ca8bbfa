//! What ha-manager reports about the nodes that it fences.

pub mod ha_reset;
pub mod ha_status;
