//! What a steward does for the other nodes, and for `cias switch`.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::channel::Channel;
use super::{Steward, end_server, locked, rehome};
use crate::election::MachineId;
use crate::host::system::System;
use crate::master::guard::view::View;
use crate::services::keepalived::step::Keepalived;
use crate::services::moosefs::history::{self, Holding};

/// How long a caller may take to show that it has the site's key.
const GREETING: Duration = Duration::from_secs(10);

/// The most connections of one node at a time.
const AT_ONCE: usize = 8;

/// What a steward is asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// A [`history::Summary`] of its metadata.
    Summary,
    /// The same, and then the file of metadata, the changes since, the lines that unlock, and the sessions.
    Metadata,
    /// That its keepalived takes the addresses from any other node, or does so no longer.
    Manual(bool),
    /// Of the Master: which guests belong to this node.
    Guests(MachineId),
    /// Of the Master: that it counts the node of this name as off.
    Dead(String),
    /// Of the Master: that it restores the guests with a local disk of the node of this name, if that is due.
    Restore(String),
    /// Of any node: its word that it has taken no guest from this node.
    Untouched(MachineId),
}

/// Asks the other end, and returns the first part of its answer.
pub fn ask<T: DeserializeOwned>(channel: &mut Channel, request: &Request) -> Result<T> {
    channel.say(request)?;
    channel
        .hear::<Result<T, String>>()?
        .map_err(|reason| anyhow!(reason))
}

/// Answers the nodes that the guard has heard, each connection in a thread.
pub(super) fn listen(steward: &Arc<Steward>, listener: &TcpListener) {
    let mut open: BTreeMap<IpAddr, Arc<()>> = BTreeMap::new();
    for stream in listener.incoming().flatten() {
        let (Ok(from), Some(view)) = (stream.peer_addr(), View::last(&steward.node.root)) else {
            continue;
        };
        let nodes = view
            .peers
            .values()
            .filter_map(|peer| peer.card.address)
            .chain(view.card.address);
        if !nodes.map(IpAddr::V4).any(|node| node == from.ip()) {
            continue;
        }
        let counted = open.entry(from.ip()).or_default().clone();
        if Arc::strong_count(&counted) <= AT_ONCE {
            // The caller logs what fails.
            steward.beside(move |steward| drop((answer(steward, stream), counted)));
        }
    }
}

fn answer(steward: &Steward, stream: TcpStream) -> Result<()> {
    let node = &steward.node;
    let mut channel = Channel::new(stream, &node.site.secrets.key, &|silence| {
        silence < GREETING
    })?;
    let request = channel.hear()?;
    let reason = |error: &anyhow::Error| format!("{error:#}");
    match &request {
        Request::Manual(is_manual) => {
            let done = steward.logged(|system| {
                Keepalived::new(&node.site, &node.place).set_manual(system, *is_manual)
            });
            return channel.say(&done.as_ref().map_err(reason));
        }
        Request::Guests(of) => {
            return channel.say(&rehome::ownership(steward, *of).as_ref().map_err(reason));
        }
        Request::Dead(name) => {
            return channel.say(&rehome::declare(steward, name).as_ref().map_err(reason));
        }
        Request::Restore(name) => {
            return channel.say(
                &rehome::request_restore(steward, name)
                    .as_ref()
                    .map_err(reason),
            );
        }
        Request::Untouched(of) => {
            return channel.say(
                &rehome::confirm_untouched(steward, *of)
                    .as_ref()
                    .map_err(reason),
            );
        }
        Request::Summary | Request::Metadata => {}
    }
    let holding = steward.logged(|system| read(steward, system));
    channel.say(
        &holding
            .as_ref()
            .map(|holding| &holding.summary)
            .map_err(reason),
    )?;
    let (
        Request::Metadata,
        Ok(Holding {
            base,
            changes,
            sessions,
            ..
        }),
    ) = (request, holding)
    else {
        return Ok(());
    };
    channel.send(base)?;
    [changes.log, changes.unlocks, sessions]
        .iter()
        .try_for_each(|bytes| channel.send(&bytes[..]))
}

/// A metadata server whose reign is over is ended first, so that its last changes are in its files.
fn read(steward: &Steward, system: &System) -> Result<Holding> {
    let is_over = |view: View| view.roster.is_some() && view.serves.or(view.takes()).is_none();
    if View::read(&system.root).is_some_and(is_over) {
        end_server(system, steward.dialect)?;
    }
    let _files = locked(&steward.files);
    anyhow::ensure!(
        !history::is_unfinished(&system.root),
        "its metadata is half replaced"
    );
    history::holding(&system.root)
}
