//! Clusters whose `/etc/pve` is broken, or that have lost nodes at a bad moment.

use anyhow::{Result, ensure};
use cias_platform::Platform;
use cias_platform::cluster::daemon::KEEP_STOPPED_MARKER;

use super::findings::{apply_remedy, wait_for_finding};
use super::{assert_runs_on, start_guest};
use crate::node_shell::{IS_REACHABLE_BY_SSH, quorum_is};
use crate::rack::{NODE_NAMES, Rack, RackServer};

/// A NAS with the only archive of guest 103. A directory stands in for the mount, as containers
/// have no NFS.
const MOVE_ARCHIVE_TO_NAS: &str = "vzdump 103 -storage a_mfs && mkdir -p /mnt/pve/nas/dump && mv /mnt/mfs/a/dump/*-103-* /mnt/pve/nas/dump \
    && : >/mnt/pve/nas/dump/vzdump-qemu-103-2099_01_01-00_00_00.vma.dat";

/// Delays one join beyond the time after which the watchdog resets a node.
const SLOW_PVECM: &str =
    "#!/bin/sh\n[ $1 != add ] || { rm /usr/sbin/pvecm; sleep 70; }\nexec /usr/bin/pvecm \"$@\"\n";

pub(crate) fn database_corrupt(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (index, id, storage) in [(1, 101, "a_mfs"), (2, 102, "local"), (2, 103, "local")] {
        start_guest(rack, index, id, storage)?;
    }
    rack.servers[2].run(MOVE_ARCHIVE_TO_NAS)?;
    rack.servers[2].run(rack.shell().add_nas_directory)?;

    let guest_pid = || rack.servers[1].run("pgrep -f ^guest-101");
    let before = guest_pid()?;
    rack.expect_no_reset(|| {
        if rack.has_ha_manager() {
            rebuild_under_armed_watchdog(rack)?;
        }
        rack.servers[1].run(rack.shell().damage_database)?;
        apply_remedy(rack, 0, "pmxcfs-down", "")?;
        rack.servers[1].run("qm status 101 && grep rubbish /var/lib/cias/saved/*/config.db")?;
        rack.wait_until_guest_protected(101)?;
        rack.wait_on_each("grep -q /mnt/pve/nas /var/lib/cias/etc-pve.json")
    })?;
    ensure!(guest_pid()? == before, "guest 101 did not run on");

    rack.servers[2].run("qm stop 102 && qm stop 103 && rm /var/lib/vz/images/103/*")?;
    damage_all_databases(rack)?;
    rack.run_and_show(
        1,
        "cias rebuild --dry-run && [ ! -e /etc/pve/local ]",
        &["guest 103 belongs to pve-rack-a-1-2"],
    )?;
    rack.run_and_show(
        1,
        "echo DLLL-CIAS | cias rebuild",
        &["guest 103 is on pve-rack-a-1-2, RESTORED from /mnt/pve/nas"],
    )?;
    rack.wait_until_healthy(3)?;
    for (id, index) in [(101, 1), (102, 2), (103, 2)] {
        assert_runs_on(rack, id, index)?;
    }
    ensure!(
        rack.has_ha_manager() || guest_pid()? == before,
        "guest 101 did not run on"
    );
    rack.wait_on_each("grep rubbish /var/lib/cias/saved/*-rebuild/config.db")?;
    rack.wait_for_mail(&["the cluster was rebuilt"])
}

/// The second server has an HA guest, and is without a cluster for longer than its watchdog allows.
fn rebuild_under_armed_watchdog(rack: &Rack) -> Result<()> {
    rack.wait_until_watchdog_armed(1, 101)?;
    rack.servers[1].write_file("/usr/sbin/pvecm", 0o755, SLOW_PVECM)?;
    rack.run_and_show(0, "cias rebuild --yes", &["the HA manager is disarmed"])?;
    rack.servers[1].run("[ ! -e /usr/sbin/pvecm ]")?;
    rack.wait_until_healthy(3)?;
    rack.wait_until_watchdog_armed(1, 101)
}

/// No command can keep an HA manager from resetting the second server after that.
fn damage_all_databases(rack: &Rack) -> Result<()> {
    let damage = || {
        for server in &rack.servers {
            server.run(rack.shell().damage_database)?;
        }
        Ok(())
    };
    if !rack.has_ha_manager() {
        return damage();
    }

    rack.expect_reset(1, || {
        damage()?;
        rack.servers[0].run_expecting("cias rebuild --yes", 5, &["cannot be disarmed"])?;
        Ok(())
    })
}

