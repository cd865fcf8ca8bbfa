//! The stand-ins' reader and writer of a virtual machine's configuration file.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

/// The file, in the form in which Proxmox VE writes it back: comments first, then the keys in
/// sorted order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VmConfig {
    comments: Vec<String>,
    /// The current settings.
    pub values: BTreeMap<String, String>,
    /// The sections of the snapshots, unchanged.
    snapshots: String,
}

/// A line such as `virtio0: local:100/vm-100-disk-1.raw,size=1G`.
#[derive(Clone, Copy, Debug)]
pub struct Drive<'a> {
    /// `virtio0`
    pub key: &'a str,
    /// `local:100/vm-100-disk-1.raw`, a path, `cdrom` or `none`.
    pub volume: &'a str,
    options: &'a str,
}

impl VmConfig {
    pub fn parse(text: &str) -> Self {
        let (current, snapshots) = text.find("\n[").map_or((text, ""), |at| text.split_at(at));
        let mut config = Self {
            snapshots: snapshots.to_owned(),
            ..Self::default()
        };
        for line in current.lines() {
            if let Some(comment) = line.strip_prefix('#') {
                config.comments.push(comment.to_owned());
            } else if let Some((key, value)) = line.split_once(':') {
                config
                    .values
                    .insert(key.to_owned(), value.trim().to_owned());
            }
        }
        config
    }

    /// The disks and CD drives, sorted by key.
    pub fn drives(&self) -> impl Iterator<Item = Drive<'_>> {
        self.numbered_settings(&["efidisk", "ide", "sata", "scsi", "tpmstate", "virtio"])
            .map(|(key, value)| Drive::new(key, value))
    }

    /// Whether `vzdump` saves this drive. Without OVMF, it leaves out the EFI disk.
    pub fn is_backed_up(&self, drive: &Drive) -> bool {
        let has_ovmf = self.values.get("bios").is_some_and(|bios| bios == "ovmf");
        let is_unused_efi_disk = drive.key == "efidisk0" && !has_ovmf;
        !drive.is_cdrom() && !drive.is_excluded_from_backup() && !is_unused_efi_disk
    }

    /// The root file system and the mount points of an LXC container.
    pub fn mount_points(&self) -> impl Iterator<Item = Drive<'_>> {
        let root = self.values.get("rootfs").map(|value| ("rootfs", &**value));
        root.into_iter()
            .chain(self.numbered_settings(&["mp"]))
            .map(|(key, value)| Drive::new(key, value))
    }

    /// The settings whose key is one of `names` followed by a number.
    pub fn numbered_settings<'a>(
        &'a self,
        names: &'a [&str],
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.values
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .filter(|(key, _)| {
                let name = key.trim_end_matches(|c: char| c.is_ascii_digit());
                name != *key && names.contains(&name)
            })
    }

    /// An archive keeps the configuration without its snapshots.
    pub fn without_snapshots(self) -> Self {
        Self {
            snapshots: String::new(),
            ..self
        }
    }

    /// Turns a setting into a comment.
    pub fn comment_out(&mut self, key: &str) {
        if let Some(value) = self.values.remove(key) {
            self.comments.push(format!("{key}: {value}"));
        }
    }

    /// Drops the comments that `vzdump` adds for `qmrestore`, and returns them.
    pub fn take_backup_notes(&mut self) -> Vec<String> {
        self.comments
            .extract_if(.., |comment| comment.starts_with("qmdump#"))
            .collect()
    }
}

impl fmt::Display for VmConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for comment in &self.comments {
            writeln!(formatter, "#{}", comment.replace(':', "%3A"))?;
        }
        for (key, value) in &self.values {
            writeln!(formatter, "{key}: {value}")?;
        }
        formatter.write_str(&self.snapshots)
    }
}

impl<'a> Drive<'a> {
    pub fn new(key: &'a str, value: &'a str) -> Self {
        let (volume, options) = value.split_once(',').unwrap_or((value, ""));
        Self {
            key,
            volume: volume.trim_start_matches("file="),
            options,
        }
    }

    pub fn option(&self, name: &str) -> Option<&str> {
        self.options
            .split(',')
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    pub fn is_cdrom(&self) -> bool {
        self.option("media") == Some("cdrom")
    }

    /// Whether this is the image that Proxmox VE 9 generates for cloud-init.
    pub fn is_cloud_init(&self) -> bool {
        self.is_cdrom() && self.volume.contains("-cloudinit")
    }

    pub fn is_excluded_from_backup(&self) -> bool {
        matches!(self.option("backup"), Some("no" | "0"))
    }

    /// Whether the drive is backed by a file, unlike an empty or a physical CD drive.
    pub fn has_file(&self) -> bool {
        !["none", "cdrom"].contains(&self.volume)
    }

    /// The option `size`, in GiB.
    pub fn size_in_gib(&self) -> Option<f64> {
        let size = self.option("size")?;
        let units = [("G", 0), ("M", 1), ("K", 2), ("", 3)];
        let (number, power) = units
            .iter()
            .find_map(|(unit, power)| Some((size.strip_suffix(unit)?, *power)))?;
        Some(number.parse::<f64>().ok()? / 1024_f64.powi(power))
    }

    /// The drive's setting after a restore into `volume`, which has `size` bytes.
    pub fn restored_setting(&self, volume: &str, size: u64) -> String {
        let mut value = format!("{volume},format=raw");
        for option in self.options.split(',') {
            if !["", "format", "size"].contains(&option.split('=').next().unwrap_or_default()) {
                let _ = write!(value, ",{option}");
            }
        }

        let units = [(1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K"), (1, "")];
        if let Some((bytes, unit)) = units
            .iter()
            .find(|(bytes, _)| size > 0 && size.is_multiple_of(*bytes))
        {
            let _ = write!(value, ",size={}{unit}", size / bytes);
        }
        value
    }
}
