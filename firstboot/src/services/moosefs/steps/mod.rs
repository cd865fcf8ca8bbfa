//! The steps of the stage *provision* that set up `MooseFS`. If it is not installed, the first step
//! warns and all count as done.
//!
//! The steps also start the daemons at every boot, in the right order, because the packages' init
//! scripts are disabled.

#[cfg(test)]
mod auth_tests;
mod base;
mod copies;
mod daemons;
mod files;
#[cfg(test)]
mod found_tests;
mod master;
mod missing;
mod mount;
mod point;
#[cfg(test)]
pub(super) mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upgrade_tests;

pub use super::account::account; // shim
pub use super::data_disks::data_disks; // shim
pub use super::mount_point::Mounted; // shim
pub use super::mount_point::POINT; // shim
pub use super::mount_point::mounted; // shim
pub use missing::missing;
pub use point::Point;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use nix::errno::Errno;

use super::decide::Chunkserver;
use super::dialect::Dialect;
use super::{MASTER, ask, detect};
use crate::cluster::mismatch;
use crate::host::system::{Sysroot, System};
use crate::host::{hosts, port};
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;
use crate::state::step::{Finding, Step};

/// What the steps ask about the network and the mount. Tests replace it.
trait Net: Send + Sync {
    /// Whether this node holds `address` now.
    fn has(&self, address: Ipv4Addr) -> Result<bool>;

    /// Whether the TCP port accepts connections.
    fn answers(&self, address: Ipv4Addr, port: u16) -> bool;

    /// Whether the process behind the mount at `path` has exited.
    fn is_dead(&self, path: &Path) -> bool;

    /// All chunkservers that the metadata server at `address` knows.
    fn chunkservers(&self, dialect: &dyn Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>>;
}

/// The real network and mount of this node.
struct Own;

impl Net for Own {
    fn has(&self, address: Ipv4Addr) -> Result<bool> {
        port::has(address)
    }

    fn answers(&self, address: Ipv4Addr, port: u16) -> bool {
        ask::answers(address, port)
    }

    fn is_dead(&self, path: &Path) -> bool {
        std::fs::metadata(path)
            .is_err_and(|error| error.raw_os_error() == Some(Errno::ENOTCONN as i32))
    }

    fn chunkservers(&self, dialect: &dyn Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>> {
        ask::chunkservers(dialect, SocketAddrV4::new(address, ask::PORT))
    }
}

/// What all steps know of this node.
#[derive(Clone)]
struct Node {
    site: Site,
    place: NodeAddress,
    office: Office,
    net: Arc<dyn Net>,
}

impl Node {
    fn new(site: &Site, identity: &NodeAddress, office: Office) -> Self {
        Self {
            site: site.clone(),
            place: identity.clone(),
            office,
            net: Arc::new(Own),
        }
    }
}

/// A step that is run only if a dialect of `MooseFS` is installed.
trait Part {
    fn name(&self) -> &'static str;
    fn check(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Finding>;
    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>>;
}

/// Adapts a [`Part`] to [`Step`] by detecting the dialect.
struct Whole<P> {
    node: Node,
    part: P,
    /// Only the first step warns that `MooseFS` is not installed.
    is_first: bool,
}

impl<P: Part> Step for Whole<P> {
    fn name(&self) -> &str {
        self.part.name()
    }

    fn check(&self, system: &System) -> Result<Finding> {
        if let Some(dialect) = detect::dialect(&system.root)? {
            return self.part.check(&self.node, dialect, system);
        }

        let mut finding = Finding::done();
        // A mismatch has a step of its own that explains it.
        if self.is_first && !mismatch::excludes_storage(&system.root) {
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
        match detect::dialect(&system.root)? {
            Some(dialect) => self.part.apply(&self.node, dialect, system),
            None => Ok(Vec::new()),
        }
    }
}

/// The `MooseFS` steps of one node, in order.
pub fn steps(site: &Site, identity: &NodeAddress, office: Office) -> Vec<Box<dyn Step>> {
    of(&Node::new(site, identity, office))
}

fn of(node: &Node) -> Vec<Box<dyn Step>> {
    let mut steps = vec![
        whole(node, files::Files, true),
        whole(node, daemons::Daemons, false),
    ];
    if node.office.is_master() {
        steps.push(whole(node, master::Master, false));
    }
    steps.push(whole(node, mount::Mount, false));
    steps.push(whole(node, copies::Copies, false));
    if node.office == Office::Founder {
        steps.push(whole(node, base::FirstChanges, false));
    }
    steps.push(whole(node, base::Fetched, false));
    steps
}

fn whole(node: &Node, part: impl Part + 'static, is_first: bool) -> Box<dyn Step> {
    Box::new(Whole {
        node: node.clone(),
        part,
        is_first,
    })
}

/// Checks that the metadata server's name resolves to the VIP. The daemons look it up only in
/// `/etc/hosts`.
fn require_master(root: &Sysroot, vip: Ipv4Addr) -> Result<()> {
    hosts::require(root, MASTER, vip)
}
