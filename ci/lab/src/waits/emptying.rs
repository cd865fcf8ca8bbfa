//! How long 32 HA guests take to leave a node and to return, if each migration takes 5 s.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Timings;
use crate::node_shell::create_guest_command;
use crate::rack::Rack;

const GUESTS: std::ops::RangeInclusive<u32> = 101..=132;

/// Not the Master, whose role Proxmox's mode would not move.
const NODE: usize = 1;

/// On average, a command begins so long after a round of the manager.
const HALF_ROUND: Duration = Duration::from_secs(5);

const HAS_NO_GUEST: &str = "! ls /etc/pve/local/qemu-server | grep .";

/// Proxmox's mode is the same in each release, so only one needs to be measured `beside_proxmox`.
pub(super) fn run(rack: &mut Rack, timings: &mut Timings, beside_proxmox: bool) -> Result<()> {
    rack.form_cluster(3)?;
    rack.use_real_ha_rounds()?;
    rack.wait_on_each("echo 5 >/etc/pve-standins-migration-seconds")?;
    for id in GUESTS {
        rack.servers[NODE].run(&create_guest_command(id, "a_mfs", ""))?;
    }

    let release = timings.release.clone();
    let mut contenders = vec![(
        release.as_str(),
        "cias maintenance on".to_owned(),
        "cias maintenance off".to_owned(),
    )];
    if beside_proxmox {
        let on = proxmox_command("enable", "", 0);
        let off = proxmox_command("disable", "started", GUESTS.count());
        contenders.push(("Proxmox's mode", on, off));
    }

    rack.expect_no_reset(|| {
        for (name, on, off) in contenders {
            rack.wait_on(NODE, &shows_guests("started", GUESTS.count()))?;
            let (until_empty, until_end) = time_command(rack, &on, HAS_NO_GUEST)?;
            timings.add_of(
                name,
                "emptying a node of 32 guests of 5 s each",
                until_empty,
            );
            timings.add_of(name, "emptying, until that is reported", until_end);

            let has_all = format!(
                "[ $(ls /etc/pve/local/qemu-server | wc -l) = {} ]",
                GUESTS.count()
            );
            let (_, until_end) = time_command(rack, &off, &has_all)?;
            timings.add_of(
                name,
                "the guests' return, until that is reported",
                until_end,
            );
        }
        Ok(())
    })
}

/// Succeeds if ha-manager has so many guests on this node whose state begins with `state`.
fn shows_guests(state: &str, count: usize) -> String {
    format!("[ $(ha-manager status | grep -c \"^service .*($HOSTNAME, {state}\") = {count} ]")
}

/// Proxmox's command returns at once, so its user watches the status.
fn proxmox_command(verb: &str, state: &str, count: usize) -> String {
    format!(
        "ha-manager crm-command node-maintenance {verb} $HOSTNAME && until {}; do sleep 0.5; done",
        shows_guests(state, count)
    )
}

/// Returns the times until the line `has_effect` succeeds, and until the `command` has ended.
fn time_command(rack: &Rack, command: &str, has_effect: &str) -> Result<(Duration, Duration)> {
    let server = &rack.servers[NODE];
    let status = "/etc/pve/ha/manager_status";
    let old = server.run(&format!("cksum <{status}"))?;
    rack.wait_on(NODE, &format!("[ \"$(cksum <{status})\" != '{old}' ]"))?;
    std::thread::sleep(HALF_ROUND);

    let log = rack.directory().join("maintenance.log");
    let began = Instant::now();
    let mut child = server
        .spawn(command, File::create(&log)?)?
        .context("the server is off")?;
    let mut until_effect = None;
    let exit = rack.retry(|| {
        let exit = child.try_wait()?;
        if until_effect.is_none() && server.run(has_effect).is_ok() {
            until_effect = Some(began.elapsed());
        }
        exit.with_context(|| format!("`{command}` does not end"))
    })?;
    let until_end = began.elapsed();

    let printed = fs::read_to_string(log)?;
    ensure!(exit.success(), "`{command}` has failed:\n{printed}");
    let until_effect =
        until_effect.with_context(|| format!("`{command}` has left guests behind"))?;
    Ok((until_effect, until_end))
}
