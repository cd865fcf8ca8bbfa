//! What the cluster does unasked: the options of `init`, and the list of `check`.

use std::path::Path;

use cias_site::schema::SiteKey;
use serde_json::Value;

use super::{HASH, builder, check_changed, init_with, text};
use crate::common::pve9;
use crate::site_questions::Terminal;

/// The names of the actions that `check` with `options` lists as enabled.
fn enabled_actions(dir: &Path, options: &[&str]) -> String {
    let output = builder(dir, &[&["check", "--json", "site.toml"], options].concat());
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();

    let mut names = Vec::new();
    for action in report["automatic_actions"].as_array().unwrap() {
        for key in action["keys"].as_array().unwrap() {
            assert!(SiteKey::find(key.as_str().unwrap()).is_some(), "{key}");
        }
        if action["enabled"] == true {
            names.push(action["action"].as_str().unwrap());
        }
    }
    names.join(" ")
}

#[test]
fn each_option_decides_its_actions() {
    let gateway = "--auto-remove no --gateway-vm appliance --gateway-vm-address 192.0.2.10/24 \
                   --gateway-vm-router 192.0.2.1 --gateway-vm-guest-address 192.0.2.11";
    for (options, wanted) in [
        ("", "power-off restart-guests reset-node freeze-guests"),
        (
            "--auto-restore auto",
            "remove-node power-off restart-guests reset-node restore-guests freeze-guests",
        ),
        (
            "--auto-remove never --auto-restore 5",
            "power-off restart-guests reset-node restore-guests freeze-guests",
        ),
        (
            "--proxmox-version 3.2 --auto-power-off never",
            "remove-node restart-guests reset-node freeze-guests",
        ),
        ("--auto-reset no", "power-off"),
        (
            gateway,
            "power-off restart-guests reset-node freeze-guests restore-gateway",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        assert!(init_with(dir.path(), options).status.success(), "{options}");
        crate::common::live_root(dir.path());
        let enabled = enabled_actions(dir.path(), &["--iso", "in.iso"]);
        assert_eq!(enabled, wanted, "{options}");
    }
}

#[test]
fn the_plan_gives_each_delay_even_if_it_is_the_default_of_another_section() {
    let dir = tempfile::tempdir().unwrap();
    init_with(
        dir.path(),
        "--proxmox-version 3.2 --auto-remove 15 --auto-power-off 30 --auto-restore 7",
    );

    let plan = text(&builder(dir.path(), &["check", "site.toml"]).stdout);
    for wanted in [
        "\nby itself removes a node that is unreachable for 15 min",
        "\nby itself powers off 30 min into a power cut",
        " unreachable for 7 min (guests.restore_minutes)\n",
    ] {
        assert!(plan.contains(wanted), "{wanted} in {plan}");
    }
}

#[test]
fn an_action_is_off_without_the_keys_and_programs_that_it_needs() {
    for (section, line, options, wanted) in [
        (
            "[master]",
            "watchdog = 'off'",
            &[][..],
            "remove-node power-off freeze-guests",
        ),
        (
            "[guests]",
            "takeover = 'leave'",
            &[],
            "remove-node power-off reset-node",
        ),
        ("[guests]", "", &["--without", "moosefs"], "power-off"),
        (
            "[moosefs]",
            "enable = false",
            &["--without", "keepalived"],
            "power-off",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let change = |site: String| site.replace(section, &format!("{section}\n{line}"));
        check_changed(dir.path(), change, &[]);
        assert_eq!(enabled_actions(dir.path(), options), wanted, "{line}");
    }
}

#[test]
fn wrong_and_contradictory_options_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (options, wanted) in [
        ("--auto-remove 0", "--auto-remove: found \"0\""),
        ("--auto-power-off 1441", "from 1 to 1440, or never"),
        ("--auto-reset maybe", "wanted yes or no"),
        ("--auto-restore soon", "wanted auto, minutes"),
        ("--auto-reset no --auto-restore 5", "wanted yes, because"),
        (
            "--auto-remove never --auto-restore auto",
            "wanted minutes, because",
        ),
    ] {
        let output = init_with(dir.path(), options);
        assert_eq!(output.status.code(), Some(3), "{options}");
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
        assert!(!dir.path().join("site.toml").exists());
    }
}

#[test]
fn proxmox_ve_9_removes_nodes_and_powers_off_without_a_ups_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    pve9::iso(dir);
    for (options, wanted, needs_ups) in [
        ("", "power-off restart-guests reset-node", true),
        (
            "--force --iso in.iso",
            "power-off restart-guests reset-node",
            true,
        ),
        (
            "--force --iso in.iso --auto-reset no --auto-power-off 15 --auto-remove 30",
            "remove-node power-off",
            false,
        ),
    ] {
        assert!(init_with(dir, options).status.success(), "{options}");
        assert_eq!(enabled_actions(dir, &["--iso", "in.iso"]), wanted);
        let plan = text(&builder(dir, &["check", "--iso", "in.iso", "site.toml"]).stdout);
        assert_eq!(
            plan.contains("only if a UPS reports it"),
            needs_ups,
            "{plan}"
        );
    }

    let output = init_with(dir, "--force --iso in.iso --auto-restore 5");
    assert!(text(&output.stderr).contains("wanted never: on Proxmox VE 9"));
}

#[test]
fn the_questions_for_proxmox_ve_9_name_the_price_of_its_ha() {
    let dir = tempfile::tempdir().unwrap();
    pve9::iso(dir.path());
    let command = format!(
        "init --iso in.iso --mail a@example.com --password-hash '{HASH}' --domain example.com \
         --gateway 192.0.2.1/24 --system-disk first --timezone UTC --keyboard de"
    );
    let mut terminal = Terminal::of(dir.path(), &command);
    terminal.take_defaults(4);
    terminal.answer("any of them? yes or no [no]: ", "yes\r");
    terminal.take_defaults(8);
    for prompt in ["view [", "[never]: ", "[ups]: ", "[yes]: "] {
        terminal.answer(prompt, "\r");
    }
    terminal.answer("(yes/no) ", "yes\r");

    let seen = terminal.end();
    assert!(
        seen.contains("resets every node") && !seen.contains("3.2") && seen.contains("code 0\n"),
        "{seen}"
    );
}

#[test]
fn a_site_formats_once_and_one_that_wipes_at_every_boot_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    init_with(dir.path(), "--proxmox-version 3.2");
    let file = dir.path().join("site.toml");
    let written = std::fs::read_to_string(&file).unwrap();
    let default = "\n# first_setup_only = true\n";
    let always = "\nfirst_setup_only = false\n";

    for (key, wipe, when, warns) in [
        (default, "all", "at a server's first setup", false),
        (always, "blank", "at every boot", false),
        (always, "foreign", "at every boot", true),
    ] {
        let site = written.replace(default, &format!("{key}wipe = {wipe:?}\n"));
        std::fs::write(&file, site).unwrap();
        let output = builder(dir.path(), &["check", "site.toml"]);
        assert!(text(&output.stdout).contains(when), "{output:?}");
        let has_warned = text(&output.stderr).contains("disks.wipe: every boot erases");
        assert_eq!(has_warned, warns, "{output:?}");
    }
}