/// Neither of two nodes has quorum without the other, and after a boot without databases nothing is
/// mounted.
pub(crate) fn databases_of_two(rack: &mut Rack) -> Result<()> {
    let guests = [(0, 101, "a_mfs"), (1, 102, "local")];
    for (index, id, storage) in guests {
        start_guest(rack, index, id, storage)?;
    }
    let corosync = rack.shell().cluster_service;
    let damage_database = rack.shell().damage_database;
    rack.servers[1].run(&format!("service {corosync} stop; {damage_database}"))?;
    // systemd has started corosync along with pmxcfs.
    rack.servers[1].run(&format!("! pgrep -x corosync || service {corosync} stop"))?;
    rack.wait_on(0, &quorum_is(false))?;
    rack.run_and_show(
        0,
        "cias doctor --fix",
        &["if that fails, keep the database"],
    )?;
    rack.wait_on(0, "grep -q 102.conf /var/lib/cias/etc-pve.json")?;

    for server in &rack.servers {
        server.run(damage_database)?;
    }
    rack.cut_site_power()?;
    rack.servers.iter().try_for_each(RackServer::power_on)?;
    rack.wait_on_each(IS_REACHABLE_BY_SSH)?;
    rack.servers[1].run_expecting(
        "cias doctor --fix",
        1,
        &["if its database is damaged: `cias rebuild`"],
    )?;
    rack.run_and_show(1, "cias rebuild --yes", &["the cluster was created again"])?;
    rack.wait_until_healthy(2)?;
    for (index, id, _) in guests {
        assert_runs_on(rack, id, index)?;
    }
    if rack.platform == Platform::Pve9 {
        // Only then does a shutdown stop the guests.
        rack.wait_on_each("systemctl is-active pve-guests")?;
    }
    Ok(())
}

pub(crate) fn two_histories(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    start_guest(rack, 1, 101, "a_mfs")?;
    rack.wait_until_guest_protected(101)?;
    rack.servers[2].run(rack.shell().run_pmxcfs_alone)?;
    rack.wait_on(0, "echo 'user:ann@pve:1:0::::::' >/etc/pve/user.cfg")?;
    start_guest(rack, 0, 102, "local")?;
    start_guest(rack, 2, 103, "local")?;
    rack.servers[2].run(
        "qm stop 103 && echo 'name: renamed' >>/etc/pve/nodes/pve-rack-a-1-1/qemu-server/101.conf",
    )?;

    wait_for_finding(rack, 2, "two-histories")?;
    rack.servers[0].run_expecting("cias doctor --fix", 1, &["cias rebuild"])?;
    rack.servers[1].run("service ssh stop")?;
    rack.servers[0].run_expecting("cias rebuild --yes", 5, &["--without pve-rack-a-1-1"])?;
    rack.servers[0].run_expecting(
        "cias rebuild --yes --without pve-rack-a-1-1",
        5,
        &["is heard"],
    )?;
    rack.servers[1].run("service ssh start")?;

    rack.expect_no_reset(|| {
        apply_remedy(rack, 0, "two-histories", "DLLL-CIAS")?;
        rack.wait_until_healthy(3)
    })?;
    for (id, index) in [(101, 1), (102, 0), (103, 2)] {
        assert_runs_on(rack, id, index)?;
    }
    rack.wait_on_each(
        "grep ann /etc/pve/user.cfg && grep renamed /etc/pve/nodes/*/qemu-server/101.conf",
    )?;
    rack.servers[0].run_expecting(
        "tar tf /var/lib/cias/saved/*/etc-pve.tar",
        0,
        &[&rack.shell().cluster_conf.replace("/etc/pve", NODE_NAMES[2])],
    )?;
    rack.wait_for_mail(&["guest 101 differs between the nodes"])
}

/// One node's pmxcfs is stopped, and then the Master's dies. Only the second is started again.
pub(crate) fn pmxcfs_dead(rack: &mut Rack) -> Result<()> {
    start_guest(rack, 0, 101, "a_mfs")?;
    let guest_pid = || rack.servers[0].run("pgrep -f ^guest-101/kvm");
    let before = guest_pid()?;

    rack.servers[2].run("service pve-cluster stop")?;
    rack.servers[0].run(rack.shell().end_pmxcfs)?;
    rack.wait_for_mail(&["pmxcfs had ended, and was started again"])?;
    rack.wait_on(0, "touch /etc/pve/user.cfg")?;
    rack.note("the Master has its /etc/pve again");

    // An agent logs this at its first check, long before it restarts anything.
    rack.servers[2]
        .run("! grep 'pmxcfs has ended' /var/log/cias/agent.log && [ ! -e /etc/pve/local ]")?;
    rack.servers[2].run("service pve-cluster start")?;
    rack.wait_until_healthy(3)?;
    ensure!(guest_pid()? == before, "guest 101 did not run on");
    Ok(())
}

