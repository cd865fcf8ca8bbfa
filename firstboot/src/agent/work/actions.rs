//! Carries out the outputs of the election: frames, files, `cias run`.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::logging::record_error;

use super::Agent;
use crate::agent::backoff::{Backoff, LONGEST};
use crate::agent::job::{Job, Task};
use crate::agent::notifier::News;
use crate::agent::supervisor::waits_for_guests_alone;
use crate::cluster::enrol::returning::INVITATION;
use crate::election::MachineId;
use crate::election::output::Output;
use crate::election::rank::Phase;
use crate::host::{clock, port};
use crate::master::Ended;
use crate::master::guard::view::View;
use crate::notify::event::OTHER_VRRP_WAY_OUT;
use crate::state::agent::{Kept, Stopped};
use crate::state::{engine, journal, pause, role};
use crate::status::{Overall, Status, at_work};
use cias_machine::eligibility::PINNED;

/// How long the boot's own `cias run` gets before the agent checks whether it is done.
const AFTER_BOOT: Duration = Duration::from_mins(2);

/// The reason as `cias run` gave it, without the exit code.
fn without_code(reason: &str) -> &str {
    let rest = reason
        .strip_prefix("exit code ")
        .and_then(|rest| rest.split_once(": "));
    rest.map_or(reason, |(_, rest)| rest)
}

