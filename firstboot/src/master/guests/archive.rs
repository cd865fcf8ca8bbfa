//! The backup archives of a guest: which exist, how old they are, and which one may be restored.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use cias_platform::guests::vma;

use super::config::{self, Config};
use super::volume::NAS;
use crate::host::mounts;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::backup::{self, choose};
use crate::services::guests::own::Kind;
use crate::services::moosefs::steps::POINT;

/// How long reading the configuration at the start of a VM's archive may take.
const HEADER_TIMEOUT: Duration = Duration::from_mins(2);

/// The slowest acceptable read of a whole archive, in bytes per second. A read of a lost chunk
/// hangs for ever.
const SLOWEST_READ: u64 = 1_000_000;

/// The pause before a failed step of a restore or start is repeated: `MooseFS` is slow right after
/// a takeover.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Where vzdump puts a container's configuration in its archive.
const CONTAINER_CONFIG: &str = "./etc/vzdump/vps.conf";

/// Who wants a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// No administrator is involved, so any doubt about an archive is a refusal.
    Automatic,
    /// The administrator has run `cias dead`, `cias remove` or `cias rebuild`.
    Requested,
}

/// An archive that belongs to the guest.
#[derive(Clone, Debug)]
pub struct Archive {
    pub path: String,
    /// The guest as it was backed up.
    pub guest: Config,
    /// What the administrator should know about this choice.
    pub notes: Vec<String>,
}

/// The finished archives with a guest's id on `MooseFS` and on each NAS that answers, the newest
/// first. For the site's `gateway`, this node's own copy comes before them. Only file names are
/// read.
pub fn candidates(root: &Sysroot, kind: Kind, id: u32, gateway: Option<u32>) -> Vec<String> {
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    let is_reachable_nas = |path: &str| {
        path.starts_with(NAS) && mounts::answers(&system, path, Duration::from_secs(5))
    };

    let mut paths = Vec::new();
    for storage in config::storages(root).unwrap_or_default().values() {
        let Some(path) = storage.values.get("path") else {
            continue;
        };
        if Path::new(path).starts_with(POINT) || is_reachable_nas(path) {
            let names = root.names(&format!("{path}/dump"));
            let finished = choose::finished(&names, kind, id);
            paths.extend(
                finished
                    .into_iter()
                    .map(|name| format!("{path}/dump/{name}")),
            );
        }
    }
    sort_newest_first(&mut paths);

    own_copy(root, kind, id, gateway)
        .into_iter()
        .chain(paths)
        .collect()
}

/// The first of the [`candidates`]. For the gateway this does not wait for `MooseFS`.
pub fn newest(root: &Sysroot, kind: Kind, id: u32, gateway: Option<u32>) -> Option<String> {
    own_copy(root, kind, id, gateway)
        .or_else(|| candidates(root, kind, id, gateway).into_iter().next())
}

fn own_copy(root: &Sysroot, kind: Kind, id: u32, gateway: Option<u32>) -> Option<String> {
    let is_gateway = kind == Kind::Machine && gateway == Some(id);
    (is_gateway && root.has(backup::KEPT)).then(|| backup::KEPT.to_owned())
}

fn sort_newest_first(paths: &mut [String]) {
    paths.sort_by(|one, other| {
        Path::new(other)
            .file_name()
            .cmp(&Path::new(one).file_name())
    });
}

/// An archive's path with its age, for a message.
pub fn with_age(root: &Sysroot, path: &str) -> String {
    let Some(made) = made_at(root, path) else {
        return format!("{path} (age unknown)");
    };

    let minutes = SystemTime::now()
        .duration_since(made)
        .unwrap_or_default()
        .as_secs()
        / 60;
    match minutes {
        0..2 => format!("{path} (less than 2 minutes old)"),
        2..120 => format!("{path} ({minutes} minutes old)"),
        120..2880 => format!("{path} ({} hours old)", minutes / 60),
        _ => format!("{path} ({} days old)", minutes / 1440),
    }
}

/// When the backup was made. The file's modification time is exact unless the file was copied. The
/// time in its name is in the node's time zone, so it is used only if it is more than a day
/// earlier.
fn made_at(root: &Sysroot, path: &str) -> Option<SystemTime> {
    let modified = root
        .path(path)
        .metadata()
        .and_then(|file| file.modified())
        .ok()?;
    let original_name = if path == backup::KEPT {
        backup::source_of_kept(root)
    } else {
        Some(path.to_owned())
    };

    match original_name.as_deref().and_then(choose::time_as_utc) {
        Some(time_in_name) if time_in_name + Duration::from_hours(24) < modified => {
            Some(time_in_name)
        }
        _ => Some(modified),
    }
}

/// Chooses among the archives of one guest.
pub struct Chooser<'a> {
    pub system: &'a System<'a>,
    /// The guest's current configuration.
    pub guest: &'a Config,
    /// The id of the site's gateway VM, if it has one.
    pub gateway: Option<u32>,
    pub trigger: Trigger,
}

