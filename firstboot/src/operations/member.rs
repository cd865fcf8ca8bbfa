//! The node on which an operation runs, and what all operations have in common.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use crate::cluster::liveness;
use crate::cluster::members::Members;
use crate::cluster::mismatch;
use crate::cluster::peers::{self, Peer};
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::host::{clock, command, files};
use crate::master::bring_up::{self, Ended};
use crate::master::guard::state::Phase;
use crate::master::guard::view::View;
use crate::notify::event::Kind;
use crate::notify::{self, Event};
use crate::site::{NodeAddress, Site, installed};
use crate::state::role::is_voting;
use crate::state::{journal, pause};

/// The log of all operations.
pub const LOG: &str = "/var/log/cias/operations.log";

/// How long the cluster may take to get over a change.
pub const SETTLE: Duration = Duration::from_mins(4);

/// How a command was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// It only says what it would do.
    DryRun,
    /// It says that, and asks.
    Asking,
    /// It says that, and begins.
    Unasked,
}

/// What a command has done, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// One sentence for each thing.
    pub steps: Vec<String>,
    /// What is left to a person.
    pub left: Vec<String>,
}

impl Outcome {
    pub(super) fn of(steps: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            steps: steps.into_iter().map(Into::into).collect(),
            left: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, more: Self) {
        self.steps.extend(more.steps);
        self.left.extend(more.left);
    }

    /// For people.
    pub fn lines(&self) -> Vec<String> {
        self.steps
            .iter()
            .cloned()
            .chain(self.left.iter().map(|line| format!("left to you: {line}")))
            .collect()
    }
}

/// The error of a command that does not begin.
pub fn refused(why: impl std::fmt::Display) -> anyhow::Error {
    Class::Refused.error(format!("refused: {why}"))
}

/// This node.
pub struct Member<'a> {
    pub(super) system: &'a System<'a>,
    pub(super) root: &'a Sysroot,
    pub(super) site: Site,
    pub(super) place: NodeAddress,
}

