//! Stand-ins for the programs that list, start and back up this node's guests: `qm`, `pvectl`,
//! `vzdump`, and `startall` behind the service pve-manager (docs/dev/facts.md 8, 16 and 19).

pub mod config;
mod emulator;
pub mod kvm;
pub mod migrate;
pub mod restore;
pub mod startall;
pub mod tool;
pub mod vzdump;
pub mod vzrestore;

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use config::VmConfig;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::db::vm::{self, GuestKind};
use crate::failure::die;
use crate::host::Host;
use crate::platform::Platform;
use crate::pve9::guests::identity;
use crate::pve9::rbd;
use crate::{etc_pve, pvesm};

/// How long `qm stop` waits between SIGTERM and SIGKILL.
const QUIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A guest of this node.
#[derive(Clone)]
pub struct Guest {
    pub id: u32,
    pub kind: GuestKind,
    pub config_path: PathBuf,
    pub config_text: String,
}

/// The directory with the configurations of a node's guests of this kind.
pub fn config_directory(host: &Host, node: &str, kind: GuestKind) -> PathBuf {
    let name = match kind {
        GuestKind::Qemu => "qemu-server",
        GuestKind::OpenVz => "openvz",
        GuestKind::Lxc => "lxc",
    };
    host.path(&format!("/etc/pve/nodes/{node}/{name}"))
}

/// All guests of this kind on this node, sorted by VMID.
pub fn local_guests(host: &Host, kind: GuestKind) -> Vec<Guest> {
    guests_on(host, &host.name(), kind)
}

fn guests_on(host: &Host, node: &str, kind: GuestKind) -> Vec<Guest> {
    let entries = std::fs::read_dir(config_directory(host, node, kind))
        .into_iter()
        .flatten()
        .flatten();
    let guest = |entry: std::fs::DirEntry| {
        let id = vm::vmid_of_file_name(&entry.file_name().to_string_lossy())?;
        let file = entry.path();
        let text = std::fs::read_to_string(&file).ok()?;
        Some(Guest {
            id,
            kind,
            config_path: file,
            config_text: text,
        })
    };
    let mut found: Vec<Guest> = entries.filter_map(guest).collect();
    found.sort_by_key(|guest| guest.id);
    found
}

/// The guest of this kind with the VMID `id`.
pub fn find_guest(host: &Host, kind: GuestKind, id: &str) -> Result<Guest> {
    find_guest_on(host, &host.name(), kind, id)
}

pub fn find_guest_on(host: &Host, node: &str, kind: GuestKind, id: &str) -> Result<Guest> {
    let found = guests_on(host, node, kind)
        .into_iter()
        .find(|guest| guest.id.to_string() == id);
    found.with_context(|| format!("no such VM ('{id}')"))
}

impl Guest {
    /// The value of a key in the configuration, without its snapshots.
    pub fn value(&self, key: &str) -> &str {
        let mut lines = self
            .config_text
            .lines()
            .take_while(|line| !line.starts_with('['));
        lines
            .find_map(|line| line.strip_prefix(key))
            .unwrap_or_default()
            .trim()
            .trim_matches('"')
    }

    fn pid_file(&self, host: &Host) -> PathBuf {
        let directory_name = match self.kind {
            GuestKind::Qemu => "qemu-server",
            GuestKind::OpenVz => "openvz",
            GuestKind::Lxc => "lxc",
        };
        host.path(&format!("/var/run/{directory_name}/{}.pid", self.id))
    }

    /// The `argv[0]` of the guest's process.
    fn process_name(&self) -> String {
        format!("guest-{}/kvm", self.id)
    }

    /// The id of the guest's process, if it is running.
    pub fn pid(&self, host: &Host) -> Option<i32> {
        let pid: i32 = std::fs::read_to_string(self.pid_file(host))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        // Another process may have the id by now.
        let command_line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let program = command_line.split(|byte| *byte == 0).next()?;
        (program == self.process_name().as_bytes()).then_some(pid)
    }

    /// The parsed configuration; only meaningful for a VM.
    pub fn config(&self) -> VmConfig {
        VmConfig::parse(&self.config_text)
    }

    /// Starts the guest if its disks exist. Quorum is not needed.
    pub fn start(&self, host: &Host) -> Result<()> {
        // In a task the exit code is 255, whatever the cause.
        self.require_unlocked()
            .map_err(|error| die(255, error.to_string()))?;
        self.launch(host, false)
    }

