//! The node on which an operation runs, and what all operations have in common.

use std::fs::File;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{mismatch, nodes, remote};
use cias_election::master::state::ElectorPhase;
use cias_guests::gateway;
use cias_guests::moves::executor::MoveExecutor;
use cias_host::outcome::ErrorClass;
pub(crate) use cias_host::outcome::refused;
use cias_host::prompt::wrong_confirmation;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{clock, logging, text};
use cias_master::{ActionOutcome, bring_up};
use cias_notify::event::EventKind;
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::Members;
use cias_site::installed::SITE_FILE;
use cias_state::node::Node;
use cias_state::pause;
use cias_state::role::is_voting;
use cias_storage::moosefs::chunks::MetadataClient;
use nix::fcntl::Flock;
use nix::unistd::Pid;
use serde_json::Value;

use super::node_lock;
use super::report::OperationReport;
use super::request::{AnyRequest, Request};

pub(crate) const OPERATIONS_LOG: &str = "/var/log/cias/operations.log";

/// How long the cluster may take to settle after a change.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_mins(4);

/// Whether a command asks before it carries out its plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// Only show the plan.
    DryRun,
    /// Show the plan, and have the user type a word.
    Ask,
    /// Show the plan, and begin.
    AssumeYes,
}

/// Shows the plan and, if asked to, has the user type `word`. Returns false in a dry run, whose
/// result is the plan.
pub(crate) fn confirm(
    confirmation: Confirmation,
    plan: &OperationReport,
    word: &str,
) -> Result<bool> {
    if confirmation == Confirmation::DryRun {
        return Ok(false);
    }

    for line in plan.lines() {
        log::info!("plan: {line}");
    }
    if confirmation == Confirmation::AssumeYes {
        return Ok(true);
    }

    // Nobody must confirm a plan that `--quiet` has hidden.
    if !logging::is_shown(log::Level::Info) {
        for line in plan.lines() {
            eprintln!("plan: {}", text::line(&line));
        }
    }
    eprintln!("Type {word} to go on:");
    let input = std::io::stdin().lock();
    if let Some(why) = wrong_confirmation(input, word, str::eq_ignore_ascii_case)? {
        return Err(refused(format!(
            "not confirmed: {why}; --yes skips the question"
        )));
    }
    Ok(true)
}

/// This node, with the command that this process carries out on it.
pub struct LocalNode<'a> {
    pub(crate) node: Node,
    pub(crate) system: &'a System<'a>,
    /// Short for `&self.system.root`.
    pub(crate) root: &'a Sysroot,
    /// Such as `cias site apply`.
    pub(crate) command_line: &'a str,
    /// Answers a request to this very node. A function pointer, because the handlers depend on this
    /// module.
    pub(crate) handle_request: fn(&LocalNode, AnyRequest) -> Result<Value>,
}

impl Deref for LocalNode<'_> {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl LocalNode<'_> {
    /// Sends a request to a node, which may be this one, and waits for the reply.
    pub(crate) fn request<R: Request>(&self, peer: &ClusterPeer, request: R) -> Result<R::Reply> {
        let request: AnyRequest = request.into();
        if peer.name == self.identity.name {
            let reply = (self.handle_request)(self, request)?;
            return Ok(serde_json::from_value(reply)?);
        }
        remote::call(self.system, peer, "obey", &request, request.timeout())
    }

    /// The site file as it is now, with its comments.
    pub(crate) fn read_site_text(&self) -> Result<String> {
        Ok(cias_site::load_on_node(&self.root.path(SITE_FILE))?.text)
    }

    pub(crate) fn metadata_server(&self) -> Result<MetadataClient> {
        MetadataClient::at_vip(self.root, &self.site)
    }

    pub(crate) fn gateway_vm(&self) -> Result<Option<u32>> {
        gateway::recorded_vm(self.root, &self.site)
    }

