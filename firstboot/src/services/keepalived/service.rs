//! keepalived's processes: the first one, which its boot script knows, and its children, which serve the
//! addresses.

use std::time::Duration;

use anyhow::Result;
use rustix::process::{Pid, setpriority_process};

use crate::cluster::{daemons, mismatch};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;

/// The program.
pub const DAEMON: &str = mismatch::KEEPALIVED;

/// Its boot script, and the name of its processes.
pub const SERVICE: &str = "keepalived";

/// Written by the first process, which removes it when it ends normally.
pub const PID_FILE: &str = "/run/keepalived.pid";

/// The same for its children. With 1.2.2 they outlive it, and no other keepalived starts while one of them
/// runs.
const CHILDREN: [&str; 2] = ["/run/vrrp.pid", "/run/checkers.pid"];

/// This file exists while the running keepalived may not have read its current configuration. A boot removes
/// it.
pub const UNREAD: &str = "/run/cias/keepalived-unread";

/// How long it may take to start or stop.
const START: Duration = Duration::from_secs(15);

/// Its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Running {
    /// It runs.
    Yes,
    /// Nobody has started it since the boot, or somebody has stopped it.
    #[default]
    No,
    /// Its first process ended unexpectedly, and its children may still run.
    Crashed,
}

/// Does it run?
pub fn running(root: &Sysroot) -> Running {
    if root.runs(PID_FILE, SERVICE) {
        Running::Yes
    } else if root.has(PID_FILE) || children(root).next().is_some() {
        Running::Crashed
    } else {
        Running::No
    }
}

fn children(root: &Sysroot) -> impl Iterator<Item = &'static str> {
    CHILDREN.into_iter().filter(|file| root.runs(file, SERVICE))
}

/// Has its adverts and its health script go before the machine's other work. A script that takes more than 2 s counts
/// as failed, so a busy Master would lose the role, and no busy node could take it. The daemons of `MooseFS` run at -19.
pub fn favour(root: &Sysroot) {
    let processes =
        children(root).filter_map(|file| Pid::from_raw(root.attribute(file)?.parse().ok()?));
    for process in processes {
        // It may have ended just now.
        let _ = setpriority_process(Some(process), -20);
    }
}

/// Stops all of its processes until the next boot.
pub fn end(system: &System) -> Result<()> {
    match running(&system.root) {
        Running::No => Ok(()),
        Running::Yes => has_it(system, "stop", false),
        Running::Crashed => end_rest(system, "TERM/10/KILL/5"),
    }
}

/// Starts it, also if only its first process has ended. Its children are then killed, so that the addresses
/// stay until the new ones have them: a normal end would move the metadata server. If it was started by
/// someone else meanwhile, it only reads a changed configuration.
pub fn start(system: &System) -> Result<()> {
    if running(&system.root) == Running::Yes {
        return if system.root.has(UNREAD) {
            has_it(system, "reload", true)
        } else {
            Ok(())
        };
    }
    end_rest(system, "KILL/5")?;
    has_it(system, "start", true)
}

/// Stops what is left when the first process is not the one in its file.
fn end_rest(system: &System, schedule: &str) -> Result<()> {
    let root = &system.root;
    // A first process that has only lost its file restarts its children when they end, so that it must end
    // first. For that it gets its file back: searching by program would also end those in containers.
    if let Some(first) = first_process(root) {
        files::write(&root.path(PID_FILE), format!("{first}\n"), 0o644)?;
    }
    let all = || std::iter::once(PID_FILE).chain(CHILDREN);
    for file in all().filter(|file| root.runs(file, SERVICE)) {
        let words = [
            "--stop",
            "--oknodo",
            "--retry",
            schedule,
            "--pidfile",
            file,
            "--exec",
            DAEMON,
        ];
        system
            .runner
            .run(&Command::new("start-stop-daemon").args(words))?;
    }
    // 1.2.2 does not start if any process has a number that was left in one of these files.
    all().try_for_each(|file| files::remove(&root.path(file)))
}

/// The first process, if it still runs: the parent of a child.
fn first_process(root: &Sysroot) -> Option<u32> {
    let stat = |pid: &str| root.attribute(&format!("/proc/{pid}/stat"));
    children(root).find_map(|file| {
        let child = stat(&root.attribute(file)?)?;
        // After the name come the state and the parent's process id.
        let parent = child.rsplit(')').next()?.split_whitespace().nth(1)?;
        let is_one = stat(parent)?.contains(&format!(" ({SERVICE}) "));
        is_one.then(|| parent.parse().ok()).flatten()
    })
}

