//! The step that joins the cluster: admission by the Master, `pvecm add`, and the rollback if that
//! fails.

mod session;
pub mod trust;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_election::founder::ledger::LedgerState;
use cias_host::outcome::ErrorClass;
use cias_host::runner::CancelToken;
use cias_host::system::System;
use cias_host::{files, hosts};
use cias_machine::facts::ServerFacts;
use cias_platform::cluster::members::is_cluster_configured;
use cias_platform::cluster::{
    self, daemon, database, durability, ha_fencing, liveness, pvecm, stack,
};
use cias_state::agent::{self, AgentStateFile};
use cias_state::journal;
use cias_state::node::Node;
use cias_state::runtime::WAITING_FOR_FILE;
use cias_state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};

use self::session::JoinSession;
use crate::enrol::protocol::{JoinRequest, JoinWelcome, NodeMessage, PROTOCOL_VERSION};
use crate::membership::{ClusterObservation, MembershipState};
use crate::membership_steps::{self, CLUSTER_VISIBLE_TIMEOUT, QUORUM_TIMEOUT, wait_for_members};
use crate::networks::links;
use crate::probe::{self, ProbeOutcome};
use crate::{enrol, last_cluster, ledger_store, mismatch, root_keys};

/// How long `pvecm add` may take: by itself it waits for quorum for ever.
pub const PVECM_ADD_TIMEOUT: Duration = Duration::from_mins(5);

/// The prefix that the old database's files get in a rollback; the next one replaces them.
const OLD_DATABASE_PREFIX: &str = "cias-before-";

/// Checks whether multicast passes; tests replace it.
type MulticastProbe = fn(&str, Ipv4Addr, Ipv4Addr) -> Result<ProbeOutcome>;

/// Prepares the node for the cluster's storages, once its packages were compared with the Master's.
type PrepareStorage = fn(&System) -> Result<()>;

pub struct JoinClusterStep {
    node: Node,
    probe: MulticastProbe,
    prepare_storage: PrepareStorage,
}

impl JoinClusterStep {
    pub fn new(node: &Node, prepare: PrepareStorage) -> Self {
        Self {
            node: node.clone(),
            probe: probe::probe,
            prepare_storage: prepare,
        }
    }

    /// Asks the Master to admit this node, and joins.
    fn join(&self, system: &System) -> Result<()> {
        let Node { site, identity, .. } = &self.node;
        hosts::require_entry(&system.root, &identity.name, identity.address)?;

        let facts =
            ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports);
        let hardware = facts.hardware_id();
        let state = journal::read(&system.root)?.unwrap_or_default();
        let machine = state
            .effective_machine_id(&hardware.macs)
            .context("found no physical Ethernet port")?;
        let offering_master = match agent::read(&system.root, &hardware)? {
            AgentStateFile::Valid(agent_state) => agent_state.offer.map(|offer| offer.master),
            AgentStateFile::Missing | AgentStateFile::Unusable(_) => None,
        };

        let request = JoinRequest {
            version: PROTOCOL_VERSION,
            site_tag: enrol::site_tag(&site.secrets.key)?,
            machine,
            hardware,
            pve_version: facts.hardware.pve_version.unwrap_or_default(),
            address: identity.address,
            name: identity.name.clone(),
            key: trust::ensure_root_key(system)?,
        };

        let master = offering_master.unwrap_or(site.network.vip);
        let session = JoinSession::open(system, site, master)?;
        let waiting_for_file = system.root.path(WAITING_FOR_FILE);
        let admission = session.request_admission(request, |reason| {
            let sentence = format!("the Master has this node wait: {reason}");
            log::info!("{sentence}");
            files::write(&waiting_for_file, sentence, 0o644)
        });
        files::remove(&waiting_for_file)?;
        let (mut session, welcome) = admission?;
        log::info!("the Master {} lets this node in", welcome.master);
        if let Some(warning) = &welcome.warning {
            log::warn!("{}", cias_site::escape_invisible(warning));
        }

