//! The stage *provision*: what a node with an identity gets once Proxmox VE is up.

pub mod declared;
pub(crate) mod ntp;
pub mod package_mismatch;
pub(crate) mod proxmox_settings;
pub(crate) mod repository;

use anyhow::Result;
use cias_cluster::address_conflict::AddressConflictStep;
use cias_cluster::bond::describe_mtu_mismatch;
use cias_cluster::create::CreateClusterStep;
use cias_cluster::join::JoinClusterStep;
use cias_guests::gateway;
use cias_guests::local::autostart::{StartLocalGuests, StartRemainingGuests};
use cias_host::system::{Sysroot, System};
use cias_machine::facts::{Hardware, minimum};
use cias_master::keepalived::step::ConfigureKeepalived;
use cias_master::management_files::step::MaintainInventory;
use cias_notify::relay::MailRelayStep;
use cias_platform::release;
use cias_site::Site;
use cias_state::journal::{JournalState, NodeRole};
use cias_state::node::Node;
use cias_state::role::MasterRole;
use cias_state::step::{Step, StepFinding};
use cias_storage::backup::step::KeepGatewayArchive;
use cias_storage::definitions::step::DefineStorages;
use cias_storage::disks::DataDisks;
use cias_storage::disks::barriers::WriteBarriersStep;
use cias_storage::moosefs;
use cias_storage::zfs_root::ZfsRootStep;

use self::ntp::TimeServersStep;
use self::package_mismatch::ComparePackages;
use self::repository::RepositoryStep;
use crate::network::NetworkSettingsStep;
use crate::rejoin::RestoreSettingsStep;
use crate::site_file::{self, DeferredDataDisks, TakeSiteFile};

/// The stage's steps for `site` on the node that `state` describes, in order. A server without an
/// identity has no cluster steps yet.
pub fn steps(
    root: &Sysroot,
    site: &Site,
    state: &JournalState,
    master_role: MasterRole,
) -> Vec<Box<dyn Step>> {
    ordered_steps(root, site, state, master_role, false)
}

/// The [`steps`] in the order in which the node at `root` runs them now.
pub(crate) fn steps_to_run(
    root: &Sysroot,
    site: &Site,
    state: &JournalState,
) -> Result<Vec<Box<dyn Step>>> {
    let defers_disks = site_file::defers_disks(root, state, &DataDisks::new(site))?;
    let master_role = MasterRole::of(root, state.role);
    let mut steps = ordered_steps(root, site, state, master_role, defers_disks);
    // First, so that no other step's failure keeps the marker from a new system disk.
    if let Some(zfs_root) = ZfsRootStep::new(root) {
        steps.insert(0, Box::new(zfs_root));
    }
    Ok(steps)
}

/// A node that `defers_disks` takes the cluster's site file before it touches a data disk.
fn ordered_steps(
    root: &Sysroot,
    site: &Site,
    state: &JournalState,
    master_role: MasterRole,
    defers_disks: bool,
) -> Vec<Box<dyn Step>> {
    let mut steps: Vec<Box<dyn Step>> = vec![Box::new(AddressConflictStep::new(site))];
    // Early, so that failures of later steps can be mailed.
    if let Some(relay) = MailRelayStep::new(site) {
        steps.push(Box::new(relay));
    }
    steps.push(Box::new(HardwareCheckStep {
        accepts_small_server: site.role.allow_small_master || site.role.priority.is_some(),
    }));
    if !defers_disks {
        steps.push(Box::new(DataDisks::new(site)));
    }
    // Before anything is stored on a new data disk.
    steps.push(Box::new(WriteBarriersStep::default()));

    let Some(identity) = &state.identity else {
        return steps;
    };
    let Some(role @ (NodeRole::Founder | NodeRole::Node)) = state.role else {
        return steps;
    };

    let node = &Node::new(root, site.clone(), identity.clone());

    // Before MooseFS starts, so that its ports are never open to strangers.
    steps.push(Box::new(NetworkSettingsStep::new(site)));
    if let Some(wanted) = site.network.mtu {
        steps.push(Box::new(MtuCheckStep { wanted }));
    }
    // Before the cluster, whose keys and certificates carry the time at which they were made.
    if let Some(time_servers) = TimeServersStep::new(site) {
        steps.push(Box::new(time_servers));
    }
    // Before the cluster: once a node is in one, Proxmox VE creates the directories of the
    // cluster's storages, and without a mount they would be on the system disk.
    steps.push(Box::new(moosefs::steps::ProtectMountPoint));
    steps.push(match role {
        NodeRole::Founder => Box::new(CreateClusterStep::new(node)),
        _ => Box::new(JoinClusterStep::new(
            node,
            package_mismatch::protect_mount_point,
        )),
    });
    steps.push(Box::new(TakeSiteFile::new(identity)));
    if defers_disks {
        steps.push(Box::new(DeferredDataDisks::new(DataDisks::new(site))));
    }
    // Starts guests on the node's own disks as soon as there is quorum, even if a later step fails.
    steps.push(Box::new(StartLocalGuests::new(site)));

    if role == NodeRole::Node {
        // A removed server never creates a cluster.
        steps.push(Box::new(RestoreSettingsStep::new(identity)));
        // The founder's packages are the cluster's by definition.
        steps.push(Box::new(ComparePackages::new(identity)));
    }
    steps.push(Box::new(ConfigureKeepalived::new(node)));
    steps.extend(moosefs::steps::steps(node, master_role));
    // Before the first download.
    steps.extend(proxmox_settings::steps(node, state));
    if master_role.is_master() {
        // First, because a backup job may name one of these storages.
        steps.extend(declared::steps(site, state));
        steps.push(Box::new(DefineStorages::new(site)));
        steps.extend(gateway::steps(site));
    }

    if let Some(repository) = RepositoryStep::new(site) {
        steps.push(Box::new(repository));
    }
    steps.push(Box::new(KeepGatewayArchive::new(site)));
    steps.push(Box::new(MaintainInventory::new(site, master_role)));
    steps.push(Box::new(StartRemainingGuests::new(site)));
    steps
}

