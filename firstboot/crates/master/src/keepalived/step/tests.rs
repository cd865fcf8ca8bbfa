//! The step on a fake node, whose keepalived is only a PID in a file.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cias_cluster::voting::view;
use cias_host::testing::Tree;
use cias_platform::capabilities;
use cias_platform::programs::Fake;
use cias_site::testing::{example_site, example_with};
use cias_state::role::ELECTOR_VIEW_FILE;
use cias_state::testing;

use super::super::service::PID_FILE;
use super::super::suspension::tests::view_of_master_with;
use super::*;

const PRIORITY_50: &str = "[role]\npriority = 50\n";

/// A node on which the package was just installed: keepalived starts at boot and has no
/// configuration.
fn installed() -> Tree {
    Tree::from_text(
        "/usr/sbin/keepalived = x\n/etc/init.d/keepalived = x\n/etc/rc2.d/S20keepalived -> ../init.d/keepalived\n/run/\n\
         /sys/class/net/vmbr0/\n",
    )
}

fn set_running(root: &Sysroot, is_running: bool) {
    if is_running {
        fs::create_dir_all(root.path("/proc/77")).unwrap();
        fs::write(root.path("/proc/77/stat"), "77 (keepalived) S 1").unwrap();
        fs::write(root.path(PID_FILE), "77\n").unwrap();
    } else {
        let _ = fs::remove_file(root.path(PID_FILE));
    }
}

fn move_link(root: &Sysroot, from: &str, to: &str) {
    let _ = fs::rename(
        root.path(&format!("/etc/rc2.d/{from}")),
        root.path(&format!("/etc/rc2.d/{to}")),
    );
}

/// Fakes of the programs that the step runs.
fn fake_programs(tree: &Tree) -> Fake {
    let with = |effect: fn(&Sysroot)| {
        let root = tree.root();
        move || effect(&root)
    };
    Fake::default()
        .fails("ethtool", 71, "no")
        .does(
            "service keepalived start",
            with(|root| set_running(root, true)),
        )
        .does(
            "service keepalived stop",
            with(|root| set_running(root, false)),
        )
        .does(
            "update-rc.d keepalived disable",
            with(|root| move_link(root, "S20keepalived", "K80keepalived")),
        )
        .does(
            "update-rc.d keepalived enable",
            with(|root| move_link(root, "K80keepalived", "S20keepalived")),
        )
}

/// Runs the step as the engine does, and returns the commands.
fn run(tree: &Tree, more: &str, fake: &Fake) -> Result<Vec<String>> {
    let site = example_with(more);
    testing::run_step_to_completion(
        &ConfigureKeepalived::new(&Node::example(site)),
        &fake.on(tree.root()),
    )?;
    Ok(fake.lines())
}

fn commands_run(tree: &Tree, more: &str) -> Vec<String> {
    run(tree, more, &fake_programs(tree)).unwrap()
}

fn config_text(tree: &Tree) -> String {
    tree.root().read_text(KEEPALIVED_CONF).unwrap()
}

#[test]
fn without_keepalived_there_is_a_warning_and_no_action() {
    let tree = Tree::from_text("");
    let fake = fake_programs(&tree);
    assert_eq!(run(&tree, PRIORITY_50, &fake).unwrap(), [""; 0]);
    let site = example_site();
    let system = fake.on(tree.root());
    let found = ConfigureKeepalived::new(&Node::example(site))
        .check(&system)
        .unwrap();
    assert!(
        found.warnings[0].contains("install the package keepalived"),
        "{found:?}"
    );
}

