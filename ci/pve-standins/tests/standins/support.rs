//! Nodes of stand-ins on loopback. Each has a mounted directory, and a fake membership that the
//! test writes.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant, SystemTime};

pub const STANDINS_PROGRAM: &str = env!("CARGO_BIN_EXE_pve-standins");
/// How long a test waits for anything.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Skips the test unless it can mount a FUSE file system.
macro_rules! needs_fuse {
    () => {
        cias_host::needs_root!();
        cias_host::needs!(
            std::path::Path::new("/dev/fuse").exists(),
            "needs /dev/fuse"
        );
    };
}
pub(crate) use needs_fuse;

/// Waits until `condition` holds.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "waited {WAIT_TIMEOUT:?} for: {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A loopback address and port that is unique to this call and this test process. A free port from
/// the kernel would be free only until the next process asks for one.
pub fn unique_listen_address() -> String {
    static NEXT_HOST: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let number = NEXT_HOST.fetch_add(1, Ordering::Relaxed);
    assert!(
        number < u8::MAX,
        "this process has used up its loopback addresses"
    );
    // The port is below the kernel's ephemeral range.
    format!("127.{}.{low}.{number}:5407", 64 + (high & 63))
}

/// A node that runs only pmxcfs.
pub struct PmxcfsNode {
    pub id: u32,
    pub name: String,
    directory: tempfile::TempDir,
    listen_address: String,
    child: Option<Child>,
}

impl PmxcfsNode {
    /// A node that was never started. With `conf` it already has a cluster.conf and a key.
    pub fn new(id: u32, conf: Option<&str>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node = Self {
            id,
            name: format!("pve{id}"),
            directory,
            listen_address: unique_listen_address(),
            child: None,
        };
        for name in ["mnt", "lib"] {
            std::fs::create_dir(node.path(name)).unwrap();
        }
        if let Some(conf) = conf {
            std::fs::write(node.path("cluster.conf"), conf).unwrap();
            std::fs::write(node.path("lib/corosync.authkey"), [7; 128]).unwrap();
        }
        node
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    /// A path below the mount point.
    pub fn pve_path(&self, path: &str) -> PathBuf {
        self.path("mnt").join(path)
    }

    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.pve_path(path)).unwrap_or_default()
    }

    pub fn json(&self, path: &str) -> serde_json::Value {
        serde_json::from_str(&self.read(path)).unwrap()
    }

    /// The command that starts the daemon.
    pub fn command(&self, extra_args: &[&str]) -> Command {
        let mut command = Command::new(STANDINS_PROGRAM);
        command
            .args([
                "pmxcfs",
                "-f",
                "--address",
                "10.0.0.1",
                "--name",
                &self.name,
            ])
            .arg("--mount")
            .arg(self.path("mnt"))
            .arg("--folder")
            .arg(self.path("lib"))
            .arg("--cluster-conf")
            .arg(self.path("cluster.conf"))
            .arg("--pid-file")
            .arg(self.path("pid"))
            .arg("--membership")
            .arg(self.path("view"))
            .args(["--listen", &self.listen_address])
            .args(extra_args);
        command
    }

    pub fn start(&mut self, extra_args: &[&str]) {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path("log"))
            .unwrap();
        let child = self
            .command(extra_args)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
        let mounted = || self.pve_path("local").symlink_metadata().is_ok();
        wait_until(&format!("{} to mount", self.name), mounted);
    }

    /// Stops the daemon as the init script does.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let pid = nix::unistd::Pid::from_raw(child.id().cast_signed());
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
            child.wait().unwrap();
        }
    }

    /// Waits until the daemon has ended by itself.
    pub fn wait_for_exit(&mut self) {
        let child = self.child.as_mut().unwrap();
        wait_until("the end of pmxcfs", || child.try_wait().unwrap().is_some());
        self.child = None;
    }

    /// Power loss.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// What this node's cman sees from now on.
    pub fn set_view(&self, members: &[&Self], quorate: bool) {
        let members: serde_json::Map<String, serde_json::Value> = members
            .iter()
            .map(|node| (node.id.to_string(), node.listen_address.clone().into()))
            .collect();
        let view = serde_json::json!({ "me": self.id, "quorate": quorate, "members": members });
        std::fs::write(self.path("view.new"), view.to_string()).unwrap();
        std::fs::rename(self.path("view.new"), self.path("view")).unwrap();
    }

    /// The mode of something below the mount point.
    pub fn mode(&self, path: &str) -> u32 {
        self.pve_path(path)
            .symlink_metadata()
            .unwrap()
            .permissions()
            .mode()
            & 0o7777
    }
}

impl Drop for PmxcfsNode {
    fn drop(&mut self) {
        self.kill();
        // Fails if the daemon was never started or has unmounted cleanly.
        let _ = nix::mount::umount2(&self.path("mnt"), nix::mount::MntFlags::MNT_DETACH);
        if std::thread::panicking() {
            eprintln!(
                "{}: {}",
                self.name,
                std::fs::read_to_string(self.path("log")).unwrap_or_default()
            );
        }
    }
}

/// cluster.conf with `count` nodes of one vote each.
pub fn cluster_conf(count: u32) -> String {
    let node = |id| format!("<clusternode name=\"pve{id}\" votes=\"1\" nodeid=\"{id}\"/>");
    let nodes: String = (1..=count).map(node).collect();
    format!(
        "<?xml version=\"1.0\"?><cluster name=\"DLLL-CIAS\" config_version=\"{count}\"><cman keyfile=\"/k\"/><clusternodes>{nodes}</clusternodes></cluster>"
    )
}

/// The error number of something that failed.
pub fn errno<T>(result: std::io::Result<T>) -> Option<i32> {
    result.err().and_then(|error| error.raw_os_error())
}

/// Sets both times, as Perl's `utime` does.
pub fn set_times(path: &Path, time: SystemTime) -> std::io::Result<()> {
    let times = std::fs::FileTimes::new().set_accessed(time);
    std::fs::File::open(path)?.set_times(times.set_modified(time))
}
