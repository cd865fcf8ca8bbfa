//! High availability, at five times its speed. No transcript shows it.

use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{assert_refused, form_cluster, install, output_of};
use crate::lab::Lab;
use crate::support::{STANDINS_PROGRAM, needs_fuse, wait_until};

/// The reset of a test's node ends its guests, and leaves a mark.
const FAKE_REBOOT: &str = "cd \"$PVE_STANDINS_ROOT\"; kill $(cat var/run/*/*.pid); touch was-reset";

struct Daemon(Child);

impl Daemon {
    fn start(lab: &Lab, node: &str, name: &str) -> Self {
        let mut command = lab.program(node, STANDINS_PROGRAM);
        command
            .arg(name)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Self(command.spawn().unwrap())
    }

    /// Stops the daemon as systemd does.
    fn stop(mut self) {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).unwrap();
        wait_until("the daemon's end", || self.0.try_wait().unwrap().is_some());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The daemons of a cluster's HA, which run until they are stopped or dropped.
struct HaDaemons {
    _watchdogs: [Daemon; 2],
    manager: Daemon,
    _first_lrm: Daemon,
    second_lrm: Daemon,
}

/// Two nodes, of which the first manages and the second has the resource vm:101.
fn cluster_with_resource() -> (Lab, HaDaemons) {
    let lab = install(2);
    for node in ["node1", "node2"] {
        lab.write(node, "etc/pve-standins-speed", "5");
        lab.install_script(node, "usr/sbin/reboot", FAKE_REBOOT);
        lab.must_run(node, "mkdir run");
    }
    let lab = form_cluster(lab);
    let daemons = HaDaemons {
        _watchdogs: ["node1", "node2"].map(|node| Daemon::start(&lab, node, "watchdog-mux")),
        manager: Daemon::start(&lab, "node1", "pve-ha-crm"),
        _first_lrm: Daemon::start(&lab, "node1", "pve-ha-lrm"),
        second_lrm: Daemon::start(&lab, "node2", "pve-ha-lrm"),
    };

    lab.must_run(
        "node2",
        "qm create 101 -virtio0 a_mfs:0.001 && ha-manager add 101 --comment a:b",
    );
    wait_for_service(&lab, "node2, started");
    (lab, daemons)
}

fn wait_for_service(lab: &Lab, node_and_state: &str) {
    wait_for_status(lab, &format!("service vm:101 ({node_and_state})"));
}

fn wait_for_status(lab: &Lab, text: &str) {
    wait_until(text, || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        output_of(lab, "node1", "ha-manager status").contains(text)
    });
}

#[test]
fn a_resource_moves_only_after_its_cut_off_node_was_reset() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    lab.must_run("node2", "touch alone && update-views");

    wait_until("the move", || {
        lab.path("node1", "etc/pve/qemu-server/101.conf").exists()
    });
    assert!(lab.path("node2", "was-reset").exists());
    wait_for_service(&lab, "node1, started");
    assert_eq!(
        output_of(&lab, "node1", "qm status 101"),
        "status: running\n"
    );
    assert!(!lab.path("node1", "was-reset").exists());
}

#[test]
fn the_watchdogs_time_is_not_shortened_for_a_node_that_has_quorum() {
    needs_fuse!();
    let (lab, daemons) = cluster_with_resource();
    let lrm = Pid::from_raw(daemons.second_lrm.0.id().cast_signed());
    kill(lrm, Signal::SIGSTOP).unwrap();

    // A report counts as old after 30 s at any speed. The shortened watchdog has only 12 s here.
    wait_for_status(&lab, "node2 (old timestamp");
    assert!(!lab.path("node2", "was-reset").exists());

    lab.must_run("node2", "touch alone && update-views");
    wait_until("the move", || {
        lab.path("node1", "etc/pve/qemu-server/101.conf").exists()
    });
    assert!(lab.path("node2", "was-reset").exists());
}

#[test]
fn queued_migrations_wait_for_a_worker_which_outlives_its_round() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    lab.write("node2", "etc/pve-standins-migration-seconds", "3");
    lab.must_run(
        "node2",
        "echo 'max_workers: 1' >>etc/pve/datacenter.cfg \
         && qm create 102 -virtio0 a_mfs:0.001 && ha-manager add 102",
    );
    let status = || output_of(&lab, "node1", "ha-manager status");
    wait_until("the start", || status().contains("102 (node2, started)"));

    lab.must_run(
        "node2",
        "ha-manager migrate vm:101 node1 && ha-manager migrate vm:102 node1",
    );

    let is_locked = |id| {
        let file = lab.path("node2", &format!("etc/pve/qemu-server/{id}.conf"));
        std::fs::read_to_string(file).is_ok_and(|text| text.contains("lock: migrate"))
    };
    let mut has_seen_a_lock = false;
    wait_until("both moves", || {
        assert!(!(is_locked(102) && is_locked(101)));
        has_seen_a_lock |= is_locked(101);
        status().matches("(node1, started)").count() == 2
    });
    assert!(has_seen_a_lock);
}

