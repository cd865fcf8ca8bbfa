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
use nix::sys::stat::{Mode, umask};

use super::guard::view::View;
use super::verdict::{self, HOLDS, Moment, Verdict};
use crate::cluster::ledger_store;
use crate::cluster::members::{self, Members};
use crate::election::ledger::State;
use crate::facts::Facts;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::{Sysroot, System};
use crate::services::keepalived::conf::PROGRAM;
use crate::site::{NodeAddress, Site, installed};
use crate::state::role::{Office, is_voting};
use crate::state::{agent, journal, runtime};

/// How long `cias check-master` waits for a check of its own: less than
/// [`crate::services::keepalived::conf::INTERVAL`], because keepalived may run it.
const LIMIT: Duration = Duration::from_millis(1500);

/// Locked during a check, so that checks that hang do not pile up at the cluster's file system.
const LOCK: &str = "/run/cias/check-master.lock";

/// keepalived starts programs with a umask of 0 or 0177. New directories would be writable for
/// everybody, or accessible to nobody.
pub fn set_mask() {
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
}

/// `cias check-master`: succeeds if this node may hold the addresses. Before the nodes vote it
/// reports the agent's last result, and runs a check of its own if there has been none since the
/// boot.
pub fn check(root: &Sysroot) -> Result<()> {
    set_mask();
    if let Some(answer) = ask_guard(root) {
        answer?;
        return Ok(());
    }

    let Some(verdict) = verdict::read(root)? else {
        return look_beside(root, &["--look"], LIMIT);
    };
    match verdict.against() {
        Some(reason) => Err(Class::TryLater.error(reason)),
        None => Ok(()),
    }
}

/// The election daemon's view if it lets this node hold the addresses, and otherwise its reason.
/// `None` before the nodes vote.
fn ask_guard(root: &Sysroot) -> Option<Result<View>> {
    let view = View::last(root).filter(|view| view.roster.is_some());
    if view.is_none() && !is_voting(root) {
        return None;
    }

    let refusal = match view.filter(View::is_fresh) {
        None => {
            "the election daemon of this node does not answer: `cias status` tells why".to_owned()
        }
        Some(view) => match &view.against {
            Some(reason) => format!("this node cannot be the Master: {reason}"),
            None => return Some(Ok(view)),
        },
    };
    Some(Err(Class::TryLater.error(refusal)))
}

/// Should keepalived have brought the addresses to this node by now?
pub fn expects_addresses(root: &Sysroot) -> bool {
    match ask_guard(root) {
        Some(answer) => answer.is_ok_and(|view| view.leader().is_none_or(|(id, _)| id == view.me)),
        // As for keepalived, the last verdict stays valid until it expires, even if a later check
        // was too slow.
        None => matches!(verdict::read(root), Ok(Some(Verdict::Yes))),
    }
}

/// Updates the result that the health script reads. The check runs in a child process, which is
/// abandoned once its result would be too old. A node that is not the founder needs no child.
pub fn refresh(root: &Sysroot) -> Result<()> {
    if let Some(answer) = ask_guard(root) {
        answer?;
        return Ok(());
    }

    let Err(error) = masters_place(root) else {
        return look_beside(root, &["--look", "--keep"], Duration::from_secs(HOLDS));
    };

    let reason = format!("{error:#}");
    if verdict::read(root).ok().flatten() != Some(Verdict::No(reason.clone())) {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        verdict::write(root, &Moment::now()?, Some(&reason))?;
    }
    Err(error)
}

/// Runs `cias check-master` with these options in a child process.
fn look_beside(root: &Sysroot, options: &[&str], timeout: Duration) -> Result<()> {
    let program = if root.is_machine() {
        PROGRAM.to_owned()
    } else {
        std::env::current_exe()
            .context("finding this program")?
            .to_string_lossy()
            .into_owned()
    };
    let command = Command::new(program)
        .args(["--root", &root.path("/").to_string_lossy(), "check-master"])
        .args(options.iter().copied())
        .limit(timeout)
        .grace(Duration::ZERO);

    let failure = match cias_platform::programs::quiet_runner().output(&command) {
        Ok(output) if output.code == 0 => return Ok(()),
        Ok(output) => output.failure(),
        Err(error) => format!("{error:#}"),
    };
    // The child has printed its reason like any other error.
    let reason = failure.strip_prefix("error: ").unwrap_or(&failure);
    Err(Class::TryLater.error(reason.to_owned()))
}

/// Runs the check without a timeout. An error says why this node may not be Master. With
/// `store_result` the result is written for the health script.
pub fn look(root: &Sysroot, store_result: bool) -> Result<()> {
    // The parent process takes this one's stderr as the reason, so nothing else may be printed.
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    look_as(&System::new(root.clone(), &runner), store_result)
}

fn look_as(system: &System, store_result: bool) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    let _lock = files::lock_in_turn(&root.path(LOCK))?;

    let started = Moment::now()?;
    let result = installed::load(root).and_then(|site| is_master(system, &site));
    let refusal = result.as_ref().err().map(|error| format!("{error:#}"));

    // If the check itself failed, as while somebody edits the site file, the last result stays
    // valid until it expires.
    let is_inconclusive = result
        .as_ref()
        .is_err_and(|error| Class::of(error) != Class::TryLater);
    if store_result && !is_inconclusive {
        verdict::write(root, &started, refusal.as_deref())?;
    }
    result
}