    pub(crate) fn move_executor(&self) -> Result<MoveExecutor<'_>> {
        Ok(MoveExecutor {
            system: self.system,
            own_name: &self.identity.name,
            gateway: self.gateway_vm()?,
        })
    }

    /// Makes this process's command a finding until [`crate::run_cluster_operation`] has seen it succeed.
    pub(crate) fn record_begin(&self) -> Result<()> {
        cias_state::unfinished::begin(self.root, self.command_line, &self.identity.name)
    }

    /// Keeps other operations from beginning on this node.
    pub(crate) fn lock_operations(&self) -> Result<Flock<File>> {
        node_lock::for_command(self.system)
    }

    /// Polls until `check` returns a value. `what` names the awaited thing in the error.
    pub(crate) fn wait_for<T>(
        &self,
        what: &str,
        timeout: Duration,
        mut check: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        let found = Wait::new(self.system.runner, timeout).until_some(|| Ok(check()))?;
        found.ok_or_else(|| {
            ErrorClass::TryLater.error(format!(
                "waited {} s in vain for {what}: `cias doctor` may show why, and the same command goes on",
                timeout.as_secs()
            ))
        })
    }

    /// Like [`Self::wait_for`], for a condition that may take as long as the cluster needs to settle.
    pub(crate) fn wait_until(&self, what: &str, is_done: impl Fn() -> bool) -> Result<()> {
        self.wait_for(what, SETTLE_TIMEOUT, || is_done().then_some(()))
    }

    pub(crate) fn wait_for_quorum(&self) -> Result<()> {
        self.wait_until("a quorum", || self.proven_quorum().is_some())
    }

    /// Repeats `attempt` until it succeeds, and logs each new reason why it does not.
    pub(crate) fn retry<T>(
        &self,
        timeout: Duration,
        interval: Duration,
        attempt: impl Fn() -> Result<T>,
    ) -> Result<T> {
        let mut last_reason = String::new();
        let wait = Wait::new(self.system.runner, timeout).every(interval);
        let found = wait.until_some(|| {
            let reason = match attempt() {
                Ok(value) => return Ok(Some(value)),
                Err(error) => format!("{error:#}"),
            };
            if reason != last_reason {
                log::info!("waiting: {reason}");
                last_reason = reason;
            }
            Ok(None)
        })?;

        found.ok_or_else(|| {
            ErrorClass::TryLater.error(format!(
                "{last_reason}, still after {} minutes: `cias doctor` may show why",
                timeout.as_secs() / 60
            ))
        })
    }

    /// Waits until a Master serves, and returns the elector's view of the cluster.
    pub(crate) fn wait_for_master(&self) -> Result<ElectorView> {
        if let Some(why) = mismatch::explanation(self.root) {
            return Err(refused(format!(
                "this command needs a node that votes; {why}"
            )));
        }
        if !is_voting(self.root) {
            return Err(refused(
                "the nodes do not vote yet, so that nobody knows for sure which are alive: `cias status` shows why",
            ));
        }

        let has_serving_master = |view: &ElectorView| {
            view.leader()
                .is_some_and(|(_, status)| status.phase == ElectorPhase::Master)
        };
        self.wait_for("a Master", Duration::from_secs(30), || {
            ElectorView::read_fresh(self.root).filter(has_serving_master)
        })
    }

    /// Whether the elector or Proxmox VE sees that node alive. An earlier version has no elector.
    pub(crate) fn is_reachable(&self, name: &str) -> bool {
        ElectorView::read_fresh(self.root).is_some_and(|view| view.is_reachable(name))
            || Members::read(self.root)
                .is_ok_and(|members| members.is_some_and(|all| all.is_online(name)))
    }

    /// Names the unreachable nodes if they are at least half of the others, so that no majority
    /// remains without this node.
    pub(crate) fn nodes_needed_for_majority(&self) -> Result<Option<String>> {
        let mut others = peers::all(self.root)?;
        others.retain(|peer| peer.name != self.identity.name);
        let unreachable: Vec<&str> = others
            .iter()
            .map(|peer| peer.name.as_str())
            .filter(|name| !self.is_reachable(name))
            .collect();

        if unreachable.is_empty() || unreachable.len() * 2 < others.len() {
            return Ok(None);
        }
        Ok(Some(unreachable.join(", ")))
    }

    pub(crate) fn master(&self) -> Result<ClusterPeer> {
        let view = self.wait_for_master()?;
        let (_, status) = view.leader().context("there is no Master")?;
        peers::find(self.root, &status.name)
    }

    /// Who is online, provided that a fresh probe proves that `/etc/pve` accepts writes.
    pub(crate) fn proven_quorum(&self) -> Option<Members> {
        liveness::prove(self.root, liveness::MEMBERSHIP_CHANGE_TIMEOUT).ok()?;
        Members::read(self.root)
            .ok()?
            .filter(|members| members.is_quorate_in(self.cluster_name()))
    }

    /// Rereads the cluster's nodes and returns them, the Master last. Fails without quorum.
    pub(crate) fn refresh_peers(&self) -> Result<Vec<ClusterPeer>> {
        pause::ensure_not_paused(self.root)?;
        if self.proven_quorum().is_none() || !peers::refresh(self.root, &self.identity.name)? {
            return Err(ErrorClass::TryLater
                .error("this node is in no cluster with quorum: `cias doctor` shows why"));
        }

        // Until the nodes vote, the Master is the founder, whose entry may give it any address.
        let published_master = || {
            let rows = nodes::read(self.root).ok()?;
            let master = rows.iter().find(|row| row.role == nodes::role_name(true))?;
            Some(master.address)
        };
        let master = ElectorView::read_last(self.root)
            .and_then(|view| view.leader()?.1.address)
            .or_else(published_master)
            .unwrap_or(self.site.network.founder);
        let mut all = peers::all(self.root)?;
        all.sort_by_key(|peer| peer.address == master);
        Ok(all)
    }

    /// Runs `cias run`, and repeats it for as long as it says "try later".
    pub(crate) fn converge(&self) -> Result<()> {
        let started = clock::monotonic();
        loop {
            match bring_up::provision(self.system) {
                ActionOutcome::TryLater(_) if clock::since(started) < SETTLE_TIMEOUT => {
                    self.system.runner.sleep(Duration::from_secs(2))?;
                }
                ActionOutcome::TryLater(why) => {
                    return Err(ErrorClass::TryLater.error(format!("`cias run` waits: {why}")));
                }
                ActionOutcome::Failed(why) | ActionOutcome::Refused(why) => {
                    anyhow::bail!("`cias run` failed: {why}")
                }
                _ => return Ok(()),
            }
        }
    }

    /// Makes a `change` to the program or the site file, which returns whether anything changed.
    /// If so, waits until the elector and the failover manager have restarted.
    pub(crate) fn restart_daemons_after(
        &self,
        change: impl FnOnce() -> Result<bool>,
    ) -> Result<()> {
        let old_daemons = running_daemons(self.root);
        let has_changed = change()?;
        if !has_changed || !is_voting(self.root) {
            return Ok(());
        }

        let restarted_at =
            self.wait_for("a new election daemon", Duration::from_secs(40), || {
                let mut daemons = running_daemons(self.root);
                daemons.retain(|daemon| !old_daemons.contains(daemon));
                (daemons.len() >= 2).then(clock::monotonic)
            })?;
        self.wait_for("its first status", Duration::from_secs(20), || {
            ElectorView::read_fresh(self.root).filter(|view| view.written_at > restarted_at)
        })?;
        Ok(())
    }

    pub(crate) fn power_off(&self) -> Result<()> {
        self.system.runner.run(&Command::new("poweroff"))?;
        Ok(())
    }

    /// Notifies the administrator.
    pub(crate) fn notify(&self, kind: EventKind, subject: &str, remedy: &str, lines: &[String]) {
        let event = cias_notify::report(self, kind, subject, remedy, lines);
        cias_notify::send_event(self.system, &self.site, event);
    }
}

/// The processes of the elector and the failover manager, each with the inode of its program. The
/// elector keeps its process when it changes to a new program.
fn running_daemons(root: &Sysroot) -> Vec<(Pid, u64)> {
    let with_program = |pid: Pid| {
        let program = root.path(&format!("/proc/{pid}/exe")).metadata().ok()?;
        Some((pid, program.ino()))
    };
    let processes = root.find_processes(is_elector_or_failover_manager);
    processes.into_iter().filter_map(with_program).collect()
}

fn is_elector_or_failover_manager(argv: &[&str]) -> bool {
    matches!(argv, [program, "guard" | "steward", ..] if program.ends_with("cias-firstboot"))
}

#[cfg(test)]
impl<'a> LocalNode<'a> {
    /// The node `b`, which fails each request to itself.
    pub(crate) fn example(system: &'a System<'a>) -> Self {
        let node = Node::example(cias_site::testing::example_site()).named("b", [10, 254, 1, 1]);
        Self {
            node: node.on(system.root.clone()),
            system,
            root: &system.root,
            command_line: "cias example",
            handle_request: |_, _| anyhow::bail!("the request has failed"),
        }
    }
}
