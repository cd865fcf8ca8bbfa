//! The step that joins the cluster: admission by the Master, `pvecm add`, and the rollback if that
//! fails.

mod rollback;
mod session;
pub mod trust;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_platform::cluster::{cman, database, pvecm, start_cman};

use self::session::Session;
use super::enrol::protocol::{Ask, FromNode, VERSION, Welcome};
use super::membership::{self, Seen, Stand};
use super::probe::{self, Outcome};
use super::{daemons, enrol, keys, mismatch};
use crate::facts::Facts;
use crate::host::outcome::Class;
use crate::host::runner::Cancel;
use crate::host::system::System;
use crate::host::{files, hosts};
use crate::site::{NodeAddress, Site};
use crate::state::agent::{self, Found};
use crate::state::journal;
use crate::state::runtime::MEANWHILE;
use crate::state::step::{Finding, Step};

/// How long `pvecm add` may take: by itself it waits for quorum for ever.
pub const ADD: Duration = Duration::from_mins(5);

/// Checks whether multicast passes; tests replace it.
type Probe = fn(&str, &str, Ipv4Addr) -> Result<Outcome>;

/// Prepares the node for the cluster's storages, once its packages were compared with the Master's.
type Prepare = fn(&System) -> Result<()>;

pub struct Join {
    site: Site,
    place: NodeAddress,
    probe: Probe,
    prepare: Prepare,
}

impl Join {
    pub fn new(site: &Site, identity: &NodeAddress, prepare: Prepare) -> Self {
        Self {
            site: site.clone(),
            place: identity.clone(),
            probe: probe::probe,
            prepare,
        }
    }

    fn cluster(&self) -> &str {
        &self.site.site.cluster_name
    }

    /// Asks the Master to admit this node, and joins.
    fn join(&self, system: &System) -> Result<()> {
        hosts::require(&system.root, &self.place.name, self.place.address)?;
        let facts = Facts::gather(&system.root, system.runner);
        let hardware = facts.who();
        let state = journal::read(&system.root)?.unwrap_or_default();
        let machine = state
            .id(&hardware.macs)
            .context("found no physical Ethernet port")?;
        let offering_master = match agent::read(&system.root, &hardware)? {
            Found::Mine(agent_state) => agent_state.offer.map(|offer| offer.master),
            Found::Nothing | Found::Unusable(_) => None,
        };
        let request = Ask {
            version: VERSION,
            site: enrol::tag(&self.site.secrets.key)?,
            machine,
            who: hardware,
            release: facts.hardware.pve_version.unwrap_or_default(),
            address: self.place.address,
            name: self.place.name.clone(),
            key: trust::own_key(system)?,
        };

        let session = Session::open(
            system,
            &self.site,
            offering_master.unwrap_or(self.site.network.vip),
        )?;
        let waiting_for_file = system.root.path(MEANWHILE);
        let admission = session.ask(request, |reason| {
            let sentence = format!("the Master has this node wait: {reason}");
            log::info!("{sentence}");
            files::write(&waiting_for_file, sentence, 0o644)
        });
        files::remove(&waiting_for_file)?;
        let (mut session, welcome) = admission?;
        log::info!("the Master {} lets this node in", welcome.master);
        if let Some(warning) = &welcome.warning {
            log::warn!("{}", crate::site::visible(warning));
        }

        if let Err(error) = self.enter(system, &welcome, session.gone()) {
            if Class::of(&error) != Class::Interrupted {
                // Sending fails only if the session has ended, and then the Master knows already.
                let _ = session.tell(&FromNode::Failed(format!("{error:#}")));
            }
            return Err(error);
        }

        let is_confirmed = session.confirmed();
        if !is_confirmed {
            log::info!("the Master did not confirm the join; what /etc/pve/.members shows counts");
        }
        Ok(())
    }