impl Agent<'_> {
    pub(super) fn carry_out(&mut self, outputs: Vec<Output>) -> Result<()> {
        for output in outputs {
            match output {
                Output::Send(frame) => self.send(&frame)?,
                Output::Phase(phase) => {
                    self.reporter.say(&format!("is now {}", phase.name()));
                    log::debug!(
                        "is now {}, because {}",
                        phase.name(),
                        self.machine.phase_reason()
                    );
                    if matches!(
                        phase,
                        Phase::Founder | Phase::Offered | Phase::Member | Phase::Serving
                    ) {
                        self.shown.refused = None;
                        // Once the nodes vote, a change of phase is a change of Master and no boot.
                        // A scheduled run would only hold repairs back.
                        if !role::is_voting(self.root) {
                            self.go_on_later();
                        }
                    }
                    self.publish(true);
                }
                Output::Elected => {
                    self.memory.elected = true;
                    self.memory.boot = engine::boot(self.root);
                    self.reporter.say("this machine creates the cluster");
                    self.remember()?;
                }
                Output::Yielded(other) => {
                    self.doubt(format!("yields to {other}; nothing was begun here"))?;
                }
                Output::Stopped(other) => self.stop_for(other)?,
                Output::Retired(_) if self.root.has(pause::LEFT) => {}
                Output::Retired(reason)
                    if reason.ends_with(INVITATION) && !self.root.has(pause::ANEW) =>
                {
                    self.reporter.say(&crate::site::visible(&reason));
                    self.start_errand(Task::BeginAnew)?;
                }
                Output::Retired(reason) => {
                    self.stop(Stopped {
                        reason: crate::site::visible(&reason),
                        is_retired: true,
                    })?;
                    self.step_back(true)?;
                }
                // The previous or next Master is heard for some seconds longer than it has the
                // role.
                Output::Rival(other)
                    if View::last(self.root).is_some_and(|view| view.knows(other)) => {}
                Output::Rival(other) => {
                    self.reporter
                        .say(&format!("another founder or Master is there: {other}"));
                    self.tell(News::Rival(other));
                    self.shown.rivals.push(other.to_string());
                }
                Output::Asked(asking) => self.desk.ask(asking),
                Output::Offered(offer) => {
                    self.set_clock(offer.time);
                    self.memory.elected = false;
                    self.memory.offer = Some(Kept::from(&offer));
                    self.shown.refused = None;
                    self.reporter.say(&format!(
                        "the Master at {} gave this server {} as {}",
                        offer.master, offer.address, offer.name
                    ));
                    self.remember()?;
                }
                Output::Refused(reason, delay) => {
                    let refused = format!(
                        "{reason}; tried again in {} s",
                        (delay * self.time_scale).as_secs()
                    );
                    self.reporter
                        .say(&format!("a Master refused this server: {refused}"));
                    self.shown.refused = Some(crate::site::visible(&refused));
                }
                Output::Confirmed => self.shown.refused = None,
                Output::MasterMoved(master) => {
                    self.reporter.say(&format!("the Master is at {master} now"));
                    if let Some(offer) = &mut self.memory.offer {
                        offer.master = master;
                    }
                    self.remember()?;
                }
                Output::Twin => {
                    if !self.shown.twin {
                        self.reporter.say(
"another machine claims to be this one: two NICs have the same address, or a recorded frame is played back",
);
                    }
                    self.shown.twin = true;
                }
            }
        }
        Ok(())
    }

    fn stop_for(&mut self, other: MachineId) -> Result<()> {
        let leader = self
            .machine
            .leader(self.clock.elapsed())
            .filter(|leader| leader.id == other);
        let remedy = if self.is_pinned && leader.is_some_and(|leader| leader.priority == PINNED) {
            "role.founder pins both, as it does where servers of one chassis share a serial number: pin the one by a MAC address in the site file \
             that the image is built from, and reinstall the other from that image"
        } else {
            "reinstall this server to have it join the other"
        };

        let reason = format!(
            "this machine has begun to create a cluster and {other} leads one already; which of them is to go on must be decided by a person: {remedy}"
        );
        self.stop(Stopped {
            reason,
            is_retired: false,
        })?;
        self.step_back(false)
    }

    /// Stops this server. It does nothing more, even after a restart, until the administrator acts.
    fn stop(&mut self, stopped: Stopped) -> Result<()> {
        self.reporter.say(&format!("STOPPED: {}", stopped.reason));
        let notice = News::Stopped(stopped.reason.clone());

        if let Some(job) = &self.job {
            job.stop();
        }
        self.again = None;
        self.memory.stopped = Some(stopped);
        let saved = self.remember();
        // Notify only after the state is saved: a message that cannot be sent is queued on the same
        // disk.
        self.tell(notice);
        saved
    }

    /// Queues a message to the administrator.
    pub(super) fn tell(&self, notice: News) {
        // If the thread is gone, the agent is about to end.
        let _ = self.news.send(notice);
    }

    /// Sets the clock to the Master's time before any file gets a wrong one.
    fn set_clock(&mut self, time: u64) {
        match clock::set(self.root, time) {
            Ok(None) => {}
            Ok(Some(offset)) => {
                let direction = if offset > 0 { "behind" } else { "ahead of" };
                self.reporter.say(&format!(
                    "the clock was {} s {direction} the Master's and was set",
                    offset.unsigned_abs()
                ));
                self.memory.stepped = true;
            }
            Err(error) => self.reporter.say(&format!("warning: {error:#}")),
        }
    }

    /// A node that was removed stops its cluster services. A founder that has stopped for another
    /// one gives up the address and the services that both would have.
    pub(super) fn step_back(&mut self, is_retired: bool) -> Result<()> {
        self.start_errand(if is_retired {
            Task::Leave
        } else {
            Task::Withdraw
        })
    }

    fn start_errand(&mut self, task: Task) -> Result<()> {
        let wake = self.wake.try_clone().context("copying a socket")?;
        let previous = self.job.take();
        self.job = Some(Job::start(task, previous, self.root, wake));
        Ok(())
    }

    /// Writes the state to disk, and only then acts on it. A failed write is repeated at the next
    /// check.
    pub(super) fn remember(&mut self) -> Result<()> {
        match self.memory.write(self.root) {
            Ok(()) => {
                self.unwritten = None;
                self.machine.set_progress(self.memory.progress);
                self.begin()
            }
            Err(error) => {
                let reason = format!("{error:#}");
                if self.unwritten.as_ref() != Some(&reason) {
                    self.reporter.say(&format!(
                        "nothing is begun before it can be remembered, and that failed: {reason}"
                    ));
                }
                self.unwritten = Some(reason);
                Ok(())
            }
        }
    }

    /// Starts `cias run` if this server's role is decided and something is left to do. An election
    /// counts only while this server is still the founder.
    pub(super) fn begin(&mut self) -> Result<()> {
        self.again = None;
        let rank = self.machine.rank();
        let creates_cluster = rank.is_founder() && (self.is_pinned || self.memory.elected);
        let is_decided =
            creates_cluster || self.memory.offer.is_some() || role::is_voting(self.root);
        if is_decided
            && !self.is_stopped()
            && self.job.is_none()
            && self.state()?.state != Overall::Done
        {
            self.reporter.say("runs `cias run`");
            self.start_errand(Task::Arrive {
                stepped: self.memory.stepped,
            })?;
        }
        Ok(())
    }

    /// Schedules a `cias run` for whatever the boot's own run may leave undone.
    pub(super) fn go_on_later(&mut self) {
        if self.job.is_none() && self.again.is_none() && self.doubt.is_none() {
            self.again = Some(self.clock.elapsed() + AFTER_BOOT / self.time_scale);
        }
    }

    /// Runs `cias run` again, as at a boot, because something that it had set up is `lost`. A
    /// running job or a planned retry goes first, unless that retry is only for guests.
    pub(super) fn mend(&mut self, lost: &str) -> Result<()> {
        if self.is_stopped() || self.job.is_some() {
            return Ok(());
        }
        let is_retry_for_guests = || -> Result<bool> {
            Ok(journal::read(self.root)?
                .is_some_and(|journal| waits_for_guests_alone(self.root, &journal)))
        };
        if self.again.is_none() || is_retry_for_guests()? {
            self.again = None;
            self.reporter
                .say(&format!("{lost} is to be done again: runs `cias run`"));
            self.start_errand(Task::Mend)?;
        }
        Ok(())
    }

    /// Checks whether the VIP is here, and whether another site uses this site's virtual router ID.
    pub(super) fn follow_master(&mut self, now: Duration) -> Result<()> {
        self.hear_foreign(now);
        self.follow_address()
    }

    /// Retries a `cias run` that waits for the VIP as soon as that arrives, instead of after its
    /// delay.
    fn follow_address(&mut self) -> Result<()> {
        // If the addresses cannot be listed now, the next check tells.
        if let Ok(is_here) = port::has(self.master.address) {
            self.master.follow.look(is_here);
        }
        self.master.resume(self.root);

        if !self.master.follow.may_run()
            || self.is_stopped()
            || self.job.is_some()
            || at_work(self.root)
        {
            return Ok(());
        }

        let journal = journal::read(self.root)?.unwrap_or_default();
        let boot = engine::boot(self.root);
        let should_retry = self.master.follow.runs(&journal, boot.as_deref());
        if should_retry {
            self.reporter
                .say("the Master's address has come, so that what waits goes on");
            self.begin()?;
        }
        Ok(())
    }

    /// Every node shows that another site uses this site's virtual router ID. Only the founder,
    /// which the conflict keeps from being the Master, notifies the administrator.
    fn hear_foreign(&mut self, now: Duration) {
        let conflict = self.master.ear.foreign();
        if let Some(description) = &conflict
            && conflict != self.shown.vrrp
        {
            self.reporter
                .say(&format!("{description}: {OTHER_VRRP_WAY_OUT}"));
        }
        if let Some(description) = &conflict
            && self.machine.rank().is_founder()
            && self.mailed.is_new("vrrp", now.as_secs())
        {
            self.tell(News::ForeignVrrp(description.clone()));
        }
        self.shown.vrrp = conflict;
    }

    fn is_stopped(&self) -> bool {
        self.machine.rank().phase == Phase::Stopped || self.memory.stopped.is_some()
    }

    pub(super) fn state(&self) -> Result<Status> {
        Ok(Status::of(
            &journal::read(self.root)?.unwrap_or_default(),
            false,
        ))
    }

    /// A job has set the hardware clock by now, if that was possible.
    fn forget_step(&mut self) {
        if !self.memory.stepped {
            return;
        }
        self.memory.stepped = false;
        if let Err(error) = self.memory.write(self.root) {
            record_error(&format!("{error:#}"));
        }
    }

    /// Schedules a retry, unless this server has stopped, and returns the delay.
    fn try_again(&mut self, reason: &str) -> Duration {
        let delay = self.backoff.pause(reason);
        self.again = if self.is_stopped() {
            None
        } else {
            Some(self.clock.elapsed() + delay / self.time_scale)
        };
        delay
    }

    pub(super) fn end_errand(&mut self) -> Result<()> {
        let Some(ended) = self.job.as_ref().and_then(Job::ended) else {
            return Ok(());
        };
        self.note_begun()?;
        self.job = None;
        if self.doubt.is_some() {
            // The job was stopped, so how it ended says nothing.
            return self.resolve();
        }

        self.forget_step();
        let message = match ended {
            Ended::Left => "this node was removed from the cluster, and its services were ended".to_owned(),
            Ended::Withdrawn => {
                "this founder has stopped, and its address, keepalived and the enrolment were given up"
                    .to_owned()
            }
            Ended::Done => {
                self.backoff = Backoff::default();
                let status = self.state()?;
                format!(
                    "this node is {} with {}",
                    status.fqdn.unwrap_or_default(),
                    status.address.map(|address| address.to_string()).unwrap_or_default()
                )
            }
            Ended::TryLater(reason) => {
                let previous_delay = self.backoff.last();
                let delay = self.try_again(&reason);
// Notify once, when the delay reaches its maximum: a Master that is just starting takes less.
                if self.again.is_some() && previous_delay < LONGEST && delay == LONGEST {
self.tell(News::Waits { reason: reason.clone(), retry_seconds: delay.as_secs() });
                }
                format!("`cias run` waits and is tried again in {} s: {reason}", delay.as_secs())
            }
            Ended::Failed(reason) if !self.is_stopped() => {
self.tell(News::Failed { reason: without_code(&reason).to_owned(), will_retry: true });
                let delay = self.try_again(&reason);
                format!("`cias run` failed and is tried again in {} s: {reason}", delay.as_secs())
            }
            Ended::Failed(reason) | Ended::Refused(reason) => {
self.tell(News::Failed { reason: without_code(&reason).to_owned(), will_retry: false });
                format!(
                    "`cias run` failed, and goes on once that is put right and it is started again: {reason}"
                )
            }
        };
        if self.shown.run.as_ref() != Some(&message) {
            self.reporter.say(&message);
        }
        self.shown.run = Some(message);
        self.publish(true);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_cias_run_is_the_one_that_it_has_told() {
        assert_eq!(
            without_code("exit code 5: step 1 of 4: a: no: b"),
            "step 1 of 4: a: no: b"
        );
        assert_eq!(without_code("vmbr0: down"), "vmbr0: down");
    }
}
