//! Decides whether this node may hold the Master's addresses. Once the nodes vote, only the
//! election daemon decides that.
//!
//! Until then only the founder may, and the agent checks that every few seconds. keepalived's
//! health script, `cias check-master`, only reads the cached result ([`super::verdict`]), because
//! it must finish in time even on a busy machine. This static program starts faster than a shell.
//!
//! The cluster's file system may block, and on the target's kernel a process that is blocked there
//! cannot even be killed. So the check runs in a child process, which is abandoned after a timeout.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::ledger_store;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::ledger::LedgerState;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_machine::facts::ServerFacts;
use cias_platform::cluster::members::Members;
use cias_platform::pmxcfs;
use cias_site::{NodeIdentity, Site, installed};
use cias_state::role::{MasterRole, is_voting};
use cias_state::{journal, runtime};
use nix::sys::stat::{Mode, umask};

use crate::keepalived::conf::SCRIPT_PROGRAM;
use crate::step_down::read_stop_reason;
use crate::verdict::{self, MasterVerdict, UptimeInstant, VALID_FOR_SECONDS};
use crate::without_error_label;

/// How long `cias check-master` waits for a check of its own: less than the interval of
/// keepalived's health script, because keepalived may run it.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_millis(1500);

/// Locked during a check, so that checks that hang do not pile up at the cluster's file system.
const CHECK_LOCK: &str = "/run/cias/check-master.lock";

/// keepalived starts programs with a umask of 0 or 0177. New directories would be writable for
/// everybody, or accessible to nobody.
pub(crate) fn set_umask() {
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
}

/// `cias check-master`: succeeds if this node may hold the addresses. Before the nodes vote it
/// reports the agent's last result, and runs a check of its own if there has been none since the
/// boot.
pub fn check(root: &Sysroot) -> Result<()> {
    set_umask();
    if let Some(answer) = ask_elector(root) {
        answer?;
        return Ok(());
    }

    let Some(verdict) = verdict::read(root)? else {
        return check_in_child(root, &["--look"], HEALTH_CHECK_TIMEOUT);
    };
    match verdict.refusal() {
        Some(reason) => Err(ErrorClass::TryLater.error(reason)),
        None => Ok(()),
    }
}

/// The election daemon's view if it lets this node hold the addresses, and otherwise its reason.
/// `None` before the nodes vote.
fn ask_elector(root: &Sysroot) -> Option<Result<ElectorView>> {
    let view = ElectorView::read_last(root).filter(|view| view.voter_set.is_some());
    if view.is_none() && !is_voting(root) {
        return None;
    }

    let refusal = match view.filter(ElectorView::is_fresh) {
        None => {
            "the election daemon of this node does not answer: `cias status` shows why".to_owned()
        }
        Some(view) => match &view.vip_refusal {
            Some(reason) => format!("this node cannot be the Master: {reason}"),
            None => return Some(Ok(view)),
        },
    };
    Some(Err(ErrorClass::TryLater.error(refusal)))
}

/// Should keepalived have brought the addresses to this node by now?
pub fn expects_addresses(root: &Sysroot) -> bool {
    match ask_elector(root) {
        Some(answer) => answer.is_ok_and(|view| view.leader().is_none_or(|(id, _)| id == view.me)),
        // As for keepalived, the last verdict stays valid until it expires, even if a later check
        // was too slow.
        None => matches!(verdict::read(root), Ok(Some(MasterVerdict::Allowed))),
    }
}

/// Updates the result that the health script reads. The check runs in a child process, which is
/// abandoned once its result would be too old. A node that is not the founder needs no child.
pub fn refresh(root: &Sysroot) -> Result<()> {
    if let Some(answer) = ask_elector(root) {
        answer?;
        return Ok(());
    }

    let Err(error) = identity_if_master(root) else {
        return check_in_child(
            root,
            &["--look", "--keep"],
            Duration::from_secs(VALID_FOR_SECONDS),
        );
    };

    let reason = format!("{error:#}");
    if verdict::read(root).ok().flatten() != Some(MasterVerdict::Denied(reason.clone())) {
        files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
        verdict::write(root, &UptimeInstant::now()?, Some(&reason))?;
    }
    Err(error)
}

