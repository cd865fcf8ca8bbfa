//! The gateway as a machine: the Master imports it as the guest 100 and sets it up (docs/gateway-machine.md). What runs in
//! it is [`crate::gateway`], and how it follows the Master is `master::guests`.

mod dhcp;
pub mod duties;
mod import;
mod link;
mod machine;
pub mod rotation;
pub mod seed;
mod setup;
#[cfg(test)]
mod tests;

use std::cell::RefCell;

use anyhow::Result;

use super::guests::own;
use super::storage::schedule::GATEWAY;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::site::Site;
use crate::site::gateway::Kind;
use crate::state::step::{Finding, Step};
use machine::Machine;
use setup::{Part, Setup};

/// The Master's steps, in their order; none for a site without a gateway.
pub fn steps(site: &Site) -> Vec<Box<dyn Step>> {
    let Some(machine) = Machine::of(site) else {
        return Vec::new();
    };
    let is_appliance = machine.gateway.kind == Kind::Appliance;
    let setup = |part| {
        Yielding::boxed(Setup {
            machine: machine.clone(),
            part,
        })
    };
    let steps = [
        Some(Yielding::boxed(import::Import(machine.clone()))),
        is_appliance.then(|| Yielding::boxed(import::Sow(machine.clone()))),
        Some(setup(Part::HandOver)),
        Some(setup(Part::Administrator)),
        is_appliance.then(|| setup(Part::Look)),
        Some(setup(Part::Backup)),
    ];
    steps.into_iter().flatten().collect()
}

/// A step that may stay undone in this run, with a warning: if it returns one, or if it fails on a node with other
/// guests, whose start comes after it.
struct Yielding<S> {
    step: S,
    warnings: RefCell<Vec<String>>,
}

impl<S: Step + 'static> Yielding<S> {
    fn boxed(step: S) -> Box<dyn Step> {
        Box::new(Self {
            step,
            warnings: RefCell::default(),
        })
    }
}

impl<S: Step> Step for Yielding<S> {
    fn name(&self) -> &str {
        self.step.name()
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let warnings = self.warnings.borrow().clone();
        if warnings.is_empty() {
            self.step.check(system)
        } else {
            Ok(Finding {
                todo: Vec::new(),
                warnings,
            })
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let has_others =
            || own::all(&system.root).is_ok_and(|all| all.iter().any(|guest| guest.id != GATEWAY));
        self.warnings.replace(match self.step.apply(system) {
            Err(error) if Class::of(&error) != Class::Interrupted && has_others() => {
                vec![format!(
                    "could not {}: {error:#}; `cias run` tries again",
                    self.name()
                )]
            }
            other => other?,
        });
        Ok(Vec::new())
    }
}
