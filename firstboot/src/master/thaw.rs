//! `cias thaw`: a person lets this node's frozen guests run although no Master has confirmed that they are its own.

use std::io::BufRead;
use std::time::Duration;

use anyhow::{Context, Result};

use super::guard::view::{Report, THAW, View};
use super::steward::LOG;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::host::wait::await_soon;
use crate::host::{command, files};

/// How long the election daemon may take to thaw the guests.
const THAW_TIMEOUT: Duration = Duration::from_secs(10);

/// Thaws the guests, once this node's name was read from `answer`.
pub fn run(root: &Sysroot, mut answer: impl BufRead) -> Result<String> {
    root.needs_root("cias thaw")?;
    command::logged(root, "cias thaw", LOG, |system| {
        let view = view_if_safe(root)?;
        let name = &view.card.name;
        let frozen: Vec<u32> = view.guests.frozen.iter().copied().collect();
        if frozen.is_empty() {
            return Ok("no guest is frozen on this node".to_owned());
        }

        let reason = Report::last(root)
            .stays_frozen
            .unwrap_or_else(|| "the Master is being asked".to_owned());
        eprintln!(
            "The guests {frozen:?} are frozen: {reason}\n\
             If another node has started one of them, or does so later, it RUNS TWICE AND DESTROYS ITS DISKS.\n\
             Make sure that the other nodes are off, or that they have no Master and run none of these guests.\n\
             Type this node's name, {name}, to go on:"
        );
        let mut typed = String::new();
        answer.read_line(&mut typed).context("reading the answer")?;
        if !typed.trim().eq_ignore_ascii_case(name) {
            let found = typed.trim();
            return Err(Class::Refused.error(format!(
                "no guest is thawed: found the answer {found:?}, wanted {name}"
            )));
        }

        // The question may have been open for long.
        view_if_safe(root)?;
        system
            .log
            .note(&format!("guests: a person thaws {frozen:?}"));
        files::write(&root.path(THAW), "", 0o644)?;

        let are_thawed = || View::read(root).filter(|view| view.guests.frozen.is_empty());
        if await_soon(system.runner, THAW_TIMEOUT, are_thawed)?.is_none() {
            files::remove(&root.path(THAW))?;
            return Err(Class::TryLater
                .error("this node's guard has not thawed them: `cias status` tells why"));
        }
        Ok(format!(
            "the guests {frozen:?} run; when a Master is heard again, those that it has moved are ended here"
        ))
    })
}

/// The election daemon's view, unless that shows a frozen guest of this node on another one.
fn view_if_safe(root: &Sysroot) -> Result<View> {
    let view = View::read(root).ok_or_else(|| {
        Class::TryLater.error("this node's guard does not answer: `cias status` tells why")
    })?;

    for (card, pulse) in view.hosts().filter(|(card, _)| card.name != view.card.name) {
        if let Some(id) = pulse.guests.intersection(&view.guests.frozen).next() {
            let other = &card.name;
            return Err(Class::Refused.error(format!(
                "no guest is thawed: guest {id} also runs on {other}"
            )));
        }
    }
    Ok(view)
}
