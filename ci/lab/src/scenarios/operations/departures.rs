//! Nodes that leave, for a while or for good.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use super::{assert_runs_on, start_bound_guest, start_guest, state_files, wait_for_guest_host};
use crate::node_shell::{define_guest_command, set_copies_command};
use crate::rack::{NODE_NAMES, Rack, Traffic, reach_metadata_server};

/// Gives the site a gateway, so that VM 100 goes with the Master's role.
const ADD_GATEWAY: &str = "sed -i 's/^\\[gateway\\]$/&\\nkind = \"appliance\"\\nproxmox_address = \"192.168.56.102\"/' /etc/cias/site.toml";

/// Makes VM 100 that gateway, with the record of release 0.2.0.
const RECORD_GATEWAY: &str = r#"cd /etc/pve/priv/cias && mkdir -p gateway-machine && echo '{"is_importing":false,"is_imported":true,"done":{}}' >gateway-machine/record.json"#;

/// Stands in for an agent that is copying the gateway's archive, until another copy waits for it.
const HOLD_ARCHIVE_LOCK: &str = "exec 9>/run/cias/backup-gateway.lock && flock 9 && setsid -f sh -c \
    'until grep -qs \"waiting: another\" /var/log/cias/backup-gateway.log; do sleep 1; done' >/dev/null 2>&1";

/// The local disk of a guest of [`start_guest`] after a move. A live migration renames it.
pub(super) fn moved_disk(rack: &Rack, id: u32) -> String {
    let name = match rack.platform {
        Platform::Pve3 => "disk.raw".to_owned(),
        Platform::Pve9 => rack.first_disk_name(id),
    };
    format!("/var/lib/vz/images/{id}/{name}")
}

pub(crate) fn leave(rack: &mut Rack) -> Result<()> {
    let first = &rack.servers[0];
    first.run(rack.shell().start_shared_container)?;
    rack.define_local_container(0, 111, "head -c 3000000 /dev/zero")?;
    first.run(&format!("{} start 111", rack.container_tool()))?;
    for (id, storage) in [
        (100, "local"),
        (101, "a_mfs"),
        (102, "local"),
        (103, "local"),
    ] {
        start_guest(rack, 0, id, storage)?;
    }
    rack.wait_until_guest_protected(101)?;
    first.run(RECORD_GATEWAY)?;
    rack.edit_site(ADD_GATEWAY)?;

    // These files have one copy each, which is on the node that writes them.
    first.run(&format!(
        "qm stop 103 && mkdir /mnt/mfs/one && {}",
        set_copies_command(1, "/mnt/mfs/one")
    ))?;
    first.run("for i in {1..12}; do echo $i >/mnt/mfs/one/$i; done")?;

    first.run_expecting(
        "echo 'hostpci0: 01:00.0' >/etc/pve/local/qemu-server/104.conf; cias leave --yes",
        5,
        &["guest 104 cannot move"],
    )?;
    first.run_expecting(
        "rm /etc/pve/local/qemu-server/104.conf; echo no | cias leave",
        5,
        &["you typed \"no\""],
    )?;
    rack.run_and_show(
        0,
        "cias leave --dry-run",
        &[
            "guest 101 goes to pve-rack-a-1-2 while it runs",
            match rack.platform {
                Platform::Pve3 => "guest 102 goes to pve-rack-a-1-2 and is SHUT DOWN",
                Platform::Pve9 => "guest 102 goes to pve-rack-a-1-2 while it runs",
            },
            "guest 111 goes to pve-rack-a-1-2 and is SHUT DOWN meanwhile: 3 MB",
            "this ends failover",
        ],
    )?;
    assert_runs_on(rack, 101, 0)?;

    rack.servers[2].run(&format!("({HOLD_ARCHIVE_LOCK})"))?;
    rack.run_and_show(
        0,
        "hostname | cias leave --mail night@example.com",
        &["has left the cluster"],
    )?;
    rack.wait_until_off(0)?;
    for to in ["To: night@", "To: admin@"] {
        rack.wait_for_mail(&[to, "pve-rack-a-0-1 has left", "guest 102 is on"])?;
    }
    rack.wait_until_healthy(2)?;

    for (id, index) in [(100, 1), (101, 2), (102, 2)] {
        assert_runs_on(rack, id, index)?;
    }
    let disk = moved_disk(rack, 102);
    rack.servers[2].run(&format!(
        "qm status 103 | grep stopped && grep -q 0-1 {disk}"
    ))?;
    for id in [110, 111] {
        rack.servers[2].run(&rack.container_runs(id))?;
    }
    rack.servers[2].run(&format!("[ -s {} ]", rack.container_data(111)))?;
    rack.wait_on_each(
        "vma config /var/lib/vz/dump/zentyal.tar.vma && cat /mnt/mfs/one/{1..12} | cmp - <(seq 12)",
    )?;

    first.power_on()?;
    rack.wait_on(0, "cias status | grep 'has left its cluster' && [ -e /etc/pve/local ] && ! pgrep 'corosync|keepalived|mfs'")?;
    first.run_expecting(
        "ssh -o BatchMode=yes -o StrictHostKeyChecking=no 10.254.1.1 true",
        255,
        &["Permission denied"],
    )?;
    first.power_off()?;

    rack.run_and_show(
        2,
        "cias leave --stay --yes",
        &["chunks keep 1 of 2 copies", "runs on alone"],
    )?;
    rack.servers[2].run("touch /etc/pve/alone && ! pgrep 'corosync|keepalived'")?;
    rack.servers[2].power_off()?;
    rack.wait_until_healthy(1)?;
    rack.servers[1].run_expecting(
        "cat /mnt/mfs/one/{1..12} | cmp - <(seq 12) && cias leave --yes",
        5,
        &["the only node"],
    )?;
    Ok(())
}