/// Runs `cias check-master` with these options in a child process.
fn check_in_child(root: &Sysroot, options: &[&str], timeout: Duration) -> Result<()> {
    let program = if root.is_real() {
        SCRIPT_PROGRAM.to_owned()
    } else {
        std::env::current_exe()
            .context("finding this program")?
            .to_string_lossy()
            .into_owned()
    };
    let command = Command::new(program)
        .args(["--root", &root.path("/").to_string_lossy(), "check-master"])
        .args(options.iter().copied())
        .timeout(timeout)
        .kill_grace(Duration::ZERO);

    let failure = match cias_platform::programs::quiet_runner().output(&command) {
        Ok(output) if output.code == 0 => return Ok(()),
        Ok(output) => output.failure(),
        Err(error) => format!("{error:#}"),
    };
    Err(ErrorClass::TryLater.error(without_error_label(&failure).to_owned()))
}

/// Runs the check without a timeout. An error says why this node may not be Master. With
/// `store_result` the result is written for the health script.
pub fn check_now(root: &Sysroot, store_result: bool) -> Result<()> {
    // The parent process takes this one's stderr as the reason, so nothing else may be printed.
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    check_now_on(&System::new(root.clone(), &runner), store_result)
}

fn check_now_on(system: &System, store_result: bool) -> Result<()> {
    let root = &system.root;
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    let _lock = files::lock_blocking(&root.path(CHECK_LOCK))?;

    let started = UptimeInstant::now()?;
    let result = installed::load(root).and_then(|site| ensure_is_master(system, &site));
    let refusal = result.as_ref().err().map(|error| format!("{error:#}"));

    // If the check itself failed, as while somebody edits the site file, the last result stays
    // valid until it expires.
    let is_inconclusive = result
        .as_ref()
        .is_err_and(|error| ErrorClass::of(error) != ErrorClass::TryLater);
    if store_result && !is_inconclusive {
        verdict::write(root, &started, refusal.as_deref())?;
    }
    result
}

/// This node's identity. Fails unless the node has the Master role.
fn identity_if_master(root: &Sysroot) -> Result<NodeIdentity> {
    let state = journal::read(root)?.unwrap_or_default();
    if let Some(identity) = state.identity
        && MasterRole::of(root, state.role).is_master()
    {
        return Ok(identity);
    }

    Err(ErrorClass::TryLater.error(if is_voting(root) {
        "the nodes do not vote for this one"
    } else {
        "this node is not the founder, and only the founder can be the Master until the nodes vote"
    }))
}

