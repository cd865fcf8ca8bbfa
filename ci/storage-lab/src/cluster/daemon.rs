//! Configures, starts and stops the MooseFS daemons of a node.

use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::PoisonError;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Node, Plan, Programs};
use crate::host::{Host, output_of, wait_until};

/// This address moves to the node that starts a metadata server.
pub const MASTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);

/// Runs its arguments in the background with the log `$0`, and prints their process id. They get a
/// session of their own as a real daemon does, because Linux shares the processors among sessions.
const DETACH: &str =
    r#"(read -r pid _ </proc/self/stat; echo "$pid"; exec setsid "$@" >>"$0" 2>&1) &"#;

/// The mount looks its writers up in `/proc`, by their ids in the sandbox, whose own `/proc` is the
/// caller's. What the mount adds below `/run` is still shared with the sandbox.
const OWN_PROC: [&str; 3] = ["unshare", "--propagation=unchanged", "--mount-proc"];

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Daemon {
    Master,
    Metalogger,
    Chunkserver,
    Mount,
}

impl Daemon {
    /// In the order in which they start.
    pub const ALL: [Self; 4] = [
        Self::Master,
        Self::Metalogger,
        Self::Chunkserver,
        Self::Mount,
    ];

    pub fn program(self) -> &'static str {
        match self {
            Self::Master => "mfsmaster",
            Self::Metalogger => "mfsmetalogger",
            Self::Chunkserver => "mfschunkserver",
            Self::Mount => "mfsmount",
        }
    }
}

impl Node {
    /// Writes the empty metadata, and settings like those of a real node.
    pub(super) fn configure(&self, plan: &Plan) -> Result<()> {
        let exports = self.path("mfsexports.cfg");
        fs::write(&exports, "* / rw,alldirs,admin,maproot=0:0\n* . rw\n")?;
        fs::write(
            self.disks_file(),
            format!("{} {}\n", self.data().display(), plan.disk_suffix),
        )?;

        let address = self.address();
        let client = format!(
            "BIND_HOST = {address}\nMASTER_HOST = {MASTER_ADDRESS}\nMASTER_RECONNECTION_DELAY = 1"
        );
        let master = format!("EXPORTS_FILENAME = {}\nATIME_MODE = 4", exports.display());
        let chunkserver = format!(
            "{client}\nHDD_CONF_FILENAME = {}",
            self.disks_file().display()
        );
        for (daemon, own) in [
            (Daemon::Master, master),
            (Daemon::Metalogger, client),
            (Daemon::Chunkserver, chunkserver),
        ] {
            fs::create_dir(self.state(daemon))?;
            // The daemons keep their priority, so that they starve nothing on a small machine.
            self.set(
                daemon,
                "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0",
            )?;
            self.set(
                daemon,
                &format!("DATA_PATH = {}\n{own}", self.state(daemon).display()),
            )?;
        }
        self.set(
            Daemon::Mount,
            &format!("mfsmaster={MASTER_ADDRESS},mfsbind={address}"),
        )?;
        self.set(
            Daemon::Mount,
            "mfsnice=0,mfsioretries=1000000000,mfsfsyncmintime=0",
        )?;
        if plan.has_key {
            self.require_key()?;
        }
        for (daemon, line) in &plan.settings {
            self.set(*daemon, line)?;
        }
        Ok(fs::write(
            self.state(Daemon::Master).join("metadata.mfs"),
            "MFSM NEW",
        )?)
    }

    /// One of the daemon's files that no power cut affects.
    fn file(&self, daemon: Daemon, extension: &str) -> PathBuf {
        self.path(daemon.program()).with_extension(extension)
    }

    /// The daemon's `DATA_PATH`, on the system disk.
    pub fn state(&self, daemon: Daemon) -> PathBuf {
        self.path("system").join(daemon.program())
    }

    pub fn settings_file(&self, daemon: Daemon) -> PathBuf {
        self.file(daemon, "cfg")
    }

    pub fn disks_file(&self) -> PathBuf {
        self.path("mfshdd.cfg")
    }

