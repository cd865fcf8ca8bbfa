//! Shuts down cleanly while the batteries last: the guests of all nodes, the nodes, the Master
//! last.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_failover::elector::shutdown;
use cias_guests::local::acpi;
use cias_host::runner::Runner;
use cias_host::system::System;
use cias_host::{outcome, parallel};
use cias_notify::event;
use cias_platform::cluster::ha_fencing::{self, HaDaemon};
use cias_platform::guests::{GuestKind, commands, ha, local};
use serde::{Deserialize, Serialize};

use super::WatchPass;
use super::power_signs::{PowerSigns, UpsStatus, read_ups};
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request;

/// How much longer a node waits if it hears the Master. The guests of the other nodes still need
/// its chunkserver.
const WAIT_FOR_MASTER: Duration = Duration::from_mins(9);

/// How long a UPS must report a low battery before anything is shut down. No firmware powers a
/// server on again after a wrong reading, because the mains never failed.
const LOW_BATTERY_CONFIRMATION: Duration = Duration::from_secs(30);

/// The time between two readings while a low battery is being confirmed.
const READING_INTERVAL: Duration = Duration::from_secs(5);

/// How long a guest may take to shut down without `qm` or `pct`.
const DIRECT_SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(2);

const MAX_PARALLEL_REQUESTS: usize = 128;

#[derive(Default, Serialize, Deserialize)]
struct PowerState {
    signs: PowerSigns,
    #[serde(rename = "since")]
    off_since: Option<Duration>,
}

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    let previous: PowerState = pass.load_state();
    if local_node.site.power.minutes == 0 {
        return pass.reset("the power is not watched: power.minutes is 0");
    }

    let mut signs = previous.signs.observe(local_node);
    if signs.ups == Some(UpsStatus::LowBattery) && pass.may_act {
        log::info!(
            "the UPS reports a low battery, and is read for {} s more",
            LOW_BATTERY_CONFIRMATION.as_secs()
        );
        signs.ups = confirm_low_battery(local_node.system.runner, || read_ups(local_node))?;
    }

    log::debug!("watch power: observed {signs:?}");
    let reason = signs.power_cut_reason(local_node.site.power.ups_only);
    let off_since = if reason.is_some() {
        Some(previous.off_since.unwrap_or(pass.first_seen()))
    } else {
        None
    };
    pass.save_state(&PowerState { signs, off_since })?;

    let report = |is_news: bool, subject: &str, message: String| {
        let done = OperationReport::from_steps([pass.log_decision(message)]);
        if is_news && pass.may_act {
            let remedy = "if it is no power cut: power.minutes = 0 in /etc/cias/site.toml";
            local_node.notify(
                event::EventKind::Power,
                &format!("{}: {subject}", local_node.identity.name),
                remedy,
                &done.steps,
            );
        }
        done
    };

    let Some((why, off_since)) = reason.zip(off_since) else {
        return Ok(if previous.off_since.is_some() {
            report(
                true,
                "the power is back",
                "the power is on again, and the shutdown is called off".to_owned(),
            )
        } else {
            pass.idle("the power is on")
        });
    };

    let off_for = pass.now.saturating_sub(off_since);
    let remaining = time_left(signs, local_node.site.power.minutes, off_for);
    let who = if signs.is_master {
        "the site"
    } else {
        "this node"
    };
    if !remaining.is_zero() {
        let message = format!(
            "{why}: {who} shuts down in {} minutes",
            remaining.as_secs().div_ceil(60)
        );
        return Ok(report(
            previous.off_since.is_none(),
            "the power seems to be off",
            message,
        ));
    }

    let done = report(true, "shuts down", format!("{why}: {who} shuts down now"));
    if pass.may_act {
        shut_down(local_node, signs.is_master)?;
    }
    Ok(done)
}

/// Keeps reading a UPS that has just reported a low battery, for [`LOW_BATTERY_CONFIRMATION`].
/// Returns the first reading that differs, if any does.
fn confirm_low_battery(
    runner: &dyn Runner,
    mut read: impl FnMut() -> Option<UpsStatus>,
) -> Result<Option<UpsStatus>> {
    for _ in 0..LOW_BATTERY_CONFIRMATION.as_secs() / READING_INTERVAL.as_secs() {
        runner.sleep(READING_INTERVAL)?;
        let reading = read();
        if reading != Some(UpsStatus::LowBattery) {
            return Ok(reading);
        }
    }
    Ok(Some(UpsStatus::LowBattery))
}

/// How long a node with these signs still runs, after the power has been off for `off_for`.
fn time_left(signs: PowerSigns, minutes: u16, off_for: Duration) -> Duration {
    if signs.ups == Some(UpsStatus::LowBattery) {
        return Duration::ZERO;
    }
    let extra = if signs.hears_others && !signs.is_master {
        WAIT_FOR_MASTER
    } else {
        Duration::ZERO
    };
    (Duration::from_mins(minutes.into()) + extra).saturating_sub(off_for)
}

