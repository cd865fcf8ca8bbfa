//! The steps for the node's certificate, the HTTP proxy and the subscription.
//!
//! Guests run without these, so a failure is only a warning, and the agent tries again.

use std::cell::RefCell;

use anyhow::{Context, Result, ensure};
use cias_host::outcome::{self, ErrorClass};
use cias_host::system::{Sysroot, System};
use cias_platform::http_proxy::{self, ProxyState};
use cias_platform::{node_certificate, pmxcfs, subscription};
use cias_site::{NodeIdentity, Site};
use cias_state::engine;
use cias_state::journal::{self, Journal, JournalState, PROVISION_STAGE, WorkProgress};
use cias_state::node::Node;
use cias_state::periodic::TaskNode;
use cias_state::step::{Step, StepFinding};
use cias_storage::definitions::step::has_outdated_site;

struct ProxmoxSetting {
    /// The name of the step, and what it does.
    action: &'static str,
    is_wanted: fn(&Site) -> bool,
    is_due: fn(&Sysroot, &Site, &NodeIdentity) -> Result<bool>,
    apply: fn(&System, &Site, &NodeIdentity) -> Result<()>,
}

const CERTIFICATE: ProxmoxSetting = ProxmoxSetting {
    action: "update the node's certificate",
    is_wanted: |_| true,
    is_due: node_certificate::is_due,
    apply: node_certificate::update,
};

const PROXY: ProxmoxSetting = ProxmoxSetting {
    action: "set the HTTP proxy",
    is_wanted: |site| site.secrets.http_proxy.is_some(),
    is_due: is_proxy_due,
    apply: |system, site, _| http_proxy::set(&system.root, site.secrets.http_proxy.as_deref()),
};

/// It follows the proxy, through which Proxmox VE asks its shop.
const SUBSCRIPTION: ProxmoxSetting = ProxmoxSetting {
    action: "activate the subscription",
    is_wanted: |site| !site.secrets.subscription.is_empty(),
    is_due: is_subscription_due,
    apply: |system, site, node| {
        let key = site.secrets.subscription.get(&node.name);
        subscription::activate(system, key.context("finding the node's key")?)
    },
};

fn is_proxy_due(root: &Sysroot, site: &Site, _: &NodeIdentity) -> Result<bool> {
    // `cias plan` also asks before there is a cluster.
    if !pmxcfs::is_mounted(root) {
        return Ok(true);
    }
    let state = ProxyState::read(root, site.secrets.http_proxy.as_deref())?;
    ensure!(
        !state.is_conflict(),
        "the datacenter's options name another proxy: remove that one, or site.secrets.http_proxy"
    );
    Ok(state.is_due())
}

fn is_subscription_due(root: &Sysroot, site: &Site, node: &NodeIdentity) -> Result<bool> {
    let name = &node.name;
    let Some(key) = site.secrets.subscription.get(name) else {
        ensure!(
            site.secrets.subscription.is_empty() || subscription::current_key(root)?.is_some(),
            "{name} has no subscription: add a [[site.secrets.subscription]] with that name"
        );
        return Ok(false);
    };
    subscription::is_due(root, key)
}

/// A step stays once it has run, so that it notices the removal of its key.
pub(super) fn steps(node: &Node, state: &JournalState) -> Vec<Box<dyn Step>> {
    let mut steps: Vec<Box<dyn Step>> = Vec::new();
    for setting in [&CERTIFICATE, &PROXY, &SUBSCRIPTION] {
        let mut earlier = state.stages.iter().flat_map(|stage| &stage.steps);
        if (setting.is_wanted)(&node.site) || earlier.any(|step| step.name == setting.action) {
            steps.push(Box::new(ProxmoxSettingStep {
                setting,
                node: node.clone(),
                failure: RefCell::default(),
            }));
        }
    }
    steps
}

impl ProxmoxSetting {
    /// A node that lacks the cluster's site file would bring old settings back.
    fn must_apply(&self, node: &Node) -> Result<bool> {
        let root = &node.root;
        Ok(!has_outdated_site(root)? && (self.is_due)(root, &node.site, &node.identity)?)
    }

