//! Interrupted runs, and journals that a node must not trust
//! (docs/dev/operations.md#power-cuts-during-the-setup).

use std::fs::{File, FileTimes};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use cias_host::needs_root;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};

use crate::support::network::until;
use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::unmount_inherited;

const BOOT_ID_FILE: &str = "proc/sys/kernel/random/boot_id";

fn node() -> Node {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    set_boot_id(&node, "first");
    node
}

/// Simulates a boot by setting the kernel's boot id.
fn set_boot_id(node: &Node, name: &str) {
    node.put(BOOT_ID_FILE, format!("{name}\n"));
}

/// Starts a run, and returns once it hangs in the command of step 9.
fn start_hanging_run(node: &Node) -> Child {
    mkfifo(&node.path("fifo"), Mode::S_IRWXU).unwrap();
    node.stub("hostname", Some("read line < $ROOT/fifo"));
    let child = node
        .command(&["run"], &[])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    until("step 9", || {
        node.read("calls")
            .lines()
            .any(|line| line.starts_with("hostname"))
    });
    child
}

fn signal_and_wait(child: Child, signal: Signal) -> Output {
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), signal).unwrap();
    child.wait_with_output().unwrap()
}

/// Completes the run, and returns the status as text and as JSON.
fn resume(node: &Node) -> (String, serde_json::Value) {
    node.stub("hostname", None);
    node.assert_exit(0, &["run"]);
    let json = node.json(&["status"]);
    (node.assert_exit(0, &["status", "--verbose"]).0, json)
}

#[test]
fn status_says_where_a_run_resumed_after_power_loss() {
    let node = node();
    signal_and_wait(start_hanging_run(&node), Signal::SIGKILL);
    // Unlike in a real power cut, the hanging command survives the run, so let it end.
    drop(
        File::options()
            .read(true)
            .write(true)
            .open(node.path("fifo"))
            .map(|mut fifo| std::io::Write::write_all(&mut fifo, b"\n")),
    );
    assert!(
        node.assert_exit(0, &["status"])
            .0
            .contains("interrupted at step 9 of 10 of identity")
    );

    set_boot_id(&node, "second");
    let (text, json) = resume(&node);
    assert!(
        text.contains("identity: 10 of 10 steps done, resumed at step 9 of 10 after power loss\n"),
        "{text}"
    );
    assert_eq!(
        json["stages"][0]["resumed"],
        serde_json::json!({"step": 9, "of": 10, "cause": "power-loss"})
    );
    assert_eq!(json["state"], "done");
}

#[test]
fn a_signal_ends_the_running_command_too_and_is_no_power_loss() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let node = node();
        let output = signal_and_wait(start_hanging_run(&node), signal);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(130), "{stderr}");

        // Opening a fifo for writing fails once it has no reader.
        let fifo = nix::fcntl::open(
            &node.path("fifo"),
            nix::fcntl::OFlag::O_WRONLY | nix::fcntl::OFlag::O_NONBLOCK,
            Mode::empty(),
        );
        assert_eq!(
            fifo.err(),
            Some(nix::errno::Errno::ENXIO),
            "the command outlived the run"
        );

        set_boot_id(&node, "second");
        let (text, _) = resume(&node);
        assert!(
            text.contains("resumed at step 9 of 10 after an interruption"),
            "{text}"
        );
    }
}

