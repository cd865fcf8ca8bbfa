//! One server in a container.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Output, Runner};
use cias_platform::Platform;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use storage_lab::SlowDisk;

use super::file_systems::FileSystems;
use super::network::Switch;
use super::slow_hardware;
use crate::backends::cgroup::ControlGroup;
use crate::backends::container::{self, Container};
use crate::backends::fuse::FuseConnections;
use crate::harness::install_run;
use crate::net::LabNetwork;
use crate::{base, cache, wait};

/// A server that has not ended this long after it was killed hangs on one of its mounts.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// A rack server boots the lab's whole base system from its own disks.
const BOOT_SCRIPT: &str = include_str!("boot.sh");

/// The same with systemd. The first argument is the server's control group.
const SYSTEMD_BOOT_SCRIPT: &str = concat!(
    "echo $$ >\"$1/cgroup.procs\" && shift || exit\n",
    include_str!("second-nic.sh"),
    include_str!("boot.sh")
);

/// What stands between the boot script and systemd.
const SYSTEMD_PREFIX: [&str; 6] = [
    "unshare",
    "--cgroup",
    "bash",
    "-c",
    include_str!("boot-systemd.sh"),
    "boot",
];

/// The prefix of every program on a server, which must not reach the host's clock, kernel or
/// devices.
const CONFINEMENT_PREFIX: [&str; 7] = [
    "setpriv",
    "--bounding-set",
    "-sys_time,-mknod,-sys_module,-sys_rawio,-syslog",
    "env",
    "-i",
    "PATH=/usr/sbin:/usr/bin",
    "HOME=/root",
];

/// The image files of a server's two disks.
pub(super) const DISK_FILES: [&str; 2] = ["system", "data"];

/// A whole server in a container. Dropping it cuts the power and keeps only the logs.
pub(crate) struct RackServer<'n> {
    net: &'n LabNetwork,
    number: usize,
    platform: Platform,
    directory: PathBuf,
    /// `None` while the server is off.
    running: RefCell<Option<Container>>,
    /// `None` while the server is off.
    file_systems: RefCell<Option<FileSystems>>,
    /// The control group of the last boot, if init is systemd.
    control_group: RefCell<Option<ControlGroup>>,
    pub(super) has_slow_hardware: bool,
    /// The disks of the last boot, if the hardware is slow.
    slow_disks: RefCell<Vec<SlowDisk>>,
    is_cable_pulled: Cell<bool>,
    boots: Cell<u32>,
}

impl<'n> RackServer<'n> {
    /// A server with copies of the disk images in the directory `disks`.
    pub(super) fn new(
        net: &'n LabNetwork,
        number: usize,
        platform: Platform,
        directory: PathBuf,
        disks: &Path,
    ) -> Result<Self> {
        for name in ["root", "changes"] {
            fs::create_dir_all(directory.join(name))?;
        }
        for disk in DISK_FILES {
            install_run::copy_sparse(&disks.join(disk), &directory.join(disk))?;
        }

        Ok(Self {
            net,
            number,
            platform,
            directory,
            running: RefCell::default(),
            file_systems: RefCell::default(),
            control_group: RefCell::default(),
            has_slow_hardware: false,
            slow_disks: RefCell::default(),
            is_cable_pulled: Cell::new(false),
            boots: Cell::new(0),
        })
    }

    /// Copies the disks into the directory `to`. The server must be off.
    pub(super) fn save(&self, to: &Path) -> Result<()> {
        self.wait_until_disks_free()?;
        fs::create_dir_all(to)?;
        for disk in DISK_FILES {
            install_run::copy_sparse(&self.directory.join(disk), &to.join(disk))?;
        }
        Ok(())
    }

    /// Replaces the `disks` by those in the directory `from`. The server must be off.
    pub(super) fn replace_disks(&self, from: &Path, disks: &[&str]) -> Result<()> {
        self.wait_until_disks_free()?;
        for disk in disks {
            cache::remove(&self.directory.join(disk))?;
            install_run::copy_sparse(&from.join(disk), &self.directory.join(disk))?;
        }
        Ok(())
    }

    /// Writes foreign data to the start of the data disk, so that the node leaves the disk alone.
    pub(crate) fn occupy_data_disk(&self) -> Result<()> {
        let mut disk = File::options()
            .write(true)
            .open(self.directory.join("data"))?;
        Ok(disk.write_all(&[b'x'; 4096])?)
    }

