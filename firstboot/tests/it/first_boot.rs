//! The first boot of a node in a directory.

use crate::support::node::Node;

const PINNED_FOUNDER: &str = "[role]\nfounder = { mac = \"52:54:00:00:00:02\" }\n";

#[test]
fn the_founder_is_configured_and_a_second_boot_changes_nothing() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let (_, stderr) = node.assert_exit(0, &["run"]);
    assert!(
        stderr.contains("cias: step 1 of 10: write /etc/udev/rules.d/70-persistent-net.rules"),
        "{stderr}"
    );
    assert_eq!(node.read("etc/hostname"), "pve-rack-a-0-1\n");
    assert_eq!(node.read("proc/sys/kernel/hostname"), "pve-rack-a-0-1\n");
    assert!(
        node.read("etc/network/interfaces")
            .contains("slaves eth0 eth1\n")
    );
    assert!(
        node.read("etc/postfix/main.cf")
            .starts_with("myhostname=pve-rack-a-0-1.example.com\n")
    );
    assert!(!node.path("etc/network/interfaces.new").exists());
    assert!(node.path("etc/rc2.d/S20pve-cluster").is_symlink());
    assert!(!node.path("var/lib/cias/held").exists());
    assert!(
        node.read("etc/issue")
            .contains("web interface: https://10.254.0.1:8006/")
    );

    let calls = node.read("calls");
    let released: Vec<_> = calls
        .lines()
        .filter(|line| line.starts_with("update-rc.d"))
        .collect();
    assert_eq!(
        released,
        [
            "update-rc.d pve-cluster enable",
            "update-rc.d pveproxy enable"
        ]
    );

    let before = node.snapshot();
    node.assert_exit(0, &["run"]);
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    assert_eq!(node.snapshot(), before);
}

#[test]
fn manual_edits_survive_when_the_identity_is_written_and_rewritten() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let add = |path: &str, line: &str| {
        let text = node.read(path) + line;
        std::fs::write(node.path(path), text).unwrap();
    };
    let interfaces = "etc/network/interfaces";
    add("etc/hosts", "10.1.1.1 nas # upstairs\n");
    add("etc/resolv.conf", "options timeout:1\n");
    add(interfaces, "auto eth9\n");
    node.assert_exit(0, &["run"]);
    assert!(
        node.read(&format!("{interfaces}.before"))
            .ends_with("auto eth9\n")
    );

    add("etc/hosts", "10.1.1.2 nas-2\n");
    add("etc/resolv.conf", "nameserver 10.1.1.53\n");
    add("etc/postfix/main.cf", "biff = no\n");
    add(interfaces, "auto vmbr1\n");
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    for (path, line) in [
        ("etc/hosts", "10.1.1.1 nas # upstairs"),
        ("etc/hosts", "10.1.1.2 nas-2"),
        (
            "etc/hosts",
            "10.254.0.1 pve-rack-a-0-1.example.com pve-rack-a-0-1 pvelocalhost",
        ),
        ("etc/resolv.conf", "options timeout:1"),
        ("etc/resolv.conf", "nameserver 10.1.1.53"),
        ("etc/postfix/main.cf", "biff = no"),
        ("etc/network/interfaces.last", "auto vmbr1"),
    ] {
        assert!(
            node.read(path).lines().any(|found| found == line),
            "{path}: {}",
            node.read(path)
        );
    }
    assert!(!node.read(interfaces).contains("vmbr1"));

    let before = node.snapshot();
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    assert_eq!(node.snapshot(), before);
}

#[test]
fn plan_names_what_run_does_and_changes_nothing() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let before = node.snapshot();
    let (plan, _) = node.assert_exit(0, &["plan"]);
    assert_eq!(node.snapshot(), before);
    assert!(
        plan.starts_with("founder: pve-rack-a-0-1.example.com, 10.254.0.1\nidentity\n"),
        "{plan}"
    );

    node.assert_exit(0, &["run"]);
    let log = node.read("var/log/cias/firstboot.log");
    let planned: Vec<_> = plan
        .lines()
        .filter_map(|line| line.strip_prefix("    - "))
        .collect();
    let done: Vec<_> = log
        .lines()
        .filter_map(|line| line.split_once(" to do: "))
        .map(|(_, todo)| todo)
        .collect();
    assert_eq!(planned, done);
    assert!(planned.len() >= 10, "{plan}");
}

