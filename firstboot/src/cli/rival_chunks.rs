//! `cias rival-chunks`.

use anyhow::Result;
use cias_failover::rival_chunks::{self, QuarantineStatus};
use cias_host::system::Sysroot;
use cias_storage::moosefs::detect;
use clap::{Args, ValueEnum};

use super::print::print;

/// The end of the command's help.
pub(super) const AFTER_HELP: &str = "\
Exit codes: 0 shown, done, or nothing was to decide; 1 a chunk cannot be moved,
or the chunkserver does not start; 5 a data disk is missing, another name
was typed, or the site uses Ceph.

Examples:
  cias rival-chunks
  cias rival-chunks set-aside";

#[derive(Debug, Args)]
pub struct RivalChunksArgs {
    /// What to do with the chunks; without it, nothing is changed
    #[arg(value_enum)]
    pub decision: Option<RivalChunksDecision>,
    /// Print the situation as JSON
    #[arg(long, conflicts_with = "decision")]
    pub json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum RivalChunksDecision {
    /// Move the chunks that were changed since the split aside, and let the others in
    SetAside,
    /// Let all chunks in as they are; asks for the cluster's name
    Admit,
}

pub(super) fn run(root: &Sysroot, options: &RivalChunksArgs) -> Result<()> {
    detect::refuse_with_ceph(root, "there is nothing to decide")?;
    let done = match options.decision {
        Some(RivalChunksDecision::SetAside) => rival_chunks::set_aside(root)?,
        Some(RivalChunksDecision::Admit) => rival_chunks::admit(root, std::io::stdin().lock())?,
        None => {
            let situation = QuarantineStatus::read(root)?;
            return print(options.json, &situation, || situation.to_text());
        }
    };
    print(false, &done, || format!("{done}\n"))
}
