//! The files in which the stand-ins of HA talk to each other, with the real names of the fields.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::host::Host;
use crate::pve9::read_json;
use crate::{clock, etc_pve};

const MANAGER_STATUS: &str = "/etc/pve/ha/manager_status";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ManagerStatus {
    pub master_node: String,
    pub timestamp: u64,
    pub node_status: BTreeMap<String, NodeState>,
    /// `{"maintenance": 1}` for a node that is to be emptied.
    pub node_request: BTreeMap<String, BTreeMap<String, u8>>,
    /// By the id of the resource.
    pub service_status: BTreeMap<String, Service>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disarm: Option<Disarm>,
}

/// Present from `disarm-ha` until `arm-ha`.
#[derive(Serialize, Deserialize)]
pub struct Disarm {
    /// `freeze` or `ignore`.
    pub mode: String,
    /// `disarming`, and `disarmed` once all online nodes have followed.
    pub state: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Online,
    Maintenance,
    Unknown,
    Fence,
}

/// What the manager wants of a resource.
#[derive(Clone, Serialize, Deserialize)]
pub struct Service {
    pub node: String,
    pub state: ServiceState,
    /// New with each state, so that a node's result belongs to one request.
    pub uid: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The node to which the resource returns after its maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance_node: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    Started,
    RequestStop,
    Stopped,
    Migrate,
    Relocate,
    Freeze,
    Fence,
    Recovery,
    Error,
}

/// What a node's daemon reports.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub timestamp: u64,
    /// `wait_for_agent_lock`, `active` or `maintenance`.
    pub state: String,
    pub mode: Mode,
    /// By [`Service::uid`].
    pub results: BTreeMap<String, Outcome>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    #[default]
    Active,
    /// The daemon or its node restarts, so its resources stay where they are.
    Restart,
    Shutdown,
    Maintenance,
    Disarm,
}

#[derive(Serialize, Deserialize)]
pub struct Outcome {
    pub sid: String,
    pub exit_code: u8,
}

impl ManagerStatus {
    pub fn read(host: &Host) -> Self {
        serde_json::from_value(read_json(host, MANAGER_STATUS)).unwrap_or_default()
    }

    pub fn write(&mut self, host: &Host) -> Result<()> {
        self.master_node = host.name();
        self.timestamp = clock::unix_now();
        etc_pve::write(&host.path(MANAGER_STATUS), &serde_json::to_vec(self)?)
    }

    pub fn wants_maintenance_of(&self, node: &str) -> bool {
        let request = self.node_request.get(node);
        request.is_some_and(|request| request.contains_key("maintenance"))
    }

    /// How many resources need this node to hold its lock.
    pub fn active_count(&self, node: &str) -> usize {
        use ServiceState::{Error, Freeze, Stopped};
        let services = self.service_status.values();
        services
            .filter(|service| service.node == node || service.target.as_deref() == Some(node))
            .filter(|service| ![Stopped, Freeze, Error].contains(&service.state))
            .count()
    }

    pub fn is_fully_disarmed(&self) -> bool {
        self.disarm
            .as_ref()
            .is_some_and(|it| it.state == "disarmed")
    }

    pub fn is_fencing(&self, node: &str) -> bool {
        let mut services = self.service_status.values();
        services.any(|service| service.node == node && service.state == ServiceState::Fence)
    }
}

impl NodeReport {
    fn path(node: &str) -> String {
        format!("/etc/pve/nodes/{node}/lrm_status")
    }

    pub fn read(host: &Host, node: &str) -> Self {
        serde_json::from_value(read_json(host, &Self::path(node))).unwrap_or_default()
    }

    pub fn write(&mut self, host: &Host) -> Result<()> {
        self.timestamp = clock::unix_now();
        let path = host.path(&Self::path(&host.name()));
        etc_pve::write(&path, &serde_json::to_vec(self)?)
    }
}