/// Is this node the Master? An error of [`ErrorClass::TryLater`] says why not.
pub fn ensure_is_master(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let not_master = |reason: String| Err(ErrorClass::TryLater.error(reason));
    if let Some(stopped) = read_stop_reason(system, &site.network.ports)? {
        return not_master(format!("this machine has stopped: {}", stopped.reason));
    }
    let identity = identity_if_master(root)?;

    pmxcfs::require_mounted(root)?;
    let members = Members::read(root)?.unwrap_or_default();
    // No proof that /etc/pve is live is needed: only the founder can be Master, and a dead cman is
    // no reason to take the VIP away from MooseFS.
    if !members.is_quorate_in(&site.site.cluster_name) || !pmxcfs::claims_writable(root) {
        return not_master(files::NO_QUORUM_MESSAGE.to_owned());
    }

    let state = journal::read(root)?.unwrap_or_default();
    let facts = ServerFacts::gather_with_rules(root, system.runner, &site.network.ports);
    let own_id = state.effective_machine_id(&facts.hardware_id().macs);
    let ledger = ledger_store::read(root)?;
    match ledger
        .entries()
        .find(|entry| entry.identity.address == identity.address)
    {
        Some(entry) if Some(entry.machine) == own_id && entry.state == LedgerState::Member => {
            Ok(())
        }
        Some(entry) => not_master(format!(
            "the ledger does not list this node as a member: {} has the state {} and belongs to \
             machine {}",
            identity.address,
            entry.state.name(),
            entry.machine
        )),
        None => not_master(format!(
            "the ledger does not have {} yet: the agent enters it",
            identity.address
        )),
    }
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::{add_to_ledger, founding_master, write_members};
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example;
    use cias_state::journal::{Journal, NodeRole};

    use super::*;

    fn check_result((tree, site): &(Tree, Site)) -> String {
        let fake = Fake::default().fails("ethtool", 71, "no");
        let system = fake.on(tree.root());
        match ensure_is_master(&system, site) {
            Ok(()) => "passes".to_owned(),
            Err(error) => {
                assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater, "{error:#}");
                error.to_string()
            }
        }
    }

    #[test]
    fn only_the_ledgers_founder_with_quorum_passes() {
        let whole = founding_master();
        assert_eq!(check_result(&whole), "passes");
        write_members(&whole.0, 0);
        assert!(check_result(&whole).contains("no quorum"));
        write_members(&whole.0, 1);
        for (port, state, wanted) in [
            (2, LedgerState::Member, "state member and belongs to"),
            (1, LedgerState::Retired, "has the state retired"),
            (1, LedgerState::Offered, "has the state offered"),
        ] {
            add_to_ledger(&whole.0, whole.1.founder_identity(None), port, state);
            let said = check_result(&whole);
            assert!(said.contains(wanted), "{said}");
        }

        let node = founding_master();
        Journal::open(&node.0.root())
            .unwrap()
            .update(|state| state.role = Some(NodeRole::Node))
            .unwrap();
        assert!(check_result(&node).contains("not the founder"));

        let empty = founding_master();
        std::fs::remove_dir_all(empty.0.root().path("/etc/pve/priv")).unwrap();
        assert!(check_result(&empty).contains("does not have 10.254.0.1 yet"));
        std::fs::remove_file(empty.0.root().path("/etc/pve/local")).unwrap();
        assert!(check_result(&empty).contains("not mounted"));
    }

    #[test]
    fn a_result_is_stored_and_an_inconclusive_check_changes_nothing() {
        let whole = founding_master();
        let root = whole.0.root();
        std::fs::create_dir_all(root.path("/etc/cias")).unwrap();
        files::write(&root.path(installed::SITE_FILE), example(), 0o600).unwrap();
        let verdict_after_check = |store_result| {
            let fake = Fake::default().fails("ethtool", 71, "no");
            let _ = check_now_on(&fake.on(root.clone()), store_result);
            verdict::read(&root).unwrap()
        };
        assert_eq!(verdict_after_check(false), None);
        assert_eq!(verdict_after_check(true), Some(MasterVerdict::Allowed));
        check(&root).unwrap();
        let members = root.path(pmxcfs::MEMBERS_FILE);
        let text = std::fs::read_to_string(&members).unwrap();
        std::fs::write(&members, "{").unwrap();
        assert_eq!(
            verdict_after_check(true),
            Some(MasterVerdict::Allowed),
            "it could not be read"
        );
        std::fs::write(&members, text.replace("\"quorate\": 1", "\"quorate\": 0")).unwrap();
        assert_eq!(
            verdict_after_check(true),
            Some(MasterVerdict::Denied(files::NO_QUORUM_MESSAGE.into()))
        );
        assert_eq!(
            check(&root).unwrap_err().to_string(),
            files::NO_QUORUM_MESSAGE
        );
        std::fs::write(&members, text).unwrap();
        assert_eq!(verdict_after_check(true), Some(MasterVerdict::Allowed));
        std::fs::write(root.path(installed::SITE_FILE), "rubbish").unwrap();
        assert_eq!(
            verdict_after_check(true),
            Some(MasterVerdict::Allowed),
            "somebody edits the site file"
        );
    }
}
