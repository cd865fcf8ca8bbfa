//! Shuts down cleanly while the batteries last: the guests of all nodes, the nodes, the Master
//! last.

use std::time::Duration;

use anyhow::Result;
use cias_platform::guests::commands;
use serde::{Deserialize, Serialize};

use super::Look;
use super::power_signs::{Signs, Ups, ups};
use crate::cluster::peers::{self, Peer};
use crate::host::runner::{Command, Runner};
use crate::host::{crew, outcome};
use crate::master::guard::halt;
use crate::master::guests::acpi;
use crate::notify::event;
use crate::operations::member::Member;
use crate::operations::report::Outcome;
use crate::operations::request;
use crate::services::guests::own::{self, Kind};

/// How much longer a node waits if it hears the Master. The guests of the other nodes still need
/// its chunkserver.
const DEFERENCE: Duration = Duration::from_mins(9);

/// How long a UPS must report a low battery before anything is shut down. No firmware powers a
/// server on again after a wrong reading, because the mains never failed.
const CONFIRM: Duration = Duration::from_secs(30);

/// The time between two readings while a low battery is being confirmed.
const READING_INTERVAL: Duration = Duration::from_secs(5);

/// How long a VM may take to shut down without `qm`.
const GUEST_SHUTDOWN: Duration = Duration::from_mins(2);

const MAX_PARALLEL_REQUESTS: usize = 128;

#[derive(Default, Serialize, Deserialize)]
struct Memory {
    signs: Signs,
    since: Option<Duration>,
}

pub(super) fn look(pass: &Look) -> Result<Outcome> {
    let local_node = pass.member;
    let previous: Memory = pass.recall();
    if local_node.site.power.minutes == 0 {
        pass.note(&())?;
        return Ok(pass.idle("the power is not watched: power.minutes is 0"));
    }

    let mut signs = previous.signs.look(local_node);
    if signs.ups == Some(Ups::Low) && pass.acts {
        log::info!(
            "the UPS reports a low battery, and is read for {} s more",
            CONFIRM.as_secs()
        );
        signs.ups = confirm_low_battery(local_node.system.runner, || ups(local_node))?;
    }

    log::debug!("watch power: observed {signs:?}");
    let off_since = if signs.cut().is_some() {
        Some(previous.since.unwrap_or(pass.begin()))
    } else {
        None
    };
    pass.note(&Memory {
        signs,
        since: off_since,
    })?;

    let report = |is_news: bool, subject: &str, message: String| {
        let done = Outcome::of([pass.decide(message)]);
        if is_news && pass.acts {
            let remedy = "if it is no power cut: power.minutes = 0 in /etc/cias/site.toml";
            local_node.tell(
                event::Kind::Power,
                &format!("{}: {subject}", local_node.place.name),
                remedy,
                &done.steps,
            );
        }
        done
    };

    let Some((why, off_since)) = signs.cut().zip(off_since) else {
        return Ok(if previous.since.is_some() {
            report(
                true,
                "the power is back",
                "the power is on again, and the shutdown is called off".to_owned(),
            )
        } else {
            pass.idle("the power is on")
        });
    };

    let remaining = time_left(
        signs,
        local_node.site.power.minutes,
        pass.now.saturating_sub(off_since),
    );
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
            previous.since.is_none(),
            "the power seems to be off",
            message,
        ));
    }

    let done = report(true, "shuts down", format!("{why}: {who} shuts down now"));
    if pass.acts {
        shut_down(local_node, signs.is_master)?;
    }
    Ok(done)
}

/// Keeps reading a UPS that has just reported a low battery, for [`CONFIRM`]. Returns the first
/// reading that differs, if any does.
fn confirm_low_battery(
    runner: &dyn Runner,
    mut read: impl FnMut() -> Option<Ups>,
) -> Result<Option<Ups>> {
    for _ in 0..CONFIRM.as_secs() / READING_INTERVAL.as_secs() {
        runner.sleep(READING_INTERVAL)?;
        let reading = read();
        if reading != Some(Ups::Low) {
            return Ok(reading);
        }
    }
    Ok(Some(Ups::Low))
}

/// How long a node with these signs still runs, after the power has been off for `off_for`.
fn time_left(signs: Signs, minutes: u16, off_for: Duration) -> Duration {
    if signs.ups == Some(Ups::Low) {
        return Duration::ZERO;
    }
    let extra = if signs.others && !signs.is_master {
        DEFERENCE
    } else {
        Duration::ZERO
    };
    (Duration::from_mins(minutes.into()) + extra).saturating_sub(off_for)
}

