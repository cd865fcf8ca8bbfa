//! keepalived moves the Master's addresses: the VIP, and the WAN address if the site has one.
//!
//! All nodes start as BACKUP, and none preempts another. A node whose health script fails is in
//! FAULT, so a node that may not be Master has no address either. Until the nodes vote, the script
//! passes only on the founder.

pub mod advert;
pub mod conf;
pub mod hidden_vip;
#[cfg(test)]
mod keywords;
pub(crate) mod parse;
pub(crate) mod priority;
pub mod service;
pub mod step;
pub mod suspension;

/// The bridge that carries the addresses.
pub const BRIDGE: &str = "vmbr0";

/// The bond below the bridge. The bridge itself stays up without a link while a guest is attached.
pub(crate) const BOND: &str = "bond0";
