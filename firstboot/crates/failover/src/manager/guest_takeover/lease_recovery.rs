//! Gets this node's guest lease back, after making sure that the guests on it are still its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::guest_lease::GUEST_LEASE;
use cias_election::master::voters::WITNESS_ID;
use cias_guests::failover_context::lock;
use cias_guests::hosting::restart;
use cias_guests::local::processes;
use cias_guests::set_aside::superseded;
use cias_guests::takeover::ownership_check::{
    self, OwnershipAction, OwnershipReply, PresentGuests,
};
use cias_host::clock;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::capabilities;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::{GuestKind, local};
use nix::sys::signal::Signal;

use crate::manager::{FailoverManager, metadata_sources};

/// How long frozen guests wait for another node to start one of them or to give it back.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a guest may have a process on two nodes before ownership is compared. A migration ends
/// sooner.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct LeaseRecovery {
    /// The lease came back without the Master's list of guests, which is still to be fetched.
    needs_ownership_check: bool,
    /// Since when this node has been waiting for another one to start a guest that was taken from
    /// it.
    waiting_since: Option<Duration>,
    /// Since when a guest of another node has had a process both here and there.
    duplicate_since: Option<Duration>,
}

impl LeaseRecovery {
    pub(crate) fn poll(&mut self, manager: &FailoverManager, view: &ElectorView) -> Result<()> {
        if !view.fencing.heartbeat.has_lease {
            let result = self.regain_lease(manager, view);
            let reason = result.as_ref().err().map(|error| format!("{error:#}"));
            manager.update_report(|report| report.stays_frozen = reason)?;
            return result;
        }

        if has_duplicate(manager, view) {
            self.duplicate_since.get_or_insert(view.written_at);
        } else {
            self.duplicate_since = None;
        }
        let is_duplicate = self
            .duplicate_since
            .is_some_and(|since| view.written_at >= since + DUPLICATE_TIMEOUT);

        if (is_duplicate || self.needs_ownership_check) && manager.quorate_members().is_ok() {
            let reply = ask_master(manager, view)?;
            self.apply_ownership(manager, view, &reply)?;
            manager.log_line("guests: the Master has confirmed which guests belong to this node");
            self.duplicate_since = None;
        }
        Ok(())
    }

    fn regain_lease(&mut self, manager: &FailoverManager, view: &ElectorView) -> Result<()> {
        view.leader().context("no Master is heard")?;

        // The new lease counts from the request, not from the reply.
        let mut asked_at = clock::monotonic();
        let source = match ask_master(manager, view) {
            Ok(reply) => {
                self.apply_ownership(manager, view, &reply)?;
                "the Master"
            }
            Err(error) => {
                asked_at = clock::monotonic();
                if let Err(members_error) = ask_all_members(manager) {
                    bail!("{error:#}; and they may have been taken: {members_error:#}");
                }
                self.needs_ownership_check = true;
                "every member"
            }
        };

        manager.update_report(|report| report.ownership_confirmed_at = Some(asked_at))?;
        manager.log_line(&format!(
            "guests: may run, says {source}; frozen were {:?}",
            view.fencing.frozen
        ));
        Ok(())
    }

    /// Acts on the Master's list of guests. Succeeds once no guest of another node can do harm
    /// here.
    fn apply_ownership(
        &mut self,
        manager: &FailoverManager,
        view: &ElectorView,
        reply: &OwnershipReply,
    ) -> Result<()> {
        let root = &manager.node.root;
        let present = PresentGuests {
            vms: local::guests_with_processes(root, GuestKind::Vm),
            frozen: view.fencing.frozen.clone(),
            containers: local::containers_with_processes(root),
        };
        let may_wait = self
            .waiting_since
            .is_none_or(|since| clock::since(since) < START_TIMEOUT);

        match ownership_check::decide(reply, &present, may_wait) {
            OwnershipAction::Wait(ids) => {
                self.waiting_since.get_or_insert_with(clock::monotonic);
                bail!("another node is trying to start {ids:?}")
            }
            OwnershipAction::Reset(taken) => manager.with_log(|system| {
                signal_all(system, &taken, Signal::SIGKILL);
                restart::reset_node(manager, system, view, &reply.ownership, &taken)
            }),
            OwnershipAction::Resume {
                mut kill,
                disconnect,
            } => {
                // Without fencing, Proxmox VE has gone on working, and such a VM may be migrating.
                if !capabilities::of(root).fences_guests {
                    kill.clear();
                }
                if !kill.is_empty() || !disconnect.is_empty() {
                    manager
                        .with_log(|system| isolate_foreign_guests(system, &kill, &disconnect))?;
                }

                let listed_here = config::vms_of_node(root, &view.status.name).unwrap_or_default();
                let stale = ownership_check::stale_guests(reply, &listed_here);
                ensure!(
                    stale.is_empty(),
                    "this node's /etc/pve still lists {stale:?}, which have moved: `pvecm status` shows whether it \
                     has joined the Master"
                );
                *self = Self::default();
                Ok(())
            }
        }
    }
}

