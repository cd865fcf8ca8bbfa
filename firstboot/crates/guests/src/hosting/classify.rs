//! Tells the election daemon how each guest is to be handled when the lease expires. The daemon
//! itself must never read `/etc/pve`, which may hang.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::self_fencing::{self, FencingClass, FencingPolicy};
use cias_host::clock;
use cias_platform::cluster::conf;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha;

use crate::failover_context::{FailoverContext, lock};
use crate::local::processes;
use crate::self_fencing::{fencing_class, opt_out};
use crate::takeover::site_maintenance;
use crate::{gateway, inventory};

/// How often the configurations are read while no guest starts or stops.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct GuestClassifier {
    /// The guests that were running at the last classification.
    running: BTreeSet<u32>,
    next_refresh: Duration,
}

impl GuestClassifier {
    /// Brings the report up to date. If `/etc/pve` cannot be read, the last classification stays.
    pub(crate) fn poll(&mut self, context: &FailoverContext, view: &ElectorView) -> Result<()> {
        let root = &context.node.root;
        let is_in_maintenance = site_maintenance::read(root)?;
        let was_in_maintenance = lock(&context.report).hosted.is_site_in_maintenance;
        if is_in_maintenance != was_in_maintenance {
            context
                .update_report(|report| report.hosted.is_site_in_maintenance = is_in_maintenance)?;
        }

        let now = clock::monotonic();
        if now < self.next_refresh && view.fencing.heartbeat.guests == self.running {
            return Ok(());
        }

        // Without quorum the guests are still classified, but nothing can be written.
        let members = context.proven_members().ok();
        if members.is_some() {
            opt_out::publish(root, &context.node.site, &view.status.name)?;
            inventory::publish_bridges(root, &view.status.name)?;
        }

        // `pvecm expected 1` gives a node a quorum that proves nothing.
        let has_majority =
            members.is_some_and(|members| members.online_nodes().len() * 2 > members.nodes.len());
        let policy = classify_guests(context, &view.status.name)?;
        self.running.clone_from(&view.fencing.heartbeat.guests);
        self.next_refresh = now + REFRESH_INTERVAL;

        context.update_report(|report| {
            report.hosted.policy = policy;
            if has_majority {
                report.hosted.quorate_at = now;
            }
        })
    }
}

/// Classifies all VMs of this node. Stopped ones are included, so that they are known when they
/// start.
fn classify_guests(context: &FailoverContext, own_name: &str) -> Result<FencingPolicy> {
    let root = &context.node.root;
    let site = &context.node.site;
    let previous = lock(&context.report).hosted.policy.clone();

    let is_in_maintenance = root.try_exists(&peers::maintenance_marker(own_name))?;
    let restore_delay = self_fencing::automatic_restore_delay(
        site,
        conf::configured_nodes(root)?.len(),
        is_in_maintenance,
    );
    // No Master automatically restores the guests of a node without a watchdog.
    let local_grace = if site.master.wants_watchdog() {
        restore_delay.map(self_fencing::local_grace)
    } else {
        None
    };

    let rgmanager_guests = ha::rgmanager_guests(root)?;
    let gateway = gateway::recorded_vm(root, site)?;
    let running = processes::running(root);
    let mut guests = BTreeMap::new();
    for id in config::vms_of_node(root, own_name)? {
        let class = match GuestConfig::read(root, &config::vm_config_file(own_name, id)) {
            // The configuration cannot be read just now.
            Err(_) => previous.fencing_class(id),
            // rgmanager fences this node before it starts its guests elsewhere.
            Ok(_) if rgmanager_guests.contains(&id) => FencingClass::Pinned,
            Ok(guest) => {
                let was_started_paused =
                    |process: &_| processes::was_started_paused(root, *process);
                if guest.lock == "backup" && running.get(&id).is_some_and(was_started_paused) {
                    FencingClass::BackupOnly
                } else {
                    fencing_class(&guest, gateway == Some(id), local_grace)
                }
            }
        };
        if class != FencingClass::Movable {
            guests.insert(id, class);
        }
    }

    // If pmxcfs has stopped meanwhile, the guests above only seemed to be missing.
    cias_platform::pmxcfs::require_mounted(root)?;
    Ok(FencingPolicy {
        guests,
        local_grace: local_grace.unwrap_or_default(),
        ..FencingPolicy::default()
    })
}
