//! The agent's main loop, in one thread. Frames, the time and the state of the link go into the
//! election's state machine, and its outputs are carried out in order.

mod actions;
mod founder_conflict;
mod serve;

use std::io::Read;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::logging::record_error;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::backoff::Backoff;
use super::follow::Master;
use super::job::Job;
use super::ledger_worker::{Desk, LedgerWorker};
use super::notifier::{News, Notifier};
use super::origin::Origin;
use super::reporter::Reporter;
use super::supervisor::{Supervisor, Watch};
use crate::election::Draw;
use crate::election::frame::{Codec, Dropped, Frame};
use crate::election::link::{Link, Received, Sent};
use crate::election::rank::{Phase, Progress};
use crate::election::state::{ElectionState, Me};
use crate::election::timing::Timing;
use crate::host::interrupt::Interrupt;
use crate::host::system::Sysroot;
use crate::host::{files, port};
use crate::notify::Mailed;
use crate::state::agent::AgentState;
use crate::state::runtime::{CONFIRMED, Dropped as Counts, Leader, RuntimeStatus};
use crate::state::{port_delay, role};
use crate::status::votes::Votes;

/// How often the agent checks the link and publishes its status.
const LOOK: Duration = Duration::from_secs(1);

/// The least time between two answers to servers that speak another version of the protocol.
const VERSIONS: Duration = Duration::from_secs(1);

/// After this many frames the timers are checked: a flood must not keep this server from sending.
const AT_ONCE: usize = 256;

/// The parts of an agent, apart from its saved state.
pub(super) struct Parts {
    pub origin: Origin,
    pub codec: Codec,
    pub draw: Draw,
    pub is_pinned: bool,
    pub obstacles: Vec<String>,
    pub worker: LedgerWorker,
    pub notifier: Notifier,
    pub supervisor: Supervisor,
    /// This server's address, if it is a node already.
    pub held: Option<Ipv4Addr>,
    pub master: Master,
}

pub(super) struct Agent<'a> {
    root: &'a Sysroot,
    origin: Origin,
    time_scale: u32,
    reporter: Reporter<'a>,
    clock: Instant,
    codec: Codec,
    machine: ElectionState,
    memory: AgentState,
    /// Why the saved state is not on disk yet; `None` if it is.
    unwritten: Option<String>,
    /// `role.founder` in the site file names this server.
    is_pinned: bool,
    /// Why this server may not create a cluster.
    obstacles: Vec<String>,
    link: Option<Link>,
    desk: Desk,
    news: Sender<News>,
    watch: Watch,
    stood: Option<Duration>,
    /// The agent has seen the cluster with quorum since it started.
    had_quorum: bool,
    job: Option<Job>,
    /// Set while this server must stop creating a cluster, and it is not known yet whether it has
    /// begun. If it has not, this message is announced.
    doubt: Option<String>,
    /// When `cias run` is to be tried again.
    again: Option<Duration>,
    backoff: Backoff,
    master: Master,
    /// What was mailed already, with times since the agent started.
    mailed: Mailed,
    /// A socket pair by which other threads wake the loop.
    woken: UnixStream,
    wake: UnixStream,
    looked: Option<Duration>,
    answered: Option<Duration>,
    counts: Counts,
    shown: RuntimeStatus,
    written: RuntimeStatus,
    /// The vote as the banner shows it.
    votes: Option<Votes>,
}

impl<'a> Agent<'a> {
    pub(super) fn new(
        root: &'a Sysroot,
        time_scale: u32,
        reporter: Reporter<'a>,
        me: Me,
        saved: AgentState,
        parts: Parts,
    ) -> Result<Self> {
        let (woken, wake) = UnixStream::pair().context("making a pair of sockets")?;
        woken.set_nonblocking(true).context("setting a socket up")?;

        let shown = RuntimeStatus {
            id: me.id.to_string(),
            priority: me.priority,
            ..RuntimeStatus::of_this_process()
        };

        let timing = Timing::default().hurried(time_scale);
        let mut election =
            ElectionState::new(me, timing, parts.draw, fastrand::u64(..), Duration::ZERO);
        if let Some(held) = parts.held {
            election.set_offered(held);
        }
        if let Some(offer) = &saved.offer {
            election.set_master(offer.master);
        }
        // A founder that listened first would take the Master of its own cluster for a rival, and
        // stop.
        if role::is_voting(root) {
            election.set_member(false, Duration::ZERO);
        }
        if saved.stopped.is_some() {
            election.set_stopped();
        }

        let desk = Desk::open(parts.worker, wake.try_clone().context("copying a socket")?);
        Ok(Self {
            root,
            origin: parts.origin,
            time_scale,
            reporter,
            clock: Instant::now(),
            codec: parts.codec,
            machine: election,
            memory: saved,
            unwritten: None,
            is_pinned: parts.is_pinned,
            obstacles: parts.obstacles,
            link: None,
            desk,
            news: parts.notifier.start(),
            watch: parts.supervisor.start(),
            stood: None,
            had_quorum: false,
            job: None,
            doubt: None,
            again: None,
            backoff: Backoff::default(),
            master: parts.master,
            mailed: Mailed::default(),
            woken,
            wake,
            looked: None,
            answered: None,
            counts: Counts::default(),
            shown,
            written: RuntimeStatus::default(),
            votes: None,
        })
    }