/// Gives a node guests for each outcome of its removal: restarted elsewhere, restored, or lost.
pub(crate) fn populate(rack: &Rack, index: usize) -> Result<()> {
    let node = &rack.servers[index];
    for (id, storage) in [(102, "local"), (104, "a_mfs")] {
        node.run(&define_guest_command(
            id,
            storage,
            &format!("-journal /root/guest-{id}"),
        ))?;
        node.run(&format!(
            "sed -i /onboot/d /etc/pve/local/qemu-server/{id}.conf && qm start {id} && qm stop {id}"
        ))?;
    }
    for (id, storage) in [(101, "a_mfs"), (103, "local")] {
        start_guest(rack, index, id, storage)?;
    }
    node.run("vzdump 102 -storage a_mfs")?;
    node.run(rack.shell().start_shared_container)?;
    rack.wait_until_guest_protected(101)?;
    rack.wait_on_each("grep -F '\"guests\":[101]' /run/cias/guard.json | grep -F '\"local\":[103]'")
}

/// Checks what has become of the guests of [`populate`] after their node's removal.
pub(crate) fn check_guests_adopted(rack: &Rack, index: usize, name: &str) -> Result<()> {
    wait_for_guest_host(rack, 101)?;
    let container = rack.shell().container_config;
    rack.servers[index].run(&format!("cd /etc/pve && ls nodes/*/qemu-server/{{102,104}}.conf nodes/*/{container} priv/cias/removed/{name}/qemu-server-103.conf && [ ! -e nodes/{name} ] && ! grep {name} priv/authorized_keys"))?;
    rack.wait_for_mail(&[&format!("{name} was removed"), "qemu-server-103.conf"])
}

/// What an administrator sets up on a node, and a check that it is there.
const MAKE_SETTINGS: &str = "printf '\\niface vmbr1 inet static\\n\\taddress 172.31.0.3\\n\\tnetmask 255.255.255.0\\n' >>/etc/network/interfaces \
    && cd /etc/pve/local && printf '[RULES]\\nIN ACCEPT -p tcp -dport 9100\\n' >host.fw \
    && cat pve-ssl.key >pveproxy-ssl.key && cat pve-ssl.pem >pveproxy-ssl.pem && cat pve-ssl.key pve-ssl.pem >/root/own.pem";
const HAS_SETTINGS: &str = "grep '^.address 172.31.0.3' /etc/network/interfaces && cd /etc/pve/local && grep 9100 host.fw \
    && cat pveproxy-ssl.key pveproxy-ssl.pem | cmp - /root/own.pem && ! cmp pve-ssl.pem pveproxy-ssl.pem";

