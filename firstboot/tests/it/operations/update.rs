//! Stand-in: scripts replace apt, dpkg and systemd. These are the refusals and single steps of
//! `cias update`; the lab's scenario `update` runs all of it with the real programs.

use std::io::Write;
use std::os::unix::net::UnixListener;
use std::process::Stdio;
use std::time::Duration;

use cias_host::runner::HostRunner;
use cias_host::wait::Wait;
use rustix::fs::{FlockOperation, fcntl_lock};
use serde_json::json;

use super::PeerState::{self, Alive, Died};
use super::pve9::{QDEVICE, obey, pve9_master};
use super::{assert_prints, master};
use crate::support::node::Node;

const RECORD: &str = "etc/pve/priv/cias/update.json";

const OWN_MAINTENANCE: &str = "etc/pve/priv/cias/maintenance/a";

/// The other nodes are up to date, and have different versions of QEMU.
const SSH: &str = r#"case $* in
    *10.254.1.2*dpkg-query*) echo 'pve-qemu-kvm 9.2.0-1'; exit ;;
    *dpkg-query*) echo 'pve-qemu-kvm 11.0.0-3'; exit ;;
esac
case $(/bin/dd bs=4096 count=1 status=none) in
    *list-updates*) echo '{"Ok": []}' ;;
    *boot-state*) echo '{"Ok": {"boot_id": "1"}}' ;;
    *running-operation*) echo '{"Ok": null}' ;;
    *plan-evacuation-with*) echo '{"Ok": {"steps": [], "left": []}}' ;;
    *) exit 255 ;;
esac"#;

