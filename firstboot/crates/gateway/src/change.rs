//! A change of `router.toml`, from the command to being in force. It is the same on a node and in VM 100: the
//! Master stores it, and VM 100 fetches it. Only an appliance that was never given a Master keeps it itself.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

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

/// How long VM 100 may take to fetch a version, and to put it in force.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_mins(5));

/// What a command has done.
#[derive(Debug, Serialize)]
pub struct Done {
    /// The version that is in force; nothing for a file.
    pub version: Option<u64>,
    /// The text is another than before.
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

/// The Master that this machine follows; nothing in an appliance that stands alone.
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

/// Changes the text of the newest version with `edit`, and waits until the result is in force.
pub fn edit(system: &System, note: &str, edit: impl Fn(&str) -> Result<String>) -> Result<Done> {
    change(system, |base| {
        let text = edit(&base.ok_or_else(store::none)?.text)?;
        // With the first line of the copy, so that findings name its lines.
        tell(system, &load::load(NAME, &format!("\n{text}"))?.warnings);
        Ok(Version::new(0, note, &text))
    })
}

/// Changes a plain file with `edit`, and puts nothing in force.
pub fn edit_file(
    system: &System,
    path: &Path,
    edit: impl Fn(&str) -> Result<String>,
) -> Result<Done> {
    let before = load::text(path)?;
    let text = edit(&before)?;
    tell(
        system,
        &load::load(&path.display().to_string(), &text)?.warnings,
    );
    if text != before {
        files::rewrite(&path.canonicalize()?, &text)?;
    }
    Ok(Done {
        version: None,
        changed: text != before,
    })
}

/// Makes the file at `path` the newest version, and waits until it is in force.
pub fn apply(system: &System, path: &Path) -> Result<Done> {
    let file = path.display().to_string();
    let whole = load::text(path)?;
    tell(system, &load::load(&file, &whole)?.warnings);
    let (made_from, text) = copy::unmarked(&whole);
    let done = change(system, |base| {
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
    if !done.changed && appliance::is_here(&system.root) {
        // The certificates may be new, or somebody has changed the rules by hand.
        appliance::again(system)?;
    }
    Ok(done)
}

/// Brings back the version `number`, or else the one before that which is in force.
pub fn rollback(system: &System, number: Option<u64>) -> Result<Done> {
    let known = store::versions(&system.root)?;
    change(system, |base| {
        let origin = base.ok_or_else(store::none)?.origin();
        let fits =
            |old: &&Version| number.map_or(old.number < origin, |number| old.number == number);
        let Some(old) = known.iter().rfind(fits) else {
            let found = number.map_or(format!("no version before {origin}"), |number| {
                format!("no version {number}")
            });
            return Err(store::unknown(&found));
        };
        tell(system, &load::load(NAME, &old.text)?.warnings);
        Ok(restoring(old, 0, &format!("rollback to {}", old.number)))
    })
}

fn restoring(old: &Version, number: u64, note: &str) -> Version {
    Version {
        restores: Some(old.origin()),
        ..Version::new(number, note, &old.text)
    }
}

fn tell(system: &System, warnings: &[String]) {
    for warning in warnings {
        system.log.say(&format!("warning: {warning}"));
    }
}

/// Gives a number to what `make` makes of the newest version, and has it put in force.
fn change(system: &System, make: impl Fn(Option<&Version>) -> Result<Version>) -> Result<Done> {
    let _turn = turn(&system.root, "change")?;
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
    let done = Done {
        version: Some(if changed { version.number } else { last }),
        changed,
    };
    match master.zip(base) {
        Some((master, base)) if changed => by_master(system, &master, &base, version)?,
        Some((master, _)) => await_in_force(system, &master, last)?,
        None if changed => appliance::put_in_force(system, &version, None)?,
        None => {}
    }
    Ok(done)
}

/// Has the Master store `version`. If VM 100 cannot put it in force, `base` becomes the newest again.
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
            system.log.say(&format!(
                "warning: version {number} is still the newest: {error:#}"
            ));
        }
    }
    if let Err(error) = store::follow(&system.root) {
        system
            .log
            .say(&format!("warning: copying router.toml: {error:#}"));
    }
    result
}

fn await_in_force(system: &System, master: &Master, number: u64) -> Result<()> {
    let began = Instant::now();
    let mut has_told = false;
    loop {
        let progress = master.ask::<Progress>(&Ask::Progress).unwrap_or_default();
        match progress.report {
            Some(report) if report.version >= number => return Ok(()),
            Some(store::Report {
                failed: Some((bad, why)),
                ..
            }) if bad == number => {
                return Err(NotInForce(why).into());
            }
            _ => {}
        }
        if began.elapsed() > PATIENCE.0 {
            if progress.fetched < number || began.elapsed() > PATIENCE.1 {
                return Err(Class::TryLater.error(format!(
                    "version {number} is stored, but the gateway is silent: it takes it when it is back, and \
                     `cias gateway status` tells"
                )));
            }
            if !std::mem::replace(&mut has_told, true) {
                system
                    .log
                    .say(&format!("the gateway is still at work on version {number}"));
            }
        }
        system.runner.sleep(Duration::from_millis(200))?;
    }
}

/// What `cias gateway status` shows.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The version that is in force: 0 for none, and on a node also if the gateway was not heard.
    pub version: u64,
    /// The newest version that this machine knows.
    pub newest: u64,
    /// Seconds since the Master last heard the gateway.
    pub silent_for: Option<u64>,
    /// What keeps the newest version from being in force, or from being known.
    pub problem: Option<String>,
}

impl Status {
    /// Asks the Master, if there is one.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let asked = master(root)?
            .map(|master| master.ask::<Progress>(&Ask::Progress))
            .transpose();
        let (progress, silence) = match asked {
            Ok(progress) => (progress.unwrap_or_default(), None),
            Err(error) => (Progress::default(), Some(format!("{error:#}"))),
        };
        let report = progress.report.unwrap_or_default();
        let version = if appliance::is_here(root) {
            appliance::stamp(root).number
        } else {
            report.version
        };
        let problem = silence.or(report.failed.map(|(_, why)| why));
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
        self.silent_for
            .iter()
            .try_for_each(|seconds| writeln!(out, "heard:    {seconds} s ago"))?;
        self.problem
            .iter()
            .try_for_each(|problem| writeln!(out, "problem:  {problem}"))
    }
}
