//! Faults in which guests must not be frozen, moved or thawed too soon.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cias_election::master::fencing_policy::FencingClass;
use cias_firstboot::master::guests::site_maintenance;

use super::{
    add_keys, back_up, configure, create, is_classified, is_frozen, journal, moves_to, ran_on,
    resets, writes_on,
};
use crate::node_shell::creation;
use crate::soak::round::Round;

/// Longer than the Master waits before it takes guests.
const OUTAGE: Duration = Duration::from_mins(1);

/// Lets an outage last, and fails if a guest is frozen meanwhile.
fn runs_throughout(round: &Round, index: usize, id: u32, outage: Duration) -> Result<()> {
    let begin = Instant::now();
    round.until("the outage to pass", |round| {
        is_frozen(round, index, id) || begin.elapsed() >= outage
    })?;
    ensure!(!is_frozen(round, index, id), "the guest {id} is frozen");
    Ok(())
}

fn has_lease_again(round: &Round, index: usize) -> Result<()> {
    round.until("a new lease", |round| {
        round.nodes[index]
            .view()
            .is_some_and(|view| view.fencing.heartbeat.has_lease)
    })?;
    ensure!(
        !round.nodes[index].wants_reset(),
        "a machine restarts without need"
    );
    Ok(())
}

/// A node with a local guest is cut off for a while. The guest has an archive, and is not rolled
/// back to it.
pub fn cable_pulled(round: &mut Round) -> Result<()> {
    create(round, 2, 100, "local")?;
    back_up(round, 2, 100)?;
    is_classified(round, 2, 100, FencingClass::Local)?;

    round.nodes[2].connect(false)?;
    runs_throughout(round, 2, 100, OUTAGE)?;
    round.mails(0, "restored from a backup only after 30 minutes")?;
    writes_on(round, 2, 100)?;

    round.nodes[2].connect(true)?;
    has_lease_again(round, 2)?;
    writes_on(round, 2, 100)?;
    ran_on(round, 100, &[2], true)
}

/// The node stays cut off until the node watcher's time is over. It freezes its guest before the
/// copy starts.
pub fn restored_late(round: &mut Round) -> Result<()> {
    configure(round, "[watch]\nminutes = 2\n")?;
    create(round, 2, 102, "local")?;
    back_up(round, 2, 102)?;
    is_classified(round, 2, 102, FencingClass::Local)?;

    round.nodes[2].connect(false)?;
    runs_throughout(round, 2, 102, Duration::from_secs(20))?;
    let watch = || round.nodes[0].run("cias watch nodes");
    watch()?;
    round.pass(OUTAGE)?;
    round.pass(OUTAGE)?;
    ensure!(
        is_frozen(round, 2, 102),
        "the guest still runs when its restore is due"
    );
    ensure!(
        !journal(round, 102).contains(&round.nodes[1].place.name),
        "the watcher was not waited for"
    );

    let output = watch()?;
    ensure!(
        output.contains("its local guests are restored"),
        "found {output:?}"
    );
    moves_to(round, 1, 102)?;
    ran_on(round, 102, &[2, 1], false)?;

    round.nodes[2].connect(true)?;
    has_lease_again(round, 2)
}

/// `guests.takeover = "leave"` is set on a node that is cut off, and whose guest already runs
/// elsewhere.
pub fn setting_changed(round: &mut Round) -> Result<()> {
    create(round, 2, 101, "a_mfs")?;
    round.nodes[2].connect(false)?;
    moves_to(round, 1, 101)?;

    add_keys(round, 2, "[guests]\ntakeover = \"leave\"\n")?;
    ensure!(
        is_frozen(round, 2, 101),
        "the new setting has thawed a guest that runs elsewhere"
    );
    round.nodes[2].connect(true)?;
    resets(round, 2)?;

    round.boot(2)?;
    writes_on(round, 1, 101)?;
    ran_on(round, 101, &[2, 1], true)
}

/// The founder of two is off, and the administrator thaws the other node's guest.
pub fn thawed_by_hand(round: &mut Round) -> Result<()> {
    configure(round, "[guests]\nrestore_minutes = 0\n")?;
    create(round, 1, 102, "local")?;
    is_classified(round, 1, 102, FencingClass::Movable)?;
    round.strike(|round| round.power_off(0))?;
    round.until("a frozen guest", |round| is_frozen(round, 1, 102))?;

    let refused = round.nodes[1].output("echo yes | cias thaw")?;
    ensure!(
        refused.code == 5 && refused.stderr.contains("RUNS TWICE"),
        "found {refused:?}"
    );
    ensure!(
        is_frozen(round, 1, 102),
        "the guest was thawed without the node's name"
    );
    round.nodes[1].run("hostname | cias thaw")?;
    writes_on(round, 1, 102)?;

    round.boot(0)?;
    round.whole(2)?;
    has_lease_again(round, 1)?;
    ran_on(round, 102, &[1], true)
}

