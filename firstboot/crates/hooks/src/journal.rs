//! Which hooks have run. Each node records its runs on its own disk, which needs no quorum, and
//! publishes them in `/etc/pve`. The record of a cluster's hook there outlives the node that ran it.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_site::hooks::HookScope;
use serde::{Deserialize, Serialize};

pub(crate) static HOOK_JOURNAL_FILE: JsonFile<HookJournal, Strict> =
    JsonFile::local("/var/lib/cias/hooks.json", 0o600);

static CLUSTER_RUNS_FILE: JsonFile<HookRuns, Strict> =
    JsonFile::shared(pmxcfs::cias::CLUSTER_HOOKS);

fn node_runs_file(node: &str) -> JsonFile<HookRuns, Strict> {
    JsonFile::shared_at(pmxcfs::cias::node_hooks(node))
}

/// The last run of each hook, by the hook's name.
pub(crate) type HookRuns = BTreeMap<String, HookRun>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookRun {
    pub(crate) node: String,
    /// 1 for the first run.
    pub(crate) attempt: u32,
    /// In Unix time.
    pub(crate) started_at: u64,
    /// If the run has no result by then, its node has died.
    pub(crate) deadline: u64,
    pub(crate) result: Option<HookResult>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HookResult {
    Done,
    /// With the reason.
    Failed(String),
    /// Nobody knows how far the script came.
    Interrupted,
}

impl HookRun {
    /// `None` while the script may still be running.
    pub(crate) fn result_at(&self, now: u64) -> Option<HookResult> {
        let overdue = (now > self.deadline).then_some(HookResult::Interrupted);
        self.result.clone().or(overdue)
    }

    /// Whether this is a later run than `published`, or adds its result.
    fn supersedes(&self, published: &Self) -> bool {
        let is_same_run = self.attempt == published.attempt && self.node == published.node;
        self.attempt > published.attempt || (is_same_run && self != published)
    }
}

/// The runs on this node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct HookJournal {
    pub(crate) node: HookRuns,
    cluster: HookRuns,
}

impl HookJournal {
    pub(crate) fn record(
        &mut self,
        root: &Sysroot,
        scope: HookScope,
        name: &str,
        run: &HookRun,
    ) -> Result<()> {
        let runs = match scope {
            HookScope::Node => &mut self.node,
            HookScope::Cluster => &mut self.cluster,
        };
        runs.insert(name.to_owned(), run.clone());
        HOOK_JOURNAL_FILE.write(root, self)
    }

    pub(crate) fn has_open_run(&self) -> bool {
        let mut runs = self.node.values().chain(self.cluster.values());
        runs.any(|run| run.result.is_none())
    }

    /// Marks the runs without a result as interrupted. The caller knows that none is under way.
    pub(crate) fn close_open_runs(&mut self, root: &Sysroot) -> Result<()> {
        if !self.has_open_run() {
            return Ok(());
        }
        for run in self.node.values_mut().chain(self.cluster.values_mut()) {
            run.result.get_or_insert(HookResult::Interrupted);
        }
        HOOK_JOURNAL_FILE.write(root, self)
    }

    pub(crate) fn is_published(&self, root: &Sysroot, me: &str) -> Result<bool> {
        Ok(self.are_node_runs_published(root, me) && !self.merge_into(&mut cluster_runs(root)?))
    }

    /// Tells the other nodes about the runs on this one, `me`.
    pub(crate) fn publish(&self, root: &Sysroot, me: &str) -> Result<()> {
        if !self.are_node_runs_published(root, me) {
            node_runs_file(me).write(root, &self.node)?;
        }
        if self.is_published(root, me)? {
            return Ok(());
        }
        edit_cluster_runs(root, |runs| {
            self.merge_into(runs);
            Ok(())
        })
    }

    /// An unreadable copy is simply written again.
    fn are_node_runs_published(&self, root: &Sysroot, me: &str) -> bool {
        node_runs(root, me).is_ok_and(|runs| runs.as_ref() == Some(&self.node))
    }

    /// Adds this node's news to the `published` runs of the cluster. Returns whether there were any.
    fn merge_into(&self, published: &mut HookRuns) -> bool {
        let mut has_news = false;
        for (name, run) in &self.cluster {
            if published
                .get(name)
                .is_none_or(|other| run.supersedes(other))
            {
                published.insert(name.clone(), run.clone());
                has_news = true;
            }
        }
        has_news
    }
}

/// Forgets the runs of the cluster's hooks, which must not count as done in another cluster.
pub fn forget_cluster_runs(root: &Sysroot) -> Result<()> {
    let mut journal = HOOK_JOURNAL_FILE.read_or_default(root)?;
    journal.cluster.clear();
    HOOK_JOURNAL_FILE.write(root, &journal)
}

/// What `node` has published; `None` until its setup is done.
pub(crate) fn node_runs(root: &Sysroot, node: &str) -> Result<Option<HookRuns>> {
    read_shared(root, &node_runs_file(node))
}

pub(crate) fn cluster_runs(root: &Sysroot) -> Result<HookRuns> {
    Ok(read_shared(root, &CLUSTER_RUNS_FILE)?.unwrap_or_default())
}

/// Changes the cluster's runs under a cluster-wide lock, so that two nodes cannot both begin one.
pub(crate) fn edit_cluster_runs(
    root: &Sysroot,
    edit: impl FnOnce(&mut HookRuns) -> Result<()>,
) -> Result<()> {
    pmxcfs::with_lock(root, "cias-hooks", || {
        let mut runs = cluster_runs(root)?;
        edit(&mut runs)?;
        CLUSTER_RUNS_FILE.write(root, &runs)
    })?;
    durability::sync_pmxcfs(root)
}

/// Without pmxcfs every file is missing, which must not read as "has never run".
fn read_shared(root: &Sysroot, file: &JsonFile<HookRuns, Strict>) -> Result<Option<HookRuns>> {
    pmxcfs::require_mounted(root)?;
    let value = file.read(root)?;
    pmxcfs::require_mounted(root)?;
    Ok(value)
}
