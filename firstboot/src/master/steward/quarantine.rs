//! Keeps chunks of a rival history from the metadata server (`services::moosefs::rival`).
//!
//! A node learns that its history has lost only after the network is back, and its chunkserver could connect
//! before that. So the Master's kernel refuses the daemons of each node that missed a `cias promote --alone`, until
//! that node has the new history. The node itself keeps its chunkserver out from then on if it has to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;

use super::sources::Source;
use super::{Steward, locked};
use crate::cluster::peers;
use crate::host::failpoint::is_left_out;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::{clock, iptables};
use crate::master::guard::view::View;
use crate::notify::{self, Event, event};
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::history::{Label, Summary};
use crate::services::moosefs::rival::{self, Fork, Quarantine};

const CHAIN: &str = "cias-absent";

/// The ports for metaloggers and chunkservers. A metalogger would overwrite the logs that tell a rival history.
/// All rules are spelled as `iptables-save` prints them, so that they can be compared.
const JUMP: &str = "INPUT -p tcp -m tcp --dport 9419:9420 -j cias-absent";

/// How often the rules are checked while there are any: somebody may have flushed them.
const RECHECK: Duration = Duration::from_secs(5);

/// How long a node may be online in Proxmox VE without an election daemon before it counts as installed again.
const REINSTALLED_AFTER: Duration = Duration::from_mins(1);

/// The label of the history that the takeover in `term` begins from `restored`.
pub(super) fn next_label(
    root: &Sysroot,
    view: &View,
    sources: &[Source],
    restored: &Summary,
    term: u64,
) -> Label {
    let mut label = restored.label.followed_by(term, restored.version);
    label.forks = label
        .forks
        .iter()
        .map(|fork| without_followers(fork, &label, view))
        .collect();

    if view.roster.as_ref().is_some_and(|roster| roster.is_forced) && !is_left_out("quarantine") {
        let members = peers::all(root).into_iter().map(|peer| peer.address);
        let mut absent: BTreeSet<_> = members
            .chain(view.peers.values().filter_map(|peer| peer.card.address))
            .collect();
        // A node that has answered has lost its role, and has nothing newer than what is restored.
        absent.retain(|address| {
            sources
                .iter()
                .all(|source| source.card.address != Some(*address))
        });
        label.forks.push(Fork {
            term,
            left: restored.mark(),
            time: restored.changed_at,
            absent,
        });
    }
    label.forks.retain(|fork| !fork.absent.is_empty());
    label
}

/// The `fork` without the nodes that were last heard with the history of `label`.
fn without_followers(fork: &Fork, label: &Label, view: &View) -> Fork {
    let cards = view
        .peers
        .values()
        .map(|peer| &peer.card)
        .chain([&view.card]);
    let followers = cards.filter(|card| fork.is_followed_by(label, card.history));
    let addresses: BTreeSet<_> = followers.filter_map(|card| card.address).collect();
    Fork {
        absent: &fork.absent - &addresses,
        ..fork.clone()
    }
}

/// The nodes whose chunkserver and metalogger must not connect yet.
fn absent_nodes(root: &Sysroot, view: &View) -> Result<BTreeSet<Ipv4Addr>> {
    let label = Label::read(root)?;
    Ok(label
        .forks
        .iter()
        .flat_map(|fork| without_followers(fork, &label, view).absent)
        .collect())
}

/// Has the kernel refuse those nodes, and no others. Returns them. The metaloggers of the `reinstalled` ones get
/// in, because their election daemons start only with a copy of the metadata.
pub(super) fn refuse_absent_nodes(
    root: &Sysroot,
    view: &View,
    reinstalled: &BTreeSet<Ipv4Addr>,
) -> Result<BTreeSet<Ipv4Addr>> {
    // Two threads call this, and neither may put the rules of an older label in force.
    static RULES: Mutex<()> = Mutex::new(());
    let _rules = locked(&RULES);

    let absent = absent_nodes(root, view)?;
    let rule = |address: &Ipv4Addr| {
        let port = if reinstalled.contains(address) {
            " -m tcp --dport 9420"
        } else {
            ""
        };
        format!("-A {CHAIN} -s {address}/32 -p tcp{port} -j REJECT --reject-with tcp-reset")
    };
    let wanted: Vec<String> = absent.iter().map(rule).collect();

    let host = Host::new(|_| ());
    let found = iptables::rules(&host)?;
    let lacks_jump = !wanted.is_empty() && !found.contains(&format!("-A {JUMP}"));
    let in_chain = found
        .iter()
        .filter(|rule| rule.starts_with(&format!("-A {CHAIN} ")));
    if lacks_jump || !in_chain.eq(&wanted) {
        let mut lines = vec![format!(":{CHAIN} - [0:0]")];
        lines.extend(wanted);
        lines.extend(lacks_jump.then(|| format!("-I {JUMP}")));
        iptables::restore(&host, &lines)?;
    }
    Ok(absent)
}

