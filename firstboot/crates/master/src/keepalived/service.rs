//! Controls keepalived's processes: the parent, which the init script knows, and its children,
//! which serve the addresses.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::mismatch;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::init::{self, ServiceAction};
use rustix::process::{Pid, setpriority_process};

use super::hidden_vip;

pub const KEEPALIVED_PROGRAM: &str = mismatch::KEEPALIVED_PROGRAM;

/// The name of the init script and of the processes.
pub const KEEPALIVED_SERVICE: &str = "keepalived";

/// Written by the parent process, which removes it on a normal exit.
pub(crate) const PID_FILE: &str = "/run/keepalived.pid";

/// The PID files of the children. In 1.2.2 the children outlive a killed parent, and no other
/// keepalived starts while one of them is running.
const CHILD_PID_FILES: [&str; 2] = ["/run/vrrp.pid", "/run/checkers.pid"];

/// This file exists while the running keepalived may not have read its current configuration. A
/// boot removes it.
pub(crate) const RELOAD_MARKER: &str = "/run/cias/keepalived-unread";

const START_STOP_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeepalivedState {
    Running,
    /// Nobody has started keepalived since the boot, or somebody has stopped it.
    #[default]
    Stopped,
    /// The parent process died, and its children may still be running.
    Crashed,
}

pub fn keepalived_state(root: &Sysroot) -> KeepalivedState {
    // This is read first, because a starting keepalived may write its PID at any moment.
    let was_started = has_pid(root, PID_FILE);
    if root.is_process_running(PID_FILE, KEEPALIVED_SERVICE) {
        KeepalivedState::Running
    } else if (was_started && root.exists(PID_FILE))
        || running_child_pid_files(root).next().is_some()
    {
        KeepalivedState::Crashed
    } else {
        KeepalivedState::Stopped
    }
}

/// A starting keepalived creates its PID files empty, and fills them later. If we removed one of
/// those, that keepalived would run for ever without our seeing it.
fn has_pid(root: &Sysroot, file: &str) -> bool {
    root.read_trimmed(file).is_some_and(|pid| !pid.is_empty())
}

fn running_child_pid_files(root: &Sysroot) -> impl Iterator<Item = &'static str> {
    CHILD_PID_FILES
        .into_iter()
        .filter(|file| root.is_process_running(file, KEEPALIVED_SERVICE))
}

/// Gives the advertisements and the health script the highest CPU priority, above the -19 of the
/// `MooseFS` daemons. A script that takes more than 2 s counts as failed, so a busy Master would
/// otherwise lose its role, and no busy node could take it.
pub fn raise_cpu_priority(root: &Sysroot) {
    let processes = running_child_pid_files(root)
        .filter_map(|file| Pid::from_raw(root.read_trimmed(file)?.parse().ok()?));
    for process in processes {
        if let Err(error) = setpriority_process(Some(process), -20) {
            // Harmless if the process has just exited.
            log::debug!("{KEEPALIVED_SERVICE}: cannot raise the priority of a process: {error}");
        }
    }
}

/// Stops all keepalived processes.
pub fn stop_keepalived(system: &System) -> Result<()> {
    match keepalived_state(&system.root) {
        KeepalivedState::Stopped => Ok(()),
        // In a shutdown systemd would queue the stop behind `cias end-services`, which is waiting for
        // another node to take the VIP.
        KeepalivedState::Running if !init::is_shutting_down(&system.root) => {
            control(system, ServiceAction::Stop)
        }
        KeepalivedState::Running | KeepalivedState::Crashed => {
            signal_processes(system, "TERM/10/KILL/5")
        }
    }
}

/// Starts keepalived. If somebody else has started it meanwhile, only reloads a changed
/// configuration.
pub fn start(system: &System) -> Result<()> {
    if keepalived_state(&system.root) == KeepalivedState::Running {
        if system.root.exists(RELOAD_MARKER) {
            reload(system)?;
        }
        return Ok(());
    }

    // Orphaned children are killed outright, so that the addresses stay until the new ones take
    // them over. A normal exit would release them and move the metadata server.
    signal_processes(system, "KILL/5")?;
    control(system, ServiceAction::Start)
}

