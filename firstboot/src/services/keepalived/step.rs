//! The step *keep the Master's addresses with keepalived*: configures and starts it or, with priority 0
//! or packages that differ from the cluster's, stops it.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result};

use super::BRIDGE;
use super::conf::{self, FILE, MANUAL_FILE, MARK, Mode, PROGRAM};
use super::parse::parse;
use super::priority::priority;
use super::service::{self, DAEMON, Running, SERVICE, UNREAD, running};
use crate::cluster::mismatch;
use crate::facts::{Facts, minimum};
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::site::{NodeAddress, Site};
use crate::state::role::Office;
use crate::state::step::{Finding, Step};
use crate::state::{journal, runtime};

/// The configuration that was there before ours.
const BEFORE: &str = "/etc/keepalived/keepalived.conf.before";

/// The folder with the site's secrets. keepalived needs no file in it: what it runs as another user than root
/// reads [`runtime::FOLDER`].
const SECRETS: &str = "/etc/cias";

/// This file exists from `cias switch` to this node until `cias release`.
pub const SWITCHED: &str = "/var/lib/cias/switched";

/// The step.
pub struct Keepalived {
    site: Site,
    place: NodeAddress,
}

/// What the links in the runlevels say about its boot script.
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
    /// Its configuration, if there is one.
    text: Option<String>,
    /// Only root can read the configuration.
    is_secret: bool,
    running: Running,
    at_boot: AtBoot,
    /// The running keepalived may not have read the current configuration.
    is_unread: bool,
    /// Its network port exists. Without it keepalived 1.2.2 starts processes without end when it starts or
    /// reads its configuration (docs/facts.md 17).
    has_port: bool,
}

/// One thing to do.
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
            Self::Reload => format!("have {SERVICE} read its configuration anew"),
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
            at_boot: match (
                crate::host::service::starts(root, SERVICE),
                crate::host::service::is_held(root, SERVICE),
            ) {
                (true, _) => AtBoot::Starts,
                (false, true) => AtBoot::Held,
                _ => AtBoot::Unknown,
            },
            is_unread: root.has(UNREAD),
            has_port: root.has(&format!("/sys/class/net/{BRIDGE}")),
        })
    }

    /// What to do so that this node has the configuration `wanted`; without one it takes no part.
    fn deeds(&self, wanted: Option<&str>) -> Vec<Action> {
        let is_ours = self
            .text
            .as_ref()
            .is_some_and(|text| text.starts_with(MARK));
        let mut deeds = Vec::new();
        let mut when = |condition: bool, deed| {
            if condition {
                deeds.push(deed);
            }
        };
        let runs = self.running == Running::Yes;
        let Some(wanted) = wanted else {
            when(self.running != Running::No, Action::Stop);
            when(self.at_boot == AtBoot::Starts, Action::Disable);
            when(is_ours, Action::Remove);
            return deeds;
        };
        let says = self.text.as_deref().and_then(parse);
        let is_right = is_ours && self.is_secret && says == parse(wanted);
        when(self.text.is_some() && !is_ours, Action::SetAside);
        when(!is_right, Action::Write);
        when(self.at_boot == AtBoot::Held, Action::Enable);
        let is_old = !is_right || self.is_unread;
        // A reload keeps the addresses in place. A keepalived without our configuration has none of them.
        when(self.has_port && runs && is_old && is_ours, Action::Reload);
        // The boot script's `restart` may leave it stopped, because it does not wait for the end.
        let is_foreign = runs && is_old && !is_ours;
        when(is_foreign, Action::Stop);
        when(self.has_port && (!runs || is_foreign), Action::Start);
        deeds
    }
}

impl Keepalived {
    /// For the node at `place`.
    pub fn new(site: &Site, place: &NodeAddress) -> Self {
        Self {
            site: site.clone(),
            place: place.clone(),
        }
    }

    /// Has this node take the addresses from any other one, or gives it its own priority back.
    pub fn set_manual(&self, system: &System, is_manual: bool) -> Result<()> {
        let path = system.root.path(SWITCHED);
        if is_manual {
            files::write(&path, "", 0o644)
        } else {
            files::remove(&path)
        }?;
        self.apply(system).map(drop)
    }

