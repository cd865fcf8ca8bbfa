//! A stand-in for `vzdump`. As a task of Proxmox VE it logs to stdout, the reason for a failure
//! included. It sends mail only if an address is given, and then for every job, successful or not.
//! Unlike the real one it ignores `vzdump.conf`, does not compress with lzo, and reads a running
//! container without a snapshot or a pause.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};

use super::vzrestore::SAVED_CONFIG;
use super::{Guest, find_guest, local_guests};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::failure::{die, exit_code};
use crate::host::Host;
use crate::vma::extents;
use crate::vma::header::{self, GUEST_CONFIG_NAME, VmaDevice};
use crate::{clock, getopt, pvesm};

/// One vzdump at a time on a node.
const LOCK_FILE: &str = "/var/run/vzdump.lock";

/// All options of 3.2; `mailnotification` came later.
const KNOWN_OPTIONS: &str = "all? bwlimit compress dumpdir exclude exclude-path ionice lockwait \
    mailto maxfiles mode node quiet? remove? script stdexcludes? stopwait storage tmpdir";

/// The backup of all guests of one command line.
struct BackupJob<'a> {
    host: &'a Host,
    directory: &'a Path,
    mode: &'a str,
    is_compressed: bool,
    is_quiet: bool,
    /// How many archives of a guest are kept; all if `None`.
    max_files: Option<usize>,
    /// The web interface's backups do not prune, and are refused at the limit.
    may_prune: bool,
    /// The timestamped log of the guest that is being backed up.
    guest_log: String,
}

