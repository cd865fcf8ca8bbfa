//! The network settings that a node keeps up while it runs: the firewall in front of the storage,
//! the filter on guests' ports, and what makes the node independent of the gateway VM.
//!
//! `cias run` applies them before the storage starts. The agent repeats that, which covers an
//! upgrade, a new member and an `iptables -F`.

mod admitted_nodes;
mod firewall;
#[cfg(test)]
mod firewall_tests;
mod guest_filter;
#[cfg(test)]
mod guest_filter_tests;
mod mtu_probing;
mod resolver;
mod sshd;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_master::default_route;
use cias_site::Site;
use cias_state::periodic::TaskNode;
use cias_state::runtime;
use cias_state::runtime::GUEST_FILTER_FAILURE;
use cias_state::step::{Step, StepFinding};

pub use self::guest_filter::{GuestFilterFacts, find_node_guests};

/// How often the agent checks the settings.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How often the agent looks for a node that has joined or left, and for new ports of guests.
pub const ADMISSION_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the agent and `cias run` from applying a setting at the same time.
const NETWORK_LOCK_FILE: &str = "/run/cias/network.lock";

struct NetworkSetting {
    /// What applying it does, for `cias plan` and for warnings.
    action: &'static str,
    is_due: fn(&System, &Site) -> Result<bool>,
    apply: fn(&System, &Site) -> Result<()>,
}

const SETTINGS: [NetworkSetting; 6] = [
    NetworkSetting {
        action: "close the ports 9419 to 9425 to strangers",
        is_due: firewall::is_due,
        apply: firewall::apply,
    },
    NetworkSetting {
        action: guest_filter::ACTION,
        is_due: guest_filter::is_due,
        apply: guest_filter::apply,
    },
    NetworkSetting {
        action: "set `UseDNS no` in /etc/ssh/sshd_config",
        is_due: sshd::is_due,
        apply: sshd::apply,
    },
    NetworkSetting {
        action: "add the upstream resolver to /etc/resolv.conf",
        is_due: resolver::is_due,
        apply: resolver::apply,
    },
    NetworkSetting {
        action: "let TCP fall back to small packets if jumbo frames are lost",
        is_due: mtu_probing::is_due,
        apply: mtu_probing::apply,
    },
    NetworkSetting {
        action: "update the Master's routes to the WAN",
        is_due: default_route::needs_update,
        apply: default_route::update,
    },
];

/// A setting that fails is only a warning: the cluster and its guests work without it.
pub(crate) struct NetworkSettingsStep {
    site: Site,
    /// The actions that have failed in this run, each with its warning.
    failures: RefCell<Vec<(&'static str, String)>>,
}

impl NetworkSettingsStep {
    pub(crate) fn new(site: &Site) -> Self {
        Self {
            site: site.clone(),
            failures: RefCell::default(),
        }
    }

    /// The settings that have to be applied, except those that have failed.
    fn due_settings(&self, system: &System) -> Result<Vec<&'static NetworkSetting>> {
        let mut due = Vec::new();
        for setting in &SETTINGS {
            if self
                .failures
                .borrow()
                .iter()
                .any(|(action, _)| *action == setting.action)
            {
                continue;
            }
            match (setting.is_due)(system, &self.site) {
                Ok(true) => due.push(setting),
                Ok(false) => {}
                Err(error) => self.record_failure(setting, error)?,
            }
        }
        Ok(due)
    }

    fn record_failure(&self, setting: &NetworkSetting, error: anyhow::Error) -> Result<()> {
        if ErrorClass::of(&error) == ErrorClass::Interrupted {
            return Err(error);
        }
        self.failures.borrow_mut().push((
            setting.action,
            format!("could not {}: {error:#}", setting.action),
        ));
        Ok(())
    }

    /// Nothing else would show that guests' ports are open: they work as well without the filter.
    fn publish_filter_failure(&self, root: &Sysroot) -> Result<()> {
        let file = root.path(GUEST_FILTER_FAILURE);
        let failures = self.failures.borrow();
        match failures.iter().find(|it| it.0 == guest_filter::ACTION) {
            Some((_, warning)) => files::write_if_changed(&file, warning, 0o644).map(drop),
            None => files::remove(&file),
        }
    }

    fn warnings(&self) -> Vec<String> {
        self.failures
            .borrow()
            .iter()
            .map(|(_, warning)| warning.clone())
            .collect()
    }
}