/// Has keepalived read its configuration again. The addresses stay where they are.
pub(crate) fn reload(system: &System) -> Result<()> {
    hidden_vip::create_interface_if_needed(system)?;
    control(system, ServiceAction::Reload)
}

/// Stops all processes without init, with this `--retry` schedule of start-stop-daemon.
fn signal_processes(system: &System, schedule: &str) -> Result<()> {
    let root = &system.root;
    // A parent that has only lost its PID file restarts its children, so it must be stopped first.
    // Restore the file for that: searching by program would also hit keepalived in containers.
    if let Some(parent) = parent_pid(root) {
        files::write(&root.path(PID_FILE), format!("{parent}\n"), 0o644)?;
    }

    let mut pid_files = vec![PID_FILE, CHILD_PID_FILES[0], CHILD_PID_FILES[1]];
    pid_files.retain(|file| has_pid(root, file));
    for &file in &pid_files {
        if root.is_process_running(file, KEEPALIVED_SERVICE) {
            let command = Command::new("start-stop-daemon")
                .args(["--stop", "--oknodo", "--retry", schedule])
                .args(["--pidfile", file, "--exec", KEEPALIVED_PROGRAM]);
            system.runner.run(&command)?;
        }
    }

    // 1.2.2 refuses to start if any process has a PID that was left in one of these files.
    for file in pid_files {
        files::remove(&root.path(file))?;
    }
    Ok(())
}

/// The PID of the children's parent, if that is still a keepalived.
fn parent_pid(root: &Sysroot) -> Option<u32> {
    let stat = |pid: &str| root.read_trimmed(&format!("/proc/{pid}/stat"));
    running_child_pid_files(root).find_map(|file| {
        let child = stat(&root.read_trimmed(file)?)?;
        // After the name come the state and the parent's process id.
        let parent = child.rsplit(')').next()?.split_whitespace().nth(1)?;
        if !stat(parent)?.contains(&format!(" ({KEEPALIVED_SERVICE}) ")) {
            return None;
        }
        parent.parse().ok()
    })
}

