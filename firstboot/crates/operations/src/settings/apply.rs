//! Gives all nodes a new site file, one by one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_cluster::enrol::site_copy;
use cias_cluster::networks;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::root_keys::{self, ROOT_AUTHORIZED_KEYS};
use cias_cluster::site_file::changes::{changed_keys, delayed_effects, require_same_role};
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
use cias_setup::site_change::NodeChanges;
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

/// Applies a site file that holds its secrets and its hooks' files, and reboots no node.
pub(crate) fn apply_text(
    local_node: &LocalNode,
    text: &str,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let change = SiteChange::plan(local_node, text)?;
    if !confirm(confirmation, &change.plan, "yes")? {
        return Ok(change.plan);
    }
    change.execute(local_node)
}

/// A site file that all reachable nodes would accept. It has no `Debug`, because it holds secrets.
pub(crate) struct SiteChange {
    text: String,
    pub(crate) site: Site,
    members: Vec<ClusterPeer>,
    absent: Vec<ClusterPeer>,
    pub(crate) changed_keys: BTreeSet<String>,
    /// The nodes that await a reboot once they have the file.
    pub(crate) rebooting_nodes: Vec<String>,
    /// ONLY-FOR-0.5.0: a node of that release.
    pub(crate) older_node: Option<String>,
    /// The plan as it is shown.
    pub(crate) plan: OperationReport,
}

impl SiteChange {
    pub(crate) fn plan(local_node: &LocalNode, text: &str) -> Result<Self> {
        let text = site_copy::without_key(text).unwrap_or_else(|| text.to_owned());
        let _lock = local_node.lock_operations()?;
        let (members, absent): (Vec<_>, Vec<_>) = local_node
            .refresh_peers()?
            .into_iter()
            .partition(|peer| local_node.is_reachable(&peer.name));
        let mut this = Self {
            site: site_file::parse(local_node.root, &text)?,
            text,
            members: members.clone(),
            absent,
            changed_keys: BTreeSet::new(),
            rebooting_nodes: Vec::new(),
            older_node: None,
            plan: OperationReport::default(),
        };

        for peer in &members {
            let difference =
                local_node.request(peer, request::CompareSiteFile(this.text.clone()))?;
            this.add_node(&peer.name, difference);
        }
        require_all_nodes_for(&this.changed_keys, &this.absent)?;
        let follow_ups = delayed_effects(&this.changed_keys);
        this.plan.follow_ups.extend(follow_ups);
        if this.closes_storage() {
            require_no_outside_mount(local_node.root, &this.site)?;
            this.plan.follow_ups.push(
                "the firewall closes at once, and mounts need a password once every node has mounted again: `cias doctor` names those that are left".to_owned(),
            );
        }
        if let Some(name) = &this.older_node
            && !this.changed_keys.is_empty()
        {
            this.plan.follow_ups.push(format!(
                "a node with an older version of CIAS, such as {name}, changes neither its interfaces, name servers, time zone nor removed keys"
            ));
        }
        for ClusterPeer { name, .. } in &this.absent {
            this.plan.follow_ups.push(format!(
                "{name} is unreachable, and takes the file when it returns"
            ));
        }
        Ok(this)
    }

    fn add_node(&mut self, name: &str, difference: SiteDifference) {
        let keys = difference.changed_keys;
        if keys.is_empty() {
            self.plan.steps.push(format!("{name}: no key changes"));
        } else {
            let line = format!("{name}: changes {}", keys.join(", "));
            self.plan.steps.push(line);
        }
        for step in difference.todo {
            self.plan.steps.push(format!("{name}: {step}"));
        }

        match difference.needs_reboot {
            Some(true) => self.rebooting_nodes.push(name.to_owned()),
            Some(false) => {}
            None => self.older_node = Some(name.to_owned()),
        }
        self.changed_keys.extend(keys);
    }

    fn closes_storage(&self) -> bool {
        self.changed_keys.contains("moosefs.closed") && self.site.moosefs.is_closed()
    }

    pub(crate) fn execute(self, local_node: &LocalNode) -> Result<OperationReport> {
        let root = local_node.root;
        let _lock = local_node.lock_operations()?;
        if self.closes_storage() {
            for peer in self.members.iter().chain(&self.absent) {
                open_mounts::mark(root, &peer.name)?;
            }
        }
        local_node.record_begin()?;
        self.distribute(local_node)?;
        mark_missing_nodes(root, &self.members)?;

        let mut follow_ups = self.plan.follow_ups;
        let conflicts = declared::require_applied(root, &self.site)
            .context("the nodes have the new site file")?;
        follow_ups.extend(conflicts);
        for key in root_keys::missing_keys(root, &[], &self.site.site.ssh_keys)? {
            follow_ups.push(format!(
                "{ROOT_AUTHORIZED_KEYS} lacks the key {}, which is not new in site.ssh_keys: add it to that file, or remove it from the site",
                root_keys::describe_key(key)
            ));
        }

        let which = if self.absent.is_empty() {
            ""
        } else {
            " reachable"
        };
        let line = format!("all {}{which} nodes have the site file", self.members.len());
        Ok(OperationReport {
            steps: vec![line],
            follow_ups,
        })
    }

    /// With two virtual router IDs on the wire, two nodes would hold the VIP. So a new ID takes
    /// effect only after keepalived has stopped on all nodes but the Master.
    fn distribute(&self, local_node: &LocalNode) -> Result<()> {
        let changes_vrid = self.changed_keys.contains(VRID_KEY);
        for peer in &self.members {
            log::info!("{} gets the file", peer.name);
            let update_node = || {
                local_node.request(peer, request::InstallSiteFile(self.text.clone()))?;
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
            for peer in self.members.iter().rev() {
                local_node.request(peer, request::Converge)?;
            }
        }
        Ok(())
    }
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
    networks::changes::require_safe(local_node.system, &local_node.identity, &current, &new)?;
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
    let steps = provision::steps(root, &new, &state, MasterRole::of(root, state.role));
    let changes = NodeChanges::brought_by(local_node.system, &new)?;
    changes.require_safe(root)?;
    let mut todo = changes.describe();
    for step in steps {
        todo.extend(step.check(local_node.system)?.todo);
    }
    Ok(SiteDifference {
        changed_keys: keys,
        todo,
        needs_reboot: Some(changes.needs_reboot()),
    })
}

/// Makes `text`, which is the cluster's site file from now on, this node's.
pub(crate) fn install_site_file(local_node: &LocalNode, text: &str) -> Result<()> {
    let root = local_node.root;
    if local_node.is_master()? {
        definitions::step::create_records(root, &local_node.site)?;
    }

    let site = site_file::parse(root, text)?;
    NodeChanges::brought_by(local_node.system, &site)?.apply(local_node.system)?;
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
