//! The step *keep the Master's addresses with keepalived*. It configures and starts keepalived, or
//! stops it if the node has priority 0 or packages that differ from the cluster's.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use cias_cluster::mismatch;
use cias_cluster::voting::view::ElectorView;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_machine::eligibility::{OWN_PRIORITY_FILE, read_own_priority, valid_own_priority};
use cias_machine::facts::{ServerFacts, minimum};
use cias_platform::{capabilities, init};
use cias_state::node::Node;
use cias_state::role::MasterRole;
use cias_state::step::{Step, StepFinding};
use cias_state::{owned_file, runtime};

use super::conf::{
    self, GENERATED_HEADER, KEEPALIVED_CONF, MANUAL_SWITCH_CONF, SCRIPT_PROGRAM, VrrpMode,
};
use super::parse::parse;
use super::priority::vrrp_priority;
use super::service::{
    self, KEEPALIVED_PROGRAM, KEEPALIVED_SERVICE, KeepalivedState, RELOAD_MARKER, keepalived_state,
};
use super::suspension::{self, RESTART_MARKER};
use super::{BRIDGE, hidden_vip};
use crate::migrations;

/// Where a configuration that is not ours is moved to.
const FOREIGN_CONF_BACKUP: &str = "/etc/keepalived/keepalived.conf.before";

/// The directory with the site's secrets. keepalived needs no access to it: the scripts that it
/// runs without root privileges read [`runtime::RUN_DIR`].
pub(crate) const SECRETS_DIR: &str = "/etc/cias";

/// This file exists from `cias switch` to this node until `cias release`.
pub const MANUAL_SWITCH_MARKER: &str = "/var/lib/cias/switched";

/// This file exists while this node takes the role from a Master that shuts down or is evacuated.
pub const SUCCESSION_MARKER: &str = "/run/cias/succeeding";

pub struct ConfigureKeepalived {
    node: Node,
}

/// What the runlevel links say about keepalived's init script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BootSetting {
    Enabled,
    Disabled,
    /// There are no links.
    #[default]
    Unknown,
}

/// The state of keepalived on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct CurrentSetup {
    /// The configuration, if there is one.
    config: Option<String>,
    /// Only root can read the configuration.
    is_secret: bool,
    state: KeepalivedState,
    at_boot: BootSetting,
    /// The running keepalived may not have read the current configuration.
    needs_reload: bool,
    /// The bridge exists. Without it, keepalived 1.2.2 forks endlessly when it starts or reloads
    /// (docs/dev/facts.md 17).
    has_bridge: bool,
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
    StandBy,
}

impl Action {
    fn starts_or_reloads(self) -> bool {
        matches!(self, Self::Start | Self::Reload)
    }

    fn describe(self) -> String {
        match self {
            Self::SetAside => {
                format!("rename {KEEPALIVED_CONF}, which is not ours, to {FOREIGN_CONF_BACKUP}")
            }
            Self::Write => format!("write {KEEPALIVED_CONF}"),
            Self::Remove => format!("remove {KEEPALIVED_CONF}"),
            Self::Enable => format!("let {KEEPALIVED_SERVICE} start at boot"),
            Self::Disable => format!("keep {KEEPALIVED_SERVICE} from starting at boot"),
            Self::Start => format!("start {KEEPALIVED_SERVICE}"),
            Self::Reload => format!("have {KEEPALIVED_SERVICE} read its configuration again"),
            Self::Stop => format!("stop {KEEPALIVED_SERVICE}"),
            Self::StandBy => {
                format!("hold {KEEPALIVED_SERVICE} back while the Master has other VRRP settings")
            }
        }
    }
}

impl CurrentSetup {
    fn read(root: &Sysroot) -> Result<Self> {
        let path = root.path(KEEPALIVED_CONF);
        let text = files::read_editable(&path)?;
        Ok(Self {
            is_secret: text.as_ref().is_some_and(|text| is_secret(&path, text)),
            config: text,
            state: keepalived_state(root),
            at_boot: if init::is_enabled(root, KEEPALIVED_SERVICE) {
                BootSetting::Enabled
            } else if init::is_disabled(root, KEEPALIVED_SERVICE) {
                BootSetting::Disabled
            } else {
                BootSetting::Unknown
            },
            needs_reload: root.exists(RELOAD_MARKER),
            has_bridge: root.exists(&format!("/sys/class/net/{BRIDGE}")),
        })
    }

