//! The hardware of a virtual server, and the QEMU options for it.

use std::path::PathBuf;

pub(crate) use cias_builder::qemu::BootMedia;
use cias_builder::qemu::QemuArgs;

use crate::backends::qemu::modern_board::ModernBoard;
use crate::backends::qemu::slow_motion::SlowMotion;

/// A disk of a server.
#[derive(Clone, Debug)]
pub(crate) struct VirtualDisk {
    /// Image file: qcow2 if it has that extension, as overlays have, else raw.
    pub(crate) image: PathBuf,
    /// The serial number that the server sees.
    pub(crate) serial: String,
    /// Whether the firmware boots from this disk.
    pub(crate) is_bootable: bool,
    pub(crate) fault: DiskFault,
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// The disk works.
    #[default]
    None,
    /// Every write fails.
    ReadOnly,
    /// Every read fails.
    Unreadable,
}

impl VirtualDisk {
    /// The value of `-drive`, without the id.
    fn drive_option(&self) -> String {
        let image = self.image.display();
        match self.fault {
            // With `cache=unsafe`, flushed data still reaches the host's cache, which outlives
            // QEMU.
            DiskFault::None => format!("format=raw,cache=unsafe,file={image}"),
            DiskFault::ReadOnly => format!("format=raw,readonly=on,file={image}"),
            DiskFault::Unreadable => format!(
                "driver=raw,file.driver=blkdebug,file.image.driver=file,file.image.filename={image},\
                 file.inject-error.0.event=read_aio,file.inject-error.0.errno=5,file.inject-error.0.once=off"
            ),
        }
    }
}

/// The hardware of a virtual server.
#[derive(Clone, Debug)]
pub(crate) struct ServerHardware {
    /// Name for files and messages.
    pub(crate) name: String,
    /// Serial number in the firmware.
    pub(crate) serial: String,
    /// Memory in MiB.
    pub(crate) memory_mib: u32,
    /// Disks in the order of the bus.
    pub(crate) disks: Vec<VirtualDisk>,
    /// MAC addresses, one for each NIC.
    pub(crate) nics: Vec<String>,
    /// Whether there is a video card.
    pub(crate) has_video: bool,
    /// Whether the NICs have cables.
    pub(crate) has_link: bool,
    /// Where the clock starts, as `2000-01-01T00:00:00`; `None` is now.
    pub(crate) clock: Option<String>,
    /// How much slower than real time the clocks run, if they do.
    pub(crate) slow_motion: Option<SlowMotion>,
    /// `None` is a server of 2014, with BIOS and virtio disks.
    pub(crate) modern_board: Option<ModernBoard>,
}

impl ServerHardware {
    /// QEMU's options, except for sockets, files and NICs, which differ from run to run.
    pub(crate) fn qemu_args(&self) -> QemuArgs {
        // Scenarios never use KVM, so that they behave alike everywhere.
        let mut args = QemuArgs::server(&self.serial, self.memory_mib, false);
        match &self.modern_board {
            Some(board) => board.add_to(&mut args),
            None => args.add("-M", "pc"),
        }

        args.add("-vga", if self.has_video { "std" } else { "none" });
        args.add("-device", "virtio-rng-pci");
        if let Some(clock) = &self.clock {
            args.add("-rtc", format!("base={clock}"));
        }

        for (index, disk) in self.disks.iter().enumerate() {
            let boot = if disk.is_bootable {
                format!(",bootindex={}", index + 1)
            } else {
                String::new()
            };
            args.add(
                "-drive",
                format!("if=none,id=d{index},{}", disk.drive_option()),
            );
            let devices = match &self.modern_board {
                Some(board) => board.disk_devices(index, &disk.serial, &boot),
                None => vec![format!(
                    "virtio-blk-pci,drive=d{index},serial={}{boot}",
                    disk.serial
                )],
            };
            for device in devices {
                args.add("-device", device);
            }
        }
        args
    }
}
