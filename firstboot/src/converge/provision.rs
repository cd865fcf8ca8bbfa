//! The stage *provision*: what a node with an identity gets once Proxmox VE is up.

use anyhow::Result;

use super::network::NetworkSettings;
use crate::cluster::address_conflict::Alone;
use crate::cluster::create::Found;
use crate::cluster::join::Join;
use crate::facts::{Hardware, minimum};
use crate::host::system::System;
use crate::notify::relay::Relay;
use crate::services::backup::step::Keep;
use crate::services::disks::DataDisks;
use crate::services::gateway;
use crate::services::guests::{Early, Guests};
use crate::services::inventory::step::Folders;
use crate::services::keepalived::step::Keepalived;
use crate::services::mismatch::{self, ComparePackages};
use crate::services::moosefs;
use crate::services::storage::step::Storages;
use crate::site::Site;
use crate::state::journal::{Role, State};
use crate::state::role::Office;
use crate::state::step::{Finding, Step};

/// The stage's steps for `site` on the node that `state` describes, in order. A server without an
/// identity has no cluster steps yet.
pub fn steps(site: &Site, state: &State, master_role: Office) -> Vec<Box<dyn Step>> {
    let mut steps: Vec<Box<dyn Step>> = vec![Box::new(Alone::new(site))];
    // Early, so that failures of later steps can be mailed.
    if let Some(relay) = Relay::new(site) {
        steps.push(Box::new(relay));
    }
    steps.push(Box::new(Minimum));
    steps.push(Box::new(DataDisks::new(site)));

    let Some(identity) = &state.place else {
        return steps;
    };
    let Some(role @ (Role::Founder | Role::Node)) = state.role else {
        return steps;
    };

    // Before MooseFS starts, so that its ports are never open to strangers.
    steps.push(Box::new(NetworkSettings::new(site)));
    // Before the cluster: once a node is in one, Proxmox VE creates the directories of the
    // cluster's storages, and without a mount they would be on the system disk.
    steps.push(Box::new(moosefs::steps::Point));
    steps.push(match role {
        Role::Founder => Box::new(Found::new(site, identity)),
        _ => Box::new(Join::new(site, identity, mismatch::protect_mount_point)),
    });
    // Starts guests on the node's own disks as soon as there is quorum, even if a later step fails.
    steps.push(Box::new(Early::new(site)));

    // The founder's packages are the cluster's by definition.
    if role == Role::Node {
        steps.push(Box::new(ComparePackages::new(identity)));
    }
    steps.push(Box::new(Keepalived::new(site, identity)));
    steps.extend(moosefs::steps::steps(site, identity, master_role));
    if master_role.is_master() {
        steps.push(Box::new(Storages::new(site)));
        steps.extend(gateway::steps(site));
    }

    steps.push(Box::new(Keep::new(site)));
    steps.push(Box::new(Folders::new(site, master_role)));
    steps.push(Box::new(Guests::new(site)));
    steps
}

/// Warns about what the server lacks to be a Master. That stops nothing: it can still be a node.
struct Minimum;

impl Step for Minimum {
    fn name(&self) -> &'static str {
        "judge the hardware"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let shortfalls = minimum::look(&system.root, &Hardware::read(&system.root))?;
        let warnings = shortfalls
            .into_iter()
            .map(|shortfall| format!("below the hardware minimum of a Master: {shortfall}"))
            .collect();
        Ok(Finding {
            todo: Vec::new(),
            warnings,
        })
    }

    fn apply(&self, _system: &System) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::testing::example_site;

    fn names(role: Option<Role>) -> Vec<String> {
        let site = example_site();
        let place = role.map(|_| site.founder_place(None));
        let state = State {
            place,
            role,
            ..State::default()
        };
        steps(&site, &state, Office::None)
            .iter()
            .map(|step| step.name().to_owned())
            .collect()
    }

    #[test]
    fn the_mount_point_is_closed_before_the_cluster_brings_the_storage_on_it_and_guests_come_last()
    {
        for role in [Role::Founder, Role::Node] {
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
            assert_eq!(early, Some(cluster + 1), "{names:?}");
        }
        let early = names(None);
        assert!(
            !early.iter().any(|name| name.contains("/mnt/mfs")),
            "{early:?}"
        );
    }
}