pub fn run(args: &Args) -> Result<u8> {
    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }

    let host = Host::new();
    let (mut ids, options) = parse_args(&args.remaining)?;
    let named_ids = ids.clone();
    let is_on = |name: &str| options.get(name).is_some_and(|value| value == "1");
    if is_on("all") {
        let excluded: Vec<&str> = options
            .get("exclude")
            .map_or("", String::as_str)
            .split(',')
            .collect();
        ids = [
            local_guests(&host, GuestKind::Qemu),
            local_guests(&host, GuestKind::OpenVz),
        ]
        .iter()
        .flatten()
        .map(|guest| guest.id.to_string())
        .collect();
        ids.retain(|id| !excluded.contains(&id.as_str()));
    } else {
        ids.retain(|id| !is_on_another_node(&host, id));
        // Another node backs them up.
        if ids.is_empty() {
            return Ok(0);
        }
    }

    let option =
        |name: &str, default: &'static str| options.get(name).map_or(default, String::as_str);
    let storage = pvesm::create_storage_path(&host, option("storage", "local"))
        .map_err(|error| die(1, error.to_string()))?;
    let directory = storage.join("dump");
    fs::create_dir_all(&directory).with_context(|| format!("mkdir {}", directory.display()))?;

    let file = File::create(host.path(LOCK_FILE))
        .with_context(|| format!("can't open lock on file '{LOCK_FILE}'"))?;
    let _lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?;

    let storage_limit = pvesm::max_files_of(&host, option("storage", "local"));
    let max_files = options.get("maxfiles").unwrap_or(&storage_limit).parse()?;
    let mut job = BackupJob {
        host: &host,
        directory: &directory,
        mode: option("mode", "snapshot"),
        is_compressed: option("compress", "0") == "gzip",
        is_quiet: is_on("quiet"),
        max_files: Some(max_files).filter(|count| *count > 0),
        may_prune: option("remove", "1") == "1",
        guest_log: String::new(),
    };

    let shown_args: Vec<String> = named_ids
        .into_iter()
        .chain(
            options
                .iter()
                .map(|(name, value)| format!("--{name} {value}")),
        )
        .collect();
    job.print(&format!(
        "INFO: starting new backup job: vzdump {}",
        shown_args.join(" ")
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

    if let Some(address) = options.get("mailto") {
        mail_report(&host, address, succeeded, &report)?;
    }
    if !succeeded && !job.is_quiet {
        eprintln!("job errors");
    }
    Ok(if succeeded { 0 } else { 255 })
}

/// Splits the arguments into VMIDs and options with their values.
fn parse_args(args: &[String]) -> Result<(Vec<String>, BTreeMap<String, String>)> {
    let line = getopt::parse(KNOWN_OPTIONS, args)?;
    let ids = line.operands.iter().flat_map(|list| list.split(','));
    let ids = ids.map(str::to_owned).collect();
    Ok((ids, BTreeMap::from_iter(line.options)))
}

/// Whether the guest belongs to another node. An unknown guest counts as local.
fn is_on_another_node(host: &Host, id: &str) -> bool {
    let text = std::fs::read_to_string(host.path("/etc/pve/.vmlist")).unwrap_or_default();
    let list: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    list["ids"][id]["node"]
        .as_str()
        .is_some_and(|node| node != host.name())
}

impl BackupJob<'_> {
    fn print(&self, line: &str) {
        if !self.is_quiet {
            println!("{line}");
        }
    }

    fn log(&mut self, line: &str) {
        self.print(line);
        let _ = writeln!(self.guest_log, "{} {line}", clock::log_timestamp());
    }

    /// Writes the archive of one guest and its log, and returns whether the backup succeeded.
    fn back_up(&mut self, id: &str) -> Result<bool> {
        let Ok(guest) = find_guest(self.host, GuestKind::Qemu, id)
            .or_else(|_| find_guest(self.host, GuestKind::OpenVz, id))
        else {
            self.log(&format!(
                "ERROR: Backup of VM {id} failed - unable to find VM '{id}'"
            ));
            return Ok(false);
        };

        let kind = if guest.kind == GuestKind::Qemu {
            "qemu"
        } else {
            "openvz"
        };
        let started = Instant::now();
        let prefix = format!("vzdump-{kind}-{id}-");
        let name = format!("{prefix}{}", clock::file_timestamp());
        let limit = self.max_files.unwrap_or(usize::MAX);
        let is_full = !self.may_prune && archives_by_age(self.directory, &prefix)?.len() >= limit;
        let result = match guest.kind {
            _ if is_full => Err(anyhow::anyhow!(
                "only {limit} backup(s) allowed - please consider to remove old backup files."
            )),
            GuestKind::Qemu => self.back_up_vm(&guest, &name),
            GuestKind::OpenVz | GuestKind::Lxc => self.back_up_container(&guest, &name),
        };
        if result.is_ok() {
            // The new archive stays even if others are dated later.
            let mut older = archives_by_age(self.directory, &prefix)?;
            older.retain(|path| !path.to_string_lossy().contains(&name));
            remove_archives(older.into_iter().skip(limit - 1))?;
        }
        self.log(&match &result {
            Ok(()) => format!(
                "INFO: Finished Backup of VM {id} ({})",
                clock::format_duration(started.elapsed())
            ),
            Err(error) => format!("ERROR: Backup of VM {id} failed - {error:#}"),
        });
        fs::write(self.directory.join(format!("{name}.log")), &self.guest_log)
            .context("writing the log")?;
        Ok(result.is_ok())
    }

    fn back_up_vm(&mut self, guest: &Guest, name: &str) -> Result<()> {
        let id = guest.id;
        let is_running = guest.pid(self.host).is_some();
        self.log(&format!("INFO: Starting Backup of VM {id} (qemu)"));
        self.log(if is_running {
            "INFO: status = running"
        } else {
            "INFO: status = stopped"
        });

        if let Err(error) = guest
            .require_unlocked()
            .and_then(|()| guest.set_lock(Some("backup")))
        {
            self.log(&format!("INFO: {error:#}"));
            bail!(
                "command 'qm set {id} --lock backup' failed: exit code {}",
                exit_code(&error)
            );
        }

        self.log(&format!("INFO: update VM {id}: -lock backup"));
        self.log(&format!(
            "INFO: backup mode: {}",
            if is_running { self.mode } else { "stop" }
        ));
        self.log("INFO: ionice priority: 7");

        let archive = self.directory.join(format!(
            "{name}.vma{}",
            if self.is_compressed { ".gz" } else { "" }
        ));
        self.log(&format!("INFO: creating archive '{}'", archive.display()));
        if !is_running {
            self.log("INFO: starting kvm to execute backup task");
        }
        let written = self.write_archive(guest, &archive);
        if !is_running {
            self.log("INFO: stopping kvm after backup task");
        }
        find_guest(self.host, GuestKind::Qemu, &id.to_string())?.set_lock(None)?;

        written.with_context(|| format!("writing {}", archive.display()))?;
        self.log(&format!(
            "INFO: archive file size: {}KB",
            archive.metadata()?.len() / 1024
        ));
        Ok(())
    }

    /// Archives the private directory, with a temporary copy of the configuration in it
    /// (`PVE/VZDump/OpenVZ.pm`).
    fn back_up_container(&mut self, guest: &Guest, name: &str) -> Result<()> {
        let id = guest.id.to_string();
        self.log(&format!("INFO: Starting Backup of VM {id} (openvz)"));
        let private = match guest.value("VE_PRIVATE=") {
            "" => format!("/var/lib/vz/private/{id}"),
            directory => directory.replace("$VEID", &id),
        };
        let private = self.host.path(&private);

        fs::create_dir_all(private.join("etc/vzdump"))?;
        fs::write(private.join(SAVED_CONFIG), &guest.config_text)?;

        let (extension, action) = if self.is_compressed {
            ("tar.gz", "czpf")
        } else {
            ("tar", "cpf")
        };
        let archive = self.directory.join(format!("{name}.{extension}"));
        let partial = archive.with_extension("dat");
        self.log(&format!("INFO: creating archive '{}'", archive.display()));
        let packed = self.host.run(
            "tar",
            &[
                action,
                &partial.to_string_lossy(),
                "-C",
                &private.to_string_lossy(),
                ".",
            ],
        );
        fs::remove_dir_all(private.join("etc/vzdump"))?;
        packed?;
        Ok(fs::rename(&partial, &archive)?)
    }

    /// The archive gets its name only when it is complete.
    fn write_archive(&self, guest: &Guest, archive: &Path) -> Result<()> {
        let partial = archive.with_extension("dat");
        if guest.emulated_disk(self.host).is_some() {
            guest.while_frozen(self.host, || write_vma(self.host, guest, &partial))?;
        } else {
            write_vma(self.host, guest, &partial)?;
        }
        if self.is_compressed {
            let plain = archive.with_extension("tmp");
            fs::rename(&partial, &plain)?;
            compress(self.host, "gzip", &plain, &partial)?;
        }
        Ok(fs::rename(&partial, archive)?)
    }
}

