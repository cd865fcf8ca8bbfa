//! A stand-in for `vzdump` of Proxmox VE 9.
//!
//! From transcript 03: the log up to the start of the copy, the names of the files, and the end of
//! a job that fails. The rest was read in the source. Of the retention rules only `keep-last` counts.
//! A container's archive has its volumes as whole files below [`VOLUME_DIRECTORY`], and not their
//! content.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::fcntl::{Flock, FlockArg};

use super::{all_local, require_unlocked};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::guests::Guest;
use crate::guests::vzdump::{archives_by_age, compress, mail_report, remove_archives, write_vma};
use crate::host::Host;
use crate::pve9::options::Options;
use crate::pve9::pvesm::retention_error;
use crate::pve9::{nodes, storage};
use crate::pvesm::schema::split_list;
use crate::{clock, pvesm};

pub const OPTIONS: &str = "all? bwlimit compress dumpdir exclude ionice lockwait mailnotification \
    mailto mode node notes-template notification-mode prune-backups quiet? remove? storage";

/// Where a container's archive has its configuration.
pub const SAVED_CONFIG: &str = "etc/vzdump/pct.conf";
/// Where it has its volumes, each under its key.
pub const VOLUME_DIRECTORY: &str = "stand-in-volumes";

/// One vzdump at a time on a node.
const LOCK_FILE: &str = "/var/run/vzdump.lock";

pub fn parse_args(args: &[String]) -> Result<Options> {
    Options::parse("vzdump {<vmid>} [OPTIONS]", OPTIONS, args)
}

/// Checks the values. `exclude` turns `all` on.
pub fn validate(options: &mut Options) -> Result<()> {
    options.require_one_of("compress", &["0", "1", "gzip", "lzo", "zstd"])?;
    options.require_one_of("mode", &["snapshot", "suspend", "stop"])?;
    if let Some(why) = options.get("prune-backups").and_then(retention_error) {
        return Err(options.invalid("prune-backups", &why));
    }
    for name in ["all", "exclude"] {
        if options.get("vmid").is_some() && !matches!(options.text(name), "" | "0") {
            return Err(options.invalid(name, "option conflicts with option 'vmid'"));
        }
    }
    if !options.text("exclude").is_empty() {
        options.values.insert("all".to_owned(), "1".to_owned());
    }
    Ok(())
}

pub fn require_guests(options: &Options) -> Result<()> {
    if options.is_on("all") || options.get("vmid").is_some() {
        return Ok(());
    }
    Err(options.invalid("vmid", "property is missing"))
}

pub fn is_running(host: &Host) -> bool {
    File::open(host.path(LOCK_FILE))
        .is_ok_and(|file| Flock::lock(file, FlockArg::LockExclusiveNonblock).is_err())
}

struct BackupJob<'a> {
    host: &'a Host,
    options: &'a Options,
    directory: PathBuf,
    /// How many archives of a guest are kept beside the protected ones; all if `None`.
    keep_last: Option<usize>,
    /// The timestamped log of the guest that is being backed up.
    guest_log: String,
}

#[expect(clippy::needless_pass_by_value, reason = "all programs have one type")]
pub fn run(host: &Host, args: Args) -> Result<u8> {
    let mut options = parse_args(&args.remaining)?;
    validate(&mut options)?;
    require_guests(&options)?;
    let ids = chosen_guests(host, &options);
    if ids.is_empty() && !options.is_on("all") {
        return Ok(0);
    }

    let mut job = BackupJob::new(host, &options)?;
    let file = File::create(host.path(LOCK_FILE))?;
    let _lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
    let mut line = split_list(options.text("vmid"));
    let given = options.values.iter().filter(|(name, _)| *name != "vmid");
    line.extend(given.map(|(name, value)| format!("--{name} {value}")));
    job.print(&format!(
        "INFO: starting new backup job: vzdump {}",
        line.join(" ")
    ));

    let mut report = String::new();
    let mut succeeded = true;
    for id in ids {
        succeeded &= job.back_up(&id)?;
        report += &std::mem::take(&mut job.guest_log);
    }
    job.print(if succeeded {
        "INFO: Backup job finished successfully"
    } else {
        "INFO: Backup job finished with errors"
    });

    if let Some(address) = options.get("mailto")
        && (!succeeded || options.text("mailnotification") != "failure")
        && let Err(error) = mail_report(host, address, succeeded, &report)
    {
        eprintln!("{error:#}");
    }
    ensure!(succeeded, "job errors");
    Ok(0)
}

