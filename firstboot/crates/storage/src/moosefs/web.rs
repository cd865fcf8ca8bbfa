//! Starts and stops the web view, a script that daemonises itself and holds a lock while it runs.
//!
//! The PID in the lock file is unreliable: 1.6.27 overwrites an older one without truncating the
//! file, so the script's own `stop` may signal another process (docs/dev/facts.md 18).

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::init;

use super::dialect::Dialect;
use super::{MASTER_HOSTNAME, MFS_USER, detect};

const WEB_VIEW_PROGRAM: &str = "/usr/sbin/mfscgiserv";

/// The script that runs the shipped web view with one of [`PYTHON_INTERPRETERS`].
const PYTHON_LAUNCHER: &str = "/usr/lib/cias-moosefs/python";

const PYTHON_INTERPRETERS: [&str; 2] = ["/usr/bin/python2.7", "/usr/bin/python3"];

pub const WEB_VIEW_PORT: u16 = 9425;

/// The address at which the web view is probed.
pub const PROBE_ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The file that the web view keeps locked while it runs.
pub(super) const LOCK_FILE: &str = "/var/lib/mfs/.mfscgiserv.lock";

const START_TIMEOUT: Duration = Duration::from_secs(15);

const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The web view on the Master at `address`. Unless it is the shipped one, it must be told the name
/// of the metadata server.
pub fn url(root: &Sysroot, address: Ipv4Addr) -> String {
    let url = format!("http://{address}:{WEB_VIEW_PORT}/");
    match detect::installed_dialect(root) {
        Ok(Some(dialect)) if !dialect.knows_master_hostname => {
            format!("{url}mfs.cgi?masterhost={MASTER_HOSTNAME}")
        }
        _ => url,
    }
}

/// The process that holds the lock, if any does.
fn lock_holder(root: &Sysroot) -> Option<u32> {
    let file = std::fs::metadata(root.path(LOCK_FILE)).ok()?;
    files::parse_flock_holder(&root.read_trimmed("/proc/locks")?, &file)
}

/// Whether the web view has no interpreter. Only the shipped package can be installed without one.
pub(crate) fn lacks_python(root: &Sysroot) -> bool {
    root.exists(PYTHON_LAUNCHER) && !PYTHON_INTERPRETERS.iter().any(|python| root.exists(python))
}

/// Starts the web view and waits until it `listens`. Does nothing without Python, because the
/// storage works without a web view.
pub fn start(system: &System, dialect: &Dialect, listens: impl Fn() -> bool) -> Result<()> {
    if lacks_python(&system.root) {
        return Ok(());
    }

    let wait_until_listening = || Wait::new(system.runner, START_TIMEOUT).until(|| Ok(listens()));
    if lock_holder(&system.root).is_some() {
        // Somebody may have just started it. If it never listens it must be stopped first, because
        // a second start hangs while the lock is held.
        if wait_until_listening()? {
            return Ok(());
        }
        stop(system)?;
    }

    // Leftover digits would corrupt the new PID, and a file owned by root could not be opened.
    files::remove(&system.root.path(LOCK_FILE))?;
    let command = Command::new("start-stop-daemon")
        .args(["--start", "--oknodo"])
        .args(["--chuid", &format!("{MFS_USER}:{MFS_USER}")])
        .args(["--exec", WEB_VIEW_PROGRAM, "--"])
        .args(["-P", &WEB_VIEW_PORT.to_string()])
        .args(["-R", dialect.web_root, "start"]);
    let command = init::detached(&system.root, "mfscgiserv", command);
    let stderr = system.runner.output(&command)?.failure();

    if wait_until_listening()? {
        return Ok(());
    }
    let stderr = if stderr.is_empty() {
        "no error"
    } else {
        &stderr
    };
    Err(ErrorClass::Failed.error(format!(
        "the web view is unavailable: mfscgiserv does not listen on port {WEB_VIEW_PORT} (it \
         said: {stderr})"
    )))
}