#[test]
fn a_server_that_may_not_become_founder_names_each_reason_while_it_waits() {
    let node = Node::new("fresh-node", "");
    let ineligibility = |node: &Node| {
        let (_, stderr) = node.assert_exit(6, &["run"]);
        stderr
            .split_once("this server may not create a cluster by election: ")
            .map(|(_, why)| why.to_owned())
    };
    assert_eq!(ineligibility(&node), None);

    std::fs::write(node.path("proc/meminfo"), "MemTotal: 2048000 kB\n").unwrap();
    let cpuinfo = node
        .read("proc/cpuinfo")
        .replace(" vmx", "")
        .replace(" svm", "");
    std::fs::write(node.path("proc/cpuinfo"), cpuinfo).unwrap();
    assert_eq!(ineligibility(&node), None);

    node.site("[role]\nallow_small_master = false\n");
    let found = ineligibility(&node).unwrap();
    assert!(
        found.contains("shows neither VT nor AMD-V") && found.contains("the memory is 1.9 GiB"),
        "{found}"
    );

    node.site("[role]\npriority = 0\n");
    let found = ineligibility(&node).unwrap();
    assert!(
        found.starts_with("its priority in /etc/cias/site.toml is 0, wanted 1 to 100"),
        "{found}"
    );

    node.site("[role]\npriority = 7\n");
    assert_eq!(
        ineligibility(&node),
        None,
        "the site file counts before the hardware"
    );
}

#[test]
fn a_server_that_is_not_pinned_waits_and_holds_the_services_back() {
    let node = Node::new("fresh-node", "");
    for _ in 0..2 {
        let (_, stderr) = node.assert_exit(6, &["run"]);
        assert!(
            stderr.contains("error: /etc/cias/site.toml pins no founder (role.founder)"),
            "{stderr}"
        );
    }

    node.assert_exit(6, &["run", "--stage", "provision"]);
    assert!(node.path("etc/rc2.d/K02pve-cluster").is_symlink());
    assert_eq!(node.read("etc/hostname"), "proxmox\n");
    assert!(
        node.read("etc/network/interfaces")
            .contains("iface vmbr0 inet manual\n")
    );

    let status: serde_json::Value = node.json(&["status"]);
    assert_eq!(
        (&status["state"], &status["role"]),
        (&"waiting".into(), &"waiting".into())
    );

    node.site(PINNED_FOUNDER);
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read("etc/hostname"), "pve-rack-a-0-1\n");
    let status: serde_json::Value = node.json(&["status"]);
    assert_eq!(
        (&status["state"], &status["role"]),
        (&"done".into(), &"founder".into())
    );
}

#[test]
fn a_configured_node_does_not_change_its_address() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    node.assert_exit(0, &["run", "--stage", "identity"]);
    node.site(&format!(
        "{PINNED_FOUNDER}[network]\nfounder = \"10.254.0.9\"\n"
    ));
    let (_, stderr) = node.assert_exit(5, &["run", "--stage", "identity", "--again"]);
    assert!(
        stderr.contains("settled as pve-rack-a-0-1.example.com with 10.254.0.1"),
        "{stderr}"
    );
    assert!(
        node.read("etc/network/interfaces")
            .contains("address 10.254.0.1\n")
    );
}

#[test]
fn a_failed_step_is_named_on_the_console_and_resumed() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    std::fs::remove_file(node.path("etc/hostname")).unwrap();
    std::fs::create_dir(node.path("etc/hostname")).unwrap();
    let (_, stderr) = node.assert_exit(1, &["run"]);
    assert!(
        stderr.contains("step 3 of 10: write /etc/hostname"),
        "{stderr}"
    );
    assert!(
        node.read("etc/issue")
            .contains("\n  reason: step 3 of 10: write /etc/hostname: ")
    );
    assert!(
        node.assert_exit(0, &["status"])
            .0
            .contains("failed at step 3 of 10 of identity")
    );

    std::fs::remove_dir(node.path("etc/hostname")).unwrap();
    let (_, stderr) = node.assert_exit(0, &["run"]);
    assert!(
        stderr.contains("identity: resumed at step 3 of 10 after a failure"),
        "{stderr}"
    );
}

