//! The agent's main loop, in one thread. Frames, the time and the state of the link go into the
//! election's state machine, and its events are acted on in order.

mod actions;
mod existing_cluster;
mod founder_conflict;
mod giving_way;
mod serve;
mod standoff;

use std::io::Read;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_election::founder::frame::{DiscoveryFrame, DropReason, FrameCodec};
use cias_election::founder::link::{EthernetLink, ReceiveOutcome, SendOutcome};
use cias_election::founder::random_nonces;
use cias_election::founder::rank::{DiscoveryPhase, FounderProgress};
use cias_election::founder::state::{FounderElection, OwnProfile};
use cias_election::founder::timing::DiscoveryTiming;
use cias_election::founder::trailer::FrameTrailer;
use cias_health::status::votes::ElectionStatus;
use cias_host::interrupt::Interrupt;
use cias_host::logging::record_if_failed;
use cias_host::system::Sysroot;
use cias_host::{files, interfaces};
use cias_notify::MailRateLimiter;
use cias_site::Site;
use cias_state::agent::AgentState;
use cias_state::backoff::Backoff;
use cias_state::reporter::Reporter;
use cias_state::runtime::{DroppedFrames, HeardLeader, IDENTITY_CONFIRMED_MARKER, RuntimeStatus};
use cias_state::{port_delay, role};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::job::Job;
use super::ledger_worker::{LedgerClient, LedgerWorker};
use super::notifier::{self, AgentNotice};
use super::restart_trigger::RestartTrigger;
use super::supervisor::Supervisor;
use super::vip::VipState;

/// How often the agent checks the link and publishes its status.
const PERIODIC_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The least time between two answers to servers that speak another version of the protocol.
const VERSION_REPLY_INTERVAL: Duration = Duration::from_secs(1);

/// After this many frames the timers are checked: a flood must not keep this server from sending.
const MAX_FRAMES_PER_ITERATION: usize = 256;

/// The parts of an agent, apart from its saved state.
pub(super) struct AgentParts {
    pub(crate) restart_trigger: RestartTrigger,
    pub(crate) site: Site,
    /// How this server calls itself in its frames.
    pub(crate) name: String,
    pub(crate) obstacles: Vec<String>,
    pub(crate) worker: LedgerWorker,
    /// This server's address, if it is a node already.
    pub(crate) held_address: Option<Ipv4Addr>,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Agent<'a> {
    root: &'a Sysroot,
    site: Site,
    restart_trigger: RestartTrigger,
    time_scale: u32,
    started: Instant,
    codec: FrameCodec,
    election: FounderElection,
    saved: AgentState,
    /// Why the saved state is not on disk yet; `None` if it is.
    save_error: Option<String>,
    /// `role.founder` in the site file names this server.
    is_pinned: bool,
    /// Why this server may not create a cluster.
    obstacles: Vec<String>,
    link: Option<EthernetLink>,
    ledger: LedgerClient,
    notices: Sender<AgentNotice>,
    supervisor: Supervisor,
    membership_checked_at: Option<Duration>,
    /// The agent has seen the cluster with quorum since it started.
    had_quorum: bool,
    job: Option<Job>,
    /// Set while this server must stop creating a cluster, and it is not known yet whether it has
    /// begun. If it has not, this message is announced.
    pending_yield: Option<String>,
    lone_examination: giving_way::LoneExamination,
    /// When `cias run` is to be tried again.
    retry_at: Option<Duration>,
    /// The outcome in the status is that of a `cias run` that has failed or waits.
    is_run_unfinished: bool,
    /// The journal was unfinished after the run whose failure or wait is being reported.
    has_run_left_work: bool,
    backoff: Backoff,
    vip: VipState,
    /// What was mailed already, with times since the agent started.
    mailed: MailRateLimiter,
    /// A socket pair by which other threads wake the loop.
    wake_receiver: UnixStream,
    wake_sender: UnixStream,
    checked_at: Option<Duration>,
    version_reply_at: Option<Duration>,
    dropped_frames: DroppedFrames,
    status: RuntimeStatus,
    published_status: RuntimeStatus,
    /// The vote as the banner shows it.
    votes: Option<ElectionStatus>,
}

