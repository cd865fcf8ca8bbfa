//! The step *keep the Master's addresses with keepalived*. It configures and starts keepalived, or
//! stops it if the node has priority 0 or packages that differ from the cluster's.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result};
use cias_platform::init;

use super::BRIDGE;
use super::conf::{self, FILE, MANUAL_FILE, MARK, Mode, PROGRAM};
use super::parse::parse;
use super::priority::priority;
use super::service::{self, DAEMON, Running, SERVICE, UNREAD, running};
use crate::cluster::mismatch;
use crate::facts::{Facts, minimum};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;
use crate::state::step::{Finding, Step};
use crate::state::{journal, runtime};

/// Where a configuration that is not ours is moved to.
const BEFORE: &str = "/etc/keepalived/keepalived.conf.before";

/// The directory with the site's secrets. keepalived needs no access to it: the scripts that it
/// runs without root privileges read [`runtime::FOLDER`].
const SECRETS: &str = "/etc/cias";

/// This file exists from `cias switch` to this node until `cias release`.
pub const SWITCHED: &str = "/var/lib/cias/switched";

pub struct Keepalived {
    site: Site,
    place: NodeAddress,
}

/// What the runlevel links say about keepalived's init script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AtBoot {
    Starts,
    Held,
    /// There are no links.
    #[default]
    Unknown,
}

/// The state of keepalived on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Seen {
    /// The configuration, if there is one.
    text: Option<String>,
    /// Only root can read the configuration.
    is_secret: bool,
    running: Running,
    at_boot: AtBoot,
    /// The running keepalived may not have read the current configuration.
    is_unread: bool,
    /// The bridge exists. Without it, keepalived 1.2.2 forks endlessly when it starts or reloads
    /// (docs/facts.md 17).
    has_port: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    SetAside,
    Write,
    Remove,
    Enable,
    Disable,
    Start,
    Reload,
    Stop,
}

impl Action {
    fn sentence(self) -> String {
        match self {
            Self::SetAside => format!("rename {FILE}, which is not ours, to {BEFORE}"),
            Self::Write => format!("write {FILE}"),
            Self::Remove => format!("remove {FILE}"),
            Self::Enable => format!("let {SERVICE} start at boot"),
            Self::Disable => format!("keep {SERVICE} from starting at boot"),
            Self::Start => format!("start {SERVICE}"),
            Self::Reload => format!("have {SERVICE} read its configuration again"),
            Self::Stop => format!("stop {SERVICE}"),
        }
    }
}

impl Seen {
    fn look(root: &Sysroot) -> Result<Self> {
        let text = files::edited(&root.path(FILE))?;
        Ok(Self {
            is_secret: text
                .as_ref()
                .is_some_and(|text| files::is(&root.path(FILE), files::encoded(text), 0o600)),
            text,
            running: running(root),
            at_boot: if init::starts(root, SERVICE) {
                AtBoot::Starts
            } else if init::is_held(root, SERVICE) {
                AtBoot::Held
            } else {
                AtBoot::Unknown
            },
            is_unread: root.has(UNREAD),
            has_port: root.has(&format!("/sys/class/net/{BRIDGE}")),
        })
    }

    /// The actions that lead to the `wanted` configuration, or with `None` take the node out of
    /// VRRP.
    fn deeds(&self, wanted: Option<&str>) -> Vec<Action> {
        let is_ours = self
            .text
            .as_ref()
            .is_some_and(|text| text.starts_with(MARK));
        let mut actions = Vec::new();

        let Some(wanted) = wanted else {
            if self.running != Running::No {
                actions.push(Action::Stop);
            }
            if self.at_boot == AtBoot::Starts {
                actions.push(Action::Disable);
            }
            if is_ours {
                actions.push(Action::Remove);
            }
            return actions;
        };

        let is_correct =
            is_ours && self.is_secret && self.text.as_deref().and_then(parse) == parse(wanted);
        if self.text.is_some() && !is_ours {
            actions.push(Action::SetAside);
        }
        if !is_correct {
            actions.push(Action::Write);
        }
        if self.at_boot == AtBoot::Held {
            actions.push(Action::Enable);
        }

        let is_running = self.running == Running::Yes;
        // A keepalived with a foreign configuration holds none of our addresses, so it can be
        // restarted. That takes a stop and a start: the init script's `restart` does not wait for
        // the exit, and may leave keepalived stopped.
        let needs_restart = is_running && !is_ours;
        if needs_restart {
            actions.push(Action::Stop);
        }
        if self.has_port {
            if !is_running || needs_restart {
                actions.push(Action::Start);
            } else if !is_correct || self.is_unread {
                // A reload keeps the addresses in place.
                actions.push(Action::Reload);
            }
        }
        actions
    }
}

impl Keepalived {
    pub fn new(site: &Site, identity: &NodeAddress) -> Self {
        Self {
            site: site.clone(),
            place: identity.clone(),
        }
    }

    /// Makes this node preempt any other, or gives it its normal priority back.
    pub fn set_manual(&self, system: &System, is_manual: bool) -> Result<()> {
        let path = system.root.path(SWITCHED);
        if is_manual {
            files::write(&path, "", 0o644)?;
        } else {
            files::remove(&path)?;
        }
        self.apply(system)?;
        Ok(())
    }