    /// Waits until the kernel has released the server's disks.
    fn wait_until_disks_free(&self) -> Result<()> {
        let is_free = |disk| {
            let call = Command::new("losetup")
                .arg("-j")
                .arg(self.directory.join(disk).display().to_string());
            HostRunner::unrestricted()
                .run(&call)
                .is_ok_and(|output| output.stdout.is_empty())
        };
        wait::until(Duration::from_mins(1), || {
            let are_slow_disks_free = !self.slow_disks.borrow().iter().any(SlowDisk::is_in_use);
            Ok((are_slow_disks_free && DISK_FILES.into_iter().all(is_free)).then_some(()))
        })?
        .with_context(|| format!("the disks of server {} stay in use", self.number))
    }

    /// The name of the server's port on the LAN's switch.
    pub(crate) fn port(&self) -> String {
        Switch::Lan.port(self.number)
    }

    /// A port may be gone already, so errors are expected.
    fn remove_ports(&self) {
        for switch in [Switch::Lan, Switch::Second] {
            let _ = self.net.remove_port(&switch.port(self.number));
        }
    }

    /// Writes and syncs a file on the server: at once if it is on, otherwise at its next boot.
    pub(crate) fn write_file(
        &self,
        path: &str,
        mode: u32,
        content: impl AsRef<[u8]>,
    ) -> Result<()> {
        let root = self
            .init_process()
            .map_or(self.directory.join("changes"), |init| {
                format!("/proc/{init}/root").into()
            });
        base::write_file(&root, path, mode, content)?;
        if let Some(file) = self.path(path) {
            File::open(file)?.sync_all()?;
        }
        Ok(())
    }

    /// Writes everything to the disks, as the kernel does within half a minute.
    pub(crate) fn sync_disks(&self) -> Result<()> {
        let file_systems = self.file_systems.borrow();
        file_systems.as_ref().map_or(Ok(()), FileSystems::sync)
    }

    /// Boots the server, and waits until init runs.
    pub(crate) fn power_on(&self) -> Result<()> {
        self.drop_unsynced()?;
        self.wait_until_disks_free()?;
        self.remove_ports();

        if self.has_slow_hardware {
            self.slow_disks
                .replace(slow_hardware::cover_disks(&self.directory)?);
            let started = self.start_container();
            slow_hardware::uncover_disks(&self.directory)?;
            started?;
            slow_hardware::finish_boot(self, self.net)?;
        } else {
            self.start_container()?;
        }

        if self.is_cable_pulled.get() {
            self.pull_cable()
        } else {
            Ok(())
        }
    }

    fn start_container(&self) -> Result<()> {
        let mut boot_command = match self.platform {
            Platform::Pve3 => self.sysvinit_boot_command()?,
            Platform::Pve9 => self.systemd_boot_command()?,
        };
        boot_command.stdin(Stdio::null());
        self.running
            .replace(Some(Container::start(&mut boot_command)?));
        self.boots.set(self.boots.get() + 1);

        let init = wait::until(Duration::from_mins(1), || Ok(self.init_process()))?
            .with_context(|| format!("it does not boot: {}", self.console()))?;
        self.file_systems.replace(Some(FileSystems::of(init)?));
        Ok(())
    }

    fn sysvinit_boot_command(&self) -> Result<process::Command> {
        let mut command = container::boot_command(BOOT_SCRIPT, &self.directory.join("console"))?;
        command
            .arg(&self.directory)
            .args([&self.number.to_string(), self.net.name()])
            .args(CONFINEMENT_PREFIX)
            // Otherwise init mounts the kernel's own /sys over ours, to look for a policy.
            .args(["SELINUX_INIT=YES", "/sbin/init"]);
        Ok(command)
    }

    fn systemd_boot_command(&self) -> Result<process::Command> {
        let control_group = ControlGroup::new()?;
        let mut command =
            container::boot_command(SYSTEMD_BOOT_SCRIPT, &self.directory.join("console"))?;
        command
            .arg(control_group.directory())
            .arg(&self.directory)
            .args([&self.number.to_string(), self.net.name()])
            .args(SYSTEMD_PREFIX)
            .args(CONFINEMENT_PREFIX)
            // Otherwise systemd takes the host's loop devices and swap for its own at a shutdown.
            .args(["container=lab", "/sbin/init"]);
        self.control_group.replace(Some(control_group));
        Ok(command)
    }

    /// How often the server has booted. A reset is only noticed by [`Self::is_on`].
    pub(crate) fn boot_count(&self) -> u32 {
        self.boots.get()
    }

