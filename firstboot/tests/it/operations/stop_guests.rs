//! Which guests `--stop-guests` covers, and which `cias maintenance off` starts again. The lab's
//! scenarios `maintenance` and `update` shut guests down.

use serde_json::json;

use super::PeerState::{Alive, Died};
use super::{assert_prints, master};

const CONFIG: &str = "etc/pve/nodes/a/qemu-server/101.conf";
const RECORD: &str = "etc/pve/nodes/a/cias-stopped-guests.json";

#[test]
fn consent_covers_only_a_guest_for_which_waiting_would_not_help() {
    for (third, config, code, wanted) in [
        (Died, "usb0: host=1:2\n", 0, "guest 101 is SHUT DOWN until"),
        (Alive, "memory: 9000\n", 0, "guest 101 is SHUT DOWN until"),
        (Alive, "memory: 512\n", 0, "guest 101 goes to"),
        (Died, "memory: 9000\n", 5, "c may take it once"),
        (
            Alive,
            "usb0: host=1:2\nlock: backup\n",
            5,
            "is not shut down",
        ),
    ] {
        let node = master(&[Alive, third], "");
        node.put(CONFIG, config);
        node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
        assert_prints(
            &node,
            "maintenance on --stop-guests --dry-run",
            code,
            &[wanted],
        );
    }
}

#[test]
fn the_end_starts_only_the_same_guests_and_remembers_those_that_do_not_run_yet() {
    let node = master(&[Alive], "");
    let mac = "BC:24:11:00:00:01";
    for (id, config) in [
        (101, format!("net0: virtio={mac}\n")),
        (102, "net0: virtio=BC:24:11:00:00:02\n".to_owned()),
        (103, format!("net0: virtio={mac}\nlock: backup\n")),
        (104, "smbios1: uuid=4\n".to_owned()),
        (106, "name: stopped-by-its-owner\n".to_owned()),
    ] {
        node.put(&CONFIG.replace("101", &id.to_string()), config);
    }
    let guests = json!({"101": [mac], "102": [mac], "103": [mac], "104": ["uuid=4"], "105": []});
    node.put(RECORD, json!({ "guests": guests }).to_string());
    let _vzdump = cias_host::files::lock_blocking(&node.put("var/run/vzdump.lock", "")).unwrap();
    node.stub("qm", Some("[ $2 != 104 ]"));

    let report = [
        "guest 101 runs again",
        "left to you: guest 102 has not started",
        "left to you: guest 104 has not started",
    ];
    assert_prints(&node, "maintenance off", 0, &report);

    let calls = node.read("calls");
    let calls: Vec<&str> = calls.lines().filter(|it| it.starts_with("qm")).collect();
    assert_eq!(calls, ["qm start 101", "qm start 104"]);
    assert_eq!(
        node.read_json(RECORD)["guests"],
        json!({"102": [mac], "103": [mac], "104": ["uuid=4"]})
    );
}

#[test]
fn the_end_starts_no_guest_that_was_replaced_or_that_its_owner_wants_off() {
    let now = cias_host::clock::unix_now();
    let task = |name: &str, at: u64| {
        format!("UPID:a:0000004D:00000001:{at:08X}:{name}:101:root@pam: {at:08X} OK\n")
    };
    let tasks = "var/log/pve/tasks/index";
    for (file, text, wanted) in [
        (tasks, task("qmshutdown", now - 2), "runs again"),
        (tasks, task("qmstop", now), "stays off"),
        (tasks, task("qmcreate", now), "stays off"),
        (CONFIG, "smbios1: uuid=1\n".to_owned(), "stays off"),
        (CONFIG, "onboot: 1\n".to_owned(), "has not started"),
        (
            "etc/pve/ha/resources.cfg",
            "vm: 101\n\tstate disabled\n".to_owned(),
            "stays off",
        ),
    ] {
        let node = master(&[Alive], "");
        node.put(CONFIG, "onboot: 1\nsmbios1: uuid=1\n");
        let record = json!({
            "guests": {"101": ["uuid=1"]},
            "shutdowns": {"101": {"ended_at": now - 1, "starts_at_boot": true}},
        });
        node.put(RECORD, record.to_string());
        node.put("calls", "");
        node.stub("qm", Some("true"));
        node.put(file, &text);

        assert_prints(
            &node,
            "maintenance off",
            0,
            &[&format!("guest 101 {wanted}")],
        );
        assert_eq!(
            node.read("calls").contains("qm start"),
            wanted == "runs again",
            "{text}"
        );
    }
}
