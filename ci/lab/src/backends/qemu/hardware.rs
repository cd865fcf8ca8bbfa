//! The hardware of a virtual server, and the QEMU options for it.

use std::path::{Path, PathBuf};

use crate::backends::qemu::modern_board::ModernBoard;
use crate::backends::qemu::slow_motion::SlowMotion;

/// File extension of overlay images.
pub(crate) const OVERLAY_FORMAT: &str = "qcow2";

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
        let format = if self
            .image
            .extension()
            .is_some_and(|end| end == OVERLAY_FORMAT)
        {
            OVERLAY_FORMAT
        } else {
            "raw"
        };
        match self.fault {
            // With `cache=unsafe`, flushed data still reaches the host's cache, which outlives
            // QEMU.
            DiskFault::None => format!("format={format},cache=unsafe,file={image}"),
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
    /// Limit on the processor time, in percent of one processor; `None` is no limit.
    pub(crate) cpu_percent: Option<u8>,
    /// Where the clock starts, as `2000-01-01T00:00:00`; `None` is now.
    pub(crate) clock: Option<String>,
    /// How much slower than real time the clocks run, if they do.
    pub(crate) slow_motion: Option<SlowMotion>,
    /// Whether the server runs on the host's processor. Scenarios never do, so that they behave
    /// alike everywhere.
    pub(crate) uses_kvm: bool,
    /// `None` is a server of 2014, with BIOS and virtio disks.
    pub(crate) modern_board: Option<ModernBoard>,
}

/// Whether the host can run servers with KVM. The device may exist without the processor's support,
/// as in some sandboxes.
pub(crate) fn has_kvm() -> bool {
    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let is_supported = processors
        .split_whitespace()
        .any(|flag| flag == "vmx" || flag == "svm");
    is_supported
        && std::fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/kvm")
            .is_ok()
}

impl ServerHardware {
    /// QEMU's options, except for sockets, files and NICs, which differ from run to run.
    pub(crate) fn qemu_args(&self) -> Vec<String> {
        let mut args: Vec<String> = [
            "-cpu",
            "qemu64",
            "-accel",
            if self.uses_kvm {
                "kvm"
            } else {
                "tcg,thread=multi,tb-size=256"
            },
            "-smp",
            "1",
            "-display",
            "none",
        ]
        .map(str::to_owned)
        .into();
        match &self.modern_board {
            Some(board) => args.extend(board.qemu_args()),
            None => args.extend(["-M", "pc"].map(str::to_owned)),
        }

        let mut add = |name: &str, value: String| args.extend([name.to_owned(), value]);
        add("-m", self.memory_mib.to_string());
        add(
            "-vga",
            if self.has_video { "std" } else { "none" }.to_owned(),
        );
        add("-device", "virtio-rng-pci".to_owned());
        add("-smbios", format!("type=1,serial={}", self.serial));
        if let Some(clock) = &self.clock {
            add("-rtc", format!("base={clock}"));
        }

        for (index, disk) in self.disks.iter().enumerate() {
            let boot = if disk.is_bootable {
                format!(",bootindex={}", index + 1)
            } else {
                String::new()
            };
            add(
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
                add("-device", device);
            }
        }
        args
    }
}

/// Install media that come first in the boot order, before the disks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BootMedia<'a> {
    /// A CD in the drive.
    Cd(&'a Path),
    /// A USB drive.
    UsbDrive(&'a Path),
    /// A hard disk beside the server's own.
    Disk(&'a Path),
}

impl BootMedia<'_> {
    /// QEMU's options. `-no-reboot` ends QEMU at a reboot, which shows that the installation is
    /// over.
    pub(crate) fn qemu_args(self) -> Vec<String> {
        let drive = |kind: &str, image: &Path| {
            format!(
                "if=none,id=medium,format=raw,readonly=on{kind},file={}",
                image.display()
            )
        };
        let args = match self {
            Self::Cd(image) => {
                vec![
                    "-drive".to_owned(),
                    drive(",media=cdrom", image),
                    "-device".into(),
                    "ide-cd,drive=medium,bootindex=0".into(),
                ]
            }
            Self::UsbDrive(image) => vec![
                "-drive".to_owned(),
                drive("", image),
                "-device".into(),
                "qemu-xhci".into(),
                "-device".into(),
                "usb-storage,drive=medium,bootindex=0".into(),
            ],
            Self::Disk(image) => vec![
                "-drive".to_owned(),
                // An IDE disk can't be read-only; what is written to it is gone in the end.
                drive("", image).replace("readonly=on", "snapshot=on"),
                "-device".into(),
                "ide-hd,drive=medium,bootindex=0".into(),
            ],
        };
        args.into_iter().chain(["-no-reboot".to_owned()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_is_recognized_by_its_extension() {
        let disk = |image: &str| VirtualDisk {
            image: image.into(),
            serial: "S".into(),
            is_bootable: true,
            fault: DiskFault::None,
        };
        assert!(
            disk("/a/x.qcow2")
                .drive_option()
                .starts_with("format=qcow2,")
        );
        assert!(disk("/a/x.raw").drive_option().starts_with("format=raw,"));
    }
}