impl<'a> Agent<'a> {
    pub(super) fn new(
        root: &'a Sysroot,
        time_scale: u32,
        me: OwnProfile,
        saved: AgentState,
        parts: AgentParts,
    ) -> Result<Self> {
        let site = parts.site;
        let codec = FrameCodec::new(&site.secrets.key)?;
        let trailer = FrameTrailer::new(&parts.name, &site)?;
        let nonces = random_nonces()?;
        let is_pinned = site.is_founder(&me.hardware);
        let vip = VipState::start(&site)?;

        let (wake_receiver, wake_sender) =
            UnixStream::pair().context("making a pair of sockets")?;
        wake_receiver
            .set_nonblocking(true)
            .context("setting a socket up")?;

        let status = RuntimeStatus {
            id: me.id.to_string(),
            priority: me.priority,
            ..RuntimeStatus::of_this_process()
        };

        let timing = DiscoveryTiming::default().sped_up(time_scale);
        let mut election =
            FounderElection::new(me, timing, nonces, fastrand::u64(..), Duration::ZERO);
        election.set_trailer(trailer);
        // A gateway VM cannot answer before there is a cluster.
        if site.role.wait_for_lan && site.gateway.is_none() {
            election.require_lan_sign();
        }
        if let Some(held) = parts.held_address {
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

        let ledger = LedgerClient::start(
            parts.worker,
            wake_sender.try_clone().context("copying a socket")?,
        );
        Ok(Self {
            root,
            restart_trigger: parts.restart_trigger,
            time_scale,
            started: Instant::now(),
            codec,
            election,
            saved,
            save_error: None,
            is_pinned,
            obstacles: parts.obstacles,
            link: None,
            ledger,
            notices: notifier::start(root, &site, time_scale),
            supervisor: Supervisor::start(root, &site, time_scale),
            site,
            membership_checked_at: None,
            had_quorum: false,
            job: None,
            pending_yield: None,
            lone_examination: giving_way::LoneExamination::default(),
            retry_at: None,
            is_run_unfinished: false,
            has_run_left_work: false,
            backoff: Backoff::default(),
            vip,
            mailed: MailRateLimiter::default(),
            wake_receiver,
            wake_sender,
            checked_at: None,
            version_reply_at: None,
            dropped_frames: DroppedFrames::default(),
            status,
            published_status: RuntimeStatus::default(),
            votes: None,
        })
    }

    /// Runs until it is told to stop, or until its program or site file has changed.
    pub(super) fn run(&mut self, interrupt: &Interrupt) -> Result<()> {
        let mut wake = self.wake_sender.try_clone().context("copying a socket")?;
        // If the socket is full, the loop has been woken already.
        interrupt.cancel_token().on_cancel(move || {
            let _ = std::io::Write::write(&mut wake, b"x");
        });

        self.resume_from_saved_state()?;

        while !interrupt.cancel_token().is_cancelled() {
            if let Some(reason) = self.reason_to_restart() {
                self.announce(&format!("ends, because {reason}: init starts the new one"));
                return Ok(());
            }

            let now = self.started.elapsed();
            if self.is_check_due(now) {
                self.checked_at = Some(now);
                self.periodic_check(now)?;
            }

            let events = self.election.tick(now);
            self.apply_events(events)?;
            self.wait_for_event(now)?;
            self.receive_frames()?;
            self.handle_ledger_replies()?;
            self.collect_finished_job()?;
            self.publish_status(false);
        }

        if let Some(job) = &self.job {
            job.stop();
        }
        self.announce("ends, because it was told to");
        Ok(())
    }

    fn announce(&self, message: &str) {
        Reporter::new(self.root).announce(message);
    }

    /// Continues where the agent's last run ended.
    fn resume_from_saved_state(&mut self) -> Result<()> {
        let rank = self.election.rank();
        self.announce(&format!(
            "begins as {} with priority {}",
            rank.phase.name(),
            rank.priority
        ));

        if let Some(stopped) = self.saved.stopped.clone() {
            self.announce(&format!("does nothing: {}", stopped.reason));
            self.step_back(stopped.is_retired)?;
        } else if rank.phase == DiscoveryPhase::Offered {
            self.start_run_if_needed()?;
        } else if rank.phase == DiscoveryPhase::Member {
            self.start_run_if_needed()?;
            self.schedule_run_after_boot();
        } else if self.saved.elected && self.saved.progress == FounderProgress::Nothing {
            self.begin_yield(
                "was elected before it was restarted, and nothing was begun".to_owned(),
            )?;
        }
        Ok(())
    }

    fn is_check_due(&self, now: Duration) -> bool {
        self.checked_at
            .is_none_or(|checked_at| now >= checked_at + PERIODIC_CHECK_INTERVAL / self.time_scale)
    }

    /// Why the agent must be restarted, if it must. A running job may finish first.
    fn reason_to_restart(&mut self) -> Option<&'static str> {
        if self.is_check_due(self.started.elapsed()) && self.job.is_none() {
            self.restart_trigger.reason_to_restart(self.root)
        } else {
            None
        }
    }