/// Shuts this node down and, as the Master, all others that have no mains power. A step that fails
/// is logged, and does not stop the shutdown.
fn shut_down(local_node: &LocalNode, is_master: bool) -> Result<()> {
    let warn = |result: Result<()>| {
        if let Err(error) = result {
            log::warn!("{error:#}");
        }
    };

    let is_reachable = |peer: &ClusterPeer| local_node.is_reachable(&peer.name);
    let (me, mut others): (Vec<ClusterPeer>, Vec<ClusterPeer>) =
        peers::all_or_warn(local_node.root)
            .into_iter()
            .partition(|peer| peer.name == local_node.identity.name);
    others.retain(|peer| is_master && is_reachable(peer));
    // A node that cannot say whether it has mains power is shut down.
    let (spared, others): (Vec<ClusterPeer>, Vec<ClusterPeer>) =
        others.into_iter().partition(|peer| {
            local_node
                .request(peer, request::IsOnMains)
                .unwrap_or(false)
        });
    for peer in &spared {
        log::info!("{} stays on, because its UPS has mains power", peer.name);
    }

    // The nodes then keep their votes, so that any majority can start the site again.
    let is_whole_site = is_master && spared.is_empty();
    if is_whole_site {
        warn(shutdown::announce_site_shutdown(local_node.root));
    }

    let all = [&me[..], &others].concat();
    let stopped = parallel::parallel_map(&all, MAX_PARALLEL_REQUESTS, |peer| {
        // The HA manager would stop its guests only at power-off, when other nodes are already
        // ending MooseFS and the quorum.
        if is_whole_site && ha_fencing::is_installed(local_node.root) {
            warn(local_node.request(peer, request::FreezeHaResources));
        }
        local_node.request(peer, request::StopGuests)
    });
    warn(outcome::join_errors(stopped));
    let powered_off = parallel::parallel_map(&others, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::PowerOff)
    });
    warn(outcome::join_errors(powered_off));

    // In a shutdown of the whole site the others stay up until the Master has ended its services,
    // too.
    if !is_whole_site {
        let are_off = || (!others.iter().any(is_reachable)).then_some(());
        warn(local_node.wait_for("the other nodes", Duration::from_mins(3), are_off));
    }
    local_node.power_off()
}

/// Does this node's own UPS have power?
pub(crate) fn is_on_mains(local_node: &LocalNode) -> bool {
    read_ups(local_node) == Some(UpsStatus::Mains)
}

/// Shuts all guests of this node down at once, also without pmxcfs.
pub(crate) fn stop_guests(local_node: &LocalNode) -> Result<()> {
    let system = local_node.system;
    let mut guests = Vec::new();
    for kind in GuestKind::ALL {
        let running = local::running_guests(system, kind)
            .unwrap_or_else(|_| local::guests_with_processes(local_node.root, kind));
        guests.extend(running.into_iter().map(|id| (kind, id)));
    }

    // An HA manager that runs stops its own guests at power-off, and lets other nodes take them.
    // If its list is unreadable, every guest is shut down, because the power will not wait.
    let managed = ha::ha_manager_guests(local_node.root).unwrap_or_default();
    if !managed.is_empty() && ha_fencing::is_running(system, HaDaemon::Lrm)? {
        guests.retain(|(_, id)| !managed.contains(id));
    }

    outcome::join_errors(parallel::parallel_map(&guests, 64, |&(kind, id)| {
        if managed.contains(&id) {
            shut_down_managed_guest(system, kind, id)?;
        } else {
            shut_down_guest(system, kind, id)?;
        }
        log::info!("guest {id} has shut down");
        Ok(())
    }))
}

fn shut_down_guest(system: &System, kind: GuestKind, id: u32) -> Result<()> {
    let Err(error) = system.runner.run(&commands::shut_down_or_kill(kind, id)) else {
        return Ok(());
    };
    if kind != GuestKind::Vm {
        return Err(error);
    }

    // `qm` refuses a VM that is locked, or whose configuration it cannot read.
    log::debug!("VM {id} is shut down by ACPI instead: {error:#}");
    acpi::shut_down(system, id, DIRECT_SHUTDOWN_TIMEOUT)
}

/// `qm` and `pct` would tell ha-manager to keep the guest off for good.
fn shut_down_managed_guest(system: &System, kind: GuestKind, id: u32) -> Result<()> {
    if kind == GuestKind::Vm {
        return acpi::shut_down(system, id, DIRECT_SHUTDOWN_TIMEOUT);
    }
    system
        .runner
        .run(&commands::stop_lxc(id).timeout(DIRECT_SHUTDOWN_TIMEOUT))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_low_battery_counts_only_if_every_reading_of_30_seconds_agrees() {
        for (low_readings, then, wanted, seconds) in [
            (0, Some(UpsStatus::Mains), Some(UpsStatus::Mains), 5),
            (5, Some(UpsStatus::Battery), Some(UpsStatus::Battery), 30),
            (2, None, None, 15),
            (6, Some(UpsStatus::Mains), Some(UpsStatus::LowBattery), 30),
        ] {
            let fake = Fake::default();
            let mut readings = std::iter::repeat_n(Some(UpsStatus::LowBattery), low_readings);
            let confirmed = confirm_low_battery(&fake, || readings.next().unwrap_or(then)).unwrap();
            assert_eq!(
                (confirmed, fake.time_slept().as_secs()),
                (wanted, seconds),
                "{low_readings}, {then:?}"
            );
        }
    }

    #[test]
    fn a_node_leaves_the_first_move_to_its_master_unless_its_battery_is_low() {
        for (ups, hears_others, is_master, off, left) in [
            (None, true, true, 0, 15),
            (None, true, true, 15, 0),
            (None, true, false, 15, 9),
            (None, false, false, 14, 1),
            (Some(UpsStatus::Battery), true, false, 30, 0),
            (Some(UpsStatus::LowBattery), true, false, 0, 0),
        ] {
            let signs = PowerSigns {
                ups,
                hears_others,
                is_master,
                ..PowerSigns::default()
            };
            assert_eq!(
                time_left(signs, 15, Duration::from_mins(off)),
                Duration::from_mins(left),
                "{signs:?}"
            );
        }
    }
}
