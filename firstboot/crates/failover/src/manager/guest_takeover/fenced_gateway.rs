//! Restores the gateway VM on the Master once ha-manager has fenced its node.
//!
//! The VM's disk is local, so ha-manager cannot restart it. Nothing freezes it either, so only a
//! reset of its node shows that it has stopped. Without that proof it waits for `cias dead`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_guests::failover_context::{SECOND, lock};
use cias_guests::moves::{self, MoveRecord, timeline_line};
use cias_guests::takeover::absence::last_heard_as;
use cias_guests::takeover::{site_maintenance, taken_from};
use cias_guests::{Guest, GuestState, Intent, gateway, inventory};
use cias_host::system::Sysroot;
use cias_notify::Event;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::ha_status::HaStatus;

use crate::manager::FailoverManager;

/// How long the node must have been offline. watchdog-mux resets it within 70 s.
const MIN_ABSENCE: Duration = Duration::from_secs(100);

/// The longest pause between two observations. In a longer one the node may have come back, and
/// started the VM.
const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(40);

/// The time for which the gateway's node has been gone without a break.
struct Absence {
    node: String,
    since: Duration,
    observed_at: Duration,
    /// The HA resources that ran on the node when it went offline.
    protected: BTreeSet<String>,
    /// The restore has begun, or the administrator has been told why not.
    is_handled: bool,
}

/// Every node keeps this, because it may become the Master.
#[derive(Default)]
struct GatewayWatch(Option<Absence>);

/// Runs until the process must exit.
pub(crate) fn run(manager: &Arc<FailoverManager>) {
    let Some(id) = manager.node.site.gateway_vm() else {
        return;
    };
    let mut watch = GatewayWatch::default();
    manager.poll_guests(SECOND * 2, |view| watch.poll(manager, view, id));
}

impl GatewayWatch {
    fn poll(&mut self, manager: &Arc<FailoverManager>, view: &ElectorView, id: u32) -> Result<()> {
        let root = &manager.node.root;
        // Without quorum nothing is known, and the gap in the observations grows.
        let Ok(members) = manager.quorate_members() else {
            return Ok(());
        };
        let is_gone = |node: &String| {
            members.nodes.contains_key(node) && !members.is_online(node) && !view.is_reachable(node)
        };
        let Some(node) = config::vm_owner(root, id)?.filter(is_gone) else {
            self.0 = None;
            return Ok(());
        };

        let status = HaStatus::read(root);
        let absence = self.observe(root, &status, node, view.written_at);
        let is_fenced = view.written_at >= absence.since + MIN_ABSENCE
            && status.has_recovered_any(&absence.node, &absence.protected);
        let is_wanted = manager.node.site.guests.restarts_elsewhere()
            && !site_maintenance::may_be_active(root)
            && !status.manages_vm(id);
        let may_act = view.is_master && view.fencing.heartbeat.has_lease;
        if is_fenced && is_wanted && may_act && !absence.is_handled {
            restore(manager, view, id, &absence.node)?;
            absence.is_handled = true;
        }
        Ok(())
    }

    /// Records that `node` is gone now.
    fn observe(
        &mut self,
        root: &Sysroot,
        status: &HaStatus,
        node: String,
        now: Duration,
    ) -> &mut Absence {
        self.0
            .take_if(|old| old.node != node || now > old.observed_at + MAX_OBSERVATION_GAP);
        let absence = self.0.get_or_insert_with(|| Absence {
            protected: status.protected_resources(root, &node),
            node,
            since: now,
            observed_at: now,
            is_handled: false,
        });
        absence.observed_at = now;
        absence
    }
}

/// Starts the restore of the gateway VM `id` of the fenced `node`, if it was running there.
fn restore(manager: &Arc<FailoverManager>, view: &ElectorView, id: u32, node: &str) -> Result<()> {
    let root = &manager.node.root;
    let guest = GuestConfig::read(root, &config::vm_config_file(node, id))?;
    let peer = last_heard_as(view, node);
    let was_running = match peer.and_then(|peer| peer.heartbeat.as_ref()) {
        Some((_, heartbeat)) => heartbeat.runs(id),
        None => guest.starts_at_boot,
    };
    if !was_running || gateway::recorded_vm(root, &manager.node.site)? != Some(id) {
        return Ok(());
    }

    if guest.is_bound_to_node || guest.disk_sharing != DiskSharing::Local {
        report_staying(manager, id, node, "it uses more than that node's own disks");
        return Ok(());
    }

    let mut guest = Guest::new(guest, node, GuestState::Down);
    guest.is_gateway = true;
    // The gateway VM is restored onto the storage `local`.
    guest.storages.clear();
    inventory::look_up_archive(root, &mut guest);
    let inventory = inventory::for_target(root, guest, &view.status.name)?;
    let plan = cias_guests::planner::plan(&inventory, &Intent::FailOver);
    for refusal in &plan.refusals {
        report_staying(manager, id, node, &refusal.why());
    }
    let Some(planned) = plan.move_of(id) else {
        return Ok(());
    };

    let _ownership_lock = lock(&manager.ownership_lock);
    let members = manager.proven_members()?;
    let is_moving = moves::find_open(root, id)?
        .is_some_and(|open| open.planned.to != node && !open.planned.method.is_migration());
    ensure!(!is_moving, "the gateway VM is being moved already");
    ensure!(!members.is_online(node), "{node} is back");
    record_taking(manager, node)?;

    MoveRecord::automatic(planned.clone()).take_guest(root, DiskSharing::Local)?;
    manager.log_line(&format!(
        "guests: the gateway VM {id} is restored here, because ha-manager has fenced {node}"
    ));
    Ok(())
}

/// The last check, under the lock with which a returning node is told that nothing was taken.
fn record_taking(manager: &FailoverManager, node: &str) -> Result<()> {
    let root = &manager.node.root;
    let _absences_lock = lock(&manager.absences);
    let view = ElectorView::read_fresh(root).context("the election daemon does not answer")?;
    ensure!(
        view.is_master && !view.is_reachable(node),
        "{node} may be back"
    );
    taken_from::record(root, node)
}

fn report_staying(manager: &Arc<FailoverManager>, id: u32, node: &str, why: &str) {
    let line = timeline_line(id, node, &format!("STAYS DOWN: {why}"));
    manager.log_line(&format!("guests: {line}"));

    let here = cias_notify::local_node(&manager.node.root);
    let event = Event::guests_moved(&manager.node.site, &here, &[line]);
    manager.notify_of_failover(event);
}

#[cfg(test)]
mod tests;