    /// Checks the link, due retries and lost services, and whether any server may create a cluster.
    fn periodic_check(&mut self, now: Duration) -> Result<()> {
        self.check_link(now)?;
        self.remember_existing_cluster();
        self.check_forwarding(now);

        if self.save_error.is_some() {
            self.save_and_act()?;
        }
        if self.election.is_confirmed() && !self.root.exists(IDENTITY_CONFIRMED_MARKER) {
            // A failure is harmless: without the file, a boot only waits longer.
            let _ = files::write(&self.root.path(IDENTITY_CONFIRMED_MARKER), "", 0o644);
        }
        self.record_creation_begun()?;
        self.try_finish_yield()?;
        self.give_way_to_other_cluster(now)?;

        // The membership check can write to the ledger and start services, which a stopped server
        // must not.
        let may_check = self.saved.stopped.is_none();
        if may_check
            && self.membership_checked_at.is_none_or(|checked_at| {
                now >= checked_at + serve::MEMBERSHIP_CHECK_INTERVAL / self.time_scale
            })
        {
            self.membership_checked_at = Some(now);
            self.ledger.request_membership_check();
        }
        if self.retry_at.is_some_and(|retry_at| now >= retry_at) {
            self.start_run_if_needed()?;
        }
        self.forget_run_finished_by_hand();
        self.check_vip(now)?;
        self.follow_votes(now)?;

        if let Some(lost) = self.supervisor.latest_loss() {
            self.repair_loss(&lost)?;
        }

        self.report_standoff(now);
        let has_no_possible_founder = self.election.has_no_possible_founder(now);
        if has_no_possible_founder && self.status.founder_obstacles.is_empty() {
            self.announce(&format!(
                "nobody here may create a cluster; this machine may not because {}",
                self.obstacles.join("; ")
            ));
        }
        self.status.founder_obstacles = if has_no_possible_founder {
            self.obstacles.clone()
        } else {
            Vec::new()
        };
        self.publish_status(true);
        Ok(())
    }

    fn check_link(&mut self, now: Duration) -> Result<()> {
        self.choose_interface(now)?;

        let has_carrier = self
            .link
            .as_ref()
            .is_some_and(|link| interfaces::has_carrier(self.root, link.name()));
        if has_carrier != self.status.carrier {
            self.announce(if has_carrier {
                "the link is there"
            } else {
                "the link is gone"
            });
        }
        self.status.carrier = has_carrier;
        self.election.set_carrier(has_carrier, now);
        self.status.blocked_until =
            port_delay::deadline_to_publish(self.root, self.status.blocked_until, self.time_scale);
        Ok(())
    }