#[test]
fn a_resource_goes_to_its_preferred_node_only_with_failback() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    let rule = r"node-affinity: home\n\tresources vm:101\n\tnodes node2\n";
    lab.must_run("node2", &format!("printf '{rule}' >etc/pve/ha/rules.cfg"));
    lab.must_run(
        "node2",
        "ha-manager set 101 -failback 0 && ha-manager migrate vm:101 node1",
    );
    wait_for_service(&lab, "node1, started");

    lab.must_run("node2", "ha-manager set 101 -failback 1");
    wait_for_service(&lab, "node2, started");
}

#[test]
fn a_resource_leaves_the_node_that_its_rule_avoids() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    let rule = r"node-affinity: away\n\taffinity negative\n\tresources vm:101\n\tnodes node2\n";
    lab.must_run("node2", &format!("printf '{rule}' >etc/pve/ha/rules.cfg"));
    wait_for_service(&lab, "node1, started");
}

#[test]
fn a_disarmed_manager_releases_the_nodes_watchdog_and_drops_requests() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    let run = |line: &str| output_of(&lab, "node2", line);
    let marker = lab.path("node2", "run/watchdog-mux.active");
    let disarm = |mode: &str| {
        wait_until("an armed watchdog", || marker.exists());
        run(&format!("ha-manager crm-command disarm-ha {mode}"));
        let written = format!(r#""disarm":{{"mode":"{mode}","state":"disarmed"}}"#);
        wait_until(&written, || {
            lab.read("node2", "etc/pve/ha/manager_status")
                .contains(&written)
        });
        wait_until("a released watchdog", || !marker.exists());
    };

    disarm("freeze");
    wait_for_service(&lab, "node2, freeze");
    run(
        "ha-manager crm-command node-maintenance enable node2 && qm shutdown 101 && ha-manager crm-command arm-ha",
    );
    wait_for_service(&lab, "node2, started");
    assert!(
        !lab.read("node2", "etc/pve/ha/manager_status")
            .contains("maintenance")
    );
    assert_eq!(run("qm status 101"), "status: running\n");

    disarm("ignore");
    assert_eq!(run("qm stop 101 && qm status 101"), "status: stopped\n");
}

#[test]
fn a_failed_start_is_repeated_as_often_as_the_resource_allows() {
    needs_fuse!();
    let (lab, _daemons) = cluster_with_resource();
    let lose_disk = "mv mnt/mfs/a/images mnt/mfs/a/away && kill $(cat var/run/qemu-server/101.pid)";
    lab.must_run(
        "node2",
        &format!("ha-manager set 101 -max_restart 10 && {lose_disk}"),
    );
    // Ten rounds, which last longer than the four attempts of the default.
    for _ in 0..10 {
        let report = lab.read("node2", "etc/pve/nodes/node2/lrm_status");
        wait_until("a round", || {
            lab.read("node2", "etc/pve/nodes/node2/lrm_status") != report
        });
    }
    assert!(!output_of(&lab, "node1", "ha-manager status").contains("error"));

    lab.must_run("node2", "ha-manager set 101 -max_restart 1");
    wait_for_service(&lab, "node2, error");
}

#[test]
fn commands_ask_the_manager_and_a_stopped_daemon_disarms_the_watchdog() {
    needs_fuse!();
    let (lab, daemons) = cluster_with_resource();
    let run = |line: &str| output_of(&lab, "node2", line);
    assert_eq!(
        lab.read("node2", "etc/pve/ha/resources.cfg"),
        "vm: 101\n\tcomment a%3Ab\n\n"
    );
    assert_refused(&lab, "node2", "ha-manager add vm:101", "already defined");

    run("ha-manager crm-command node-maintenance enable node2");
    wait_for_service(&lab, "node1, started");
    run("ha-manager crm-command node-maintenance disable node2");
    wait_for_service(&lab, "node2, started");

    assert_eq!(run("qm shutdown 101"), "Requesting HA stop for VM 101\n");
    wait_for_service(&lab, "node2, stopped");
    assert_eq!(run("qm start 101"), "Requesting HA start for VM 101\n");
    wait_for_service(&lab, "node2, started");

    let marker = lab.path("node2", "run/watchdog-mux.active");
    assert!(marker.exists());
    daemons.second_lrm.stop();
    wait_for_service(&lab, "node2, freeze");
    assert!(!marker.exists() && !lab.path("node2", "was-reset").exists());
    assert_eq!(
        run("ha-manager remove vm:101 && qm status 101"),
        "status: running\n"
    );
}

#[test]
fn a_removed_resource_stays_off_although_the_managers_last_request_is_to_start_it() {
    needs_fuse!();
    let (lab, daemons) = cluster_with_resource();
    let report = || lab.read("node2", "etc/pve/nodes/node2/lrm_status");
    daemons.manager.stop();
    wait_until("a result", || report().contains("vm:101"));
    lab.must_run("node2", "ha-manager remove vm:101 && qm stop 101");

    // The manager renews its request in each round, until it notices the removal.
    let status = lab.read("node1", "etc/pve/ha/manager_status");
    let renewed = status.replace(r#""uid":""#, r#""uid":"renewed"#);
    lab.write("node1", "etc/pve/ha/manager_status", &renewed);

    wait_until("the next round", || {
        let report = report();
        !report.is_empty() && (report.contains("renewed") || !report.contains("vm:101"))
    });
    assert_eq!(
        output_of(&lab, "node2", "qm status 101"),
        "status: stopped\n"
    );
}
