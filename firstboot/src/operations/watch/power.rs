//! Ends all in order while the batteries last: the guests of all nodes, the nodes, and the Master last.

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Look;
use super::power_signs::{Signs, Ups, ups};
use crate::cluster::peers::{self, Peer};
use crate::host::runner::Command;
use crate::host::{crew, outcome};
use crate::notify::event;
use crate::operations::evacuate;
use crate::operations::member::{Member, Outcome};
use crate::operations::order::Order;
use crate::services::guests::own::{self, Kind};

/// How much longer a node waits that hears the Master. The guests of the others still need its chunkserver.
const DEFERENCE: Duration = Duration::from_mins(9);

#[derive(Default, Serialize, Deserialize)]
struct Memory {
    signs: Signs,
    /// Since when the power is off.
    since: Option<Duration>,
}

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let (member, before): (_, Memory) = (look.member, look.recall());
    if member.site.power.minutes == 0 {
        look.note(&())?;
        return Ok(Outcome::of(["the power is not watched: power.minutes is 0"]));
    }
    let signs = before.signs.look(member);
    let since = signs.cut().map(|_| before.since.unwrap_or(look.begin()));
    look.note(&Memory { signs, since })?;
    let report = |is_news: bool, subject: &str, sentence: String| {
        let done = Outcome::of([sentence]);
        if is_news && look.acts {
            let way_out = "if it is no power cut: power.minutes = 0 in /etc/cias/site.toml";
            member.tell(
                event::Kind::Power,
                &format!("{}: {subject}", member.place.name),
                way_out,
                &done.steps,
            );
        }
        done
    };
    let Some((why, since)) = signs.cut().zip(since) else {
        let called_off = if before.since.is_some() { " again, and the shutdown is called off" } else { "" };
        return Ok(report(
            before.since.is_some(),
            "the power is back",
            format!("the power is on{called_off}"),
        ));
    };
    let left = time_left(signs, member.site.power.minutes, look.now.saturating_sub(since));
    let who = if signs.is_master { "the site" } else { "this node" };
    if !left.is_zero() {
        let sentence = format!("{why}: {who} shuts down in {} minutes", left.as_secs().div_ceil(60));
        return Ok(report(before.since.is_none(), "the power seems to be off", sentence));
    }
    let done = report(true, "shuts down", format!("{why}: {who} shuts down now"));
    if look.acts {
        shut_down(member, signs.is_master)?;
    }
    Ok(done)
}

/// How long a node with these signs still runs, after the power has been `off` for so long.
fn time_left(signs: Signs, minutes: u16, off: Duration) -> Duration {
    if signs.ups == Some(Ups::Low) {
        return Duration::ZERO;
    }
    let deference = if signs.others && !signs.is_master { DEFERENCE } else { Duration::ZERO };
    (Duration::from_mins(minutes.into()) + deference).saturating_sub(off)
}

/// Nothing that fails keeps the rest from ending.
fn shut_down(member: &Member, is_master: bool) -> Result<()> {
    let is_heard = |peer: &Peer| member.hears(&peer.name);
    let (me, mut others): (Vec<Peer>, Vec<Peer>) =
        peers::all(member.root).into_iter().partition(|peer| peer.name == member.place.name);
    others
        .retain(|peer| is_master && is_heard(peer) && !member.order(peer, Order::IsOnMains).unwrap_or(false));
    for (nodes, order) in
        [([&me[..], &others].concat(), Order::StopGuests), (others.clone(), Order::PowerOff)]
    {
        if let Err(error) = outcome::all(crew::each(&nodes, 128, |peer| member.order(peer, order.clone()))) {
            member.say(&format!("warning: {error:#}"));
        }
    }
    let are_off = || (!others.iter().any(is_heard)).then_some(());
    if let Err(error) = member.until("the other nodes", Duration::from_mins(3), are_off) {
        member.say(&format!("warning: {error:#}"));
    }
    off(member)
}

/// Does this node's own UPS have power?
pub(in crate::operations) fn is_on_mains(member: &Member) -> bool {
    ups(member) == Some(Ups::Mains)
}

/// Shuts all guests of this node down at once.
pub(in crate::operations) fn stop_guests(member: &Member) -> Result<()> {
    let mut commands = Vec::new();
    for kind in Kind::ALL {
        commands
            .extend(own::running(member.system, kind)?.into_iter().map(|id| evacuate::shutdown(kind, id)));
    }
    outcome::all(crew::each(&commands, 64, |command| member.system.runner.run(command).map(drop)))
}

/// Has init switch this machine off.
pub(in crate::operations) fn off(member: &Member) -> Result<()> {
    member.system.runner.run(&Command::new("poweroff")).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let signs = Signs { ups, others, is_master, ..Signs::default() };
            assert_eq!(
                time_left(signs, 15, Duration::from_mins(off)),
                Duration::from_mins(left),
                "{signs:?}"
            );
        }
    }
}