    /// Opens the link on the interface that the agent should use now, which changes during the
    /// setup.
    fn choose_interface(&mut self, now: Duration) -> Result<()> {
        let obstacle = match interfaces::lan_interface(self.root) {
            Ok(name) if self.link.as_ref().is_some_and(|link| link.name() == name) => {
                self.describe_isolation(now)
            }
            Ok(name) => {
                self.link = EthernetLink::open(name)?;
                if self.link.is_some() {
                    self.announce(&format!("speaks on {name}"));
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
            && obstacle != self.status.silence_reason
        {
            self.announce(&format!("waits: {reason}"));
        }
        self.status.silence_reason = obstacle;
        self.status.interface = self.link.as_ref().map(|link| link.name().to_owned());
        Ok(())
    }

    /// Waits for a frame, the next due time or another wake-up.
    fn wait_for_event(&mut self, now: Duration) -> Result<()> {
        let next_check = self.checked_at.unwrap_or(now) + PERIODIC_CHECK_INTERVAL / self.time_scale;
        let remaining = self
            .election
            .next_tick()
            .min(next_check)
            .saturating_sub(self.started.elapsed());
        // Round up, so that less than a millisecond does not become a busy loop.
        let timeout = PollTimeout::try_from(remaining.as_millis().saturating_add(1))
            .unwrap_or(PollTimeout::MAX);

        let mut polled = vec![PollFd::new(self.wake_receiver.as_fd(), PollFlags::POLLIN)];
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
        while matches!((&self.wake_receiver).read(&mut [0; 64]), Ok(1..)) {}
        Ok(())
    }

    fn receive_frames(&mut self) -> Result<()> {
        for _ in 0..MAX_FRAMES_PER_ITERATION {
            let Some(link) = &self.link else {
                return Ok(());
            };
            let now = self.started.elapsed();
            match link.receive()? {
                ReceiveOutcome::Nothing => return Ok(()),
                ReceiveOutcome::LinkLost => self.drop_link(),
                ReceiveOutcome::Frame(bytes) => {
                    // Any frame shows that the switch port forwards now.
                    if let Some(blocked_until) = &mut self.status.blocked_until {
                        *blocked_until = 0;
                    }
                    match self.codec.decode(&bytes) {
                        Ok(frame) => {
                            let events = self.election.receive(&frame, now);
                            self.apply_events(events)?;
                        }
                        Err(reason) => self.handle_dropped_frame(reason, now)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Drops the link; the next periodic check opens another one.
    fn drop_link(&mut self) {
        if let Some(link) = self.link.take() {
            self.announce(&format!("{} went away or down", link.name()));
        }
    }

    fn handle_dropped_frame(&mut self, reason: DropReason, now: Duration) -> Result<()> {
        let counts = &mut self.dropped_frames;
        match reason {
            DropReason::Malformed => counts.malformed += 1,
            DropReason::Foreign => counts.foreign += 1,
            DropReason::Forged => counts.forged += 1,
            DropReason::Version(_) => counts.version += 1,
        }

        let may_answer = self
            .version_reply_at
            .is_none_or(|last| now >= last + VERSION_REPLY_INTERVAL);
        if may_answer && let DropReason::Version(version) = reason {
            if self.version_reply_at.is_none() {
                self.announce(&format!(
"another machine of the site speaks version {version} of the protocol, which this one does not know"
));
            }
            self.version_reply_at = Some(now);
            let frame = self.election.versions(now);
            self.send(&frame)?;
        }
        Ok(())
    }

    fn send(&mut self, frame: &DiscoveryFrame) -> Result<()> {
        let Some(link) = &self.link else {
            return Ok(());
        };
        if link.send(&self.codec.encode(frame)?)? == SendOutcome::LinkLost {
            self.drop_link();
        }
        Ok(())
    }

    /// Publishes the status if it has changed. The counters of dropped frames change often, so they
    /// are updated only `with_counters`.
    fn publish_status(&mut self, with_counters: bool) {
        let now = self.started.elapsed();
        let rank = self.election.rank();
        let counters = self.election.counters();
        rank.phase.name().clone_into(&mut self.status.phase);
        let role = if self.saved.offer.is_some() {
            "node"
        } else if self.saved.elected || self.saved.progress > FounderProgress::Nothing {
            "founder"
        } else {
            "waiting"
        };
        role.clone_into(&mut self.status.role);
        self.status.peers_heard = self.election.peer_count();
        self.status.stopped = self
            .saved
            .stopped
            .as_ref()
            .map(|stopped| stopped.reason.clone());
        self.status.leader = self.election.leader(now).map(|leader| HeardLeader {
            id: leader.id.to_string(),
            priority: leader.priority,
            phase: leader.phase.name().to_owned(),
        });
        if with_counters {
            self.status.dropped = DroppedFrames {
                stale: counters.stale,
                own: counters.own,
                duplicate_id: counters.duplicate_id,
                ..self.dropped_frames
            };
        }

        if self.status != self.published_status {
            // A full /run must not keep a founder from sending.
            record_if_failed(self.status.write(self.root));
            cias_health::status::banner::refresh_in_background(self.root);
            self.published_status = self.status.clone();
        } else if with_counters && cias_health::status::banner::is_overwritten(self.root) {
            cias_health::status::banner::refresh_in_background(self.root);
        }
    }
}
