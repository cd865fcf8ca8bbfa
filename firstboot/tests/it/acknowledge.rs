//! `cias doctor --acknowledge`, on a founder in a directory.

use serde_json::Value;

use crate::drive_cache::stub_doctor_programs;
use crate::released::node_from_release;

#[test]
fn every_warning_has_an_id_by_which_it_is_accepted_and_no_failure_is() {
    let node = node_from_release("founder");
    stub_doctor_programs(&node);
    node.put("proc/sys/kernel/hostname", "other\n");
    node.put(
        "etc/pve/nodes/pve-rack-a-0-1/qemu-server/101.conf",
        "lock: snapshot\n",
    );
    node.put("var/lib/cias/recovery-holds-storage", "");
    let ids_in = |state: &str| -> Vec<String> {
        let output = node.cias(&["doctor", "--patient", "--json"], &[]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let labels = report["findings"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| &it["problem"]);
        labels
            .filter(|it| it["state"].as_str().unwrap() == state)
            .map(|it| it["id"].as_str().unwrap().to_owned())
            .collect()
    };
    let lock = "lock:101@pve-rack-a-0-1";

    for id in ids_in("warning") {
        node.assert_exit(0, &["doctor", "--acknowledge", &id]);
    }
    assert_eq!(ids_in("warning"), [""; 0]);
    node.assert_exit(0, &["doctor", "--acknowledge", "stale@pve-rack-a-0-1"]);
    node.assert_exit(5, &["doctor", "--acknowledge", "recovery@pve-rack-a-0-1"]);

    let (report, _) = node.assert_exit(1, &["doctor", "--patient"]);
    for part in [
        "note: host-name@",
        "note: lock:101@",
        "run there: cias recover",
    ] {
        assert!(report.contains(part), "{part}: {report}");
    }

    node.assert_exit(0, &["doctor", "--unacknowledge", lock]);
    assert_eq!(ids_in("warning"), [lock]);
}