    /// What the file should say; nothing if this node takes no part.
    fn wanted(&self, system: &System) -> Result<Option<String>> {
        if mismatch::excludes_failover(&system.root) {
            return Ok(None);
        }
        if system.root.has(SWITCHED) {
            return conf::conf(&self.site, &self.place.name, Mode::Manual, PROGRAM).map(Some);
        }
        let facts = Facts::gather(&system.root, system.runner);
        let misses = || minimum::look(&system.root, &facts.hardware);
        let priority = priority(&self.site, &facts.who(), &self.place, misses)?;
        let text =
            |priority| conf::conf(&self.site, &self.place.name, Mode::Usual(priority), PROGRAM);
        (priority > 0).then(|| text(priority)).transpose()
    }

    /// The configuration for a manual switch, if it is not there yet.
    fn manual(&self, root: &Sysroot) -> Result<Option<String>> {
        let text = conf::conf(&self.site, &self.place.name, Mode::Manual, PROGRAM)?;
        Ok((!files::is(&root.path(MANUAL_FILE), &text, 0o600)).then_some(text))
    }

    fn is_only_master(system: &System) -> Result<bool> {
        Ok(Office::of(
            &system.root,
            journal::read(&system.root)?.and_then(|state| state.role),
        ) == Office::Founder)
    }

    fn apply_one(system: &System, deed: Action, wanted: &str) -> Result<()> {
        let root = &system.root;
        let file = root.path(FILE);
        match deed {
            Action::SetAside => files::rename(&file, &root.path(BEFORE)),
            Action::Write => {
                files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
                files::write(&root.path(UNREAD), "", 0o644)?;
                if let Some(folder) = file.parent().filter(|folder| !folder.exists()) {
                    files::make_folder(folder, 0o755)?;
                }
                files::write(&file, wanted, 0o600)
            }
            Action::Remove => files::remove(&file),
            Action::Enable | Action::Disable => {
                let word = if deed == Action::Enable {
                    "enable"
                } else {
                    "disable"
                };
                system
                    .runner
                    .run(&Command::new("update-rc.d").args([SERVICE, word]))
                    .map(drop)
            }
            Action::Start => service::start(system),
            Action::Reload => service::has_it(system, "reload", true),
            Action::Stop => service::end(system),
        }
    }

    /// What is to be done about keepalived.
    fn look(&self, system: &System) -> Result<Finding> {
        let vip = self.site.network.vip;
        if !system.root.has(DAEMON) {
            // The comparison of the packages has warned already, and knows whether the cluster has keepalived.
            if mismatch::excludes_failover(&system.root) {
                return Ok(Finding::done());
            }
            return Ok(Finding {
                todo: Vec::new(),
                warnings: vec![format!(
                    "keepalived: found no {DAEMON}, so that this node never has the Master's address {vip}: install the package keepalived, and `cias run` sets it up"
                )],
            });
        }
        let wanted = self.wanted(system)?;
        let mut warnings = Vec::new();
        if wanted.is_none() && Self::is_only_master(system)? {
            warnings.push(format!("this founder's priority is 0, so that keepalived is not started and nobody has {vip}: role.priority or an entry of nodes.machine in site.toml gives it one"));
        }
        let seen = Seen::look(&system.root)?;
        if wanted.is_some() && !seen.has_port {
            warnings.push(format!("keepalived: found no network port {BRIDGE}, without which it is neither started nor told to read its configuration: `ifup {BRIDGE}` brings the port up or says why not, then `cias run` goes on"));
        }
        let deeds = seen.deeds(wanted.as_deref());
        let mut todo: Vec<String> = deeds.into_iter().map(Action::sentence).collect();
        if wanted.is_some() && self.manual(&system.root)?.is_some() {
            todo.push(format!("write {MANUAL_FILE}, for a manual switch"));
        }
        Ok(Finding { todo, warnings })
    }
}

/// Earlier versions let everybody read this folder.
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
        for deed in Seen::look(root)?.deeds(wanted.as_deref()) {
            Self::apply_one(system, deed, wanted.as_deref().unwrap_or_default())
                .with_context(|| deed.sentence())?;
        }
        if let Some(text) = self.manual(root)?.filter(|_| wanted.is_some()) {
            files::make_folder(&root.path(SECRETS), 0o700)?;
            files::write(&root.path(MANUAL_FILE), text, 0o600)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;