/// Warns about what the server lacks to be a Master, and about an unknown Proxmox VE. That stops
/// nothing: it can still be a node.
struct HardwareCheckStep {
    /// The site has waived the minimum, so falling short of it is no fault.
    accepts_small_server: bool,
}

impl Step for HardwareCheckStep {
    fn name(&self) -> &'static str {
        // Journals of earlier releases hold this name.
        "judge the hardware"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let hardware = Hardware::read(&system.root);
        let shortfalls = if self.accepts_small_server {
            Vec::new()
        } else {
            minimum::check_server(&system.root, &hardware)?
        };
        let unknown_release = hardware
            .pve_version
            .and_then(|version| release::describe_unknown(&system.root, &version));
        let warnings: Vec<String> = shortfalls
            .into_iter()
            .map(|shortfall| format!("below the hardware minimum of a Master: {shortfall}"))
            .chain(unknown_release)
            .collect();
        Ok(StepFinding::warnings(warnings))
    }

    fn apply(&self, _system: &System) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// Warns if the bond does not have the site's MTU. The node works all the same, because TCP agrees
/// on the smaller size and the cluster's other frames are never longer than 1500 bytes.
struct MtuCheckStep {
    wanted: u16,
}

impl Step for MtuCheckStep {
    fn name(&self) -> &'static str {
        "check the MTU"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        Ok(StepFinding::warnings(describe_mtu_mismatch(
            &system.root,
            self.wanted,
        )))
    }

    fn apply(&self, _system: &System) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_site;

    use super::*;

    fn names(role: Option<NodeRole>) -> Vec<String> {
        let site = example_site();
        let identity = role.map(|_| site.founder_identity(None));
        let state = JournalState {
            identity,
            role,
            ..JournalState::default()
        };
        let root = Sysroot::new("/dev/null");
        steps(&root, &site, &state, MasterRole::NotMaster)
            .iter()
            .map(|step| step.name().to_owned())
            .collect()
    }

    #[test]
    fn the_mount_point_is_closed_before_the_cluster_brings_the_storage_on_it_and_guests_come_last()
    {
        for role in [NodeRole::Founder, NodeRole::Node] {
            let names = names(Some(role));
            let at = |word: &str| names.iter().position(|name| name.contains(word));
            let point = at("close /mnt/mfs").unwrap_or_else(|| panic!("{names:?}"));
            let cluster = at("the cluster").unwrap_or_else(|| panic!("{names:?}"));
            assert!(
                point < cluster && at("mount MooseFS") > Some(cluster),
                "{names:?}"
            );
            assert_eq!(
                at("start the guests"),
                Some(names.len() - 1),
                "they may take long: {names:?}"
            );
            let early = at("guests that need no MooseFS");
            assert_eq!(at("site file"), Some(cluster + 1), "{names:?}");
            assert_eq!(early, Some(cluster + 2), "{names:?}");
        }
        let early = names(None);
        assert!(
            !early.iter().any(|name| name.contains("/mnt/mfs")),
            "{early:?}"
        );
    }
}
