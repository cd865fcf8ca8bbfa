//! The nodes' own guests. Each runs in a separate QEMU beside the nodes, on a disk that the
//! stand-in for `kvm` serves from inside its node. Its init script is `standins/sibling`.

use std::fs::File;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, ensure};
use nix::sys::socket::{Shutdown, shutdown};
use sha2::{Digest, Sha256};

use crate::base::{self, BaseImage};
use crate::net::{LAB_ADDRESS, LabNetwork};

/// One start of a guest.
struct GuestRun {
    node: String,
    console: PathBuf,
    qemu: Child,
}

impl Drop for GuestRun {
    fn drop(&mut self) {
        // QEMU ends by itself when its disk is gone, so errors are expected.
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}

/// One guest, which starts whenever a node asks for it, until this is dropped.
pub(crate) struct SiblingGuest {
    port: u16,
    listener: Arc<TcpListener>,
    starts: Arc<Mutex<Vec<GuestRun>>>,
}

impl SiblingGuest {
    /// The guest with the VMID `id`, whose consoles go to `directory`.
    pub(crate) fn new(
        net: &LabNetwork,
        base: &BaseImage,
        id: u16,
        directory: &Path,
    ) -> Result<Self> {
        let port = 10_000 + id;
        let listener = Arc::new(net.enter(|| Ok(TcpListener::bind((LAB_ADDRESS, port))?))?);
        let sibling = Self {
            port,
            listener: listener.clone(),
            starts: Arc::default(),
        };

        let boot_files = base::guest_boot_files(base, include_str!("../../../standins/sibling"))?;
        let directory = directory.to_owned();
        let starts = Arc::downgrade(&sibling.starts);
        std::thread::spawn(move || {
            // `accept` fails once the listener is shut down by `drop`.
            for (number, disk) in listener.incoming().map_while(Result::ok).enumerate() {
                let console = directory.join(format!("guest-{id}-{number}.console"));
                match (start_qemu(&boot_files, disk, console), starts.upgrade()) {
                    (Ok(started), Some(starts)) => locked(&starts).push(started),
                    (Ok(_), None) => {}
                    (Err(error), _) => eprintln!("lab: the guest {id} does not start: {error:#}"),
                }
            }
        });
        Ok(sibling)
    }

    /// The options with which the stand-in for `kvm` runs this guest.
    pub(crate) fn kvm_options(&self) -> String {
        format!("-sibling {LAB_ADDRESS}:{}", self.port)
    }

    /// For each start of the guest: the node's name, and the console's text.
    fn consoles(&self) -> Vec<(String, String)> {
        let read = |start: &GuestRun| {
            (
                start.node.clone(),
                std::fs::read_to_string(&start.console).unwrap_or_default(),
            )
        };
        locked(&self.starts).iter().map(read).collect()
    }

    /// The nodes on which the guest was started, in order.
    pub(crate) fn nodes(&self) -> Vec<String> {
        locked(&self.starts)
            .iter()
            .map(|start| start.node.clone())
            .collect()
    }

    /// How many blocks the guest has written on this node.
    pub(crate) fn blocks_on(&self, node: &str) -> usize {
        self.consoles()
            .iter()
            .filter(|(on, _)| on == node)
            .map(|(_, console_text)| acknowledged_blocks(console_text).count())
            .sum()
    }

    /// Whether the guest has noticed that it runs twice.
    pub(crate) fn has_seen_corruption(&self) -> bool {
        self.consoles()
            .iter()
            .any(|(_, console_text)| console_text.contains("spoilt"))
    }

    /// Fails unless each of the disk's `blocks` has its checksum, and no acknowledged block is
    /// missing.
    pub(crate) fn verify_blocks(&self, blocks: &str) -> Result<()> {
        for block in blocks.lines() {
            let (text, checksum) = block.rsplit_once(' ').unwrap_or_default();
            let wanted = format!("{:x}", Sha256::digest(format!("{text}\n")));
            ensure!(
                checksum == wanted,
                "found the guest's block {block:?} spoilt"
            );
        }

        for (_, console_text) in self.consoles() {
            for block in acknowledged_blocks(&console_text) {
                ensure!(
                    blocks.lines().any(|found| found == block),
                    "found the guest's block {block:?} lost"
                );
            }
        }
        Ok(())
    }
}

impl Drop for SiblingGuest {
    fn drop(&mut self) {
        if let Err(error) = shutdown(self.listener.as_raw_fd(), Shutdown::Both) {
            eprintln!("lab: shutting a listener down: {error}");
        }
    }
}

fn locked(starts: &Mutex<Vec<GuestRun>>) -> MutexGuard<'_, Vec<GuestRun>> {
    starts.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The blocks whose write the disk has acknowledged, according to the guest's console.
fn acknowledged_blocks(console: &str) -> impl Iterator<Item = &str> {
    console
        .split_inclusive('\n')
        .filter_map(|line| line.strip_prefix("wrote ")?.strip_suffix("\r\n"))
}

/// Boots the kernel in the directory `boot_files`. The connection `disk` first carries a line with
/// the node's name, and then serves the guest's disk over NBD.
fn start_qemu(boot_files: &Path, mut disk: TcpStream, console: PathBuf) -> Result<GuestRun> {
    let mut node = String::new();
    let mut byte = [0];
    loop {
        disk.read_exact(&mut byte)
            .context("reading the node's name")?;
        if byte == *b"\n" {
            break;
        }
        node.push(byte[0].into());
    }

    let log = File::create(&console).with_context(|| format!("making {}", console.display()))?;
    let qemu = Command::new("setpriv")
        .args(
            "--pdeathsig KILL qemu-system-x86_64 -nodefaults -display none -no-reboot -m 128"
                .split(' '),
        )
        .args("-kernel vmlinuz -initrd initrd.img -serial file:/dev/stdout".split(' '))
        .args("-blockdev driver=nbd,node-name=disk,server.type=fd,server.str=0".split(' '))
        .args(["-device", "virtio-blk-pci,drive=disk", "-append"])
        .arg(format!("{} panic=-1 NODE={node}", base::KERNEL_ARGS))
        .current_dir(boot_files)
        .stdin(OwnedFd::from(disk))
        .stdout(log)
        .stderr(File::create(console.with_extension("qemu"))?)
        .spawn()
        .context("starting QEMU")?;
    Ok(GuestRun {
        node,
        console,
        qemu,
    })
}
