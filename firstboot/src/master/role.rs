//! May this node have the Master's addresses? Once the nodes vote, the guard alone says so.
//!
//! Before that only the founder may. The agent has that checked every few seconds. keepalived's
//! health script, `cias check-master`, only reads the result ([`super::verdict`]), because it must end in
//! time even on a busy machine. This static program starts faster than a shell.
//!
//! The cluster's file system may block, and on the target's kernel a process that it blocks cannot even be
//! killed. So another process does the check, and is given up if it takes too long.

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
use crate::host::runner::{Command, Host, Runner};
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

/// keepalived starts programs with a umask of 0 or 0177: all could write to new folders, or none enter them.
pub fn set_mask() {
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
}

/// Reports the agent's last result, or why that is not valid any more. If there is none since the boot, it
/// does a check of its own.
pub fn check(root: &Sysroot) -> Result<()> {
    set_mask();
    if let Some(answer) = ask_guard(root) {
        return answer.map(drop);
    }
    match verdict::read(root)? {
        None => look_beside(root, &["--look"], LIMIT),
        Some(verdict) => verdict
            .against()
            .map_or(Ok(()), |reason| Err(Class::TryLater.error(reason))),
    }
}

/// The guard's view if it lets this node have the addresses, else its reason; nothing before the nodes vote.
fn ask_guard(root: &Sysroot) -> Option<Result<View>> {
    let view = View::last(root).filter(|view| view.roster.is_some());
    (view.is_some() || is_voting(root)).then(|| match view.filter(View::is_fresh) {
        None => {
            Err(Class::TryLater.error("the guard of this node is silent: `cias status` tells why"))
        }
        Some(View {
            against: Some(reason),
            ..
        }) => Err(Class::TryLater.error(format!("this node cannot be the Master: {reason}"))),
        Some(view) => Ok(view),
    })
}

/// Should keepalived have brought the addresses to this node by now?
pub fn expects_addresses(root: &Sysroot) -> bool {
    match ask_guard(root) {
        Some(answer) => answer.is_ok_and(|view| view.leader().is_none_or(|(id, _)| id == view.me)),
        // Read as keepalived reads it: if a check was too slow, the last verdict stays valid for its time.
        None => matches!(verdict::read(root), Ok(Some(Verdict::Yes))),
    }
}

/// Has another process do the check and write the result for the health script. It is given up once its
/// result would be too old. On a node that is not the founder, no process is needed.
pub fn refresh(root: &Sysroot) -> Result<()> {
    if let Some(answer) = ask_guard(root) {
        return answer.map(drop);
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

fn look_beside(root: &Sysroot, words: &[&str], limit: Duration) -> Result<()> {
    let program = if root.is_machine() {
        PROGRAM.to_owned()
    } else {
        std::env::current_exe()
            .context("finding this program")?
            .to_string_lossy()
            .into_owned()
    };
    let call = Command::new(program)
        .args(["--root", &root.path("/").to_string_lossy(), "check-master"])
        .args(words.iter().copied())
        .limit(limit)
        .grace(Duration::ZERO);
    let said = match Host::new(|_| ()).output(&call) {
        Ok(output) if output.code == 0 => return Ok(()),
        Ok(output) => output.failure(),
        Err(error) => format!("{error:#}"),
    };
    Err(Class::TryLater.error(said.strip_prefix("error: ").unwrap_or(&said).to_owned()))
}

/// Does the check, for as long as it takes. An error says why this node may not be Master. If `keeps` is set,
/// the result is written for the health script.
pub fn look(root: &Sysroot, keeps: bool) -> Result<()> {
    let (host, log) = (Host::new(|_| ()), crate::host::log::Log::silent());
    look_as(
        &System {
            root: root.clone(),
            runner: &host,
            log: &log,
        },
        keeps,
    )
}

fn look_as(system: &System, keeps: bool) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    let _turn = files::lock_in_turn(&root.path(LOCK))?;
    let begin = Moment::now()?;
    let found = installed::load(root).and_then(|site| is_master(system, &site));
    let against = found.as_ref().err().map(|error| format!("{error:#}"));
    // If the check failed, as while somebody edits the site file, the last result stays valid for its time.
    let is_doubt = found
        .as_ref()
        .is_err_and(|error| Class::of(error) != Class::TryLater);
    if keeps && !is_doubt {
        verdict::write(root, &begin, against.as_deref())?;
    }
    found
}

/// The place of this node, if it has the Master's office.
fn masters_place(root: &Sysroot) -> Result<NodeAddress> {
    let state = journal::read(root)?.unwrap_or_default();
    state.place.filter(|_| Office::of(root, state.role).is_master()).ok_or_else(|| {
        Class::TryLater.error(if is_voting(root) {
            "the nodes do not vote for this one"
        } else {
            "this node is not the founder, and only the founder can be the Master until the nodes vote"
        })
    })
}

/// Is this node the Master? An error of [`Class::TryLater`] says why not.
pub fn is_master(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let no = |reason: String| Err(Class::TryLater.error(reason));
    if let Some(stopped) = agent::stopped(root, system.runner)? {
        return no(format!("this machine has stopped: {}", stopped.reason));
    }
    let place = masters_place(root)?;
    members::needs_mounted(root)?;
    let members = Members::read(root)?.unwrap_or_default();
    // No proof is needed: only the founder can be Master, and a dead cman is no reason to take the VIP from MooseFS.
    if !members.is_quorate_in(&site.site.cluster_name) || !members::claims_writable(root) {
        return no(files::NO_QUORUM.to_owned());
    }
    let state = journal::read(root)?.unwrap_or_default();
    let me = state.id(&Facts::gather(root, system.runner).who().macs);
    let ledger = ledger_store::read(root)?;
    match ledger
        .entries()
        .find(|entry| entry.place.address == place.address)
    {
        Some(entry) if Some(entry.machine) == me && entry.state == State::Member => Ok(()),
        Some(entry) => no(format!(
            "the ledger has {} as {} of machine {}, wanted this one as a member",
            place.address,
            entry.state.name(),
            entry.machine
        )),
        None => no(format!(
            "the ledger does not have {} yet: the agent enters it",
            place.address
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::{enter, master, write_members};
    use crate::host::runner::fake::Fake;
    use crate::site::testing::example;
    use crate::state::journal::{Journal, Role};
    use crate::tree::Tree;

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
        let look = |keeps| {
            let fake = Fake::default().fails("ethtool", 71, "no");
            let _ = look_as(&fake.on(root.clone()), keeps);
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
