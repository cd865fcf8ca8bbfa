//! A node takes the cluster's site file. The lab's scenario `one-site-file` tests that with a real
//! join and real disks.
//!
//! Stand-in: a node in a directory, whose `ssh` runs the command on a Master's files below
//! `master/`.

use std::fs;

use cias_cluster::ledger_store;
use cias_cluster::site_file::pending_network;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_site::former_defaults::KEEPING_LINE;
use cias_site::{NodeIdentity, Site, installed};

use crate::released::node_from_release;
use crate::support::node::Node;

const MASTER: &str = "pve-rack-a-0-1";
const MISSED_MARKER: &str = "etc/pve/nodes/pve-rack-a-1-1/cias-missed-site-file";
const NO_POWER_OFF: &str = "[power]\nminutes = 0\n";
const UPGRADE_MARKER: &str = "etc/cias/site.toml.from-0.5.0";
const INTERFACES: &str = "etc/network/interfaces";
const BRIDGE_FLAGS: &str = "sys/class/net/vmbr0/flags";
const DISKS_WAIT: &str = "the data disks are left alone";

const SSH_TO_MASTER: &str = r#"for question; do :; done
export PATH=/usr/bin:/bin
echo Welcome
sh -c "$(printf %s "$question" | sed "s, /\(var\|etc\)/, $ROOT/master/\1/,g")""#;

/// A member with `own` in its site file, whose Master has `cluster` instead.
fn member(own: &str, cluster: &str) -> Node {
    let node = node_from_release("node");
    let common = node.read("etc/cias/site.toml");
    node.put("master/etc/cias/site.toml", format!("{common}{cluster}"));
    node.site(own);
    node.stub("ssh", Some(SSH_TO_MASTER));

    node.set_cluster(1, &[(MASTER, 1)]);
    let entry = LedgerEntry {
        machine: MachineId([1; 16]),
        state: LedgerState::Member,
        identity: NodeIdentity {
            address: [10, 254, 0, 1].into(),
            name: MASTER.into(),
            fqdn: MASTER.into(),
        },
        serial: None,
    };
    ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();
    node
}

/// The same node just before the end of its join.
fn newcomer(own: &str, cluster: &str) -> Node {
    let node = member(own, cluster);
    fs::remove_file(node.path("var/lib/cias/member-of")).unwrap();
    node
}

/// Runs `cias run`, and returns the node's site and status.
fn run(node: &Node) -> (Site, String) {
    node.assert_exit(0, &["run"]);
    let status = node.assert_exit(0, &["status"]).0;
    (installed::load(&node.root()).unwrap(), status)
}

#[test]
fn a_newcomer_takes_the_clusters_file_once_and_logs_no_secret() {
    let node = newcomer("# from the media\n", NO_POWER_OFF);
    let (site, status) = run(&node);
    assert_eq!(site.power.minutes, 0);
    assert!(!status.contains("site file"), "{status}");

    let before = node.read("etc/cias/site.toml.before");
    assert!(before.contains("# from the media") && before.matches("BEGIN").count() == 1);
    let log = node.read("var/log/cias/firstboot.log");
    assert!(log.contains("changes power.minutes") && !log.contains(&site.secrets.key));

    node.site("[power]\nminutes = 40\n");
    assert_eq!(run(&node).0.power.minutes, 40, "an edit by hand stays");
}

#[test]
fn a_newcomer_keeps_what_cannot_change_and_what_spares_its_disks() {
    let node = newcomer(
        "[disks]\nenable = false\nmatch = ['ST*']\n[moosefs]\nenable = false\n[network.ports]\nexcept = ['bnx2']\n",
        &format!("[disks]\nwipe = 'all'\n{NO_POWER_OFF}"),
    );
    let (site, status) = run(&node);
    assert_eq!(site.power.minutes, 0, "{status}");
    assert!(!site.disks.enable && !site.moosefs.enable);
    assert_eq!(site.disks.wipe, "blank");
    assert_eq!(site.disks.models, ["ST*"]);
    assert!(node.read("etc/cias/site.toml").contains("bnx2"));
}

