//! `cias hook`.

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::system::{Sysroot, System};
use cias_operations::OperationReport;
use cias_platform::{command, programs};
use cias_site::installed;
use clap::Subcommand;
use serde_json::json;

use super::OutputArgs;
use super::operations::{after_help, print_report};
use super::print::print;

/// Says when each hook ran. The scripts have logs of their own.
const HOOKS_LOG: &str = "/var/log/cias/hooks.log";

#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Show how far each hook is on each node
    ///
    /// Needs root.
    #[command(after_long_help = after_help(&["cias hook list --json"]))]
    List(OutputArgs),
    /// Run a hook on this node now, even if it has run before
    ///
    /// The script's output goes to /var/log/cias-hooks/NAME.log. Exits with 1 if it fails. Needs
    /// root.
    #[command(after_long_help = after_help(&["cias hook run zfs-pool"]))]
    Run {
        /// The hook; by default those that are due, which the agent also runs
        name: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
}

impl HookCommand {
    pub(super) fn run(self, root: &Sysroot) -> Result<()> {
        match self {
            Self::List(output) => list(root, output),
            Self::Run { name, output } => {
                let report =
                    command::logged(root, "cias hook run", HOOKS_LOG, |_| run(root, name))?;
                print_report(output, &report)
            }
        }
    }
}

fn list(root: &Sysroot, output: OutputArgs) -> Result<()> {
    root.require_root("cias hook list")?;
    let statuses = cias_hooks::statuses(root, &installed::load(root)?)?;
    print(output.json, &json!({ "hooks": statuses }), || {
        if statuses.is_empty() {
            return "the cluster has no hooks\n".to_owned();
        }
        statuses
            .iter()
            .map(|status| status.describe() + "\n")
            .collect()
    })
}

fn run(root: &Sysroot, name: Option<String>) -> Result<OperationReport> {
    // A script has its own process group, and would otherwise outlive Ctrl-C and its time limit.
    let interrupt = Interrupt::install()?;
    let runner = programs::runner().stopped_by(interrupt.cancel_token());
    let system = System::new(root.clone(), &runner);

    let done = match name {
        Some(name) => cias_hooks::run_now(&system, &name).map(|()| vec![name])?,
        None => cias_hooks::run_due(&system)?,
    };
    if done.is_empty() {
        return Ok(OperationReport::from_steps(["no hook is due on this node"]));
    }
    Ok(OperationReport::from_steps(
        done.iter().map(|name| format!("hook {name} is done")),
    ))
}
