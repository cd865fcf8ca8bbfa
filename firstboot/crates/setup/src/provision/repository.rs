//! The step *choose the package repository*, on every node of a site with `proxmox.repository`.

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_platform::repositories::AptSources;
use cias_site::Site;
use cias_state::step::{Step, StepFinding};

/// The value that was last applied. Until the site has another, the sources are the administrator's.
const APPLIED_REPOSITORY: &str = "/var/lib/cias/repository";

pub(crate) struct RepositoryStep {
    channel: String,
}

impl RepositoryStep {
    pub(crate) fn new(site: &Site) -> Option<Self> {
        let channel = site.proxmox.repository.clone()?;
        Some(Self { channel })
    }
}

impl Step for RepositoryStep {
    fn name(&self) -> &'static str {
        "choose the package repository"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let channel = &self.channel;
        if files::read_editable(&root.path(APPLIED_REPOSITORY))?.as_ref() == Some(channel) {
            return Ok(StepFinding::done());
        }

        if let Some(file) = AptSources::read(root)?.unusual_file() {
            let warning = format!(
                "proxmox.repository is not applied, because {file} names a repository of Proxmox \
                 in a form that CIAS does not edit: remove that entry, and run `cias run`"
            );
            return Ok(StepFinding::warnings([warning]));
        }
        Ok(StepFinding::todo(format!(
            "have apt use Proxmox's {channel} repository"
        )))
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        for (path, text) in AptSources::read(root)?.switched_to(&self.channel) {
            let bytes = files::encode_lossless(&text);
            if root.try_exists(&path)? {
                files::rewrite(&root.path(&path), bytes)?;
            } else {
                files::write(&root.path(&path), bytes, 0o644)?;
            }
        }
        files::write(&root.path(APPLIED_REPOSITORY), &self.channel, 0o644)?;
        Ok(Vec::new())
    }
}