/// Waits until a removed server of three has joined again, which on 9 it does under its old name.
pub(crate) fn wait_until_returned(rack: &Rack, index: usize) -> Result<()> {
    let name = match rack.platform {
        Platform::Pve3 => NODE_NAMES[3],
        Platform::Pve9 => NODE_NAMES[index],
    };
    let has_name = format!("ls -d /var/lib/cias/saved/*-removed && hostname | grep {name}");
    rack.wait_on(index, &has_name)?;
    rack.wait_on(index, "[ ! -e /var/lib/cias/former-identity.json ]")
}

pub(crate) fn remove_dead(rack: &mut Rack) -> Result<()> {
    populate(rack, 0)?;
    rack.servers[0].run(MAKE_SETTINGS)?;
    let count_starts = &format!(
        "{} | grep -c pve-rack-a-0-1",
        rack.shell().list_pmxcfs_starts
    );
    let before = rack.servers[0].run(count_starts)?;
    rack.sync_disks()?;
    rack.servers[0].power_off()?;

    rack.wait_on(1, "cias status | grep 'pve-rack-a-1-. is the Master'")?;
    rack.servers[1].run_expecting("cias remove nobody", 3, &NODE_NAMES[..3])?;
    rack.servers[1].run_expecting("cias remove 10.254.0.1", 5, &["MAKE SURE"])?;
    rack.run_and_show(
        1,
        "cias remove pve-rack-a-0-1 --yes",
        &["guest 102 is on", "RESTORED", "left to you"],
    )?;
    check_guests_adopted(rack, 1, NODE_NAMES[0])?;
    rack.wait_until_joined(2)?;

    rack.run_and_show(
        2,
        "cias remove pve-rack-a-0-1 --yes",
        &["is no member any more", "removed/pve-rack-a-0-1/files-1"],
    )?;

    rack.servers[0].power_on()?;
    wait_until_returned(rack, 0)?;
    rack.wait_until_joined(3)?;
    ensure!(
        rack.servers[0].run(count_starts)? == before,
        "the removed node has started pmxcfs with its old database"
    );
    rack.servers[0].run(HAS_SETTINGS)?;
    rack.servers[0].run("[ -s /var/lib/vz/removed-pve-rack-a-0-1/images/103/disk.raw ] && [ -z \"$(qm list)\" ] && [ -z \"$(ls /etc/pve/priv/cias/returning)\" ]")?;
    rack.wait_on(
        0,
        "grep -r removed-pve-rack-a-0-1/images/102 /etc/pve/priv/cias/set-aside",
    )?;
    rack.wait_until_healthy(3)?;
    ensure!(
        rack.count_mails(&["pve-rack-a-0-1 was removed"]) == 1,
        "the removal was mailed twice"
    );
    Ok(())
}

pub(crate) fn remove_living(rack: &mut Rack) -> Result<()> {
    start_guest(rack, 1, 101, "a_mfs")?;
    rack.run_and_show(
        0,
        "cias remove pve-rack-a-1-1 --yes",
        &["guest 101 is on", "has left the cluster"],
    )?;
    rack.wait_until_off(1)?;
    rack.wait_for_mail(&["pve-rack-a-1-1 has left"])?;
    rack.wait_until_healthy(1)?;
    assert_runs_on(rack, 101, 0)
}

pub(crate) fn maintenance(rack: &mut Rack) -> Result<()> {
    if rack.has_ha_manager() {
        guests_with_rules_are_left_to_ha_manager(rack)?;
    }
    bound_guest_is_off_for_the_maintenance(rack)?;
    node_is_off_in_maintenance(rack)?;
    state_files::check(rack)?;
    cut_off_node_is_removed(rack)?;
    one_of_two_nodes_is_not_removed(rack)?;
    role_is_switched_by_hand(rack)?;
    removed_chunkserver_is_forgotten(rack)
}

