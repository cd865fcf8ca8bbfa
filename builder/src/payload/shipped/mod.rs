//! The packages that `build` adds by default: `MooseFS`, keepalived and iptables, as static
//! programs that run on Proxmox VE 3.2.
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

/// Where source archives come from.
#[derive(Clone, Debug, Default, Args)]
pub struct MirrorArgs {
    /// The Debian mirror for the sources of MooseFS and keepalived [default: the one in this host's
    /// apt configuration]
    ///
    /// The mirror is used only if these packages have to be compiled: once, after `cargo install`.
    /// URL is the directory that holds `pool`.
    #[arg(long, value_name = "URL")]
    pub mirror: Option<String>,
}
