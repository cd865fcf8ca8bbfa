//! Stand-ins for the programs that list, start and back up this node's guests: `qm`, `pvectl`, `vzdump`, and
//! `startall` behind the service pve-manager (docs/facts.md 8, 16 and 19).

mod disks;
mod emulator;
pub mod kvm;
pub mod startall;
pub mod tool;
pub mod transfer;
pub mod vzdump;

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::db::vm::{self, Kind};
use crate::host::Host;
use crate::pvesm;

/// A guest of this node.
pub struct Guest {
    /// Its number.
    pub id: u32,
    kind: Kind,
    file: PathBuf,
    text: String,
}

/// All guests of this kind on this node, in the order of their numbers.
pub fn all(host: &Host, kind: Kind) -> Vec<Guest> {
    let folder = match kind {
        Kind::Qemu => "/etc/pve/local/qemu-server",
        Kind::OpenVz => "/etc/pve/local/openvz",
    };
    let entries = std::fs::read_dir(host.path(folder)).into_iter().flatten().flatten();
    let guest = |entry: std::fs::DirEntry| {
        let id = vm::number(&entry.file_name().to_string_lossy())?;
        let file = entry.path();
        let text = std::fs::read_to_string(&file).ok()?;
        Some(Guest { id, kind, file, text })
    };
    let mut found: Vec<Guest> = entries.filter_map(guest).collect();
    found.sort_by_key(|guest| guest.id);
    found
}

/// The guest of this kind with the number `id`.
pub fn find(host: &Host, kind: Kind, id: &str) -> Result<Guest> {
    let found = all(host, kind).into_iter().find(|guest| guest.id.to_string() == id);
    found.with_context(|| format!("no such VM ('{id}')"))
}

impl Guest {
    /// The value of a key in the configuration, without its snapshots.
    pub fn value(&self, key: &str) -> &str {
        let mut lines = self.text.lines().take_while(|line| !line.starts_with('['));
        lines.find_map(|line| line.strip_prefix(key)).unwrap_or_default().trim().trim_matches('"')
    }

    fn pid_file(&self, host: &Host) -> PathBuf {
        let folder = if self.kind == Kind::Qemu { "qemu-server" } else { "openvz" };
        host.path(&format!("/var/run/{folder}/{}.pid", self.id))
    }

    /// The name under which its process runs.
    fn process(&self) -> String {
        format!("guest-{}/kvm", self.id)
    }

    /// The id of its process, if it runs.
    pub fn pid(&self, host: &Host) -> Option<i32> {
        let pid: i32 = std::fs::read_to_string(self.pid_file(host)).ok()?.trim().parse().ok()?;
        // Another process may have the id by now.
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        (line.split(|byte| *byte == 0).next() == Some(self.process().as_bytes())).then_some(pid)
    }

    /// Starts it, if its disks are there; quorum is not needed.
    pub fn start(&self, host: &Host) -> Result<()> {
        self.require_unlocked()?;
        if self.pid(host).is_some() {
            let what = if self.kind == Kind::Qemu { "VM" } else { "CT" };
            bail!("{what} {} already running", self.id);
        }
        for volume in self.volumes() {
            ensure!(pvesm::file_of(host, volume)?.exists(), "volume '{volume}' does not exist");
        }
        let file = self.pid_file(host);
        std::fs::create_dir_all(file.with_file_name("")).context("making its folder")?;
        if let Some(disk) = self.real_disk(host) {
            return self.emulate(host, &disk);
        }
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(self.process()).arg("-pidfile").arg(file).args(self.value("args:").split_whitespace());
        if let Some(volume) = self.volumes().next() {
            command.arg("-drive").arg(pvesm::file_of(host, volume)?);
        }
        command
            .process_group(0)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        command.spawn()?.stdout.context("finding its output")?.read_exact(&mut [0]).context("start failed")
    }

    /// Ends it.
    pub fn stop(&self, host: &Host) -> Result<()> {
        if let Some(pid) = self.pid(host) {
            let pid = nix::unistd::Pid::from_raw(pid);
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).context("ending it")?;
        }
        let _ = std::fs::remove_file(self.pid_file(host));
        Ok(())
    }

    fn require_unlocked(&self) -> Result<()> {
        let lock = self.value("lock:");
        ensure!(lock.is_empty(), "VM is locked ({lock})");
        Ok(())
    }

    /// Locks it for a backup, or takes any lock off; both need quorum, as they write.
    pub fn lock(&self, is_backup: bool) -> Result<()> {
        if is_backup {
            self.require_unlocked()?;
        }
        let (head, snapshots) = self.text.find("\n[").map_or((&*self.text, ""), |at| self.text.split_at(at));
        let kept = head.lines().filter(|line| !line.starts_with("lock:")).map(|line| format!("{line}\n"));
        let lock = if is_backup { "lock: backup\n" } else { "" };
        let text = format!("{lock}{}{snapshots}", kept.collect::<String>());
        let aside = self.file.with_extension(format!("conf.tmp.{}", std::process::id()));
        let done = std::fs::write(&aside, text).and_then(|()| std::fs::rename(&aside, &self.file));
        done.with_context(|| format!("unable to commit configuration file '{}'", self.file.display()))
    }

    /// The volumes of its drives.
    fn volumes(&self) -> impl Iterator<Item = &str> {
        let lines = self.text.lines().take_while(|line| !line.starts_with('['));
        let drives = lines.filter_map(|line| {
            let (key, value) = line.split_once(": ")?;
            let bus = key.trim_end_matches(|c: char| c.is_ascii_digit());
            (bus != key && ["ide", "sata", "scsi", "virtio"].contains(&bus)).then_some(value)
        });
        drives.filter_map(|value| value.split(',').next()).filter(|volume| *volume != "none")
    }
}
