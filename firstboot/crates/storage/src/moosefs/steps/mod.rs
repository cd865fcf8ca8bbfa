//! The steps of the stage *provision* that set up `MooseFS`. If it is not installed, the first step
//! warns and all count as done.
//!
//! The steps also start the daemons at every boot, in the right order, because the packages' init
//! scripts are disabled.

#[cfg(test)]
mod auth_tests;
mod copies;
#[cfg(test)]
mod creation_tests;
mod daemons;
mod files;
mod first_disk;
#[cfg(test)]
mod key_tests;
mod master;
mod mount;
mod protect;
mod restorable;
#[cfg(test)]
mod resume_tests;
mod stopped;
#[cfg(test)]
pub(super) mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upgrade_tests;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use cias_cluster::mismatch;
use cias_host::system::{Sysroot, System};
use cias_host::{hosts, interfaces};
use cias_site::Site;
use cias_state::node::Node;
use cias_state::role::MasterRole;
use cias_state::shared_storage::SharedStorage;
use cias_state::step::{Step, StepFinding};
use nix::errno::Errno;

use super::chunks::MetadataClient;
use super::decide::Chunkserver;
use super::dialect::Dialect;
use super::{MASTER_HOSTNAME, MFS_DATA_DIR, daemon, detect, protocol};

pub use protect::ProtectMountPoint;
pub use stopped::needed_repairs;

/// What the steps ask about the network and the mount. Tests replace it.
trait NodeProbe: Send + Sync {
    /// Whether this node holds `address` now.
    fn has_address(&self, address: Ipv4Addr) -> Result<bool>;

    /// Whether the TCP port accepts connections.
    fn is_port_open(&self, address: Ipv4Addr, port: u16) -> bool;

    /// Whether the process behind the mount at `path` has exited.
    fn is_mount_dead(&self, path: &Path) -> bool;

    /// All chunkservers that the metadata server at `address` knows.
    fn chunkservers(&self, dialect: &Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>>;

    /// Whether the metadata server knows of any chunk.
    fn has_chunks(&self, root: &Sysroot, site: &Site) -> Result<bool>;
}

/// The real network and mount of this node.
struct RealProbe;

impl NodeProbe for RealProbe {
    fn has_chunks(&self, root: &Sysroot, site: &Site) -> Result<bool> {
        let chunks = MetadataClient::at_vip(root, site)?.chunk_matrix(true)?;
        Ok(!chunks.is_empty())
    }

    fn has_address(&self, address: Ipv4Addr) -> Result<bool> {
        interfaces::has_address(address)
    }

    fn is_port_open(&self, address: Ipv4Addr, port: u16) -> bool {
        protocol::is_port_open(address, port)
    }

    fn is_mount_dead(&self, path: &Path) -> bool {
        std::fs::metadata(path)
            .is_err_and(|error| error.raw_os_error() == Some(Errno::ENOTCONN as i32))
    }

    fn chunkservers(&self, dialect: &Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>> {
        protocol::list_chunkservers(
            dialect,
            SocketAddrV4::new(address, protocol::MASTER_CLIENT_PORT),
        )
    }
}

/// This node, with the Master role for which the steps were listed.
#[derive(Clone)]
struct MooseFsNode {
    node: Node,
    role: MasterRole,
    probe: Arc<dyn NodeProbe>,
}

impl Deref for MooseFsNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl MooseFsNode {
    fn new(node: &Node, role: MasterRole) -> Self {
        Self {
            node: node.clone(),
            role,
            probe: Arc::new(RealProbe),
        }
    }

    /// Whether the metadata server takes connections at the VIP.
    fn is_server_up(&self) -> bool {
        let vip = self.site.network.vip;
        self.probe.is_port_open(vip, protocol::MASTER_CLIENT_PORT)
    }
}

/// A step that is run only if a dialect of `MooseFS` is installed.
struct MooseFsStep {
    name: &'static str,
    check: fn(&MooseFsNode, &Dialect, &System) -> Result<StepFinding>,
    apply: fn(&MooseFsNode, &Dialect, &System) -> Result<Vec<String>>,
}

/// Adapts a [`MooseFsStep`] to [`Step`] by detecting the dialect.
struct StepAdapter {
    node: MooseFsNode,
    inner: MooseFsStep,
    /// Only the first step warns that `MooseFS` is not installed.
    is_first: bool,
}

impl StepAdapter {
    /// After `cias end-services`, the start of a daemon lets the node vote again. A site without
    /// `MooseFS` starts none.
    fn must_resume_services(&self, root: &Sysroot) -> bool {
        let has_moosefs = self.node.storage().has_moosefs();
        self.is_first && !has_moosefs && daemon::services_were_stopped(root)
    }
}

impl Step for StepAdapter {
    fn name(&self) -> &str {
        self.inner.name
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let storage = self.node.storage();
        if let Some(dialect) = detect::installed_dialect(&system.root)? {
            let mut finding = (self.inner.check)(&self.node, dialect, system)?;
            if self.is_first && matches!(storage, SharedStorage::KeptMooseFs { .. }) {
                finding.warnings.push(format!(
                    "moosefs.enable is false, but {MFS_DATA_DIR} has metadata, so MooseFS keeps \
                     running: the key cannot change once the cluster exists"
                ));
            }
            return Ok(finding);
        }

        let mut finding = StepFinding::done();
        if self.must_resume_services(&system.root) {
            finding
                .todo
                .push("take part in the Master's election again".to_owned());
        }

        // A mismatch has a step of its own that explains it.
        let is_missing = storage.has_moosefs() && !mismatch::excludes_storage(&system.root);
        if self.is_first && is_missing {
            finding.warnings.push(
                "MooseFS: found none of its packages, so that this node neither gives nor takes \
                 shared space: install the version that the cluster runs (the package \
                 cias-moosefs, unless the site has its own), and `cias run` sets it up"
                    .to_owned(),
            );
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        match detect::installed_dialect(&system.root)? {
            Some(dialect) => (self.inner.apply)(&self.node, dialect, system),
            None if self.must_resume_services(&system.root) => {
                daemon::mark_services_resumed(&system.root)?;
                Ok(Vec::new())
            }
            None => Ok(Vec::new()),
        }
    }
}

/// The `MooseFS` steps of one node, in order.
pub fn steps(node: &Node, role: MasterRole) -> Vec<Box<dyn Step>> {
    steps_for(&MooseFsNode::new(node, role))
}

fn steps_for(node: &MooseFsNode) -> Vec<Box<dyn Step>> {
    let mut steps = vec![files::WRITE_CONFIG, daemons::RUN_DAEMONS];
    if node.role.is_master() {
        steps.push(master::RUN_METADATA_SERVER);
    }
    steps.push(mount::MOUNT_MOOSEFS);
    steps.push(copies::SET_COPIES);
    if node.role == MasterRole::Founder {
        steps.push(restorable::SAVE_FIRST_CHANGES);
    }
    steps.push(restorable::FETCH_METADATA);

    let adapt = |(index, inner)| -> Box<dyn Step> {
        Box::new(StepAdapter {
            node: node.clone(),
            inner,
            is_first: index == 0,
        })
    };
    steps.into_iter().enumerate().map(adapt).collect()
}

/// Checks that the metadata server's name resolves to the VIP. The daemons look it up only in
/// `/etc/hosts`.
fn require_master_hostname(root: &Sysroot, vip: Ipv4Addr) -> Result<()> {
    hosts::require_entry(root, MASTER_HOSTNAME, vip)
}
