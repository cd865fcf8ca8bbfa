//! `cias thaw`: the administrator lets this node's frozen guests run, although no Master has
//! confirmed that they still belong to it.

use std::io::BufRead;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, FailoverReport, THAW_REQUEST};
use cias_guests::failover_context::MASTER_LOG;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::prompt::wrong_confirmation;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_platform::command;

/// How long the election daemon may take to thaw the guests.
const THAW_TIMEOUT: Duration = Duration::from_secs(10);

/// Thaws the guests. The administrator confirms by typing this node's name.
pub fn run(root: &Sysroot, input: impl BufRead) -> Result<String> {
    root.require_root("cias thaw")?;
    command::logged(root, "cias thaw", MASTER_LOG, |system| {
        let view = view_if_safe(root)?;
        let name = &view.status.name;
        let frozen: Vec<u32> = view.fencing.frozen.iter().copied().collect();
        if frozen.is_empty() {
            return Ok("no guest is frozen on this node".to_owned());
        }

        let reason = FailoverReport::read_last(root)
            .stays_frozen
            .unwrap_or_else(|| "the Master is being asked".to_owned());
        eprintln!(
            "The guests {frozen:?} are frozen: {reason}\n\
             If another node has started one of them, or does so later, it RUNS TWICE AND DESTROYS ITS DISKS.\n\
             Make sure that the other nodes are off, or that they have no Master and run none of these guests.\n\
             Type this node's name, {name}, to go on:"
        );
        if let Some(why) = wrong_confirmation(input, name, str::eq_ignore_ascii_case)? {
            return Err(ErrorClass::Refused.error(format!("no guest is thawed: {why}")));
        }

        // The prompt may have been open for a long time.
        view_if_safe(root)?;
        log::debug!("guests: the administrator thaws {frozen:?}");
        files::write(&root.path(THAW_REQUEST), "", 0o644)?;

        let are_thawed =
            || Ok(ElectorView::read_fresh(root).is_some_and(|view| view.fencing.frozen.is_empty()));
        if !Wait::fast(system.runner, THAW_TIMEOUT).until(are_thawed)? {
            files::remove(&root.path(THAW_REQUEST))?;
            return Err(ErrorClass::TryLater.error(
                "this node's election daemon has not thawed them: `cias status` shows why",
            ));
        }
        Ok(format!(
            "the guests {frozen:?} run; when a Master is heard again, those that it has moved are ended here"
        ))
    })
}

/// The election daemon's view. Fails if a guest that is frozen here also runs on another node.
fn view_if_safe(root: &Sysroot) -> Result<ElectorView> {
    let view = ElectorView::read_fresh(root).ok_or_else(|| {
        ErrorClass::TryLater
            .error("this node's election daemon does not answer: `cias status` shows why")
    })?;

    for (peer, heartbeat) in view.other_heartbeats() {
        if let Some(id) = heartbeat.guests.intersection(&view.fencing.frozen).next() {
            let other = &peer.name;
            return Err(ErrorClass::Refused.error(format!(
                "no guest is thawed: guest {id} also runs on {other}"
            )));
        }
    }
    Ok(view)
}