impl Member<'_> {
    /// Does the `work` of the command that a person types so.
    pub fn run<T>(
        root: &Sysroot,
        typed: &str,
        work: impl FnOnce(&Member) -> Result<T>,
    ) -> Result<T> {
        command::logged(root, typed, LOG, |system| {
            work(&Member {
                system,
                root,
                site: installed::load(root)?,
                place: journal::place(root)?,
            })
        })
    }

    /// Keeps other operations from beginning on this node.
    pub(super) fn lock(&self) -> Result<Flock<File>> {
        files::lock(&self.root.path("/run/cias/operation.lock"), || {
            format!("another operation is at work on this node: {LOG} shows how far it is")
        })
    }

    pub(super) fn say(&self, line: &str) {
        self.system.log.say(line);
    }

    /// Shows the plan, and has `word` typed. False in a dry run, whose result is the plan.
    pub(super) fn may_begin(&self, manner: Manner, plan: &Outcome, word: &str) -> Result<bool> {
        if manner == Manner::DryRun {
            return Ok(false);
        }
        plan.lines()
            .iter()
            .for_each(|line| self.say(&format!("plan: {line}")));
        if manner == Manner::Asking {
            eprintln!("Type {word} to go on:");
            let mut typed = String::new();
            std::io::stdin()
                .read_line(&mut typed)
                .context("reading the answer")?;
            if !typed.trim().eq_ignore_ascii_case(word) {
                return Err(refused(format!(
                    "found the answer {:?}, wanted {word}; --yes does not ask",
                    typed.trim()
                )));
            }
        }
        Ok(true)
    }

    /// Waits until `look` finds something.
    pub(super) fn until<T>(
        &self,
        what: &str,
        limit: Duration,
        look: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        await_until(self.system.runner, limit, look)?.ok_or_else(|| {
            Class::TryLater.error(format!(
                "waited {} s in vain for {what}: `cias doctor` may tell why, and the same command goes on",
                limit.as_secs()
            ))
        })
    }

    /// What the guard knows, once a Master serves.
    pub(super) fn view(&self) -> Result<View> {
        if let Some(why) = mismatch::explanation(self.root) {
            return Err(refused(format!(
                "this command needs a node that votes; {why}"
            )));
        }
        if !is_voting(self.root) {
            return Err(refused(
                "the nodes do not vote yet, so that nobody knows for sure which are alive: `cias status` tells why",
            ));
        }
        let serves = |view: &View| {
            view.leader()
                .is_some_and(|(_, card)| card.phase == Phase::Master)
        };
        self.until("a Master", Duration::from_secs(30), || {
            View::read(self.root).filter(serves)
        })
    }

    /// Does this node live, by its guard or by Proxmox VE? One of an earlier version has no guard.
    pub(super) fn hears(&self, name: &str) -> bool {
        View::read(self.root).is_some_and(|view| view.hears(name))
            || Members::read(self.root)
                .is_ok_and(|members| members.is_some_and(|all| all.is_online(name)))
    }

    /// The silent members, if they are at least half of the others: without this node there is no majority then.
    pub(super) fn missed(&self) -> Option<String> {
        let mut others: Vec<String> = peers::all(self.root)
            .into_iter()
            .map(|peer| peer.name)
            .collect();
        others.retain(|name| *name != self.place.name);
        let count = others.len();
        others.retain(|name| !self.hears(name));
        (!others.is_empty() && others.len() * 2 >= count).then(|| others.join(", "))
    }

    /// The Master.
    pub(super) fn master(&self) -> Result<Peer> {
        peers::find(
            self.root,
            &self.view()?.leader().context("there is no Master")?.1.name,
        )
    }

    /// Who is online, if a new probe proves that `/etc/pve` takes writes.
    pub(super) fn quorum(&self) -> Option<Members> {
        liveness::prove(self.root, liveness::MEMBERSHIP_CHANGE).ok()?;
        Members::read(self.root)
            .ok()?
            .filter(|members| members.is_quorate_in(&self.site.site.cluster_name))
    }

    /// All members of a cluster with quorum, the Master last.
    pub(super) fn members(&self) -> Result<Vec<Peer>> {
        pause::check(self.root)?;
        if self.quorum().is_none() || !peers::refresh(self.root, &self.place.name)? {
            return Err(Class::TryLater
                .error("this node is in no cluster with quorum: `cias doctor` tells why"));
        }
        let master = View::last(self.root)
            .and_then(|view| view.leader()?.1.address)
            .unwrap_or(self.site.network.founder);
        let mut all = peers::all(self.root);
        all.sort_by_key(|peer| peer.address == master);
        Ok(all)
    }

    /// Runs `cias run`, and again while it only waits.
    pub(super) fn converge(&self) -> Result<()> {
        let begin = clock::monotonic();
        loop {
            match bring_up::provision(self.system) {
                Ended::TryLater(_) if clock::since(begin) < SETTLE => {
                    self.system.runner.sleep(Duration::from_secs(2))?;
                }
                Ended::TryLater(why) => {
                    return Err(Class::TryLater.error(format!("`cias run` waits: {why}")));
                }
                Ended::Failed(why) | Ended::Refused(why) => {
                    anyhow::bail!("`cias run` failed: {why}")
                }
                _ => return Ok(()),
            }
        }
    }

    /// Makes a `change` of program or site file, and waits until init has started guard and steward anew.
    pub(super) fn restarting(&self, change: impl FnOnce() -> Result<bool>) -> Result<()> {
        let residents = || {
            self.root.processes(|words| matches!(words, [program, "guard" | "steward", ..] if program.ends_with("cias-firstboot")))
        };
        let old = residents();
        if !change()? || !is_voting(self.root) {
            return Ok(());
        }
        let are_new = || {
            residents()
                .iter()
                .filter(|process| !old.contains(process))
                .count()
                >= 2
        };
        let since = self.until("a new guard", Duration::from_secs(40), || {
            are_new().then(clock::monotonic)
        })?;
        self.until("its first word", Duration::from_secs(20), || {
            View::read(self.root)
                .filter(|view| view.at > since)
                .map(drop)
        })
    }

    pub(super) fn event(
        &self,
        kind: Kind,
        subject: &str,
        way_out: &str,
        lines: &[String],
    ) -> Event {
        Event::report(
            kind,
            &self.site,
            &notify::here(self.root),
            subject,
            way_out,
            lines,
        )
    }

    /// Tells the administrator.
    pub(super) fn tell(&self, kind: Kind, subject: &str, way_out: &str, lines: &[String]) {
        notify::tell(
            self.system,
            &self.site,
            self.event(kind, subject, way_out, lines),
        );
    }
}