/// Has the boot script do `word`. Afterwards keepalived must run or not, as `should_run` says. The script's
/// output is only reported if that fails.
pub fn has_it(system: &System, word: &str, should_run: bool) -> Result<()> {
    let complaint = daemons::service(system, &[SERVICE, word])?;
    let look = || ((running(&system.root) == Running::Yes) == should_run).then_some(());
    if await_until(system.runner, START, look)?.is_some() {
        return files::remove(&system.root.path(UNREAD));
    }
    let (found, wanted) = if should_run {
        ("does not run", "it to run")
    } else {
        ("still runs", "it to end")
    };
    let said = if complaint.is_empty() {
        "no error"
    } else {
        &complaint
    };
    Err(Class::Failed.error(format!(
        "{SERVICE}: {found} {} s after `service {SERVICE} {word}` (which said: {said}), wanted {wanted}: /var/log/syslog and `{DAEMON} -n -l -D` tell why",
        START.as_secs()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runner::fake::Fake;
    use crate::tree::Tree;

    #[test]
    fn one_whose_first_process_was_killed_is_told_from_one_that_was_stopped() {
        let child = "/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 1\n";
        for (tree, wanted) in [
            ("/run/\n".to_owned(), Running::No),
            (
                "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n".to_owned(),
                Running::Yes,
            ),
            (
                "/run/keepalived.pid = 7\n/proc/7/stat = 7 (sshd) S 1\n".to_owned(),
                Running::Crashed,
            ),
            (child.to_owned(), Running::Crashed),
            (
                format!("/run/keepalived.pid = 7\n{child}"),
                Running::Crashed,
            ),
            ("/run/vrrp.pid = 8\n".to_owned(), Running::No),
        ] {
            assert_eq!(running(&Tree::from_text(&tree).root()), wanted, "{tree}");
        }
    }

    /// The commands that `deed` runs on a machine with these files and a working boot script.
    fn run(files: &str, deed: fn(&System) -> Result<()>) -> Vec<String> {
        let tree = Tree::from_text(files);
        let root = tree.root();
        let fake = Fake::default().does("service keepalived start", move || {
            std::fs::write(root.path(PID_FILE), "8").unwrap();
        });
        deed(&fake.on(tree.root())).unwrap();
        assert!(!tree.root().has(UNREAD));
        fake.lines()
    }

    fn stop(schedule: &str, file: &str) -> String {
        format!(
            "start-stop-daemon --stop --oknodo --retry {schedule} --pidfile {file} --exec {DAEMON}"
        )
    }

    #[test]
    fn what_outlived_its_first_process_is_killed_before_a_start_and_asked_to_end_otherwise() {
        let orphan = "/run/keepalived.pid = 7\n/run/vrrp.pid = 8\n/proc/1/stat = 1 (init) S 0\n/proc/8/stat = 8 (keepalived) S 1\n";
        // The first process restarts its children, so that it must end first.
        let both = "/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 7\n/proc/7/stat = 7 (keepalived) S 1\n";
        for (files, ended) in [
            (orphan, &["/run/vrrp.pid"][..]),
            (both, &[PID_FILE, "/run/vrrp.pid"]),
        ] {
            for (deed, schedule, more) in [
                (
                    start as fn(&System) -> Result<()>,
                    "KILL/5",
                    Some("service keepalived start"),
                ),
                (end, "TERM/10/KILL/5", None),
            ] {
                let killed = ended.iter().map(|file| stop(schedule, file));
                let wanted: Vec<String> = killed.chain(more.map(ToOwned::to_owned)).collect();
                assert_eq!(run(files, deed), wanted, "{files}");
            }
        }
    }

    #[test]
    fn one_that_somebody_else_has_started_by_now_is_left_alone_and_reads_a_new_file() {
        let runs = "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 7\n";
        assert_eq!(run(runs, start), [""; 0]);
        assert_eq!(
            run(&format!("{runs}{UNREAD} = x\n"), start),
            ["service keepalived reload"]
        );
    }
}
