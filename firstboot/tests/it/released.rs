//! Today's program reads what nodes of the first release wrote, and what those of the last one
//! sent and printed. See the fixtures' INDEX.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use cias_host::needs_root;
use cias_site::HardwareId;
use cias_state::agent::{self, AgentStateFile};

use crate::support::installer::{
    GIB, PARTITION, assert_refused, installer, prepare_boot_partition,
};
use crate::support::loop_devices::put_table;
use crate::support::node::Node;
use crate::support::released;

/// The servers of the fixtures: their ids in the ledger, and the MAC addresses these derive from.
pub const FOUNDER: (&str, [&str; 2]) = (
    "06d8330fb58db47ee7bd9a1951848f45",
    ["52:54:00:00:01:01", "52:54:00:00:01:65"],
);
pub const NODE: (&str, [&str; 2]) = (
    "d7ae8fdceaff755f4b98e57d20d091ea",
    ["52:54:00:00:01:02", "52:54:00:00:01:66"],
);

/// A node as the first release left it.
pub fn node_from_release(name: &str) -> Node {
    let node = Node::new("fresh-node", "");
    let dir = released::of_first_release("");
    for path in fs::read_to_string(dir.join(format!("{name}.removed")))
        .unwrap()
        .lines()
    {
        fs::remove_file(node.path(path)).unwrap();
    }

    copy_tree(&dir.join("clusters/test-kit").join(name), &node.path(""));
    // Git does not store these modes.
    for path in ["etc/cias/site.toml", "var/lib/cias/agent.json"] {
        fs::set_permissions(node.path(path), Permissions::from_mode(0o600)).unwrap();
    }

    node.stub("sendmail", Some("/bin/cat > $ROOT/mails"));
    // The files of Proxmox's programs come from today's stand-ins, which are more complete.
    let mut create_cluster = Command::new("/bin/sh");
    create_cluster.args(["-ec", "service pve-cluster start; pvecm create DLLL-CIAS"]);
    let cias = node.command(&[], &[]);
    create_cluster.env_clear().envs(
        cias.get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    assert!(create_cluster.status().unwrap().success());
    node
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_symlink() {
            symlink(fs::read_link(from).unwrap(), to).unwrap();
        } else if from.is_dir() {
            copy_tree(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

#[test]
fn a_node_of_the_release_keeps_its_name_its_address_and_its_role() {
    for (name, role, host, address) in [
        ("founder", "founder", "pve-rack-a-0-1", "10.254.0.1"),
        ("node", "node", "pve-rack-a-1-1", "10.254.1.1"),
    ] {
        let node = node_from_release(name);
        let assert_identity = |when: &str| {
            let status = node.json(&["status"]);
            let found =
                ["role", "name", "address", "state"].map(|key| status[key].as_str().unwrap());
            assert_eq!(found, [role, host, address, "done"], "{when}");
        };
        assert_identity("before today's program did anything");

        let plan = node.json(&["plan"]);
        assert_eq!(
            (&plan["role"], &plan["address"]),
            (&role.into(), &address.into())
        );
        assert_eq!(plan["stages"][0]["settled"], true, "{plan:#}");

        let network = node.read("etc/network/interfaces");
        node.assert_exit(0, &["run"]);
        assert_identity("after a run of today's program");
        assert_eq!(node.read("etc/hostname"), format!("{host}\n"));
        assert_eq!(
            node.read("etc/network/interfaces"),
            network,
            "a settled node's network is left alone"
        );
    }
}

#[test]
fn the_agent_of_a_node_of_the_release_remembers_what_was_decided() {
    for (name, machine, wanted) in [
        ("founder", FOUNDER, agent::BootstrapDecision::Elected),
        (
            "node",
            NODE,
            agent::BootstrapDecision::Offered {
                address: [10, 254, 1, 1].into(),
                name: "pve-rack-a-1-1".into(),
                master: [10, 254, 0, 1].into(),
            },
        ),
    ] {
        let node = node_from_release(name);
        let hardware = HardwareId {
            macs: machine.1.map(str::to_owned).to_vec(),
            serial: None,
        };
        match agent::read(&node.root(), &hardware).unwrap() {
            AgentStateFile::Valid(saved) => {
                assert_eq!(saved.decision(Some("another boot")), Some(wanted), "{name}");
            }
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn the_ledger_of_the_release_keeps_each_servers_name_and_address() {
    let founder = node_from_release("founder");
    for when in ["before", "after"] {
        let list = founder.json(&["enrol", "list"]);
        let machines = list["machines"].as_array().unwrap();
        let entries: Vec<_> = machines
            .iter()
            .map(|machine| {
                ["id", "name", "address", "place", "serial"]
                    .map(|key| machine[key].as_str().unwrap())
            })
            .collect();
        assert_eq!(
            entries,
            [
                [FOUNDER.0, "pve-rack-a-0-1", "10.254.0.1", "member", "LAB-1"],
                [NODE.0, "pve-rack-a-1-1", "10.254.1.1", "offered", "LAB-2"],
            ],
            "{when} a run"
        );
        founder.assert_exit(0, &["run"]);
    }
}

#[test]
fn a_server_that_the_release_installed_is_not_installed_again() {
    needs_root!();
    let marker = released::of_first_release("installed/boot/cias-installed-f207957991d5a642");
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    prepare_boot_partition(&machine, "eda", |dir| {
        fs::copy(&marker, dir.join(marker.file_name().unwrap())).unwrap();
    });
    assert_refused(
        &machine,
        "the finished installation of the build f207957991d5a642 of the site \"DLLL-CIAS\"",
    );
}

#[test]
fn each_json_field_that_the_release_printed_is_still_there() {
    let founder = node_from_release("founder");
    founder.stub("sendmail", Some(crate::notify::ACCEPTING_SENDMAIL));
    let bundle = founder.path("bundle.tar.gz");
    for (name, args) in [
        ("enrol-list", &["enrol", "list", "--json"][..]),
        ("facts", &["facts", "--json"]),
        ("notify-test", &["notify", "test", "--json"]),
        ("plan", &["plan", "--json"]),
        (
            "simulate",
            &["simulate", "--runs", "1", "--small", "--json"],
        ),
        ("status", &["status", "--json"]),
        (
            "support",
            &["support", "--json", "--out", bundle.to_str().unwrap()],
        ),
    ] {
        released::has_all_fields(name, &founder.assert_exit(0, args).0);
    }
}

#[test]
fn every_link_that_the_release_made_in_the_management_directory_is_still_made() {
    let node = Node::new(
        "fresh-node",
        "[role]\nfounder = { mac = \"52:54:00:00:00:02\" }\n",
    );
    let program = "/usr/sbin/cias-firstboot";
    let links = [
        ("dlll_cias-setup.sh", program),
        ("keepalived_to_master.sh", program),
        ("dlll_cias-switch_to_master.sh", program),
        ("dlll_cias-swtich_to_master.sh", program),
        ("keepalived.conf", "/etc/keepalived/keepalived.conf"),
        ("keepalived-manual.conf", "/etc/cias/keepalived-manual.conf"),
    ];

    // A link is made only if its target exists.
    for (_, target) in links {
        node.put(target.trim_start_matches('/'), "x");
    }

    node.assert_exit(0, &["run"]);
    for (name, target) in links {
        let found = fs::read_link(node.path("data/cias").join(name)).unwrap_or_default();
        assert_eq!(found, Path::new(target), "/data/cias/{name}");
    }
    assert!(
        node.read("data/cias/cias-network.conf")
            .contains("\nFOUNDER=\"10.254.0.1\"\n")
    );
    assert!(
        node.read("data/cias/pve_master_vmid.conf")
            .starts_with("# The guests of the cluster")
    );
}