#[test]
fn keepalived_is_configured_once_and_reloaded_when_the_site_changes() {
    let tree = installed();
    assert_eq!(
        commands_run(&tree, PRIORITY_50),
        ["service keepalived start"]
    );
    assert!(
        files::has_content(
            &tree.root().path(KEEPALIVED_CONF),
            config_text(&tree),
            0o600
        ) && config_text(&tree).contains("priority 50\n")
    );
    assert_eq!(commands_run(&tree, PRIORITY_50), [""; 0]);
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 60\n"),
        ["service keepalived reload"]
    );

    // A file with the same meaning is left alone.
    let same = config_text(&tree).replace("    priority", "  priority ");
    files::write(&tree.root().path(KEEPALIVED_CONF), &same, 0o600).unwrap();
    assert_eq!(commands_run(&tree, "[role]\npriority = 60\n"), [""; 0]);

    // A file that others can read is replaced.
    files::write(&tree.root().path(KEEPALIVED_CONF), same, 0o644).unwrap();
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 60\n"),
        ["service keepalived reload"]
    );

    // A keepalived that has stopped is started.
    set_running(&tree.root(), false);
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 60\n"),
        ["service keepalived start"]
    );
}

#[test]
fn a_file_that_cannot_be_read_is_not_written_over() {
    let tree = installed();
    fs::create_dir_all(tree.root().path(KEEPALIVED_CONF)).unwrap();
    let error = run(&tree, PRIORITY_50, &fake_programs(&tree)).unwrap_err();
    assert!(format!("{error:#}").contains("reading "), "{error:#}");
}

#[test]
fn a_servers_own_priority_overrides_the_one_for_all_servers() {
    let tree = installed();
    let root = tree.root();
    files::create_dir(&root.path("/etc/cias"), 0o700).unwrap();
    files::write(&root.path("/etc/cias/priority"), "80\n", 0o644).unwrap();

    commands_run(&tree, PRIORITY_50);

    let config = root.read_text(KEEPALIVED_CONF).unwrap();
    assert!(config.contains("priority 80\n"), "{config}");

    files::write(&root.path("/etc/cias/priority"), "high\n", 0o644).unwrap();
    commands_run(&tree, PRIORITY_50);
    assert_ne!(root.read_text(KEEPALIVED_CONF).unwrap(), config);
}

#[test]
fn with_priority_0_it_neither_runs_nor_starts_at_boot_and_comes_back_with_another() {
    let tree = installed();
    commands_run(&tree, PRIORITY_50);
    let none = "[role]\npriority = 0\n";
    assert_eq!(
        commands_run(&tree, none),
        ["service keepalived stop", "update-rc.d keepalived disable"]
    );
    assert!(!tree.root().exists(KEEPALIVED_CONF));
    assert_eq!(commands_run(&tree, none), [""; 0]);
    assert_eq!(
        commands_run(&tree, PRIORITY_50),
        ["update-rc.d keepalived enable", "service keepalived start"]
    );
}

#[test]
fn with_priority_0_the_administrators_own_keepalived_runs_on() {
    let tree = installed();
    commands_run(&tree, PRIORITY_50);
    fs::write(tree.root().path(KEEPALIVED_CONF), "vrrp_instance X {\n}\n").unwrap();
    assert_eq!(commands_run(&tree, "[role]\npriority = 0\n"), [""; 0]);
}

#[test]
fn a_foreign_configuration_is_kept_as_a_backup() {
    let tree = installed();
    set_running(&tree.root(), true);
    fs::create_dir_all(tree.root().path("/etc/keepalived")).unwrap();
    fs::write(tree.root().path(KEEPALIVED_CONF), "vrrp_instance X {\n}\n").unwrap();
    assert_eq!(
        commands_run(&tree, PRIORITY_50),
        ["service keepalived stop", "service keepalived start"]
    );
    assert_eq!(
        tree.root().read_text(FOREIGN_CONF_BACKUP).unwrap(),
        "vrrp_instance X {\n}\n"
    );
}

#[test]
fn an_interrupted_reload_is_repeated() {
    let tree = installed();
    commands_run(&tree, PRIORITY_50);
    run(
        &tree,
        "[role]\npriority = 60\n",
        &fake_programs(&tree).cut_at(0),
    )
    .unwrap_err();
    assert!(config_text(&tree).contains("priority 60\n"));
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 60\n"),
        ["service keepalived reload"]
    );
    assert_eq!(commands_run(&tree, "[role]\npriority = 60\n"), [""; 0]);
}