    /// Runs until it is told to stop, or until its program or site file has changed.
    pub(super) fn work(&mut self, interrupt: &Interrupt) -> Result<()> {
        let mut wake = self.wake.try_clone().context("copying a socket")?;
        // If the socket is full, the loop has been woken already.
        interrupt.stop().when_asked(move || {
            let _ = std::io::Write::write(&mut wake, b"x");
        });

        self.resume_from_saved_state()?;

        while !interrupt.stop().asked() {
            if let Some(reason) = self.change() {
                self.reporter
                    .say(&format!("ends, because {reason}: init starts the new one"));
                return Ok(());
            }

            let now = self.clock.elapsed();
            if self.is_check_due(now) {
                self.looked = Some(now);
                self.look(now)?;
            }

            let outputs = self.machine.tick(now);
            self.carry_out(outputs)?;
            self.wait(now)?;
            self.hear()?;
            self.take_answers()?;
            self.end_errand()?;
            self.publish(false);
        }

        if let Some(job) = &self.job {
            job.stop();
        }
        self.reporter.say("ends, because it was told to");
        Ok(())
    }

    /// Continues where the agent's last run ended.
    fn resume_from_saved_state(&mut self) -> Result<()> {
        let rank = self.machine.rank();
        self.reporter.say(&format!(
            "begins as {} with priority {}",
            rank.phase.name(),
            rank.priority
        ));

        if let Some(stopped) = self.memory.stopped.clone() {
            self.reporter
                .say(&format!("does nothing: {}", stopped.reason));
            self.step_back(stopped.is_retired)?;
        } else if rank.phase == Phase::Offered {
            self.begin()?;
        } else if rank.phase == Phase::Member {
            self.begin()?;
            self.go_on_later();
        } else if self.memory.elected && self.memory.progress == Progress::Nothing {
            self.doubt("was elected before it was restarted, and nothing was begun".to_owned())?;
        }
        Ok(())
    }

    fn is_check_due(&self, now: Duration) -> bool {
        self.looked
            .is_none_or(|checked_at| now >= checked_at + LOOK / self.time_scale)
    }

