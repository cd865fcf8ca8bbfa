//! The periodic task that runs the hooks that are due.

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_state::periodic::{Task, TaskNode};

/// How often the node checks whether a hook is due.
const HOOK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub fn of_node(root: &Sysroot) -> Vec<Task> {
    vec![Task::new("hooks", HOOK_CHECK_INTERVAL, run_due_hooks).only_if(root.is_real())]
}

/// Hooks run in a process of their own, which outlives a restart of the agent.
fn run_due_hooks(node: &TaskNode) -> Result<()> {
    if crate::has_work(node.root, &node.site()?)? {
        // Each script has its own time limit, and together they may take days.
        let command = Command::new("cias-firstboot").args(["hook", "run"]);
        let command = command.timeout(Duration::from_hours(365 * 24));
        node.system.runner.run(&command)?;
    }
    Ok(())
}
