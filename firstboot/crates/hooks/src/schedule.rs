//! Decides which hook is due, and says how far each one is. Pure.

use cias_site::hooks::{Hook, HookScope};
use serde::Serialize;

use super::journal::{HookResult, HookRun, HookRuns};

/// How far the whole cluster is with its hooks.
pub(crate) struct HookProgress<'a> {
    pub(crate) hooks: &'a [Hook],
    pub(crate) cluster_runs: HookRuns,
    pub(crate) nodes: Vec<NodeProgress>,
    /// In Unix time.
    pub(crate) now: u64,
}

pub(crate) struct NodeProgress {
    pub(crate) name: String,
    pub(crate) is_online: bool,
    /// `None` until the node's setup is done.
    pub(crate) runs: Option<HookRuns>,
}

/// The state of a hook on one node, or in the cluster.
#[derive(Debug, Serialize)]
pub struct HookStatus {
    pub hook: String,
    pub once_per: HookScope,
    /// `None` for a cluster's hook that has not begun.
    pub node: Option<String>,
    pub state: HookState,
    /// What the hook waits for, or why it has failed.
    pub(crate) reason: Option<String>,
    attempts: u32,
    /// In Unix time.
    started_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HookState {
    Waiting,
    Running,
    Done,
    Failed,
    Interrupted,
}

impl HookStatus {
    /// Such as "hook pool on pve1 has failed: exit code 3".
    pub fn describe(&self) -> String {
        let place = self.node.as_deref().unwrap_or("the Master");
        let state = match self.state {
            HookState::Waiting => "is waiting",
            HookState::Running => "is running",
            HookState::Done => "is done",
            HookState::Failed => "has failed",
            HookState::Interrupted => "was interrupted",
        };
        let sentence = format!("hook {} on {place} {state}", self.hook);
        match &self.reason {
            Some(reason) => format!("{sentence}: {reason}"),
            None => sentence,
        }
    }
}

impl<'a> HookProgress<'a> {
    /// The first hook that the node `me` should begin now.
    pub(crate) fn next_due(&self, me: &str, is_master: bool) -> Option<&'a Hook> {
        let node = Some(self.nodes.iter().find(|node| node.name == me)?);
        self.hooks.iter().find(|hook| {
            (is_master || hook.once_per == HookScope::Node)
                && self.last_run(hook, node).is_none()
                && self.obstacle(hook, node).is_none()
        })
    }

    pub(crate) fn statuses(&self) -> Vec<HookStatus> {
        let mut all = Vec::new();
        for hook in self.hooks {
            match hook.once_per {
                HookScope::Cluster => all.push(self.status(hook, None)),
                HookScope::Node => {
                    all.extend(self.nodes.iter().map(|node| self.status(hook, Some(node))));
                }
            }
        }
        all
    }

    fn status(&self, hook: &Hook, node: Option<&NodeProgress>) -> HookStatus {
        let run = self.last_run(hook, node);
        let (state, reason) = match run.map(|run| run.result_at(self.now)) {
            None => (HookState::Waiting, self.obstacle(hook, node)),
            Some(None) => (HookState::Running, None),
            Some(Some(HookResult::Done)) => (HookState::Done, None),
            Some(Some(HookResult::Failed(reason))) => (HookState::Failed, Some(reason)),
            Some(Some(HookResult::Interrupted)) => (HookState::Interrupted, None),
        };
        let node_name = node.map(|node| &node.name).or(run.map(|run| &run.node));
        HookStatus {
            hook: hook.name.clone(),
            once_per: hook.once_per,
            node: node_name.cloned(),
            state,
            reason,
            attempts: run.map_or(0, |run| run.attempt),
            started_at: run.map(|run| run.started_at),
        }
    }

    fn last_run<'s>(&'s self, hook: &Hook, node: Option<&'s NodeProgress>) -> Option<&'s HookRun> {
        match hook.once_per {
            HookScope::Cluster => self.cluster_runs.get(&hook.name),
            HookScope::Node => node?.runs.as_ref()?.get(&hook.name),
        }
    }

    /// Why `hook` cannot begin on `node`; without a node, why it can begin nowhere.
    fn obstacle(&self, hook: &Hook, node: Option<&NodeProgress>) -> Option<String> {
        if let Some(reason) = node.and_then(|node| self.why_not_ready(hook, node)) {
            return Some(reason);
        }
        let is_ready = |node: &&NodeProgress| self.why_not_ready(hook, node).is_none();
        let ready = self.nodes.iter().filter(is_ready).count();
        (ready < hook.nodes).then(|| format!("{ready} of {} nodes are ready for it", hook.nodes))
    }

    /// An earlier hook only has to end: its failure holds nothing up.
    fn why_not_ready(&self, hook: &Hook, node: &NodeProgress) -> Option<String> {
        if !node.is_online {
            return Some("the node is offline".to_owned());
        }
        if node.runs.is_none() {
            return Some("the node's setup is not done".to_owned());
        }

        let mut earlier = self
            .hooks
            .iter()
            .take_while(|other| other.name != hook.name);
        let unfinished = earlier.find(|other| {
            self.last_run(other, Some(node))
                .is_none_or(|run| run.result_at(self.now).is_none())
        })?;
        Some(format!("{} comes first", unfinished.name))
    }
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    const HOOKS: &str = "[[hook]]\nname = 'first'\nonce_per = 'node'\nscript = 's'\n\
        [[hook]]\nname = 'shared'\nonce_per = 'cluster'\nscript = 's'\nnodes = 2\n\
        [[hook]]\nname = 'last'\nonce_per = 'node'\nscript = 's'\n";

    fn runs(name: &str, result: Option<HookResult>) -> HookRuns {
        let run = HookRun {
            node: "a".to_owned(),
            attempt: 1,
            started_at: 0,
            deadline: 100,
            result,
        };
        [(name.to_owned(), run)].into()
    }

    fn due<'a>(progress: &HookProgress<'a>, me: &str) -> Option<&'a str> {
        progress.next_due(me, me == "a").map(|hook| &*hook.name)
    }

    #[test]
    fn a_hook_waits_until_enough_nodes_have_ended_the_hooks_before_it() {
        let site = example_with(HOOKS);
        let node = |name: &str| NodeProgress {
            name: name.to_owned(),
            is_online: true,
            runs: None,
        };
        let mut progress = HookProgress {
            hooks: &site.hooks,
            cluster_runs: HookRuns::new(),
            nodes: vec![node("a"), node("b")],
            now: 50,
        };
        assert_eq!(due(&progress, "a"), None);
        progress.nodes[0].runs = Some(HookRuns::new());
        assert_eq!(due(&progress, "a"), Some("first"));

        progress.nodes[0].runs = Some(runs("first", Some(HookResult::Done)));
        progress.nodes[1].runs = Some(runs("first", None));
        assert_eq!(due(&progress, "a"), None);

        progress.nodes[1].runs = Some(runs("first", Some(HookResult::Failed(String::new()))));
        assert_eq!(due(&progress, "a"), Some("shared"));
        assert_eq!(due(&progress, "b"), None);
        progress.nodes[1].is_online = false;
        assert_eq!(due(&progress, "a"), None);

        // A run whose node has died holds the next hook up only until its deadline.
        progress.cluster_runs = runs("shared", None);
        assert_eq!(due(&progress, "a"), None);
        progress.now = 101;
        assert_eq!(due(&progress, "a"), Some("last"));
        assert_eq!(progress.statuses()[2].state, HookState::Interrupted);
    }
}