    /// Starts the guest's process. With `is_paused` the process waits for [`Self::resume`].
    pub fn launch(&self, host: &Host, is_paused: bool) -> Result<()> {
        if self.pid(host).is_some() {
            match self.kind {
                GuestKind::Qemu => bail!("VM {} already running", self.id),
                GuestKind::OpenVz | GuestKind::Lxc => {
                    return Err(die(25, format!("CT {} already running", self.id)));
                }
            }
        }

        self.record_task(host, "start");
        let config = self.config();
        for drive in config.drives().filter(config::Drive::has_file) {
            if let Ok(path) = pvesm::volume_path(host, drive.volume)
                && rbd::is_image(&path)
            {
                rbd::require_readable(host, &path)?;
                continue;
            }
            if let Some((storage, _)) = drive.volume.split_once(':') {
                pvesm::create_storage_path(host, storage)?;
            }
            ensure!(
                pvesm::volume_path(host, drive.volume)?.exists(),
                "volume '{}' does not exist",
                drive.volume
            );
        }

        let file = self.pid_file(host);
        std::fs::create_dir_all(file.with_file_name(""))
            .context("making the pid file's directory")?;
        if let Some(disk) = self.emulated_disk(host) {
            ensure!(
                !is_paused,
                "the stand-in of qm does not migrate a guest that QEMU runs"
            );
            return self.start_qemu(host, &disk);
        }

        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg0(self.process_name())
            .arg("-pidfile")
            .arg(file)
            .args(self.value("args:").split_whitespace());
        if is_paused {
            command.arg("-S");
        }
        for drive in config.drives().filter(|drive| !drive.is_cdrom()) {
            command
                .arg("-drive")
                .arg(pvesm::volume_path(host, drive.volume)?);
        }
        command
            .process_group(0)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        // The process prints a line once it holds the lock on its pid file.
        command
            .spawn()?
            .stdout
            .context("finding its output")?
            .read_exact(&mut [0])
            .context("start failed")
    }

    /// Resumes a process that was started paused.
    pub fn resume(&self, host: &Host) -> Result<()> {
        let pid = self
            .pid(host)
            .with_context(|| format!("VM {} not running", self.id))?;
        kill(Pid::from_raw(pid), kvm::RESUME_SIGNAL).context("resuming it")
    }

    /// Asks a VM's process to exit. One that hangs is killed by a task that outlasts it by a second.
    fn quit(&self, host: &Host, pid: Pid) -> Result<()> {
        kill(pid, Signal::SIGTERM).context("ending it")?;
        let started = Instant::now();
        while self.pid(host).is_some() {
            if started.elapsed() > QUIT_TIMEOUT {
                let title = format!(
                    "task UPID:{}:0:0:0:qmstop:{}:root@pam:",
                    host.name(),
                    self.id
                );
                let script = format!("kill -KILL {pid}; sleep 1; exit");
                Command::new("sh")
                    .arg0(title)
                    .args(["-c", &script])
                    .status()?;
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Ends the guest's process, if there is one.
    pub fn stop(&self, host: &Host) -> Result<()> {
        // Only the client of a second monitor can tell a clean exit from a kill, which is quicker.
        if let Some(pid) = self.pid(host)
            && self.value("args:").contains("-qmp")
        {
            self.quit(host, Pid::from_raw(pid))?;
        }
        if let Some(pid) = self.pid(host) {
            kill(Pid::from_raw(pid), Signal::SIGKILL).context("ending it")?;
        }
        // A guest that was not running has no pid file.
        let _ = std::fs::remove_file(self.pid_file(host));
        self.record_task(host, "stop");
        Ok(())
    }

    /// Adds a finished task to the node's list. The real programs also name shutdowns and
    /// migrations, and record failures.
    fn record_task(&self, host: &Host, action: &str) {
        let prefix = if self.kind == GuestKind::Qemu {
            "qm"
        } else {
            "vz"
        };
        let now = crate::clock::unix_now();
        let line = format!(
            "UPID:{}:{:08X}:00000000:{now:08X}:{prefix}{action}:{}:root@pam: {now:08X} OK\n",
            host.name(),
            std::process::id(),
            self.id
        );
        let directory = host.path("/var/log/pve/tasks");
        let written = std::fs::create_dir_all(&directory)
            .and_then(|()| {
                std::fs::File::options()
                    .create(true)
                    .append(true)
                    .open(directory.join("index"))
            })
            .and_then(|mut list| list.write_all(line.as_bytes()));
        if let Err(error) = written {
            eprintln!("unable to write the list of tasks: {error}");
        }
    }

    fn require_unlocked(&self) -> Result<()> {
        match self.value("lock:") {
            "" => Ok(()),
            lock => Err(die(25, format!("VM is locked ({lock})"))),
        }
    }

    /// Locks the guest for the given reason, or with `None` removes any lock.
    pub fn set_lock(&self, reason: Option<&str>) -> Result<()> {
        self.set_value("lock", reason)
    }

    /// Sets or removes a key. Writing to /etc/pve needs quorum.
    pub fn set_value(&self, key: &str, value: Option<&str>) -> Result<()> {
        let mut config = self.config();
        match value {
            Some(value) => config.values.insert(key.to_owned(), value.to_owned()),
            None => config.values.remove(key),
        };
        match Platform::current() {
            Platform::Pve3 => etc_pve::write(&self.config_path, config.to_string().as_bytes()),
            Platform::Pve9 => identity::write_config(&self.config_path, &config),
        }
    }
}
