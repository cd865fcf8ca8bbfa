//! The periodic tasks that look after guests, their HA resources and the gateway VM.

use std::time::Duration;

use cias_gateway::serve;
use cias_host::runner::CancelToken;
use cias_host::system::Sysroot;
use cias_platform::cluster::{ha_fencing, liveness};
use cias_platform::{capabilities, pmxcfs};
use cias_site::Site;
use cias_site::gateway::GatewayKind;
use cias_state::periodic::Task;

use crate::gateway::restart::{CRASH_CHECK_INTERVAL, GatewayRestarter};
use crate::gateway::{duties, expiry, monitor};
use crate::ha::storage_outage::HaRestarter;
use crate::ha::{dead_mount, ha_resources, reset_mail};
use crate::outlook;
use crate::restore::reused_ids::{REUSED_ID_CHECK_INTERVAL, ReusedIdWatcher};
use crate::templates::{TEMPLATE_CHECK_INTERVAL, TemplateMaker};

/// How often a node tells the others of its running guests and its snippets.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(15);

/// How often this node's guests are compared with the resources of ha-manager.
const HA_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How often the gateway VM's list of nodes is checked.
const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often the Master looks for expired entries, for which it parses the whole `router.toml`.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// The pause before the gateway's listener is started, or started again.
const LISTENER_RESTART_DELAY: Duration = Duration::from_secs(2);

pub fn of_node(root: &Sysroot) -> Vec<Task> {
    let uses_ha = capabilities::of(root).has_ha_manager;
    vec![
        Task::new("running-guests", PUBLISH_INTERVAL, |node| {
            outlook::running::publish(node.root, &node.identity()?.name)
        })
        .needs(pmxcfs::claims_writable),
        Task::new("snippets", PUBLISH_INTERVAL, |node| {
            crate::inventory::publish_snippets(node.root, &node.identity()?.name)
        })
        .needs(pmxcfs::claims_writable),
        Task::with(
            "reused-ids",
            REUSED_ID_CHECK_INTERVAL,
            ReusedIdWatcher::default(),
            |watcher, node| watcher.check(node.system),
        )
        .only_if(root.is_real()),
        Task::new("ha-resources", HA_CHECK_INTERVAL, |node| {
            ha_resources::update(node.system, &node.load()?)
        })
        .only_if(uses_ha)
        .needs(liveness::is_writable),
        Task::new("ha-reset", HA_CHECK_INTERVAL, |node| {
            reset_mail::mail_once(node.system, &node.site()?)
        })
        .only_if(uses_ha),
        Task::new("ha-fencing", HA_CHECK_INTERVAL, |node| {
            ha_fencing::start_after_interruption(node.system)
        })
        .only_if(uses_ha),
        Task::new("ha-dead-mount", HA_CHECK_INTERVAL, |node| {
            dead_mount::end_ha_vms_without_disks(node.root)
        })
        .only_if(uses_ha),
        Task::with(
            "templates",
            TEMPLATE_CHECK_INTERVAL,
            TemplateMaker::default(),
            |maker, node| {
                if !node.is_master()? {
                    return maker.run_as_other_node(node.system);
                }
                maker.run_as_master(node.system, &node.site()?, &node.identity()?.name)
            },
        )
        .only_if(root.is_real() && capabilities::of(root).has_cloud_init)
        .needs(pmxcfs::claims_writable),
        Task::with(
            "ha-restarts",
            HA_CHECK_INTERVAL,
            HaRestarter::default(),
            |restarter, node| restarter.check(node.root),
        )
        .only_if(root.is_real() && capabilities::of(root).gets_updates),
    ]
}

/// `time_scale` divides the longest wait.
pub fn of_site(site: &Site, time_scale: u32) -> Vec<Task> {
    let Some(gateway) = &site.gateway else {
        return Vec::new();
    };
    let is_appliance = gateway.kind == GatewayKind::Appliance;
    vec![
        Task::new("gateway-monitor", CRASH_CHECK_INTERVAL, |node| {
            monitor::wait_for_exit(node.root)
        }),
        Task::with(
            "gateway-restart",
            CRASH_CHECK_INTERVAL,
            (GatewayRestarter::default(), site.clone()),
            |(restarter, site), node| restarter.check(node.system, site),
        ),
        Task::with(
            "gateway-listener",
            LISTENER_RESTART_DELAY,
            site.network.vip,
            |vip, node| serve::listen_and_serve(node.root, *vip, &CancelToken::default()),
        )
        .only_if(is_appliance),
        Task::with(
            "gateway-members",
            GATEWAY_CHECK_INTERVAL,
            site.clone(),
            |site, node| duties::sync_router_members(node.root, site),
        )
        .only_if(is_appliance),
        Task::with(
            "gateway-expiry",
            EXPIRY_CHECK_INTERVAL / time_scale,
            site.clone(),
            |site, node| expiry::mail_expired_entries(node.system, site),
        )
        .only_if(is_appliance),
    ]
}