/// On the last node, 106 prefers it, 107 is pinned to it, and 108 is kept apart from 109.
fn guests_with_rules_are_left_to_ha_manager(rack: &Rack) -> Result<()> {
    let [master, other, home] = [0, 1, 2].map(|index| NODE_NAMES[index]);
    let places = [(106, 2), (107, 2), (108, 2), (109, 1)];
    for (id, index) in places {
        let define = define_guest_command(id, "a_mfs", "-name idle");
        // Without "Start at boot", the agent does not add the resource again after its removal.
        rack.servers[index].run(&format!(
            "{define} && qm set {id} -onboot 0 && ha-manager add vm:{id}"
        ))?;
    }
    for (id, _) in places {
        rack.wait_until_guest_protected(id)?;
    }
    let rules = format!(
        "node-affinity: home\n\tresources vm:106\n\tnodes {home}\n\n\
         node-affinity: licence\n\tresources vm:107\n\tnodes {home}\n\tstrict 1\n\n\
         resource-affinity: apart\n\tresources vm:108,vm:109\n\taffinity negative\n"
    );
    let node = &rack.servers[2];
    node.run(&format!("echo '{rules}' >/etc/pve/ha/rules.cfg"))?;

    node.run_expecting(
        "cias maintenance on --force",
        5,
        &["guest 107 cannot move", "--stop-guests"],
    )?;
    rack.run_and_show(
        2,
        "cias maintenance on --stop-guests && ! qm list | grep running",
        &[
            "guest 107 is off until",
            &format!("guest 108 is on {master}"),
        ],
    )?;
    rack.wait_until_guest_protected(106)?;
    rack.wait_until_guest_protected(108)?;
    let back = [106, 108].map(|id| format!("guest {id} is on {home}"));
    rack.run_and_show(
        2,
        "cias maintenance off",
        &[&back[0], &back[1], "guest 107 runs again"],
    )?;
    node.run(&format!(
        "ha-manager status | grep 'vm:109 ({other}, started)'"
    ))?;

    node.run("rm /etc/pve/ha/rules.cfg")?;
    for (id, _) in places {
        rack.wait_until_guest_protected(id)?;
        node.run(&format!("ha-manager remove vm:{id}"))?;
    }
    rack.wait_on(2, "! grep vm: /etc/pve/ha/manager_status")?;
    for (id, index) in places {
        rack.servers[index].run(&format!(
            "qm stop {id} && rm /etc/pve/local/qemu-server/{id}.conf"
        ))?;
    }
    Ok(())
}

/// The node loses power in its maintenance, while it coordinates another operation.
fn bound_guest_is_off_for_the_maintenance(rack: &Rack) -> Result<()> {
    let node = &rack.servers[2];
    let stop = "cias maintenance on --stop-guests && qm status 105 | grep stopped";
    let end = format!("cias maintenance off {}", NODE_NAMES[2]);
    start_bound_guest(rack, 2, 105)?;
    node.run_expecting("cias maintenance on --force", 5, &["--stop-guests"])?;

    if rack.has_ha_manager() {
        node.run("ha-manager add vm:105")?;
        rack.wait_until_guest_protected(105)?;
    }
    rack.run_and_show(2, stop, &["guest 105 is off until"])?;
    rack.run_and_show(1, &end, &["guest 105 runs again"])?;
    assert_runs_on(rack, 105, 2)?;
    if rack.has_ha_manager() {
        node.run("ha-manager remove vm:105")?;
    }

    rack.run_and_show(2, stop, &["guest 105 is off until"])?;
    node.run("setsid sh -c 'sleep 999 | cias rotate' </dev/null >/root/asks 2>&1 &")?;
    rack.wait_on(2, "grep 'to go on' /root/asks")?;
    rack.servers[1].run_expecting(&end, 6, &["`cias rotate` is running on"])?;
    node.power_off()?;
    rack.wait_on(1, "cias status | grep '2 of 3 voters'")?;
    rack.wait_on(1, &format!("{end} | grep 'guest 105 starts again once'"))?;

    node.power_on()?;
    assert_runs_on(rack, 105, 2)?;
    rack.wait_on(2, "[ ! -e /etc/pve/local/cias-stopped-guests.json ]")?;
    node.run("qm stop 105 && rm /etc/pve/local/qemu-server/105.conf")?;
    rack.wait_until_healthy(3)
}

fn node_is_off_in_maintenance(rack: &Rack) -> Result<()> {
    start_guest(rack, 0, 101, "a_mfs")?;
    rack.wait_until_guest_protected(101)?;
    rack.run_and_show(
        0,
        "cias maintenance on",
        &[
            "guest 101 is on pve-rack-a-1-2",
            "pve-rack-a-1-1 is the Master",
        ],
    )?;
    if rack.has_ha_manager() {
        rack.wait_on(1, "ha-manager status | grep 'pve-rack-a-0-1 (maintenance'")?;
    }

    rack.servers[0].run("poweroff")?;
    rack.wait_until_off(0)?;
    rack.wait_on(1, "cias watch nodes | grep 'in maintenance' && cias doctor")?;
    rack.run_and_show(1, "cias watch nodes --later 999", &["in maintenance"])?;
    rack.servers[0].power_on()?;
    rack.wait_until_healthy(3)?;
    rack.run_and_show(
        0,
        "cias maintenance off",
        &["guest 101 is on pve-rack-a-0-1"],
    )?;
    assert_runs_on(rack, 101, 0)
}