/// Replaces the file `plain` by `partial`, which is the standard output of the compressor `filter`.
pub fn compress(host: &Host, filter: &str, plain: &Path, partial: &Path) -> Result<()> {
    let mut command = host.command(filter);
    let command = command.arg("-1").stdin(File::open(plain)?);
    let status = command.stdout(File::create(partial)?).status()?;
    fs::remove_file(plain)?;
    ensure!(status.success(), "command '{filter}' failed: {status}");
    Ok(())
}

/// The archives that have vzdump's own names, the newest first. No others are pruned.
pub fn archives_by_age(directory: &Path, prefix: &str) -> Result<Vec<PathBuf>> {
    let mut archives = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(prefix) else {
            continue;
        };
        let shape = rest.replace(|c: char| c.is_ascii_digit(), "0");
        let parts: Vec<&str> = shape.split('.').collect();
        if let ["0000_00_00-00_00_00", "tar" | "vma", compression @ ..] = &parts[..]
            && matches!(compression, [] | ["gz" | "lzo" | "zst"])
        {
            archives.push(directory.join(name));
        }
    }
    archives.sort_by(|one, other| other.cmp(one));
    Ok(archives)
}

/// Removes archives with their logs.
pub fn remove_archives(archives: impl Iterator<Item = PathBuf>) -> Result<()> {
    for archive in archives {
        fs::remove_file(&archive)?;
        // An archive from elsewhere has no log.
        let _ = fs::remove_file(archive.with_extension("").with_extension("log"));
    }
    Ok(())
}

/// Writes the guest's configuration and its disks into a new file.
pub fn write_vma(host: &Host, guest: &Guest, path: &Path) -> Result<()> {
    let config = guest.config().without_snapshots();
    let mut text = config.to_string();
    let mut devices = Vec::new();
    let mut disks = Vec::new();
    for drive in config.drives().filter(|drive| config.is_backed_up(drive)) {
        let disk = File::open(pvesm::volume_path(host, drive.volume)?)
            .with_context(|| format!("no such volume '{}'", drive.volume))?;
        let name = format!("drive-{}", drive.key);
        let storage = drive
            .volume
            .split_once(':')
            .map_or("", |(storage, _)| storage);
        writeln!(text, "#qmdump#map:{}:{name}:{storage}:raw:", drive.key)?;
        devices.push(VmaDevice {
            id: u8::try_from(devices.len() + 1)?,
            name,
            size: disk.metadata()?.len(),
        });
        disks.push(disk);
    }

    let mut output = BufWriter::new(File::create(path)?);
    output.write_all(&header::encode(
        &[(GUEST_CONFIG_NAME, text.as_bytes())],
        &devices,
    )?)?;

    for (device, disk) in devices.iter().zip(&disks) {
        extents::write(&mut output, device, disk)?;
    }
    Ok(output.into_inner()?.sync_all()?)
}

pub fn mail_report(host: &Host, address: &str, succeeded: bool, report: &str) -> Result<()> {
    let mut command = host.command("sendmail");
    let mut child = command
        .args(["-B", "8BITMIME", address])
        .stdin(Stdio::piped())
        .spawn();
    let child = child
        .as_mut()
        .map_err(|error| anyhow::anyhow!("unable to open 'sendmail' - {error}"))?;
    let state = if succeeded {
        "backup successful"
    } else {
        "backup failed"
    };
    let text = format!(
        "TO: {address}\nSUBJECT: vzdump backup status ({}) : {state}\n\n{report}",
        host.name()
    );
    if let Some(mut input) = child.stdin.take() {
        input.write_all(text.as_bytes()).context("writing a mail")?;
    }
    child.wait().context("waiting for sendmail")?;
    Ok(())
}
