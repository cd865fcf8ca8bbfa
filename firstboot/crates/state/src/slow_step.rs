//! Publishes what a slow step waits for. A second thread does that, because the step may hang in a
//! command or in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::{Command, Output, Runner, RunningCommand};
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::json_file::{JsonFile, Lenient};
use nix::libc;
use serde::{Deserialize, Serialize};

use crate::runtime::{RUN_DIR, WAITING_FOR_FILE, process_start_time};

/// Only the holder of the journal's lock writes this file.
static SLOW_STEP_FILE: JsonFile<SlowStep, Lenient> =
    JsonFile::local("/run/cias/slow-step.json", 0o644);

/// A step that ends sooner publishes nothing.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

/// A step that is running, and has been for a while.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SlowStep {
    pub name: String,
    /// What the step waits for.
    pub reason: String,
    /// When the step began, by the monotonic clock.
    pub since: Duration,
    pub expected: Duration,
    /// The id and the start time of the process that runs the step.
    pub(crate) process: (u32, Option<String>),
}

impl SlowStep {
    /// The file of a process that was killed does not count.
    pub fn read(root: &Sysroot) -> Option<Self> {
        let step = SLOW_STEP_FILE.read(root)?;
        let (pid, started) = &step.process;
        (process_start_time(*pid) == *started).then_some(step)
    }
}

/// What a step is doing now.
#[derive(Default)]
struct StepActivity {
    todo: Vec<String>,
    /// A step may run several commands at once.
    commands: Vec<String>,
}

/// Runs a step, and is its runner, in order to know its commands.
pub struct StepObserver<'a> {
    system: &'a System<'a>,
    interval: Duration,
    activity: Mutex<StepActivity>,
}

impl<'a> StepObserver<'a> {
    pub fn new(system: &'a System<'a>) -> Self {
        Self {
            system,
            interval: PUBLISH_INTERVAL,
            activity: Mutex::default(),
        }
    }

    /// Runs `work` as the step `name`. The caller holds the journal's lock.
    pub fn observe<T>(&self, name: &str, expected: Duration, work: impl FnOnce(&System) -> T) -> T {
        let pid = std::process::id();
        let step = SlowStep {
            name: name.to_owned(),
            reason: String::new(),
            since: clock::monotonic(),
            expected,
            process: (pid, process_start_time(pid)),
        };
        let thread_dir = PathBuf::from(format!("/proc/self/task/{}", nix::unistd::gettid()));

        std::thread::scope(|scope| {
            let (_ends_on_drop, ended) = channel();
            scope.spawn(move || {
                self.publish_until(&ended, step, &thread_dir);
            });
            work(&System::new(self.system.root.clone(), self))
        })
    }

    /// Notes what the step is about to apply.
    pub(crate) fn set_todo(&self, todo: &[String]) {
        self.activity().todo = todo.to_vec();
    }

    fn activity(&self) -> MutexGuard<'_, StepActivity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores errors: a full `/run` must not fail the step.
    fn publish_until(&self, ended: &Receiver<()>, mut step: SlowStep, thread_dir: &Path) {
        let root = &self.system.root;
        let mut is_logged = false;
        while ended.recv_timeout(self.interval) == Err(RecvTimeoutError::Timeout) {
            step.reason = self.reason(thread_dir);
            let _ = publish(root, &step);

            // Early in a boot there is neither an agent nor a login, but only the console.
            if !is_logged && clock::since(step.since) >= step.expected {
                log::warn!("{} takes longer than expected: {}", step.name, step.reason);
                is_logged = true;
            }
        }
        if root.exists(SLOW_STEP_FILE.path()) {
            let _ = SLOW_STEP_FILE.remove(root);
        }
    }

    fn reason(&self, thread_dir: &Path) -> String {
        let activity = self.activity();
        let obstacle = match activity.commands.first() {
            Some(command) => Some(format!("it is running `{command}`")),
            None => self
                .system
                .root
                .read_trimmed(WAITING_FOR_FILE)
                .or_else(|| describe_system_call(thread_dir)),
        };
        let task = if activity.todo.is_empty() {
            None
        } else {
            Some(format!("it has to {}", activity.todo.join(", and ")))
        };

        match (obstacle, task) {
            (Some(obstacle), Some(task)) => format!("{obstacle}; {task}"),
            (Some(sentence), None) | (None, Some(sentence)) => sentence,
            (None, None) => "it still checks what is to be done".to_owned(),
        }
    }
}

