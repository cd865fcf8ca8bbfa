//! Updating Proxmox VE, and upgrading CIAS and `MooseFS`.

pub mod finish;
pub(crate) mod moosefs_upgrade;
mod storage_key;
pub mod update;
pub mod upgrade;