/// The Master `a`, for which apt has one update.
fn outdated_node(others: &[PeerState], quorum_section: &str) -> Node {
    let node = pve9_master(others, quorum_section);
    node.put("proc/sys/kernel/random/boot_id", "1");
    node.put(
        "simulation",
        "Inst qemu-server [9.0.1] (9.0.2 Proxmox:stable [amd64])\n",
    );
    node.put("installation", "");
    for (program, script) in [
        (
            "apt-get",
            "case $1 in --simulate) /bin/cat $ROOT/simulation ;; --yes) . $ROOT/installation ;; esac",
        ),
        (
            "systemd-run",
            r#"while [ "$1" != -- ]; do shift; done; shift; exec "$@""#,
        ),
        ("setsid", r#"exec /usr/bin/setsid "$@""#),
        ("sh", r#"exec /bin/sh "$@""#),
        ("date", r#"exec /bin/date "$@""#),
        ("dpkg", "true"),
        ("pct", "true"),
        ("ssh", SSH),
    ] {
        node.stub(program, Some(script));
    }
    node
}

#[track_caller]
fn assert_step(node: &Node, step: &str, part: &str) {
    let reply = obey(node, &json!({ "update": step }));
    assert!(reply.contains(part), "{step}: {reply}");
}

#[track_caller]
fn assert_evacuation(node: &Node, part: &str) {
    let options = json!({"consent": "no-guest", "ignores_qemu": false});
    let reply = obey(node, &json!({"update": {"evacuate-with": options}}));
    assert!(reply.contains(part), "{reply}");
}

fn assert_untouched(node: &Node) {
    let calls = node.read("calls");
    assert!(
        !calls.contains("--yes") && !calls.contains("reboot"),
        "{calls}"
    );
    assert!(!node.path(RECORD).exists());
}

#[test]
fn proxmox_ve_3_is_not_updated() {
    assert_prints(&master(&[], ""), "update", 5, &["3.2 gets no updates"]);
}

#[test]
fn a_dry_run_shows_the_plan_and_an_unhealthy_cluster_is_refused() {
    let node = outdated_node(&[Alive, Alive], "");
    let plan = [
        "c is up to date\na goes into maintenance\nb becomes the Master\na installs qemu-server 9.0.2",
        "left to you: only a healthy cluster",
    ];
    assert_prints(&node, "update --dry-run", 0, &plan);
    assert_prints(&node, "update --yes", 5, &["only a healthy cluster"]);
    assert_prints(&node, "update --after-reboot", 5, &["no update waits"]);
    assert_untouched(&node);
    assert!(!node.path(OWN_MAINTENANCE).exists());
}

#[test]
fn wrong_repositories_and_an_administrators_maintenance_stop_it_before_any_change() {
    let node = outdated_node(&[Alive, Alive], "");
    node.put("simulation", "Remv proxmox-ve [9.0.0]\n");
    assert_prints(&node, "update --yes", 5, &["would remove proxmox-ve"]);

    node.put(OWN_MAINTENANCE, "[]");
    assert_prints(&node, "update --yes", 5, &["a is in maintenance"]);
    assert_step(&node, "install", "would remove proxmox-ve");

    std::fs::remove_file(node.path(OWN_MAINTENANCE)).unwrap();
    node.stub("apt-get", Some("echo 'E: 401  Unauthorized' >&2; exit 100"));
    assert_prints(&node, "update --yes", 1, &["401", "proxmox.repository"]);
    assert_untouched(&node);
}

#[test]
fn an_update_does_not_inherit_the_consent_of_an_unfinished_upgrade() {
    let node = outdated_node(&[Alive, Alive], "");
    let record = json!({
        "coordinator": "a", "remaining": ["a"], "stoppable_guests": [101], "replaces_mounts": true, "saved_at": 0
    });
    node.put(RECORD, record.to_string());
    assert_prints(
        &node,
        "update --yes",
        5,
        &["the upgrade of MooseFS is unfinished"],
    );
}

#[test]
fn an_update_does_not_begin_while_ha_is_disarmed() {
    let node = outdated_node(&[Alive, Alive], "");
    node.put("etc/pve/ha/resources.cfg", "vm: 101\n");
    let status = json!({"disarm": {"mode": "freeze", "state": "disarmed"}});
    node.put("etc/pve/ha/manager_status", status.to_string());
    assert_prints(&node, "update --yes", 5, &["crm-command arm-ha"]);
    assert_untouched(&node);
}

#[test]
fn a_node_that_either_majority_needs_is_not_taken_out() {
    for (others, quorum_section, flags_of_b, refusal) in [
        (&[][..], "", "", "no quorum without a"),
        (&[Alive], "", "", "no quorum without a"),
        (&[Alive, Died], "", "", "no quorum without a"),
        (&[Alive], QDEVICE, "NR", "no quorum without a"),
        (
            &[Alive],
            QDEVICE,
            "A,V,NMW",
            "no Master could be elected without a",
        ),
    ] {
        let node = outdated_node(others, quorum_section);
        node.stub(
            "corosync-quorumtool",
            Some(&format!(
                "echo 'Membership information\n1 1 A,V,NMW a (local)\n2 1 {flags_of_b} b'"
            )),
        );
        assert_evacuation(&node, refusal);
        assert!(!node.path(OWN_MAINTENANCE).exists());
    }
}

#[test]
fn a_node_installs_and_reboots_only_in_maintenance() {
    let node = outdated_node(&[Alive, Alive], "");
    assert_step(&node, "install", "no longer in maintenance");
    assert_step(&node, "reboot", "no longer in maintenance");
    assert_untouched(&node);

    node.put(OWN_MAINTENANCE, "[]");
    let hook = cias_host::files::lock_blocking(&node.path("run/cias/hooks.lock")).unwrap();
    assert_step(&node, "reboot", "a hook is running");
    drop(hook);

    node.put("installation", "echo $DEBIAN_FRONTEND >&2; exit 100");
    assert_step(&node, "install", "/var/log/cias/apt.log shows why");
    assert_eq!(node.read("var/log/cias/apt.log"), "noninteractive\n");
    assert_step(&node, "reboot", "Ok");
    assert!(node.read("calls").ends_with("\nsystemctl reboot\n"));
}

#[test]
fn all_nodes_download_at_once() {
    let node = outdated_node(&[Alive, Alive], "");
    // A resumed update is not refused for this cluster's health.
    let record = json!({"coordinator": "b", "remaining": [], "saved_at": 0});
    node.put(RECORD, record.to_string());
    let hold = node.put("hold", "");
    let downloads = node.put("downloads", "");
    let download = "echo >>$ROOT/downloads; while [ -e $ROOT/hold ]; do /bin/sleep 0.1; done";
    node.put("installation", download);
    let ssh = SSH
        .replace("[]}' ;;", r#"[{"name": "x", "new_version": "2"}]}' ;;"#)
        .replace(
            "*) exit 255",
            &format!("*download*) {download} ;;\n*) exit 255"),
        );
    node.stub("ssh", Some(&ssh));

    let mut child = node
        .command(&["update", "--yes", "--quiet"], &[])
        .spawn()
        .unwrap();
    let have_all_begun = Wait::fast(&HostRunner::unrestricted(), Duration::from_mins(1))
        .until(|| Ok(std::fs::read(&downloads)?.len() == 3));
    child.kill().unwrap();
    child.wait().unwrap();
    std::fs::remove_file(hold).unwrap();

    assert!(have_all_begun.unwrap());
    assert!(!node.path(OWN_MAINTENANCE).exists());
}

#[test]
fn apt_runs_to_its_end_when_the_command_is_killed() {
    let node = outdated_node(&[Alive, Alive], "");
    node.put(OWN_MAINTENANCE, "[]");
    let hold = node.put("hold", "");
    node.put(
        "installation",
        "echo begun; while [ -e $ROOT/hold ]; do /bin/sleep 0.1; done; echo ended",
    );
    let logs = |text: &str| {
        Wait::fast(&HostRunner::unrestricted(), Duration::from_mins(1))
            .until(|| Ok(node.read("var/log/cias/apt.log").contains(text)))
            .unwrap()
    };

    let mut child = node
        .command(&["obey"], &[])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(br#"{"update": "install"}"#).unwrap();
    assert!(logs("begun"));
    assert_prints(
        &node,
        "maintenance off",
        6,
        &["a step of another operation"],
    );
    child.kill().unwrap();
    child.wait().unwrap();

    std::fs::remove_file(hold).unwrap();
    assert!(logs("ended"));
}

#[test]
fn a_stopped_update_is_found_resumed_first_and_cancelled_only_while_nobody_runs_it() {
    let node = outdated_node(&[Alive, Alive], "");
    node.put(OWN_MAINTENANCE, "[]");
    let record = json!({"coordinator": "b", "current": "a", "remaining": [], "failure": "why", "saved_at": 0});
    node.put(RECORD, record.to_string());
    assert_prints(
        &node,
        "doctor --patient",
        1,
        &["the update has stopped at a: why"],
    );
    assert_prints(
        &node,
        "update --dry-run",
        0,
        &["unfinished update\nb is up to date"],
    );

    let lock = cias_host::files::lock_blocking(&node.path("run/cias/update.lock")).unwrap();
    assert!(obey(&node, &json!("running-operation")).contains("an update is running on a"));
    assert_prints(&node, "update --cancel", 6, &["an update is running on a"]);
    drop(lock);

    assert_prints(&node, "update --cancel", 0, &["a is in maintenance until"]);
    assert_untouched(&node);
}

#[test]
fn a_damaged_record_names_the_command_that_clears_it() {
    let node = outdated_node(&[Alive, Alive], "");
    node.put(RECORD, "{");
    let advice = ["update.json is damaged", "`cias update --cancel`"];
    assert_prints(&node, "update --dry-run", 1, &advice);

    assert_prints(&node, "update --cancel", 0, &["cancelled"]);
    assert_prints(&node, "update --dry-run", 0, &["b is up to date"]);
}

fn install_qemu(node: &Node, version: &str) {
    let others = node.read("var/lib/dpkg/status");
    let package =
        format!("Package: pve-qemu-kvm\nStatus: install ok installed\nVersion: {version}\n");
    node.put("var/lib/dpkg/status", format!("{package}\n{others}"));
}

fn run_vm(node: &Node, config: &str) {
    let config = format!("virtio0: a_mfs:101/disk.raw\n{config}\n");
    node.put("etc/pve/nodes/a/qemu-server/101.conf", config);
    node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
}

#[test]
fn only_its_own_option_consents_to_shutting_a_guest_down() {
    let node = outdated_node(&[Alive, Alive], "");
    run_vm(&node, "usb0: host=1:2");
    for words in ["update --yes", "maintenance on --force"] {
        assert_prints(&node, words, 5, &["remove usb0", "--stop-guests"]);
    }
    assert_evacuation(&node, "remove usb0");

    let plan = ["guest 101 is SHUT DOWN until the maintenance ends"];
    assert_prints(&node, "update --stop-guests --dry-run", 0, &plan);
    assert!(!node.read("calls").contains("shutdown"));
    assert_untouched(&node);

    // A resumed update keeps the consent, but only for the guests that its plan has named.
    for (id, code) in [(101, 0), (102, 5)] {
        let record = json!({"coordinator": "b", "remaining": ["a"], "stoppable_guests": [id], "saved_at": 0});
        node.put(RECORD, record.to_string());
        assert_prints(&node, "update --dry-run", code, &["remove usb0"]);
    }
}

#[test]
fn the_oldest_qemu_goes_first_and_then_the_node_with_the_most_updates() {
    let node = outdated_node(&[Alive, Alive], "");
    let one_update = r#"{"Ok": [{"name": "x", "new_version": "2"}]}"#;
    node.stub("ssh", Some(&SSH.replace(r#"{"Ok": []}"#, one_update)));
    install_qemu(&node, "11.0.2-1");
    let order = || {
        let (plan, _) = node.assert_exit(0, &["update", "--dry-run"]);
        let lines = plan.lines();
        lines
            .filter_map(|line| line.strip_suffix(" goes into maintenance"))
            .collect::<String>()
    };
    assert_eq!(order(), "cba");

    node.put("simulation", "Inst x (2 P [all])\nInst y (2 P [all])\n");
    assert_eq!(order(), "cab");
}

#[test]
fn no_vm_goes_to_a_qemu_that_is_older_than_its_machine_type() {
    let node = outdated_node(&[Alive, Alive], "");
    install_qemu(&node, "11.1.0-1");
    let plan = "maintenance on --dry-run";
    for (config, code, wanted) in [
        ("machine: pc-i440fx-9.2+pve1", 0, "guest 101 goes to c"),
        (
            "machine: type=pc-q35-10.0,viommu=intel",
            0,
            "guest 101 goes to b",
        ),
        ("machine: q35", 5, "it needs QEMU 11.1, and b has 11.0"),
    ] {
        run_vm(&node, config);
        assert_prints(&node, plan, code, &[wanted]);
    }

    // This VM was started before its node's QEMU was updated.
    let pid_file = node.put("var/run/qemu-server/101.pid", "");
    let monitor = UnixListener::bind(pid_file.with_extension("qmp")).unwrap();
    std::thread::spawn(move || {
        let greeting = json!({"QMP": {"version": {"qemu": {"micro": 2, "minor": 0, "major": 11}}}});
        for client in monitor.incoming() {
            writeln!(client.unwrap(), "{greeting}").unwrap();
        }
    });
    assert_prints(&node, plan, 0, &["guest 101 goes to b"]);

    // This process plays a VM that has migrated here, and holds the lock on its pid file.
    let pid_file = std::fs::File::create(pid_file).unwrap();
    fcntl_lock(&pid_file, FlockOperation::LockExclusive).unwrap();
    let command_line = "kvm\0-machine\0type=pc-q35-9.2+pve0\0";
    node.put(
        &format!("proc/{}/cmdline", std::process::id()),
        command_line,
    );
    assert_prints(&node, plan, 0, &["guest 101 goes to c"]);
}
