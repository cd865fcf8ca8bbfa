//! What the caller of each file operation may assume (docs/dev/storage.md, "Every call on a file").

mod confirmed;
mod killed;
mod repeated;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Cluster, Host, Node, wait_until};
use tempfile::NamedTempFile;

const MASTER: usize = 0;
const STORAGE: usize = 1;
const CALLER: usize = 2;

/// What the caller writes: `-P` for `qemu-io`, `-S` for `xfs_io`.
const PATTERN: u8 = 0x61;

/// Each of the three nodes can fail alone. The one with the chunkserver also has a mount.
fn start() -> Result<Option<Cluster>> {
    let Some(plan) = crate::plan(3) else {
        return Ok(None);
    };
    plan.daemons(MASTER, &[Master])
        .daemons(STORAGE, &[Chunkserver, Mount])
        .daemons(CALLER, &[Mount])
        .setting(Master, "WRITES_DELAY_INIT = 0")
        // Before each write the kernel asks for an attribute, which must not need the Master.
        .setting(Mount, "mfsxattrcacheto=600")
        .start()
        .map(Some)
}

/// A successor knows what this one does after a power cut: the saved metadata and the synced log.
fn take_over(cluster: &Cluster) -> Result<()> {
    cluster.cut_power(&[MASTER])?;
    cluster.power_on(&[MASTER])
}

fn cut_power_of_the_site(cluster: &Cluster) -> Result<()> {
    cluster.cut_power(&[MASTER, STORAGE, CALLER])?;
    cluster.power_on(&[MASTER, STORAGE])
}

fn bytes_at(node: &Node, name: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    File::open(node.mount().join(name))?.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// `qemu-io` or `xfs_io`, which makes one call at a time. It keeps its file open, because a close
/// would flush that.
struct Caller {
    /// The name of its file.
    name: String,
    child: Child,
    output: NamedTempFile,
    is_qemu: bool,
    calls: usize,
}

impl Caller {
    /// The file's path follows `line` without a space.
    fn open(node: &Node, line: &str, name: &str) -> Result<Self> {
        let script = format!(
            r#"read -r pid _ </proc/self/stat; echo "$pid"; ulimit -c 0; exec stdbuf -oL {line}"$0" 2>&1"#
        );
        let output = NamedTempFile::new()?;
        let mut shell = node.command("sh");
        shell.args(["-c", &script]).arg(node.mount().join(name));
        let mut caller = Self {
            name: name.to_owned(),
            child: shell
                .stdin(Stdio::piped())
                .stdout(output.reopen()?)
                .spawn()?,
            output,
            is_qemu: line.starts_with("qemu-io"),
            calls: 0,
        };
        caller.call("")?;
        Ok(caller)
    }

    fn xfs_io(node: &Node, name: &str, options: &str) -> Result<Self> {
        Self::open(node, &format!("xfs_io {options} "), name)
    }

    /// A VM with a raw disk. Proxmox VE turns QEMU's locks off.
    fn qemu(node: &Node, name: &str, cache: &str, aio: &str) -> Result<Self> {
        let image = format!("driver=raw,file.aio={aio},file.locking=off,file.filename=");
        Self::open(
            node,
            &format!("qemu-io -t {cache} --image-opts {image}"),
            name,
        )
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    fn begin(&mut self, commands: &str) -> Result<()> {
        // `qemu-io` prints a prompt after each line, and `xfs_io` needs a command that prints something.
        let end = if self.is_qemu { "\n" } else { "\nhelp quit\n" };
        let input = self.child.stdin.as_mut().context("the input is closed")?;
        input.write_all([commands, end].concat().as_bytes())?;
        self.calls += 1;
        Ok(())
    }

    fn has_returned(&self) -> bool {
        if self.is_qemu {
            self.said().matches("qemu-io> ").count() > self.calls
        } else {
            self.said().matches("exit the program").count() == self.calls
        }
    }

    /// Waits for the end of the call, which must succeed.
    fn finish(&self) -> Result<()> {
        wait_until("the end of a call", || self.has_returned()).with_context(|| self.said())?;
        // Only the errors of these programs have a colon.
        let said = self.said();
        let has_failed = said.contains(": ") || said.contains("failed");
        ensure!(!has_failed, "a call has failed: {said}");
        Ok(())
    }

    fn call(&mut self, commands: &str) -> Result<()> {
        self.begin(commands)?;
        self.finish()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.said().lines().next().unwrap_or_default().parse()?;
        Ok(kill(Pid::from_raw(pid), signal)?)
    }

    fn wait_for_exit(&mut self) -> Result<()> {
        wait_until("the end of a process that uses the mount", || {
            !matches!(self.child.try_wait(), Ok(None))
        })
    }
}

/// Fails if one of these calls returns within a second, although it should wait for the storage.
fn ensure_waiting(callers: &[Caller]) -> Result<()> {
    let start = Instant::now();
    let returned = || callers.iter().find(|caller| caller.has_returned());
    wait_until("a call that returns too early", || {
        returned().is_some() || start.elapsed() > Duration::from_secs(1)
    })?;
    match returned() {
        Some(caller) => bail!("{} did not wait: {}", caller.name, caller.said()),
        None => Ok(()),
    }
}
