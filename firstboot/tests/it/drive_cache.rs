//! What `cias doctor` does about VM drives that need `O_DIRECT`.
//!
//! Stand-in: a founder in a directory, whose files claim an `OpenVZ` kernel and a mounted
//! `MooseFS`.

use std::io::Write;
use std::process::Stdio;

use cias_host::files;
use serde_json::Value;

use crate::released::node_from_release;
use crate::support::node::Node;

const DEFAULT_DRIVE: &str = "memory: 512\nvirtio0: a_mfs:101/vm-101-disk-1.raw,size=32G\n";
const SNAPSHOT: &str = "\n[before]\nvirtio0: a_mfs:101/vm-101-disk-1.raw,size=32G\n";

/// Gives a node the programs that the doctor needs to examine it.
pub fn stub_doctor_programs(node: &Node) {
    node.stub("date", Some("exec /bin/date \"$@\""));
    node.stub("stat", Some("true"));
    node.stub("rmdir", Some("exec /bin/rmdir \"$@\""));
}

fn vm_config_path(id: u32) -> String {
    format!("etc/pve/nodes/pve-rack-a-0-1/qemu-server/{id}.conf")
}

/// A node with these mount options. VMs 101 and 102 have the default cache mode; 102 is locked.
fn node_with_mount(options: &str) -> Node {
    let node = node_from_release("founder");
    stub_doctor_programs(&node);
    node.put(
        "var/lib/dpkg/status",
        "Package: cias-moosefs\nStatus: install ok installed\nVersion: 4.57.5-1+cias4\n",
    );
    node.put("proc/vz/version", "");
    node.put(
        "proc/mounts",
        format!("mfs#cias-pve-master:9421 /mnt/mfs fuse {options} 0 0\n"),
    );
    node.put(
        "etc/pve/storage.cfg",
        "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n",
    );
    node.put(&vm_config_path(101), format!("{DEFAULT_DRIVE}{SNAPSHOT}"));
    node.put(
        &vm_config_path(102),
        format!("lock: migrate\n{DEFAULT_DRIVE}"),
    );
    node
}

fn about_cache_modes(findings: &Value) -> Vec<Value> {
    let all = findings.as_array().unwrap().iter();
    all.filter(|finding| finding["found"].as_str().unwrap().contains("O_DIRECT"))
        .cloned()
        .collect()
}

/// Sends one request as another node's doctor does, and returns the answer.
fn consult(node: &Node, request: &str) -> Value {
    let mut command = node.command(&["consult"], &[]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(request.as_bytes())
        .unwrap();
    serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap()
}

fn cache_findings(node: &Node) -> Vec<Value> {
    let request =
        r#"{"chart": {"pace": "patient", "tries_multicast": false, "facts_only": false}}"#;
    about_cache_modes(&consult(node, request)["Ok"]["findings"])
}

#[test]
fn the_fix_changes_only_the_current_drives_of_vms_that_are_not_locked() {
    let node = node_with_mount("rw,allow_other");
    let before = cache_findings(&node);
    assert_eq!(before.len(), 2, "{before:#?}");
    assert!(before[1]["fix"].is_null(), "{before:#?}");
    let fix = format!(r#"{{"fix": {}}}"#, before[0]["fix"]);

    let lock = node.put("var/lock/qemu-server/lock-101.conf", "");
    let held_by_qm = files::try_lock(&lock, String::new).unwrap();
    assert!(
        consult(&node, &fix)
            .to_string()
            .contains("is changing VM 101")
    );
    drop(held_by_qm);
    assert!(
        consult(&node, &fix.replace("101", "102"))
            .to_string()
            .contains("VM 102 is locked")
    );
    assert_eq!(consult(&node, &fix).to_string(), r#"{"Ok":null}"#);

    let repaired = DEFAULT_DRIVE.replace("32G", "32G,cache=writethrough");
    assert_eq!(
        node.read(&vm_config_path(101)),
        format!("{repaired}{SNAPSHOT}")
    );
    assert_eq!(
        node.read(&vm_config_path(102)),
        format!("lock: migrate\n{DEFAULT_DRIVE}")
    );
    assert_eq!(cache_findings(&node), before[1..]);
}

#[test]
fn a_mount_that_allows_direct_io_needs_no_fix() {
    assert_eq!(
        cache_findings(&node_with_mount("rw,direct_enable")),
        [Value::Null; 0]
    );
}
