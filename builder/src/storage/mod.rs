//! The packages that `build` adds by default: `MooseFS`, keepalived and iptables, as static programs that run on Proxmox VE 3.2.
//!
//! `builder/storage` holds what they are made from, besides Debian's source archives.

mod catalog;
mod compile;
mod download;
mod pack;
mod selection;
mod store;

use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_firstboot::host::files;
use cias_firstboot::host::interrupt::Interrupt;
use clap::Args;
use serde_json::json;

use crate::output;
pub use catalog::ShippedPackage;
pub use selection::{Selection, Without};
pub use store::obtain;

/// Where source archives come from.
#[derive(Clone, Debug, Default, Args)]
pub struct MirrorArgs {
    /// The Debian mirror for the sources of MooseFS and keepalived [default: the one in this host's apt configuration]
    ///
    /// It is used only if these packages have to be compiled: once, after `cargo install`. URL is the directory that holds `pool`.
    #[arg(long, value_name = "URL")]
    pub mirror: Option<String>,
}

/// Arguments of `packages storage`.
#[derive(Debug, Args)]
pub struct StorageArgs {
    /// The directory for the packages; it is created if it does not exist
    #[arg(long, value_name = "DIR", default_value = "storage")]
    pub out: PathBuf,
    /// Where the sources come from.
    #[command(flatten)]
    pub mirror: MirrorArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// `cias-builder packages storage`: writes all shipped packages into a directory.
pub fn write_packages(args: &StorageArgs) -> Result<()> {
    let packages = obtain(&ShippedPackage::ALL, &args.mirror, &Interrupt::install()?)?;
    std::fs::create_dir_all(&args.out)
        .with_context(|| format!("creating {}", args.out.display()))?;

    let mut written = Vec::new();
    for (file_name, bytes) in packages {
        let path = args.out.join(file_name);
        files::write_if_changed(&path, bytes, 0o644)?;
        written.push(path.display().to_string());
    }

    if args.json {
        return output::json(&json!({"packages": written}));
    }
    output::text(&(written.join("\n") + "\n"))
}