/// Runs the init script, and waits until keepalived is in the state that `action` leads to. The
/// script's output is reported only if that fails.
fn control(system: &System, action: ServiceAction) -> Result<()> {
    let stderr = init::force(system, KEEPALIVED_SERVICE, action)?;
    let should_run = action != ServiceAction::Stop;
    let is_running = || keepalived_state(&system.root) == KeepalivedState::Running;
    if Wait::new(system.runner, START_STOP_TIMEOUT).until(|| Ok(is_running() == should_run))? {
        return files::remove(&system.root.path(RELOAD_MARKER));
    }

    let problem = if should_run {
        "does not run"
    } else {
        "still runs"
    };
    let stderr = if stderr.is_empty() {
        "no error"
    } else {
        &stderr
    };
    Err(ErrorClass::Failed.error(format!(
        "{KEEPALIVED_SERVICE}: {problem} {} s after {} (which said: {stderr}): {} and \
         `{KEEPALIVED_PROGRAM} -n -l -D` show why",
        START_STOP_TIMEOUT.as_secs(),
        init::command_advice(&system.root, KEEPALIVED_SERVICE, action.as_str()),
        init::log_advice(&system.root, KEEPALIVED_SERVICE)
    )))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};

    use super::*;

    #[test]
    fn a_crash_is_distinguished_from_a_stop() {
        let child = "/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 1\n";
        for (tree, wanted) in [
            ("/run/\n".to_owned(), KeepalivedState::Stopped),
            (
                "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n".to_owned(),
                KeepalivedState::Running,
            ),
            (
                "/run/keepalived.pid = 7\n/proc/7/stat = 7 (sshd) S 1\n".to_owned(),
                KeepalivedState::Crashed,
            ),
            (child.to_owned(), KeepalivedState::Crashed),
            (
                format!("/run/keepalived.pid = 7\n{child}"),
                KeepalivedState::Crashed,
            ),
            ("/run/vrrp.pid = 8\n".to_owned(), KeepalivedState::Stopped),
        ] {
            assert_eq!(
                keepalived_state(&Tree::from_text(&tree).root()),
                wanted,
                "{tree}"
            );
        }
    }

    #[test]
    fn a_starting_keepalived_keeps_its_empty_pid_files() {
        let tree = Tree::from_text("/run/\n");
        let root = tree.root();
        let pid_files = [PID_FILE, CHILD_PID_FILES[0]];
        for file in pid_files {
            std::fs::write(root.path(file), "").unwrap();
        }

        assert_eq!(keepalived_state(&root), KeepalivedState::Stopped);
        signal_processes(&Fake::default().on(tree.root()), "KILL/5").unwrap();
        assert!(pid_files.iter().all(|file| root.exists(file)));
    }

    /// The commands that `operation` runs on a node with these files and a working init script.
    fn run(files: &str, operation: fn(&System) -> Result<()>) -> Vec<String> {
        let tree = Tree::from_text(files);
        let root = tree.root();
        let fake = Fake::default().does("service keepalived start", move || {
            std::fs::write(root.path(PID_FILE), "8").unwrap();
        });
        operation(&fake.on(tree.root())).unwrap();
        assert!(!tree.root().exists(RELOAD_MARKER));
        fake.lines()
    }

    fn stop_command(schedule: &str, file: &str) -> String {
        format!(
            "start-stop-daemon --stop --oknodo --retry {schedule} --pidfile {file} --exec {KEEPALIVED_PROGRAM}"
        )
    }

    #[test]
    fn leftovers_are_killed_before_a_start_and_terminated_for_a_stop() {
        let orphan = "/run/keepalived.pid = 7\n/run/vrrp.pid = 8\n/proc/1/stat = 1 (init) S 0\n/proc/8/stat = 8 (keepalived) S 1\n";
        // The parent restarts its children, so it must be stopped first.
        let both = "/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 7\n/proc/7/stat = 7 (keepalived) S 1\n";
        for (files, ended) in [
            (orphan, &["/run/vrrp.pid"][..]),
            (both, &[PID_FILE, "/run/vrrp.pid"]),
        ] {
            for (operation, schedule, more) in [
                (
                    start as fn(&System) -> Result<()>,
                    "KILL/5",
                    Some("service keepalived start"),
                ),
                (stop_keepalived, "TERM/10/KILL/5", None),
            ] {
                let killed = ended.iter().map(|file| stop_command(schedule, file));
                let wanted: Vec<String> = killed.chain(more.map(ToOwned::to_owned)).collect();
                assert_eq!(run(files, operation), wanted, "{files}");
            }
        }
    }

    #[test]
    fn in_a_shutdown_keepalived_is_stopped_without_systemd() {
        let tree = Tree::from_text(
            "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n/run/cias/shutting-down = x\n",
        );
        cias_platform::testing::mark_as_pve9(&tree.root());
        let fake = Pve9Fake::default();
        stop_keepalived(&fake.on(tree.root())).unwrap();
        assert_eq!(fake.lines(), [stop_command("TERM/10/KILL/5", PID_FILE)]);
    }

    #[test]
    fn a_running_keepalived_is_only_reloaded() {
        let runs = "/run/keepalived.pid = 7\n/proc/7/stat = 7 (keepalived) S 1\n/run/vrrp.pid = 8\n/proc/8/stat = 8 (keepalived) S 7\n";
        assert_eq!(run(runs, start), [""; 0]);
        assert_eq!(
            run(&format!("{runs}{RELOAD_MARKER} = x\n"), start),
            ["service keepalived reload"]
        );
    }
}
