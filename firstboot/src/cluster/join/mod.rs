//! The step *join the cluster*: the Master lets this node in, `pvecm add`, and the rollback if that fails.

mod rollback;
mod session;
pub mod trust;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};

use self::session::Session;
use super::create::pvecm;
use super::daemons::{self, AUTHKEY};
use super::enrol::protocol::{Ask, FromNode, VERSION, Welcome};
use super::membership::{self, Seen, Stand};
use super::probe::{self, Outcome};
use super::{enrol, keys, mismatch};
use crate::facts::Facts;
use crate::host::outcome::Class;
use crate::host::runner::{Cancel, Command};
use crate::host::system::System;
use crate::host::{files, hosts};
use crate::site::{NodeAddress, Site};
use crate::state::agent::{self, Found};
use crate::state::journal;
use crate::state::runtime::MEANWHILE;
use crate::state::step::{Finding, Step};

/// How long `pvecm add` may take: by itself it waits for quorum for ever.
pub const ADD: Duration = Duration::from_mins(5);

/// Asks whether multicast passes; tests replace it.
type Probe = fn(&str, &str, Ipv4Addr) -> Result<Outcome>;

/// Prepares the node for the cluster's storages, once its packages were compared with the Master's.
type Prepare = fn(&System) -> Result<()>;

/// The step.
pub struct Join {
    site: Site,
    place: NodeAddress,
    probe: Probe,
    prepare: Prepare,
}

impl Join {
    /// For the node at `place`.
    pub fn new(site: &Site, place: &NodeAddress, prepare: Prepare) -> Self {
        Self {
            site: site.clone(),
            place: place.clone(),
            probe: probe::probe,
            prepare,
        }
    }

    fn cluster(&self) -> &str {
        &self.site.site.cluster_name
    }

    /// Asks the Master to let this node in, and joins.
    fn join(&self, system: &System) -> Result<()> {
        hosts::require(&system.root, &self.place.name, self.place.address)?;
        let facts = Facts::gather(&system.root, system.runner);
        let who = facts.who();
        let state = journal::read(&system.root)?.unwrap_or_default();
        let machine = state
            .id(&who.macs)
            .context("found no physical Ethernet port")?;
        let master = match agent::read(&system.root, &who)? {
            Found::Mine(memory) => memory.offer.map(|offer| offer.master),
            Found::Nothing | Found::Unusable(_) => None,
        };
        let ask = Ask {
            version: VERSION,
            site: enrol::tag(&self.site.secrets.key)?,
            machine,
            who,
            release: facts.hardware.pve_version.unwrap_or_default(),
            address: self.place.address,
            name: self.place.name.clone(),
            key: trust::own_key(system)?,
        };
        let session = Session::open(system, &self.site, master.unwrap_or(self.site.network.vip))?;
        let meanwhile = system.root.path(MEANWHILE);
        let wait = |reason: &str| {
            let sentence = format!("the Master has this node wait: {reason}");
            system.log.say(&sentence);
            files::write(&meanwhile, sentence, 0o644)
        };
        let asked = session.ask(ask, wait);
        files::remove(&meanwhile)?;
        let (mut session, welcome) = asked?;
        system
            .log
            .say(&format!("the Master {} lets this node in", welcome.master));
        if let Some(warning) = &welcome.warning {
            system
                .log
                .say(&format!("warning: {}", crate::site::visible(warning)));
        }
        if let Err(error) = self.enter(system, &welcome, session.gone()) {
            if Class::of(&error) != Class::Interrupted {
                // If the session has ended, the Master knows already.
                let _ = session.tell(&FromNode::Failed(format!("{error:#}")));
            }
            return Err(error);
        }
        if !session.confirmed() {
            system
                .log
                .say("the Master did not confirm the join; what /etc/pve/.members shows counts");
        }
        Ok(())
    }

    /// The steps from the Master's welcome to the membership. `pvecm add` is ended once the session is
    /// `gone`.
    fn enter(&self, system: &System, welcome: &Welcome, gone: Cancel) -> Result<()> {
        if welcome.cluster != self.cluster() {
            return Err(Class::Refused.error(format!(
                "the Master {} has the cluster {:?}, wanted {:?} (site.cluster_name): one ISO makes one site",
                welcome.master,
                welcome.cluster,
                self.cluster()
            )));
        }
        trust::write_host_keys(system, welcome)?;

        // Recorded before the join, so that no power cut can leave a member that was never compared.
        let difference = mismatch::compare_with(system, &welcome.master, welcome.address)?;
        mismatch::record(&system.root, difference.as_ref())?;
        (self.prepare)(system)?;

        self.require_multicast(system, welcome)?;
        if rollback::is_needed(&system.root) {
            rollback::roll_back(system)?;
        }
        keys::keep(&system.root)?;
        // Left over from an earlier cluster: if it is there, `pvecm` refuses.
        let authkey = system.root.path(AUTHKEY);
        if authkey.exists() {
            files::rename(&authkey, &system.root.path(&format!("{AUTHKEY}.before")))?;
        }
        // Without the Master, `pvecm add` would hang while it copies; and a Master that is back has already
        // undone this join.
        let limit = |call: Command| {
            call.limit(ADD)
                .until(gone, "the session with the Master ended")
        };
        let complaint = pvecm(system.runner, &["add", &welcome.address.to_string()], limit)?;
        let others = [welcome.master.as_str()];
        // If `pvecm add` has configured nothing, there is nothing to wait for, and other nodes wait to join.
        let limit = if rollback::is_needed(&system.root) {
            daemons::SEEN
        } else {
            Duration::ZERO
        };
        if daemons::await_members(system, self.cluster(), &others, limit)? {
            return Ok(());
        }
        let said = if complaint.is_empty() {
            "no error".to_owned()
        } else {
            complaint
        };
        let mut reason = format!(
            "`pvecm add {}` did not make this node a member that sees {}, and was rolled back; it said: {said}; /var/log/cluster/corosync.log tells more",
            welcome.address, welcome.master,
        );
        if rollback::is_needed(&system.root)
            && let Err(error) = rollback::roll_back(system)
        {
            if Class::of(&error) == Class::Interrupted {
                return Err(error);
            }
            reason = format!("{reason}; rolling back failed: {error:#}");
        }
        Err(Class::TryLater.error(reason))
    }

    /// Without multicast the join would wait for ever, and after it each node would be alone.
    fn require_multicast(&self, system: &System, welcome: &Welcome) -> Result<()> {
        let outcome = (self.probe)(&self.site.secrets.key, self.cluster(), self.place.address)?;
        system.log.note(&format!(
            "multicast probe: {} asked, {} answered",
            outcome.asked, outcome.answered
        ));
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
            probe::group(self.cluster())
        )))
    }

    /// Continues a join that was cut off: first waits for quorum, since the other nodes may just be starting,
    /// then joins anew.
    fn recover(&self, system: &System) -> Result<()> {
        daemons::service(system, &["cman", "start"])?;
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
        let found = membership::stand(&Seen::look(&system.root), self.cluster());
        match found {
            Stand::Done => Ok(Finding::done()),
            Stand::Foreign(_) | Stand::Left(_) => Err(daemons::refuse(&found, self.cluster())),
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

/// Makes a failure one that is retried: what went wrong between two machines may work the next time, and
/// nobody is there to start it again.
fn later(error: anyhow::Error) -> anyhow::Error {
    if Class::of(&error) == Class::Failed {
        Class::TryLater.error(format!("{error:#}"))
    } else {
        error
    }
}

#[cfg(test)]
mod tests;