#[test]
fn a_newcomer_whose_entry_differs_from_the_clusters_takes_no_file_and_formats_nothing() {
    let serial = node_from_release("node").read("sys/class/dmi/id/product_serial");
    let serial = serial.trim();
    let entry = |keys: &str| {
        format!(
            "[disks]\nmatch = ['type=ssd']\n[[networks]]\nname = 'a'\nvlan = 5\nsubnet = '172.16.0.0/16'\n\
             [[nodes.machine]]\nserial = '{serial}'\naddress = '10.254.1.1'\n{keys}\n"
        )
    };
    let (ssd, hdd) = ("disks.match = ['type=ssd']", "disks.match = ['type=hdd']");
    let address = "other_addresses = ['172.16.9.9']";
    for (own, cluster, is_taken) in [
        (ssd, ssd, true),
        ("", "", true),
        ("", hdd, false),
        (ssd, hdd, false),
        (ssd, "", false),
        (address, "", false),
        ("", address, false),
    ] {
        let node = newcomer(&entry(own), &(entry(cluster) + NO_POWER_OFF));
        let (site, status) = run(&node);
        assert_eq!(site.power.minutes == 0, is_taken, "{own}: {status}");
        for part in [DISKS_WAIT, "than its install media did"] {
            assert_eq!(status.contains(part), !is_taken, "{own}: {status}");
        }
    }
}

#[test]
fn without_the_file_a_first_boot_ends_and_only_the_disks_wait() {
    let node = newcomer("", NO_POWER_OFF);
    node.stub("ssh", None);
    let (_, status) = run(&node);
    assert!(
        status.contains("Connection refused") && status.contains(DISKS_WAIT),
        "{status}"
    );

    node.stub("ssh", Some(SSH_TO_MASTER));
    let (site, status) = run(&node);
    assert!(
        site.power.minutes == 0 && !status.contains(DISKS_WAIT),
        "{status}"
    );
}

#[test]
fn a_file_of_a_newer_release_or_of_a_node_that_is_behind_is_not_taken() {
    for (more, file, reason) in [
        ("of_tomorrow = 1\n", "unrelated", "may need the version"),
        ("", "master/var/lib/cias/site-file-unconfirmed", "asking"),
        (
            "",
            "etc/pve/nodes/pve-rack-a-0-1/cias-missed-site-file",
            "no node that has it",
        ),
    ] {
        let node = newcomer("", &format!("{NO_POWER_OFF}{more}"));
        node.put(file, "");
        let (site, status) = run(&node);
        assert_ne!(site.power.minutes, 0);
        assert!(
            status.contains(reason) && status.contains(DISKS_WAIT),
            "{status}"
        );
    }
}

#[test]
fn a_member_takes_the_file_only_if_it_has_missed_site_apply() {
    let node = member("", NO_POWER_OFF);
    assert_ne!(run(&node).0.power.minutes, 0);

    node.put(MISSED_MARKER, "");
    let plan = node.assert_exit(0, &["plan"]).0;
    let position = |text| plan.find(text).unwrap_or_else(|| panic!("{plan}"));
    assert!(position("changes power.minutes") < position("bring up the data disks"));

    assert_eq!(run(&node).0.power.minutes, 0);
    assert!(!node.path(MISSED_MARKER).exists());
}

/// A member whose network is up, and that has taken a file with `cluster` in it.
fn running_member(cluster: &str) -> Node {
    let node = member("", cluster);
    node.put(BRIDGE_FLAGS, "0x1003");
    node.put(MISSED_MARKER, "");
    run(&node);
    node
}

fn reboot_reason(node: &Node) -> String {
    let reason = pending_network::reboot_reason(&node.root());
    reason.unwrap().unwrap_or_default()
}

/// Returns the interfaces with which the node comes up.
fn boot(node: &Node) -> String {
    fs::remove_file(node.path(BRIDGE_FLAGS)).unwrap();
    node.assert_exit(0, &["run", "--stage", "identity"]);
    node.put(BRIDGE_FLAGS, "0x1003");
    node.read(INTERFACES)
}

fn take_back(node: &Node) {
    let original = node.read("etc/cias/site.toml.before");
    node.put("master/etc/cias/site.toml", original);
    node.put(MISSED_MARKER, "");
    run(node);
}

#[test]
fn a_new_name_server_counts_at_once_and_new_interfaces_at_the_next_boot() {
    let node =
        running_member("[network]\ndns = ['10.0.0.53']\nmtu = 9000\nports.only = ['eth1']\n");
    assert_eq!(
        node.read("etc/resolv.conf"),
        "search example.com\nnameserver 10.0.0.53\n"
    );

    // The web interface writes a header of its own.
    let edited = format!("# network interface settings\n{}", node.read(INTERFACES))
        + "\nauto vmbr7\niface vmbr7 inet manual\n";
    node.put(INTERFACES, &edited);
    run(&node);
    assert!(node.read(INTERFACES) == edited && !edited.contains("9000"));
    let reason = reboot_reason(&node);
    assert!(reason.contains("network.mtu, network.ports"), "{reason}");

    let booted = boot(&node);
    for part in ["slaves eth1\n", "bond0 mtu 9000", "iface vmbr7"] {
        assert!(booted.contains(part), "no {part} in {booted}");
    }
    assert_eq!(reboot_reason(&node), "");
    assert_eq!(node.read("etc/network/interfaces.last"), edited);
}