/// Stops the web view if it is running.
pub fn stop(system: &System) -> Result<()> {
    let Some(pid) = lock_holder(&system.root) else {
        return Ok(());
    };

    // The process may be exiting by itself, so only the lock counts, not the exit code of `kill`.
    system
        .runner
        .output(&Command::new("kill").arg(pid.to_string()))?;

    if Wait::new(system.runner, STOP_TIMEOUT).until(|| Ok(lock_holder(&system.root).is_none()))? {
        return Ok(());
    }
    Err(ErrorClass::Failed.error(format!(
        "mfscgiserv: process {pid} still holds {LOCK_FILE} {} s after it was told to end: stop it \
         with `kill -9 {pid}`",
        STOP_TIMEOUT.as_secs()
    )))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Child;

    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::super::dialect::V3_0;
    use super::super::steps::testing::set_web_view_lock_holder;
    use super::*;

    #[test]
    fn the_holder_of_a_lock_is_who_has_it_and_not_who_waits() {
        let tree = Tree::from_text(&format!("{LOCK_FILE} = 12345\n/proc/\n"));
        let root = tree.root();
        set_web_view_lock_holder(&root, Some(77));
        let ours = fs::read_to_string(root.path("/proc/locks")).unwrap();
        let file = fs::metadata(root.path(LOCK_FILE)).unwrap();
        for (text, wanted) in [
            (String::new(), None),
            (ours.clone(), Some(77)),
            (ours.replace("WRITE 77", "WRITE 0"), None),
            (ours.replace("1: FLOCK", "1: -> FLOCK"), None),
            (ours.replace("FLOCK", "POSIX"), None),
            (ours.replace(" 0 EOF", "1 0 EOF"), None),
            (
                format!("1: POSIX  ADVISORY  READ 5 08:01:7 128 128\n{ours}"),
                Some(77),
            ),
        ] {
            assert_eq!(files::parse_flock_holder(&text, &file), wanted, "{text}");
        }
    }

    fn has_exited(child: &mut Child) -> bool {
        child.try_wait().unwrap().is_some()
    }

    /// The file has the process id of a child of this test, so that a signal would be noticed.
    #[test]
    fn a_stale_pid_in_the_lock_file_is_not_signalled() {
        let tree = Tree::from_text("/var/lib/mfs/\n/proc/locks -> /proc/locks\n");
        let lock = tree.root().path(LOCK_FILE);
        let mut other = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        fs::write(&lock, other.id().to_string()).unwrap();
        let host = cias_platform::programs::quiet_runner();

        let system = System::new(tree.root(), &host);
        stop(&system).unwrap();
        let mut view = std::process::Command::new("flock")
            .args(["--no-fork", lock.to_str().unwrap(), "sleep", "600"])
            .spawn()
            .unwrap();
        let has_lock =
            Wait::new(&host, START_TIMEOUT).until(|| Ok(lock_holder(&system.root).is_some()));
        assert!(has_lock.unwrap());
        stop(&system).unwrap();
        assert!(
            Wait::new(&host, STOP_TIMEOUT)
                .until(|| Ok(has_exited(&mut view)))
                .unwrap()
        );
        assert!(!has_exited(&mut other), "another process was signalled");
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn a_start_first_clears_a_stale_pid_and_a_hung_holder() {
        for (held, listens, wanted) in [
            (false, false, &["start-stop-daemon"][..]),
            // Another process has just started it.
            (true, true, &[]),
            (true, false, &["kill 77", "start-stop-daemon"]),
        ] {
            let tree = Tree::from_text(&format!("{LOCK_FILE} = 12345\n/proc/\n"));
            let root = tree.root();
            let started = tree.root();
            if held {
                set_web_view_lock_holder(&root, Some(77));
            }
            let fake = Fake::default()
                .does("kill 77", move || set_web_view_lock_holder(&root, None))
                .does("start-stop-daemon", move || {
                    assert!(!started.exists(LOCK_FILE), "a number was left");
                    fs::write(started.path(LOCK_FILE), "7").unwrap();
                });
            let system = fake.on(tree.root());
            let is_new = || system.root.read_trimmed(LOCK_FILE).as_deref() == Some("7");
            start(&system, &V3_0, || listens || is_new()).unwrap();
            let lines = fake.lines();
            let short: Vec<&str> = lines
                .iter()
                .map(|line| line.split(" --").next().unwrap())
                .collect();
            assert_eq!(short, wanted, "{held} {listens}");
        }
    }
}