/// Does a guest of another node run both here and elsewhere, outside a migration?
fn has_duplicate(manager: &FailoverManager, view: &ElectorView) -> bool {
    let root = &manager.node.root;
    let own_name = &view.status.name;
    let belongs_elsewhere = |id: &u32| match config::vm_owner(root, *id) {
        Ok(Some(owner)) if owner != *own_name => {
            GuestConfig::read(root, &config::vm_config_file(&owner, *id))
                .is_ok_and(|guest| guest.lock != "migrate")
        }
        Ok(_) => false,
        // The guest runs twice, and the Master can tell whose it is.
        Err(_) => true,
    };

    view.other_heartbeats()
        .flat_map(|(_, heartbeat)| {
            heartbeat
                .guests
                .intersection(&view.fencing.heartbeat.guests)
        })
        .any(belongs_elsewhere)
}

fn ask_master(manager: &FailoverManager, view: &ElectorView) -> Result<OwnershipReply> {
    let master = view.leader().context("no Master is heard")?;
    metadata_sources::call_peer(manager, master, Duration::ZERO, |client| {
        client.guest_ownership(view.me)
    })
}

/// Succeeds if every node that could have been the Master confirms that it has taken no guest from
/// this one.
fn ask_all_members(manager: &FailoverManager) -> Result<()> {
    let view = ElectorView::read_fresh(&manager.node.root)
        .context("this node's election daemon does not answer")?;
    let reachable: BTreeMap<MachineId, _> = view.reachable().collect();

    let mut members = lock(&manager.report).members.clone().unwrap_or_default();
    members.extend(view.peers.keys().chain([&view.me]));
    members.remove(&WITNESS_ID);

    let unreachable = members
        .iter()
        .filter(|id| !reachable.contains_key(id))
        .count();
    ensure!(
        unreachable == 0,
        "{unreachable} of the {} nodes cannot be asked",
        members.len()
    );

    let known_voters = members
        .iter()
        .chain([&WITNESS_ID])
        .filter(|id| view.is_voter(**id))
        .count();
    ensure!(
        view.voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.count() == known_voters),
        "a voter cannot be asked"
    );

    for (host, heartbeat) in view.other_heartbeats() {
        let duplicates: Vec<_> = heartbeat
            .guests
            .intersection(&view.fencing.frozen)
            .collect();
        ensure!(
            duplicates.is_empty(),
            "{duplicates:?} also run on {}",
            host.name
        );
    }

    let ask_member = &|id: MachineId| {
        metadata_sources::call_peer(manager, (id, reachable[&id]), Duration::ZERO, |client| {
            client.confirm_no_guest_taken(view.me)
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = members
            .into_iter()
            .map(|id| scope.spawn(move || ask_member(id)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().ok().context("asking a member")?)
    })
}

fn signal_all(system: &System, ids: &BTreeSet<u32>, signal: Signal) {
    for (id, process) in processes::running(&system.root) {
        if ids.contains(&id) {
            processes::signal(process, signal);
        }
    }
}

/// Kills the VMs in `kill`, and takes those in `disconnect` off the network. Other nodes own all of
/// them.
fn isolate_foreign_guests(
    system: &System,
    kill: &BTreeSet<u32>,
    disconnect: &BTreeSet<u32>,
) -> Result<()> {
    for id in disconnect {
        log::debug!("guests: {id} was restored elsewhere, and is taken off the network");
        superseded::disconnect(system, *id)?;
    }

    for id in kill {
        log::info!("guests: {id} is no longer this node's, and is ended");
    }
    signal_all(system, kill, Signal::SIGKILL);

    let have_exited =
        || Ok(local::guests_with_processes(&system.root, GuestKind::Vm).is_disjoint(kill));
    ensure!(
        Wait::fast(system.runner, GUEST_LEASE).until(have_exited)?,
        "a guest that is no longer this node's does not end: reset this machine"
    );
    Ok(())
}
