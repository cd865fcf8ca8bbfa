//! Reads from ha-manager's files what it does with its guests, and whether it has fenced a node
//! (docs/dev/facts-pve-9.md 7).
//!
//! ha-manager keeps no record of a fencing, and its node states prove nothing: a node without
//! resources becomes `unknown`, too, and is never reset. But it takes a started resource from an
//! offline node only after that node's watchdog has fired.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::system::Sysroot;
use serde::Deserialize;
use serde_json::Value;

use super::{GuestKind, ha};

const MANAGER_STATUS_FILE: &str = "/etc/pve/ha/manager_status";

/// For messages: the command that ends an administrator's `disarm-ha`.
pub const ARM_COMMAND: &str = "ha-manager crm-command arm-ha";

/// For messages: what [`HaStatus::is_disarmed`] means.
pub const DISARMED_CAUSE: &str = "HA is disarmed in Proxmox VE";

/// The keys that CIAS does not read, and knows to have no say in a failover.
const UNREAD_KEYS: [&str; 2] = ["master_node", "timestamp"];
const UNREAD_RESOURCE_KEYS: [&str; 5] = [
    "cmd",
    "failed_nodes",
    "maintenance_node",
    "running",
    "timeout",
];

const NODE_STATES: [&str; 5] = ["fence", "gone", "maintenance", "online", "unknown"];
const RESOURCE_STATES: [&str; 11] = [
    "error",
    "fence",
    "freeze",
    "migrate",
    "recovery",
    "relocate",
    "request_start",
    "request_start_balance",
    "request_stop",
    "started",
    "stopped",
];

/// What ha-manager has decided about its resources.
#[derive(Default, Deserialize)]
pub struct HaStatus {
    /// By an id such as `vm:101`.
    #[serde(default, rename = "service_status")]
    resources: BTreeMap<String, Resource>,
    #[serde(default, rename = "node_status")]
    node_states: BTreeMap<String, String>,
    /// What the administrator has asked for, by node.
    #[serde(default, rename = "node_request")]
    node_requests: BTreeMap<String, Value>,
    disarm: Option<Value>,
    #[serde(flatten)]
    unread: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
struct Resource {
    node: String,
    state: String,
    /// The node to which the resource is being moved.
    target: Option<String>,
    /// New with each change of the state.
    #[serde(default)]
    uid: String,
    #[serde(flatten)]
    unread: BTreeMap<String, Value>,
}

/// What a node's local resource manager last wrote while it had quorum.
#[derive(Deserialize)]
struct NodeStatus {
    state: String,
    mode: String,
}

impl HaStatus {
    /// A missing or unknown file has no resources, and so proves nothing.
    pub fn read(root: &Sysroot) -> Self {
        root.read_json(MANAGER_STATUS_FILE).unwrap_or_default()
    }

    /// `None` if ha-manager has written no status yet.
    pub fn try_read(root: &Sysroot) -> Result<Option<Self>> {
        root.try_read_json(MANAGER_STATUS_FILE)
    }

    /// Whether an administrator has run `disarm-ha`. In either mode, and as soon as it is `disarming`,
    /// ha-manager begins no fencing, start, stop or move.
    pub fn is_disarmed(&self) -> bool {
        self.disarm.is_some()
    }

    /// The first key or state that CIAS does not know, and that may apply to the guest `id`.
    pub fn unknown_about(&self, id: u32) -> Option<String> {
        let resource = self.resource_of(id)?;
        let requests = self.node_requests.values().filter_map(Value::as_object);
        let word = first_unknown(self.unread.keys(), &UNREAD_KEYS)
            .or(first_unknown(self.node_states.values(), &NODE_STATES))
            .or(first_unknown(
                requests.flat_map(|it| it.keys()),
                &["maintenance"],
            ))
            .or(first_unknown(resource.unread.keys(), &UNREAD_RESOURCE_KEYS))
            .or(first_unknown([&resource.state], &RESOURCE_STATES))?;
        Some(format!("`{word}` in {MANAGER_STATUS_FILE}"))
    }

    /// The resources for whose sake the watchdog resets `node` once it has lost quorum.
    pub fn protected_resources(&self, root: &Sysroot, node: &str) -> BTreeSet<String> {
        let is_armed = root
            .read_json::<NodeStatus>(&format!("/etc/pve/nodes/{node}/lrm_status"))
            .is_some_and(|status| status.state == "active" && status.mode == "active");
        if !is_armed || self.is_disarmed() {
            return BTreeSet::new();
        }

        let on_node = self.resources.iter().filter(|(_, resource)| {
            resource.node == node && ["started", "fence"].contains(&resource.state.as_str())
        });
        on_node.map(|(id, _)| id.clone()).collect()
    }