/// Keeps the rules current, and this node's chunkserver out if it has to. Runs until the process must end.
pub(super) fn keep(steward: &Steward) {
    let root = &steward.node.root;
    let mut refused = None;
    let mut checked = Duration::ZERO;
    let mut unheard_since = BTreeMap::new();
    steward.repeat(|view| {
        if rival::is_kept_out(root) && Daemon::Chunkserver.process(root).is_some() {
            steward.logged(end_chunkserver)?;
        }

        let absent = absent_nodes(root, view)?;
        if refused.as_ref() != Some(&absent)
            || !absent.is_empty() && clock::since(checked) >= RECHECK
        {
            let reinstalled = if absent.is_empty() {
                BTreeSet::new()
            } else {
                reinstalled(steward, view, &mut unheard_since)
            };
            let applied = refuse_absent_nodes(root, view, &reinstalled);
            refused = Some(applied.or_else(|error| steward.logged(|_| Err(error)))?);
            checked = clock::monotonic();
        }
        Ok(())
    });
}

/// The nodes that have been online in Proxmox VE for a while, and whose election daemon is not heard.
fn reinstalled(
    steward: &Steward,
    view: &View,
    unheard_since: &mut BTreeMap<Ipv4Addr, Duration>,
) -> BTreeSet<Ipv4Addr> {
    let members = steward.quorate_members().unwrap_or_default();
    let unheard = members
        .nodes
        .iter()
        .filter(|(name, _)| members.is_online(name) && !view.hears(name));
    let addresses = unheard.filter_map(|(_, node)| node.ip);
    *unheard_since = addresses
        .map(|address| {
            (
                address,
                unheard_since.get(&address).copied().unwrap_or(view.at),
            )
        })
        .collect();

    let long_unheard = unheard_since
        .iter()
        .filter(|(_, since)| view.at >= **since + REINSTALLED_AFTER);
    long_unheard.map(|(address, _)| *address).collect()
}

fn end_chunkserver(system: &System) -> Result<()> {
    let end = |signal| Daemon::Chunkserver.end_by(system, signal, Duration::from_secs(10));
    end(Signal::SIGTERM).or_else(|_| end(Signal::SIGKILL))
}

/// Stops this node's chunkserver for good if its chunks do not fit the history `new`, which it is about to take.
pub(super) fn begin_if_needed(steward: &Arc<Steward>, system: &System, new: &Label) -> Result<()> {
    let root = &system.root;
    let needed = Quarantine::needed(root, steward.node.place.address, new)?;
    let Some(quarantine) = needed.filter(|_| !rival::disks(root).is_empty()) else {
        return Ok(());
    };

    let is_news = !rival::is_kept_out(root);
    quarantine.begin(root)?;
    end_chunkserver(system)?;
    if is_news {
        let here = notify::here(root);
        let subject = format!("{} keeps its chunkserver out", here.node);
        let lines = [
            "Another node ran `cias promote --alone` while this one went on under a rival history."
                .to_owned(),
            "MooseFS could not tell its changed chunks from those of the cluster. Nothing was deleted."
                .to_owned(),
        ];
        system.log.note(&format!("{subject}: {}", lines.join(" ")));
        let remedy = "`cias rival-chunks` on that node shows the choices; until then chunks have fewer copies";
        let event = Event::report(
            event::Kind::Rival,
            &steward.node.site,
            &here,
            &subject,
            remedy,
            &lines,
        );
        steward.notify(notify::tell, event);
    }
    Ok(())
}
