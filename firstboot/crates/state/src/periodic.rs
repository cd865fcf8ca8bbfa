//! Work that the agent repeats for as long as it runs. Each subject lists its own in a `tasks.rs`.
//!
//! Each task has a thread of its own, because `/etc/pve` or a storage may block it.

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::programs::quiet_runner;
use cias_site::{NodeIdentity, Site};

use crate::journal;
use crate::node::Node;
use crate::repeated_error::RepeatedError;
use crate::role::MasterRole;

type Pause = Box<dyn Fn(&System) -> Result<()> + Send>;
type Work = Box<dyn FnMut(&TaskNode) -> Result<()> + Send>;

pub struct Task {
    /// Names the thread, and so the task in the report of a panic.
    name: &'static str,
    pause: Pause,
    is_wanted: bool,
    condition: fn(&Sysroot) -> bool,
    work: Work,
}

impl Task {
    /// Calls `work` after each pause of `interval`.
    pub fn new(name: &'static str, interval: Duration, work: fn(&TaskNode) -> Result<()>) -> Self {
        Self::with(name, interval, (), move |(), node| work(node))
    }

    /// Like [`Self::new`], for `work` that keeps a `state` from one round to the next.
    pub fn with<State: Send + 'static>(
        name: &'static str,
        interval: Duration,
        mut state: State,
        work: impl Fn(&mut State, &TaskNode) -> Result<()> + Send + 'static,
    ) -> Self {
        Self {
            name,
            pause: Box::new(move |system| system.runner.sleep(interval)),
            is_wanted: true,
            condition: |_| true,
            work: Box::new(move |node| work(&mut state, node)),
        }
    }

    /// Leaves the task out unless the platform or the site wants it.
    #[must_use]
    pub fn only_if(mut self, is_wanted: bool) -> Self {
        self.is_wanted = is_wanted;
        self
    }

    /// Skips the rounds in which `condition` does not hold, such as a writable `/etc/pve`.
    #[must_use]
    pub fn needs(mut self, condition: fn(&Sysroot) -> bool) -> Self {
        self.condition = condition;
        self
    }

    /// Lets `pause` do the waiting, for a task whose interval varies.
    #[must_use]
    pub fn paced_by(mut self, pause: fn(&System) -> Result<()>) -> Self {
        self.pause = Box::new(pause);
        self
    }

    /// Repeats the task until the process ends, but only in the rounds in which the node `may_work`.
    ///
    /// # Panics
    ///
    /// If no thread can be created.
    pub fn start(mut self, root: &Sysroot, may_work: fn(&Sysroot) -> bool) {
        if !self.is_wanted {
            return;
        }
        let root = root.clone();
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        let spawned = thread.spawn(move || {
            let mut errors = RepeatedError::default();
            loop {
                let runner = quiet_runner();
                let system = System::new(root.clone(), &runner);
                // A pause fails only if its runner was told to stop.
                if (self.pause)(&system).is_err() {
                    return;
                }
                if may_work(&root) {
                    errors.observe(&self.run_once(&system));
                }
            }
        });
        spawned.expect("the agent cannot work without its threads");
    }

    fn run_once(&mut self, system: &System) -> Result<()> {
        let root = &system.root;
        if !(self.condition)(root) {
            return Ok(());
        }
        (self.work)(&TaskNode { root, system })
    }
}

/// A [`Node`] that is not loaded yet. A task reads in each round only the files that it needs: they
/// change while the agent runs, and a damaged one must not stop the tasks that do without it.
pub struct TaskNode<'a> {
    pub root: &'a Sysroot,
    /// Its commands stay out of the log.
    pub system: &'a System<'a>,
}

impl TaskNode<'_> {
    pub fn load(&self) -> Result<Node> {
        Node::load(self.root)
    }

    pub fn site(&self) -> Result<Site> {
        cias_site::installed::load(self.root)
    }

    pub fn identity(&self) -> Result<NodeIdentity> {
        journal::read_identity(self.root)
    }

    pub fn is_master(&self) -> Result<bool> {
        Ok(MasterRole::read(self.root)?.is_master())
    }

    /// Runs a command of this program in a process of its own.
    pub fn run_subcommand(&self, args: &[&str]) -> Result<()> {
        let command = Command::new("cias-firstboot")
            .args(args.iter().copied())
            .timeout(Duration::from_hours(24));
        self.system.runner.run(&command)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_task_works_only_while_its_need_is_met_and_keeps_its_state() {
        let mut task = Task::with("count", Duration::ZERO, 0, |rounds, _| {
            *rounds += 1;
            bail!("round {rounds}")
        })
        .needs(|root| root.exists("/ready"));

        let errors = ["/ready", "/other", "/ready"].map(|file| {
            let tree = Tree::from_text(&format!("{file} = x\n"));
            let result = task.run_once(&Fake::default().on(tree.root()));
            result.err().map(|error| error.to_string())
        });

        assert_eq!(
            errors.each_ref().map(Option::as_deref),
            [Some("round 1"), None, Some("round 2")]
        );
    }
}