/// Makes a node freeze its local guests as soon as its lease ends.
const FREEZE_LOCAL_GUESTS: &str =
    "sed -i 's/^restore_minutes = .*/restore_minutes = 0/' /etc/cias/site.toml";

/// When corosync ends, pmxcfs keeps its last state. Nothing may act on that state.
pub(crate) fn cman_dead(rack: &mut Rack) -> Result<()> {
    rack.wait_on_each(&format!("touch {KEEP_STOPPED_MARKER}"))?;
    frozen_master_spares_a_guest_that_it_does_not_know(rack)?;
    fix_spares_the_only_live_database(rack)?;
    rebuild_ignores_a_frozen_database(rack)?;
    if rack.has_ha_manager() {
        agent_is_faster_than_the_watchdog(rack)?;
    }
    Ok(())
}

fn frozen_master_spares_a_guest_that_it_does_not_know(rack: &Rack) -> Result<()> {
    let shell = rack.shell();
    if !rack.has_ha_manager() {
        rack.servers[1].run(FREEZE_LOCAL_GUESTS)?;
        rack.wait_on(
            1,
            r#"grep '"local_grace":{"secs":0,' /run/cias/steward.json"#,
        )?;
    }

    rack.servers[0].run(shell.end_corosync)?;
    rack.wait_on(0, shell.has_pmxcfs_lost_corosync)?;
    for observer in [0, 1] {
        let blamed = wait_for_finding(rack, observer, "pmxcfs-behind")?.node;
        ensure!(
            blamed == NODE_NAMES[0],
            "the doctor on server {observer} blames {blamed}, wanted {}",
            NODE_NAMES[0]
        );
    }

    rack.wait_on(1, "touch /etc/pve/user.cfg")?;
    start_guest(rack, 1, 120, "local")?;
    let guest_pid = || rack.servers[1].run("pgrep -f ^guest-120/kvm");
    let before = guest_pid()?;

    if !rack.has_ha_manager() {
        let_lease_expire(rack)?;
    }

    rack.servers[0].run(&format!(
        "{} && rm {KEEP_STOPPED_MARKER}",
        shell.has_pmxcfs_lost_corosync
    ))?;
    rack.wait_for_mail(&[&format!(
        "{} had ended, and was started again",
        shell.cluster_service
    )])?;
    assert_runs_on(rack, 120, 1)?;
    ensure!(guest_pid()? == before, "guest 120 did not run on");

    // The doctor reports a site file that differs from the others.
    if !rack.has_ha_manager() {
        rack.edit_site(
            "sed -i 's/^restore_minutes = 0$/restore_minutes = \"auto\"/' /etc/cias/site.toml",
        )?;
    }
    rack.wait_until_healthy(3)
}

/// The second server freezes its guest, and then asks the Master whether that is still its own.
fn let_lease_expire(rack: &Rack) -> Result<()> {
    rack.net.set_connected(&rack.servers[1].port(), false)?;
    rack.wait_on(1, "pgrep -r T -f ^guest-120/kvm")?;
    rack.net.set_connected(&rack.servers[1].port(), true)?;
    rack.wait_on(
        1,
        "grep 'takes no writes' /run/cias/steward.json || ! pgrep -r T -f ^guest-120/kvm",
    )
}

fn fix_spares_the_only_live_database(rack: &Rack) -> Result<()> {
    for server in &rack.servers[1..] {
        server.run("kill -KILL $(pgrep -x corosync)")?;
    }
    rack.wait_on(0, &quorum_is(false))?;
    apply_remedy(rack, 0, "no-quorum", "")?;
    rack.wait_until_healthy(3)?;
    for server in &rack.servers {
        server.run("! ls /var/lib/cias/saved/*-doctor")?;
    }
    Ok(())
}

fn rebuild_ignores_a_frozen_database(rack: &Rack) -> Result<()> {
    rack.servers[2].run(rack.shell().end_corosync)?;
    rack.wait_on(2, rack.shell().has_pmxcfs_lost_corosync)?;
    rack.servers[1].run("qm stop 120")?;
    rack.wait_on(1, "rm /etc/pve/local/qemu-server/120.conf")?;
    rack.servers[2].run(&format!(
        "[ -e /etc/pve/nodes/{}/qemu-server/120.conf ]",
        NODE_NAMES[1]
    ))?;

    let plan = rack.servers[0].run("cias rebuild --dry-run")?;
    ensure!(
        !plan.contains("guest 120"),
        "the rebuild would bring a destroyed guest back:\n{plan}"
    );
    apply_remedy(rack, 0, "pmxcfs-behind", "")?;
    rack.wait_until_healthy(3)
}

