//! The contract of the stand-ins for Proxmox VE 9: in the recorded state, a recorded command gives
//! the recorded output and exit code. The records that need systemd or corosync are left to the
//! lab.

use super::transcripts::record;
use super::{boot, install, wait_for_members};
use crate::lab::Lab;
use crate::support::needs_fuse;

/// The directories that recorded commands name. A replay moves them below the node's root.
const TOP_DIRECTORIES: [&str; 4] = ["/etc/", "/mnt/", "/root/", "/var/"];

struct Replay {
    lab: Lab,
    differences: Vec<String>,
}

impl Replay {
    /// The exit code and the output of a command, as on a node with its own root and address.
    fn run(&self, node: &str, command: &str) -> (i32, String) {
        let root = self.lab.root(node).display().to_string();
        let mut command = command.replace("sleep 5; ", "");
        for directory in TOP_DIRECTORIES {
            for before in [' ', '>'] {
                // The root may itself be below one of the directories, so a NUL stands for it.
                let moved = format!("{before}\0{directory}");
                command = command.replace(&format!("{before}{directory}"), &moved);
            }
        }
        let line = format!("exec 2>&1; {}", command.replace('\0', &root));
        let output = self.lab.shell(node, &line);

        let mut text = String::from_utf8(output.stdout).unwrap().replace(&root, "");
        for node in &self.lab.nodes {
            for end in ['"', ')'] {
                let [fake, recorded] = [&node.loopback, node.address].map(|a| format!("{a}{end}"));
                text = text.replace(&fake, &recorded);
            }
        }
        (output.status.code().unwrap(), text)
    }

    fn replay(&mut self, file: u8, lines: &[usize]) {
        for &line in lines {
            let record = record(file, line);
            let (code, output) = self.run(record.node, record.command);
            self.differences.extend(record.difference(code, &output));
        }
    }
}

#[test]
fn recorded_commands_give_the_recorded_results() {
    needs_fuse!();
    let mut replay = Replay {
        lab: install(3),
        differences: Vec::new(),
    };
    create(&mut replay);
    join(&mut replay);
    storages_and_guests(&mut replay);
    removal(&mut replay);
    let differences = replay.differences;
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

fn create(replay: &mut Replay) {
    replay.replay(1, &[29, 45, 49, 55]);
    wait_for_members(&replay.lab, "node1", 1, true);
    replay.replay(1, &[87, 148]);
}

fn join(replay: &mut Replay) {
    for node in ["node2", "node3"] {
        boot(&replay.lab, node);
    }
    replay.replay(2, &[5, 11]);
    for node in ["node2", "node3"] {
        replay.lab.write(node, "root/.ssh/known_hosts", "");
    }
    replay.replay(2, &[19, 25, 37, 110, 116, 122]);
    wait_for_members(&replay.lab, "node1", 3, true);
}

fn storages_and_guests(replay: &mut Replay) {
    replay.replay(3, &[3, 9, 14, 22, 27, 30, 36, 50]);

    let mount_point = replay.lab.path("node1", "mnt/mfs");
    let mount = format!("mfs {} fuse rw 0 0\n", mount_point.display());
    replay.lab.write("node1", "proc/mounts", &mount);
    replay.lab.must_run("node2", "rm mnt/mfs");
    // The stored paths are those of node1's root, which the other nodes must not find.
    replay.replay(3, &[58]);
    let root = replay.lab.root("node1").display().to_string();
    let text = replay.lab.read("node1", "etc/pve/storage.cfg");
    replay
        .lab
        .write("node1", "etc/pve/storage.cfg", &text.replace(&root, ""));
    replay
        .lab
        .write("node1", "proc/mounts", &mount.replace(&root, ""));

    replay
        .lab
        .write("node1", "etc/pve/qemu-server/102.conf", "memory: 64\n");
    replay.replay(3, &[71, 82, 88, 100, 125, 137]);

    // The recorded backup failed for want of `vma`, so only its beginning counts.
    let mut backup = record(3, 105);
    let (_, output) = replay.run(backup.node, backup.command);
    let beginning = |text: &str| text.lines().take(9).collect::<Vec<_>>().join("\n");
    backup.output = beginning(&backup.output);
    let difference = backup.difference(backup.code, &beginning(&output));
    replay.differences.extend(difference);
}

fn removal(replay: &mut Replay) {
    replay.replay(4, &[26, 30]);
    replay.lab.must_run("node1", "touch alone && update-views");
    wait_for_members(&replay.lab, "node1", 1, false);
    replay.replay(4, &[106]);
}
