//! The entries of `[[template]]` that are not made yet.

use anyhow::Result;
use cias_guests::templates::{TEMPLATE_OBSTACLES, TEMPLATE_RECORD, TemplateState};
use cias_host::system::System;
use cias_status_page::problem::Problem;

use super::{ProbedNode, pending, warning};

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for name in node.site.template.iter().map(|it| &it.name) {
        if TEMPLATE_RECORD.read_or_default(&system.root)?.get(name) == Some(&TemplateState::Made) {
            continue;
        }
        let id = format!("template:{name}");
        match TEMPLATE_OBSTACLES.read_or_default(&system.root).get(name) {
            Some(obstacle) => {
                let problem = if obstacle.is_failure {
                    warning
                } else {
                    pending
                };
                let message = format!("the template {name} is not made yet: {}", obstacle.reason);
                problems.push(problem(id, message));
            }
            None if node.is_master => {
                problems.push(pending(id, format!("the template {name} is being made")));
            }
            None => {}
        }
    }
    Ok(problems)
}
