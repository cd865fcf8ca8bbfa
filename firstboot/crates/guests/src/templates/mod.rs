//! The Master makes each `[[template]]` once. That is a task and no step, because a download may
//! take hours or fail, and must hold nothing up.

mod import;
mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_site::Site;
use cias_site::template::{DOWNLOAD_PREFIX, IMAGES_ON_NODE, TemplateConfig};
use cias_state::backoff::Backoff;
use serde::{Deserialize, Serialize};

pub use self::record::{TEMPLATE_RECORD, TemplateState};

pub(crate) const TEMPLATE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A second download seldom has another checksum, and costs its server as much as the first.
const DELAY_AFTER_WRONG_CHECKSUM: Duration = Duration::from_hours(24);

/// What keeps this node from finishing a template, by the template's name.
pub const TEMPLATE_OBSTACLES: JsonFile<BTreeMap<String, TemplateObstacle>, Lenient> =
    JsonFile::local("/run/cias/template-obstacles.json", 0o600);

#[derive(Serialize, Deserialize)]
pub struct TemplateObstacle {
    pub reason: String,
    /// Otherwise the node only waits.
    pub is_failure: bool,
}

#[derive(Default)]
pub(crate) struct TemplateMaker {
    /// The site's entries in the last round, and whether this node was the Master.
    last_inputs: (Vec<TemplateConfig>, bool),
    /// For each template that has failed, its delays and the time of its next attempt.
    retries: BTreeMap<String, (Backoff, Duration)>,
}

impl TemplateMaker {
    /// Runs on every node, because a former Master may have begun an import.
    pub(crate) fn run(
        &mut self,
        system: &System,
        site: &Site,
        me: &str,
        is_master: bool,
    ) -> Result<()> {
        let root = &system.root;
        let inputs = (site.template.clone(), is_master);
        if inputs != self.last_inputs {
            self.retries.clear();
            self.last_inputs = inputs;
        }

        // An import may outlive its entry.
        let mut names = BTreeSet::from_iter(TEMPLATE_RECORD.read_or_default(root)?.into_keys());
        names.extend(site.template.iter().map(|it| it.name.clone()));
        let mut obstacles = TEMPLATE_OBSTACLES.read_or_default(root);
        obstacles.retain(|name, _| names.contains(name));

        for name in names {
            if self
                .retries
                .get(&name)
                .is_some_and(|(_, due)| system.runner.now() < *due)
            {
                continue;
            }
            let entry = site.template.iter().find(|it| is_master && it.name == name);
            let result = record::settle(system, &name, me, is_master)
                .and_then(|()| entry.map_or(Ok(()), |it| import::make(system, site, it, me)));
            match result {
                Ok(()) => obstacles.remove(&name),
                Err(error) => obstacles.insert(name.clone(), self.postpone(system, name, &error)),
            };
        }
        TEMPLATE_OBSTACLES.write_if_changed(root, &obstacles)?;

        // This includes the part of a download that a power cut has left.
        for name in root.list_dir(IMAGES_ON_NODE) {
            if name.starts_with(DOWNLOAD_PREFIX) {
                files::remove(&root.path(IMAGES_ON_NODE).join(name))?;
            }
        }
        Ok(())
    }

    fn postpone(
        &mut self,
        system: &System,
        name: String,
        error: &anyhow::Error,
    ) -> TemplateObstacle {
        let reason = format!("{error:#}");
        let is_failure = ErrorClass::of(error) != ErrorClass::TryLater;
        if is_failure {
            log::warn!("template {name}: {reason}");
            let (backoff, due) = self.retries.entry(name).or_default();
            let delay = if reason.contains("checksum mismatch") {
                DELAY_AFTER_WRONG_CHECKSUM
            } else {
                // Each attempt may download the image again.
                backoff.next_delay(&reason) * 3
            };
            *due = system.runner.now() + delay;
        }
        TemplateObstacle { reason, is_failure }
    }
}