    /// For the agent: does what the step would, and ends the warning about its failure.
    fn catch_up(&self, task: &TaskNode) -> Result<()> {
        let node = task.load()?;
        if self.must_apply(&node)? {
            (self.apply)(task.system, &node.site, &node.identity).context(self.action)?;
        }
        self.end_warning(&node.root)
    }

    fn end_warning(&self, root: &Sysroot) -> Result<()> {
        if !self.has_warning(root)? {
            return Ok(());
        }
        Journal::open(root)?.update(|state| {
            let stage = state.stage_mut(PROVISION_STAGE);
            if let Some(step) = stage.steps.iter_mut().find(|it| it.name == self.action) {
                step.progress = WorkProgress::Done;
                step.warnings.clear();
            }
            if stage.progress.is_done() {
                engine::mark_stage_done(stage);
            }
        })
    }

    fn has_warning(&self, root: &Sysroot) -> Result<bool> {
        let stages = journal::read(root)?.unwrap_or_default().stages;
        let mut steps = stages.iter().flat_map(|stage| &stage.steps);
        Ok(steps.any(|it| it.name == self.action && it.progress == WorkProgress::Warning))
    }
}

/// Renews the certificate, and adds the VIP again after `pvecm updatecerts --force`.
pub(crate) fn keep_certificate(node: &TaskNode) -> Result<()> {
    CERTIFICATE.catch_up(node)
}

/// Repeats only what has failed: during `cias site apply`, a node that still has the old file would
/// otherwise put the old proxy back.
pub(crate) fn retry_failed(node: &TaskNode) -> Result<()> {
    // A conflict about the proxy may last, and must not hold up the subscription.
    let mut results = Vec::new();
    for setting in [PROXY, SUBSCRIPTION] {
        if setting.has_warning(node.root)? {
            results.push(setting.catch_up(node));
        }
    }
    outcome::join_errors(results)
}

struct ProxmoxSettingStep {
    setting: &'static ProxmoxSetting,
    node: Node,
    /// The warning, once the setting has failed in this run.
    failure: RefCell<Option<String>>,
}

impl ProxmoxSettingStep {
    fn warning_for(&self, error: anyhow::Error) -> Result<String> {
        if ErrorClass::of(&error) == ErrorClass::Interrupted {
            return Err(error);
        }
        let action = self.setting.action;
        Ok(format!("could not {action}, and tries again: {error:#}"))
    }
}

impl Step for ProxmoxSettingStep {
    fn name(&self) -> &'static str {
        self.setting.action
    }

    fn check(&self, _: &System) -> Result<StepFinding> {
        if let Some(failure) = self.failure.borrow().clone() {
            return Ok(StepFinding::warnings([failure]));
        }
        Ok(match self.setting.must_apply(&self.node) {
            Ok(false) => StepFinding::done(),
            Ok(true) => StepFinding::todo(self.setting.action),
            Err(error) => StepFinding::warnings([self.warning_for(error)?]),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        if let Err(error) = (self.setting.apply)(system, &self.node.site, &self.node.identity) {
            self.failure.replace(Some(self.warning_for(error)?));
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn a_failure_is_a_warning_of_the_stage_until_the_agent_ends_it() {
        let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n");
        let root = tree.root();
        let mut site = example_site();
        // Without /etc/pve, the proxy cannot be set.
        site.secrets.http_proxy = Some("http://proxy:80".to_owned());
        let steps = steps(&Node::example(site), &JournalState::default());
        let mut journal = Journal::open(&root).unwrap();
        let fake = Pve9Fake::default();
        engine::run_stage(PROVISION_STAGE, &steps, &fake.on(tree.root()), &mut journal).unwrap();
        drop(journal);
        let progress = || journal::read(&root).unwrap().unwrap().stages[0].progress;

        CERTIFICATE.end_warning(&root).unwrap();
        assert_eq!(progress(), WorkProgress::Warning);
        PROXY.end_warning(&root).unwrap();
        assert_eq!(progress(), WorkProgress::Done);
    }
}
