//! Carries out the steps of a round, side by side, and tells the rules what each excuses.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::observer::{NodeCommand, Observer};
use super::rules::Excuses;
use super::schedule::{Action, Daemon, Round, Step};
use crate::rack::{Rack, Switch, Traffic};

/// How long commands may still take after the last step of a round should have ended.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(6);

/// The pause before the operator repeats a command that must succeed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Fills a node's system disk. `fallocate` uses no space on the host, and `dd` fills the rest.
pub(crate) const FILL_DISK: &str = "fallocate -l $(($(stat -f -c '%f * %S' /) - 20000000)) /filler; \
    for size in 1M 4K; do dd if=/dev/zero bs=$size status=none >>/filler; done; df /";

/// Prints the number of a guest of this node that has no local disk.
const SHARED_GUEST: &str =
    "cd /etc/pve/local/qemu-server && grep -L ' local:' *.conf | head -1 | cut -d. -f1";

enum StepPhase {
    Waiting,
    /// The step's command is running.
    Beginning(NodeCommand),
    InForce,
    /// The command that undoes the step is running.
    Ending(NodeCommand),
    /// The undo command has failed, and is repeated at this time.
    Retrying(Instant),
    Done,
}

struct RunningStep {
    step: Step,
    phase: StepPhase,
    /// The node's boot count when its reboot or shutdown was requested.
    ending_boot: Option<u32>,
    has_failed: bool,
}

/// Runs a round until all its faults are repaired. Returns whether a command that locks guests has
/// failed.
pub(crate) fn run(observer: &mut Observer, round: &Round, master: usize) -> Result<bool> {
    let nodes = observer.rack.servers.len();
    let mut steps = Vec::new();
    for step in &round.steps {
        let action = step.action.map_nodes(|node| (master + node) % nodes);
        let step = Step { action, ..*step };
        steps.push(RunningStep {
            step,
            phase: StepPhase::Waiting,
            ending_boot: None,
            has_failed: false,
        });
    }

    let start = Instant::now();
    let limit = Duration::from_secs(round.seconds().into()) + COMMAND_TIMEOUT;
    observer.until(limit, |observer| {
        for step in &mut steps {
            step.advance(observer, start.elapsed().as_secs())?;
        }
        Ok(steps
            .iter()
            .all(|step| matches!(step.phase, StepPhase::Done))
            .then_some(()))
    })?;

    if let Some(stuck) = steps
        .iter()
        .find(|step| !matches!(step.phase, StepPhase::Done))
    {
        bail!(
            "no recovery: {:?} does not end; the timeline has its commands",
            stuck.step.action
        );
    }

    let locks_guests = |action| {
        matches!(
            action,
            Action::Backup(_) | Action::Migrate(..) | Action::Maintenance(_)
        )
    };
    Ok(steps
        .iter()
        .any(|step| step.has_failed && locks_guests(step.step.action)))
}

