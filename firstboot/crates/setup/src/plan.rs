//! `cias plan`: shows what `cias run` would do now, step by step. Changes nothing.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::text;
use cias_site::{Site, installed};
use cias_state::journal;
use cias_state::step::{Step, StepFinding};
use serde::Serialize;

use crate::adopt::rename;
use crate::node::{self, BootStage};
use crate::{identity, provision};

#[derive(Clone, Debug, Serialize)]
pub struct RunPlan {
    /// `founder`, `node` or `waiting`.
    pub role: &'static str,
    /// Host name with the domain; `None` while the server waits.
    pub fqdn: Option<String>,
    /// `None` while the server waits.
    pub address: Option<std::net::Ipv4Addr>,
    /// Why the server waits.
    pub reason: Option<String>,
    /// Which NICs are used, and why not the rest.
    #[serde(rename = "ports")]
    pub(crate) nic_summary: String,
    pub stages: Vec<PlannedStage>,
}

#[derive(Clone, Debug, Serialize)]
pub struct PlannedStage {
    /// `identity` or `provision`.
    pub name: &'static str,
    /// The stage was done before, and is skipped unless `--again` is given.
    pub settled: bool,
    pub steps: Vec<PlannedStep>,
}

#[derive(Clone, Debug, Serialize)]
pub struct PlannedStep {
    pub name: String,
    /// One sentence for each thing to do; none if it is done.
    pub todo: Vec<String>,
    /// Problems that stop nothing.
    pub warnings: Vec<String>,
}

/// Plans both stages. Needs root: the site file holds secrets.
pub fn plan(root: &Sysroot) -> Result<RunPlan> {
    let site = installed::load(root)?;
    let runner = cias_platform::programs::runner();
    plan_stages(&System::new(root.clone(), &runner), &site)
}

/// Plans what `cias setup` does with `site`: the steps that prepare the renaming, then both stages.
pub(crate) fn plan_with_setup(system: &System, site: &Site) -> Result<RunPlan> {
    let mut planned = plan_stages(system, site)?;
    let _muted = cias_host::logging::mute();
    let setup_stage = PlannedStage {
        name: rename::SETUP_STAGE,
        settled: false,
        steps: check_steps(&rename::steps(site), system)?,
    };
    planned.stages.insert(0, setup_stage);
    Ok(planned)
}

fn plan_stages(system: &System, site: &Site) -> Result<RunPlan> {
    let root = &system.root;
    let _muted = cias_host::logging::mute();

    let plan = node::plan_identity(site, system)?;
    let state = journal::read(root)?.unwrap_or_default();
    let settled = identity::hardware::is_identity_complete(&state);
    // The state once the identity is settled.
    let settled_state = journal::JournalState {
        role: Some(plan.role),
        identity: plan.identity.clone(),
        ..state
    };

    let mut stages = Vec::new();
    for stage in BootStage::ALL {
        let steps = match stage {
            BootStage::Identity => plan.steps(),
            BootStage::Provision => provision::steps_to_run(root, site, &settled_state)?,
        };
        stages.push(PlannedStage {
            name: stage.name(),
            settled: settled && stage == BootStage::Identity,
            steps: check_steps(&steps, system)?,
        });
    }

    Ok(RunPlan {
        role: plan.role.as_str(),
        fqdn: plan.identity.as_ref().map(|identity| identity.fqdn.clone()),
        address: plan.identity.as_ref().map(|identity| identity.address),
        reason: plan.waiting_reason,
        nic_summary: plan.nic_summary,
        stages,
    })
}

fn check_steps(steps: &[Box<dyn Step>], system: &System) -> Result<Vec<PlannedStep>> {
    steps
        .iter()
        .map(|step| {
            let StepFinding { todo, warnings } = step.check(system)?;
            Ok(PlannedStep {
                name: step.name().to_owned(),
                todo,
                warnings,
            })
        })
        .collect()
}

/// Formats the plan for people.
pub fn format_plan(plan: &RunPlan) -> String {
    let identity = match (&plan.fqdn, plan.address) {
        (Some(fqdn), Some(address)) => format!(": {fqdn}, {address}"),
        _ => String::new(),
    };
    let reason = plan
        .reason
        .as_ref()
        .map_or(String::new(), |reason| format!(": {reason}"));
    let mut lines = vec![format!("{}{identity}{reason}", plan.role)];

    for stage in &plan.stages {
        let settled = if stage.settled {
            " (settled: left alone without --again)"
        } else {
            ""
        };
        lines.push(format!("{}{settled}", stage.name));
        if stage.name == journal::IDENTITY_STAGE {
            lines.push(format!("  NICs: {}", plan.nic_summary));
        }
        for (index, step) in stage.steps.iter().enumerate() {
            let done = if step.todo.is_empty() {
                ": nothing to do"
            } else {
                ""
            };
            let number = index + 1;
            let count = stage.steps.len();
            lines.push(format!("  step {number} of {count}: {}{done}", step.name));
            for sentence in &step.todo {
                lines.push(format!("    - {sentence}"));
            }
            for warning in &step.warnings {
                lines.push(format!("    ! {warning}"));
            }
        }
    }
    lines.iter().map(|line| text::line(line) + "\n").collect()
}
