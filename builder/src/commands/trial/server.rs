//! One server of a trial: its hardware, its two boots, and what its console says.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process;

use anyhow::{Context, Result, bail, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::runner::process_without_secrets;
use cias_site::{HardwareId, MachineEntry, Site};

use super::disks::{DiskBus, DiskPlan, DiskRole, plan_disks};
use super::nics::{NicPlan, plan_nics, supporting_devices};
use super::switch::VirtualSwitch;
use super::{CHANGE_A_COPY, TryArgs};
use crate::io::host_tools::{QEMU, SETPRIV};
use crate::qemu::{BootMedia, QemuArgs, QemuProcess, has_kvm};

/// The node's program prints these on the first serial port, whatever the kernel's console is.
const MESSAGE_PREFIX: &str = "cias: ";
const INSTALLED_MESSAGE: &str = "cias: installation done";
pub(super) const STOPPED_MESSAGE: &str = "*** The installation stopped: ";

pub(super) const MASTER_MEMORY_MIB: u32 = 8192;

pub(super) struct ServerPlan {
    number: usize,
    /// The MAC address or serial number by which the site knows the server.
    pub(super) identity: String,
    /// The options for all but the disks and the NICs.
    board: QemuArgs,
    disks: Vec<DiskPlan>,
    nics: Vec<NicPlan>,
}

/// Whether only a server with a Master's minimum hardware may take that role.
pub(super) fn needs_full_size_master(site: &Site) -> bool {
    let has_priorities =
        site.role.priority.is_some() || site.nodes.machine.iter().any(|it| it.priority > Some(0));
    !has_priorities && !site.role.allow_small_master
}

pub(super) fn memory_mib(site: &Site, args: &TryArgs) -> u32 {
    match args.memory {
        Some(mib) => mib,
        None if needs_full_size_master(site) => MASTER_MEMORY_MIB,
        None if site.ceph.enable => 6144,
        None => 4096,
    }
}

/// The servers that the site knows. The founder is first, and those that are never Master are last.
pub(super) fn named_servers(site: &Site) -> Vec<MachineEntry> {
    let is_founder = |entry: &MachineEntry| {
        site.is_founder(&HardwareId {
            macs: Vec::from_iter(entry.mac.clone()),
            serial: entry.serial.clone(),
        })
    };
    let pinned = MachineEntry {
        mac: site.role.founder_mac.clone(),
        serial: site.role.founder_serial.clone(),
        ..MachineEntry::default()
    };

    let mut entries = site.nodes.machine.clone();
    if is_founder(&pinned) && !entries.iter().any(is_founder) {
        entries.push(pinned);
    }
    entries.sort_by_key(|entry| (!is_founder(entry), entry.priority == Some(0)));
    entries
}

pub(super) fn plan_servers(site: &Site, args: &TryArgs) -> Result<Vec<ServerPlan>> {
    let uses_kvm = has_kvm();
    let mut entries = named_servers(site);
    let mut used_macs = entries.iter().filter_map(|it| it.mac.clone()).collect();
    if entries.len() > args.servers {
        log::warn!(
            "the site names {} servers, of which --servers leaves out the last",
            entries.len()
        );
    }
    entries.resize(args.servers, MachineEntry::default());

    let mut plans = Vec::new();
    for (number, entry) in (1..).zip(entries) {
        let serial = entry.serial.clone().unwrap_or(format!("CIAS-TRY-{number}"));
        let mut board = QemuArgs::server(&serial, memory_mib(site, args), uses_kvm);
        if site.ceph.enable && !uses_kvm {
            board.emulate_processor_for_ceph();
        }
        board.add("-M", "pc");
        board.add("-vga", "std");
        // QEMU takes what precedes a colon in a relative path for a protocol.
        board.add_media(BootMedia::Cd(&args.iso.canonicalize()?));

        let refuse = |error| {
            ErrorClass::BadInput.error(format!("server {number}: {error}: {CHANGE_A_COPY}"))
        };
        plans.push(ServerPlan {
            number,
            identity: entry.mac.clone().unwrap_or(serial),
            board,
            disks: plan_disks(&site.for_server(Some(&entry)), number).map_err(refuse)?,
            nics: plan_nics(site, &entry, number, &mut used_macs).map_err(refuse)?,
        });
    }
    Ok(plans)
}

/// Starts a QEMU that does not get the terminal's Ctrl-C, and that ends with this thread.
pub(super) fn start_qemu(args: &QemuArgs, stem: &Path) -> Result<QemuProcess> {
    let mut command = process_without_secrets(SETPRIV.locate()?);
    command.args(["--pdeathsig", "KILL"]).arg(QEMU.locate()?);
    command
        .args(["-nodefaults", "-no-user-config"])
        .args(&args.0);
    QemuProcess::start(command.process_group(0), stem)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerState {
    Installing,
    /// Installed, and without power.
    Off,
    Running,
}

pub(super) struct TrialServer {
    pub(super) number: usize,
    pub(super) state: ServerState,
    pub(super) qemu: QemuProcess,
    /// The consoles of the earlier boots.
    pub(super) old_consoles: String,
    /// How many bytes of the console have been looked at.
    console_offset: usize,
    /// The installer's last progress that was shown, in tenths.
    shown_tenths: Option<u8>,
    node_args: QemuArgs,
    stem: PathBuf,
    /// These files have no name, so they are gone however this process ends.
    _disks: Vec<File>,
}

impl TrialServer {
    /// Makes the disks in `disk_dir`, and boots the ISO.
    pub(super) fn install(
        plan: ServerPlan,
        switch: &VirtualSwitch,
        disk_dir: &Path,
        scratch: &Path,
    ) -> Result<Self> {
        let mut args = plan.board;
        for device in supporting_devices(&plan.nics) {
            args.add("-device", device);
        }
        for (index, nic) in plan.nics.iter().enumerate() {
            args.add_nic(
                index,
                &switch.add_port(plan.number, nic.bond)?,
                &nic.device(),
            );
        }
        args.add("-device", "virtio-rng-pci");
        if plan.disks.iter().any(|disk| disk.bus == DiskBus::Scsi) {
            args.add("-device", "virtio-scsi-pci");
        }

        let mut node_args = args.clone();
        let mut disks = Vec::new();
        for (index, disk) in plan.disks.iter().enumerate() {
            let making = || {
                format!(
                    "making a disk in {}: name another --disk-dir",
                    disk_dir.display()
                )
            };
            let image = tempfile::tempfile_in(disk_dir).with_context(making)?;
            image.set_len(disk.bytes).with_context(making)?;
            if disk.role != DiskRole::Data {
                add_disk(&mut args, index, disk, &image);
            }
            if disk.role != DiskRole::Filler {
                add_disk(&mut node_args, index, disk, &image);
            }
            disks.push(image);
        }

        args.end_at_reboot();
        let stem = scratch.join(format!("server-{}", plan.number));
        Ok(Self {
            number: plan.number,
            state: ServerState::Installing,
            qemu: start_qemu(&args, &stem)?,
            old_consoles: String::new(),
            console_offset: 0,
            shown_tenths: None,
            node_args,
            stem,
            _disks: disks,
        })
    }

    /// Boots the installed server, with the ISO left in.
    pub(super) fn power_on(&mut self) -> Result<()> {
        self.old_consoles += &self.qemu.console();
        self.qemu = start_qemu(&self.node_args, &self.stem)?;
        self.console_offset = 0;
        self.state = ServerState::Running;
        Ok(())
    }

    pub(super) fn cut_power(&mut self) {
        self.qemu.kill();
        self.state = ServerState::Off;
    }

    /// Notices the end of the installation. Fails if the server has stopped.
    pub(super) fn update_state(&mut self) -> Result<()> {
        // An installer that reboots too early takes its screen with it, so the last one is kept.
        if self.state == ServerState::Installing
            && let Err(error) = self.qemu.screenshot()
        {
            log::debug!("server {} has no screen: {error:#}", self.number);
        }

        let exit_status = self.qemu.exit_status()?;
        let console = self.qemu.console();
        if let Some((_, rest)) = console.split_once(STOPPED_MESSAGE)
            && let Some((reason, _)) = rest.split_once("\n***")
        {
            bail!("the installation stopped: {reason}");
        }

        if let Some(status) = exit_status
            && self.state != ServerState::Off
        {
            ensure!(
                status.success(),
                "QEMU ended ({status}): {}",
                self.qemu.errors()
            );
            ensure!(self.state == ServerState::Installing, "it has powered off");
            ensure!(
                console.contains(INSTALLED_MESSAGE),
                "it rebooted or powered off before it was installed"
            );
            self.state = ServerState::Off;
        }
        Ok(())
    }

    /// What CIAS has said on the console since the last call.
    pub(super) fn take_messages(&mut self) -> Vec<String> {
        let console = self.qemu.console();
        let unread = console.get(self.console_offset..).unwrap_or_default();
        let mut messages = Vec::new();
        for line in unread.split_inclusive('\n').filter(|it| it.ends_with('\n')) {
            self.console_offset += line.len();
            let Some((_, message)) = line.rsplit_once(MESSAGE_PREFIX) else {
                continue;
            };
            // The installer prints a percentage for each of its hundreds of packages.
            let percent = message
                .split_once('%')
                .and_then(|(it, _)| it.trim().parse::<u8>().ok());
            let tenths = percent.map(|it| it / 10);
            if tenths.is_none() || tenths != self.shown_tenths {
                messages.push(format!("server {}: {}", self.number, message.trim()));
            }
            self.shown_tenths = tenths;
        }
        messages
    }
}

fn add_disk(args: &mut QemuArgs, index: usize, disk: &DiskPlan, image: &File) {
    // By default, QEMU pauses its guest without a word when the file system is full.
    let options = "format=raw,cache=unsafe,discard=unmap,detect-zeroes=unmap,werror=report";
    let file = format!("/proc/{}/fd/{}", process::id(), image.as_raw_fd());
    args.add(
        "-drive",
        format!("if=none,id=d{index},{options},file={file}"),
    );

    let mut device = vec![disk.device(), format!("drive=d{index}")];
    if disk.role == DiskRole::System {
        device.push(format!("bootindex={}", index + 1));
    }
    args.add("-device", device.join(","));
}