/// Shuts this node down and, as the Master, all others that have no mains power. A step that fails
/// is logged, and does not stop the shutdown.
fn shut_down(local_node: &Member, is_master: bool) -> Result<()> {
    let warn = |result: Result<()>| {
        if let Err(error) = result {
            log::warn!("{error:#}");
        }
    };

    let is_reachable = |peer: &Peer| local_node.hears(&peer.name);
    let (me, mut others): (Vec<Peer>, Vec<Peer>) = peers::all(local_node.root)
        .into_iter()
        .partition(|peer| peer.name == local_node.place.name);
    others.retain(|peer| is_master && is_reachable(peer));
    // A node that cannot say whether it has mains power is shut down.
    let (spared, others): (Vec<Peer>, Vec<Peer>) = others
        .into_iter()
        .partition(|peer| local_node.order(peer, request::IsOnMains).unwrap_or(false));
    for peer in &spared {
        log::info!("{} stays on, because its UPS has mains power", peer.name);
    }

    // The nodes then keep their votes, so that any majority can start the site again.
    let is_whole_site = is_master && spared.is_empty();
    if is_whole_site {
        warn(halt::announce_site_shutdown(local_node.root));
    }

    let all = [&me[..], &others].concat();
    warn(outcome::all(crew::each(
        &all,
        MAX_PARALLEL_REQUESTS,
        |peer| local_node.order(peer, request::StopGuests),
    )));
    warn(outcome::all(crew::each(
        &others,
        MAX_PARALLEL_REQUESTS,
        |peer| local_node.order(peer, request::PowerOff),
    )));

    // In a shutdown of the whole site the others stay up until the Master has ended its services,
    // too.
    if !is_whole_site {
        let are_off = || (!others.iter().any(is_reachable)).then_some(());
        warn(local_node.until("the other nodes", Duration::from_mins(3), are_off));
    }
    off(local_node)
}

/// Does this node's own UPS have power?
pub(in crate::operations) fn is_on_mains(local_node: &Member) -> bool {
    ups(local_node) == Some(Ups::Mains)
}

/// Shuts all guests of this node down at once, also without pmxcfs.
pub(in crate::operations) fn stop_guests(local_node: &Member) -> Result<()> {
    let system = local_node.system;
    let mut guests = Vec::new();
    for kind in Kind::ALL {
        let running =
            own::running(system, kind).unwrap_or_else(|_| own::alive(local_node.root, kind));
        guests.extend(running.into_iter().map(|id| (kind, id)));
    }

    outcome::all(crew::each(&guests, 64, |&(kind, id)| {
        let Err(error) = system.runner.run(&commands::shut_down_or_kill(kind, id)) else {
            return Ok(());
        };
        if kind != Kind::Machine {
            return Err(error);
        }

        // `qm` refuses a VM that is locked, or whose configuration it cannot read.
        log::debug!("VM {id} is shut down by ACPI instead: {error:#}");
        acpi::shut_down(system, id, GUEST_SHUTDOWN)
    }))
}

pub(in crate::operations) fn off(local_node: &Member) -> Result<()> {
    local_node.system.runner.run(&Command::new("poweroff"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_platform::programs::Fake;

    #[test]
    fn a_low_battery_counts_only_if_every_reading_of_30_seconds_agrees() {
        for (low_readings, then, wanted, seconds) in [
            (0, Some(Ups::Mains), Some(Ups::Mains), 5),
            (5, Some(Ups::Battery), Some(Ups::Battery), 30),
            (2, None, None, 15),
            (6, Some(Ups::Mains), Some(Ups::Low), 30),
        ] {
            let fake = Fake::default();
            let mut readings = std::iter::repeat_n(Some(Ups::Low), low_readings);
            let confirmed = confirm_low_battery(&fake, || readings.next().unwrap_or(then)).unwrap();
            assert_eq!(
                (confirmed, fake.rested().as_secs()),
                (wanted, seconds),
                "{low_readings}, {then:?}"
            );
        }
    }

    #[test]
    fn a_node_leaves_the_first_move_to_its_master_unless_its_battery_is_low() {
        for (ups, others, is_master, off, left) in [
            (None, true, true, 0, 15),
            (None, true, true, 15, 0),
            (None, true, false, 15, 9),
            (None, false, false, 14, 1),
            (Some(Ups::Battery), true, false, 30, 0),
            (Some(Ups::Low), true, false, 0, 0),
        ] {
            let signs = Signs {
                ups,
                others,
                is_master,
                ..Signs::default()
            };
            assert_eq!(
                time_left(signs, 15, Duration::from_mins(off)),
                Duration::from_mins(left),
                "{signs:?}"
            );
        }
    }
}
