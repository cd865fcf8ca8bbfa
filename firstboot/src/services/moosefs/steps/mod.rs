//! The steps of the stage *provision* that set `MooseFS` up. If it is not installed, the first one warns and
//! all are done.
//!
//! They also start the daemons at every boot, in the right order: the packages' boot scripts are disabled.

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
pub mod mount;
mod point;
#[cfg(test)]
pub(super) mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upgrade_tests;

pub use missing::missing;
pub use mount::{Mounted, POINT, mounted};
pub use point::Point;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use nix::errno::Errno;

use super::conf::{DataDisk, State};
use super::decide::Chunkserver;
use super::dialect::Dialect;
use super::{MASTER, USER, ask, detect};
use crate::cluster::mismatch;
use crate::facts::disks::Source;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::{hosts, port};
use crate::services::disks::FOLDER;
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;
use crate::state::step::{Finding, Step};

/// What the steps ask about the network and the mount. Tests replace it.
trait Net: Send + Sync {
    /// Does this node have the address now?
    fn has(&self, address: Ipv4Addr) -> Result<bool>;

    /// Does something listen there?
    fn answers(&self, address: Ipv4Addr, port: u16) -> bool;

    /// Has the process behind the mount at `path` ended?
    fn is_dead(&self, path: &Path) -> bool;

    /// All chunkservers that the metadata server at `address` knows.
    fn chunkservers(&self, dialect: &dyn Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>>;
}

/// The machine's own network.
struct Own;

impl Net for Own {
    fn has(&self, address: Ipv4Addr) -> Result<bool> {
        port::has(address)
    }

    fn answers(&self, address: Ipv4Addr, port: u16) -> bool {
        ask::answers(address, port)
    }

    fn is_dead(&self, path: &Path) -> bool {
        let found = std::fs::metadata(path).map_err(|error| error.raw_os_error());
        matches!(found, Err(Some(code)) if code == Errno::ENOTCONN as i32)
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

/// One of the steps. It is called only if a dialect is installed.
trait Part {
    fn name(&self) -> &'static str;
    fn check(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Finding>;
    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>>;
}

/// Makes a step of a part.
struct Whole<P> {
    node: Node,
    part: P,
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
        // A mismatch has a step of its own that explains it.
        let warns = self.is_first && !mismatch::excludes_storage(&system.root);
        let warnings = warns.then(|| {
            "MooseFS: found none of its packages, so that this node neither gives nor takes shared space: install the version that the cluster runs (the package cias-moosefs, unless the site has its own), and `cias run` sets it up"
                .to_owned()
        });
        Ok(Finding {
            todo: Vec::new(),
            warnings: warnings.into_iter().collect(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        match detect::dialect(&system.root)? {
            Some(dialect) => self.part.apply(&self.node, dialect, system),
            None => Ok(Vec::new()),
        }
    }
}

/// The steps of the node at `place`, in their order.
pub fn steps(site: &Site, place: &NodeAddress, office: Office) -> Vec<Box<dyn Step>> {
    let site = site.clone();
    let place = place.clone();
    of(&Node {
        site,
        place,
        office,
        net: Arc::new(Own),
    })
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

/// The data disks that are mounted now, in the order of their names.
pub fn data_disks(system: &System) -> Result<Vec<DataDisk>> {
    let disks = Source::machine(system.runner).below(&system.root).disks()?;
    let named = disks
        .iter()
        .flat_map(|disk| disk.mounts.iter().map(move |point| (point, disk.size)));
    let mut found: Vec<DataDisk> = named
        .filter(|(point, _)| {
            let name = point
                .strip_prefix(FOLDER)
                .and_then(|rest| rest.strip_prefix('/'));
            name.is_some_and(|name| !name.is_empty() && !name.contains('/'))
        })
        .map(|(point, size)| DataDisk {
            point: point.clone(),
            size,
            state: state(&system.root, point),
        })
        .collect();
    found.sort_by(|one, other| one.point.cmp(&other.point));
    found.dedup_by(|one, other| one.point == other.point);
    Ok(found)
}

/// What a chunkserver can do with the disk mounted there: it lists the folder and locks a file in it.
fn state(root: &Sysroot, point: &str) -> State {
    let path = root.path(point);
    let names =
        std::fs::read_dir(&path).and_then(|mut names| names.try_for_each(|name| name.map(drop)));
    let lock = std::fs::symlink_metadata(path.join(".lock")).map(drop);
    let is_missing = lock
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if names.is_err() || lock.is_err() && !is_missing {
        return State::Unreadable;
    }
    if mount::is_read_only(root, point) {
        State::ReadOnly
    } else {
        State::Good
    }
}

/// User and group id of the daemons' account.
pub fn account(root: &Sysroot) -> Result<(u32, u32)> {
    let passwd = root.text("/etc/passwd")?;
    let numbers = passwd.lines().find_map(|line| {
        let mut fields = line
            .strip_prefix(USER)?
            .strip_prefix(':')?
            .split(':')
            .skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });
    numbers.ok_or_else(|| {
        Class::Failed.error(format!(
            "/etc/passwd: found no account {USER}, wanted the one that MooseFS's packages make: install them anew"
        ))
    })
}

/// Does `path` belong to the account?
pub(super) fn is_owned(root: &Sysroot, path: &str, (user, group): (u32, u32)) -> bool {
    std::fs::metadata(root.path(path))
        .is_ok_and(|found| (found.uid(), found.gid()) == (user, group))
}

/// Checks that the metadata server's name leads to the role address. All daemons look it up in `/etc/hosts`
/// alone.
fn require_master(root: &Sysroot, vip: Ipv4Addr) -> Result<()> {
    hosts::require(root, MASTER, vip)
}