#[test]
fn a_bridge_that_the_administrator_has_made_meanwhile_survives_the_boot() {
    let node = running_member("[[networks]]\nname = 'a'\nvlan = 5\ncarries = ['guests']\n");
    let edited =
        node.read(INTERFACES) + "auto vmbr5\niface vmbr5 inet manual\n\tbridge_ports none\n";
    node.put(INTERFACES, &edited);
    assert_eq!(boot(&node), edited);
    assert!(reboot_reason(&node).contains("networks.a"));
    assert!(
        node.read("var/log/cias/firstboot.log")
            .contains("a vmbr5 of your own")
    );
}

#[test]
fn no_boot_takes_the_lan_all_of_its_nics() {
    let node = running_member("[network]\nports.only = ['eth1']\n");
    let working = boot(&node);
    for nic in ["eth0", "eth9"] {
        let site = node.read("master/etc/cias/site.toml");
        let (start, _) = site.rsplit_once("ports.only").unwrap();
        node.put(
            "master/etc/cias/site.toml",
            format!("{start}ports.only = ['{nic}']\n"),
        );
        node.put(MISSED_MARKER, "");
        run(&node);
        assert!(node.read("etc/cias/site.toml").contains(nic));
        assert_eq!(boot(&node), working);
        assert!(reboot_reason(&node).contains("network.ports"));
    }
    let log = node.read("var/log/cias/firstboot.log");
    assert!(log.contains("none of its NICs (eth1)"), "{log}");
}

#[test]
fn a_change_that_is_taken_back_before_the_reboot_needs_none() {
    let node = member("", "[network]\nports.only = ['eth0']\n");
    let nic = |name: &str, state| {
        let mac = node.read(&format!("sys/class/net/{name}/address"));
        serde_json::json!({"name": name, "mac": mac.trim(), "state": state})
    };
    let probed = serde_json::json!({"nics": [nic("eth0", "other-network"), nic("eth1", "lan")]});
    node.put("var/lib/cias/nics.json", probed.to_string());
    node.put(BRIDGE_FLAGS, "0x1003");
    node.put(MISSED_MARKER, "");
    run(&node);
    assert_ne!(reboot_reason(&node), "");

    take_back(&node);
    assert_eq!(reboot_reason(&node), "");
    assert_eq!(node.read_json("var/lib/cias/nics.json"), probed);
}

#[test]
fn a_change_is_also_taken_back_after_the_identity_was_written_again() {
    let node = running_member("[network]\nmtu = 9000\n");
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    assert!(node.read(INTERFACES).contains("9000"));
    take_back(&node);
    assert!(!boot(&node).contains("9000"));
}

/// What the Master has published as the version of its program.
fn set_masters_version(node: &Node, version: &str) {
    let status = format!(r#"{{"version":"{version}","role":"Master","at":1}}"#);
    let path = cias_platform::pmxcfs::cias::node_status(MASTER);
    node.put(path.trim_start_matches('/'), status);
}

#[test]
fn an_upgraded_node_takes_the_harmless_defaults_once_all_nodes_are_upgraded() {
    let node = member("[watch]\nminutes = 45\n", "");
    node.put(UPGRADE_MARKER, "");
    set_masters_version(&node, "0.5.0");
    let (site, _) = run(&node);
    assert!(!site.power.ups_only && !site.disks.first_setup_only && !site.moosefs.is_closed());
    assert!(!node.path("etc/cias/site.toml.before").exists());

    set_masters_version(&node, "0.6.0");
    let plan = node.assert_exit(0, &["plan"]).0;
    assert!(plan.contains("power.ups_only = true (was false)"), "{plan}");
    let (site, _) = run(&node);
    assert!(site.power.ups_only && site.disks.first_setup_only && !site.moosefs.is_closed());
    assert_eq!(site.watch.minutes, 45);

    // Release 0.5.0 reads the same after `cias upgrade --back`.
    let text = node.read("etc/cias/site.toml");
    assert!(text.contains("\nups_only = true\n") && text.contains(KEEPING_LINE));
    assert!(!node.path(UPGRADE_MARKER).exists());
}

#[test]
fn a_newcomer_closes_its_storage_only_if_the_cluster_has() {
    for (version, is_upgraded, is_closed) in [
        ("0.5.0", false, false),
        ("0.6.0", true, false),
        ("0.6.0", false, true),
    ] {
        let node = newcomer("", "");
        set_masters_version(&node, version);
        if is_upgraded {
            node.put(&format!("master/{UPGRADE_MARKER}"), "");
        }
        assert_eq!(run(&node).0.moosefs.is_closed(), is_closed, "{version}");
    }
}
