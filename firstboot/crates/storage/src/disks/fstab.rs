//! Edits `/etc/fstab`. Our lines mount a UUID below `/data`; all others are kept byte for byte,
//! unless an option is added to them or their type is changed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_machine::data_disks::{DATA_DIR, data_name};
use cias_machine::facts::signatures;
use cias_site::DataFilesystem;

pub(super) const FSTAB_FILE: &str = "/etc/fstab";

pub(crate) struct Fstab {
    text: String,
}

/// A line that mounts a file system.
pub(crate) struct FstabEntry<'a> {
    pub(crate) fs_type: &'a str,
    /// Separated by commas.
    pub(crate) options: &'a str,
    /// The offset in the file at which the type begins.
    type_start: usize,
    /// The offset in the file at which the options end.
    options_end: usize,
}

impl Fstab {
    pub(crate) fn parse(text: &str) -> Self {
        Self {
            text: text.to_owned(),
        }
    }

    pub(crate) fn read(root: &Sysroot) -> Result<Self> {
        Ok(Self::parse(&root.read_text(FSTAB_FILE)?))
    }

    pub(crate) fn write(&self, root: &Sysroot) -> Result<()> {
        files::rewrite(&root.path(FSTAB_FILE), files::encode_lossless(&self.text))
    }

    /// The directory names below [`DATA_DIR`] that are in use, by UUID.
    pub(crate) fn data_disk_names(&self) -> BTreeMap<String, String> {
        let entry = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            let uuid = fields.next()?.strip_prefix("UUID=")?.replace('"', "");
            let name = fields.next()?.strip_prefix(DATA_DIR)?.strip_prefix('/')?;
            Some((uuid, name.to_owned()))
        };
        self.text.lines().filter_map(entry).collect()
    }

    /// The directory names below [`DATA_DIR`] at which any line mounts something.
    pub(crate) fn taken_names(&self) -> impl Iterator<Item = &str> {
        self.text
            .lines()
            .filter_map(mount_point_of)
            .filter_map(data_name)
    }

    /// Removes the lines for `mount_point`.
    pub(crate) fn remove(&mut self, mount_point: &str) {
        let lines = self.text.split_inclusive('\n');
        self.text = lines
            .filter(|line| mount_point_of(line) != Some(mount_point))
            .collect();
    }

    /// The device of every entry, swap included: a path, or a label or UUID in the form in which
    /// [`signatures`] reads it from a disk. Entries below [`DATA_DIR`] count too, because an
    /// administrator may have mounted a disk of their own there.
    pub(crate) fn listed_devices(&self) -> Vec<String> {
        let entry = |line: &str| {
            let mut fields = fields_of(line);
            let device = fields.next()?;
            let _mount_point = fields.next()?;
            Some(decode_field(device))
        };
        self.text.lines().filter_map(entry).collect()
    }

    /// Adds a file system, unless its UUID is listed already. It gets no fsck pass: a data disk
    /// with errors must not stop the boot of a remote server, and mounting replays the journal.
    pub(crate) fn add(
        &mut self,
        uuid: &str,
        name: &str,
        filesystem: DataFilesystem,
        options: &str,
    ) {
        if self.data_disk_names().contains_key(uuid) {
            return;
        }
        files::ensure_final_newline(&mut self.text);
        let filesystem = filesystem.name();
        let line = format!("UUID={uuid} {DATA_DIR}/{name} {filesystem} {options} 0 0\n");
        self.text.push_str(&line);
    }

    /// The line for `mount_point`. Of several, the last one hides the others.
    pub(crate) fn entry(&self, mount_point: &str) -> Option<FstabEntry<'_>> {
        self.text.lines().rev().find_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [device, point, fs_type, options, ..] = fields[..] else {
                return None;
            };
            if device.starts_with('#') || Path::new(point) != Path::new(mount_point) {
                return None;
            }

            let offset_of = |field: &str| field.as_ptr().addr() - self.text.as_ptr().addr();
            Some(FstabEntry {
                fs_type,
                options,
                type_start: offset_of(fs_type),
                options_end: offset_of(options) + options.len(),
            })
        })
    }

    /// Appends an option to the line for `mount_point`.
    pub(crate) fn add_option(&mut self, mount_point: &str, option: &str) {
        if let Some(entry) = self.entry(mount_point) {
            let end = entry.options_end;
            self.text.insert_str(end, &format!(",{option}"));
        }
    }

    /// Changes the type in the line for `mount_point`.
    pub(crate) fn set_type(&mut self, mount_point: &str, filesystem: DataFilesystem) {
        if let Some(entry) = self.entry(mount_point) {
            let field = entry.type_start..entry.type_start + entry.fs_type.len();
            self.text.replace_range(field, filesystem.name());
        }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }
}

/// The fields before any comment.
fn fields_of(line: &str) -> impl Iterator<Item = &str> {
    line.split_ascii_whitespace()
        .take_while(|field| !field.starts_with('#'))
}

fn mount_point_of(line: &str) -> Option<&str> {
    Some(fields_of(line).nth(1)?.trim_end_matches('/'))
}

/// Decodes a field in any encoding: removes its quotes, and expands octal escapes such as `\040`.
fn decode_field(field: &str) -> String {
    let bytes = files::encode_lossless(&field.replace('"', ""));
    let mut decoded = Vec::new();
    let mut rest = bytes.as_slice();
    while let Some((first, tail)) = rest.split_first() {
        if *first == b'\\'
            && let Some(byte) = leading_octal_byte(tail)
        {
            decoded.push(byte);
            rest = &tail[3..];
        } else {
            decoded.push(*first);
            rest = tail;
        }
    }
    signatures::decode_label(&decoded)
}

/// The byte that the three octal digits at the start of `text` stand for.
fn leading_octal_byte(text: &[u8]) -> Option<u8> {
    let digits = std::str::from_utf8(text.get(..3)?).ok()?;
    u8::from_str_radix(digits, 8).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "/dev/pve/root / ext3 errors=remount-ro 0 1\n# a comment\nUUID=a /data/disk1 ext3 noatime 0 0\n\
                        UUID=b /boot ext3 defaults 0 1";

    #[test]
    fn only_what_is_new_is_added_and_the_rest_stays() {
        let mut fstab = Fstab::parse(TEXT);
        fstab.add("a", "disk7", DataFilesystem::Ext4, "noatime");
        assert_eq!(fstab.text(), TEXT);
        fstab.add("c", "disk2", DataFilesystem::Ext3, "noatime,nofail");
        assert_eq!(
            fstab.text(),
            format!("{TEXT}\nUUID=c /data/disk2 ext3 noatime,nofail 0 0\n")
        );
        assert_eq!(
            fstab.listed_devices(),
            ["/dev/pve/root", "UUID=a", "UUID=b", "UUID=c"]
        );
        let names =
            [("a", "disk1"), ("c", "disk2")].map(|(uuid, name)| (uuid.to_owned(), name.to_owned()));
        assert_eq!(fstab.data_disk_names(), BTreeMap::from(names));
        let quoted = Fstab::parse("UUID=\"a\" /data/disk1 ext3 noatime 0 0\n").data_disk_names();
        assert_eq!(
            quoted,
            BTreeMap::from([("a".to_owned(), "disk1".to_owned())])
        );
    }
}