#[test]
fn wherever_the_power_goes_the_next_boot_ends_the_same() {
    for (more, count) in [(PRIORITY_50, 1), ("[role]\npriority = 0\n", 2)] {
        for cut_point in 0..2 * count {
            let tree = installed();
            set_running(&tree.root(), more != PRIORITY_50);
            let cut = run(&tree, more, &fake_programs(&tree).cut_at(cut_point));
            assert!(cut.is_err(), "{cut_point}");
            // The boot starts what is enabled, and empties `/run`.
            set_running(&tree.root(), tree.root().exists("/etc/rc2.d/S20keepalived"));
            let _ = fs::remove_file(tree.root().path(RELOAD_MARKER));
            commands_run(&tree, more);
            assert_eq!(
                keepalived_state(&tree.root()) == KeepalivedState::Running,
                more == PRIORITY_50,
                "{cut_point}"
            );
        }
    }
}

#[test]
fn a_failed_start_reports_the_scripts_output() {
    let tree = installed();
    let fake = Fake::default()
        .fails("ethtool", 71, "no")
        .fails("service", 1, "no such interface");
    let error = run(&tree, PRIORITY_50, &fake).unwrap_err();
    let message = format!("{error:#}");
    assert!(
        message.contains("does not run 15 s after") && message.contains("no such interface"),
        "{message}"
    );
    assert!(!message.contains("abcd1234"));
}

#[test]
fn the_configuration_of_a_manual_switch_lies_ready_where_the_node_takes_part() {
    let tree = installed();
    run(&tree, PRIORITY_50, &fake_programs(&tree)).unwrap();
    let text = tree.root().read_text(MANUAL_SWITCH_CONF).unwrap();
    let mode = tree.root().path(MANUAL_SWITCH_CONF);
    assert!(
        text.contains("priority 254") && files::has_content(&mode, &text, 0o600),
        "{text}"
    );
    let none = installed();
    run(&none, "[role]\npriority = 0\n", &fake_programs(&none)).unwrap();
    assert!(!none.root().exists(MANUAL_SWITCH_CONF));
}

#[test]
fn the_secrets_directory_is_restricted_to_root_on_older_nodes_too() {
    let mode = |tree: &Tree| {
        fs::metadata(tree.root().path(SECRETS_DIR))
            .unwrap()
            .permissions()
            .mode()
            & 0o7777
    };
    for (what, tree, more) in [
        ("without the directory", installed(), PRIORITY_50),
        (
            "without keepalived",
            Tree::from_text("/etc/cias/\n"),
            PRIORITY_50,
        ),
        ("with priority 0", installed(), "[role]\npriority = 0\n"),
        ("with keepalived", installed(), PRIORITY_50),
    ] {
        if what != "without the directory" {
            files::create_dir(&tree.root().path(SECRETS_DIR), 0o755).unwrap();
        }
        run(&tree, more, &fake_programs(&tree)).unwrap();
        assert_eq!(mode(&tree), 0o700, "{what}");
    }
}

#[test]
fn keepalived_is_neither_started_nor_reloaded_without_the_bridge() {
    let tree = installed();
    let port = tree.root().path("/sys/class/net/vmbr0");
    let warnings = |tree: &Tree| {
        let site = example_with(PRIORITY_50);
        let fake = fake_programs(tree);
        let system = fake.on(tree.root());
        ConfigureKeepalived::new(&Node::example(site))
            .check(&system)
            .unwrap()
            .warnings
    };
    fs::remove_dir(&port).unwrap();
    assert_eq!(commands_run(&tree, PRIORITY_50), [""; 0]);
    assert!(
        config_text(&tree).contains("priority 50\n"),
        "its configuration is ready"
    );
    assert!(
        warnings(&tree)[0].contains("found no interface vmbr0"),
        "{:?}",
        warnings(&tree)
    );

    fs::create_dir(&port).unwrap();
    assert_eq!(
        commands_run(&tree, PRIORITY_50),
        ["service keepalived start"]
    );
    assert_eq!(warnings(&tree), [""; 0]);

    fs::remove_dir(&port).unwrap();
    assert_eq!(commands_run(&tree, "[role]\npriority = 60\n"), [""; 0]);
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 0\n")[0],
        "service keepalived stop",
        "it may end"
    );

    fs::create_dir(&port).unwrap();
    commands_run(&tree, PRIORITY_50);
    fs::remove_dir(&port).unwrap();
    commands_run(&tree, "[role]\npriority = 60\n");
    fs::create_dir(&port).unwrap();
    assert_eq!(
        commands_run(&tree, "[role]\npriority = 60\n"),
        ["service keepalived reload"]
    );
}