        if let Err(error) = self.add_to_cluster(system, &welcome, session.ended_signal()) {
            if ErrorClass::of(&error) != ErrorClass::Interrupted {
                // Sending fails only if the session has ended, and then the Master knows already.
                let _ = session.send(&NodeMessage::Failed(format!("{error:#}")));
            }
            return Err(error);
        }

        let is_confirmed = session.report_joined();
        if !is_confirmed {
            log::info!("the Master did not confirm the join; what /etc/pve/.members shows counts");
        }
        Ok(())
    }

    /// Everything from the Master's welcome to the membership. `pvecm add` is killed once
    /// `session_ended` is set.
    fn add_to_cluster(
        &self,
        system: &System,
        welcome: &JoinWelcome,
        session_ended: CancelToken,
    ) -> Result<()> {
        if welcome.cluster != self.node.cluster_name() {
            return Err(ErrorClass::Refused.error(format!(
                "the Master {} has the cluster {:?}, wanted {:?} (site.cluster_name): install this server from that cluster's media, \
                 or run `cias start-over` here once that cluster is gone for good",
                welcome.master,
                welcome.cluster,
                self.node.cluster_name()
            )));
        }
        let links = links::matching(
            system.runner,
            self.node.identity.address,
            welcome.address,
            &welcome.links,
        )?;
        trust::write_host_keys(system, welcome)?;

        // Recorded before the join, so that no power cut can leave a member that was never
        // compared.
        let difference = mismatch::compare_with_master(system, &welcome.master, welcome.address)?;
        mismatch::record(&system.root, difference.as_ref())?;
        (self.prepare_storage)(system)?;

        if let Some(group) = cluster::of(&system.root)
            .driver
            .multicast_group(self.node.cluster_name())
        {
            self.require_multicast(welcome, group)?;
        }
        if is_cluster_configured(&system.root) {
            roll_back(system)?;
        }
        root_keys::back_up(&system.root)?;
        database::set_aside_stale_key(&system.root)?;

        // Without the Master, `pvecm add` would hang while it copies files, and a Master that is
        // back has already rolled this join back.
        let add = pvecm::join(&system.root, welcome.address, &links)
            .timeout(PVECM_ADD_TIMEOUT)
            .cancelled_by(session_ended, "the session with the Master ended");
        let failure = pvecm::attempt(system.runner, &add)?;

        let others = [welcome.master.as_str()];
        // If `pvecm add` has configured nothing, there is nothing to wait for, and other nodes wait
        // to join.
        let timeout = if is_cluster_configured(&system.root) {
            CLUSTER_VISIBLE_TIMEOUT
        } else {
            Duration::ZERO
        };
        if wait_for_members(system, self.node.cluster_name(), &others, timeout)? {
            // Once the Master has confirmed the join, its quorum may depend on this node's return.
            return durability::sync_membership(&system.root);
        }

        let output = if failure.is_empty() {
            "no error"
        } else {
            &failure
        };
        let mut reason = format!(
            "`pvecm add {}` did not make this node a member that sees {}, and was rolled back; it said: {output}; {} shows more",
            welcome.address,
            welcome.master,
            cluster::of(&system.root).log_advice,
        );
        if is_cluster_configured(&system.root) {
            match roll_back(system) {
                Ok(()) => {}
                Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => {
                    return Err(error);
                }
                Err(error) => reason = format!("{reason}; rolling back failed: {error:#}"),
            }
        }
        Err(ErrorClass::TryLater.error(reason))
    }

    /// Without multicast the join would wait for ever, and after it each node would be alone.
    fn require_multicast(&self, welcome: &JoinWelcome, group: Ipv4Addr) -> Result<()> {
        let Node { site, identity, .. } = &self.node;
        let outcome = (self.probe)(&site.secrets.key, group, identity.address)?;
        log::debug!(
            "multicast probe: {} asked, {} answered",
            outcome.asked,
            outcome.answered
        );
        if outcome.passes() {
            return Ok(());
        }
        Err(ErrorClass::TryLater.error(format!(
            "multicast does not pass between this node and {}: {} of {} packets to {group} were answered; the cluster needs it: give the switch an \
             IGMP querier, or switch IGMP snooping off for its VLAN; on a host, /sys/class/net/vmbr0/bridge/multicast_snooping must be 0 where no \
             querier is",
            welcome.master,
            outcome.answered,
            outcome.asked
        )))
    }

    /// Continues a join that was interrupted. First waits for quorum, since the other nodes may
    /// just be starting, and then joins again.
    fn resume_join(&self, system: &System) -> Result<()> {
        // `pvecm` does not sync corosync's key, and without that no quorum can come.
        let key = system.root.path(cluster::of(&system.root).key_file);
        if std::fs::metadata(key).is_ok_and(|key| key.len() == 0) {
            return self.join(system);
        }

        daemon::start(system)?;
        if wait_for_members(system, self.node.cluster_name(), &[], QUORUM_TIMEOUT)? {
            return Ok(());
        }
        self.join(system)
    }

    /// After an interrupted join the Master may be removing this node just as it comes online. A
    /// node that has recorded its membership never joins again, so it first waits for the ledger. If
    /// the Master confirms no such join, a lasting quorum must do.
    fn wait_for_confirmation(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let is_offered = || {
            ledger_store::read(root).is_ok_and(|ledger| {
                ledger.entries().any(|entry| {
                    entry.identity == self.node.identity && entry.state == LedgerState::Offered
                })
            })
        };
        if last_cluster::read(root).is_some() || !is_offered() {
            return Ok(());
        }

        log::info!("waits until the Master has confirmed the join");
        liveness::wait_until(system.runner, QUORUM_TIMEOUT, || !is_offered())?;
        if ClusterObservation::read(root).is_quorate {
            return Ok(());
        }
        Err(ErrorClass::TryLater
            .error("this node has lost quorum before the Master confirmed its join"))
    }
}

