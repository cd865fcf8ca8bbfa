//! `cias-builder node-program`: gives the program of the nodes as a file, to run it on a server that has none.

use crate::{binary, output};
use anyhow::Result;
use cias_firstboot::host::files;
use cias_firstboot::host::outcome::Class;
use clap::Args;
use std::path::PathBuf;

/// Arguments of `node-program`.
#[derive(Debug, Args)]
pub struct NodeProgramArgs {
    /// The file to write
    #[arg(value_name = "FILE", default_value = "cias-firstboot")]
    pub out: PathBuf,
    /// Replace FILE if it exists
    #[arg(long)]
    pub force: bool,
}

/// Writes the program.
pub fn node_program(args: &NodeProgramArgs) -> Result<()> {
    let shown = args.out.display();
    if !args.force && args.out.symlink_metadata().is_ok() {
        return Err(Class::Refused.error(format!(
            "{shown} exists; choose another name, or replace it with --force"
        )));
    }
    files::write(&args.out, binary::load(None)?, 0o755)?;
    output::text(&format!(
        "{shown}: copy it to the server, and run `./cias-firstboot facts --json` there as root\n"
    ))
}
