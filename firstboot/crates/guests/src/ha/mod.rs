//! HA resources: what CIAS tells and asks the ha-manager of Proxmox VE 9.

pub mod dead_mount;
pub mod ha_manager;
pub mod ha_resources;
pub mod placements;
pub(crate) mod reset_mail;
pub mod stale_locks;
pub mod storage_outage;
