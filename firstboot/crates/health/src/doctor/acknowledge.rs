//! Accepts a warning, and takes that back.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_state::journal;
use cias_status_page::problem::{Problem, STALE_PROBLEM};
use cias_status_page::promises::PromiseState;

use crate::acknowledged;
use crate::examination::known_nodes;

/// `cias doctor --acknowledge`. Returns what was done.
pub fn acknowledge(root: &Sysroot, id: &str) -> Result<String> {
    root.require_root("cias doctor")?;
    let mut ids = acknowledged::read(root)?;
    if !ids.contains(id) {
        let mut problems = super::run(root, false, true)?.findings;
        // The page also shows what only this node's monitor tracks.
        let tracked = crate::read_fresh(root).unwrap_or_default();
        problems.extend(tracked.results.into_iter().flat_map(|it| it.problems));
        problems.extend(tracked.view);
        // Only a node's page knows whether its data are stale.
        let stale = Problem::new(PromiseState::Warning, STALE_PROBLEM, "");
        for node in known_nodes(root, &journal::read_identity(root)?) {
            problems.push(stale.clone().on(&node.name));
        }
        problems.retain(|it| it.state.needs_attention());

        let Some(problem) = problems.iter().find(|it| it.id == id) else {
            return Err(ErrorClass::BadInput.error(format!(
                "there is no warning {id:?}: `cias doctor` shows each with its id"
            )));
        };
        if !problem.state.can_be_acknowledged() {
            return Err(ErrorClass::Refused.error(format!(
                "{id} is a failure, and only a warning can be acknowledged"
            )));
        }
        // The examination has taken seconds.
        ids = acknowledged::read(root)?;
        ids.insert(id.to_owned());
        acknowledged::write(root, &ids)?;
    }
    Ok(format!(
        "{id} is acknowledged, until `cias doctor --unacknowledge {id}`"
    ))
}

/// `cias doctor --unacknowledge`. Returns what was done.
pub fn unacknowledge(root: &Sysroot, id: &str) -> Result<String> {
    root.require_root("cias doctor")?;
    let mut ids = acknowledged::read(root)?;
    let was_acknowledged = ids.remove(id);
    if !was_acknowledged {
        return Err(ErrorClass::BadInput.error(format!(
            "{id:?} is not among the acknowledged warnings, which are {ids:?}"
        )));
    }
    acknowledged::write(root, &ids)?;
    Ok(format!("{id} counts as a warning again"))
}