fn publish(root: &Sysroot, step: &SlowStep) -> Result<()> {
    files::create_dir(&root.path(RUN_DIR), 0o755)?;
    SLOW_STEP_FILE.write(root, step)
}

/// The system call in which a thread is blocked. `None` if the thread runs, or merely sleeps.
/// Source: proc(5), `syscall` and `wchan`.
fn describe_system_call(thread_dir: &Path) -> Option<String> {
    let call = std::fs::read_to_string(thread_dir.join("syscall")).ok()?;
    let mut words = call.split_whitespace();
    match words.next()?.parse().ok()? {
        libc::SYS_futex | libc::SYS_nanosleep | libc::SYS_clock_nanosleep => None,
        libc::SYS_read
        | libc::SYS_pread64
        | libc::SYS_write
        | libc::SYS_pwrite64
        | libc::SYS_fsync
        | libc::SYS_flock
        | libc::SYS_getdents64 => {
            let descriptor = u32::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?;
            let file = std::fs::read_link(thread_dir.join(format!("fd/{descriptor}"))).ok()?;
            Some(format!("it waits for the file {}", file.display()))
        }
        number => {
            let function = std::fs::read_to_string(thread_dir.join("wchan")).unwrap_or_default();
            Some(format!(
                "it waits for the kernel, in system call {number} ({function})"
            ))
        }
    }
}

impl Runner for StepObserver<'_> {
    fn output(&self, command: &Command) -> Result<Output> {
        let line = command.line();
        self.activity().commands.push(line.clone());
        let output = self.system.runner.output(command);
        self.activity().commands.retain(|other| *other != line);
        output
    }

    fn converse(&self, command: &Command) -> Result<RunningCommand> {
        self.system.runner.converse(command)
    }

    fn now(&self) -> Duration {
        self.system.runner.now()
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        self.system.runner.sleep(pause)
    }
}

/// Outlives the agent, but not the boot.
static WAITS_FILE: JsonFile<WaitRecord, Lenient> = JsonFile::local("/run/cias/waits.json", 0o644);

/// What this node's setup waits for, and since when. The agent keeps the record, because a wait can
/// span many runs of `cias run`, or precede the first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitRecord {
    /// What the setup waits for now.
    pub reason: Option<String>,
    /// The same with the step and its duration, once that is longer than expected.
    pub overdue: Option<String>,
    /// When each unfinished step was first seen, by the monotonic clock.
    pub since: BTreeMap<String, Duration>,
    /// The steps about which a mail was sent since the setup was last complete.
    pub mailed: BTreeSet<String>,
}

impl WaitRecord {
    pub fn read(root: &Sysroot) -> Self {
        WAITS_FILE.read_or_default(root)
    }

    pub fn write(&self, root: &Sysroot) -> Result<()> {
        WAITS_FILE.write(root, self)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::wait::Wait;
    use cias_platform::programs::quiet_runner;

    use super::*;

    #[test]
    fn a_step_that_hangs_in_a_system_call_names_the_file() {
        let tree = Tree::from_text("/run/\n");
        let root = tree.root();
        let runner = quiet_runner();
        let system = System::new(tree.root(), &runner);
        let observer = StepObserver {
            interval: Duration::from_millis(20),
            ..StepObserver::new(&system)
        };
        observer.set_todo(&["write a list".to_owned()]);
        let path = root.path("/busy");
        let wanted = format!(
            "it waits for the file {}; it has to write a list",
            path.display()
        );

        std::thread::scope(|scope| {
            let _held = files::lock_blocking(&path).unwrap();
            scope.spawn(|| observer.observe("a", Duration::MAX, |_| files::lock_blocking(&path)));
            let is_named = Wait::fast(&runner, Duration::from_mins(1))
                .until(|| Ok(SlowStep::read(&root).is_some_and(|step| step.reason == wanted)));
            assert!(is_named.unwrap(), "{:?}", SlowStep::read(&root));
        });
        assert!(SlowStep::read(&root).is_none());
    }

    #[test]
    fn the_step_of_a_process_that_has_ended_does_not_count() {
        let tree = Tree::from_text("/run/\n");
        let step = SlowStep {
            process: (std::process::id(), Some("1".to_owned())),
            ..SlowStep::default()
        };
        publish(&tree.root(), &step).unwrap();
        assert!(SlowStep::read(&tree.root()).is_none());
    }
}
