//! Runs the user's hooks (docs/how-to/run-hooks.md). They are not steps, so that they hold up no
//! setup.
//!
//! A run is recorded before its script starts, and only an administrator begins a second one: a
//! script need not be idempotent.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod journal;
mod schedule;
mod script;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, bail};
use cias_cluster::nodes::{self, NodeRow};
use cias_cluster::{peers, site_file};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::cluster::liveness;
use cias_platform::init;
use cias_site::hooks::{Hook, HookScope};
use cias_site::{Site, installed};
use cias_state::journal::{self as step_journal, PROVISION_STAGE};
use cias_state::pause;
use cias_state::role::MasterRole;
use nix::fcntl::Flock;

use self::journal::{HOOK_JOURNAL_FILE, HookJournal, HookResult, HookRun};
use self::schedule::{HookProgress, NodeProgress};

pub use self::journal::forget_cluster_runs;
pub use self::schedule::{HookState, HookStatus};
pub use self::script::log_file;

/// Held for as long as a hook runs on this node.
const HOOK_LOCK_FILE: &str = "/run/cias/hooks.lock";

/// Each agent syncs its copy of `/etc/pve` every second. After this long, a record there survives
/// a power cut from which only other nodes return.
const PEER_SYNC_TIME: Duration = Duration::from_secs(3);

/// How long after the time limit a result may come, since the disks are synced first.
const RESULT_GRACE: Duration = Duration::from_mins(3);

/// The state of each hook on each node.
pub fn statuses(root: &Sysroot, site: &Site) -> Result<Vec<HookStatus>> {
    Ok(read_progress(root, site)?.statuses())
}

/// Whether [`run_due`] has anything to do.
pub(crate) fn has_work(root: &Sysroot, site: &Site) -> Result<bool> {
    if site.hooks.is_empty() {
        return Ok(false);
    }
    let me = step_journal::read_identity(root)?.name;
    if why_postponed(root, &me)?.is_some() {
        return Ok(false);
    }

    let journal = HOOK_JOURNAL_FILE.read_or_default(root)?;
    if journal.has_open_run() {
        // The run was interrupted, unless its process still has the lock.
        return Ok(files::try_lock(&root.path(HOOK_LOCK_FILE), String::new).is_ok());
    }
    if !journal.is_published(root, &me)? {
        return Ok(true);
    }

    // This spares a finished site from reading the records of all nodes.
    let cluster_runs = journal::cluster_runs(root)?;
    let has_run = |hook: &Hook| match hook.once_per {
        HookScope::Node => journal.node.contains_key(&hook.name),
        HookScope::Cluster => cluster_runs.contains_key(&hook.name),
    };
    if site.hooks.iter().all(has_run) {
        return Ok(false);
    }
    Ok(read_progress(root, site)?
        .next_due(&me, is_master(root)?)
        .is_some())
}

/// Runs the hooks that are due on this node, and returns their names. Fails if any has failed.
pub fn run_due(system: &System) -> Result<Vec<String>> {
    let root = &system.root;
    let mut session = HookSession::begin(system)?;
    let mut done = Vec::new();
    let mut failures = Vec::new();

    // A script may take hours, so all is read again before the next one.
    loop {
        if let Some(reason) = why_postponed(root, &session.me)? {
            return Err(ErrorClass::TryLater.error(format!("the hooks wait, because {reason}")));
        }
        session.journal.publish(root, &session.me)?;
        let site = installed::load(root)?;
        let Some(hook) = read_progress(root, &site)?.next_due(&session.me, is_master(root)?) else {
            break;
        };
        match session.run(&site, hook, None)? {
            Ok(()) => done.push(hook.name.clone()),
            Err(failure) => failures.push(failure),
        }
    }

    if !failures.is_empty() {
        bail!("{}", failures.join("; "));
    }
    Ok(done)
}

/// Runs the hook `name` on this node now, whether or not it has run, or is due.
pub fn run_now(system: &System, name: &str) -> Result<()> {
    let root = &system.root;
    let site = installed::load(root)?;
    let Some(hook) = site.hooks.iter().find(|hook| hook.name == name) else {
        return Err(ErrorClass::BadInput.error(format!(
            "the site has no hook named {name:?}: `cias hook list` shows its hooks"
        )));
    };

    let mut session = HookSession::begin(system)?;
    session.journal.publish(root, &session.me)?;
    let previous = match hook.once_per {
        HookScope::Node => session.journal.node.get(name).cloned(),
        HookScope::Cluster => journal::cluster_runs(root)?.remove(name),
    };
    if let Some(run) = &previous
        && run.result_at(clock::unix_now()).is_none()
    {
        return Err(ErrorClass::TryLater.error(format!(
            "the hook {name} may still be running on {}: wait for its end, at most until {}",
            run.node,
            clock::format_time(run.deadline)
        )));
    }
    session
        .run(&site, hook, previous.as_ref())?
        .map_err(anyhow::Error::msg)
}

/// Keeps hooks from beginning on this node, and fails while one is running.
pub fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::try_lock(&root.path(HOOK_LOCK_FILE), || {
        "a hook is running on this node: `cias hook list` shows which".to_owned()
    })
}

/// The right to run hooks on this node, `me`.
struct HookSession<'a> {
    system: &'a System<'a>,
    me: String,
    journal: HookJournal,
    _lock: Flock<File>,
}

impl<'a> HookSession<'a> {
    fn begin(system: &'a System<'a>) -> Result<Self> {
        let root = &system.root;
        pause::ensure_not_paused(root)?;
        let lock = lock(root)?;
        let mut journal = HOOK_JOURNAL_FILE.read_or_default(root)?;
        journal.close_open_runs(root)?;
        Ok(Self {
            system,
            me: step_journal::read_identity(root)?.name,
            journal,
            _lock: lock,
        })
    }

