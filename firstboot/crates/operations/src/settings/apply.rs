//! `cias site apply`: gives all nodes a new site file, one by one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result};
use cias_cluster::enrol::site_copy;
use cias_cluster::networks;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::root_keys::{self, ROOT_AUTHORIZED_KEYS};
use cias_cluster::site_file::changes::{changed_keys, delayed_effects, require_same_role};
use cias_cluster::site_file::logins::LoginChanges;
use cias_cluster::site_file::{self, PREVIOUS_SITE_FILE};
use cias_guests::gateway;
use cias_host::interfaces;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_machine::install::site_check;
use cias_master::keepalived;
use cias_platform::Platform;
use cias_platform::cluster::durability;
use cias_setup::provision::{self, declared};
use cias_site::changes::VRID_KEY;
use cias_site::vrid::virtual_router_id;
use cias_site::{Site, installed};
use cias_state::journal;
use cias_state::role::MasterRole;
use cias_storage::definitions;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::{detect, noexec, open_mounts};

use crate::common::local_node::{Confirmation, LocalNode, confirm};
use crate::common::report::OperationReport;
use crate::common::request::{self, SiteDifference};

/// A node that returned with another value of these keys would take the VIP, count other votes or
/// have another role.
const SIMULTANEOUS_KEYS: [&str; 4] = [
    VRID_KEY,
    "network.witness",
    "role.founder_mac",
    "role.founder_serial",
];

/// Applies the site file at `path`.
pub fn run(
    local_node: &LocalNode,
    path: &Path,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let loaded = cias_site::load_for_apply(path)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    // ONLY-FOR-0.5.0: such a node may get the file: now, when it joins, or after `cias upgrade --back`.
    let text = cias_site::former_defaults::for_both_releases(&loaded.text)?;
    apply_text(local_node, &text, confirmation)
}

/// Applies a site file that holds its secrets and its hooks' files.
pub(crate) fn apply_text(
    local_node: &LocalNode,
    text: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let text = site_copy::without_key(text).unwrap_or_else(|| text.to_owned());
    let _lock = local_node.lock_operations()?;
    let (members, absent): (Vec<_>, Vec<_>) = local_node
        .refresh_peers()?
        .into_iter()
        .partition(|peer| local_node.is_reachable(&peer.name));

    let mut plan = OperationReport::default();
    let mut changed_keys = BTreeSet::new();
    for peer in &members {
        let name = &peer.name;
        let difference = local_node.request(peer, request::CompareSiteFile(text.clone()))?;
        let keys = difference.changed_keys;
        if keys.is_empty() {
            plan.steps.push(format!("{name}: no key changes"));
        } else {
            plan.steps
                .push(format!("{name}: changes {}", keys.join(", ")));
        }
        for step in difference.todo {
            plan.steps.push(format!("{name}: {step}"));
        }
        changed_keys.extend(keys);
    }
    require_all_nodes_for(&changed_keys, &absent)?;
    plan.follow_ups = delayed_effects(&changed_keys);
    let site = site_file::parse(local_node.root, &text)?;
    let closes_storage = changed_keys.contains("moosefs.closed") && site.moosefs.is_closed();
    if closes_storage {
        require_no_outside_mount(local_node.root, &site)?;
        plan.follow_ups.push(
            "the firewall closes at once, and mounts need a password once every node has mounted again: `cias doctor` names those that are left".to_owned(),
        );
    }
    for ClusterPeer { name, .. } in &absent {
        plan.follow_ups.push(format!(
            "{name} is unreachable, and takes the file when it returns"
        ));
    }
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    if closes_storage {
        for peer in members.iter().chain(&absent) {
            open_mounts::mark(local_node.root, &peer.name)?;
        }
    }

    // With two virtual router IDs on the wire, two nodes would hold the VIP. So a new ID takes
    // effect only after keepalived has stopped on all nodes but the Master.
    let changes_vrid = changed_keys.contains(VRID_KEY);
    local_node.record_begin()?;
    for peer in &members {
        log::info!("{} gets the file", peer.name);
        let update_node = || {
            local_node.request(peer, request::InstallSiteFile(text.clone()))?;
            if changes_vrid {
                local_node.request(peer, request::StopKeepalived)
            } else {
                local_node.request(peer, request::Converge)
            }
        };
        update_node().with_context(|| {
            format!(
                "stopped at {}: the same command goes on, and {PREVIOUS_SITE_FILE} there is the old file",
                peer.name
            )
        })?;
    }
    if changes_vrid {
        for peer in members.iter().rev() {
            local_node.request(peer, request::Converge)?;
        }
    }

    mark_missing_nodes(local_node.root, &members)?;
    let conflicts = declared::require_applied(local_node.root, &site)
        .context("the nodes have the new site file")?;
    plan.follow_ups.extend(conflicts);
    for key in root_keys::missing_keys(local_node.root, &[], &site.site.ssh_keys)? {
        plan.follow_ups.push(format!(
            "{ROOT_AUTHORIZED_KEYS} lacks the key {}, which is not new in site.ssh_keys: add it to that file, or remove it from the site",
            root_keys::describe_key(key)
        ));
    }

    let which = if absent.is_empty() { "" } else { " reachable" };
    Ok(OperationReport {
        steps: vec![format!(
            "all {}{which} nodes have the site file",
            members.len()
        )],
        follow_ups: plan.follow_ups,
    })
}