    /// Why the agent must be restarted, if it must. A running job may finish first.
    fn change(&mut self) -> Option<&'static str> {
        if self.is_check_due(self.clock.elapsed()) && self.job.is_none() {
            self.origin.change(self.root)
        } else {
            None
        }
    }

    /// Checks the link, due retries and lost services, and whether any server may create a cluster.
    fn look(&mut self, now: Duration) -> Result<()> {
        self.check_link(now)?;

        if self.unwritten.is_some() {
            self.remember()?;
        }
        if self.machine.is_confirmed() && !self.root.has(CONFIRMED) {
            // A failure is harmless: without the file, a boot only waits longer.
            let _ = files::write(&self.root.path(CONFIRMED), "", 0o644);
        }
        self.note_begun()?;
        self.resolve()?;

        // The membership check can write to the ledger and start services, which a stopped server
        // must not.
        let may_check = self.memory.stopped.is_none();
        if may_check
            && self
                .stood
                .is_none_or(|checked_at| now >= checked_at + serve::STAND / self.time_scale)
        {
            self.stood = Some(now);
            self.desk.look();
        }
        if self.again.is_some_and(|retry_at| now >= retry_at) {
            self.begin()?;
        }
        self.follow_master(now)?;
        self.follow_votes(now)?;

        if let Some(lost) = self.watch.lost() {
            self.mend(&lost)?;
        }

        let hopeless = self.machine.is_hopeless(now);
        if hopeless && self.shown.hopeless.is_empty() {
            self.reporter.say(&format!(
                "nobody here may create a cluster; this machine may not because {}",
                self.obstacles.join("; ")
            ));
        }
        self.shown.hopeless = if hopeless {
            self.obstacles.clone()
        } else {
            Vec::new()
        };
        self.publish(true);
        Ok(())
    }

    fn check_link(&mut self, now: Duration) -> Result<()> {
        self.choose_port()?;

        let has_carrier = self
            .link
            .as_ref()
            .is_some_and(|link| port::has_carrier(self.root, link.name()));
        if has_carrier != self.shown.carrier {
            self.reporter.say(if has_carrier {
                "the link is there"
            } else {
                "the link is gone"
            });
        }
        self.shown.carrier = has_carrier;
        self.machine.set_carrier(has_carrier, now);
        self.shown.deaf_until = port_delay::told(self.root, self.shown.deaf_until, self.time_scale);
        Ok(())
    }

    /// Opens the link on the interface that the agent should use now, which changes during the
    /// setup.
    fn choose_port(&mut self) -> Result<()> {
        let obstacle = match port::choose(self.root) {
            Ok(name) if self.link.as_ref().is_some_and(|link| link.name() == name) => None,
            Ok(name) => {
                self.link = Link::open(name)?;
                if self.link.is_some() {
                    self.reporter.say(&format!("speaks on {name}"));
                    None
                } else {
                    Some(format!("{name} went away"))
                }
            }
            Err(reason) => {
                self.link = None;
                Some(reason)
            }
        };
        if let Some(reason) = &obstacle
            && obstacle != self.shown.silent
        {
            self.reporter.say(&format!("waits: {reason}"));
        }
        self.shown.silent = obstacle;
        self.shown.port = self.link.as_ref().map(|link| link.name().to_owned());
        Ok(())
    }

    /// Waits for a frame, the next due time or another wake-up.
    fn wait(&mut self, now: Duration) -> Result<()> {
        let next_check = self.looked.unwrap_or(now) + LOOK / self.time_scale;
        let remaining = self
            .machine
            .due()
            .min(next_check)
            .saturating_sub(self.clock.elapsed());
        // Round up, so that less than a millisecond does not become a busy loop.
        let timeout = PollTimeout::try_from(remaining.as_millis().saturating_add(1))
            .unwrap_or(PollTimeout::MAX);

        let mut polled = vec![PollFd::new(self.woken.as_fd(), PollFlags::POLLIN)];
        polled.extend(
            self.link
                .as_ref()
                .map(|link| PollFd::new(link.as_fd(), PollFlags::POLLIN)),
        );

        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error).context("waiting for frames"),
        }

        // Empty the wake-up socket.
        while matches!((&self.woken).read(&mut [0; 64]), Ok(1..)) {}
        Ok(())
    }

    fn hear(&mut self) -> Result<()> {
        for _ in 0..AT_ONCE {
            let Some(link) = &self.link else {
                return Ok(());
            };
            let now = self.clock.elapsed();
            match link.receive()? {
                Received::Nothing => return Ok(()),
                Received::Lost => self.lose(),
                Received::Frame(bytes) => {
                    // Any frame shows that the switch port forwards now.
                    if let Some(deaf_until) = &mut self.shown.deaf_until {
                        *deaf_until = 0;
                    }
                    match self.codec.decode(&bytes) {
                        Ok(frame) => {
                            let outputs = self.machine.receive(&frame, now);
                            self.carry_out(outputs)?;
                        }
                        Err(reason) => self.drop_frame(reason, now)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Drops the link; the next periodic check opens another one.
    fn lose(&mut self) {
        if let Some(link) = self.link.take() {
            self.reporter
                .say(&format!("{} went away or down", link.name()));
        }
    }

    fn drop_frame(&mut self, reason: Dropped, now: Duration) -> Result<()> {
        let counts = &mut self.counts;
        match reason {
            Dropped::Malformed => counts.malformed += 1,
            Dropped::Foreign => counts.foreign += 1,
            Dropped::Forged => counts.forged += 1,
            Dropped::Version(_) => counts.version += 1,
        }

        let may_answer = self.answered.is_none_or(|last| now >= last + VERSIONS);
        if may_answer && let Dropped::Version(version) = reason {
            if self.answered.is_none() {
                self.reporter.say(&format!(
"another machine of the site speaks version {version} of the protocol, which this one does not know"
));
            }
            self.answered = Some(now);
            let frame = self.machine.versions(now);
            self.send(&frame)?;
        }
        Ok(())
    }

    fn send(&mut self, frame: &Frame) -> Result<()> {
        let Some(link) = &self.link else {
            return Ok(());
        };
        if link.send(&self.codec.encode(frame)?)? == Sent::Lost {
            self.lose();
        }
        Ok(())
    }

    /// Publishes the status if it has changed. The counters of dropped frames change often, so they
    /// are updated only `with_counters`.
    fn publish(&mut self, with_counters: bool) {
        let now = self.clock.elapsed();
        let rank = self.machine.rank();
        let counters = self.machine.counters();
        rank.phase.name().clone_into(&mut self.shown.phase);
        let role = if self.memory.offer.is_some() {
            "node"
        } else if self.memory.elected || self.is_pinned {
            "founder"
        } else {
            "waiting"
        };
        role.clone_into(&mut self.shown.role);
        self.shown.heard = self.machine.heard();
        self.shown.stopped = self
            .memory
            .stopped
            .as_ref()
            .map(|stopped| stopped.reason.clone());
        self.shown.leader = self.machine.leader(now).map(|leader| Leader {
            id: leader.id.to_string(),
            priority: leader.priority,
            phase: leader.phase.name().to_owned(),
        });
        if with_counters {
            self.shown.dropped = Counts {
                stale: counters.stale,
                own: counters.own,
                twins: counters.twins,
                ..self.counts
            };
        }

        if self.shown != self.written {
            if let Err(error) = self.shown.write(self.root) {
                // A full /run must not keep a founder from sending.
                record_error(&format!("{error:#}"));
            }
            crate::status::banner::refresh(self.root);
            self.written = self.shown.clone();
        } else if with_counters && crate::status::banner::is_lost(self.root) {
            crate::status::banner::refresh(self.root);
        }
    }
}
