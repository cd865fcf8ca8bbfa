//! `cias hook` with real scripts.

use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::PeerState::Alive;
use super::{assert_prints, master};
use crate::support::node::Node;

const CLUSTER_RUNS: &str = "etc/pve/priv/cias/hooks.json";
const JOURNAL: &str = "var/lib/cias/hooks.json";
const PER_NODE: &str = "once_per = 'node'";
const PER_CLUSTER: &str = "once_per = 'cluster'";

/// The Master `a` beside a node `b`. Each hook is given as its name, its other keys and its script,
/// which first adds the name to the file `ran`.
fn master_with_hooks(hooks: &[(&str, &str, &str)]) -> Node {
    let node = master(&[Alive], "");
    node.stub("sync", Some("true"));
    set_setup(&node, "done");

    let mut tables = Vec::new();
    node.put("etc/cias/given/data", "payload\n");
    for (name, keys, script) in hooks {
        tables.push(format!(
            "[[hook]]\nname = '{name}'\nscript = 'given/{name}'\n{keys}\n"
        ));
        let text = format!("#!/bin/sh\necho $CIAS_HOOK >>$ROOT/ran\n{script}\n");
        node.put(&format!("etc/cias/given/{name}"), text);
    }
    node.site(&tables.concat());

    // As `build` leaves it: only the site file has the scripts.
    let built = cias_site::load(&node.path("etc/cias/site.toml")).unwrap();
    node.write_site_text(&built.text);
    std::fs::remove_dir_all(node.path("etc/cias/given")).unwrap();
    node
}

fn set_setup(node: &Node, progress: &str) {
    let mut journal = node.read_json("var/lib/cias/journal.json");
    journal["stages"] = json!([{"name": "provision", "progress": progress, "steps": []}]);
    node.put("var/lib/cias/journal.json", journal.to_string());
}

