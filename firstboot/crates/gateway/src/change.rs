//! Carries a change of `router.toml` from the command to its activation. On a node and in the
//! gateway VM alike, the Master stores the change and the VM fetches it. Only an appliance that no
//! Master has adopted stores changes itself.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_site::findings::Warning;
use serde::Serialize;

use super::appliance::{self, ActivationFailed};
use super::serve::GatewayProgress;
use super::size::{self, CompressedSize};
use super::store::{self, Handover, ROUTER_TOML};
use super::version_store::{ConfigVersion, VersionStore};
use super::wire::{GatewayRequest, MasterClient};
use super::{load, lock, working_copy};

/// How long the gateway VM may take to fetch a version.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the gateway VM may take to activate a version that it has fetched.
const ACTIVATION_TIMEOUT: Duration = Duration::from_mins(5);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize)]
pub struct ChangeOutcome {
    /// The active version; `None` if only a file was edited.
    pub version: Option<u64>,
    /// Whether the text differs from before.
    pub changed: bool,
}

impl fmt::Display for ChangeOutcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.version, self.changed) {
            (Some(number), true) => writeln!(out, "version {number} is in force"),
            (Some(number), false) => {
                writeln!(out, "nothing to change: version {number} is in force")
            }
            (None, true) => writeln!(out, "the file was changed"),
            (None, false) => writeln!(out, "nothing to change"),
        }
    }
}

/// The Master that this machine follows; `None` in a stand-alone appliance.
pub(super) fn find_master(root: &Sysroot) -> Result<Option<MasterClient>> {
    if appliance::is_appliance(root) {
        return Ok(appliance::adopting_master(root));
    }

    let Handover { key, version } = Handover::read(root)?;
    let address = version.router()?.lan.master_vip;
    Ok(Some(MasterClient { address, key }))
}

/// Applies `edit` to the text of the newest version, and waits until the result is active.
pub fn edit(
    system: &System,
    note: &str,
    edit: impl FnOnce(&str) -> Result<String>,
) -> Result<ChangeOutcome> {
    commit_change(system, |base| {
        let mut text = edit(&base.ok_or_else(store::no_version_error)?.text)?;
        require_fits(&system.root, ROUTER_TOML, &text)?;

        // The user's copy has a header line. Add one, so that findings have the same line numbers.
        text.insert(0, '\n');
        log_warnings(&load::load(ROUTER_TOML, &text)?.warnings);
        Ok(ConfigVersion::new(0, note, &text[1..]))
    })
}

/// Applies `edit` to a plain file, and activates nothing.
pub fn edit_plain_file(
    path: &Path,
    edit: impl Fn(&str) -> Result<String>,
) -> Result<ChangeOutcome> {
    let file = path.display().to_string();
    let before = load::read_text(path)?;
    let text = edit(&before)?;
    size::require_fits_file(&file, &text)?;
    log_warnings(&load::load(&file, &text)?.warnings);

    if text != before {
        files::rewrite(&path.canonicalize()?, &text)?;
    }
    Ok(ChangeOutcome {
        version: None,
        changed: text != before,
    })
}

/// Makes the file at `path` the newest version, and waits until it is active.
pub fn apply(system: &System, path: &Path) -> Result<ChangeOutcome> {
    let file = path.display().to_string();
    let contents = load::read_text(path)?;
    require_fits(&system.root, &file, &contents)?;
    log_warnings(&load::load(&file, &contents)?.warnings);

    // The closure owns the contents, so that they are freed before the activation needs memory.
    let outcome = commit_change(system, move |base| {
        let (made_from, text) = working_copy::split_header(&contents);
        if let Some((old, base)) = made_from.zip(base)
            && text != base.text
            && !has_text_of(&system.root, base, old)
        {
            return Err(ErrorClass::Refused.error(format!(
                "{file}: found a copy of version {old}, wanted one of version {}, whose changes it would undo: \
                 edit what `cias gateway show` prints, or delete the first line to undo them",
                base.number
            )));
        }
        Ok(ConfigVersion::new(0, "apply", text))
    })?;

    if !outcome.changed && appliance::is_appliance(&system.root) {
        // The certificates may be new, or somebody may have changed the rules by hand.
        appliance::reactivate(system)?;
    }
    Ok(outcome)
}