/// This node's identity. Fails unless the node has the Master role.
fn masters_place(root: &Sysroot) -> Result<NodeAddress> {
    let state = journal::read(root)?.unwrap_or_default();
    if let Some(identity) = state.place
        && Office::of(root, state.role).is_master()
    {
        return Ok(identity);
    }

    Err(Class::TryLater.error(if is_voting(root) {
        "the nodes do not vote for this one"
    } else {
        "this node is not the founder, and only the founder can be the Master until the nodes vote"
    }))
}

/// Is this node the Master? An error of [`Class::TryLater`] says why not.
pub fn is_master(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let not_master = |reason: String| Err(Class::TryLater.error(reason));
    if let Some(stopped) = agent::stopped(root, system.runner)? {
        return not_master(format!("this machine has stopped: {}", stopped.reason));
    }
    let identity = masters_place(root)?;

    members::needs_mounted(root)?;
    let members = Members::read(root)?.unwrap_or_default();
    // No proof that /etc/pve is live is needed: only the founder can be Master, and a dead cman is
    // no reason to take the VIP away from MooseFS.
    if !members.is_quorate_in(&site.site.cluster_name) || !members::claims_writable(root) {
        return not_master(files::NO_QUORUM.to_owned());
    }

    let state = journal::read(root)?.unwrap_or_default();
    let own_id = state.id(&Facts::gather(root, system.runner).who().macs);
    let ledger = ledger_store::read(root)?;
    match ledger
        .entries()
        .find(|entry| entry.place.address == identity.address)
    {
        Some(entry) if Some(entry.machine) == own_id && entry.state == State::Member => Ok(()),
        Some(entry) => not_master(format!(
            "the ledger has {} as {} of machine {}, wanted this one as a member",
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
    use super::*;
    use crate::cluster::testing::{enter, master, write_members};
    use crate::site::testing::example;
    use crate::state::journal::{Journal, Role};
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

    fn found((tree, site): &(Tree, Site)) -> String {
        let fake = Fake::default().fails("ethtool", 71, "no");
        let system = fake.on(tree.root());
        match is_master(&system, site) {
            Ok(()) => "passes".to_owned(),
            Err(error) => {
                assert_eq!(Class::of(&error), Class::TryLater, "{error:#}");
                error.to_string()
            }
        }
    }

    #[test]
    fn only_the_ledgers_founder_with_quorum_passes() {
        let whole = master();
        assert_eq!(found(&whole), "passes");
        write_members(&whole.0, 0);
        assert!(found(&whole).contains("no quorum"));
        write_members(&whole.0, 1);
        for (port, state, wanted) in [
            (2, State::Member, "as member of machine"),
            (1, State::Retired, "as retired"),
            (1, State::Offered, "as offered"),
        ] {
            enter(&whole.0, whole.1.founder_place(None), port, state);
            let said = found(&whole);
            assert!(said.contains(wanted), "{said}");
        }

        let node = master();
        Journal::open(&node.0.root())
            .unwrap()
            .update(|state| state.role = Some(Role::Node))
            .unwrap();
        assert!(found(&node).contains("not the founder"));

        let empty = master();
        std::fs::remove_dir_all(empty.0.root().path("/etc/pve/priv")).unwrap();
        assert!(found(&empty).contains("does not have 10.254.0.1 yet"));
        std::fs::remove_file(empty.0.root().path("/etc/pve/local")).unwrap();
        assert!(found(&empty).contains("not mounted"));
    }

    #[test]
    fn what_was_found_is_kept_and_a_look_that_failed_says_nothing() {
        let whole = master();
        let root = whole.0.root();
        std::fs::create_dir_all(root.path("/etc/cias")).unwrap();
        files::write(&root.path(installed::FILE), example(), 0o600).unwrap();
        let look = |store_result| {
            let fake = Fake::default().fails("ethtool", 71, "no");
            let _ = look_as(&fake.on(root.clone()), store_result);
            verdict::read(&root).unwrap()
        };
        assert_eq!(look(false), None);
        assert_eq!(look(true), Some(Verdict::Yes));
        check(&root).unwrap();
        let members = root.path(members::FILE);
        let text = std::fs::read_to_string(&members).unwrap();
        std::fs::write(&members, "{").unwrap();
        assert_eq!(look(true), Some(Verdict::Yes), "it could not be read");
        std::fs::write(&members, text.replace("\"quorate\": 1", "\"quorate\": 0")).unwrap();
        assert_eq!(look(true), Some(Verdict::No(files::NO_QUORUM.into())));
        assert_eq!(check(&root).unwrap_err().to_string(), files::NO_QUORUM);
        std::fs::write(&members, text).unwrap();
        assert_eq!(look(true), Some(Verdict::Yes));
        std::fs::write(root.path(installed::FILE), "rubbish").unwrap();
        assert_eq!(
            look(true),
            Some(Verdict::Yes),
            "somebody edits the site file"
        );
    }
}
