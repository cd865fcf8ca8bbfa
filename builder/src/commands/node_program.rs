//! `cias-builder node-program`: writes the node program to a file, for a server that does not have
//! it.

use std::path::PathBuf;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use clap::Args;

use crate::io::{output, workdir};
use crate::payload::node_program;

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

pub(crate) fn run(args: &NodeProgramArgs) -> Result<()> {
    let shown = args.out.display();
    workdir::refuse_special_file(&args.out)?;
    if !args.force && args.out.symlink_metadata().is_ok() {
        return Err(ErrorClass::Refused.error(format!(
            "{shown} exists; choose another name, or replace it with --force"
        )));
    }
    workdir::require_parent_directory("FILE", &args.out)?;

    files::write(&args.out, node_program::load(None)?, 0o755)?;
    output::print_text(&format!(
        "{shown}: copy it to the server, and run `./cias-firstboot facts --json` there as root\n"
    ))
}