/// Restores the version `number`, or by default the one before the active version.
pub fn rollback(system: &System, number: Option<u64>) -> Result<ChangeOutcome> {
    let known = store::versions(&system.root)?;
    commit_change(system, |base| {
        let origin = base.ok_or_else(store::no_version_error)?.origin();
        let is_target = |old: &&ConfigVersion| {
            number.map_or(old.number < origin, |number| old.number == number)
        };
        let Some(old) = known.iter().rfind(is_target) else {
            let found = number.map_or(format!("no version before {origin}"), |number| {
                format!("no version {number}")
            });
            return Err(store::unknown_version_error(&found));
        };

        log_warnings(&load::load(ROUTER_TOML, &old.text)?.warnings);
        Ok(old.restored_as(0, &format!("rollback to {}", old.number)))
    })
}

/// Restores the version `target` for somebody who saw `base` as the newest. Refuses if that would
/// undo a change that they have not seen, or if `admit` refuses the result.
pub fn rollback_from(
    system: &System,
    target: u64,
    base: u64,
    note: &str,
    admit: impl FnOnce(&load::RouterConfig) -> Result<()>,
) -> Result<ChangeOutcome> {
    let versions = VersionStore::preferred(&system.root);
    commit_change(system, |newest| {
        let newest = newest.ok_or_else(store::no_version_error)?;
        if !has_text_of(&system.root, newest, base) {
            return Err(ErrorClass::Refused.error(format!(
                "version {} was made meanwhile: look at its changes, and then roll back again",
                newest.number
            )));
        }

        let old = versions.get_requested(target)?;
        let loaded = load::load(ROUTER_TOML, &old.text)?;
        admit(&loaded.router)?;
        log_warnings(&loaded.warnings);
        Ok(old.restored_as(0, note))
    })
}

/// Whether `version` is the version `number`, or has the same text.
fn has_text_of(root: &Sysroot, version: &ConfigVersion, number: u64) -> bool {
    version.number == number
        || VersionStore::preferred(root)
            .get(number)
            .is_ok_and(|other| other.text == version.text)
}

/// Refuses a text that is too large to be stored. That is much quicker than validating it.
fn require_fits(root: &Sysroot, file: &str, text: &str) -> Result<()> {
    size::require_fits_file(file, text)?;

    let is_standalone = appliance::is_appliance(root) && appliance::adopting_master(root).is_none();
    if is_standalone {
        return Ok(());
    }
    CompressedSize::of(text)?.require_fits_cluster(file)
}

fn log_warnings(warnings: &[Warning]) {
    for warning in warnings {
        log::warn!("{warning}");
    }
}

/// Numbers the version that `make` derives from the newest one, and has it activated.
fn commit_change(
    system: &System,
    make: impl FnOnce(Option<&ConfigVersion>) -> Result<ConfigVersion>,
) -> Result<ChangeOutcome> {
    let _lock = lock(&system.root, "change")?;
    let master = find_master(&system.root)?;

    let base = match &master {
        Some(master) => Some(master.request::<ConfigVersion>(&GatewayRequest::Newest)?),
        None => appliance::active_version(&system.root),
    };

    let last = base.as_ref().map_or(0, |base| base.number);
    let version = ConfigVersion {
        number: last + 1,
        ..make(base.as_ref())?
    };
    let changed = base.as_ref().is_none_or(|base| base.text != version.text);
    let outcome = ChangeOutcome {
        version: Some(if changed { version.number } else { last }),
        changed,
    };

    match master.zip(base) {
        Some((master, base)) if changed => commit_through_master(system, &master, &base, version)?,
        Some((master, _)) => wait_until_active(system, &master, last)?,
        None if changed => appliance::activate_version(system, &version, None)?,
        None => {}
    }
    Ok(outcome)
}