    /// The configuration that this node should have, or `None` if it takes no part in VRRP.
    fn wanted(&self, system: &System) -> Result<Option<String>> {
        if mismatch::excludes_failover(&system.root) {
            return Ok(None);
        }
        if system.root.has(SWITCHED) {
            return conf::conf(&self.site, &self.place.name, Mode::Manual, PROGRAM).map(Some);
        }

        let facts = Facts::gather(&system.root, system.runner);
        let missing_hardware = || minimum::look(&system.root, &facts.hardware);
        let priority = priority(&self.site, &facts.who(), &self.place, missing_hardware)?;
        if priority == 0 {
            return Ok(None);
        }
        conf::conf(&self.site, &self.place.name, Mode::Usual(priority), PROGRAM).map(Some)
    }

    /// The configuration for a manual switch, if its file is missing or outdated.
    fn manual(&self, root: &Sysroot) -> Result<Option<String>> {
        let text = conf::conf(&self.site, &self.place.name, Mode::Manual, PROGRAM)?;
        Ok((!files::is(&root.path(MANUAL_FILE), &text, 0o600)).then_some(text))
    }

    /// Whether this is the founder of a cluster that does not vote yet, where no other node can be
    /// Master.
    fn is_only_master(system: &System) -> Result<bool> {
        let role = journal::read(&system.root)?.and_then(|state| state.role);
        Ok(Office::of(&system.root, role) == Office::Founder)
    }

    fn apply_one(system: &System, action: Action, wanted: &str) -> Result<()> {
        let root = &system.root;
        let file = root.path(FILE);
        match action {
            Action::SetAside => files::rename(&file, &root.path(BEFORE)),
            Action::Write => {
                files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
                files::write(&root.path(UNREAD), "", 0o644)?;
                if let Some(directory) = file.parent().filter(|directory| !directory.exists()) {
                    files::make_folder(directory, 0o755)?;
                }
                files::write(&file, wanted, 0o600)
            }
            Action::Remove => files::remove(&file),
            Action::Enable => init::enable(system.runner, SERVICE),
            Action::Disable => init::disable(system.runner, SERVICE),
            Action::Start => service::start(system),
            Action::Reload => service::reload(system),
            Action::Stop => service::end(system),
        }
    }

    fn look(&self, system: &System) -> Result<Finding> {
        let vip = self.site.network.vip;
        if !system.root.has(DAEMON) {
            // The package comparison has warned already, and knows whether the cluster has
            // keepalived.
            if mismatch::excludes_failover(&system.root) {
                return Ok(Finding::done());
            }
            return Ok(Finding {
                todo: Vec::new(),
                warnings: vec![format!(
                    "keepalived: found no {DAEMON}, so that this node never has the Master's \
                     address {vip}: install the package keepalived, and `cias run` sets it up"
                )],
            });
        }

        let wanted = self.wanted(system)?;
        let mut warnings = Vec::new();
        if wanted.is_none() && Self::is_only_master(system)? {
            warnings.push(format!(
                "this founder's priority is 0, so that keepalived is not started and nobody has \
                 {vip}: role.priority or an entry of nodes.machine in site.toml gives it one"
            ));
        }
        let current = Seen::look(&system.root)?;
        if wanted.is_some() && !current.has_port {
            warnings.push(format!(
                "keepalived: found no network port {BRIDGE}, without which it is neither started \
                 nor told to read its configuration: `ifup {BRIDGE}` brings the port up or says \
                 why not, then `cias run` goes on"
            ));
        }

        let actions = current.deeds(wanted.as_deref());
        let mut todo: Vec<String> = actions.into_iter().map(Action::sentence).collect();
        if wanted.is_some() && self.manual(&system.root)?.is_some() {
            todo.push(format!("write {MANUAL_FILE}, for a manual switch"));
        }
        Ok(Finding { todo, warnings })
    }
}

/// Whether others than root can access [`SECRETS`], as earlier releases allowed.
fn is_open(root: &Sysroot) -> bool {
    std::fs::metadata(root.path(SECRETS)).is_ok_and(|found| found.permissions().mode() & 0o077 != 0)
}

impl Step for Keepalived {
    fn name(&self) -> &'static str {
        "keep the Master's addresses with keepalived"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let mut finding = self.look(system)?;
        if is_open(&system.root) {
            finding.todo.push(format!(
                "close {SECRETS}, where the site's secrets are, to everybody but root"
            ));
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        if is_open(root) {
            files::make_folder(&root.path(SECRETS), 0o700)?;
        }
        if !root.has(DAEMON) {
            return Ok(Vec::new());
        }

        let wanted = self.wanted(system)?;
        for action in Seen::look(root)?.deeds(wanted.as_deref()) {
            Self::apply_one(system, action, wanted.as_deref().unwrap_or_default())
                .with_context(|| action.sentence())?;
        }

        if wanted.is_some()
            && let Some(text) = self.manual(root)?
        {
            files::make_folder(&root.path(SECRETS), 0o700)?;
            files::write(&root.path(MANUAL_FILE), text, 0o600)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;