/// Refuses a change of keys in which the `absent` nodes must never differ from the others.
fn require_all_nodes_for(changed_keys: &BTreeSet<String>, absent: &[ClusterPeer]) -> Result<()> {
    let key = SIMULTANEOUS_KEYS
        .iter()
        .find(|key| changed_keys.contains(**key));
    let Some((key, peer)) = key.zip(absent.first()) else {
        return Ok(());
    };
    Err(ErrorClass::TryLater.error(format!(
        "{key} changes only on all nodes together, and {} is unreachable: power it on, or remove it",
        peer.name
    )))
}

/// Refuses to close the storage for `site` under the mount of a machine that would lose it.
fn require_no_outside_mount(root: &Sysroot, site: &Site) -> Result<()> {
    if detect::installed_dialect(root)?.is_none() {
        return Ok(());
    }
    let sessions = MetadataClient::at_vip(root, site)?.sessions();
    let Some(sessions) = sessions.context("asking which machines have mounted the storage")? else {
        log::warn!("this MooseFS is too old to be asked for its mounts: see its web view");
        return Ok(());
    };

    let mut nodes = peers::addresses(root)?;
    nodes.extend([site.network.vip, Ipv4Addr::LOCALHOST]);
    let is_client = |address| site.moosefs.clients.iter().any(|it| it.contains(address));
    let outsiders: BTreeSet<String> = sessions
        .iter()
        .filter(|it| it.is_connected && !nodes.contains(&it.address) && !is_client(it.address))
        .map(|it| it.address.to_string())
        .collect();
    if outsiders.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "closing the storage would cut off the mount of {}: unmount it, name the machine in \
         moosefs.clients, or keep the storage open with moosefs.closed = false",
        Vec::from_iter(outsiders).join(", ")
    )))
}

/// Has every node but the `updated` ones fetch the file, even one that has joined meanwhile. This
/// comes last, so that a file with which a node has failed spreads no further.
fn mark_missing_nodes(root: &Sysroot, updated: &[ClusterPeer]) -> Result<()> {
    for peer in peers::all(root)? {
        let is_missed = updated.iter().all(|other| other.name != peer.name);
        site_file::set_missed(root, &peer.name, is_missed)?;
    }
    durability::sync_pmxcfs(root)
}

/// What `text` would change on this node. Refuses a change that cannot be made.
pub(crate) fn compare_site_file(local_node: &LocalNode, text: &str) -> Result<SiteDifference> {
    let new = site_file::parse(local_node.root, text)?;
    let root = local_node.root;
    // `local_node.site` may have another `role.founder` than the file: see `installed::load`.
    let current = cias_site::load_on_node(&root.path(installed::SITE_FILE))?.site;
    site_check::ensure_values_supported(Platform::of(root), "site.toml", &new)?;
    let mut keys = changed_keys(&current, &new)?;
    require_same_role(local_node.system, &current, &new)?;
    networks::changes::require_safe(root, &local_node.identity, &current, &new)?;
    declared::require_applicable(root, &current, &new)?;
    if !current.moosefs.is_closed() {
        let blocked = noexec::describe_blocked_guests(root, &new)?;
        if !blocked.is_empty() {
            return Err(ErrorClass::Refused.error(format!(
                "{}; or keep the storage open with moosefs.closed = false",
                blocked.join("; ")
            )));
        }
    }
    if current.gateway.is_none() && new.gateway.is_some() {
        gateway::require_free_id(root)?;
    }

    // An earlier run may have been interrupted after it installed the file, but before keepalived
    // got the new virtual router ID.
    let vrid_line = format!("virtual_router_id {}", virtual_router_id(&new)?);
    let has_stale_vrid = root
        .read_trimmed(keepalived::conf::KEEPALIVED_CONF)
        .is_some_and(|conf| conf.lines().all(|line| line.trim() != vrid_line));
    if has_stale_vrid && !keys.iter().any(|key| key == VRID_KEY) {
        keys.push(VRID_KEY.to_owned());
    }

    let state = journal::read(root)?.unwrap_or_default();
    let steps = provision::steps(&new, &state, MasterRole::of(local_node.root, state.role));
    let mut todo = LoginChanges::brought_by(root, &new)?.describe();
    for step in steps {
        todo.extend(step.check(local_node.system)?.todo);
    }
    Ok(SiteDifference {
        changed_keys: keys,
        todo,
    })
}

/// Makes `text`, which is the cluster's site file from now on, this node's.
pub(crate) fn install_site_file(local_node: &LocalNode, text: &str) -> Result<()> {
    let root = local_node.root;
    if local_node.is_master()? {
        definitions::step::create_records(root, &local_node.site)?;
    }

    site_file::update_logins(root, text)?;
    local_node.restart_daemons_after(|| {
        let has_changed = site_file::replace(root, text)?;
        site_file::confirm(root, &local_node.identity.name)?;
        Ok(has_changed)
    })
}

/// Stops keepalived for a change of the VRRP settings, unless this node holds the VIP.
pub(crate) fn stop_keepalived_unless_master(local_node: &LocalNode) -> Result<()> {
    if interfaces::has_address(local_node.site.network.vip)? {
        Ok(())
    } else {
        keepalived::suspension::suspend(local_node.system)
    }
}
