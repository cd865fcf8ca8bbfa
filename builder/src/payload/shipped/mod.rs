//! The packages that `build` adds by default: `MooseFS`, keepalived and iptables, as static
//! programs that run on Proxmox VE 3.2. For Proxmox VE 9 the selection names Debian's keepalived
//! and iptables.
//!
//! `builder/storage` holds what they are made from, besides Debian's source archives.

mod catalog;
mod compile;
mod download;
mod pack;
mod selection;
mod store;

pub use catalog::ShippedPackage;
use clap::Args;
pub use selection::{OmittedProgram, PackageSelection};
pub use store::obtain_packages;

/// Where Debian's packages and source archives come from.
#[derive(Clone, Debug, Default, Args)]
pub struct MirrorArgs {
    /// The Debian mirror for MooseFS and keepalived [default: the one in this host's apt
    /// configuration]
    ///
    /// The ISO's mirror is the second default. For Proxmox VE 9, the first build fetches Debian's
    /// keepalived from it. Otherwise it is used only if the shipped packages have to be compiled:
    /// once, after `cargo install`. URL is the directory that holds `pool`.
    #[arg(long, value_name = "URL")]
    pub mirror: Option<String>,
    /// The ISO's mirror, which is asked for source archives after those of this host.
    #[arg(skip)]
    pub(crate) of_iso: Option<String>,
}