impl Chooser<'_> {
    /// The newest archive that belongs to the guest, for a plan. A VM's archive is not read to its
    /// end.
    pub fn own(&self) -> Result<Archive> {
        self.first(None, |path| self.identify(path))
    }

    /// The newest archive that belongs to the guest and is intact. `planned` is the one that
    /// another node has found.
    pub fn verified(&self, planned: &str) -> Result<Archive> {
        self.first(Some(planned), |path| {
            // A transient read error must not make an older archive the choice.
            with_retries(self.system, || {
                let archive = self.identify(path)?;
                if self.guest.kind == Kind::Machine {
                    let verify = vma::verify(path).limit(self.read_timeout(path));
                    self.system
                        .runner
                        .run(&verify)
                        .context("it is damaged or truncated")?;
                }
                Ok(archive)
            })
        })
    }

    /// The newest archive that passes `check`. Its notes say why each newer one was rejected.
    fn first(
        &self,
        planned: Option<&str>,
        check: impl Fn(&str) -> Result<Archive>,
    ) -> Result<Archive> {
        let root = &self.system.root;
        let Config { kind, id, .. } = self.guest;
        let mut rejected = Vec::new();
        let mut accept = |path: &str| match check(path) {
            Ok(mut archive) => {
                archive.notes.append(&mut rejected);
                Some(archive)
            }
            Err(error) => {
                rejected.push(format!("{} is not used: {error:#}", with_age(root, path)));
                None
            }
        };

        // The gateway's restore must not depend on MooseFS.
        if let Some(archive) =
            own_copy(root, *kind, *id, self.gateway).and_then(|path| accept(&path))
        {
            return Ok(archive);
        }

        let mut paths = candidates(root, *kind, *id, None);
        if let Some(planned) = planned
            && planned != backup::KEPT
            && !paths.iter().any(|path| path == planned)
        {
            paths.push(planned.to_owned());
        }
        sort_newest_first(&mut paths);
        if let Some(archive) = paths.iter().find_map(|path| accept(path)) {
            return Ok(archive);
        }

        if rejected.is_empty() {
            rejected.push("no archive of it was found on MooseFS or a NAS".to_owned());
        }
        Err(Class::Refused.error(rejected.join("; ")))
    }

    fn read_timeout(&self, path: &str) -> Duration {
        let size = self
            .system
            .root
            .path(path)
            .metadata()
            .map_or(0, |file| file.len());
        // A compressed archive may hold terabytes of empty blocks.
        Duration::from_mins(15) + Duration::from_secs(size / SLOWEST_READ)
    }

    /// Reads the configuration in an archive, and checks that it is the guest's. For a container
    /// `tar` reads the whole archive, which also verifies it.
    fn identify(&self, path: &str) -> Result<Archive> {
        let Config { kind, id, .. } = self.guest;
        let read = match kind {
            Kind::Machine => vma::print_config(path).limit(HEADER_TIMEOUT),
            Kind::Container => Command::new("tar")
                .args(["-x", "-O", "-f", path, CONTAINER_CONFIG])
                .limit(self.read_timeout(path)),
        };
        let text = self
            .system
            .runner
            .run(&read)
            .context("it cannot be read")?
            .stdout;

        let archived = Config::parse(*kind, *id, &text, &config::storages(&self.system.root)?);
        let notes = compare(self.guest, &archived, self.trigger)
            .map_err(|why| Class::Refused.error(why))?;
        Ok(Archive {
            path: path.to_owned(),
            guest: archived,
            notes,
        })
    }
}

/// Decides whether an archive belongs to `guest`. Proxmox VE keeps the archives of a destroyed
/// guest, and offers its id again. Returns notes for the administrator, or the reason for a
/// refusal.
fn compare(guest: &Config, archived: &Config, trigger: Trigger) -> Result<Vec<String>, String> {
    if !is_same_guest(guest, archived) {
        return Err(format!(
            "it holds another guest with this number: found {}, wanted {}",
            identity(archived),
            identity(guest)
        ));
    }

    let mut differences = Vec::new();
    if archived.name != guest.name {
        differences.push(format!(
            "the archive has the name {:?}, the guest {:?}",
            archived.name, guest.name
        ));
    }
    if archived.args != guest.args {
        differences.push(format!(
            "the archive has `args:` {:?}, the guest {:?}",
            archived.args, guest.args
        ));
    }

    if trigger == Trigger::Automatic && !differences.is_empty() {
        return Err(format!(
            "{}; `cias dead` restores it all the same",
            differences.join(", and ")
        ));
    }
    Ok(differences)
}

/// Whether two configurations describe the same guest: by a common MAC address, or by name if
/// either has no NIC.
pub fn is_same_guest(one: &Config, other: &Config) -> bool {
    if one.kind != other.kind {
        false
    } else if one.macs.is_empty() || other.macs.is_empty() {
        one.name == other.name
    } else {
        !one.macs.is_disjoint(&other.macs)
    }
}

/// A guest's name and MAC addresses, for a message.
pub fn identity(guest: &Config) -> String {
    let macs: Vec<&str> = guest.macs.iter().map(String::as_str).collect();
    if macs.is_empty() {
        format!("{:?} without a MAC address", guest.name)
    } else {
        format!("{:?} with {}", guest.name, macs.join(" and "))
    }
}

/// Tries `work` up to three times. A refusal is final.
pub(super) fn with_retries<T>(system: &System, work: impl Fn() -> Result<T>) -> Result<T> {
    for _ in 0..2 {
        match work() {
            Err(error) if Class::of(&error) != Class::Refused => {
                log::debug!("guests: will retry: {error:#}");
                system.runner.sleep(RETRY_PAUSE)?;
            }
            result => return result,
        }
    }
    work()
}