    /// Takes the server's link down until [`Self::plug_cable`], even across a reboot.
    pub(crate) fn pull_cable(&self) -> Result<()> {
        self.is_cable_pulled.set(true);
        self.update_link()
    }

    /// Brings the server's link back up.
    pub(crate) fn plug_cable(&self) -> Result<()> {
        self.is_cable_pulled.set(false);
        self.update_link()
    }

    fn update_link(&self) -> Result<()> {
        let result = self.net.set_link(&self.port(), !self.is_cable_pulled.get());
        // A server that is off has no port.
        if self.init_process().is_some() {
            result
        } else {
            Ok(())
        }
    }

    fn first_process(&self) -> Option<Pid> {
        self.running.borrow().as_ref()?.first_process()
    }

    /// The first process, once it has become init. Until then it still sees the host's files.
    pub(super) fn init_process(&self) -> Option<Pid> {
        self.first_process().filter(|first| {
            fs::read_to_string(format!("/proc/{first}/comm"))
                .is_ok_and(|name| ["init\n", "systemd\n"].contains(&name.as_str()))
        })
    }

    /// Cuts the server's power. Whatever it has not synced is lost.
    pub(crate) fn power_off(&self) -> Result<()> {
        Self::power_off_together(&[self])
    }

    /// Cuts the power of several servers at one instant.
    pub(super) fn power_off_together(servers: &[&Self]) -> Result<()> {
        Self::halt_together(servers);
        for server in servers {
            server.drop_unsynced()?;
        }
        servers.iter().try_for_each(|server| server.kill())
    }

    /// Stops the servers' processes and removes their ports. So none reacts to the errors of its
    /// disks, and no FIN or RST tells the other servers of its end.
    pub(super) fn halt_together(servers: &[&Self]) {
        let processes: Vec<Pid> = servers
            .iter()
            .filter_map(|server| server.first_process())
            .flat_map(container::process_tree)
            .collect();

        // A process may be gone already.
        for process in processes {
            let _ = kill(process, Signal::SIGSTOP);
        }
        for server in servers {
            server.remove_ports();
        }
    }

    /// Discards the unsynced writes of a server that has halted or ended. The last lines of its logs
    /// are among them, so the logs are copied first.
    fn drop_unsynced(&self) -> Result<()> {
        let Some(file_systems) = self.file_systems.take() else {
            return Ok(());
        };

        let copies = self
            .directory
            .join(format!("log-of-boot-{}", self.boots.get()));
        fs::create_dir_all(&copies)?;
        for log in [
            "cias/agent.log",
            "cias/firstboot.log",
            "cias/master.log",
            "syslog",
        ] {
            // A server need not have each log.
            let _ = fs::copy(
                file_systems.path(&format!("/var/log/{log}")),
                copies.join(log.trim_start_matches("cias/")),
            );
        }
        file_systems.drop_unsynced()
    }

    fn kill(&self) -> Result<()> {
        let fuse_connections = self.init_process().map(FuseConnections::of);
        if let Some(first) = self.first_process() {
            kill(first, Signal::SIGKILL)?;
        }

        let Some(mut container) = self.running.take() else {
            return Ok(());
        };
        if let Some(fuse_connections) = fuse_connections
            && !container.exits_within(KILL_TIMEOUT)?
        {
            fuse_connections.abort()?;
        }
        container.wait_for_exit()
    }

    /// Whether the server is on. Boots it again if it has asked for a reboot, which the kernel
    /// reports as SIGHUP.
    pub(crate) fn is_on(&self) -> Result<bool> {
        let ended = self
            .running
            .borrow_mut()
            .as_mut()
            .map(Container::exit_status)
            .transpose()?
            .flatten();
        if let Some(status) = ended {
            self.running.take();
            // A shutdown has synced the disks, and a reset has not.
            self.drop_unsynced()?;
            if status.signal() == Some(Signal::SIGHUP as i32) {
                self.power_on()?;
            }
        }
        Ok(self.running.borrow().is_some())
    }

