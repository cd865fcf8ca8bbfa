//! A stand-in for `pve-ha-lrm`, which starts, stops and moves this node's resources as the manager
//! asks. Read in the source.
//!
//! As there, each request waits for one of `max_workers` workers, even the check that a resource
//! still runs. Workers outlive a round, and their results are published at its end.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::status::{ManagerStatus, Mode, NodeReport, Outcome, Service, ServiceState};
use super::watchdog::GuardedLock;
use super::{StopRequest, agent_lock_name, id_of, resource_id, resources, round_length, scaled};
use crate::db::vm::GuestKind;
use crate::etc_pve;
use crate::guests::{Guest, find_guest};
use crate::host::Host;
use crate::pve9::guests::{self, migrate};
use crate::pve9::{nodes, read_text};

/// How long a daemon that is to stop tries to renew its lock. Its node is reset before that.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(1);
/// The length of the real daemon's round, in which it tries a start once.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const DEFAULT_MAX_WORKERS: usize = 4;
/// The real daemon looks after its workers once a second, in all but the last of a round's ten.
const POLLS_PER_ROUND: u32 = 10;

/// What the manager has asked of this node for one resource.
struct Request {
    kind: GuestKind,
    vmid: u32,
    service: Service,
    /// How often it has found no free worker. The request that has waited longest is next.
    tries: u32,
    worker: Option<JoinHandle<Result<()>>>,
}

impl Request {
    fn start_worker(&mut self) {
        let (kind, vmid, service) = (self.kind, self.vmid, self.service.clone());
        self.worker = Some(thread::spawn(move || {
            let host = &Host::new();
            carry_out(host, &find_guest(host, kind, &vmid.to_string())?, &service)
        }));
    }
}

struct Agent<'a> {
    host: &'a Host,
    lock: GuardedLock,
    report: NodeReport,
    /// By resource.
    requests: BTreeMap<String, Request>,
    /// By resource: how often in a row it has failed to start, and when last.
    failed_starts: BTreeMap<String, (u32, Instant)>,
}

pub fn run(host: &Host) -> Result<u8> {
    let stop = StopRequest::catch()?;
    let mut agent = Agent {
        host,
        lock: GuardedLock::new(agent_lock_name(&host.name())),
        report: NodeReport::default(),
        requests: BTreeMap::new(),
        failed_starts: BTreeMap::new(),
    };
    while !stop.is_made() {
        let began = Instant::now();
        if let Err(error) = agent.round(None) {
            crate::log(&format!("{error:#}"));
        }
        stop.pause_until(began + round_length(host, agent.report.state == "active"));
    }

    agent.finish_workers();
    let mode = agent.prepare_stop()?;
    let mut last_success = Instant::now();
    loop {
        let began = Instant::now();
        match agent.round(Some(mode)) {
            Ok(()) => last_success = Instant::now(),
            Err(error) => crate::log(&format!("{error:#}")),
        }
        let has_resources = ManagerStatus::read(host).active_count(&host.name()) > 0;
        let is_done = (!has_resources || mode == Mode::Shutdown) && agent.busy_workers() == 0;
        if !agent.lock.is_held() || is_done {
            agent.lock.release(host)?;
            return Ok(0);
        }
        ensure!(
            last_success.elapsed() < scaled(STOP_TIMEOUT),
            "lost agent lock and restart request for over 90 seconds - giving up!"
        );
        stop.pause_until(began + round_length(host, agent.report.state == "active"));
    }
}

