//! The recorded states of a cluster of three.

use std::time::Duration;

use super::replay::{ReplayLog, ReplayNode};
use super::{FOUNDER, SECOND, THIRD, guests};
use crate::lab::Lab;
use crate::support::wait_until;

/// Three nodes form a cluster, run guests, and lose one node after the other.
pub fn three_nodes(ledger: &ReplayLog) {
    let lab = Lab::new(&[FOUNDER, SECOND, THIRD]);
    let nodes = std::thread::scope(|scope| {
        let lab = &lab;
        let boots = [FOUNDER, SECOND, THIRD]
            .map(|(name, _)| scope.spawn(move || ReplayNode::boot(lab, name, ledger)));
        boots.map(|boot| boot.join().unwrap())
    });

    form_cluster(nodes);
    guests::replay_all(nodes);
    cman_stops(nodes);
    founder_is_unplugged(nodes);
}

fn form_cluster(nodes: [ReplayNode; 3]) {
    let [founder, second, third] = nodes;
    founder.must_run("pvecm create DLLL-CIAS");
    founder.wait_for_members(1, true);
    second.must_run(&format!("pvecm add {}", FOUNDER.1));

    // The lab has no web interface.
    third.lab.install_script(
        third.name,
        "etc/init.d/pvedaemon",
        "echo 'Restarting PVE Daemon: pvedaemon.'",
    );
    third.lab.install_script(
        third.name,
        "etc/init.d/pveproxy",
        "echo 'Restarting PVE API Proxy Server: pveproxy.'",
    );
    third.replay_with(
        "pvecm",
        &[312],
        &[("10.254.1.2", FOUNDER.1), ("pve-rack-a-1-4", third.name)],
    );
    for node in nodes {
        node.wait_for_members(3, true);
    }
    second.wait_for("pvecm status | grep 'Config Version: 3'");

    // What the installer and the product add to /etc/pve.
    guests::add_storages(founder);
    founder.must_run("cd etc/pve && mkdir priv/cias && touch datacenter.cfg user.cfg");
    founder.must_run(
        "for node in etc/pve/nodes/*; do touch $node/cias.json $node/cias-keys.json; done",
    );
    second.replay("pmxcfs-files", &[39, 54, 70]);
    second.replay("pvecm", &[25, 49]);
}

/// cman is stopped on the third node under its running pmxcfs.
fn cman_stops(nodes: [ReplayNode; 3]) {
    let [founder, second, third] = nodes;
    third.must_run("service cman stop");
    for node in [founder, second] {
        node.lab
            .set_members(node.name, &[founder.name, second.name]);
    }
    founder.wait_for_members(2, true);
    third.wait_for("rmdir etc/pve/nodes 2>&1 | grep busy");
    third.replay("pmxcfs-files", &[193, 208]);
    third.replay("pvecm", &[142, 148, 154]);
    // The recorded exit code cannot be that of `cat`, which printed the whole file and no error.
    founder.replay_with("pmxcfs-files", &[217], &[("exit: 1", "exit: 0")]);

    third.must_run("service pve-cluster restart");
    third.replay("pmxcfs-files", &[232]);

    for node in nodes {
        node.lab
            .set_members(node.name, &nodes.map(|node| node.name));
    }
    third.must_run("service cman start");
    for node in nodes {
        node.wait_for_members(3, true);
        node.must_run("touch etc/pve/user.cfg");
    }
}

fn founder_is_unplugged([founder, second, third]: [ReplayNode; 3]) {
    let lab = founder.lab;
    // Until corosync notices, nothing changes.
    second.replay("pmxcfs-files", &[140]);

    for node in [second, third] {
        lab.set_members(node.name, &[second.name, third.name]);
        node.wait_for_members(2, true);
    }
    second.replay("pmxcfs-files", &[155]);
    second.replay("pvecm", &[58, 82]);

    // The founder notices last, while a write waits. That recording had other nodes.
    let names = [
        ("a-1-2", "a-0-1"),
        ("a-1-3", "a-1-2"),
        ("a-1-4", "a-1-1"),
        ("254.1.2", "254.0.1"),
        ("254.1.3", "254.1.2"),
        ("254.1.4", "254.1.1"),
    ];
    std::thread::scope(|scope| {
        scope.spawn(|| founder.replay_with("pmxcfs-files", &[330], &names));
        let touch = format!("touch\0{}\0", lab.path(founder.name, "etc/pve/x").display());
        wait_until("the write", || is_running(&touch));
        // The write must still hang after this.
        std::thread::sleep(Duration::from_secs(1));
        lab.set_members(founder.name, &[founder.name]);
    });
    founder.replay_with("pmxcfs-files", &[351], &names);

    second.must_run(&format!("pvecm delnode {}", founder.name));
    second.replay("pmxcfs-files", &[244, 258]);
    second.replay("pvecm", &[160, 184, 192]);

    // The last node goes on alone.
    third.wait_for("pvecm status | grep 'Config Version: 4'");
    lab.set_members(third.name, &[third.name]);
    third.wait_for_members(1, false);
    third.must_run("pvecm expected 1");
    third.replay_with("pvecm", &[288], &[("Node ID: 1", "Node ID: 3")]);
}

/// Whether a process has this command line.
fn is_running(command_line: &str) -> bool {
    let mut processes = std::fs::read_dir("/proc").unwrap().flatten();
    processes.any(|process| {
        std::fs::read(process.path().join("cmdline"))
            .is_ok_and(|found| found == command_line.as_bytes())
    })
}
