//! A stand-in for `pve-ha-crm`. On the one node that holds the manager's lock, it decides where each
//! resource runs. Read in the source.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::rules::Rules;
use super::status::{Disarm, ManagerStatus, Mode, NodeReport, NodeState, Service, ServiceState};
use super::watchdog::GuardedLock;
use super::{
    COMMANDS_FILE, CONFIG_LOCK, StopRequest, agent_lock_name, id_of, request_state,
    requested_state, resource_id, resources, round_length, scaled,
};
use crate::db::vm::GuestKind;
use crate::etc_pve;
use crate::guests::{config_directory, find_guest_on};
use crate::host::Host;
use crate::pve9::guests::random_uuid;
use crate::pve9::sections::Section;
use crate::pve9::{lock, nodes, read_text};

/// How long a node must be gone before its lock is asked for.
const FENCE_DELAY: Duration = Duration::from_mins(1);

pub fn run(host: &Host) -> Result<u8> {
    let stop = StopRequest::catch()?;
    let mut lock = GuardedLock::new("ha_manager_lock".to_owned());
    let mut last_online = BTreeMap::new();
    while !stop.is_made() {
        let began = Instant::now();
        if let Err(error) = round(host, &mut lock, &mut last_online) {
            crate::log(&format!("{error:#}"));
        }
        stop.pause_until(began + round_length(host, lock.is_held()));
    }
    lock.release(host)?;
    Ok(0)
}

fn round(
    host: &Host,
    lock: &mut GuardedLock,
    last_online: &mut BTreeMap<String, Instant>,
) -> Result<()> {
    let is_needed =
        lock.is_held() || !resources(host).is_empty() || !read_text(host, COMMANDS_FILE).is_empty();
    // A manager runs no guests, so one that has lost its lock does not have its node reset.
    if !is_needed || !etc_pve::is_quorate(host) {
        return lock.abandon();
    }
    let status = ManagerStatus::read(host);
    if !status.is_fencing(&host.name()) {
        lock.renew(host)?;
    }
    if !lock.is_held() {
        return Ok(());
    }

    let mut manager = Manager {
        host,
        // The previous manager may have written since the first reading.
        status: ManagerStatus::read(host),
        rules: Rules::read(host),
        reports: BTreeMap::new(),
        last_online,
    };
    manager.update_nodes();
    manager.run_commands()?;
    if manager.status.disarm.is_some() {
        manager.disarm()?;
    } else {
        manager.update_services()?;
    }
    manager.status.write(host)
}

struct Manager<'a> {
    host: &'a Host,
    status: ManagerStatus,
    rules: Rules,
    reports: BTreeMap<String, NodeReport>,
    /// By node: when it was last seen online, or else when this daemon first missed it.
    last_online: &'a mut BTreeMap<String, Instant>,
}

fn change_state(service: &mut Service, state: ServiceState) -> Result<()> {
    service.state = state;
    service.uid = random_uuid()?;
    service.running = None;
    service.target = None;
    Ok(())
}

