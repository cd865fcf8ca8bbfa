//! Faults of a Master that lives on but cannot do its job.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::round::Round;
use crate::node_shell::process;

/// Moves the metadata of a node that is not the Master to a small file system of its own.
const SMALL_DISK: &str = "mfschunkserver stop && mfsmetalogger stop && mkdir /run/small \
    && mount -t tmpfs -o size=64m tmpfs /run/small && cp -a /var/lib/mfs/. /run/small \
    && mount --bind /run/small /var/lib/mfs && mfsmetalogger start && mfschunkserver start";

/// Fails if the Master changes within so many seconds.
fn role_stays(round: &Round, seconds: u64) -> Result<()> {
    let before = (round.master(), round.reign()?);
    round.pass(Duration::from_secs(seconds))?;
    ensure!(
        (round.master(), round.reign()?) == before,
        "the role has moved without need"
    );
    Ok(())
}

/// The metadata server hangs on a healthy node.
pub fn server_hangs(round: &mut Round) -> Result<()> {
    round.strike(|round| {
        round.nodes[0]
            .run(&format!("kill -STOP {}", process("mfsmaster")))
            .map(drop)
    })?;
    role_stays(round, 50)?;
    let new = round.successor(0)?;
    round.mails(new, "pve-rack-a-0-1: its metadata server has hung")?;
    round.whole(3)
}

/// All nodes lose `/etc/pve`, which moves nothing. Then all but the Master get it back.
pub fn etc_pve_lost(round: &mut Round) -> Result<()> {
    let give_back = |round: &Round, index: usize| {
        round.nodes[index]
            .run("mv /etc/pve/gone /etc/pve/local")
            .map(drop)
    };
    for node in &round.nodes {
        node.run("mv /etc/pve/local /etc/pve/gone")?;
    }
    role_stays(round, 45)?;

    give_back(round, 1)?;
    give_back(round, 2)?;
    let new = round.successor(0)?;
    round.mails(new, "pve-rack-a-0-1: its /etc/pve is not mounted")?;
    give_back(round, 0)?;
    round.whole(3)
}

/// The Master's system disk fills up. Later its successor dies while that disk is still full.
pub fn disk_full(round: &mut Round) -> Result<()> {
    round.nodes[1].run(SMALL_DISK)?;
    round.writers_go_on()?;
    round.nodes[1].run("cias switch --force")?;
    round.whole(3)?;

    round.strike(|round| {
        round.nodes[1]
            .run("! cat /dev/zero >/var/lib/mfs/ballast")
            .map(drop)
    })?;
    let second = round.successor(1)?;
    round.mails(second, "pve-rack-a-1-1: its system disk is full")?;
    round.nodes[second].run("cias release")?;
    round.writers_go_on()?;
    let third = 2 - second;
    round.until("a node that could succeed it", |round| {
        round.nodes[third]
            .view()
            .is_some_and(|view| view.vip_refusal.is_none())
    })?;

    let term = round.reign()?;
    round.strike(|round| round.power_off(second))?;
    ensure!(
        round.successor(second)? == third,
        "the node with the full disk is the Master"
    );
    ensure!(
        round.reign()? == term + 1,
        "a takeover has failed before this one"
    );
    round.writers_go_on()?;

    round.nodes[1].run("rm /var/lib/mfs/ballast")?;
    round.boot(second)?;
    round.whole(3)
}

/// The Master can no longer store a vote.
pub fn disk_read_only(round: &mut Round) -> Result<()> {
    round.nodes[0].run(
        "mount --bind /var/lib/cias /var/lib/cias && mount -o remount,bind,ro /var/lib/cias",
    )?;
    let new = round.successor(0)?;
    round.mails(new, "pve-rack-a-0-1: its system disk is read-only")?;
    round.nodes[0].run("umount /var/lib/cias")?;
    round.whole(3)
}

/// There is no Master for longer than a mount of earlier releases waited. A write of that time must
/// not fail.
pub fn master_away(round: &mut Round) -> Result<()> {
    const AWAY: Duration = Duration::from_mins(4);
    round.nodes[1].run("echo before >/mnt/mfs/disk && mkfifo /run/opened /run/go")?;
    round.nodes[1].run(
        "(exec 3<>/mnt/mfs/disk; : >/run/opened; cat /run/go; echo after. | dd conv=fsync >&3; echo $? >/run/result) \
         >/dev/null 2>&1 & cat /run/opened",
    )?;
    round.strike(|round| {
        [0, 2]
            .into_iter()
            .try_for_each(|index| round.power_off(index))
    })?;
    round.nodes[1].run(": >/run/go")?;
    let begin = Instant::now();
    while begin.elapsed() < AWAY {
        round.pass(AWAY / 4)?;
    }

    round.boot(0)?;
    round.boot(2)?;
    round.until("the end of the write", |round| {
        round.nodes[1].run("[ -s /run/result ]").is_ok()
    })?;
    let found = round.nodes[1].run("cat /run/result /mnt/mfs/disk")?;
    ensure!(
        found == "0\nafter.\n",
        "found the exit code and the content {found:?}"
    );
    round.whole(3)
}
