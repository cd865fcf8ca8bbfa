//! Sets up the gateway VM: the Master imports it as guest 100 and configures it
//! (docs/gateway-machine.md). The software inside it is [`cias_gateway`], and `master::guests`
//! makes it follow the Master.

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
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::guests::own;

use crate::host::outcome::Class;
use crate::host::system::System;
use crate::site::Site;
use crate::site::gateway::Kind;
use crate::state::step::{Finding, Step};
use machine::Machine;
use setup::{Part, Setup};

/// The Master's steps for the gateway VM, in order. Empty for a site without one.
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

    let mut steps = vec![Yielding::boxed(import::Import(machine.clone()))];
    if is_appliance {
        steps.push(Yielding::boxed(import::Sow(machine.clone())));
    }
    steps.push(setup(Part::HandOver));
    steps.push(setup(Part::Administrator));
    if is_appliance {
        steps.push(setup(Part::Look));
    }
    steps.push(setup(Part::Backup));
    steps
}

/// Wraps a step so that it may stay undone in this run, with a warning. That happens if the step
/// returns a warning, or if it fails on a node with other guests, which are started by a later
/// step.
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
        let has_other_guests = || {
            own::all(&system.root)
                .is_ok_and(|all| all.iter().any(|guest| guest.id != GATEWAY_VM_ID))
        };
        let warnings = match self.step.apply(system) {
            Ok(warnings) => warnings,
            Err(error) if Class::of(&error) != Class::Interrupted && has_other_guests() => {
                vec![format!(
                    "could not {}: {error:#}; `cias run` tries again",
                    self.name()
                )]
            }
            Err(error) => return Err(error),
        };

        // The check that follows reports the warnings.
        self.warnings.replace(warnings);
        Ok(Vec::new())
    }
}
