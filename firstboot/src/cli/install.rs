//! The options of the commands that make a node of a server.

use std::path::PathBuf;

use clap::Args;

use crate::converge::node::Stage;

/// Options of `run`.
#[derive(Debug, Args)]
pub struct Run {
    /// Run one stage only
    #[arg(long, value_enum)]
    pub stage: Option<Stage>,
    /// Write the files of a settled identity anew
    ///
    /// Without it a settled identity is left alone, with all that was changed by hand since. A reboot then brings the
    /// network up by the new files.
    #[arg(long)]
    pub again: bool,
}

/// Options of `setup`.
#[derive(Debug, Args)]
pub struct Setup {
    /// The site file; else /etc/cias/site.toml, or site.toml in this folder
    #[arg(long, value_name = "FILE")]
    pub site: Option<PathBuf>,
    /// Begin without waiting for Enter
    #[arg(long)]
    pub yes: bool,
    /// Leave the join key in the site file
    ///
    /// Without it the key is removed from the file, and from a second one with the secrets, once this node has joined; all else in it
    /// stays. A file on another file system, as a stick, is left alone in any case.
    #[arg(long)]
    pub keep_file: bool,
}

/// Options of `preinstall`.
#[derive(Debug, Args)]
pub struct Preinstall {
    /// The site's region
    #[arg(long, value_name = "FILE", default_value = crate::site::region::PATH)]
    pub region: PathBuf,
    /// Where the answers go
    #[arg(long, value_name = "FILE", default_value = "/tmp/cias/answers.json")]
    pub answers: PathBuf,
    /// Print the decision and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Options of `postinstall`.
#[derive(Debug, Args)]
pub struct Postinstall {
    /// Where the installed system is mounted
    #[arg(long, value_name = "DIR", default_value = "/target")]
    pub target: PathBuf,
    /// The site's region
    #[arg(long, value_name = "FILE", default_value = crate::site::region::PATH)]
    pub region: PathBuf,
}
