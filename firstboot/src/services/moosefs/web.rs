//! The web view, a script that puts itself into the background. It runs as long as its lock is held. The
//! process id in the locked file is unreliable: 1.6.27 overwrites an older one without truncating the file,
//! so that its own `stop` may signal another process (docs/facts.md 18).

use std::fs::Metadata;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Result;
use nix::sys::stat::{major, minor};

use super::USER;
use super::dialect::Dialect;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;

/// Its program.
const PROGRAM: &str = "/usr/sbin/mfscgiserv";

/// The script that runs the shipped web view with one of [`PYTHONS`].
const LAUNCHER: &str = "/usr/lib/cias-moosefs/python";

const PYTHONS: [&str; 2] = ["/usr/bin/python2.7", "/usr/bin/python3"];

/// The port that it listens on.
pub const PORT: u16 = 9425;

/// The address at which it is checked.
pub const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The file that it locks as long as it runs.
pub(super) const LOCK: &str = "/var/lib/mfs/.mfscgiserv.lock";

/// How long it may take to listen.
const START: Duration = Duration::from_secs(15);

/// How long it may take to end.
const END: Duration = Duration::from_secs(15);

/// The process that holds the lock, if any does.
fn holder(root: &Sysroot) -> Option<u32> {
    let file = std::fs::metadata(root.path(LOCK)).ok()?;
    holder_in(&root.attribute("/proc/locks")?, &file)
}

/// The same from the kernel's list: `1: FLOCK  ADVISORY  WRITE PROCESS MAJOR:MINOR:INODE 0 EOF`. Waiting
/// processes have `->` after the number.
fn holder_in(locks: &str, file: &Metadata) -> Option<u32> {
    let place = format!(
        "{:02x}:{:02x}:{}",
        major(file.dev()),
        minor(file.dev()),
        file.ino()
    );
    locks.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_ours = words.get(1) == Some(&"FLOCK") && words.get(5) == Some(&place.as_str());
        // If the process has ended but a child still holds the lock, the kernel shows 0: `kill 0` would
        // signal ourselves.
        words
            .get(4)
            .filter(|_| is_ours)?
            .parse()
            .ok()
            .filter(|process| *process > 1)
    })
}

/// Is there no interpreter for it? Only the shipped package can be installed without one.
pub fn lacks_python(root: &Sysroot) -> bool {
    root.has(LAUNCHER) && !PYTHONS.iter().any(|python| root.has(python))
}

/// Starts it, and waits until it `listens`. Without Python it does nothing: the storage works without a web view.
pub fn start(system: &System, dialect: &dyn Dialect, listens: impl Fn() -> bool) -> Result<()> {
    if lacks_python(&system.root) {
        return Ok(());
    }
    if holder(&system.root).is_some() {
        // It may have just been started. If it never listens it must be stopped first: a second start never
        // returns while the lock is held.
        if await_until(system.runner, START, || listens().then_some(()))?.is_some() {
            return Ok(());
        }
        end(system)?;
    }
    // Old digits would corrupt the new process id, and a file of root's could not be opened.
    files::remove(&system.root.path(LOCK))?;
    let call = Command::new("start-stop-daemon")
        .args([
            "--start",
            "--oknodo",
            "--chuid",
            &format!("{USER}:{USER}"),
            "--exec",
            PROGRAM,
            "--",
        ])
        .args(["-P", &PORT.to_string(), "-R", dialect.pages(), "start"]);
    let said = system.runner.output(&call)?.failure();
    await_until(system.runner, START, || listens().then_some(()))?.ok_or_else(|| {
        let said = if said.is_empty() { "no error" } else { &said };
        Class::Failed.error(format!(
            "mfscgiserv does not listen on port {PORT} (it said: {said}), wanted the web view there"
        ))
    })
}

/// Ends it, if it runs.
pub fn end(system: &System) -> Result<()> {
    let Some(process) = holder(&system.root) else {
        return Ok(());
    };
    // It may end by itself at this moment, so that only the lock counts, not the exit code.
    system
        .runner
        .output(&Command::new("kill").arg(process.to_string()))?;
    let look = || holder(&system.root).is_none().then_some(());
    await_until(system.runner, END, look)?.ok_or_else(|| {
        Class::Failed.error(format!(
            "mfscgiserv: process {process} still holds {LOCK} {} s after it was told to end, wanted it gone: `kill -9 {process}`",
            END.as_secs()
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Child;

    use super::super::dialect::V3_0;
    use super::super::steps::testing::list_lock;
    use super::*;
    use crate::host::log::Log;
    use crate::host::runner::Host;
    use crate::host::runner::fake::Fake;
    use crate::tree::Tree;

    #[test]
    fn the_holder_of_a_lock_is_who_has_it_and_not_who_waits() {
        let tree = Tree::from_text(&format!("{LOCK} = 12345\n/proc/\n"));
        let root = tree.root();
        list_lock(&root, Some(77));
        let ours = fs::read_to_string(root.path("/proc/locks")).unwrap();
        let file = fs::metadata(root.path(LOCK)).unwrap();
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
            assert_eq!(holder_in(&text, &file), wanted, "{text}");
        }
    }

    fn gone(child: &mut Child) -> bool {
        child.try_wait().unwrap().is_some()
    }

    /// The file has the process id of a child of this test, so that a signal would be noticed.
    #[test]
    fn a_number_that_was_left_in_the_file_signals_nobody() {
        let tree = Tree::from_text("/var/lib/mfs/\n/proc/locks -> /proc/locks\n");
        let lock = tree.root().path(LOCK);
        let mut other = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        fs::write(&lock, other.id().to_string()).unwrap();
        let host = Host::new(|_| ());
        let log = Log::silent();
        let system = System {
            root: tree.root(),
            runner: &host,
            log: &log,
        };
        end(&system).unwrap();
        let mut view = std::process::Command::new("flock")
            .args(["--no-fork", lock.to_str().unwrap(), "sleep", "600"])
            .spawn()
            .unwrap();
        await_until(&host, START, || holder(&system.root).map(drop))
            .unwrap()
            .unwrap();
        end(&system).unwrap();
        assert!(
            await_until(&host, END, || gone(&mut view).then_some(()))
                .unwrap()
                .is_some()
        );
        assert!(!gone(&mut other), "another process was signalled");
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn a_start_finds_no_number_and_no_lock() {
        for (held, listens, wanted) in [
            (false, false, &["start-stop-daemon"][..]),
            // Another process has just started it.
            (true, true, &[]),
            (true, false, &["kill 77", "start-stop-daemon"]),
        ] {
            let tree = Tree::from_text(&format!("{LOCK} = 12345\n/proc/\n"));
            let root = tree.root();
            let started = tree.root();
            if held {
                list_lock(&root, Some(77));
            }
            let fake = Fake::default()
                .does("kill 77", move || list_lock(&root, None))
                .does("start-stop-daemon", move || {
                    assert!(!started.has(LOCK), "a number was left");
                    fs::write(started.path(LOCK), "7").unwrap();
                });
            let system = fake.on(tree.root());
            let is_new = || system.root.attribute(LOCK).as_deref() == Some("7");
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