    /// The actions that lead to the `wanted` configuration, or with `None` take the node out of
    /// VRRP.
    fn plan(&self, wanted: Option<&str>) -> Vec<Action> {
        let is_ours = self
            .config
            .as_ref()
            .is_some_and(|text| text.starts_with(GENERATED_HEADER));
        let mut actions = Vec::new();

        let Some(wanted) = wanted else {
            // The administrator uses keepalived for something else.
            if self.config.is_some() && !is_ours {
                return actions;
            }
            if self.state != KeepalivedState::Stopped {
                actions.push(Action::Stop);
            }
            if self.at_boot == BootSetting::Enabled {
                actions.push(Action::Disable);
            }
            if is_ours {
                actions.push(Action::Remove);
            }
            return actions;
        };

        let is_correct =
            is_ours && self.is_secret && self.config.as_deref().and_then(parse) == parse(wanted);
        if self.config.is_some() && !is_ours {
            actions.push(Action::SetAside);
        }
        if !is_correct {
            actions.push(Action::Write);
        }
        if self.at_boot == BootSetting::Disabled {
            actions.push(Action::Enable);
        }

        let is_running = self.state == KeepalivedState::Running;
        // A keepalived with a foreign configuration holds none of our addresses, so it can be
        // restarted. That takes a stop and a start: the init script's `restart` does not wait for
        // the exit, and may leave keepalived stopped.
        let needs_restart = is_running && !is_ours;
        if needs_restart {
            actions.push(Action::Stop);
        }
        if self.has_bridge {
            if !is_running || needs_restart {
                actions.push(Action::Start);
            } else if !is_correct || self.needs_reload {
                // A reload keeps the addresses in place.
                actions.push(Action::Reload);
            }
        }
        actions
    }
}

/// The actions that lead from the `current` setup to the `wanted` configuration. The failover manager
/// would stop a keepalived with other VRRP settings than the Master's, so its start is left to that.
fn plan_actions(root: &Sysroot, current: &CurrentSetup, wanted: Option<&str>) -> Vec<Action> {
    let mut actions = current.plan(wanted);
    let checksum = wanted.and_then(conf::vrrp_checksum);
    let stands_by = ElectorView::read_fresh(root)
        .is_some_and(|view| suspension::differs_from_master(&view, checksum));
    if stands_by {
        actions.retain(|action| !action.starts_or_reloads());
        if !suspension::is_start_pending(root) {
            actions.push(Action::StandBy);
        }
    }
    actions
}

impl ConfigureKeepalived {
    pub fn new(node: &Node) -> Self {
        Self { node: node.clone() }
    }

    /// Makes this node preempt any other, or gives it its normal priority back.
    pub fn set_manual(&self, system: &System, is_manual: bool) -> Result<()> {
        self.set_marker(system, MANUAL_SWITCH_MARKER, is_manual)
    }

    /// Like [`Self::set_manual`], but only until the next boot.
    pub fn set_succeeding(&self, system: &System, is_succeeding: bool) -> Result<()> {
        self.set_marker(system, SUCCESSION_MARKER, is_succeeding)
    }

    fn set_marker(&self, system: &System, marker: &str, is_set: bool) -> Result<()> {
        /// A command and the failover manager may both take a priority back.
        static CHANGING: Mutex<()> = Mutex::new(());

        let _changing = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
        let path = system.root.path(marker);
        if is_set {
            files::write(&path, "", 0o644)?;
        } else {
            files::remove(&path)?;
        }
        self.apply(system)?;
        Ok(())
    }

    /// Renders this node's configuration for `mode`.
    fn render_config(&self, root: &Sysroot, mode: VrrpMode) -> Result<String> {
        conf::render_config(
            cias_platform::keepalived::has_script_security(root),
            &self.node.site,
            &self.node.identity.name,
            mode,
            hidden_vip::wanted_interface(root),
            SCRIPT_PROGRAM,
        )
    }

    /// The configuration that this node should have, or `None` if it takes no part in VRRP.
    fn wanted_config(&self, system: &System) -> Result<Option<String>> {
        if mismatch::excludes_failover(&system.root) {
            return Ok(None);
        }
        if system.root.exists(MANUAL_SWITCH_MARKER) || system.root.exists(SUCCESSION_MARKER) {
            return Ok(Some(self.render_config(&system.root, VrrpMode::Manual)?));
        }

        let ports = &self.node.site.network.ports;
        let facts = ServerFacts::gather_with_rules(&system.root, system.runner, ports);
        let missing_hardware = || minimum::check_server(&system.root, &facts.hardware);
        let priority = vrrp_priority(
            &self.node,
            &facts.hardware_id(),
            valid_own_priority(&system.root),
            missing_hardware,
        )?;
        if priority == 0 {
            return Ok(None);
        }
        let offset = capabilities::of(&system.root).keepalived_priority_offset;
        let mode = VrrpMode::Normal(priority + offset);
        Ok(Some(self.render_config(&system.root, mode)?))
    }

    /// The configuration for a manual switch, if its file is missing or outdated.
    fn outdated_manual_config(&self, root: &Sysroot) -> Result<Option<String>> {
        let text = self.render_config(root, VrrpMode::Manual)?;
        let path = root.path(MANUAL_SWITCH_CONF);
        // Other comments must not count as an administrator's edit.
        if let Some(existing) = files::read_editable(&path)?
            && parse(&existing) == parse(&text)
            && is_secret(&path, &existing)
        {
            return Ok(None);
        }
        Ok(Some(text))
    }