#[test]
fn an_edited_configuration_is_copied_and_a_foreign_one_is_not_removed() {
    let tree = installed();
    let root = tree.root();
    commands_run(&tree, PRIORITY_50);
    let edited = config_text(&tree).replace("priority 50", "priority 70");
    fs::write(root.path(KEEPALIVED_CONF), &edited).unwrap();

    commands_run(&tree, PRIORITY_50);
    assert_eq!(
        root.read_text(&format!("{KEEPALIVED_CONF}.last")).unwrap(),
        edited
    );

    fs::write(root.path(KEEPALIVED_CONF), "foreign").unwrap();
    remove_own_config(&root).unwrap();
    assert_eq!(config_text(&tree), "foreign");
}

#[test]
fn files_with_an_earlier_releases_comment_are_neither_rewritten_nor_reloaded() {
    const HEADER: &str = "! Written by cias from /etc/cias/site.toml, and anew by `cias run`.";
    let tree = installed();
    commands_run(&tree, PRIORITY_50);
    for file in [KEEPALIVED_CONF, MANUAL_SWITCH_CONF] {
        let path = tree.root().path(file);
        let text = fs::read_to_string(&path).unwrap();
        let earlier = format!("{HEADER}\n{}", text.split_once('\n').unwrap().1);
        fs::write(&path, &earlier).unwrap();

        assert_eq!(commands_run(&tree, PRIORITY_50), [""; 0], "{file}");
        assert_eq!(fs::read_to_string(&path).unwrap(), earlier);
    }
}

#[test]
fn on_proxmox_ve_9_only_keepalived_sees_a_raised_priority() {
    let tree = installed();
    let root = tree.root();
    cias_platform::testing::mark_as_pve9(&root);
    let fake = fake_programs(&tree);
    let wanted_config = |priority: u8| {
        let site = example_with(&format!("[role]\npriority = {priority}\n"));
        ConfigureKeepalived::new(&Node::example(site))
            .wanted_config(&fake.on(tree.root()))
            .unwrap()
    };
    let check = |priority: u8, written: u8| {
        let text = wanted_config(priority).unwrap();
        assert!(text.contains(&format!(" priority {written}\n")), "{text}");
        conf::configured_priority(&text, capabilities::of(&root).keepalived_priority_offset)
    };

    assert_eq!(wanted_config(0), None);
    for (priority, written) in [(1, 151), (50, 200), (100, 250)] {
        assert_eq!(check(priority, written), priority);
    }

    files::create_dir(&root.path(runtime::RUN_DIR), 0o755).unwrap();
    files::write(&root.path(SUCCESSION_MARKER), "", 0o644).unwrap();
    assert_eq!(
        check(100, 254),
        cias_platform::keepalived::MANUAL_SWITCH_PRIORITY
    );
}

#[test]
fn keepalived_is_left_to_the_failover_manager_while_the_master_has_another_router_id() {
    let tree = installed();
    let root = tree.root();
    commands_run(&tree, PRIORITY_50);
    let old_config = config_text(&tree);
    let hear_master_with = |config: &str| {
        view::publish(&root, ELECTOR_VIEW_FILE, &view_of_master_with(config)).unwrap();
    };
    let starts_keepalived = || {
        let commands = commands_run(&tree, PRIORITY_50);
        commands.contains(&"service keepalived start".to_owned())
    };
    set_running(&root, false);

    hear_master_with(&old_config.replace("virtual_router_id ", "virtual_router_id 1"));
    assert!(!starts_keepalived());
    assert!(root.exists(RESTART_MARKER));

    hear_master_with(&old_config);
    assert!(!starts_keepalived());

    // The administrator has stopped it.
    fs::remove_file(root.path(RESTART_MARKER)).unwrap();
    assert!(starts_keepalived());
}
