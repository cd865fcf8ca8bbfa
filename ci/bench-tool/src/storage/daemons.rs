//! A metadata server, a chunkserver and two mounts of one build of `MooseFS`, on loopback and with
//! their data in memory.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::loops::run_program;
use crate::measure::cpu_seconds_of;

/// The tmpfs that holds everything. It covers the host's directory only in this mount namespace.
const BASE_DIRECTORY: &str = "/run/lock";

/// The mount that the workloads use.
pub const WARM_MOUNT: &str = "/run/lock/mount";

/// A second mount of the same file system, whose caches know nothing of what was written to the
/// first.
pub const COLD_MOUNT: &str = "/run/lock/cold-mount";

/// An address on the loopback device: a chunkserver refuses a metadata server in 127.0.0.0/8.
const MASTER_ADDRESS: &str = "192.0.2.1";

/// Debian 13's programs need its own C library, which is unpacked with them.
const LIBRARY_DIRECTORY: &str = "usr/lib/x86_64-linux-gnu";

const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The running daemons. They exit with the PID namespace.
pub struct MooseFsDaemons {
    programs: PathBuf,
    children: Vec<Child>,
}

impl MooseFsDaemons {
    /// Starts the build that is unpacked in `programs`, and returns once a file can be written.
    pub fn start(programs: &Path) -> Result<Self> {
        ensure!(
            std::process::id() == 1,
            "a round needs namespaces of its own: use `bench --only storage`"
        );
        run_program("ip", &["link", "set", "lo", "up"])?;
        run_program("ip", &["address", "add", MASTER_ADDRESS, "dev", "lo"])?;
        run_program(
            "mount",
            &["-t", "tmpfs", "-o", "size=2G", "bench", BASE_DIRECTORY],
        )?;
        write_configuration()?;

        let mut daemons = Self {
            programs: programs.to_owned(),
            children: Vec::new(),
        };
        daemons.spawn(
            "usr/sbin/mfsmaster",
            &["-f", "-c", &format!("{BASE_DIRECTORY}/master.cfg")],
        )?;
        daemons.wait_for("the metadata server", || {
            TcpStream::connect((MASTER_ADDRESS, 9421)).is_ok()
        })?;
        daemons.spawn(
            "usr/sbin/mfschunkserver",
            &["-f", "-c", &format!("{BASE_DIRECTORY}/chunkserver.cfg")],
        )?;

        for point in [WARM_MOUNT, COLD_MOUNT] {
            daemons.spawn("usr/bin/mfsmount", &[point, "-f", "-H", MASTER_ADDRESS])?;
            let is_mounted =
                || fs::read_to_string("/proc/mounts").is_ok_and(|mounts| mounts.contains(point));
            daemons.wait_for(point, is_mounted)?;
        }

        daemons.wait_for("the chunkserver", || write_probe().is_ok())?;
        Ok(daemons)
    }

    /// The CPU time that all daemons have used so far, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        self.children
            .iter()
            .map(|child| cpu_seconds_of(child.id()))
            .sum()
    }

    fn spawn(&mut self, program: &str, args: &[&str]) -> Result<()> {
        let path = self.programs.join(program);
        let libraries = self.programs.join(LIBRARY_DIRECTORY);
        let loader = libraries.join("ld-linux-x86-64.so.2");
        let mut command = if loader.exists() {
            let mut through_loader = Command::new(loader);
            through_loader
                .arg("--library-path")
                .arg(libraries)
                .arg(&path);
            through_loader
        } else {
            Command::new(&path)
        };

        let log = File::options()
            .create(true)
            .append(true)
            .open(format!("{BASE_DIRECTORY}/log"))?;
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.children.push(
            command
                .spawn()
                .with_context(|| format!("starting {}", path.display()))?,
        );
        Ok(())
    }

    fn wait_for(&mut self, what: &str, is_ready: impl Fn() -> bool) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_ready() {
            let all_running = self
                .children
                .iter_mut()
                .all(|child| matches!(child.try_wait(), Ok(None)));
            let log = || fs::read_to_string(format!("{BASE_DIRECTORY}/log")).unwrap_or_default();
            ensure!(
                all_running && Instant::now() < deadline,
                "{what} did not come up:\n{}",
                log()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

/// Writes the configuration and the empty metadata.
fn write_configuration() -> Result<()> {
    for directory in ["master", "chunkserver", "disk", "mount", "cold-mount"] {
        fs::create_dir(format!("{BASE_DIRECTORY}/{directory}"))?;
    }

    // The daemons keep their priority, so that they do not starve the workload on a small machine.
    let common = "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0\n";
    let master = format!(
        "{common}DATA_PATH = {BASE_DIRECTORY}/master\nEXPORTS_FILENAME = {BASE_DIRECTORY}/exports.cfg\nATIME_MODE = 4\n"
    );
    let chunkserver = format!(
        "{common}DATA_PATH = {BASE_DIRECTORY}/chunkserver\nHDD_CONF_FILENAME = {BASE_DIRECTORY}/disks.cfg\nMASTER_HOST = {MASTER_ADDRESS}\n\
         HDD_FSYNC_BEFORE_CLOSE = 1\n"
    );
    for (name, text) in [
        ("master.cfg", master),
        ("chunkserver.cfg", chunkserver),
        ("exports.cfg", "* / rw,alldirs,maproot=0:0\n".to_owned()),
        ("disks.cfg", format!("{BASE_DIRECTORY}/disk\n")),
        ("master/metadata.mfs", "MFSM NEW".to_owned()),
    ] {
        fs::write(format!("{BASE_DIRECTORY}/{name}"), text)
            .with_context(|| format!("writing {name}"))?;
    }
    Ok(())
}

fn write_probe() -> std::io::Result<()> {
    let mut file = File::create(format!("{WARM_MOUNT}/probe"))?;
    file.write_all(b"probe")?;
    file.sync_all()
}
