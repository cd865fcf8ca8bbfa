//! Sets up the gateway VM: the Master imports it as guest 100 and configures it
//! (docs/gateway/add-the-gateway.md). The software inside it is [`cias_gateway`], and
//! [`crate::moves`] makes it follow the Master.

mod dhcp;
pub mod discard;
pub mod duties;
pub mod expiry;
mod import;
pub mod monitor;
pub mod probe;
pub(crate) mod restart;
pub mod rotation;
pub(crate) mod seed;
mod setup;
mod ssh;
#[cfg(test)]
pub mod tests;
pub mod vm;

use std::cell::RefCell;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::guests::local;
use cias_site::Site;
use cias_site::gateway::GatewayKind;
use cias_state::step::{Step, StepFinding};

use self::setup::{SetupStep, SetupTask};
use self::vm::GatewayVm;

pub use vm::{recorded_vm, require_free_id};

/// The Master's steps for the gateway VM, in order. Empty for a site without one.
pub fn steps(site: &Site) -> Vec<Box<dyn Step>> {
    let Some(vm) = GatewayVm::of(site) else {
        return Vec::new();
    };
    let is_appliance = vm.gateway.kind == GatewayKind::Appliance;
    let setup = |task| {
        BestEffort::boxed(SetupStep {
            vm: vm.clone(),
            task,
        })
    };

    let mut steps = vec![BestEffort::boxed(import::ImportGateway(vm.clone()))];
    if is_appliance {
        steps.push(BestEffort::boxed(import::WriteSeed(vm.clone())));
    }
    steps.push(BestEffort::boxed(monitor::AddMonitor(vm.clone())));
    steps.push(setup(SetupTask::Configure));
    steps.push(setup(SetupTask::CreateAdministrator));
    if is_appliance {
        steps.push(setup(SetupTask::ProbeServices));
    }
    steps.push(setup(SetupTask::Backup));
    steps
}

/// Wraps a step so that it may stay undone in this run, with a warning. That happens if the step
/// returns a warning, or if it fails on a node with other guests, which are started by a later
/// step.
struct BestEffort<S> {
    step: S,
    warnings: RefCell<Vec<String>>,
}

impl<S: Step + 'static> BestEffort<S> {
    fn boxed(step: S) -> Box<dyn Step> {
        Box::new(Self {
            step,
            warnings: RefCell::default(),
        })
    }
}

impl<S: Step> Step for BestEffort<S> {
    fn name(&self) -> &str {
        self.step.name()
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let warnings = self.warnings.borrow().clone();
        if warnings.is_empty() {
            self.step.check(system)
        } else {
            Ok(StepFinding::warnings(warnings))
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let has_other_guests = || {
            local::local_guests(&system.root)
                .is_ok_and(|all| all.iter().any(|guest| guest.id != GATEWAY_VM_ID))
        };
        let warnings = match self.step.apply(system) {
            Ok(warnings) => warnings,
            Err(error)
                if ErrorClass::of(&error) != ErrorClass::Interrupted && has_other_guests() =>
            {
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
