//! `cias-builder completions`: prints the completion script for a shell.

use anyhow::{Context, Result};
use clap::{Args, CommandFactory, ValueEnum};
use clap_complete::{Generator, shells};

use crate::cli::Cli;
use crate::io::output;

/// Arguments of `completions`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Exit codes: 0 printed.

Examples:
  cias-builder completions bash >cias-builder.bash
  cias-builder completions zsh >_cias-builder")]
pub struct CompletionsArgs {
    /// The shell
    pub shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Shell {
    /// GNU Bash
    Bash,
    /// Z shell
    Zsh,
    /// fish
    Fish,
}

pub(crate) fn run(args: &CompletionsArgs) -> Result<()> {
    let script = match args.shell {
        // clap_complete spells the name of a program with a hyphen in two ways, and then offers no
        // options (https://github.com/clap-rs/clap/issues/6421).
        Shell::Bash => generate_script(shells::Bash)
            .map(|text| text.replace("cias__subcmd__builder", "cias__builder")),
        Shell::Zsh => generate_script(shells::Zsh),
        Shell::Fish => generate_script(shells::Fish),
    };
    output::print_text(&script?)
}

fn generate_script(shell: impl Generator) -> Result<String> {
    let mut command = Cli::command();
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, name, &mut script);
    String::from_utf8(script).context("reading the script")
}