/// The VMIDs for this node. One that no node has counts as local, and fails.
fn chosen_guests(host: &Host, options: &Options) -> Vec<String> {
    if options.get("node").is_some_and(|node| node != host.name()) {
        return Vec::new();
    }
    if options.is_on("all") {
        let excluded = split_list(options.text("exclude"));
        let ids = all_local(host).into_iter().map(|g| g.id.to_string());
        return ids.filter(|id| !excluded.contains(id)).collect();
    }

    let owners = nodes::guests(host);
    let mut ids = split_list(options.text("vmid"));
    ids.retain(|id| {
        let owner = id.parse().ok().and_then(|id| owners.get(&id));
        owner.is_none_or(|owner| owner.node == host.name())
    });
    ids
}

impl<'a> BackupJob<'a> {
    fn new(host: &'a Host, options: &'a Options) -> Result<Self> {
        let mut retention = options.text("prune-backups").to_owned();
        let directory = if let Some(directory) = options.get("dumpdir") {
            host.path(directory)
        } else {
            let id = options.get("storage").unwrap_or("local");
            if retention.is_empty() {
                retention += storage::find(host, id)?.value("prune-backups");
            }
            storage::activate_for(host, id, "backup")
                .with_context(|| format!("could not activate storage '{id}'"))?
                .join("dump")
        };

        let keep_last = retention
            .split(',')
            .find_map(|rule| rule.strip_prefix("keep-last=")?.parse().ok())
            .filter(|count| *count > 0);
        Ok(Self {
            host,
            options,
            directory,
            keep_last,
            guest_log: String::new(),
        })
    }

    fn print(&self, line: &str) {
        if !self.options.is_on("quiet") {
            println!("{line}");
        }
    }

    fn log(&mut self, line: &str) {
        self.print(line);
        let _ = writeln!(self.guest_log, "{} {line}", clock::date_and_time());
    }

    /// Writes the archive of one guest and its log, and returns whether the backup succeeded.
    fn back_up(&mut self, id: &str) -> Result<bool> {
        let mut guests = all_local(self.host).into_iter();
        let Some(guest) = guests.find(|guest| guest.id.to_string() == id) else {
            self.log(&format!(
                "ERROR: Backup of VM {id} failed - unable to find VM '{id}'"
            ));
            return Ok(false);
        };

        let kind = if guest.kind == GuestKind::Qemu {
            "qemu"
        } else {
            "lxc"
        };
        let started = Instant::now();
        self.log(&format!("INFO: Starting Backup of VM {id} ({kind})"));
        self.print(&format!(
            "INFO: Backup started at {}",
            clock::date_and_time()
        ));
        let prefix = format!("vzdump-{kind}-{id}-");
        let base = self
            .directory
            .join(prefix.clone() + &clock::file_timestamp());

        let result = self
            .require_free_slot(&prefix)
            .and_then(|()| self.archive_guest(&guest, &base));
        if let Err(error) = &result {
            self.log(&format!("ERROR: Backup of VM {id} failed - {error:#}"));
            self.print(&format!("INFO: Failed at {}", clock::date_and_time()));
        } else {
            self.prune(&prefix)?;
            let duration = clock::format_duration(started.elapsed());
            self.log(&format!("INFO: Finished Backup of VM {id} ({duration})"));
        }
        fs::write(base.with_extension("log"), &self.guest_log).context("writing the log")?;
        Ok(result.is_ok())
    }

