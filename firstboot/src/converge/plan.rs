//! `cias plan`: shows what `cias run` would do now, step by step. Changes nothing.

use anyhow::Result;
use serde::Serialize;

use super::adopt::rename;
use super::node::{self, Stage};
use super::{identity, provision};
use crate::host::system::{Sysroot, System};
use crate::host::text::write_line;
use crate::site::{Site, installed};
use crate::state::journal;
use crate::state::role::Office;
use crate::state::step::{Finding, Step};

#[derive(Clone, Debug, Serialize)]
pub struct Planned {
    /// `founder`, `node` or `waiting`.
    pub role: &'static str,
    /// Host name with the domain; `None` while the server waits.
    pub fqdn: Option<String>,
    /// `None` while the server waits.
    pub address: Option<std::net::Ipv4Addr>,
    /// Why the server waits.
    pub reason: Option<String>,
    /// Which NICs are used, and why not the rest.
    pub ports: String,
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
pub fn plan(root: &Sysroot) -> Result<Planned> {
    plan_for(root, &installed::load(root)?)
}

/// Plans what `cias setup` does with `site`: the steps that prepare the renaming, then both stages.
pub fn with_setup(root: &Sysroot, site: &Site) -> Result<Planned> {
    let mut planned = plan_for(root, site)?;
    let _muted = cias_host::logging::mute();
    let host = cias_platform::programs::runner();
    let system = System::new(root.clone(), &host);
    let steps = look(&rename::steps(site), &system)?;
    planned.stages.insert(
        0,
        PlannedStage {
            name: rename::STAGE,
            settled: false,
            steps,
        },
    );
    Ok(planned)
}

fn plan_for(root: &Sysroot, site: &Site) -> Result<Planned> {
    let _muted = cias_host::logging::mute();
    let host = cias_platform::programs::runner();
    let system = System::new(root.clone(), &host);

    let plan = node::plan_identity(site, &system)?;
    let state = journal::read(root)?.unwrap_or_default();
    let settled = identity::server::is_left_alone(&state);
    // The state once the identity is settled.
    let settled_state = journal::State {
        role: Some(plan.role),
        place: plan.place.clone(),
        ..state
    };

    let stages = Stage::ALL
        .into_iter()
        .map(|stage| {
            let steps = match stage {
                Stage::Identity => plan.steps(),
                Stage::Provision => {
                    provision::steps(site, &settled_state, Office::of(root, settled_state.role))
                }
            };
            let settled = settled && stage == Stage::Identity;
            Ok(PlannedStage {
                name: stage.name(),
                settled,
                steps: look(&steps, &system)?,
            })
        })
        .collect::<Result<_>>()?;

    Ok(Planned {
        role: plan.role.word(),
        fqdn: plan.place.as_ref().map(|identity| identity.fqdn.clone()),
        address: plan.place.as_ref().map(|identity| identity.address),
        reason: plan.reason,
        ports: plan.ports,
        stages,
    })
}

fn look(steps: &[Box<dyn Step>], system: &System) -> Result<Vec<PlannedStep>> {
    steps
        .iter()
        .map(|step| {
            let Finding { todo, warnings } = step.check(system)?;
            Ok(PlannedStep {
                name: step.name().to_owned(),
                todo,
                warnings,
            })
        })
        .collect()
}

/// Formats the plan for people.
pub fn show(plan: &Planned) -> String {
    let mut text = String::new();
    let who = plan.fqdn.as_ref().zip(plan.address);
    let who = who.map_or(String::new(), |(fqdn, address)| {
        format!(": {fqdn}, {address}")
    });
    let reason = plan
        .reason
        .as_ref()
        .map_or(String::new(), |reason| format!(": {reason}"));
    append(&mut text, format_args!("{}{who}{reason}", plan.role));

    for stage in &plan.stages {
        let settled = if stage.settled {
            " (settled: left alone without --again)"
        } else {
            ""
        };
        append(&mut text, format_args!("{}{settled}", stage.name));
        if stage.name == journal::IDENTITY {
            append(&mut text, format_args!("  network ports: {}", plan.ports));
        }
        for (index, step) in stage.steps.iter().enumerate() {
            let done = if step.todo.is_empty() {
                ": nothing to do"
            } else {
                ""
            };
            let number = index + 1;
            let count = stage.steps.len();
            append(
                &mut text,
                format_args!("  step {number} of {count}: {}{done}", step.name),
            );
            for sentence in &step.todo {
                append(&mut text, format_args!("    - {sentence}"));
            }
            for warning in &step.warnings {
                append(&mut text, format_args!("    ! {warning}"));
            }
        }
    }
    text
}

fn append(text: &mut String, line: std::fmt::Arguments) {
    // Writing to a string cannot fail.
    let _ = write_line(text, line);
}
