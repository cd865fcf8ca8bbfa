//! The maintainer scripts of the package for Proxmox VE 9, run by dash in a temporary root with a
//! stand-in for `systemctl`.

use std::process::Command;

use cias_host::testing::Tree;
use cias_platform::init::{HELD_SERVICES_FILE, units};

const POSTINST: &str = include_str!("../../../overlay/debian/pve9/postinst");
const PRERM: &str = include_str!("../../../overlay/debian/pve9/prerm");
const POSTRM: &str = include_str!("../../../overlay/debian/pve9/postrm");

/// Runs `script` with its paths redirected below `tree`, and returns its calls of `systemctl`.
fn run(tree: &Tree, script: &str, args: &[&str]) -> String {
    let mut inside = format!("systemctl() {{ echo \"$*\"; }}\n{script}");
    for path in [
        "/etc/",
        "/var/",
        "/proc/",
        "/run/",
        "/root/",
        "/proxmox_install_mode",
    ] {
        inside = inside.replace(path, &format!("$ROOT{path}"));
    }

    let mut dash = Command::new("dash");
    dash.args(["-c", &inside, "script"])
        .args(args)
        .env("ROOT", tree.path());
    let output = dash.output().unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn under_installer(kernel_line: &str) -> Tree {
    Tree::from_text(&format!(
        "/var/lib/cias/\n/var/log/\n/proxmox_install_mode = x\n/proc/cmdline = {kernel_line}\n"
    ))
}

fn running_node() -> Tree {
    Tree::from_text(
        "/var/lib/cias/\n/run/systemd/system/\n/proc/cmdline = ro proxmox-cias-auto\n\
         /etc/cias/site.toml = x\n/etc/issue.d/cias.issue = x\n",
    )
}

#[test]
fn only_an_unattended_installation_holds_proxmoxs_units_and_a_removal_releases_them() {
    for (tree, version_before, is_held) in [
        (under_installer("ro proxmox-cias-auto quiet"), "", true),
        (under_installer("ro proxmox-cias-auto"), "0.1.0", false),
        (
            under_installer("ro proxmox-start-auto-installer"),
            "",
            false,
        ),
        (running_node(), "", false),
    ] {
        let calls = run(&tree, POSTINST, &["configure", version_before]);
        assert_eq!(tree.root().exists(HELD_SERVICES_FILE), is_held);
        assert_eq!(
            calls.is_empty(),
            tree.root().exists("/proxmox_install_mode")
        );

        run(&tree, PRERM, &["remove"]);
        assert!(!tree.root().exists(HELD_SERVICES_FILE));
    }
}

#[test]
fn after_an_unattended_installation_pveproxy_starts_without_downloads() {
    let tree = under_installer("ro proxmox-cias-auto");
    run(&tree, POSTINST, &["configure", ""]);
    assert!(tree.root().exists("/var/log/pveam.log"));
}

#[test]
fn an_upgrade_restarts_nothing_and_starts_no_guest_again() {
    let tree = running_node();
    assert_eq!(run(&tree, PRERM, &["upgrade", "9"]), "");
    assert_eq!(run(&tree, POSTRM, &["upgrade", "9"]), "");

    let calls = run(&tree, POSTINST, &["configure", "0.1.0"]);
    assert!(tree.root().exists("/run/cias/guests-started"));
    assert!(tree.root().exists("/run/cias/ha-started"));
    let started = calls.strip_prefix("daemon-reload\n").unwrap();
    assert_eq!(started.lines().count(), 7, "{calls}");
    for call in started.lines() {
        let unit = format!(
            "/{}.service",
            call.strip_prefix("start --no-block ").unwrap()
        );
        assert!(
            units::files().iter().any(|(path, _)| path.ends_with(&unit)),
            "{call}"
        );
    }
}

#[test]
fn a_removal_leaves_the_storage_running_and_only_a_purge_removes_the_site() {
    let tree = running_node();
    let stopped = run(&tree, PRERM, &["remove"]);
    assert!(
        stopped.contains(" cias-agent ") && !stopped.contains("end-services"),
        "{stopped}"
    );

    assert_eq!(run(&tree, POSTRM, &["remove"]), "daemon-reload\n");
    assert!(
        tree.root().exists("/etc/cias/site.toml") && !tree.root().exists("/etc/issue.d/cias.issue")
    );
    run(&tree, POSTRM, &["purge"]);
    assert!(!tree.root().exists("/etc/cias"));
}