    fn apply_action(system: &System, action: Action, wanted: &str) -> Result<()> {
        let root = &system.root;
        let file = root.path(KEEPALIVED_CONF);
        match action {
            Action::SetAside => owned_file::set_aside(root, KEEPALIVED_CONF),
            Action::Write => {
                files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
                files::write(&root.path(RELOAD_MARKER), "", 0o644)?;
                if let Some(directory) = file.parent().filter(|directory| !directory.exists()) {
                    files::create_dir(directory, 0o755)?;
                }
                owned_file::write(root, KEEPALIVED_CONF, wanted, 0o600)
            }
            Action::Remove => remove_own_config(root),
            Action::Enable => init::enable(system, KEEPALIVED_SERVICE),
            Action::Disable => init::disable(system, KEEPALIVED_SERVICE),
            Action::Start => service::start(system),
            Action::Reload => service::reload(system),
            Action::Stop => service::stop_keepalived(system),
            Action::StandBy => files::write(&root.path(RESTART_MARKER), "", 0o644),
        }
    }

    fn check_keepalived(&self, system: &System) -> Result<StepFinding> {
        let vip = self.node.site.network.vip;
        if !system.root.exists(KEEPALIVED_PROGRAM) {
            // The package comparison has warned already, and knows whether the cluster has
            // keepalived.
            if mismatch::excludes_failover(&system.root) {
                return Ok(StepFinding::done());
            }
            return Ok(StepFinding::warnings([format!(
                "keepalived: found no {KEEPALIVED_PROGRAM}, so that this node never has the \
                     Master's address {vip}: install the package keepalived, and `cias run` sets \
                     it up"
            )]));
        }

        let wanted = self.wanted_config(system)?;
        let mut warnings = Vec::new();
        if let Err(error) = read_own_priority(&system.root) {
            warnings.push(format!("this server's own priority is ignored: {error:#}"));
        }
        // Until the nodes vote, no other node than the founder can be Master.
        if wanted.is_none() && MasterRole::read(&system.root)? == MasterRole::Founder {
            warnings.push(format!(
                "this founder's priority is 0, so that keepalived is not started and nobody has \
                 {vip}: role.priority or an entry of nodes.machine in site.toml gives it one, as does \
                 {OWN_PRIORITY_FILE}, which overrides role.priority"
            ));
        }
        let current = CurrentSetup::read(&system.root)?;
        if wanted.is_some() && !current.has_bridge {
            warnings.push(format!(
                "keepalived: found no interface {BRIDGE}, without which it is neither started \
                 nor told to read its configuration: `ifup {BRIDGE}` brings the NIC up or says \
                 why not, then `cias run` goes on"
            ));
        }

        let mut actions = plan_actions(&system.root, &current, wanted.as_deref());
        // The Master may get this node's settings between `apply` and the check that follows it.
        if suspension::is_start_pending(&system.root) {
            actions.retain(|action| !action.starts_or_reloads());
        }
        let mut todo: Vec<String> = actions.into_iter().map(Action::describe).collect();
        if wanted.is_some() && self.outdated_manual_config(&system.root)?.is_some() {
            todo.push(format!("write {MANUAL_SWITCH_CONF}, for a manual switch"));
        }
        Ok(StepFinding { todo, warnings })
    }
}

/// Removes the configuration, unless the administrator uses keepalived for something else.
pub fn remove_own_config(root: &Sysroot) -> Result<()> {
    let config = files::read_editable(&root.path(KEEPALIVED_CONF))?;
    if config.is_some_and(|text| text.starts_with(GENERATED_HEADER)) {
        owned_file::remove(root, KEEPALIVED_CONF)?;
    }
    Ok(())
}

/// Whether `path` is a plain file with this `text` that only root can read.
fn is_secret(path: &Path, text: &str) -> bool {
    files::has_content(path, files::encode_lossless(text), 0o600)
}

impl Step for ConfigureKeepalived {
    fn name(&self) -> &'static str {
        "keep the Master's addresses with keepalived"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mut finding = self.check_keepalived(system)?;
        if migrations::are_secrets_exposed(&system.root) {
            finding.todo.push(format!(
                "close {SECRETS_DIR}, where the site's secrets are, to everybody but root"
            ));
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        migrations::close_secrets_dir(root)?;
        if !root.exists(KEEPALIVED_PROGRAM) {
            return Ok(Vec::new());
        }

        let wanted = self.wanted_config(system)?;
        for action in plan_actions(root, &CurrentSetup::read(root)?, wanted.as_deref()) {
            Self::apply_action(system, action, wanted.as_deref().unwrap_or_default())
                .with_context(|| action.describe())?;
        }

        if wanted.is_some()
            && let Some(text) = self.outdated_manual_config(root)?
        {
            files::create_dir(&root.path(SECRETS_DIR), 0o700)?;
            owned_file::write(root, MANUAL_SWITCH_CONF, &text, 0o600)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests;
