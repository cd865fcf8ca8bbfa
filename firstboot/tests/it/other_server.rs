//! A settled node that finds itself with other network ports: after a new main board, with addresses drawn at each boot, or because its disk is
//! in another server now.

use std::fs;

use crate::support::node::Node;

const SERIAL: &str = "[role]\nfounder = { serial = \"LAB-0001\" }\n";
const MAC: &str = "[role]\nfounder = { mac = \"52:54:00:00:00:01\" }\n";

/// Puts other ports in the place of eth0 and eth1, which udev then calls otherwise.
fn change_ports(node: &Node, last: u8) {
    for (old, new) in [("eth0", "eth2"), ("eth1", "eth3")] {
        let at = |name: &str| node.path(&format!("sys/class/net/{name}"));
        if at(old).exists() {
            fs::rename(at(old), at(new)).unwrap();
        }
        fs::write(
            at(new).join("address"),
            format!("52:54:00:00:{last:02x}:0{}\n", &new[3..]),
        )
        .unwrap();
    }
}

#[test]
fn a_new_main_board_gives_the_node_new_ports_at_each_boot_and_all_else_stays() {
    let node = Node::new("fresh-node", SERIAL);
    node.wants(0, &["run"]);
    let interfaces = node.path("etc/network/interfaces");
    // A person's own, written with an old editor.
    let changed = node
        .read("etc/network/interfaces")
        .replace("bond_miimon 100", "bond_miimon 50");
    let comment = b"# M\xfcller\r\n";
    fs::write(&interfaces, [changed.as_bytes(), comment].concat()).unwrap();
    for (board, before) in [(9, "52:54:00:00:00:01"), (8, "52:54:00:00:09:02")] {
        change_ports(&node, board);
        let (_, said) = node.wants(0, &["run", "--stage", "identity"]);
        assert!(
            said.contains(&format!("takes eth2, eth3 (52:54:00:00:0{board}:02, "))
                && said.contains(&format!("before {before}")),
            "{said}"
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
        let (_, said) = node.wants(0, &["run"]);
        assert!(!said.contains("takes eth"), "{said}");
    }
    // What the ledger knows it by follows from its first ports.
    assert_eq!(
        node.read_json("var/lib/cias/journal.json")["id"],
        "1377acf9389bb1fbd80ad5b85fd5452a"
    );
}

#[test]
fn a_disk_in_another_server_brings_no_name_along() {
    let shared = "C91S000";
    let other = "is another machine's";
    let larger = Some("419430400");
    for (what, site, serial, next, size, wanted) in [
        (
            "another server",
            SERIAL,
            "LAB-0001",
            "LAB-0002",
            None,
            other,
        ),
        (
            "firmware without serial numbers",
            MAC,
            "............",
            "............",
            None,
            other,
        ),
        (
            "firmware that counts",
            MAC,
            "0123456789",
            "0123456789",
            None,
            other,
        ),
        (
            "a copy of the disk in the chassis",
            MAC,
            shared,
            shared,
            larger,
            "servers of one chassis may share",
        ),
        (
            "the disk in the next server",
            MAC,
            shared,
            shared,
            None,
            "came out of another server of the same chassis",
        ),
    ] {
        let node = Node::new("fresh-node", site);
        let serial_file = node.path("sys/class/dmi/id/product_serial");
        fs::write(&serial_file, serial).unwrap();
        node.wants(0, &["run"]);
        let before = node.read("etc/network/interfaces");
        change_ports(&node, 9);
        fs::write(&serial_file, next).unwrap();
        if let Some(size) = size {
            fs::write(node.path("sys/block/vda/size"), size).unwrap();
        }
        for boot in 1..=3 {
            let (_, said) = node.wants(5, &["run", "--stage", "identity"]);
            assert!(said.contains(wanted), "{what}, boot {boot}: {said}");
            assert_eq!(
                node.read("etc/network/interfaces"),
                before,
                "{what}, boot {boot}"
            );
            // What follows an identity is not done in another server's name.
            node.wants(6, &["run", "--stage", "provision"]);
        }
        // Nor does the agent speak in its name.
        let (_, said) = node.wants(
            if size.is_none() && serial == shared {
                6
            } else {
                5
            },
            &["agent"],
        );
        assert!(said.contains("journal.json"), "{what}: {said}");
    }
}

#[test]
fn a_refused_node_goes_on_as_it_was_once_the_reason_is_gone() {
    let old = [("eth0", "52:54:00:00:00:01"), ("eth1", "52:54:00:00:00:02")];
    let other_ports = |node: &Node| {
        for (name, _) in old {
            fs::write(
                node.path(&format!("sys/class/net/{name}/address")),
                "52:54:00:00:09:01\n",
            )
            .unwrap();
        }
    };
    let other_place = |node: &Node| node.site(&MAC.replace("00:01", "00:07"));
    for (what, change, args) in [
        ("other ports", &other_ports as &dyn Fn(&Node), &["run"][..]),
        ("another place", &other_place, &["run", "--again"]),
    ] {
        let node = Node::new("fresh-node", MAC);
        node.wants(0, &["run"]);
        let place = || node.read_json("var/lib/cias/journal.json")["place"].clone();
        let network = node.read("etc/network/interfaces");
        let settled = place();
        change(&node);
        for _ in 0..2 {
            node.wants(5, args);
            assert_eq!(node.read("etc/network/interfaces"), network, "{what}");
            assert_eq!(place(), settled, "{what}");
        }
        for (name, mac) in old {
            fs::write(node.path(&format!("sys/class/net/{name}/address")), mac).unwrap();
        }
        node.wants(0, &["run"]);
        assert_eq!(node.read("etc/network/interfaces"), network, "{what}");
        assert!(node.wants(0, &["status"]).0.contains("done"), "{what}");
    }
}

#[test]
fn a_founder_whose_pinned_card_was_replaced_is_left_as_it_is_until_the_site_names_the_new_one() {
    let node = Node::new("fresh-node", MAC);
    node.wants(0, &["run"]);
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
        let (_, said) = node.wants(0, &["run"]);
        assert!(
            said.contains("warning: ") && said.contains("52:54:00:00:09:01"),
            "boot {boot}: {said}"
        );
        assert_eq!(node.read("etc/network/interfaces"), network, "boot {boot}");
    }
    node.site(&MAC.replace("00:00:01", "00:09:01"));
    node.wants(0, &["run"]);
    assert_eq!(
        node.read("etc/network/interfaces"),
        network.replace("eth0", "eth2")
    );
}

#[test]
fn a_port_that_was_moved_to_another_bridge_takes_no_replaced_ones_place() {
    let node = Node::new("fresh-node", SERIAL);
    node.wants(0, &["run"]);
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
        node.wants(0, &["run", "--stage", "identity"]);
        assert_eq!(
            node.read("etc/network/interfaces"),
            network.replace("eth0", "eth2"),
            "boot {boot}"
        );
    }
}

#[test]
fn a_disk_that_moved_for_good_keeps_its_place_once_a_person_says_so() {
    let node = Node::new("fresh-node", SERIAL);
    node.wants(0, &["run"]);
    change_ports(&node, 9);
    fs::write(node.path("sys/class/dmi/id/product_serial"), "LAB-0002").unwrap();
    node.site(&SERIAL.replace("LAB-0001", "LAB-0002"));
    node.wants(5, &["run", "--stage", "identity"]);
    node.wants(0, &["run", "--stage", "identity", "--again"]);
    node.wants(0, &["run"]);
    assert!(
        node.read("etc/network/interfaces")
            .contains("\tslaves eth2 eth3\n")
    );
}
