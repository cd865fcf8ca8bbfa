//! Keeps a VM from a node whose QEMU is older than the VM's machine type. Proxmox VE refuses to
//! start it there.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::ClusterPeer;
use cias_cluster::remote;
use cias_host::system::{Sysroot, System};
use cias_host::{files, qmp};
use cias_platform::guests::GuestKind;
use cias_platform::guests::local::VM_PID_DIR;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::{capabilities, packages};
use serde::Deserialize;

use crate::local::processes;
use crate::{GuestMove, MoveMethod};

const QEMU_PACKAGE: &str = "pve-qemu-kvm";

/// QEMU's monitor serves one client at a time, and Proxmox VE may be using it.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(10);

/// A release of QEMU, or the machine type that came with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct QemuVersion {
    major: u32,
    minor: u32,
}

impl QemuVersion {
    /// Reads the beginning of `11.0.2-1` or `11.0+pve1`.
    fn parse(text: &str) -> Option<Self> {
        let (major, rest) = text.split_once('.')?;
        let minor = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        Some(Self {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }

    /// The version in options such as `type=pc-q35-11.0+pve1,viommu=intel`. Plain `q35` has none.
    fn of_machine(options: &str) -> Option<Self> {
        options.split([',', '-']).find_map(Self::parse)
    }
}

impl std::fmt::Display for QemuVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}.{}", self.major, self.minor)
    }
}

/// The QEMU that `node` has installed. `None` where there is nothing to compare: the release gets no
/// updates, or this node does not have Proxmox's package.
pub fn installed_on(
    system: &System,
    own_name: &str,
    node: &ClusterPeer,
) -> Result<Option<QemuVersion>> {
    let own = installed_here(&system.root)?;
    if own.is_none() || node.name == own_name {
        return Ok(own);
    }

    // This needs only dpkg, so the node may run any version of this program.
    let query = remote::ssh_command(system, node)?
        .arg(format!("dpkg-query --show {QEMU_PACKAGE}"))
        .timeout(Duration::from_mins(1));
    let asking = || format!("asking {} for its version of {QEMU_PACKAGE}", node.name);
    let output = system.runner.run(&query).with_context(asking)?;
    let version = output.stdout.split_whitespace().last().unwrap_or_default();
    QemuVersion::parse(version)
        .with_context(|| format!("{}: {version:?} is no version", asking()))
        .map(Some)
}

fn installed_here(root: &Sysroot) -> Result<Option<QemuVersion>> {
    if !capabilities::of(root).gets_updates {
        return Ok(None);
    }
    let status = files::read_editable(&root.path(packages::DPKG_STATUS_FILE))?.unwrap_or_default();
    let package = packages::parse_status(&status).find(|package| package.name == QEMU_PACKAGE);
    Ok(package.and_then(|package| QemuVersion::parse(package.version)))
}

/// What [`installed_on`] has found, by node. Asking takes a login, so a plan asks each node once.
pub type KnownVersions = BTreeMap<String, Option<QemuVersion>>;

/// Why `target` could not run a guest of this node, if its QEMU is too old.
pub(super) fn objection(
    system: &System,
    planned: &GuestMove,
    target: &ClusterPeer,
    known: &mut KnownVersions,
) -> Result<Option<String>> {
    if planned.kind != GuestKind::Vm {
        return Ok(None);
    }
    if !known.contains_key(&target.name) {
        let version = installed_on(system, &planned.from, target)?;
        known.insert(target.name.clone(), version);
    }
    let Some(found) = known[&target.name] else {
        return Ok(None);
    };
    let needed = needed_by(&system.root, planned)?;
    Ok(needed.filter(|needed| *needed > found).map(|needed| {
        format!(
            "it needs QEMU {needed}, and {} has {found}: run `cias update`",
            target.name
        )
    }))
}

/// A VM that starts again needs only the machine type that its configuration pins. One that keeps
/// running keeps its type, which by default is that of the QEMU that has booted it.
fn needed_by(root: &Sysroot, planned: &GuestMove) -> Result<Option<QemuVersion>> {
    let settings = GuestSettings::read(root, planned.kind, &planned.old_config())?;
    let pinned = settings.get("machine").and_then(QemuVersion::of_machine);
    if planned.method != MoveMethod::MigrateLive {
        return Ok(pinned);
    }

    Ok(machine_of_process(root, planned.id)
        .or(pinned)
        .or_else(|| version_of_process(root, planned.id))
        .or(installed_here(root)?))
}

/// A VM that has migrated here was started with the machine type that it had before.
fn machine_of_process(root: &Sysroot, id: u32) -> Option<QemuVersion> {
    let process = processes::running(root).remove(&id)?;
    let command_line = root.read_trimmed(&format!("/proc/{process}/cmdline"))?;
    let arguments: Vec<&str> = command_line.split('\0').collect();
    let options = arguments.windows(2).filter(|pair| pair[0] == "-machine");
    options
        .filter_map(|pair| QemuVersion::of_machine(pair[1]))
        .max()
}

/// After `apt full-upgrade`, a VM still runs the older program. Its monitor greets with that version.
fn version_of_process(root: &Sysroot, id: u32) -> Option<QemuVersion> {
    let socket = root.path(&format!("{VM_PID_DIR}/{id}.qmp"));
    let read_greeting = move || {
        let monitor = UnixStream::connect(socket).ok()?;
        monitor.set_read_timeout(Some(MONITOR_TIMEOUT)).ok()?;
        qmp::messages(&monitor).next()
    };
    // Even the connection waits if QEMU hangs.
    let greeting = cias_host::wait::within(MONITOR_TIMEOUT, read_greeting)??;
    QemuVersion::deserialize(&greeting["QMP"]["version"]["qemu"]).ok()
}