impl RunningStep {
    fn advance(&mut self, observer: &mut Observer, seconds: u64) -> Result<()> {
        let is_over = seconds >= u64::from(self.step.end) && !self.is_going_down(observer)?;
        match &mut self.phase {
            StepPhase::Waiting if seconds >= u64::from(self.step.start) => {
                self.phase = self.begin(observer)?;
            }
            StepPhase::Beginning(command) => {
                if let Some(has_succeeded) = poll_command(observer, command)? {
                    self.has_failed |= !has_succeeded;
                    self.phase = StepPhase::InForce;
                }
            }
            StepPhase::InForce if is_over => {
                observer.log(&format!("END {:?}", self.step.action));
                self.phase = self.end(observer)?;
            }
            StepPhase::Ending(command) => match poll_command(observer, command)? {
                Some(true) => self.phase = StepPhase::Done,
                Some(false) => {
                    self.has_failed = true;
                    self.phase = StepPhase::Retrying(Instant::now() + RETRY_PAUSE);
                }
                None => {}
            },
            StepPhase::Retrying(time) if Instant::now() >= *time => {
                self.phase = self.end(observer)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the step's node has accepted a reboot or a shutdown, and has not finished it.
    fn is_going_down(&self, observer: &Observer) -> Result<bool> {
        let (Action::Reboot(node) | Action::Shutdown(node)) = self.step.action else {
            return Ok(false);
        };
        let server = &observer.rack.servers[node];
        Ok(!self.has_failed && server.is_on()? && self.ending_boot == Some(server.boot_count()))
    }

    fn begin(&mut self, observer: &mut Observer) -> Result<StepPhase> {
        let rack = observer.rack;
        let action = self.step.action;
        observer.log(&format!("BEGIN {action:?}"));
        add_excuses(&mut observer.rules.excuses, action, rack.servers.len());

        match action {
            Action::PowerCut(node) | Action::DeclareDead(node) => rack.servers[node].power_off()?,
            Action::SitePowerCut => rack.cut_site_power()?,
            Action::Reboot(node) | Action::Shutdown(node) => {
                self.ending_boot = Some(rack.servers[node].boot_count());
            }
            Action::PullCable(node) => rack.servers[node].pull_cable()?,
            Action::Drop(traffic) => rack.drop_traffic(traffic)?,
            Action::StepClock(node, hours) => rack.servers[node].set_clock_ahead(hours)?,
            _ => {}
        }

        let Some((node, line)) = begin_command(action, rack, &observer.names) else {
            return Ok(StepPhase::InForce);
        };
        Ok(observer
            .start(node, &line)?
            .map_or(StepPhase::InForce, StepPhase::Beginning))
    }

    fn end(&self, observer: &mut Observer) -> Result<StepPhase> {
        let rack = observer.rack;
        let action = self.step.action;
        let power_on = |node: usize| {
            if rack.servers[node].is_on()? {
                Ok(())
            } else {
                rack.servers[node].power_on()
            }
        };
        match action {
            Action::PowerCut(node) | Action::DeclareDead(node) | Action::Shutdown(node) => {
                power_on(node)?;
            }
            Action::SitePowerCut => (0..rack.servers.len()).try_for_each(power_on)?,
            Action::PullCable(node) => rack.servers[node].plug_cable()?,
            Action::Drop(traffic) => rack.pass_traffic(traffic)?,
            Action::StepClock(node, _) => rack.servers[node].set_clock_ahead(0)?,
            _ => {}
        }

        let Some((node, line)) = end_command(action, rack) else {
            return Ok(StepPhase::Done);
        };
        Ok(observer.start(node, &line)?.map_or(
            StepPhase::Retrying(Instant::now() + RETRY_PAUSE),
            StepPhase::Ending,
        ))
    }
}

/// If the command has ended, logs it and returns whether it has succeeded. `None` while it runs.
pub(super) fn poll_command(observer: &Observer, command: &mut NodeCommand) -> Result<Option<bool>> {
    let Some(outcome) = command.outcome()? else {
        return Ok(None);
    };
    let end = outcome
        .code
        .map_or("was killed".to_owned(), |code| format!("ended with {code}"));
    observer.log(&format!(
        "server {}: `{}` {end}\n{}",
        command.node, command.line, outcome.text
    ));
    Ok(Some(outcome.code == Some(0)))
}

/// The node and the command that begin an action. During a fault the command may fail.
fn begin_command(action: Action, rack: &Rack, names: &[String]) -> Option<(usize, String)> {
    Some(match action {
        Action::DeclareDead(node) => {
            // The command is refused while the node is still heard, or while there is no Master.
            let name = &names[node];
            (
                (node + 1) % rack.servers.len(),
                format!(
                    "for try in 1 2 3 4 5; do sleep 8; echo {name} | cias dead {name} && break; done"
                ),
            )
        }
        Action::Reboot(node) => (node, "reboot".to_owned()),
        Action::Shutdown(node) => (node, "poweroff".to_owned()),
        Action::StopPmxcfs(node) => (
            node,
            "touch /run/pmxcfs-stopped; service pve-cluster stop".to_owned(),
        ),
        Action::Kill(node, daemon) => {
            (node, format!("kill -KILL $({})", process_ids(daemon, rack)))
        }
        Action::Hang(node, daemon) => (
            node,
            format!(
                "kill -STOP $({} | tee /run/hung-{daemon:?})",
                process_ids(daemon, rack)
            ),
        ),
        Action::FillDisk(node) => (node, FILL_DISK.to_owned()),
        Action::Switch(node) => (node, "cias switch".to_owned()),
        Action::Maintenance(node) => (node, "cias maintenance on".to_owned()),
        Action::SiteMaintenance(node) => (node, "cias maintenance on --site".to_owned()),
        Action::Backup(node) => (node, "vzdump -all -storage a_mfs -quiet".to_owned()),
        Action::Migrate(source, target) => (
            source,
            format!("qm migrate $({SHARED_GUEST}) {} -online 1", names[target]),
        ),
        Action::DoctorFix(node) => (node, "cias doctor --fix".to_owned()),
        Action::PowerCut(_)
        | Action::SitePowerCut
        | Action::PullCable(_)
        | Action::Drop(_)
        | Action::StepClock(..)
        | Action::SiteApply(..) => {
            return None;
        }
    })
}

/// The node and the command that undo or complete an action. The command is repeated until it
/// succeeds. A boot empties `/run`.
fn end_command(action: Action, rack: &Rack) -> Option<(usize, String)> {
    let restart_pmxcfs = rack.shell().restart_pmxcfs;
    Some(match action {
        Action::StopPmxcfs(node) => (
            node,
            "! rm /run/pmxcfs-stopped || [ -e /etc/pve/local ] || service pve-cluster start"
                .to_owned(),
        ),
        Action::Hang(node, daemon) => (
            node,
            format!("kill -CONT $(cat /run/hung-{daemon:?}); rm -f /run/hung-{daemon:?}"),
        ),
        // The agent restarts a pmxcfs that refuses writes. One that a boot could not start on the
        // full disk is left to the operator.
        Action::FillDisk(node) => (
            node,
            format!(
                "rm -f /filler && [ -e /run/sshd.pid ] && {{ [ -e /etc/pve/local ] || {{ {restart_pmxcfs}; }}; }}"
            ),
        ),
        Action::Switch(node) => (node, "cias release".to_owned()),
        Action::Maintenance(node) => (node, "cias maintenance off".to_owned()),
        Action::SiteMaintenance(node) => (node, "cias maintenance off --site".to_owned()),
        Action::SiteApply(node, minute) => (
            node,
            format!(
                r#"umask 077; sed 's/^guests = "[0-9]* /guests = "{minute} /' /etc/cias/site.toml >/run/new.toml && cias site apply /run/new.toml --yes"#
            ),
        ),
        _ => return None,
    })
}

/// A command that prints the process ids of a daemon on its node.
fn process_ids(daemon: Daemon, rack: &Rack) -> &'static str {
    match daemon {
        Daemon::Elector => "cat /run/sendsigs.omit.d/cias-guard",
        Daemon::FailoverManager => "cat /run/sendsigs.omit.d/cias-steward",
        Daemon::Keepalived => "pgrep -x keepalived",
        Daemon::MetadataServer => "pgrep -x mfsmaster",
        Daemon::Chunkserver => "pgrep -x mfschunkserver",
        Daemon::Metalogger => "pgrep -x mfsmetalogger",
        Daemon::Corosync => rack.shell().print_corosync_pid,
        Daemon::Pmxcfs => "cat /run/pve-cluster.pid",
        Daemon::Mount => "pgrep -x mfsmount",
    }
}

pub(super) fn add_excuses(excuses: &mut Excuses, action: Action, nodes: usize) {
    match action {
        Action::PowerCut(node)
        | Action::DeclareDead(node)
        | Action::Reboot(node)
        | Action::Shutdown(node) => {
            excuses.faulty.insert(node);
            excuses.going_down.insert(node);
        }
        Action::SitePowerCut => {
            excuses.faulty.extend(0..nodes);
            excuses.going_down.extend(0..nodes);
        }
        Action::PullCable(node)
        | Action::Drop(
            Traffic::Port(node)
            | Traffic::To(node)
            | Traffic::From(node)
            | Traffic::NetworkOf(Switch::Lan, node),
        )
        | Action::Kill(node, _)
        | Action::Hang(node, _)
        | Action::FillDisk(node) => excuses.faulty.extend([node]),
        Action::Drop(Traffic::Between(sender, receiver)) => {
            excuses.faulty.extend([sender, receiver]);
        }
        Action::Drop(Traffic::All | Traffic::Network(Switch::Lan)) => {
            excuses.faulty.extend(0..nodes);
        }
        // The guests come back from any node.
        Action::Maintenance(_) => excuses.stopping_guests.extend(0..nodes),
        Action::Migrate(source, _) => excuses.stopping_guests.extend([source]),
        // Plain Proxmox VE keeps its guests running without corosync and pmxcfs.
        Action::Drop(
            Traffic::Corosync
            | Traffic::CorosyncOf(_)
            | Traffic::Network(Switch::Second)
            | Traffic::NetworkOf(Switch::Second, _),
        )
        | Action::StopPmxcfs(_)
        | Action::StepClock(..)
        | Action::Switch(_)
        | Action::SiteMaintenance(_)
        | Action::Backup(_)
        | Action::SiteApply(..)
        | Action::DoctorFix(_) => {}
    }

    if let Action::DeclareDead(node) = action {
        excuses.declared_dead.insert(node);
    }
    if let Action::Hang(node, Daemon::Elector) = action {
        excuses.starving_watchdog.insert(node);
    }
    excuses
        .out_of_quorum
        .extend(nodes_out_of_quorum(action, nodes));
}

/// The nodes that an action may take out of Proxmox VE's quorum, or keep from writing to
/// `/etc/pve`. No command of CIAS and no fault of its daemons does that, nor the loss of one of
/// two networks.
fn nodes_out_of_quorum(action: Action, nodes: usize) -> Vec<usize> {
    match action {
        Action::PowerCut(node)
        | Action::DeclareDead(node)
        | Action::Reboot(node)
        | Action::Shutdown(node)
        | Action::PullCable(node)
        | Action::Drop(
            Traffic::Port(node)
            | Traffic::To(node)
            | Traffic::From(node)
            | Traffic::CorosyncOf(node),
        )
        | Action::StopPmxcfs(node)
        | Action::Kill(node, Daemon::Corosync)
        | Action::Hang(node, Daemon::Corosync | Daemon::Pmxcfs)
        | Action::FillDisk(node) => vec![node],
        Action::Drop(Traffic::Between(sender, receiver)) => vec![sender, receiver],
        Action::SitePowerCut | Action::Drop(Traffic::All | Traffic::Corosync) => {
            (0..nodes).collect()
        }
        Action::Drop(Traffic::Network(_) | Traffic::NetworkOf(..))
        | Action::Kill(..)
        | Action::Hang(..)
        | Action::StepClock(..)
        | Action::Switch(_)
        | Action::Maintenance(_)
        | Action::SiteMaintenance(_)
        | Action::Backup(_)
        | Action::Migrate(..)
        | Action::SiteApply(..)
        | Action::DoctorFix(_) => Vec::new(),
    }
}