impl Manager<'_> {
    fn update_nodes(&mut self) {
        self.status.node_status.clear();
        for node in nodes::all(self.host) {
            let report = NodeReport::read(self.host, &node.name);
            let is_up = node.is_online && report.mode != Mode::Shutdown;
            if is_up || !self.last_online.contains_key(&node.name) {
                self.last_online.insert(node.name.clone(), Instant::now());
            }

            let state = if self.status.is_fencing(&node.name) {
                NodeState::Fence
            } else if report.mode == Mode::Maintenance {
                NodeState::Maintenance
            } else if is_up {
                NodeState::Online
            } else {
                NodeState::Unknown
            };
            self.status.node_status.insert(node.name.clone(), state);
            self.reports.insert(node.name, report);
        }
    }

    fn has_state(&self, node: &str, state: NodeState) -> bool {
        self.status.node_status.get(node) == Some(&state)
    }

    /// A node that was deleted from the cluster is gone too.
    fn is_gone(&self, node: &str) -> bool {
        let last_seen = self.last_online.get(node);
        last_seen.is_none_or(|time| time.elapsed() > scaled(FENCE_DELAY))
    }

    fn run_commands(&mut self) -> Result<()> {
        if read_text(self.host, COMMANDS_FILE).is_empty() {
            return Ok(());
        }
        let commands = lock::with_lock(self.host, CONFIG_LOCK, || {
            let commands = read_text(self.host, COMMANDS_FILE);
            etc_pve::write(&self.host.path(COMMANDS_FILE), b"")?;
            Ok(commands)
        })?;

        for command in commands.lines() {
            if let Err(error) = self.run_command(command) {
                crate::log(&format!("crm command error - {error:#}: {command}"));
            }
        }
        Ok(())
    }

    fn run_command(&mut self, command: &str) -> Result<()> {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["disarm-ha", mode] => {
                self.status.disarm.get_or_insert(Disarm {
                    mode: mode.to_owned(),
                    state: "disarming".to_owned(),
                });
            }
            ["arm-ha"] => self.arm(),
            ["stop" | "migrate" | "relocate", ..] if self.status.disarm.is_some() => {}
            ["stop", id, _] => request_state(self.host, id, "stopped")?,
            ["enable-node-maintenance", node] => {
                ensure!(self.status.disarm.is_none(), "HA stack is disarmed");
                ensure!(self.has_state(node, NodeState::Online), "node not online");
                let request = [("maintenance".to_owned(), 1)].into();
                self.status.node_request.insert(node.to_owned(), request);
            }
            ["disable-node-maintenance", node] => {
                let request = BTreeMap::new();
                self.status.node_request.insert(node.to_owned(), request);
            }
            [verb @ ("migrate" | "relocate"), id, node] => {
                ensure!(self.has_state(node, NodeState::Online), "node not online");
                for other in self.rules.kept_apart_from(id) {
                    let service = self.status.service_status.get(&other);
                    ensure!(
                        service.is_none_or(|service| service.node != node),
                        "service '{other}' on node '{node}' in negative affinity with service '{id}'"
                    );
                }
                let service = self.status.service_status.get_mut(id);
                let service = service.context("no such service")?;
                let is_settled =
                    matches!(service.state, ServiceState::Started | ServiceState::Stopped);
                if is_settled && service.node != node {
                    let state = match verb {
                        "migrate" => ServiceState::Migrate,
                        _ => ServiceState::Relocate,
                    };
                    change_state(service, state)?;
                    service.target = Some(node.to_owned());
                    service.maintenance_node = None;
                }
            }
            _ => bail!("unable to parse crm command"),
        }
        Ok(())
    }

    /// One round while HA is disarmed. Unlike the real manager, it does not first finish the moves and
    /// recoveries that are under way: they go on after `arm-ha`. It also keeps its own watchdog open.
    fn disarm(&mut self) -> Result<()> {
        use ServiceState::{Freeze, RequestStop, Started, Stopped};
        let have_all_followed = self.reports.iter().all(|(node, report)| {
            report.mode == Mode::Disarm || !self.has_state(node, NodeState::Online)
        });
        let disarm = self.status.disarm.as_mut().context("HA is armed")?;
        if have_all_followed {
            "disarmed".clone_into(&mut disarm.state);
        }
        for service in self.status.service_status.values_mut() {
            service.running = None;
            if disarm.mode == "freeze" && [Started, Stopped, RequestStop].contains(&service.state) {
                change_state(service, Freeze)?;
            }
        }
        Ok(())
    }

    /// In the mode `ignore`, guests may have been migrated by hand.
    fn arm(&mut self) {
        if self
            .status
            .disarm
            .take()
            .is_none_or(|it| it.mode != "ignore")
        {
            return;
        }
        for (vmid, owner) in nodes::guests(self.host) {
            if let Some(service) = self
                .status
                .service_status
                .get_mut(&resource_id(owner.kind, vmid))
            {
                service.node = owner.node;
            }
        }
    }

    fn update_services(&mut self) -> Result<()> {
        let mut resources = resources(self.host);
        resources.retain(|resource| requested_state(resource) != "ignored");
        let is_listed = |id: &String| resources.iter().any(|resource| id_of(resource) == *id);
        self.status.service_status.retain(|id, _| is_listed(id));

        let owners = nodes::guests(self.host);
        for resource in &resources {
            let Ok(vmid) = resource.id.parse() else {
                continue;
            };
            let Some(owner) = owners.get(&vmid) else {
                continue;
            };
            let (id, wanted) = (id_of(resource), requested_state(resource));

            let mut service = match self.status.service_status.get(&id) {
                Some(service) => service.clone(),
                None => Service {
                    node: owner.node.clone(),
                    state: state_for(wanted),
                    uid: random_uuid()?,
                    running: None,
                    target: None,
                    maintenance_node: None,
                },
            };
            if service.state == ServiceState::Recovery {
                if let Some(node) = self.rules.choose_node(&self.status, &id, &service, true) {
                    let file = |node: &str| {
                        config_directory(self.host, node, owner.kind).join(format!("{vmid}.conf"))
                    };
                    fs::rename(file(&owner.node), file(&node))?;
                    crate::log(&format!("recover service '{id}' to node '{node}'"));
                    self.remove_lock_of_guest(&node, owner.kind, vmid)?;
                    service.node = node;
                    change_state(&mut service, state_for(wanted))?;
                }
            } else {
                self.advance(resource, &mut service, &owner.node)?;
            }
            self.status.service_status.insert(id, service);
        }
        Ok(())
    }

    /// What the dead node was doing with the guest is over.
    fn remove_lock_of_guest(&self, node: &str, kind: GuestKind, vmid: u32) -> Result<()> {
        let guest = find_guest_on(self.host, node, kind, &vmid.to_string())?;
        if ["backup", "migrate"].contains(&guest.value("lock:")) {
            guest.set_lock(None)?;
        }
        Ok(())
    }

    /// Takes a resource one step towards its requested state. `owner` has its configuration.
    fn advance(&self, resource: &Section, service: &mut Service, owner: &str) -> Result<()> {
        use ServiceState::{
            Error, Fence, Freeze, Migrate, Recovery, Relocate, RequestStop, Started, Stopped,
        };
        let wanted = requested_state(resource);
        let report = self.reports.get(&service.node);
        let mode = report.map_or_default(|report| report.mode);
        let outcome = report.and_then(|report| report.results.get(&service.uid));
        let succeeded = outcome.map(|outcome| outcome.exit_code == 0);

        let next = match (service.state, succeeded) {
            // Whoever gets the lock knows that its holder was reset, or has stopped its resources.
            (Fence, _) if lock::try_take(self.host, &agent_lock_name(&service.node)) => {
                lock::release(self.host, &agent_lock_name(&service.node));
                Recovery
            }
            (Freeze, _) if mode == Mode::Active => state_for(wanted),
            (Error, _) if wanted == "disabled" => Stopped,
            (Fence | Freeze | Error, _) => return Ok(()),
            (Started | Stopped | RequestStop, _) if mode == Mode::Restart => Freeze,
            (Stopped, _) if wanted == "disabled" => return Ok(()),
            _ if self.is_gone(&service.node) => Fence,
            (Migrate | Relocate, Some(_)) => {
                owner.clone_into(&mut service.node);
                state_for(wanted)
            }
            (Started | RequestStop, Some(false)) => Error,
            (RequestStop, Some(true)) => Stopped,
            (Stopped, _) if wanted == "started" => Started,
            (Started, _) if wanted != "started" => RequestStop,
            (Started, Some(true)) => {
                service.running = Some(1);
                // A new request has the node check again that the resource runs.
                service.uid = random_uuid()?;
                return self.follow_rules(resource, service);
            }
            (Started, None) if service.running.is_some() => {
                return self.follow_rules(resource, service);
            }
            _ => return Ok(()),
        };
        change_state(service, next)
    }

    /// Moves a running resource to where its rules want it, off a node in maintenance, and back
    /// afterwards.
    fn follow_rules(&self, resource: &Section, service: &mut Service) -> Result<()> {
        if self.has_state(&service.node, NodeState::Maintenance) {
            let home = service.node.clone();
            service.maintenance_node.get_or_insert(home);
        } else if !self.has_state(&service.node, NodeState::Online) {
            return Ok(());
        }

        let failback = resource.value("failback") != "0";
        let target = self
            .rules
            .choose_node(&self.status, &id_of(resource), service, failback);
        if target == service.maintenance_node {
            service.maintenance_node = None;
        }
        if let Some(target) = target.filter(|target| *target != service.node) {
            change_state(service, ServiceState::Migrate)?;
            service.target = Some(target);
        }
        Ok(())
    }
}

/// The first state on the way to the one in resources.cfg.
fn state_for(wanted: &str) -> ServiceState {
    match wanted {
        "started" => ServiceState::Started,
        _ => ServiceState::RequestStop,
    }
}
