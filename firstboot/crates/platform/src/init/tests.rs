use cias_host::runner::{Output, Runner};
use cias_host::testing::Tree;

use super::*;
use crate::programs::Pve9Fake;

/// A node of Proxmox VE 9 with these enabled units, and a disabled keepalived.
fn node(enabled: &[&str]) -> Tree {
    let mut text = "/var/lib/cias/\n/usr/lib/systemd/system/keepalived.service = x\n".to_owned();
    for name in ["pve-cluster"].iter().chain(enabled) {
        let unit = format!("/usr/lib/systemd/system/{name}.service");
        let link = format!("/etc/systemd/system/multi-user.target.wants/{name}.service");
        text.extend([&unit, " = x\n", &link, " -> ", &unit, "\n"]);
    }
    Tree::from_text(&text)
}

#[test]
fn a_unit_is_enabled_by_a_link_unless_it_is_masked() {
    let tree = node(&["chrony"]);
    let root = tree.root();
    let mask = root.path("/etc/systemd/system/chrony.service");
    std::os::unix::fs::symlink("/dev/null", mask).unwrap();

    for (service, wanted) in [
        ("pve-cluster", (true, false)),
        ("keepalived", (false, true)),
        ("chrony", (false, true)),
        ("cman", (false, false)),
    ] {
        let found = (is_enabled(&root, service), is_disabled(&root, service));
        assert_eq!(found, wanted, "{service}");
    }
}

#[test]
fn only_force_starts_a_disabled_unit_and_earlier_failures_do_not_count() {
    let tree = node(&[]);
    let fake = Pve9Fake::default().fails("systemctl reset-failed", 1, "not loaded");
    let system = fake.on(tree.root());

    for action in [ServiceAction::Start, ServiceAction::Restart] {
        assert_eq!(control(&system, "keepalived", action).unwrap(), None);
    }
    assert_eq!(
        force(&system, "keepalived", ServiceAction::Start).unwrap(),
        ""
    );
    assert_eq!(
        fake.lines(),
        [
            "systemctl try-restart keepalived",
            "systemctl reset-failed keepalived",
            "systemctl start keepalived"
        ]
    );
}

#[test]
fn nothing_waits_for_the_start_of_the_guests_and_they_are_not_controlled_by_hand() {
    let tree = node(&["pve-guests", "pvescheduler"]);
    let fake = Pve9Fake::default();
    let system = fake.on(tree.root());
    control(&system, "pve-guests", ServiceAction::Start).unwrap();
    control(&system, "pvescheduler", ServiceAction::Start).unwrap();
    control(&system, "pve-guests", ServiceAction::Stop).unwrap();

    let mut lines = fake.lines();
    lines.retain(|line| !line.contains("reset-failed"));
    assert!(lines[0].ends_with("=oneshot --property=Wants=pve-guests.service -- true"));
    assert_eq!(lines[1], "systemctl start pvescheduler --no-block");
    assert!(lines[2].contains("--property=Conflicts=pve-guests.service"));
}

#[test]
fn the_hold_under_systemd_is_the_file_that_the_drop_ins_name() {
    let tree = node(&["pveproxy"]);
    let root = tree.root();
    let fake = Pve9Fake::default();
    let held = || held_proxmox_services(&root).collect::<Vec<_>>();

    hold_proxmox_services(&fake.on(tree.root())).unwrap();
    assert_eq!(held(), ["pve-cluster", "pveproxy"]);
    assert!(!starts_at_boot(&root, "pve-cluster"));
    release_proxmox_services(&fake.on(tree.root())).unwrap();
    assert!(held().is_empty() && starts_at_boot(&root, "pve-cluster"));
    assert_eq!(fake.lines(), [""; 0]);

    let condition = format!("\nConditionPathExists=!{HELD_SERVICES_FILE}\n");
    for service in systemd::PROXMOX_SERVICES {
        let drop_in = format!("/{service}.service.d/");
        let holds =
            |(path, text): &(String, &str)| path.contains(&drop_in) && text.contains(&condition);
        assert!(units::files().iter().any(holds), "{service}");
    }
}

#[test]
fn a_detached_daemon_gets_a_scope_only_under_systemd() {
    let command = || Command::new("mfsmaster").args(["-c", "/etc/mfs/a b", "start"]);
    let old = Tree::from_text("/etc/\n");
    assert_eq!(
        detached(&old.root(), "mfsmaster", command()).line(),
        command().line()
    );

    let fake = Pve9Fake::default();
    fake.run(&detached(&node(&[]).root(), "mfsmaster", command()))
        .unwrap();
    let line = &fake.lines()[0];
    assert!(line.starts_with("systemd-run --scope "), "{line}");
    assert!(
        line.ends_with(&format!(" -- {}", command().line())),
        "{line}"
    );
}

#[test]
fn only_failed_services_that_matter_and_are_safe_to_start_are_listed() {
    let fake = Pve9Fake::default().answers("systemctl list-units", |_| Output {
        stdout: "cias-agent.service loaded failed failed CIAS agent\n\
 corosync.service loaded failed failed Corosync Cluster Engine\n\
 fstrim.service loaded failed failed Discard unused blocks\n\
 pveproxy.service loaded failed failed PVE API Proxy Server\n"
            .into(),
        ..Output::default()
    });
    let tree = node(&[]);
    let failed = of(&tree.root()).failed_services(&fake.on(tree.root()));
    assert_eq!(failed.unwrap(), ["cias-agent", "pveproxy"]);
}

/// The words of all lines `key=...` of our unit `name`.
fn setting(name: &str, key: &str) -> Vec<&'static str> {
    let (_, text) = units::OUR_UNITS.iter().find(|unit| unit.0 == name).unwrap();
    text.lines()
        .filter_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        .flat_map(str::split_whitespace)
        .collect()
}

#[test]
fn no_unit_of_ours_waits_for_quorum_and_the_daemons_always_come_back() {
    for (name, _) in units::OUR_UNITS {
        let after = setting(name, "After");
        assert_eq!(
            after.contains(&"network.target"),
            after.contains(&"networking.service"),
            "{name}"
        );
        for waits in [
            "pve-guests.service",
            "pvescheduler.service",
            "multi-user.target",
        ] {
            assert!(!after.contains(&waits), "{name}");
        }
    }
    for daemon in [
        "agent",
        "elector",
        "failover",
        "status-collector",
        "status-page",
    ] {
        let name = format!("cias-{daemon}.service");
        assert_eq!(setting(&name, "Restart"), ["always"], "{name}");
        assert_eq!(setting(&name, "StartLimitIntervalSec"), ["0"], "{name}");
    }

    // It starts other units, so none of them may be waiting for it.
    assert_eq!(setting("cias-provision.service", "Type"), ["exec"]);
    let notice = setting("cias-shutdown-notice.service", "ExecStop");
    assert_eq!(notice.last(), Some(&systemd::SHUTDOWN_MARKER));
}