    /// Runs `hook`, whose last run was `previous`. The inner error describes the script's failure.
    fn run(
        &mut self,
        site: &Site,
        hook: &Hook,
        previous: Option<&HookRun>,
    ) -> Result<Result<(), String>> {
        let system = self.system;
        let name = &hook.name;
        let started_at = clock::unix_now();
        let mut run = HookRun {
            node: self.me.clone(),
            attempt: previous.map_or(1, |run| run.attempt + 1),
            started_at,
            deadline: started_at + (script::time_limit(hook) + RESULT_GRACE).as_secs(),
            result: None,
        };
        let facts = facts(&system.root, site, hook, run.attempt)?;

        if hook.once_per == HookScope::Cluster {
            claim(&system.root, name, previous, &run)?;
        }
        self.record(hook, &run)?;
        if hook.once_per == HookScope::Cluster {
            system.runner.sleep(PEER_SYNC_TIME)?;
        }

        let log = log_file(name);
        log::info!("hook {name} starts, and writes to {log}");
        let result = script::run(system, hook, &facts);
        run.result = Some(result.clone());
        self.record(hook, &run)?;

        match result {
            HookResult::Done => {
                log::debug!("hook {name} is done");
                Ok(Ok(()))
            }
            HookResult::Failed(reason) => Ok(Err(format!(
                "hook {name} has failed ({reason}): read {log}, and repeat it with `cias hook run {name}`"
            ))),
            HookResult::Interrupted => Err(ErrorClass::Interrupted.error(format!(
                "hook {name} was interrupted: {log} shows how far it came"
            ))),
        }
    }

    fn record(&mut self, hook: &Hook, run: &HookRun) -> Result<()> {
        let root = &self.system.root;
        self.journal.record(root, hook.once_per, &hook.name, run)?;
        // The script may have cost the node its quorum. The agent tries again.
        if let Err(error) = self.journal.publish(root, &self.me) {
            log::warn!(
                "the other nodes learn of the hook {} later: {error:#}",
                hook.name
            );
        }
        Ok(())
    }
}

/// Makes `run` the cluster's run of the hook `name`, unless another has begun since `previous`.
fn claim(root: &Sysroot, name: &str, previous: Option<&HookRun>, run: &HookRun) -> Result<()> {
    journal::edit_cluster_runs(root, |runs| {
        if runs.get(name) != previous {
            return Err(ErrorClass::TryLater.error(format!(
                "another node has just begun the hook {name}: `cias hook list` shows which"
            )));
        }
        runs.insert(name.to_owned(), run.clone());
        Ok(())
    })
}

/// Why this node, `me`, begins no hook by itself now.
fn why_postponed(root: &Sysroot, me: &str) -> Result<Option<&'static str>> {
    let steps = step_journal::read(root)?.unwrap_or_default();
    let is_set_up = steps
        .stage(PROVISION_STAGE)
        .is_some_and(|stage| stage.progress.is_done());
    Ok(if !is_set_up {
        Some("this node's setup is not done")
    } else if init::is_shutting_down(root) {
        Some("this node is shutting down")
    } else if !liveness::is_writable(root) {
        Some("this node has no quorum")
    } else if site_file::is_behind(root, me)? {
        Some("this node lacks the cluster's site file")
    } else if root.try_exists(&peers::maintenance_marker(me))? {
        Some("this node is in maintenance")
    } else {
        None
    })
}

fn is_master(root: &Sysroot) -> Result<bool> {
    Ok(MasterRole::read(root)?.is_master())
}

fn members(root: &Sysroot) -> Result<Vec<NodeRow>> {
    let mut rows = nodes::read(root)?;
    rows.retain(NodeRow::is_member);
    Ok(rows)
}

fn read_progress<'a>(root: &Sysroot, site: &'a Site) -> Result<HookProgress<'a>> {
    let mut nodes = Vec::new();
    for row in members(root)? {
        nodes.push(NodeProgress {
            runs: journal::node_runs(root, &row.name)?,
            is_online: row.online,
            name: row.name,
        });
    }
    Ok(HookProgress {
        hooks: &site.hooks,
        cluster_runs: journal::cluster_runs(root)?,
        nodes,
        now: clock::unix_now(),
    })
}

/// The variables that a script gets.
fn facts(
    root: &Sysroot,
    site: &Site,
    hook: &Hook,
    attempt: u32,
) -> Result<Vec<(&'static str, String)>> {
    let identity = step_journal::read_identity(root)?;
    let (names, addresses): (Vec<_>, Vec<_>) = members(root)?
        .into_iter()
        .map(|row| (row.name, row.address.to_string()))
        .unzip();
    Ok(vec![
        ("CIAS_HOOK", hook.name.clone()),
        ("CIAS_ATTEMPT", attempt.to_string()),
        ("CIAS_NODE", identity.name),
        ("CIAS_FQDN", identity.fqdn),
        ("CIAS_ADDRESS", identity.address.to_string()),
        ("CIAS_IS_MASTER", u8::from(is_master(root)?).to_string()),
        ("CIAS_CLUSTER", site.site.cluster_name.clone()),
        ("CIAS_LAN", site.network.lan.to_string()),
        ("CIAS_VIP", site.network.vip.to_string()),
        ("CIAS_NODES", names.join(" ")),
        ("CIAS_NODE_ADDRESSES", addresses.join(" ")),
    ])
}