impl Agent<'_> {
    /// Chooses the mode in which the daemon stops. At a shutdown, stops the resources too.
    fn prepare_stop(&self) -> Result<Mode> {
        let jobs = self.host.command("systemctl").arg("list-jobs").output()?;
        let jobs = String::from_utf8_lossy(&jobs.stdout);
        if !jobs.contains("shutdown.target") {
            return Ok(Mode::Restart);
        }

        let settings = read_text(self.host, "/etc/pve/datacenter.cfg");
        let has_policy = |name: &str| settings.contains(&format!("shutdown_policy={name}"));
        if has_policy("migrate") {
            return Ok(Mode::Maintenance);
        }
        for guest in guests::all_local(self.host) {
            if super::is_managed(self.host, guest.id) {
                guests::shut_down_or_stop(self.host, &guest, SHUTDOWN_TIMEOUT)?;
            }
        }

        let is_reboot = jobs.contains("reboot.target");
        if has_policy("freeze") || (is_reboot && !has_policy("failover")) {
            Ok(Mode::Restart)
        } else {
            Ok(Mode::Shutdown)
        }
    }

    /// `stop_mode` is given once the daemon is to stop.
    fn round(&mut self, stop_mode: Option<Mode>) -> Result<()> {
        let (host, me) = (self.host, self.host.name());
        if !etc_pve::is_quorate(host) {
            ensure!(!self.lock.is_held(), "lost the agent lock: no quorum");
            return Ok(());
        }

        let status = ManagerStatus::read(host);
        let has_resources = status.active_count(&me) > 0;
        self.report.mode = if status.wants_maintenance_of(&me) {
            Mode::Maintenance
        } else if status.disarm.is_some() && stop_mode.is_none() {
            Mode::Disarm
        } else {
            stop_mode.unwrap_or_default()
        };

        ensure!(!status.is_fencing(&me), "node needs to be fenced");
        let is_idle_in_maintenance = self.report.mode == Mode::Maintenance && !has_resources;
        if (is_idle_in_maintenance || status.disarm.is_some()) && self.busy_workers() == 0 {
            self.lock.release(host)?;
        } else if self.lock.is_held() || (has_resources && stop_mode.is_none()) {
            self.lock.renew(host)?;
        }

        let is_working = matches!(self.report.mode, Mode::Active | Mode::Maintenance);
        self.requests
            .retain(|_, request| request.worker.is_some() || is_working);
        if self.lock.is_held() {
            if is_working {
                self.queue_requests(&status);
            }
            self.run_workers();
        }
        let state = match self.report.mode {
            Mode::Maintenance => "maintenance",
            _ if self.lock.is_held() => "active",
            _ => "wait_for_agent_lock",
        };
        state.clone_into(&mut self.report.state);
        self.report.write(host)
    }

    fn queue_requests(&mut self, status: &ManagerStatus) {
        let services = &status.service_status;
        let results = &mut self.report.results;
        results.retain(|uid, _| services.values().any(|service| service.uid == *uid));

        let me = self.host.name();
        let configured: Vec<_> = resources(self.host).iter().map(id_of).collect();
        let mut earlier = std::mem::take(&mut self.requests);
        self.requests
            .extend(earlier.extract_if(.., |_, request| request.worker.is_some()));
        for guest in guests::all_local(self.host) {
            let id = &resource_id(guest.kind, guest.id);
            let Some(service) = services.get(id).filter(|service| service.node == me) else {
                continue;
            };
            let is_too_early = service.state == ServiceState::Started
                && self
                    .failed_starts
                    .get(id)
                    .is_some_and(|(_, at)| at.elapsed() < scaled(RETRY_PAUSE));
            // The manager's status keeps a removed resource until its next round. The real daemon
            // answers such a request with "missing resource configuration".
            let is_removed = !configured.contains(id);
            if is_too_early || is_removed || results.contains_key(&service.uid) {
                continue;
            }
            self.requests.entry(id.clone()).or_insert_with(|| Request {
                kind: guest.kind,
                vmid: guest.id,
                service: service.clone(),
                tries: earlier.get(id).map_or(0, |request| request.tries),
                worker: None,
            });
        }
    }

    /// Drops the requests that wait, so that none starts a guest during a shutdown.
    fn finish_workers(&mut self) {
        self.requests.retain(|_, request| request.worker.is_some());
        while !self.requests.is_empty() && self.lock.renew(self.host).is_ok() {
            self.run_workers();
        }
    }

    fn busy_workers(&self) -> usize {
        let requests = self.requests.values();
        requests.filter(|request| request.worker.is_some()).count()
    }

    /// Returns once no request is left, or the round is nearly over.
    fn run_workers(&mut self) {
        let max_workers = max_workers(self.host);
        let pause = round_length(self.host, true) / POLLS_PER_ROUND;
        for _ in 1..POLLS_PER_ROUND {
            let has_ended = |it: &Request| it.worker.as_ref().is_some_and(JoinHandle::is_finished);
            let ended: Vec<_> = self
                .requests
                .extract_if(.., |_, it| has_ended(it))
                .collect();
            for (id, request) in ended {
                let result = request.worker.and_then(|worker| worker.join().ok());
                self.record(
                    id,
                    &request.service,
                    &result.unwrap_or_else(|| bail!("worker died")),
                );
            }
            if self.requests.is_empty() {
                return;
            }

            let free_workers = max_workers.saturating_sub(self.busy_workers());
            let mut waiting: Vec<_> = self.requests.values_mut().collect();
            waiting.retain(|request| request.worker.is_none());
            waiting.sort_by_key(|request| Reverse(request.tries));
            for (place, request) in waiting.into_iter().enumerate() {
                request.tries += 1;
                if place < free_workers {
                    request.start_worker();
                }
            }
            thread::sleep(pause);
        }
    }

    fn record(&mut self, id: String, service: &Service, result: &Result<()>) {
        if let Err(error) = result {
            crate::log(&format!("service {id}: {error:#}"));
            let failures = self
                .failed_starts
                .get(&id)
                .map_or(1, |(count, _)| count + 1);
            self.failed_starts
                .insert(id.clone(), (failures, Instant::now()));
            let is_repeated = service.state == ServiceState::Started;
            if is_repeated && failures < super::start_attempts(self.host, &id) {
                return;
            }
        }
        self.failed_starts.remove(&id);
        let exit_code = u8::from(result.is_err());
        let outcome = Outcome { sid: id, exit_code };
        self.report.results.insert(service.uid.clone(), outcome);
    }
}

fn max_workers(host: &Host) -> usize {
    let settings = read_text(host, "/etc/pve/datacenter.cfg");
    let setting = settings
        .lines()
        .find_map(|line| line.strip_prefix("max_workers:")?.trim().parse().ok());
    setting.unwrap_or(DEFAULT_MAX_WORKERS)
}

fn carry_out(host: &Host, guest: &Guest, service: &Service) -> Result<()> {
    let stop = || guests::shut_down_or_stop(host, guest, SHUTDOWN_TIMEOUT);
    match service.state {
        ServiceState::Started if guest.pid(host).is_none() => guests::start(host, guest),
        ServiceState::RequestStop => stop(),
        ServiceState::Migrate | ServiceState::Relocate => {
            let target = nodes::find(host, service.target.as_deref().context("no target")?)?;
            // The target's daemon starts what cannot move while it runs.
            if service.state == ServiceState::Relocate || guest.kind != GuestKind::Qemu {
                stop()?;
            }
            migrate::migrate(host, guest, &target, true)
        }
        _ => Ok(()),
    }
}
