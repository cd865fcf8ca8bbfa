//! The cures that lose no data.

use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::{FIX, Request, configuration};
use crate::cluster::create::pvecm;
use crate::cluster::members::{CONF, COPY};
use crate::cluster::{cman, credentials, daemons, database, peers, torn};
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::services::moosefs::daemon::Daemon;
use crate::site::installed;
use crate::state::journal;

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fix {
    Restart,
    StartCman,
    RestartOrFetchFrom(String),
    FetchFrom(String),
    ClusterConf,
    Credentials,
    Cron,
    Unlock(u32),
    Metalogger,
    WriteThrough(u32),
}

impl Fix {
    pub fn sentence(&self) -> String {
        match self {
            Self::Restart => "restart pmxcfs and cman".to_owned(),
            Self::StartCman => "start cman".to_owned(),
            Self::RestartOrFetchFrom(node) => {
                format!(
                    "restart pmxcfs and cman; if that fails, {}",
                    Self::FetchFrom(node.clone()).sentence()
                )
            }
            Self::FetchFrom(node) => {
                format!(
                    "keep the database below {}, and fetch that of {node}",
                    database::SAVED
                )
            }
            Self::ClusterConf => "put cluster.conf back from its other copy".to_owned(),
            Self::Credentials => "make and publish what is missing".to_owned(),
            Self::Cron => "make comments of the wrong lines, and end the last one".to_owned(),
            Self::Unlock(id) => format!("unlock guest {id}"),
            Self::Metalogger => "restart the metalogger".to_owned(),
            Self::WriteThrough(id) => {
                format!("set cache=writethrough on the MooseFS drives of VM {id}")
            }
        }
    }

    pub fn apply(&self, system: &System) -> Result<()> {
        let root = &system.root;
        match self {
            Self::Restart => {
                database::restart(system).context("if its database is damaged: `cias rebuild`")
            }
            Self::StartCman => {
                let _lock = database::turn(system)?;
                cman::start(system)
            }
            Self::RestartOrFetchFrom(node) => {
                database::restart(system).or_else(|_| fetch(system, node))
            }
            Self::FetchFrom(node) => fetch(system, node),
            Self::ClusterConf if torn::is_torn(root) => torn::undo(system),
            Self::ClusterConf if root.has(CONF) => {
                files::write(&root.path(COPY), files::encoded(&root.text(CONF)?), 0o640)
            }
            Self::ClusterConf => {
                files::write_shared(&root.path(CONF), files::encoded(&root.text(COPY)?))
            }
            Self::Credentials => {
                let certificate = configuration::certificate(&journal::place(root)?.name);
                if configuration::is_of_another_cluster(system, &certificate) {
                    files::rename(
                        &root.path(&certificate),
                        &root.path(&format!("{certificate}.before")),
                    )?;
                }
                credentials::complete(system)?;
                pvecm(system.runner, &["updatecerts"], |call| call).map(drop)
            }
            Self::Cron => {
                let text = configuration::sound_schedule(&root.text(configuration::SCHEDULE)?);
                files::write_shared(&root.path(configuration::SCHEDULE), files::encoded(&text))
            }
            Self::Unlock(id) => system
                .runner
                .run(&Command::new("qm").args(["unlock", &id.to_string()]))
                .map(drop),
            Self::WriteThrough(id) => super::drive_cache::set_writethrough(system, *id),
            Self::Metalogger => {
                anyhow::ensure!(
                    !root.has(&Daemon::Metalogger.held()),
                    "a takeover is under way"
                );
                Daemon::Metalogger.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;
                Daemon::Metalogger.has_it(system, "start", true)
            }
        }
    }
}

/// An empty database never wins against that of the others, whatever was written to the old one.
fn fetch(system: &System, node: &str) -> Result<()> {
    let root = &system.root;
    let membership = super::ask(system, &peers::find(root, node)?, &Request::Membership, FIX)?;
    database::renew(system, "doctor", Some(&membership))?;
    daemons::await_quorum(system, &installed::load(root)?.site.cluster_name)?;
    // They were started before the certificate was there.
    daemons::restart(system, &database::READERS)
}
