//! A configured node finds other NICs: after a new main board, with MAC addresses that change at
//! each boot, or because its disk was moved to another server.

use std::fs;

use crate::support::node::Node;

const PINNED_BY_SERIAL: &str = "[role]\nfounder = { serial = \"LAB-0001\" }\n";
const PINNED_BY_MAC: &str = "[role]\nfounder = { mac = \"52:54:00:00:00:01\" }\n";

/// Replaces eth0 and eth1 by other NICs, which udev then names eth2 and eth3.
fn replace_nics(node: &Node, mac_octet: u8) {
    for (old, new) in [("eth0", "eth2"), ("eth1", "eth3")] {
        let at = |name: &str| node.path(&format!("sys/class/net/{name}"));
        if at(old).exists() {
            fs::rename(at(old), at(new)).unwrap();
        }
        fs::write(
            at(new).join("address"),
            format!("52:54:00:00:{mac_octet:02x}:0{}\n", &new[3..]),
        )
        .unwrap();
    }
}

#[test]
fn after_a_new_main_board_the_node_uses_the_new_nics_and_keeps_everything_else() {
    let node = Node::new("fresh-node", PINNED_BY_SERIAL);
    node.assert_exit(0, &["run"]);
    let interfaces = node.path("etc/network/interfaces");

    // The administrator has edited the file, with a Latin-1 editor.
    let changed = node
        .read("etc/network/interfaces")
        .replace("bond_miimon 100", "bond_miimon 50");
    let comment = b"# M\xfcller\r\n";
    fs::write(&interfaces, [changed.as_bytes(), comment].concat()).unwrap();

    for (board, before) in [(9, "52:54:00:00:00:01"), (8, "52:54:00:00:09:02")] {
        replace_nics(&node, board);
        let (_, printed) = node.assert_exit(0, &["run", "--stage", "identity"]);
        assert!(
            printed.contains(&format!("takes eth2, eth3 (52:54:00:00:0{board}:02, "))
                && printed.contains(&format!("before {before}")),
            "{printed}"
        );

        let wanted = changed.replace("eth0", "eth2").replace("eth1", "eth3");
        assert_eq!(
            fs::read(&interfaces).unwrap(),
            [wanted.as_bytes(), comment].concat()
        );
        assert!(
            node.read("etc/udev/rules.d/70-persistent-net.rules")
                .contains(&format!("52:54:00:00:0{board}:03"))
        );

        let (_, printed) = node.assert_exit(0, &["run"]);
        assert!(!printed.contains("takes eth"), "{printed}");
    }

    // The id in the ledger still derives from the first NICs.
    assert_eq!(
        node.read_json("var/lib/cias/journal.json")["id"],
        "1377acf9389bb1fbd80ad5b85fd5452a"
    );
}

#[test]
fn a_disk_in_another_server_does_not_bring_its_identity_along() {
    let chassis_serial = "C91S000";
    let foreign_journal = "is another machine's";
    let larger = Some("419430400");
    for (what, site, serial, new_serial, size, wanted) in [
        (
            "another server",
            PINNED_BY_SERIAL,
            "LAB-0001",
            "LAB-0002",
            None,
            foreign_journal,
        ),
        (
            "firmware without serial numbers",
            PINNED_BY_MAC,
            "............",
            "............",
            None,
            foreign_journal,
        ),
        (
            "firmware that counts",
            PINNED_BY_MAC,
            "0123456789",
            "0123456789",
            None,
            foreign_journal,
        ),
        (
            "a copy of the disk in the chassis",
            PINNED_BY_MAC,
            chassis_serial,
            chassis_serial,
            larger,
            "servers of one chassis may share",
        ),
        (
            "the disk in the next server",
            PINNED_BY_MAC,
            chassis_serial,
            chassis_serial,
            None,
            "came out of another server of the same chassis",
        ),
    ] {
        let node = Node::new("fresh-node", site);
        let serial_file = node.path("sys/class/dmi/id/product_serial");
        fs::write(&serial_file, serial).unwrap();
        node.assert_exit(0, &["run"]);
        let before = node.read("etc/network/interfaces");
        replace_nics(&node, 9);
        fs::write(&serial_file, new_serial).unwrap();
        if let Some(size) = size {
            fs::write(node.path("sys/block/vda/size"), size).unwrap();
        }
        for boot in 1..=3 {
            let (_, printed) = node.assert_exit(5, &["run", "--stage", "identity"]);
            assert!(printed.contains(wanted), "{what}, boot {boot}: {printed}");
            assert_eq!(
                node.read("etc/network/interfaces"),
                before,
                "{what}, boot {boot}"
            );
            // The later stage must not run under another server's identity either.
            node.assert_exit(6, &["run", "--stage", "provision"]);
        }

        // The agent does not start with that identity either.
        let is_in_same_chassis = size.is_none() && serial == chassis_serial;
        let exit_code = if is_in_same_chassis { 6 } else { 5 };
        let (_, printed) = node.assert_exit(exit_code, &["agent"]);
        assert!(printed.contains("journal.json"), "{what}: {printed}");
    }
}