    /// Adds `KEY = value`, or an option of the mount, for the next start or reload. The last one wins.
    pub fn set(&self, daemon: Daemon, line: &str) -> Result<()> {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.settings_file(daemon))?;
        Ok(writeln!(file, "{line}")?)
    }

    /// Chooses the build for the next start.
    pub fn set_programs(&self, daemon: Daemon, programs: Programs) {
        self.other_programs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(daemon, programs);
    }

    pub(super) fn program(&self, daemon: Daemon) -> Result<PathBuf> {
        let others = self
            .other_programs
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let programs = others.get(&daemon).unwrap_or(&self.programs);
        let name = daemon.program();
        programs
            .find(name)
            .with_context(|| format!("this build of MooseFS has no {name}"))
    }

    /// What the daemon has logged in all of its runs.
    pub fn log(&self, daemon: Daemon) -> String {
        String::from_utf8_lossy(&fs::read(self.file(daemon, "log")).unwrap_or_default())
            .into_owned()
    }

    /// The daemon's process id, while it runs.
    pub fn pid(&self, daemon: Daemon) -> Option<Pid> {
        let pid = fs::read_to_string(self.file(daemon, "pid"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        // Another process may have taken the id, but its root has no such file.
        let seen_by_process = format!("/proc/{pid}/root/run/{}", self.name);
        let device = |path: PathBuf| fs::metadata(path).ok().map(|file| file.dev());
        (device(seen_by_process.into())? == device(self.path(""))?).then_some(Pid::from_raw(pid))
    }

    /// Returns once the daemon has initialised itself. A metadata server replays its change logs.
    pub fn start(&self, daemon: Daemon) -> Result<()> {
        self.start_under(daemon, &[])
    }

    /// Starts the daemon through a command that keeps the process id, such as `env` or `strace -D`.
    pub fn start_under(&self, daemon: Daemon, wrapper: &[&str]) -> Result<()> {
        let what = format!("{} on {}", daemon.program(), self.name);
        ensure!(self.pid(daemon).is_none(), "{what} is running already");

        let settings = self.settings_file(daemon);
        let mut command = self.command("sh");
        command.args(["-c", DETACH]).arg(self.file(daemon, "log"));
        if daemon == Daemon::Mount {
            command.args(OWN_PROC);
        }
        command.args(wrapper).arg(self.program(daemon)?).arg("-f");
        if daemon == Daemon::Mount {
            let options = fs::read_to_string(settings)?.trim().replace('\n', ",");
            command.arg(format!("/run/{}/mount", self.name));
            command.args(["-o", &options]);
        } else {
            command.arg("-c").arg(settings);
        }
        if daemon == Daemon::Master {
            self.take_master_address()?;
            let metadata = fs::read(self.state(daemon).join("metadata.mfs"));
            if !metadata.is_ok_and(|content| content == b"MFSM NEW") {
                self.trim_change_log()?;
                command.arg("-a");
            }
        }

        let starts = || {
            self.log(daemon)
                .matches("daemon initialized properly")
                .count()
        };
        let earlier_starts = starts();
        fs::write(self.file(daemon, "pid"), output_of(&mut command)?)?;
        let is_ready = || match daemon {
            Daemon::Mount => self.mount().join(".masterinfo").exists(),
            _ => starts() > earlier_starts,
        };
        let waited = wait_until(&what, || is_ready() || self.pid(daemon).is_none());
        ensure!(
            waited.is_ok() && is_ready(),
            "{what} did not start:\n{}",
            self.log(daemon)
        );
        Ok(())
    }

    /// A power cut can leave zeros or half a line after the last synced change, and the metadata
    /// server would then silently skip the whole log. A real node cuts that end off in the same
    /// way, in `restore_after_crash`.
    fn trim_change_log(&self) -> Result<()> {
        let path = self.state(Daemon::Master).join("changelog.0.mfs");
        if !path.exists() {
            return Ok(());
        }
        let log = fs::read(&path)?;
        let intact: usize = log
            .split_inclusive(|&byte| byte == b'\n')
            .take_while(|line| line.ends_with(b"\n") && !line.contains(&0))
            .map(<[u8]>::len)
            .sum();
        if intact < log.len() {
            let file = File::options().write(true).open(path)?;
            file.set_len(intact.try_into()?)?;
            file.sync_all()?;
        }
        Ok(())
    }

    fn take_master_address(&self) -> Result<()> {
        self.sandbox.shell(&format!(
            "for network in /run/netns/*; do
                nsenter --net=$network ip address flush to {MASTER_ADDRESS}/32
                nsenter --net=$network ip neighbour flush to {MASTER_ADDRESS}
            done
            nsenter --net=/run/netns/{} ip address add {MASTER_ADDRESS}/32 dev eth0",
            self.name
        ))
    }

    /// Ends the daemon in an orderly way.
    pub fn stop(&self, daemon: Daemon) -> Result<()> {
        self.end(daemon, Signal::SIGTERM)
    }

    /// Ends the daemon as a crash does: the page cache survives.
    pub fn kill(&self, daemon: Daemon) -> Result<()> {
        self.end(daemon, Signal::SIGKILL)
    }

    /// Returns once the signal has taken effect.
    pub fn pause(&self, daemon: Daemon) -> Result<()> {
        let pid = self.signal(daemon, Signal::SIGSTOP)?;
        wait_until(&format!("the pause of {}", daemon.program()), || {
            fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|line| line.contains(") T "))
        })
    }

    pub fn resume(&self, daemon: Daemon) -> Result<()> {
        self.signal(daemon, Signal::SIGCONT).map(drop)
    }

    pub fn reload(&self, daemon: Daemon) -> Result<()> {
        self.signal(daemon, Signal::SIGHUP).map(drop)
    }

    fn signal(&self, daemon: Daemon, signal: Signal) -> Result<Pid> {
        let pid = self.pid(daemon);
        let pid =
            pid.with_context(|| format!("{} is not running on {}", daemon.program(), self.name))?;
        kill(pid, signal)?;
        Ok(pid)
    }

    fn end(&self, daemon: Daemon, signal: Signal) -> Result<()> {
        let pid = self.signal(daemon, signal)?;
        if signal == Signal::SIGKILL {
            self.clean_up_after(daemon)?;
        }
        wait_until(
            &format!("the end of {} on {}", daemon.program(), self.name),
            || kill(pid, None).is_err() && !self.has_process_of(daemon),
        )?;
        self.clean_up_after(daemon)
    }

    /// A child of the metadata server outlives it for a moment, with a lock that the next start needs.
    fn has_process_of(&self, daemon: Daemon) -> bool {
        self.processes().into_iter().flatten().any(|pid| {
            fs::read_to_string(format!("/proc/{pid}/comm"))
                .is_ok_and(|name| name.starts_with(daemon.program()))
        })
    }

    /// A thread of `mfsmount` asks its own mount. If that is waiting, only a forced unmount lets a
    /// killed `mfsmount` end.
    pub(super) fn clean_up_after(&self, daemon: Daemon) -> Result<()> {
        if daemon == Daemon::Mount {
            self.sandbox.shell(&format!(
                "umount --force --lazy --no-canonicalize /run/{}/mount || true",
                self.name
            ))?;
        }
        Ok(fs::write(self.file(daemon, "pid"), "")?)
    }
}
