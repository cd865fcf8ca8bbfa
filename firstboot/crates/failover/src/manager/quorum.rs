//! On the Master: keeps the metadata server's quorum in step with the voter set, and tells the
//! election daemon how that set may change (docs/dev/metadata.md).

pub(super) mod data_disk;
mod policy;

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, TakeoverStage};
use cias_election::master::metadata::{MetadataPosition, QuorumState};
use cias_election::master::state::ElectorPhase;
use cias_guests::failover_context::lock;
use cias_host::{files, startup};
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::dialect::Dialect;
use cias_storage::moosefs::quorum::RULE_FILE;

use super::FailoverManager;

pub(super) use self::policy::QuorumPolicy;

/// Only version 4 can have the patch. Whether the running server has it shows in its answers,
/// because an upgrade replaces the package and restarts the server at different times.
pub(super) fn is_possible(dialect: Option<&Dialect>) -> bool {
    dialect.is_some_and(|dialect| dialect.version == "4.")
}

/// Runs until the process must exit.
pub(super) fn run(manager: &FailoverManager) {
    manager.poll_election("quorum", |_| {
        // A downgrade removes the rule, and this process must not bring it back before it exits.
        if startup::is_executable_replaced() {
            return Ok(());
        }
        reconcile(manager)
    });
}

/// Writes the rule for the current term. A takeover calls this before it starts the server, which
/// must never see the rule of an earlier term.
pub(super) fn reconcile(manager: &FailoverManager) -> Result<()> {
    if !is_possible(manager.dialect) {
        return Ok(());
    }

    // The view is read under the lock, so that no thread acts on an older one than the last did.
    let mut policy = lock(&manager.quorum);
    let root = &manager.node.root;
    let Some(view) = ElectorView::read_last(root) else {
        return Ok(());
    };
    let Some(term) = view.leading_term() else {
        if root.exists(RULE_FILE) && MfsDaemon::Master.pid(root).is_none() {
            files::remove(&root.path(RULE_FILE))?;
        }
        return Ok(());
    };
    if policy.term != term {
        *policy = QuorumPolicy::new(term);
    }

    let previous_rule = policy.rule.clone();
    update(manager, &view, &mut policy)?;
    if policy.rule != previous_rule {
        // The next query makes the server apply the new rule at once.
        update(manager, &view, &mut policy)?;
    }
    Ok(())
}

fn update(manager: &FailoverManager, view: &ElectorView, policy: &mut QuorumPolicy) -> Result<()> {
    let Some(voter_set) = &view.voter_set else {
        return Ok(());
    };
    let report = lock(&manager.report).clone();
    let are_metaloggers_admitted = match view.status.phase {
        ElectorPhase::Master => true,
        ElectorPhase::TakingOver => matches!(
            report.stage_of(policy.term),
            Some(TakeoverStage::Started | TakeoverStage::Ready)
        ),
        _ => false,
    };

    // A server that does not answer is left to the health check. Meanwhile nothing is settled.
    let answer = match &policy.rule {
        Some(rule) if view.status.history == policy.term => rule.query_status().ok(),
        _ => None,
    };
    let status = answer.as_ref().and_then(Option::as_ref);
    if let Some(status) = status {
        *lock(&manager.needed_position) = MetadataPosition {
            history: policy.term,
            version: status.needed_version,
        };
    }
    if !are_metaloggers_admitted {
        policy.forget_progress();
    } else if let Some(status) = status {
        policy.note_progress(view, status);
    }

    let is_settled = status.is_some_and(|status| status.is_settled);
    let (rule, mut state) = policy.decide(view, voter_set, report.quorum, is_settled);
    rule.write(&manager.node.root, policy.waits_for_data_disk)?;
    policy.rule = Some(rule);
    let replicated_under = status.and_then(|status| policy.replicated_under(view, state, status));

    let unpatched = match answer {
        None => {
            // The server may turn out to be unpatched, and then it must not be recorded as alone.
            state = report.quorum;
            report.unpatched_nodes.clone()
        }
        Some(None) => {
            state = QuorumState::Shared(voter_set.version);
            view.status.address.into_iter().collect()
        }
        Some(Some(status)) => {
            let unable = status.synced.iter().filter(|(_, synced)| synced.is_none());
            unable.map(|(address, _)| *address).collect()
        }
    };
    if state == report.quorum
        && unpatched == report.unpatched_nodes
        && replicated_under == report.replicated_under
    {
        return Ok(());
    }
    manager.update_report(|report| {
        report.quorum = state;
        report.unpatched_nodes = unpatched;
        report.replicated_under = replicated_under;
    })
}
