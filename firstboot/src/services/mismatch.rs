//! The step that follows up on a package mismatch ([`crate::cluster::mismatch`]). It warns about
//! it, shows it to the other nodes, and lifts the restrictions once the packages match the
//! Master's.

use anyhow::{Context, Result};
use cias_platform::{init, pmxcfs};

use super::moosefs::dialect;
use super::moosefs::steps::Point;
use crate::cluster::mismatch::{self, Mismatch};
use crate::cluster::{members, nodes};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::site::NodeAddress;
use crate::state::step::{Finding, Step};

/// The step. It asks the Master only while a mismatch is recorded.
pub struct ComparePackages {
    node_name: String,
}

enum Action {
    /// Replace the record on this node's disk.
    Record(Option<Mismatch>),
    /// Replace its copy in `/etc/pve`.
    Publish(Option<Mismatch>),
    /// Disable an init script of a `MooseFS` package.
    Disable(&'static str),
}

impl Action {
    fn sentence(&self) -> String {
        match self {
            Self::Record(Some(_)) => {
                "record how this node's packages differ from the cluster's".to_owned()
            }
            Self::Record(None) => {
                "lift this node's restrictions: its packages match now".to_owned()
            }
            Self::Publish(Some(_)) => {
                "tell the other nodes that this node's packages differ".to_owned()
            }
            Self::Publish(None) => {
                "tell the other nodes that this node's packages match".to_owned()
            }
            Self::Disable(script) => format!("keep {script} from starting at boot"),
        }
    }
}

impl ComparePackages {
    pub fn new(identity: &NodeAddress) -> Self {
        Self {
            node_name: identity.name.clone(),
        }
    }

    /// The actions to take, and the warnings.
    fn plan(&self, system: &System) -> Result<(Vec<Action>, Vec<String>)> {
        let root = &system.root;
        let mut actions = Vec::new();
        let mut warnings = Vec::from_iter(mismatch::explanation(root));

        let mut current = mismatch::read(root);
        if mismatch::excludes_failover(root) {
            match ask_master(system, current.as_ref()) {
                Ok(found) if found.is_some() && found == current => {}
                Ok(found) => {
                    actions.push(Action::Record(found.clone()));
                    current = found;
                }
                Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
                Err(error) => warnings.push(format!(
                    "the packages could not be compared again: {error:#}"
                )),
            }
        }

        if mismatch::published(root, &self.node_name) != current {
            actions.push(Action::Publish(current));
        }

        // The step that configures `MooseFS` would disable these scripts, but does nothing on this
        // node.
        if mismatch::excludes_storage(root) {
            let scripts = dialect::ALL
                .iter()
                .flat_map(|dialect| dialect.scripts())
                .copied();
            actions.extend(
                scripts
                    .filter(|script| init::starts(root, script))
                    .map(Action::Disable),
            );
        }
        Ok((actions, warnings))
    }

    fn carry_out(&self, system: &System, action: &Action) -> Result<()> {
        let root = &system.root;
        match action {
            Action::Record(found) => mismatch::record(root, found.as_ref()),
            Action::Publish(found) => {
                members::needs_mounted(root)?;
                let path = root.path(&mismatch::published_file(&self.node_name));
                match found {
                    Some(found) => pmxcfs::write_shared(&path, serde_json::to_vec(found)?),
                    None => files::remove(&path),
                }
            }
            Action::Disable(script) => init::disable(system.runner, script),
        }
    }
}

/// Compares the packages with those of the current Master, or else of the Master that was asked
/// last.
fn ask_master(system: &System, recorded: Option<&Mismatch>) -> Result<Option<Mismatch>> {
    let rows = nodes::read(&system.root)?;
    let online = || rows.iter().filter(|row| row.online);

    let current = online().find(|row| row.role == nodes::role(true));
    let asked_last =
        || online().find(|row| recorded.is_some_and(|recorded| recorded.master == row.name));
    let master = current.or_else(asked_last).context("no Master is online")?;
    mismatch::compare_with(system, &master.name, master.address)
}

impl Step for ComparePackages {
    fn name(&self) -> &'static str {
        "compare the packages with the Master's"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let (actions, warnings) = self.plan(system)?;
        Ok(Finding {
            todo: actions.iter().map(Action::sentence).collect(),
            warnings,
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let (actions, _) = self.plan(system)?;
        for action in &actions {
            self.carry_out(system, action)
                .with_context(|| action.sentence())?;
        }
        Ok(Vec::new())
    }
}

/// Makes `/mnt/mfs` immutable if the comparison has shown that the cluster has `MooseFS` and this
/// node has none. This must precede the join, after which Proxmox VE would create the storages'
/// directories on the system disk.
pub fn protect_mount_point(system: &System) -> Result<()> {
    if !Point.check(system)?.todo.is_empty() {
        Point.apply(system)?;
    }
    Ok(())
}