    /// All that the server's console has shown.
    pub(crate) fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join("console")).unwrap_or_default())
            .into_owned()
    }

    /// Prints the last lines of our logs, if the server is on.
    pub(super) fn print_ends_of_logs(&self) {
        const LINES: usize = 12;

        for name in ["agent", "firstboot", "keepalived", "master"] {
            // A server need not have each log.
            let path = self.path(&format!("/var/log/cias/{name}.log"));
            let Some(Ok(bytes)) = path.map(fs::read) else {
                continue;
            };

            let text = String::from_utf8_lossy(&bytes);
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("lab: the end of {name}.log on server {}:", self.number);
            for line in &lines[lines.len().saturating_sub(LINES)..] {
                eprintln!("  {line:.240}");
            }
        }
    }

    /// The host's path of a file on the server, while that is on.
    pub fn path(&self, path: &str) -> Option<PathBuf> {
        self.init_process()
            .map(|init| format!("/proc/{init}/root{path}").into())
    }

    /// Runs a line in root's shell, whatever its exit code.
    pub(crate) fn output(&self, line: &str) -> Result<Output> {
        HostRunner::unrestricted().output(
            &self
                .shell_command(line)?
                .timeout(wait::scaled(Duration::from_mins(12))),
        )
    }

    /// Starts a line in root's shell, unless the server is off. All that it prints goes to
    /// `output`.
    pub(crate) fn spawn(&self, line: &str, output: File) -> Result<Option<Child>> {
        let Ok(shell) = self.shell_command(line) else {
            return Ok(None);
        };
        let mut command = process::Command::new(shell.program());
        command
            .args(shell.arguments())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(Some(command.spawn()?))
    }

    /// The command that runs a line in root's shell.
    pub(crate) fn shell_command(&self, line: &str) -> Result<Command> {
        let init = self
            .init_process()
            .with_context(|| format!("server {} is off", self.number))?;
        Ok(container::enter_command(init)
            .args(CONFINEMENT_PREFIX)
            .args(["bash", "-c", line]))
    }

    /// Makes commands for programs of the host, which end with the server. They see the host's files,
    /// and the server's at [`Self::path`].
    pub(crate) fn host_programs(&self) -> Result<impl Fn(&str) -> process::Command> {
        let init = self
            .init_process()
            .with_context(|| format!("server {} is off", self.number))?;
        Ok(move |program: &str| {
            let mut command = process::Command::new("nsenter");
            command.args(["--target", &init.to_string(), "--net", "--pid", program]);
            command
        })
    }

    /// Runs a line that must end with `code` and print each of `parts`. Returns all that it
    /// printed.
    pub(crate) fn run_expecting(&self, line: &str, code: i32, parts: &[&str]) -> Result<String> {
        let output = self.output(line)?;
        let printed = output.stderr + &output.stdout;
        ensure!(
            output.code == code && parts.iter().all(|part| printed.contains(part)),
            "server {}: `{line}`: wanted exit code {code} and {parts:?}, found {}{}:\n{printed}",
            self.number,
            output.code,
            self.explain_kill(output.code)?
        );
        Ok(printed.trim().to_owned())
    }

    /// A reset kills the commands that run on the server, and their exit code alone does not say so.
    fn explain_kill(&self, code: i32) -> Result<&'static str> {
        if code == 128 + Signal::SIGKILL as i32
            && let Some(container) = self.running.borrow_mut().as_mut()
            && container.exits_within(Duration::from_secs(2))?
        {
            return Ok(", since the server was reset or powered off meanwhile");
        }
        Ok("")
    }

    /// Runs a line that must succeed, and returns all that it printed.
    pub(crate) fn run(&self, line: &str) -> Result<String> {
        self.run_expecting(line, 0, &[])
    }

    /// Runs a line that must succeed, and print exactly `wanted`.
    pub(crate) fn assert_output(&self, line: &str, wanted: &str) -> Result<()> {
        let found = self.run(line)?;
        ensure!(
            found == wanted,
            "server {}: `{line}`: found {found:?}, wanted {wanted:?}",
            self.number
        );
        Ok(())
    }
}

impl Drop for RackServer<'_> {
    /// Copies the logs out of the system disk, and removes the disks.
    fn drop(&mut self) {
        let logs = format!("rdump /var/log {}", self.directory.display());
        let copy = Command::new("debugfs")
            .args(["-c", "-R", &logs])
            .arg(self.directory.join("system").display().to_string());
        // Without the lab's hold on them, the file systems are unmounted cleanly.
        self.file_systems.take();
        let ended = self
            .power_off()
            .and_then(|()| self.wait_until_disks_free())
            .and_then(|()| HostRunner::unrestricted().run(&copy));
        if let Err(error) = ended.and_then(|_| {
            DISK_FILES
                .iter()
                .try_for_each(|disk| cache::remove(&self.directory.join(disk)))
        }) {
            eprintln!("lab: {error:#}");
        }
    }
}