    /// Whether one of the `protected` resources of `node` has been recovered, or is waiting for a
    /// new node.
    pub fn has_recovered_any(&self, node: &str, protected: &BTreeSet<String>) -> bool {
        let mut resources = protected.iter().filter_map(|id| self.resources.get(id));
        resources.any(|resource| resource.node != node || resource.state == "recovery")
    }

    pub fn has_resources(&self) -> bool {
        !self.resources.is_empty()
    }

    /// Whether ha-manager is moving a guest to another node.
    pub fn is_moving(&self, kind: GuestKind, id: u32) -> bool {
        matches!(self.state_of(kind, id), Some("migrate" | "relocate"))
    }

    /// The guests that ha-manager is moving to or from `node`, each with an id of that attempt.
    pub fn moves_at(&self, node: &str) -> BTreeMap<u32, String> {
        let moving = self.resources.iter().filter(|(_, resource)| {
            ["migrate", "relocate"].contains(&resource.state.as_str())
                && (resource.node == node || resource.target.as_deref() == Some(node))
        });
        moving
            .filter_map(|(name, resource)| Some((ha::guest_of(name)?, resource.uid.clone())))
            .collect()
    }

    pub fn node_of(&self, id: u32) -> Option<&str> {
        Some(&self.resource_of(id)?.node)
    }

    /// As [`Self::node_of`], unless the guest is stopped, and so is in no other guest's way.
    pub fn active_node_of(&self, id: u32) -> Option<&str> {
        let resource = self.resource_of(id).filter(|it| it.state != "stopped")?;
        Some(&resource.node)
    }

    fn resource_of(&self, id: u32) -> Option<&Resource> {
        let of_kind = |kind| self.resources.get(&ha::service_id(kind, id));
        GuestKind::ALL.into_iter().find_map(of_kind)
    }

    /// Whether a guest stays in its state until it is asked. In any other state, ha-manager drops
    /// a request without a word.
    pub fn is_settled(&self, kind: GuestKind, id: u32) -> bool {
        matches!(
            self.state_of(kind, id),
            Some("started" | "stopped" | "error")
        )
    }

    /// Whether ha-manager has given up on a guest.
    pub fn has_failed(&self, kind: GuestKind, id: u32) -> bool {
        self.state_of(kind, id) == Some("error")
    }

    /// What ha-manager says of a guest that does not run.
    pub fn why_down(&self, kind: GuestKind, id: u32) -> String {
        if self.is_disarmed() {
            return format!("{DISARMED_CAUSE} until `{ARM_COMMAND}`");
        }
        let state = self.state_of(kind, id).unwrap_or("queued");
        let meaning = match state {
            "recovery" => "finds no node for it that its rules allow",
            "fence" => "waits until its node is fenced",
            "freeze" => "waits for its node, which was shut down or is restarting",
            "error" => "has given up on it",
            _ => "has not started it",
        };
        format!("ha-manager {meaning} (state `{state}`)")
    }

    fn state_of(&self, kind: GuestKind, id: u32) -> Option<&str> {
        let resource = self.resources.get(&ha::service_id(kind, id))?;
        Some(&resource.state)
    }

    /// Whether ha-manager would move a guest to `node`.
    pub fn is_online(&self, node: &str) -> bool {
        self.node_states
            .get(node)
            .is_some_and(|state| state == "online")
    }

    pub fn is_maintenance_requested(&self, node: &str) -> bool {
        let request = self.node_requests.get(node);
        request.is_some_and(|request| request.get("maintenance").is_some())
    }

    /// The resources of `node` that ha-manager has given up on.
    pub fn failed_resources(&self, node: &str) -> Vec<&str> {
        let failed = self
            .resources
            .iter()
            .filter(|(_, resource)| resource.node == node && resource.state == "error");
        failed.map(|(id, _)| id.as_str()).collect()
    }

    /// Whether the VM `id` is a resource of ha-manager.
    pub fn manages_vm(&self, id: u32) -> bool {
        self.resources.contains_key(&format!("vm:{id}"))
    }
}

fn first_unknown<'w>(
    words: impl IntoIterator<Item = &'w String>,
    known: &[&str],
) -> Option<&'w String> {
    words.into_iter().find(|it| !known.contains(&it.as_str()))
}