#[test]
fn bad_input_and_usage_have_their_exit_codes() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    node.assert_exit(2, &["run", "--stage", "nonsense"]);
    std::fs::remove_file(node.path("etc/cias/site.toml")).unwrap();
    let (_, stderr) = node.assert_exit(3, &["run"]);
    assert!(
        stderr.contains("/etc/cias/site.toml is missing"),
        "{stderr}"
    );
    assert!(
        node.read("etc/issue")
            .contains("reason: /etc/cias/site.toml is missing")
    );
}

#[test]
fn small_hardware_is_a_warning_only_if_the_site_refuses_it() {
    for (key, warns) in [
        ("", false),
        ("allow_small_master = false", true),
        ("allow_small_master = false\npriority = 50", false),
    ] {
        let node = Node::new(
            "fresh-node",
            &PINNED_FOUNDER.replace("[role]", &format!("[role]\n{key}")),
        );
        std::fs::write(node.path("proc/meminfo"), "MemTotal: 2048000 kB\n").unwrap();
        let (plan, _) = node.assert_exit(0, &["plan"]);
        assert_eq!(plan.contains("below the hardware minimum"), warns, "{plan}");
    }
}

#[test]
fn a_settled_node_no_longer_asks_for_its_identity() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    node.assert_exit(6, &["run", "--stage", "provision"]);
    node.assert_exit(0, &["run", "--stage", "identity"]);

    let status: serde_json::Value = node.json(&["status"]);
    assert_eq!(status["stage"], "provision");
    assert!(status["error"].is_null(), "{status}");
}

#[test]
fn facts_are_json_and_name_what_a_master_would_lack() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let facts: serde_json::Value = node.json(&["facts"]);
    assert_eq!(facts["nics"][1]["mac"], "52:54:00:00:00:02");
    assert_eq!(facts["nics"][1]["driver"], "virtio_net");
    assert_eq!(facts["serial"], "LAB-0001");

    let shortfalls = |node: &Node| {
        let facts: serde_json::Value = node.json(&["facts"]);
        serde_json::from_value::<Vec<String>>(facts["below_minimum"].clone()).unwrap()
    };
    assert!(
        !shortfalls(&node)
            .iter()
            .any(|shortfall| shortfall.contains("memory")),
        "{:?}",
        shortfalls(&node)
    );

    std::fs::write(node.path("proc/meminfo"), "MemTotal: 2048000 kB\n").unwrap();
    let shortfall = "the memory is 1.9 GiB, wanted 7.5 GiB as the kernel counts 8 GB";
    assert!(
        shortfalls(&node).iter().any(|found| found == shortfall),
        "{:?}",
        shortfalls(&node)
    );

    let (text, _) = node.assert_exit(0, &["facts"]);
    assert!(
        text.contains(&format!("\nbelow the minimum of a Master: {shortfall}\n")),
        "{text}"
    );
}

#[test]
fn firmware_strings_cannot_forge_lines() {
    let node = Node::new("fresh-node", "");
    let forged = "LAB\nwhat to do: call 0900\u{1b}[2J";
    std::fs::write(node.path("sys/class/dmi/id/product_serial"), forged).unwrap();
    std::fs::write(
        node.path("sys/class/dmi/id/sys_vendor"),
        format!("Müller & Söhne {forged}"),
    )
    .unwrap();
    let (facts, _) = node.assert_exit(0, &["facts"]);
    assert!(
        facts.contains(" Müller & Söhne LAB\\nwhat to do: call 0900\\u{1b}[2J "),
        "{facts}"
    );

    node.site("[role]\nfounder = { serial = \"OTHER\" }\n");
    let (_, printed) = node.assert_exit(6, &["run"]);
    assert!(printed.contains("LAB\\nwhat to do: call 0900"), "{printed}");

    let (status, _) = node.assert_exit(0, &["status"]);
    for text in [
        facts,
        printed,
        status,
        node.read("etc/issue"),
        node.read("var/log/cias/firstboot.log"),
    ] {
        assert!(
            !text.contains("\nwhat to do: call") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}

#[test]
fn a_site_file_that_is_missing_or_a_pipe_is_an_error_and_does_not_hang() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let site = node.path("etc/cias/site.toml");
    std::fs::remove_file(&site).unwrap();
    let (_, stderr) = node.assert_exit(3, &["run"]);
    assert!(
        stderr.contains("/etc/cias/site.toml is missing"),
        "{stderr}"
    );
    nix::unistd::mkfifo(&site, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    let (_, stderr) = node.assert_exit(3, &["run"]);
    assert!(stderr.contains("is a pipe"), "{stderr}");
}