/// Whether the process that the script has named in the file `pid` is alive.
fn is_child_alive(node: &Node) -> bool {
    let pid: u32 = node.read("pid").trim().parse().unwrap();
    std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_hook_runs_once_after_the_setup_with_its_files_and_facts() {
    let script = "cat given/data\necho $CIAS_ATTEMPT $CIAS_NODE $CIAS_IS_MASTER $CIAS_LAN $CIAS_NODE_ADDRESSES >&2";
    let node = master_with_hooks(&[("one", "once_per = 'node'\nfiles = ['given/data']", script)]);
    set_setup(&node, "waiting");
    assert_prints(&node, "hook run", 6, &["setup is not done"]);
    set_setup(&node, "done");

    assert_prints(&node, "hook run", 0, &["hook one is done"]);
    assert_prints(&node, "hook run", 0, &["no hook is due"]);
    assert_prints(
        &node,
        "hook list",
        0,
        &["one on a is done", "one on b is waiting"],
    );
    assert_eq!(node.read("ran"), "one\n");

    assert_prints(&node, "hook run two", 3, &["no hook named \"two\""]);
    assert_prints(&node, "hook run one", 0, &[]);
    for (log, attempt) in [("one.log.1", 1), ("one.log", 2)] {
        assert_eq!(
            node.read(&format!("var/log/cias-hooks/{log}")),
            format!("payload\n{attempt} a 1 10.0.0.0/8 10.254.0.1 10.254.1.1\n")
        );
    }
    for file in [
        "var/log/cias-hooks/one.log",
        "var/lib/cias/hooks/one/given/data",
    ] {
        assert_eq!(
            node.path(file).metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}

#[test]
fn a_failure_holds_up_no_other_hook_and_is_a_finding_until_a_repeat_succeeds() {
    let node = master_with_hooks(&[
        ("bad", PER_NODE, "test $CIAS_ATTEMPT = 2 || exit 7"),
        ("next", PER_NODE, ""),
    ]);
    node.stub("date", Some("/bin/date \"$@\""));
    for program in ["stat", "rmdir"] {
        node.stub(program, Some("true"));
    }
    let doctor = || String::from_utf8(node.cias(&["doctor", "--patient"], &[]).stdout).unwrap();

    assert_prints(&node, "hook run", 1, &["hook bad has failed (exit code 7)"]);
    assert_prints(&node, "hook run", 0, &["no hook is due"]);
    assert_eq!(node.read("ran"), "bad\nnext\n");
    let findings = doctor();
    assert!(findings.contains("cias hook run bad"), "{findings}");

    assert_prints(&node, "hook run bad", 0, &[]);
    assert!(!doctor().contains("hook"));
}

#[test]
fn the_clusters_hook_waits_for_its_nodes_and_either_record_prevents_a_second_run() {
    let node = master_with_hooks(&[("all", "once_per = 'cluster'\nnodes = 2", "")]);
    assert_prints(&node, "hook run", 0, &["no hook is due"]);
    assert_prints(&node, "hook list", 0, &["1 of 2 nodes are ready"]);
    node.put("etc/pve/nodes/b/cias-hooks.json", "{}");
    assert_prints(&node, "hook run", 0, &["hook all is done"]);

    // An older copy of /etc/pve lacks the first, and the next Master the second.
    for record in [CLUSTER_RUNS, JOURNAL] {
        std::fs::remove_file(node.path(record)).unwrap();
        assert_prints(&node, "hook run", 0, &["no hook is due"]);
    }
    node.put(CLUSTER_RUNS, "");
    assert_prints(&node, "hook run", 1, &[CLUSTER_RUNS]);
    assert_eq!(node.read("ran"), "all\n");
}

#[test]
fn a_run_of_the_former_master_can_be_repeated_only_after_its_deadline() {
    let node = master_with_hooks(&[("all", PER_CLUSTER, "")]);
    for (deadline, state, code) in [(u32::MAX, "is running", 6), (1, "was interrupted", 0)] {
        let run = json!({"node": "b", "attempt": 1, "started_at": 0, "deadline": deadline});
        node.put(CLUSTER_RUNS, json!({ "all": run }).to_string());
        assert_prints(&node, "hook run", 0, &["no hook is due"]);
        assert_prints(&node, "hook list", 0, &[state]);
        assert_prints(&node, "hook run all", code, &[]);
    }
    assert_eq!(node.read("ran"), "all\n");
    assert_eq!(node.read_json(CLUSTER_RUNS)["all"]["attempt"], 2);
}

#[test]
fn a_hook_that_a_power_cut_has_interrupted_is_reported_and_not_repeated() {
    for scope in [PER_NODE, PER_CLUSTER] {
        let node = master_with_hooks(&[("cut", scope, "kill -9 $PPID"), ("next", PER_NODE, "")]);
        assert_eq!(node.cias(&["hook", "run"], &[]).status.code(), None);

        assert_prints(&node, "hook run", 0, &["hook next is done"]);
        assert_prints(&node, "hook list", 0, &["cut on a was interrupted"]);
        assert_eq!(node.read("ran"), "cut\nnext\n");
    }
}

#[test]
fn after_a_kill_at_any_point_a_hook_runs_at_most_once_and_is_not_called_done_in_vain() {
    for scope in [PER_NODE, PER_CLUSTER] {
        let new_node = || master_with_hooks(&[("one", scope, "")]);
        let uninterrupted = new_node();
        let list = uninterrupted.path("points");
        let listing = [("CIAS_FAILPOINT_LIST", list.to_str().unwrap())];
        assert!(
            uninterrupted
                .cias(&["hook", "run"], &listing)
                .status
                .success()
        );
        let points = uninterrupted.read("points");

        let kill_at = |number: u32, name: &str| {
            let node = new_node();
            let point = format!("#{number}");
            let cut = node.cias(&["hook", "run"], &[("CIAS_FAILPOINT", &point)]);
            assert_eq!(cut.status.code(), None, "{name}: {cut:?}");
            // pmxcfs drops the lock of a dead process after two minutes.
            let _ = std::fs::remove_dir(node.path("etc/pve/priv/lock/cias-hooks"));

            assert_prints(&node, "hook run", 0, &[]);
            let (states, _) = node.assert_exit(0, &["hook", "list"]);
            let is_done = states.contains("one on a is done");
            // A cluster's run that its node has not recorded counts as running until its deadline.
            let is_in_doubt = ["was interrupted", "is running"]
                .iter()
                .any(|state| states.contains(&format!("one on a {state}")));
            match node.read("ran").as_str() {
                "" => assert!(is_in_doubt, "{name}: {states}"),
                "one\n" => assert!(is_done || is_in_doubt, "{name}: {states}"),
                ran => panic!("{name}: {ran}"),
            }
        };

        let is_record =
            |name: &str| name.starts_with("write ") && name.ends_with("hooks.json after");
        assert!(points.lines().any(is_record), "{points}");
        // In parallel, because a cluster's hook first waits for the other nodes' disks.
        std::thread::scope(|threads| {
            for (number, name) in (1..).zip(points.lines()).filter(|it| is_record(it.1)) {
                threads.spawn(move || kill_at(number, name));
            }
        });
    }
}

const SLOW_SCRIPT: &str = "echo begun; sleep 200 & echo $! >$ROOT/pid; wait";

#[test]
fn a_running_hook_excludes_another_and_ends_with_its_command() {
    let node = master_with_hooks(&[("slow", PER_NODE, SLOW_SCRIPT)]);
    let mut command = node.command(&["hook", "run"], &[]);
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    wait_until(|| !node.read("pid").is_empty());
    assert_prints(&node, "hook run slow", 6, &["a hook is running"]);

    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    wait_until(|| !is_child_alive(&node));
    assert_prints(&node, "hook list", 0, &["slow on a was interrupted"]);
}

#[test]
fn the_time_limit_ends_a_script_with_its_children_and_keeps_its_log() {
    let node = master_with_hooks(&[("slow", "once_per = 'node'\nminutes = 1", SLOW_SCRIPT)]);
    assert_prints(&node, "hook run", 1, &["(it did not end within 60 s"]);
    wait_until(|| !is_child_alive(&node));
    assert_eq!(node.read("var/log/cias-hooks/slow.log"), "begun\n");
}