impl Step for JoinClusterStep {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        "join the cluster"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let todo = format!("join the cluster {}", self.node.cluster_name());
        membership_steps::check(&system.root, self.node.cluster_name(), todo)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let cluster = self.node.cluster_name();
        match membership_steps::repair_and_read_state(system, cluster)? {
            MembershipState::Standalone => self.join(system).map_err(make_retryable)?,
            MembershipState::HalfJoined => self.resume_join(system).map_err(make_retryable)?,
            MembershipState::NoQuorum => {
                membership_steps::wait_for_quorum(system, cluster)?;
            }
            _ => {}
        }
        self.wait_for_confirmation(system)?;
        membership_steps::finish_membership(system, cluster)?;
        Ok(Vec::new())
    }
}

/// Turns a plain failure into one that is retried: what went wrong between two machines may work
/// the next time, and nobody is there to start it again.
fn make_retryable(error: anyhow::Error) -> anyhow::Error {
    if ErrorClass::of(&error) == ErrorClass::Failed {
        ErrorClass::TryLater.error(format!("{error:#}"))
    } else {
        error
    }
}

/// Takes this node out of the cluster that it is configured for, and gives it an empty database
/// (docs/dev/facts.md 16). An interrupted rollback is repeated from the beginning: the configuration
/// goes after the database, and until then the node counts as half-joined.
fn roll_back(system: &System) -> Result<()> {
    let root = &system.root;
    log::info!("the join is rolled back: this node stands alone again");

    ha_fencing::while_disarmed(system, || {
        // This complains if the daemon does not run, which does not matter.
        cluster::of(root).driver.withdraw(system)?;
        stack::stop_pmxcfs(system)?;
        database::discard(root, OLD_DATABASE_PREFIX)?;
        stack::start_pmxcfs(system)
    })?;
    root_keys::restore(root)?;
    stack::restart_services(system, &stack::DATABASE_READERS)?;

    // The next try backs the keys up again: an administrator may remove one in the meantime.
    durability::sync_pmxcfs(root)?;
    root_keys::remove_backup(root)
}

#[cfg(test)]
mod tests;