fn agent_is_faster_than_the_watchdog(rack: &Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    start_guest(rack, 0, 121, "a_mfs")?;
    rack.wait_until_watchdog_armed(0, 121)?;

    rack.expect_no_reset(|| {
        rack.servers[0].run(rack.shell().end_corosync)?;
        rack.wait_on(0, rack.shell().has_pmxcfs_lost_corosync)?;
        rack.wait_until_healthy(3)?;
        // The LRM writes its report only while it feeds the watchdog.
        rack.servers[0].run("touch /run/repaired")?;
        rack.wait_on(0, "[ /etc/pve/local/lrm_status -nt /run/repaired ]")
    })?;
    assert_runs_on(rack, 121, 0)
}

pub(crate) fn one_left(rack: &mut Rack) -> Result<()> {
    rack.servers[0].run("mfssetsclass -r 3CP /mnt/mfs/a")?;
    for (index, id) in (0..3).zip(101..) {
        start_guest(rack, index, id, "a_mfs")?;
    }
    (101..104).try_for_each(|id| rack.wait_until_guest_protected(id))?;
    let lose_two = || rack.cut_power(&[0, 1]);
    if rack.has_ha_manager() {
        rack.expect_reset(2, lose_two)?;
    } else {
        lose_two()?;
    }

    apply_remedy(rack, 2, "no-master", "DLLL-CIAS")?;
    if rack.has_ha_manager() {
        // Nothing but the administrator's word shows there that a node is off.
        let second = NODE_NAMES[1];
        rack.run_and_show(2, &format!("echo {second} | cias dead {second}"), &[])?;
    }
    apply_remedy(rack, 2, "no-quorum", NODE_NAMES[0])?;
    rack.run_and_show(
        2,
        "cias watch nodes && cias watch nodes --later 30",
        &["several nodes were unreachable at once"],
    )?;
    wait_for_finding(rack, 2, "silent")?;
    rack.run_and_show(
        2,
        &format!("echo {0} | cias remove {0}", NODE_NAMES[0]),
        &[],
    )?;
    rack.run_and_show(
        2,
        "cias rebuild --without pve-rack-a-1-1 --yes",
        &["pve-rack-a-1-1 is no member any more"],
    )?;

    // Both copies of a management file may have been on the two lost nodes.
    rack.wait_on(2, "cias export-vms")?;
    rack.servers[2].run("mkdir -p /mnt/mfsmeta && mfsmount -m -H cias-pve-master /mnt/mfsmeta")?;
    rack.servers[2].run("find /mnt/mfsmeta/trash -type f -delete && umount /mnt/mfsmeta")?;
    rack.wait_until_healthy(1)?;
    (101..104).try_for_each(|id| assert_runs_on(rack, id, 2))
}

pub(crate) fn half_joined(rack: &mut Rack) -> Result<()> {
    // On 9, the Master dies before it has told corosync to load the new configuration.
    let misses_reload = rack.platform == Platform::Pve9;
    if misses_reload {
        rack.servers[0].run("mount --bind /usr/bin/true /usr/sbin/corosync-cfgtool")?;
    }

    // The third server's join stops once it is in the cluster's configuration.
    let program = rack.shell().key_fetcher;
    let wrapper = format!("/usr/sbin/{program}");
    let script = format!(
        "#!/bin/sh\ncase $* in *corosync?authkey*) rm {wrapper}; exec sleep 999 ;; esac\nexec /usr/bin/{program} \"$@\"\n"
    );
    let third = rack.add_server()?;
    third.write_file(&wrapper, 0o755, script)?;
    third.power_on()?;
    rack.wait_on(2, &format!("[ ! -e {wrapper} ]"))?;

    // The cut must take back neither the new configuration nor the removal of the wrapper.
    rack.sync_disks()?;
    rack.cut_power(&[0, 2])?;
    rack.servers[0].power_on()?;
    if misses_reload {
        rack.wait_on(1, "cias switch && cias release")?;
        rack.servers[1].run(&format!("! grep {} /etc/pve/.members", NODE_NAMES[2]))?;
    }
    apply_remedy(rack, 1, "half-joined", NODE_NAMES[2])?;
    rack.wait_until_healthy(2)?;

    rack.servers[2].power_on()?;
    super::departures::wait_until_returned(rack, 2)?;
    rack.wait_until_healthy(3)
}