#[test]
fn a_refused_node_resumes_unchanged_once_the_reason_is_gone() {
    let old = [("eth0", "52:54:00:00:00:01"), ("eth1", "52:54:00:00:00:02")];
    let change_macs = |node: &Node| {
        for (name, _) in old {
            fs::write(
                node.path(&format!("sys/class/net/{name}/address")),
                "52:54:00:00:09:01\n",
            )
            .unwrap();
        }
    };
    let pin_another_founder = |node: &Node| node.site(&PINNED_BY_MAC.replace("00:01", "00:07"));

    for (what, change, args) in [
        ("other ports", &change_macs as &dyn Fn(&Node), &["run"][..]),
        ("another founder", &pin_another_founder, &["run", "--again"]),
    ] {
        let node = Node::new("fresh-node", PINNED_BY_MAC);
        node.assert_exit(0, &["run"]);
        let identity = || node.read_json("var/lib/cias/journal.json")["place"].clone();
        let network = node.read("etc/network/interfaces");
        let settled = identity();
        change(&node);
        for _ in 0..2 {
            node.assert_exit(5, args);
            assert_eq!(node.read("etc/network/interfaces"), network, "{what}");
            assert_eq!(identity(), settled, "{what}");
        }

        for (name, mac) in old {
            fs::write(node.path(&format!("sys/class/net/{name}/address")), mac).unwrap();
        }

        node.assert_exit(0, &["run"]);
        assert_eq!(node.read("etc/network/interfaces"), network, "{what}");
        assert!(
            node.assert_exit(0, &["status"]).0.contains("done"),
            "{what}"
        );
    }
}

#[test]
fn a_founder_whose_pinned_nic_was_replaced_is_unchanged_until_the_site_names_the_new_one() {
    let node = Node::new("fresh-node", PINNED_BY_MAC);
    node.assert_exit(0, &["run"]);
    let network = node.read("etc/network/interfaces");
    fs::rename(
        node.path("sys/class/net/eth0"),
        node.path("sys/class/net/eth2"),
    )
    .unwrap();
    fs::write(
        node.path("sys/class/net/eth2/address"),
        "52:54:00:00:09:01\n",
    )
    .unwrap();

    for boot in 1..=3 {
        let (_, printed) = node.assert_exit(0, &["run"]);
        assert!(
            printed.contains("warning: ") && printed.contains("52:54:00:00:09:01"),
            "boot {boot}: {printed}"
        );
        assert_eq!(node.read("etc/network/interfaces"), network, "boot {boot}");
    }

    node.site(&PINNED_BY_MAC.replace("00:00:01", "00:09:01"));
    node.assert_exit(0, &["run"]);
    assert_eq!(
        node.read("etc/network/interfaces"),
        network.replace("eth0", "eth2")
    );
}

#[test]
fn a_nic_that_was_moved_to_another_bridge_does_not_return_to_the_bond() {
    let node = Node::new("fresh-node", PINNED_BY_SERIAL);
    node.assert_exit(0, &["run"]);
    let network = node
        .read("etc/network/interfaces")
        .replace("slaves eth0 eth1", "slaves eth0")
        + "\nauto vmbr1\niface vmbr1 inet manual\n\tbridge_ports eth1\n";
    fs::write(node.path("etc/network/interfaces"), &network).unwrap();
    fs::rename(
        node.path("sys/class/net/eth0"),
        node.path("sys/class/net/eth2"),
    )
    .unwrap();
    fs::write(
        node.path("sys/class/net/eth2/address"),
        "52:54:00:00:09:01\n",
    )
    .unwrap();

    for boot in 1..=2 {
        node.assert_exit(0, &["run", "--stage", "identity"]);
        assert_eq!(
            node.read("etc/network/interfaces"),
            network.replace("eth0", "eth2"),
            "boot {boot}"
        );
    }
}

#[test]
fn a_moved_disk_keeps_its_identity_once_the_administrator_confirms_it() {
    let node = Node::new("fresh-node", PINNED_BY_SERIAL);
    node.assert_exit(0, &["run"]);
    replace_nics(&node, 9);
    fs::write(node.path("sys/class/dmi/id/product_serial"), "LAB-0002").unwrap();
    node.site(&PINNED_BY_SERIAL.replace("LAB-0001", "LAB-0002"));
    node.assert_exit(5, &["run", "--stage", "identity"]);
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    node.assert_exit(0, &["run"]);
    assert!(
        node.read("etc/network/interfaces")
            .contains("\tslaves eth2 eth3\n")
    );
}