/// The node runs on with its guest frozen, or is reset by the HA manager.
fn cut_off_node_is_removed(rack: &Rack) -> Result<()> {
    rack.wait_on(
        1,
        "grep -E '0-1[^[]*\\[[^[]*\\[101\\]' /run/cias/guard.json",
    )?;
    rack.wait_until_guest_protected(101)?;
    rack.drop_traffic(Traffic::Port(0))?;

    let is_fenced = if rack.has_ha_manager() {
        "[ ! -e /etc/pve/nodes/pve-rack-a-0-1/qemu-server/101.conf ]"
    } else {
        "grep guarded /run/cias/steward.json"
    };
    rack.wait_on(
        1,
        &format!("cias watch nodes | grep 'more minutes' && {is_fenced}"),
    )?;
    rack.run_and_show(1, "cias watch nodes --later 25", &["more minutes"])?;
    // A node is not removed while its guest is still starting on another.
    rack.wait_on(
        1,
        "cias watch nodes --later 30 --dry-run | grep '0-1 is removed'",
    )?;
    let cluster_conf = rack.shell().cluster_conf;
    rack.run_and_show(
        1,
        &format!("cias watch nodes --later 30 --dry-run && grep -q 0-1 {cluster_conf}"),
        &["is removed"],
    )?;
    rack.run_and_show(1, "cias watch nodes --later 30", &["is no member any more"])?;
    rack.wait_on(1, "cias status | grep '2 of 2 voters'")?;

    // ha-manager does not spare the Master.
    let host = if rack.has_ha_manager() { 1 } else { 2 };
    assert_runs_on(rack, 101, host)
}

fn one_of_two_nodes_is_not_removed(rack: &Rack) -> Result<()> {
    // With two votes, the HA manager must have let go of its watchdog.
    rack.wait_on_each("[ ! -e /run/watchdog-mux.active ]")?;
    // The voter set changes by one vote at a time, so the Master gets its second vote only after the
    // removed node has lost its own. Until then it needs the other node.
    rack.wait_on(
        1,
        "grep 'the voters are' /var/log/cias/master.log | tail -n 1 | grep '1-1 (2 votes)'",
    )?;
    rack.expect_no_reset(|| {
        rack.servers[2].power_off()?;
        rack.wait_on(1, "cias watch nodes | grep 'more minutes'")?;
        rack.run_and_show(1, "cias watch nodes --later 30", &["only two nodes"])?;
        rack.wait_for_mail(&[
            "pve-rack-a-1-2 is unreachable",
            "`cias remove pve-rack-a-1-2`",
        ])?;
        Ok(())
    })?;

    rack.servers[2].power_on()?;
    rack.pass_traffic(Traffic::Port(0))?;
    wait_until_returned(rack, 0)?;
    rack.wait_until_healthy(3)?;
    wait_for_guest_host(rack, 101)?;
    Ok(())
}

fn role_is_switched_by_hand(rack: &Rack) -> Result<()> {
    let successor = (rack.wait_for_holder_of_vip()? + 1) % 3;
    rack.run_and_show(successor, "cias switch", &["this node is the Master, and"])?;
    ensure!(
        rack.wait_for_holder_of_vip()? == successor,
        "server {successor} has not got the VIP"
    );
    rack.run_and_show(successor, "cias release", &["has its own priority again"])?;
    rack.wait_until_healthy(3)
}

/// The removed node may have connected under its old address when its port came back.
fn removed_chunkserver_is_forgotten(rack: &Rack) -> Result<()> {
    reach_metadata_server(rack.net)?;
    rack.wait_on(rack.wait_for_holder_of_vip()?, "cias watch nodes")?;
    let listed = rack.retry(|| rack.chunkservers())?;
    ensure!(
        listed.len() == 3,
        "found the chunkservers {listed:?}, wanted 3"
    );
    Ok(())
}
