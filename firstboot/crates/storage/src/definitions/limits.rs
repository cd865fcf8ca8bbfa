//! Who limits the archives on the storages for backups.
//!
//! A storage's limit prunes after every backup, also after a manual one. So CIAS lets its storages
//! keep everything, and gives the limit to its jobs. A job's limit overrides the storage's, so a job
//! gets none for a storage whose limit the administrator has chosen.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_cluster::{peers, remote};
use cias_host::system::System;
use cias_platform::backup_jobs::JobOptions;
use cias_platform::storage::{self, KEEP_ALL, Storage, StorageApi};
use cias_state::journal;
use serde::{Deserialize, Serialize};

use super::config::{StorageAction, is_same_value};
use crate::backup::schedule::BackupStorages;
use crate::migrations;

/// This node's defaults for backups.
pub(super) const VZDUMP_CONF: &str = "/etc/vzdump.conf";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LimitOwner {
    Administrator,
    /// The storage has a limit that nobody has chosen. It goes once the jobs have theirs.
    Inherited,
    Jobs,
    /// The storage has no limit, and a node has not told whether its `vzdump.conf` has one.
    Unknown,
}

/// How many archives of each guest a job keeps on the storage `id`, unless the site says otherwise.
fn default_count(id: &str) -> u32 {
    if id == BackupStorages::SHARED.gateway {
        5
    } else {
        2
    }
}

/// The limit that a node with this `vzdump_conf` applies to a storage that has none of its own.
pub(super) fn of_node(api: &StorageApi, vzdump_conf: &str) -> Option<String> {
    vzdump_conf.lines().rev().find_map(|line| {
        let value = line.strip_prefix(api.retention_property)?;
        Some(value.strip_prefix(':')?.trim().to_owned())
    })
}

/// What the other nodes say about the limit in their `vzdump.conf`.
pub(super) enum NodeLimits {
    NoneHasOne,
    SomeHaveOne,
    /// These nodes do not answer or cannot read the file, and the others have no limit.
    Unknown(Vec<String>),
}

pub(super) fn ask_other_nodes(system: &System) -> Result<NodeLimits> {
    let root = &system.root;
    let print = format!("test ! -e {VZDUMP_CONF} || cat {VZDUMP_CONF}");
    let mut silent = Vec::new();
    for peer in peers::all(root)? {
        if peer.name == journal::read_identity(root)?.name {
            continue;
        }
        let ask = remote::ssh_command(system, &peer)?.arg(&print);
        match system.runner.run(&ask) {
            Ok(answer) if of_node(storage::of(root), &answer.stdout).is_some() => {
                return Ok(NodeLimits::SomeHaveOne);
            }
            Ok(_) => {}
            Err(_) => silent.push(peer.name),
        }
    }
    Ok(if silent.is_empty() {
        NodeLimits::NoneHasOne
    } else {
        NodeLimits::Unknown(silent)
    })
}

/// What limits the archives, beside their storage.
pub(super) struct OtherLimits<'a> {
    pub vzdump_conf: &'a str,
    pub jobs: &'a [(String, JobOptions)],
}

impl OtherLimits<'_> {
    /// Whether there are jobs that write to the storage `id`, and all have our default limit.
    pub(super) fn are_default(&self, api: &StorageApi, id: &str) -> bool {
        let default = api.retention(default_count(id));
        let mut limits = job_limits(api, id, self.jobs).peekable();
        limits.peek().is_some() && limits.all(|limit| is_same_value(limit, &default))
    }
}

/// The limit of each of the `jobs` that writes to the storage `id`.
fn job_limits<'a>(
    api: &StorageApi,
    id: &'a str,
    jobs: &'a [(String, JobOptions)],
) -> impl Iterator<Item = Option<&'a String>> + use<'a> {
    let property = api.retention_property;
    jobs.iter()
        .filter(move |(_, job)| job.get("storage").is_some_and(|target| target == id))
        .map(move |(_, job)| job.get(property))
}

/// What is known about a storage's limit when CIAS first looks at it.
pub(super) struct LimitHistory<'a> {
    pub id: &'a str,
    /// The storage's limit, or else that of `vzdump.conf`.
    pub limit: Option<&'a String>,
    /// The `backup.retention` to which CIAS has raised it.
    pub raised_to: Option<&'a String>,
    /// The storage is not in the record yet.
    pub is_new: bool,
    /// Its jobs have our default limit. Only that shows the owner after an older Master has
    /// written the record without the owners.
    pub has_default_jobs: bool,
}

impl LimitHistory<'_> {
    pub(super) fn owner(&self, api: &StorageApi) -> LimitOwner {
        let released = migrations::released_limit(api, self.id);
        let keeps_all = is_same_value(self.limit, &api.retention(KEEP_ALL));
        if released.is_some() && keeps_all && (self.is_new || self.has_default_jobs) {
            return LimitOwner::Jobs;
        }

        let raised = self
            .raised_to
            .and_then(|rules| api.raised_retention(released.as_deref(), rules));
        let is_untouched = match raised.or(released) {
            Some(ours) => is_same_value(self.limit, &ours),
            None => self.limit.is_none() && api.prunes_by_default,
        };
        if is_untouched {
            LimitOwner::Inherited
        } else {
            LimitOwner::Administrator
        }
    }
}

/// The limit of our job that writes to the storage `id`, if the site has no `backup.retention`.
pub(super) fn job_limit(
    api: &StorageApi,
    id: &str,
    owners: &BTreeMap<String, LimitOwner>,
    found: &BTreeMap<String, Storage>,
) -> Option<u32> {
    let count = default_count(id);
    // The administrator may give the storage a limit at any later time.
    let limit = found
        .get(id)
        .and_then(|storage| storage.properties.get(api.retention_property));
    let is_ours = |count| is_same_value(limit, &api.retention(count));
    let has_other_limit = limit.is_some() && !is_ours(KEEP_ALL) && !is_ours(count);
    match owners.get(id)? {
        LimitOwner::Inherited => Some(count),
        LimitOwner::Jobs if !has_other_limit => Some(count),
        LimitOwner::Jobs | LimitOwner::Administrator | LimitOwner::Unknown => None,
    }
}

/// Takes the [inherited](LimitOwner::Inherited) limit off the storage `id`. If one of the `jobs` has
/// none of its own, it would fill the storage, so the limit is only raised then.
pub(super) fn lift(
    api: &StorageApi,
    id: &str,
    storage: &Storage,
    jobs: &[(String, JobOptions)],
) -> Option<StorageAction> {
    let property = api.retention_property;
    let limit = if job_limits(api, id, jobs).any(|limit| limit.is_none()) {
        let current = storage.property(property);
        api.raised_retention(current, &format!("keep-last={}", default_count(id)))?
    } else {
        api.retention(KEEP_ALL)
    };
    Some(StorageAction::Set(id.to_owned(), vec![(property, limit)]))
}