#[test]
fn another_servers_journal_is_refused_until_the_hardware_matches_again() {
    let node = node();
    node.assert_exit(0, &["run"]);
    let set_hardware = |serial: &str, first: &str, second: &str| {
        std::fs::write(node.path("sys/class/dmi/id/product_serial"), serial).unwrap();
        std::fs::write(node.path("sys/class/net/eth0/address"), first).unwrap();
        std::fs::write(node.path("sys/class/net/eth1/address"), second).unwrap();
    };
    set_hardware("OTHER", "52:54:00:00:00:01\n", "52:54:00:00:00:99\n");

    // With a new main board and one new NIC it is still the same server.
    node.assert_exit(0, &["run"]);
    set_hardware("OTHER", "52:54:00:00:00:98\n", "52:54:00:00:00:99\n");
    for _ in 0..2 {
        let (_, stderr) = node.assert_exit(5, &["run"]);
        assert!(
            stderr.contains("another machine's: found serial number OTHER"),
            "{stderr}"
        );
        assert!(
            stderr.contains("wanted one of serial number LAB-0001"),
            "{stderr}"
        );
    }
    assert!(node.assert_exit(0, &["status"]).0.contains("failed"));

    set_hardware("LAB-0001", "52:54:00:00:00:98\n", "52:54:00:00:00:99\n");
    node.assert_exit(0, &["run"]);
    assert!(node.assert_exit(0, &["status"]).0.contains("): done"));
}

#[test]
fn a_clock_that_went_back_changes_nothing() {
    let node = node();
    node.assert_exit(0, &["run"]);
    let journal = node.path("var/lib/cias/journal.json");
    let future = SystemTime::now() + Duration::from_hours(24 * 365 * 40);
    File::options()
        .write(true)
        .open(&journal)
        .unwrap()
        .set_times(FileTimes::new().set_modified(future))
        .unwrap();
    let before = node.snapshot();
    node.assert_exit(0, &["run"]);
    assert_eq!(node.snapshot(), before);
    assert!(node.assert_exit(0, &["status"]).0.contains("): done"));
}

#[test]
fn a_read_only_file_system_is_named_and_nothing_is_begun() {
    needs_root!();
    let node = node();
    let before = node.snapshot();
    let run = node.command(&["run"], &[]);

    // The read-only mount is in a namespace that ends with the process.
    let line = unmount_inherited()
        + "; mount --bind \"$ROOT\" \"$ROOT\" && mount -o remount,ro,bind \"$ROOT\" && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", &line, "sh"])
        .arg(run.get_program())
        .args(run.get_args())
        .env("ROOT", node.path(""))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("read-only file system") && stderr.contains("remount,rw"),
        "{stderr}"
    );
    assert_eq!(node.snapshot(), before);
}

/// Checks the order of the system calls. A journal that is renamed before it is synced may be empty
/// after a power cut, and one whose directory is not synced may be the old one.
#[test]
fn the_journal_is_synced_before_its_rename_and_its_directory_afterwards() {
    let node = node();
    let run = node.command(&["run"], &[]);
    let trace = node.path("trace");
    let output = Command::new("/usr/bin/strace")
        .args([
            "-f",
            "-y",
            "-e",
            "trace=fsync,rename,renameat,renameat2",
            "-o",
        ])
        .arg(&trace)
        .arg(run.get_program())
        .args(run.get_args())
        .env("ROOT", node.path(""))
        .env(
            "PATH",
            run.get_envs()
                .find(|(name, _)| *name == "PATH")
                .unwrap()
                .1
                .unwrap(),
        )
        .output();
    let output = output.expect("strace is installed by ci/setup");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let text = std::fs::read_to_string(trace).unwrap();
    let calls: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("/var/lib/cias"))
        .collect();
    let renames = || {
        calls
            .iter()
            .enumerate()
            .filter(|(_, line)| line.contains("rename"))
    };
    assert!(renames().count() > 10, "{text}");

    for (at, line) in renames() {
        let before = calls[..at].last().copied().unwrap_or_default();
        let after = calls.get(at + 1).copied().unwrap_or_default();
        let temporary = line.split('"').nth(1).unwrap();
        assert!(temporary.ends_with(".cias-new"), "{line}");
        assert!(
            before.contains("fsync") && before.contains(&format!("{temporary}>")),
            "before {line}: {before}"
        );
        assert!(
            after.contains("fsync") && after.contains("/var/lib/cias>"),
            "after {line}: {after}"
        );
    }
}
