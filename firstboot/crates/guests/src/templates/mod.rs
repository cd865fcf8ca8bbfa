//! The Master makes each `[[template]]` once. That is a task and no step, because a download may
//! take hours or fail, and must hold nothing up.

mod import;
pub(crate) mod leftovers;
pub mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Error, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::json_file::{JsonFile, Lenient};
use cias_site::Site;
use cias_site::template::TemplateConfig;
use cias_state::backoff::Backoff;
use cias_status_page::promises::{Problem, PromiseState};

pub(crate) const TEMPLATE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// A second download seldom has another checksum, and costs its server as much as the first.
const DELAY_AFTER_WRONG_CHECKSUM: Duration = Duration::from_hours(24);

/// On the Master, one for each template that is not made yet.
pub const TEMPLATE_PROBLEMS: JsonFile<Vec<Problem>, Lenient> =
    JsonFile::local("/run/cias/template-problems.json", 0o600);

#[derive(Default)]
pub(crate) struct TemplateMaker {
    /// A changed entry is another key, so it is tried at once.
    unfinished: BTreeMap<TemplateConfig, Attempts>,
}

#[derive(Default)]
struct Attempts {
    last_error: Option<(PromiseState, String)>,
    backoff: Backoff,
    next_at: Duration,
}

impl TemplateMaker {
    pub(crate) fn run_as_master(&mut self, system: &System, site: &Site, me: &str) -> Result<()> {
        let root = &system.root;
        self.unfinished.retain(|it, _| site.template.contains(it));

        for entry in &site.template {
            if record::is_made(root, &entry.name)? {
                self.unfinished.remove(entry);
            } else if self.unfinished.entry(entry.clone()).or_default().next_at
                <= system.runner.now()
            {
                self.publish(root)?;
                match import::make(system, site, entry, me) {
                    Ok(()) => drop(self.unfinished.remove(entry)),
                    Err(error) => self.postpone(entry, &error, system.runner.now()),
                }
            }
        }
        self.publish(root)?;
        leftovers::remove(system)
    }

    /// A former Master may have begun an import.
    pub(crate) fn run_as_other_node(&mut self, system: &System) -> Result<()> {
        self.unfinished.clear();
        self.publish(&system.root)?;
        leftovers::remove(system)
    }

    fn postpone(&mut self, entry: &TemplateConfig, error: &Error, now: Duration) {
        let attempts = self.unfinished.entry(entry.clone()).or_default();
        let reason = format!("{error:#}");
        if ErrorClass::of(error) == ErrorClass::TryLater {
            attempts.last_error = Some((PromiseState::Pending, reason));
            return;
        }

        log::warn!("template {}: {reason}", entry.name);
        let delay = if reason.contains("checksum mismatch") {
            DELAY_AFTER_WRONG_CHECKSUM
        } else {
            // Each attempt may download the image again.
            attempts.backoff.next_delay(&reason) * 3
        };
        attempts.next_at = now + delay;
        attempts.last_error = Some((PromiseState::Warning, reason));
    }

    fn publish(&self, root: &Sysroot) -> Result<()> {
        let mut problems = Vec::new();
        for (TemplateConfig { name, .. }, attempts) in &self.unfinished {
            let first = (PromiseState::Pending, "the Master is at work".to_owned());
            let (state, reason) = attempts.last_error.clone().unwrap_or(first);
            let message = format!("the template {name} is not made yet: {reason}");
            problems.push(Problem::new(state, format!("template:{name}"), message));
        }
        TEMPLATE_PROBLEMS.write_if_changed(root, &problems)?;
        Ok(())
    }
}