    /// Everything from the Master's welcome to the membership. `pvecm add` is killed once
    /// `session_ended` is set.
    fn enter(&self, system: &System, welcome: &Welcome, session_ended: Cancel) -> Result<()> {
        if welcome.cluster != self.cluster() {
            return Err(Class::Refused.error(format!(
                "the Master {} has the cluster {:?}, wanted {:?} (site.cluster_name): one ISO makes one site",
                welcome.master,
                welcome.cluster,
                self.cluster()
            )));
        }
        trust::write_host_keys(system, welcome)?;

        // Recorded before the join, so that no power cut can leave a member that was never
        // compared.
        let difference = mismatch::compare_with(system, &welcome.master, welcome.address)?;
        mismatch::record(&system.root, difference.as_ref())?;
        (self.prepare)(system)?;

        self.require_multicast(welcome)?;
        if rollback::is_needed(&system.root) {
            rollback::roll_back(system)?;
        }
        keys::keep(&system.root)?;
        database::set_aside_stale_key(&system.root)?;

        // Without the Master, `pvecm add` would hang while it copies files, and a Master that is
        // back has already rolled this join back.
        let add = pvecm::join(welcome.address)
            .limit(ADD)
            .until(session_ended, "the session with the Master ended");
        let failure = pvecm::attempt(system.runner, &add)?;

        let others = [welcome.master.as_str()];
        // If `pvecm add` has configured nothing, there is nothing to wait for, and other nodes wait
        // to join.
        let limit = if rollback::is_needed(&system.root) {
            daemons::SEEN
        } else {
            Duration::ZERO
        };
        if daemons::await_members(system, self.cluster(), &others, limit)? {
            return Ok(());
        }

        let output = if failure.is_empty() {
            "no error"
        } else {
            &failure
        };
        let mut reason = format!(
            "`pvecm add {}` did not make this node a member that sees {}, and was rolled back; it said: {output}; /var/log/cluster/corosync.log tells more",
            welcome.address, welcome.master,
        );
        if rollback::is_needed(&system.root) {
            match rollback::roll_back(system) {
                Ok(()) => {}
                Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
                Err(error) => reason = format!("{reason}; rolling back failed: {error:#}"),
            }
        }
        Err(Class::TryLater.error(reason))
    }

    /// Without multicast the join would wait for ever, and after it each node would be alone.
    fn require_multicast(&self, welcome: &Welcome) -> Result<()> {
        let outcome = (self.probe)(&self.site.secrets.key, self.cluster(), self.place.address)?;
        log::debug!(
            "multicast probe: {} asked, {} answered",
            outcome.asked,
            outcome.answered
        );
        if outcome.passes() {
            return Ok(());
        }
        Err(Class::TryLater.error(format!(
            "multicast does not pass between this node and {}: {} of {} packets to {} were answered; the cluster needs it: give the switch an \
             IGMP querier, or switch IGMP snooping off for its VLAN; on a host, /sys/class/net/vmbr0/bridge/multicast_snooping must be 0 where no \
             querier is",
            welcome.master,
            outcome.answered,
            outcome.asked,
            cman::multicast_group(self.cluster())
        )))
    }

    /// Continues a join that was interrupted. First waits for quorum, since the other nodes may
    /// just be starting, and then joins again.
    fn recover(&self, system: &System) -> Result<()> {
        start_cman(system)?;
        if daemons::await_members(system, self.cluster(), &[], daemons::QUORUM)? {
            return Ok(());
        }
        self.join(system)
    }
}

impl Step for Join {
    fn name(&self) -> &'static str {
        "join the cluster"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let state = membership::stand(&Seen::look(&system.root), self.cluster());
        match state {
            Stand::Done => Ok(Finding::done()),
            Stand::Foreign(_) | Stand::Left(_) => Err(daemons::refuse(&state, self.cluster())),
            _ => Ok(Finding::todo(format!(
                "join the cluster {}",
                self.cluster()
            ))),
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        match daemons::stand(system, self.cluster())? {
            Stand::Alone => self.join(system).map_err(later)?,
            Stand::Half => self.recover(system).map_err(later)?,
            Stand::Lost => daemons::await_quorum(system, self.cluster())?,
            _ => {}
        }
        daemons::conclude(system, self.cluster())?;
        Ok(Vec::new())
    }
}

/// Turns a plain failure into one that is retried: what went wrong between two machines may work
/// the next time, and nobody is there to start it again.
fn later(error: anyhow::Error) -> anyhow::Error {
    if Class::of(&error) == Class::Failed {
        Class::TryLater.error(format!("{error:#}"))
    } else {
        error
    }
}

#[cfg(test)]
mod tests;
