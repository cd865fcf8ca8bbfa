//! The first boot, the manual setup and the diagnosis of a node of Proxmox VE 9 in a directory.

use crate::drive_cache::stub_doctor_programs;
use crate::support::node::{Node, PINNED_FOUNDER, site_with};
use crate::support::pve9::{by_hand, fresh_node, set_version};
use crate::support_bundle::entries;

fn assert_has(text: &str, wanted: &[&str]) {
    for part in wanted {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

fn founder(more: &str) -> Node {
    let node = fresh_node(&format!("{PINNED_FOUNDER}{more}"));
    node.assert_exit(0, &["run"]);
    node
}

#[test]
fn the_founder_is_configured_as_planned_and_a_second_boot_changes_nothing() {
    let node = fresh_node(PINNED_FOUNDER);
    let (plan, _) = node.assert_exit(0, &["plan"]);
    assert_has(
        &plan,
        &["90-cias-enp0s4.link", "let pve-cluster start at boot"],
    );
    let (facts, _) = node.assert_exit(0, &["facts"]);
    assert_has(&facts, &["9.2.11", "nic0"]);

    node.assert_exit(0, &["run"]);
    assert_has(
        &node.read("etc/network/interfaces"),
        &[
            "\tbond-slaves enp0s4 nic0\n",
            "\taddress 10.254.0.1/8\n",
            "\nsource /etc/network/interfaces.d/*\n",
        ],
    );
    assert_has(
        &node.read("etc/issue.d/cias.issue"),
        &["https://10.254.0.1:8006/"],
    );
    assert_has(
        &node.read("etc/pve/corosync.conf"),
        &["name: pve-rack-a-0-1"],
    );
    assert!(node.read("etc/issue").starts_with("Welcome"));
    assert_eq!(node.read("etc/ssh/sshd_config"), "PermitRootLogin yes\n");
    assert!(!node.path("var/lib/cias/held").exists() && !node.path("etc/udev").exists());
    assert_eq!(node.json(&["status"])["state"], "done");

    let before = node.snapshot();
    node.assert_exit(0, &["run"]);
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    assert_eq!(node.snapshot(), before);
}

#[test]
fn a_server_without_an_identity_keeps_proxmoxs_units_held_and_has_no_address() {
    let node = fresh_node("");
    node.assert_exit(6, &["run"]);
    assert!(node.path("var/lib/cias/held").exists());
    assert_has(
        &node.read("etc/network/interfaces"),
        &["iface vmbr0 inet manual\n"],
    );
    assert!(!node.read("calls").contains("systemctl"));
}

#[test]
fn a_replaced_nic_takes_the_old_ones_place_in_the_bond_and_keeps_its_name() {
    let node = fresh_node(PINNED_FOUNDER);
    node.put("sys/block/vda/serial", "DISK-0001\n");
    node.assert_exit(0, &["run"]);

    std::fs::rename(
        node.path("sys/class/net/nic0"),
        node.path("sys/class/net/enp7s0"),
    )
    .unwrap();
    node.put("sys/class/net/enp7s0/address", "52:54:00:00:00:77\n");
    node.assert_exit(0, &["run", "--stage", "identity"]);
    assert_has(
        &node.read("etc/network/interfaces"),
        &["\tbond-slaves enp0s4 enp7s0\n"],
    );
    assert_has(
        &node.read("etc/systemd/network/90-cias-enp7s0.link"),
        &["MACAddress=52:54:00:00:00:77\n"],
    );
}

#[test]
fn setup_keeps_the_settings_and_reloads_the_network() {
    let node = by_hand(PINNED_FOUNDER);
    node.put("etc/pve/priv/token.cfg", "root@pam!ci secret\n");
    let (_, stderr) = node.assert_exit(5, &["run"]);
    assert_has(&stderr, &["`cias setup`"]);

    let (_, stderr) = node.assert_exit(0, &["setup", "--yes"]);
    assert_has(&stderr, &["/etc/pve/priv/token.cfg is not carried over"]);
    assert_has(
        &node.read("var/lib/pve-cluster/config.db"),
        &["user:root@pam", "vzdump: nightly"],
    );
    assert_has(&node.read("etc/network/interfaces.before"), &["10.1.2.3"]);

    let calls = node.read("calls");
    let order = [
        "systemctl stop pve-firewall",
        "Conflicts=pve-guests",
        "systemctl stop pve-cluster",
        "ifreload -a",
        "systemctl start pve-cluster",
        "Wants=pve-guests",
        "pvecm create",
    ];
    assert!(
        order.map(|call| calls.find(call).unwrap()).is_sorted(),
        "{calls}"
    );
}

#[test]
fn setup_names_all_that_it_would_harm_and_changes_nothing() {
    let node = by_hand(PINNED_FOUNDER);
    set_version(&node, "8.4.1");
    let storage_network = "iface enp0s4 inet static\n\taddress 10.9.9.9/24\n";
    node.put(
        "etc/network/interfaces",
        node.read("etc/network/interfaces") + storage_network,
    );
    node.put(
        "etc/pve/.vmlist",
        r#"{"version": 1, "ids": {"101": {"node": "proxmox", "type": "lxc", "version": 1}}}"#,
    );
    node.put("etc/pve/firewall/cluster.fw", "[OPTIONS]\nenable: 1\n");
    node.put(
        "etc/pve/priv/tfa.cfg",
        r#"{"users":{"root@pam":{"totp":[{}]}}}"#,
    );
    node.put("etc/pve/ceph.conf", "[global]\n\tfsid = 1\n");

    let before = node.snapshot();
    let (_, stderr) = node.assert_exit(5, &["setup", "--yes"]);
    assert_has(
        &stderr,
        &[
            "found 8.4.1, wanted 9.x",
            "has guests (101)",
            "found enp0s4, which",
            "the firewall would be off",
            "second factor",
            "Ceph would",
        ],
    );
    assert_eq!(node.snapshot(), before);
}

/// The doctor's findings about the platform, as kind, message and remedy.
fn platform_findings(node: &Node) -> String {
    stub_doctor_programs(node);
    let output = node.cias(&["doctor", "--patient", "--json"], &[]);
    let diagnosis: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();

    let mut text = String::new();
    for finding in diagnosis["findings"].as_array().unwrap() {
        let [kind, message, remedy] =
            ["kind", "found", "cure"].map(|key| finding[key].as_str().unwrap_or_default());
        if ["firewall", "service", "release", "network"].contains(&kind) {
            text.extend([kind, ": ", message, " -> ", remedy, "\n"]);
        }
    }
    text
}

#[test]
fn the_doctor_knows_the_faults_of_the_platform() {
    let node = founder("");
    std::fs::create_dir_all(node.path(&cias_platform::pmxcfs::cias::LEDGER_DIR[1..])).unwrap();
    assert_eq!(platform_findings(&node), "");

    set_version(&node, "10.0.1");
    node.put(
        "failed-units",
        "pveproxy.service loaded failed failed PVE API Proxy Server\n",
    );
    node.put("sys/class/net/bond0/bonding/slaves", "enp0s4 nic0\n");
    node.put("sys/class/net/bond0/bonding/mode", "balance-xor 2\n");
    node.put(
        "etc/pve/firewall/cluster.fw",
        "[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -p tcp -dport 8007,9424\n",
    );
    assert_has(
        &platform_findings(&node),
        &[
            "need: VRRP (the VIP), TCP 7322 (joins), TCP 9419:9422 (MooseFS);",
            "--type in --action ACCEPT --source 10.0.0.0/8 --proto tcp --dport 9419:9422\n",
            "service: its service pveproxy has failed: `journalctl -u pveproxy` shows why -> systemctl restart pveproxy\n",
            "network: bond0 has the mode balance-xor",
            "release: Proxmox VE: found 10.0.1, wanted 9.x",
        ],
    );
}

#[test]
fn a_newer_release_of_9_runs_on_with_a_warning() {
    let node = founder("");
    set_version(&node, "9.7.1");
    node.assert_exit(0, &["run"]);
    assert_has(
        &node.assert_exit(0, &["status"]).0,
        &["Proxmox VE 9.7.1 is newer than 9.2"],
    );
    assert_eq!(platform_findings(&node), "");
}

#[test]
fn the_support_bundle_has_the_journal_without_its_secrets() {
    let node = founder("");
    let key = site_with("").secrets.key;
    node.stub(
        "journalctl",
        Some(&format!(
            "echo 'CRON[9]: mysql -pX'; echo 'corosync[7]: link down {key}'"
        )),
    );

    let bundle = node.path("bundle.tar.gz");
    node.assert_exit(0, &["support", "--out", bundle.to_str().unwrap()]);
    let log = String::from_utf8(entries(&bundle)["system.log"].clone()).unwrap();
    assert!(
        log.starts_with("corosync[7]: link down ") && !log.contains(&key),
        "{log}"
    );
}

#[test]
fn the_package_of_proxmox_ve_3_is_no_upgrade() {
    let node = founder("");
    node.stub(
        "dpkg-deb",
        Some("test $3 = Package && echo cias-firstboot || echo 'pve-cluster, vzctl'"),
    );
    let package = node.put("old.deb", "x");
    let (_, stderr) = node.assert_exit(
        cias_host::outcome::ErrorClass::BadInput as i32,
        &["upgrade", package.to_str().unwrap(), "--yes"],
    );
    assert_has(
        &stderr,
        &["found the package for Proxmox VE 3.2, wanted the one for Proxmox VE 9"],
    );
}

#[test]
fn the_vlan_aware_bridge_is_the_one_on_the_bare_bond() {
    for (vlan, bridge) in [("", "vmbr0"), ("vlan = 20", "vmbr4095")] {
        let node = fresh_node(&format!(
            "{PINNED_FOUNDER}[network]\nvlan_aware = true\n{vlan}\n"
        ));
        node.assert_exit(0, &["run", "--stage", "identity"]);

        let text = node.read("etc/network/interfaces");
        let stanzas: Vec<&str> = text
            .split("\n\n")
            .filter(|stanza| stanza.contains("\tbridge-vlan-aware yes\n"))
            .collect();
        assert_eq!(stanzas.len(), 1, "{text}");
        assert_has(
            stanzas[0],
            &[
                &format!("auto {bridge}\n"),
                "\tbridge-ports bond0\n",
                "\tbridge-vids 2-4094",
            ],
        );
    }
}
