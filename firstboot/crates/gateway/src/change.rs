//! Carries a change of `router.toml` from the command to its activation. On a node and in the gateway
//! VM alike, the Master stores the change and the VM fetches it. Only an appliance that no Master has
//! adopted stores changes itself.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use super::appliance::{self, NotInForce};
use super::serve::Progress;
use super::shelf::{Shelf, Version};
use super::store::{self, NAME};
use super::wire::{Ask, Master};
use super::{copy, load, turn};
use cias_host::files;
use cias_host::outcome::Class;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;

/// How long the gateway VM may take to fetch a version.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the gateway VM may take to activate a version that it has fetched.
const ACTIVATION_TIMEOUT: Duration = Duration::from_mins(5);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize)]
pub struct Done {
    /// The active version; `None` if only a file was edited.
    pub version: Option<u64>,
    /// Whether the text differs from before.
    pub changed: bool,
}

impl fmt::Display for Done {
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
fn master(root: &Sysroot) -> Result<Option<Master>> {
    if appliance::is_here(root) {
        return Ok(appliance::master(root));
    }

    let shelf = Shelf::best(root);
    let (key, newest) = shelf.key().zip(shelf.newest()?).ok_or_else(store::none)?;
    Ok(Some(Master {
        address: load::load(NAME, &newest.text)?.router.lan.master_vip,
        key,
    }))
}

/// Applies `edit` to the text of the newest version, and waits until the result is active.
pub fn edit(system: &System, note: &str, edit: impl Fn(&str) -> Result<String>) -> Result<Done> {
    change(system, |base| {
        let text = edit(&base.ok_or_else(store::none)?.text)?;
        // The user's copy has a header line. Add one, so that findings have the same line numbers.
        tell(&load::load(NAME, &format!("\n{text}"))?.warnings);
        Ok(Version::new(0, note, &text))
    })
}

/// Applies `edit` to a plain file, and activates nothing.
pub fn edit_plain_file(path: &Path, edit: impl Fn(&str) -> Result<String>) -> Result<Done> {
    let before = load::text(path)?;
    let text = edit(&before)?;
    tell(&load::load(&path.display().to_string(), &text)?.warnings);

    if text != before {
        files::rewrite(&path.canonicalize()?, &text)?;
    }
    Ok(Done {
        version: None,
        changed: text != before,
    })
}

/// Makes the file at `path` the newest version, and waits until it is active.
pub fn apply(system: &System, path: &Path) -> Result<Done> {
    let file = path.display().to_string();
    let contents = load::text(path)?;
    tell(&load::load(&file, &contents)?.warnings);

    let (made_from, text) = copy::unmarked(&contents);
    let outcome = change(system, |base| {
        let shelf = Shelf::best(&system.root);
        if let Some((old, base)) = made_from.zip(base)
            && old != base.number
            && text != base.text
            && !shelf.get(old).is_ok_and(|old| old.text == base.text)
        {
            return Err(Class::Refused.error(format!(
                "{file}: found a copy of version {old}, wanted one of version {}, whose changes it would undo: \
                 edit what `cias gateway show` prints, or delete the first line to undo them",
                base.number
            )));
        }
        Ok(Version::new(0, "apply", text))
    })?;

    if !outcome.changed && appliance::is_here(&system.root) {
        // The certificates may be new, or somebody may have changed the rules by hand.
        appliance::again(system)?;
    }
    Ok(outcome)
}

/// Restores the version `number`, or by default the one before the active version.
pub fn rollback(system: &System, number: Option<u64>) -> Result<Done> {
    let known = store::versions(&system.root)?;
    change(system, |base| {
        let origin = base.ok_or_else(store::none)?.origin();
        let is_target =
            |old: &&Version| number.map_or(old.number < origin, |number| old.number == number);
        let Some(old) = known.iter().rfind(is_target) else {
            let found = number.map_or(format!("no version before {origin}"), |number| {
                format!("no version {number}")
            });
            return Err(store::unknown(&found));
        };

        tell(&load::load(NAME, &old.text)?.warnings);
        Ok(restoring(old, 0, &format!("rollback to {}", old.number)))
    })
}

fn restoring(old: &Version, number: u64, note: &str) -> Version {
    Version {
        restores: Some(old.origin()),
        ..Version::new(number, note, &old.text)
    }
}

fn tell(warnings: &[String]) {
    for warning in warnings {
        log::warn!("{warning}");
    }
}

/// Numbers the version that `make` derives from the newest one, and has it activated.
fn change(system: &System, make: impl Fn(Option<&Version>) -> Result<Version>) -> Result<Done> {
    let _lock = turn(&system.root, "change")?;
    let master = master(&system.root)?;

    let base = match &master {
        Some(master) => Some(master.ask::<Version>(&Ask::Newest)?),
        None => appliance::current(&system.root),
    };

    let last = base.as_ref().map_or(0, |base| base.number);
    let version = Version {
        number: last + 1,
        ..make(base.as_ref())?
    };
    let changed = base.as_ref().is_none_or(|base| base.text != version.text);
    let outcome = Done {
        version: Some(if changed { version.number } else { last }),
        changed,
    };

    match master.zip(base) {
        Some((master, base)) if changed => by_master(system, &master, &base, version)?,
        Some((master, _)) => await_in_force(system, &master, last)?,
        None if changed => appliance::put_in_force(system, &version, None)?,
        None => {}
    }
    Ok(outcome)
}

/// Has the Master store `version`. If the gateway VM cannot activate it, `base` is restored.
fn by_master(system: &System, master: &Master, base: &Version, version: Version) -> Result<()> {
    let number = version.number;
    master.ask::<()>(&Ask::Store {
        base: base.number,
        version,
    })?;

    let result = await_in_force(system, master, number);
    if result.as_ref().is_err_and(anyhow::Error::is::<NotInForce>) {
        let version = restoring(
            base,
            number + 1,
            &format!("version {number} failed in the gateway"),
        );
        if let Err(error) = master.ask::<()>(&Ask::Store {
            base: number,
            version,
        }) {
            log::warn!("version {number} is still the newest: {error:#}");
        }
    }

    if let Err(error) = store::follow(&system.root) {
        log::warn!("copying router.toml: {error:#}");
    }
    result
}

fn await_in_force(system: &System, master: &Master, number: u64) -> Result<()> {
    let started = system.runner.now();
    let mut has_logged_delay = false;
    let wait = Wait::new(system.runner, ACTIVATION_TIMEOUT).every(PROGRESS_INTERVAL);
    let unreachable_error = || {
        Class::TryLater.error(format!(
    "version {number} is stored, but the gateway is unreachable: it takes it when it is back, and \
             `cias gateway status` tells"
))
    };

    let is_active = wait.until(|| {
        // An unreachable Master counts as no progress.
        let progress = master.ask::<Progress>(&Ask::Progress).unwrap_or_default();
        match progress.report {
            Some(report) if report.version >= number => return Ok(true),
            Some(store::Report {
                failed: Some((failed_number, reason)),
                ..
            }) if failed_number == number => return Err(NotInForce(reason).into()),
            _ => {}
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

    if is_active {
        Ok(())
    } else {
        Err(unreachable_error())
    }
}

/// What `cias gateway status` shows.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The active version: 0 for none, and on a node also if the gateway has not been heard from.
    pub version: u64,
    /// The newest version that this machine knows.
    pub newest: u64,
    /// Seconds since the Master last heard from the gateway.
    pub silent_for: Option<u64>,
    /// Why the newest version is not active, or why that is unknown.
    pub problem: Option<String>,
}

impl Status {
    /// Asks the Master, if there is one.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let reply = master(root)?
            .map(|master| master.ask::<Progress>(&Ask::Progress))
            .transpose();
        let (progress, master_error) = match reply {
            Ok(progress) => (progress.unwrap_or_default(), None),
            Err(error) => (Progress::default(), Some(format!("{error:#}"))),
        };

        let report = progress.report.unwrap_or_default();
        let version = if appliance::is_here(root) {
            appliance::stamp(root).number
        } else {
            report.version
        };
        let problem = master_error.or(report.failed.map(|(_, reason)| reason));
        Ok(Self {
            version,
            newest: Shelf::best(root).last(),
            silent_for: progress.silent_for,
            problem,
        })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = |number: u64| {
            if number == 0 {
                "none known".into()
            } else {
                format!("version {number}")
            }
        };
        writeln!(
            out,
            "in force: {}\nnewest:   {}",
            version(self.version),
            version(self.newest)
        )?;
        if let Some(seconds) = self.silent_for {
            writeln!(out, "heard:    {seconds} s ago")?;
        }
        if let Some(problem) = &self.problem {
            writeln!(out, "problem:  {problem}")?;
        }
        Ok(())
    }
}