impl Step for NetworkSettingsStep {
    fn name(&self) -> &'static str {
        "set up the firewall and the network settings"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let todo = self
            .due_settings(system)?
            .iter()
            .map(|setting| setting.action.to_owned())
            .collect();
        Ok(StepFinding {
            todo,
            warnings: self.warnings(),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        files::create_dir(&system.root.path(runtime::RUN_DIR), 0o755)?;
        let _lock = files::lock_blocking(&system.root.path(NETWORK_LOCK_FILE))?;

        for setting in self.due_settings(system)? {
            if let Err(error) = (setting.apply)(system, &self.site) {
                self.record_failure(setting, error)?;
            }
        }
        Ok(Vec::new())
    }
}

/// Configures sshd before its first start, which spares it a reload. After a failure
/// [`NetworkSettingsStep`] tries again.
pub(crate) fn prepare_sshd(system: &System, site: &Site) {
    let configured = match sshd::is_due(system, site) {
        Ok(true) => sshd::apply(system, site),
        Ok(false) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = configured {
        logging::record_warning(&format!("could not configure sshd yet: {error:#}"));
    }
}

/// Applies the settings that are due, for the agent. The site file is loaded each time: the agent
/// outlives a change of it until `cias run` has ended, and must not put the old settings back.
pub(crate) fn apply_due_settings(node: &TaskNode) -> Result<()> {
    let _muted = logging::mute();
    let step = NetworkSettingsStep::new(&node.site()?);

    if !step.due_settings(node.system)?.is_empty() {
        step.apply(node.system)?;
    }
    step.publish_filter_failure(node.root)?;
    let warnings = step.warnings();
    if !warnings.is_empty() {
        bail!("{}", warnings.join("; "));
    }
    Ok(())
}

/// Updates the firewall if the nodes are no longer the `known` ones. After a failure the regular
/// check tries again.
pub(crate) fn admit_current_nodes(known: &mut BTreeSet<Ipv4Addr>, node: &TaskNode) -> Result<()> {
    admitted_nodes::learn(node.root)?;
    let current = admitted_nodes::addresses(node.root);
    if current == *known {
        return Ok(());
    }
    *known = current;
    apply_due_settings(node)
}

/// Updates the filter on guests' ports if its facts are no longer the `known` ones. After a failure
/// the regular check tries again.
pub(crate) fn follow_guest_ports(
    known: &mut Option<GuestFilterFacts>,
    node: &TaskNode,
) -> Result<()> {
    let current = GuestFilterFacts::read(node.system)?;
    if current == *known {
        return Ok(());
    }
    *known = current;
    apply_due_settings(node)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;
    use cias_state::testing::run_step_to_completion;

    use super::*;

    #[test]
    fn a_firewall_that_cannot_be_set_up_is_a_warning_and_stops_no_other_setting() {
        for (iptables, wanted) in [
            ("", "install the package iptables"),
            ("/sbin/iptables-restore = x\n", "no such match"),
        ] {
            let tree = Tree::from_text(&format!(
                "/usr/sbin/mfsmaster = x\n/etc/ssh/sshd_config = Port 22\n{iptables}"
            ));
            let fake = Fake::default().fails("iptables-restore", 1, "no such match");
            let system = fake.on(tree.root());
            let step = NetworkSettingsStep::new(&example_site());

            run_step_to_completion(&step, &system).unwrap();

            let warnings = step.check(&system).unwrap().warnings;
            assert!(
                warnings.len() == 1 && warnings[0].contains(wanted),
                "{warnings:?}"
            );
            assert!(
                tree.root()
                    .read_text("/etc/ssh/sshd_config")
                    .unwrap()
                    .contains("UseDNS no")
            );
        }
    }

    #[test]
    fn a_guest_that_cannot_be_filtered_is_published_until_it_can() {
        let tree = Tree::from_text(&format!(
            "{} = []\n/run/cias/\n/sys/class/net/tap101i0/brport/\n",
            guest_filter::KNOWN_NODE_GUESTS
        ));
        let root = tree.root();
        let link = root.path("/sys/class/net/tap101i0/brport/bridge");
        std::os::unix::fs::symlink("../../vmbr0", link).unwrap();
        let failure_with = |fake: Fake| {
            let step = NetworkSettingsStep::new(&example_site());
            step.apply(&fake.on(tree.root())).unwrap();
            step.publish_filter_failure(&root).unwrap();
            root.read_trimmed(GUEST_FILTER_FAILURE)
        };

        let failure = failure_with(Fake::default().fails("tc", 1, "no such action")).unwrap();
        assert!(failure.contains("no such action"), "{failure}");
        assert_eq!(failure_with(Fake::default()), None);
    }

    #[test]
    fn a_node_without_moosefs_needs_no_iptables() {
        let tree = Tree::from_text("/etc/\n");
        let fake = Fake::default();
        assert_eq!(
            NetworkSettingsStep::new(&example_site())
                .check(&fake.on(tree.root()))
                .unwrap(),
            StepFinding::done()
        );
        assert_eq!(fake.lines(), [""; 0]);
    }
}