/// The switch comes back from an outage and no longer passes corosync's multicast.
pub fn no_quorum(round: &mut Round) -> Result<()> {
    create(round, 2, 101, "a_mfs")?;
    round.strike(|round| round.nodes.iter().try_for_each(|node| node.connect(false)))?;
    for node in &round.nodes {
        node.run(": >/run/no-corosync")?;
    }
    round.until("a frozen guest", |round| is_frozen(round, 2, 101))?;

    round.nodes.iter().try_for_each(|node| node.connect(true))?;
    writes_on(round, 2, 101)?;
    round.nodes[2].run("grep 'may run, says every member' /var/log/cias/master.log")?;

    for node in &round.nodes {
        node.run("rm /run/no-corosync")?;
    }
    round.whole(3)?;
    has_lease_again(round, 2)?;
    ran_on(round, 101, &[2], true)
}

/// In a site without a gateway, VM 100 stays on its healthy node when the Master changes.
pub fn no_gateway(round: &mut Round) -> Result<()> {
    create(round, 2, 100, "a_mfs")?;
    round.nodes[1].run("cias switch")?;
    round.mails(1, "no change is missing")?;
    // A new Master checks the guests every 8 s.
    round.pass(Duration::from_secs(20))?;

    writes_on(round, 2, 100)?;
    ran_on(round, 100, &[2], true)
}

/// While the whole site is in maintenance nothing is frozen or taken, not even by a Master that
/// does not know of it.
pub fn site_maintenance(round: &mut Round) -> Result<()> {
    create(round, 2, 101, "a_mfs")?;
    site_maintenance::begin(&round.nodes[2].root()?)?;
    round.until("the maintenance", |round| {
        round.nodes[0].view().is_some_and(|view| {
            view.heartbeats()
                .any(|(_, heartbeat)| heartbeat.is_suspended)
        })
    })?;

    round.nodes[2].connect(false)?;
    runs_throughout(round, 2, 101, OUTAGE)?;
    round.nodes[2].connect(true)?;
    has_lease_again(round, 2)?;

    site_maintenance::end(&round.nodes[2].root()?)?;
    writes_on(round, 2, 101)?;
    ran_on(round, 101, &[2], true)
}

/// A node is cut off with a guest that cannot start elsewhere, and one that only a backup has
/// started.
pub fn not_startable(round: &mut Round) -> Result<()> {
    create(round, 2, 101, "a_mfs")?;
    round.nodes[2].run(&creation(102, "a_mfs", "-S"))?;
    round.nodes[2].run(
        "cd /etc/pve/local/qemu-server && echo 'lock: snapshot' >>101.conf && echo 'lock: backup' >>102.conf",
    )?;
    is_classified(round, 2, 102, FencingClass::BackupOnly)?;

    round.nodes[2].connect(false)?;
    round.mails(0, "guest 101 of pve-rack-a-1-2 DID NOT START")?;
    round.nodes[2].connect(true)?;
    has_lease_again(round, 2)?;

    writes_on(round, 2, 101)?;
    round.nodes[2]
        .run("cd /etc/pve/local/qemu-server && ls 102.conf && sed -i /lock/d 101.conf")?;
    ensure!(
        !journal(round, 101).contains(&round.nodes[1].place.name),
        "the locked guest has run elsewhere"
    );
    ran_on(round, 101, &[2], true)
}

/// A node dies during a live migration, whose target process waits on. That delays neither another
/// guest nor the mail.
pub fn move_stuck(round: &mut Round) -> Result<()> {
    const PID_FILE: &str = "/var/run/qemu-server/103.pid";
    create(round, 2, 101, "a_mfs")?;
    round.nodes[2].run(&creation(103, "a_mfs", ""))?;
    round.nodes[2].run("echo 'lock: migrate' >>/etc/pve/local/qemu-server/103.conf")?;
    round.nodes[0].run(&format!(
        "mkdir -p /var/run/qemu-server && setsid -f bash -c 'exec -a kvm qm -pidfile {PID_FILE} -S' >/dev/null 2>&1 </dev/null"
    ))?;
    round.until("both ends of the migration", |round| {
        round.nodes[0].view().is_some_and(|view| {
            view.heartbeats()
                .filter(|(_, heartbeat)| heartbeat.runs(103))
                .count()
                == 2
        })
    })?;

    round.power_off(2)?;
    round.mails(0, "guest 101 of pve-rack-a-1-2 runs on")?;
    round.mails(0, "guest 103 of pve-rack-a-1-2 WAITS to start")?;

    round.nodes[0].run(&format!("kill $(cat {PID_FILE})"))?;
    round.mails(0, "guest 103 of pve-rack-a-1-2 runs on")?;
    round.boot(2)?;
    round.whole(3)
}