/// Has the Master store `version`. If the gateway VM cannot activate it, `base` is restored.
fn commit_through_master(
    system: &System,
    master: &MasterClient,
    base: &ConfigVersion,
    version: ConfigVersion,
) -> Result<()> {
    let number = version.number;
    master.store(base.number, version)?;

    let result = wait_until_active(system, master, number);
    if let Err(error) = &result
        && error.is::<ActivationFailed>()
    {
        let note = format!("version {number} failed in the gateway");
        let version = base.restored_as(number + 1, &note);
        if let Err(error) = master.store(number, version) {
            log::warn!("version {number} is still the newest: {error:#}");
        }
    }

    if let Err(error) = store::update_mirror(&system.root) {
        log::warn!("copying router.toml: {error:#}");
    }
    result
}

fn wait_until_active(system: &System, master: &MasterClient, number: u64) -> Result<()> {
    let started = system.runner.now();
    let mut has_logged_delay = false;
    let wait = Wait::new(system.runner, ACTIVATION_TIMEOUT).every(PROGRESS_INTERVAL);
    let unreachable_error = || {
        ErrorClass::TryLater.error(format!(
            "version {number} is stored, but the gateway is unreachable: it takes it when it is back, and \
             `cias gateway status` tells"
        ))
    };

    let is_active = wait.until(|| {
        // An unreachable Master counts as no progress.
        let progress = master.progress().unwrap_or_default();
        if let Some(report) = progress.report {
            if report.version >= number {
                return Ok(true);
            }
            if let Some((_, reason)) = report.failed.filter(|(failed, _)| *failed == number) {
                return Err(ActivationFailed(reason).into());
            }
        }

        if system.runner.now().saturating_sub(started) > FETCH_TIMEOUT {
            if progress.fetched < number {
                return Err(unreachable_error());
            }
            if !has_logged_delay {
                log::info!("the gateway is still at work on version {number}");
                has_logged_delay = true;
            }
        }
        Ok(false)
    })?;

    is_active.ok_or_else(unreachable_error)
}

/// What `cias gateway status` shows.
#[derive(Debug, Serialize)]
pub struct GatewayStatus {
    /// The active version: 0 for none, and on a node also if the gateway has not been heard from.
    pub version: u64,
    /// The newest version that this machine knows.
    pub newest: u64,
    /// Seconds since the Master last heard from the gateway.
    pub(crate) silent_for: Option<u64>,
    /// Why the newest version is not active, or why that is unknown.
    pub problem: Option<String>,
}

impl GatewayStatus {
    /// Asks the Master, if there is one.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let reply = find_master(root)?
            .map(|master| master.progress())
            .transpose();
        let (progress, master_error) = match reply {
            Ok(progress) => (progress.unwrap_or_default(), None),
            Err(error) => (GatewayProgress::default(), Some(format!("{error:#}"))),
        };

        let report = progress.report.unwrap_or_default();
        let version = if appliance::is_appliance(root) {
            appliance::active_version_id(root).number
        } else {
            report.version
        };
        let problem = master_error.or(report.failed.map(|(_, reason)| reason));
        Ok(Self {
            version,
            newest: VersionStore::preferred(root).newest_number(),
            silent_for: progress.silent_for,
            problem,
        })
    }
}

impl fmt::Display for GatewayStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = |number: u64| match number {
            0 => "none known".into(),
            _ => format!("version {number}"),
        };
        writeln!(out, "in force: {}", version(self.version))?;
        writeln!(out, "newest:   {}", version(self.newest))?;
        if let Some(seconds) = self.silent_for {
            writeln!(out, "heard:    {seconds} s ago")?;
        }
        if let Some(problem) = &self.problem {
            writeln!(out, "problem:  {problem}")?;
        }
        Ok(())
    }
}
