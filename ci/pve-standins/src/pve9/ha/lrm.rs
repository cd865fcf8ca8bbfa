//! A stand-in for `pve-ha-lrm`, which starts, stops and moves this node's resources as the manager
//! asks. Read in the source. Only migrations run at the same time, in batches of `max_workers`.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::status::{ManagerStatus, Mode, NodeReport, Outcome, Service, ServiceState};
use super::watchdog::GuardedLock;
use super::{StopRequest, agent_lock_name, resource_id, scaled};
use crate::db::vm::GuestKind;
use crate::etc_pve;
use crate::guests::Guest;
use crate::host::Host;
use crate::pve9::guests::{self, migrate};
use crate::pve9::{nodes, read_text};

/// How long a daemon that is to stop tries to renew its lock. Its node is reset before that.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(1);
/// The length of the real daemon's round, in which it tries a start once.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const DEFAULT_MAX_WORKERS: usize = 4;

struct Agent<'a> {
    host: &'a Host,
    lock: GuardedLock,
    report: NodeReport,
    /// By resource: how often in a row it has failed to start, and when last.
    failed_starts: BTreeMap<String, (u32, Instant)>,
}

pub fn run(host: &Host) -> Result<u8> {
    let stop = StopRequest::catch()?;
    let mut agent = Agent {
        host,
        lock: GuardedLock::new(agent_lock_name(&host.name())),
        report: NodeReport::default(),
        failed_starts: BTreeMap::new(),
    };
    while !stop.is_made() {
        if let Err(error) = agent.round(None) {
            crate::log(&format!("{error:#}"));
        }
        stop.pause();
    }

    let mode = agent.prepare_stop()?;
    let mut last_success = Instant::now();
    loop {
        match agent.round(Some(mode)) {
            Ok(()) => last_success = Instant::now(),
            Err(error) => crate::log(&format!("{error:#}")),
        }
        let has_resources = ManagerStatus::read(host).active_count(&host.name()) > 0;
        if !agent.lock.is_held() || !has_resources || mode == Mode::Shutdown {
            agent.lock.release(host)?;
            return Ok(0);
        }
        ensure!(
            last_success.elapsed() < scaled(STOP_TIMEOUT),
            "lost agent lock and restart request for over 90 seconds - giving up!"
        );
        stop.pause();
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
        if is_idle_in_maintenance || status.disarm.is_some() {
            self.lock.release(host)?;
        } else if self.lock.is_held() || (has_resources && stop_mode.is_none()) {
            self.lock.renew(host)?;
        }

        let is_working = matches!(self.report.mode, Mode::Active | Mode::Maintenance);
        if self.lock.is_held() && is_working {
            self.carry_out_requests(&status)?;
        }
        let state = match self.report.mode {
            Mode::Maintenance => "maintenance",
            _ if self.lock.is_held() => "active",
            _ => "wait_for_agent_lock",
        };
        state.clone_into(&mut self.report.state);
        self.report.write(host)
    }

    fn carry_out_requests(&mut self, status: &ManagerStatus) -> Result<()> {
        let services = &status.service_status;
        let results = &mut self.report.results;
        results.retain(|uid, _| services.values().any(|service| service.uid == *uid));

        let mut requests = Vec::new();
        for guest in guests::all_local(self.host) {
            let id = resource_id(guest.kind, guest.id);
            let Some(service) = services.get(&id).filter(|s| s.node == self.host.name()) else {
                continue;
            };
            // A resource that is to run is started again whenever it is found stopped.
            let is_repeated = service.state == ServiceState::Started;
            let failure = self.failed_starts.get(&id).filter(|_| is_repeated);
            if failure.is_some_and(|(_, at)| at.elapsed() < scaled(RETRY_PAUSE)) {
                continue;
            }
            let outcome = results.get(&service.uid);
            if outcome.is_none_or(|outcome| outcome.exit_code == 0 && is_repeated) {
                requests.push((guest, service));
            }
        }

        let (migrations, others): (Vec<_>, Vec<_>) = requests
            .into_iter()
            .partition(|(_, service)| service.state == ServiceState::Migrate);
        for (guest, service) in others {
            self.record(&guest, service, &carry_out(self.host, &guest, service))?;
        }
        for batch in migrations.chunks(max_workers(self.host)) {
            for ((guest, service), result) in batch.iter().zip(carry_out_all(self.host, batch)) {
                self.record(guest, service, &result)?;
            }
            // A series of migrations would otherwise outlast the watchdog.
            self.lock.renew(self.host)?;
        }
        Ok(())
    }

    fn record(&mut self, guest: &Guest, service: &Service, result: &Result<()>) -> Result<()> {
        let id = resource_id(guest.kind, guest.id);
        if let Err(error) = result {
            crate::log(&format!("service {id}: {error:#}"));
            // The real daemon has workers, so starts that time out do not cost it its lock.
            self.lock.renew(self.host)?;
            let failures = self
                .failed_starts
                .get(&id)
                .map_or(1, |(count, _)| count + 1);
            self.failed_starts
                .insert(id.clone(), (failures, Instant::now()));
            let is_repeated = service.state == ServiceState::Started;
            if is_repeated && failures < super::start_attempts(self.host, &id) {
                return Ok(());
            }
        }
        self.failed_starts.remove(&id);
        let exit_code = u8::from(result.is_err());
        let outcome = Outcome { sid: id, exit_code };
        self.report.results.insert(service.uid.clone(), outcome);
        Ok(())
    }
}

fn max_workers(host: &Host) -> usize {
    let settings = read_text(host, "/etc/pve/datacenter.cfg");
    let setting = settings
        .lines()
        .find_map(|line| line.strip_prefix("max_workers:")?.trim().parse().ok());
    setting.unwrap_or(DEFAULT_MAX_WORKERS)
}

/// Carries the requests out at the same time, and returns their results in order.
fn carry_out_all(host: &Host, requests: &[(Guest, &Service)]) -> Vec<Result<()>> {
    thread::scope(|scope| {
        let workers: Vec<_> = requests
            .iter()
            .map(|(guest, service)| scope.spawn(move || carry_out(host, guest, service)))
            .collect();
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap_or_else(|_| bail!("worker died")))
            .collect()
    })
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