    /// The archive gets its name only when it is complete.
    fn archive_guest(&mut self, guest: &Guest, base: &Path) -> Result<()> {
        let host = self.host;
        let state = super::state(host, guest);
        self.log(&format!("INFO: status = {state}"));
        require_unlocked(guest)?;
        let mode = match state {
            "running" => self.options.get("mode").unwrap_or("snapshot"),
            _ => "stop",
        };
        self.log(&format!("INFO: backup mode: {mode}"));
        self.log("INFO: ionice priority: 7");

        let is_machine = guest.kind == GuestKind::Qemu;
        let plain = base.with_extension(if is_machine { "vma" } else { "tar" });
        let (archive, filter) = match self.options.text("compress") {
            "zstd" => (plain.with_added_extension("zst"), Some("zstd")),
            "gzip" => (plain.with_added_extension("gz"), Some("gzip")),
            "1" | "lzo" => (plain.with_added_extension("lzo"), Some("lzop")),
            _ => (plain, None),
        };
        self.log(&format!(
            "INFO: creating vzdump archive '{}'",
            archive.display()
        ));
        if is_machine && guest.config().drives().all(|drive| drive.is_cdrom()) {
            self.log("INFO: backup contains no disks");
            self.log("INFO: starting diskless backup");
        }

        guest.set_lock(Some("backup"))?;
        let (temporary, partial) = (base.with_extension("tmp"), archive.with_extension("dat"));
        let written = write_archive(host, guest, &temporary, &partial, filter);
        // After a failure, either may be missing.
        let _ = fs::remove_dir_all(&temporary);
        if written.is_err() {
            let _ = fs::remove_file(&partial);
        }
        guest.set_lock(None)?;

        written?;
        fs::rename(&partial, &archive)?;
        let size = archive.metadata()?.len() / 1024;
        self.log(&format!("INFO: archive file size: {size}KB"));
        Ok(())
    }

    fn unprotected_archives(&self, prefix: &str) -> Result<Vec<PathBuf>> {
        let mut archives = archives_by_age(&self.directory, prefix)?;
        archives.retain(|archive| !archive.with_added_extension("protected").exists());
        Ok(archives)
    }

    /// A backup that may not prune is refused at the limit.
    fn require_free_slot(&self, prefix: &str) -> Result<()> {
        let Some(limit) = self.keep_last else {
            return Ok(());
        };
        ensure!(
            self.options.text("remove") != "0" || self.unprotected_archives(prefix)?.len() < limit,
            "There is a max backup limit of {limit} enforced by the target storage or the vzdump \
             parameters. Either increase the limit or delete old backups."
        );
        Ok(())
    }

    fn prune(&self, prefix: &str) -> Result<()> {
        let archives = self.unprotected_archives(prefix)?;
        remove_archives(
            archives
                .into_iter()
                .skip(self.keep_last.unwrap_or(usize::MAX)),
        )
    }
}

/// Writes the file `partial` by way of the directory `temporary`, through the compressor `filter`.
fn write_archive(
    host: &Host,
    guest: &Guest,
    temporary: &Path,
    partial: &Path,
    filter: Option<&str>,
) -> Result<()> {
    fs::create_dir_all(temporary)?;
    let plain = temporary.join("archive");
    if guest.kind == GuestKind::Lxc {
        write_tar(host, guest, temporary, &plain)?;
    } else if guest.emulated_disk(host).is_some() {
        guest.while_frozen(host, || write_vma(host, guest, &plain))?;
    } else {
        write_vma(host, guest, &plain)?;
    }

    let Some(filter) = filter else {
        return Ok(fs::rename(plain, partial)?);
    };
    compress(host, filter, &plain, partial)
}

/// A mount point is in the archive only if it has `backup=1`.
fn write_tar(host: &Host, guest: &Guest, temporary: &Path, tar: &Path) -> Result<()> {
    let config = guest.config().without_snapshots();
    fs::create_dir_all(temporary.join("etc/vzdump"))?;
    fs::write(temporary.join(SAVED_CONFIG), config.to_string())?;

    let volumes = temporary.join(VOLUME_DIRECTORY);
    fs::create_dir(&volumes)?;
    for mount in config.mount_points() {
        if mount.key == "rootfs" || mount.option("backup") == Some("1") {
            // A fresh copy on MooseFS may still get new times while tar reads it, which is an error.
            let volume = pvesm::volume_path(host, mount.volume)?;
            ensure!(volume.exists(), "no such volume '{}'", mount.volume);
            std::os::unix::fs::symlink(volume, volumes.join(mount.key))?;
        }
    }

    let (tar, directory) = (tar.to_string_lossy(), temporary.to_string_lossy());
    let [config, volumes] = [SAVED_CONFIG, VOLUME_DIRECTORY].map(|path| format!("./{path}"));
    host.run("tar", &["chSf", &tar, "-C", &directory, &config, &volumes])
}
