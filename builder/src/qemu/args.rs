//! QEMU's command line. Pure.

use std::fmt::Display;
use std::path::Path;

/// Keeps a comma in `value` from beginning another property.
pub fn escape(value: impl Display) -> String {
    value.to_string().replace(',', ",,")
}

/// Install media that come first in the boot order, before the disks.
#[derive(Clone, Copy, Debug)]
pub enum BootMedia<'a> {
    /// A CD in the drive.
    Cd(&'a Path),
    /// A USB drive.
    UsbDrive(&'a Path),
    /// A hard disk beside the server's own.
    Disk(&'a Path),
}

#[derive(Clone, Debug)]
pub struct QemuArgs(pub Vec<String>);

impl QemuArgs {
    /// A server without devices. `serial` is the serial number in its firmware.
    pub fn server(serial: &str, memory_mib: u32, uses_kvm: bool) -> Self {
        let processor = if uses_kvm {
            "-accel kvm -cpu host -smp 2"
        } else {
            "-accel tcg,thread=multi,tb-size=256 -cpu qemu64 -smp 1"
        };
        let mut args = Self(processor.split(' ').map(str::to_owned).collect());
        args.add("-display", "none");
        args.add("-m", memory_mib.to_string());
        args.add("-smbios", format!("type=1,serial={}", escape(serial)));
        args
    }

    pub fn add(&mut self, option: &str, value: impl Into<String>) {
        self.0.extend([option.to_owned(), value.into()]);
    }

    /// Gives an emulated processor the instructions that Ceph needs. It keeps AMD-V.
    pub fn emulate_processor_for_ceph(&mut self) {
        self.add("-cpu", "Westmere,+svm");
    }

    /// Ends QEMU at a reboot, which shows that an installation is over.
    pub fn end_at_reboot(&mut self) {
        self.0.push("-no-reboot".to_owned());
    }

    /// Adds the NIC `nic<index>`. Both `backend` and `device` are a type with its properties.
    pub fn add_nic(&mut self, index: usize, backend: &str, device: &str) {
        self.add("-netdev", format!("{backend},id=n{index}"));
        self.add("-device", format!("{device},id=nic{index},netdev=n{index}"));
    }

    pub fn add_media(&mut self, media: BootMedia) {
        let (image, access, device) = match media {
            BootMedia::Cd(image) => (image, "readonly=on,media=cdrom", "ide-cd"),
            BootMedia::UsbDrive(image) => {
                self.add("-device", "qemu-xhci");
                (image, "readonly=on", "usb-storage")
            }
            // An IDE disk can't be read-only; what is written to it is gone in the end.
            BootMedia::Disk(image) => (image, "snapshot=on", "ide-hd"),
        };
        let image = escape(image.display());
        self.add(
            "-drive",
            format!("if=none,id=medium,format=raw,{access},file={image}"),
        );
        self.add("-device", format!("{device},drive=medium,bootindex=0"));
    }
}
