//! Recognises the volumes of guests on a disk that also holds their host's system.

use std::fs::File;
use std::io::{self, Read};

use super::inspect::ROOT_VOLUME;
use crate::facts::signatures::FileSystemReader;
use crate::facts::signatures::ext::{self, ExtReader};
use crate::facts::signatures::lvm::{self, LogicalVolume};

/// Proxmox VE begins the name of a guest's volume with one of these, and the guest's id.
const VOLUME_PREFIXES: [&str; 3] = ["vm-", "base-", "subvol-"];

/// The storage `local`, as a path in the root file system.
const LOCAL_STORAGE: &str = "var/lib/vz";

/// The logical volume that is mounted there up to Proxmox VE 4.1. Later ones make it a thin pool.
const DATA_VOLUME: &str = "data";

/// Whether the volume group of this physical volume has guests' volumes, as logical volumes or as files.
pub(super) fn are_in_volume_group(device: &File) -> io::Result<bool> {
    let is_guests = |name: &String| {
        let mut ids = VOLUME_PREFIXES
            .iter()
            .filter_map(|it| name.strip_prefix(it));
        ids.any(|id| id.starts_with(|c: char| c.is_ascii_digit()))
    };
    if lvm::volume_names(device)?.iter().any(is_guests) {
        return Ok(true);
    }

    if are_in_volume(device, DATA_VOLUME)? {
        return Ok(true);
    }
    // A power cut during an installation leaves a damaged root volume, but no failing disk.
    Ok(are_in_volume(device, ROOT_VOLUME).unwrap_or_else(|error| error.raw_os_error().is_some()))
}

fn are_in_volume(device: &File, name: &str) -> io::Result<bool> {
    let Some(mut volume) = LogicalVolume::open(device, name)? else {
        return Ok(false);
    };
    // Proxmox's installer also offers XFS, whose files cannot be read here.
    let mut magic = [0; 4];
    volume.read_exact(&mut magic)?;
    if &magic == b"XFSB" {
        return Ok(true);
    }
    if !ext::has_superblock(&mut volume)? {
        return Ok(false);
    }
    ExtReader::open(volume)?.map_or(Ok(false), |mut it| are_in_file_system(&mut it))
}

/// Whether the storage `local` has a guest's files. It may be this whole file system.
pub(super) fn are_in_file_system(file_system: &mut impl FileSystemReader) -> io::Result<bool> {
    for storage in ["", LOCAL_STORAGE] {
        // `private` has the files of OpenVZ's containers.
        for content in ["images", "private"] {
            let directory = format!("{storage}/{content}");
            let mut ids = file_system.list_directory(&directory)?.unwrap_or_default();
            ids.retain(|id| id.parse::<u32>().is_ok());
            for id in ids {
                // A destroyed guest may leave its empty directory.
                let files = file_system.list_directory(&format!("{directory}/{id}"))?;
                if files.is_some_and(|files| !files.is_empty()) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    use cias_host::testing::Tree;

    use super::super::inspect::inspect_volumes;
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A physical volume of the group `pve` with the thin volumes `thin`, and the linear volume
    /// `name` in its first extent, which has an ext3 with `files`.
    fn physical_volume(name: &str, files: &str, thin: &[&str]) -> File {
        let content = Tree::from_text(files);
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(9 * MIB).unwrap();
        let mut mkfs = Command::new("mkfs.ext3");
        mkfs.args(["-q", "-F", "-E", &format!("offset={MIB}"), "-d"]);
        mkfs.args([content.path(), image.path()]).arg("8M");
        assert!(mkfs.status().unwrap().success());

        let id = "a".repeat(32);
        let mut text = format!(
            "pve {{\nextent_size = 16384\nphysical_volumes {{\npv0 {{\nid = \"{id}\"\npe_start = 2048\n}}\n}}\n\
             logical_volumes {{\n{name} {{\nsegment1 {{\nstart_extent = 0\nextent_count = 1\ntype = \"striped\"\n\
             stripe_count = 1\nstripes = [\n\"pv0\", 0\n]\n}}\n}}\n"
        );
        for name in thin {
            writeln!(text, "{name} {{\nsegment1 {{\ntype = \"thin\"\n}}\n}}").unwrap();
        }
        text += "}\n}\n";

        let numbers = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect();
        let parts: [(u64, Vec<u8>); 7] = [
            (512, b"LABELONE".into()),
            (532, b"\x20\0\0\0LVM2 001".into()),
            (544, id.into()),
            (584, numbers(&[MIB, 0, 0, 0, 4096, MIB - 4096])),
            (4100, b" LVM2 x[5A%r0N*>".into()),
            (4120, numbers(&[4096, MIB - 4096, 512, text.len() as u64])),
            (4608, text.into()),
        ];
        for (offset, bytes) in parts {
            image.as_file().write_all_at(&bytes, offset).unwrap();
        }
        image.into_file()
    }

    #[test]
    fn guests_are_found_as_logical_volumes_and_as_files() {
        for (name, files, thin, has_guests) in [
            ("root", "/var/lib/vz/images/\n", &["data"][..], false),
            ("root", "/etc/\n", &["data", "vm-101-disk-0"], true),
            ("root", "/etc/\n", &["base-900-disk-0"], true),
            ("root", "/etc/\n", &["vm-store"], false),
            ("root", "/var/lib/vz/images/101/a.qcow2 = x\n", &[], true),
            ("root", "/var/lib/vz/images/101/\n", &[], false),
            ("data", "/images/101/vm-101-disk-1.raw = x\n", &[], true),
            ("data", "/private/110/etc/\n", &[], true),
            ("data", "/images/\n/template/iso/a.iso = x\n", &[], false),
        ] {
            let device = physical_volume(name, files, thin);
            let found = are_in_volume_group(&device).unwrap();
            assert_eq!(found, has_guests, "{name} {files} {thin:?}");
        }
    }

    #[test]
    fn a_damaged_data_volume_may_have_guests_but_a_damaged_root_is_an_unfinished_installation() {
        for (name, has_guests) in [("data", true), ("root", false)] {
            let device = physical_volume(name, "/etc/\n", &[]);
            // Only the superblock is left.
            let rest = vec![0xff; 1 << 20];
            device.write_all_at(&rest, MIB + 2048).unwrap();
            let found = inspect_volumes(&device).unwrap();
            assert_eq!(found.may_have_guests, has_guests, "{name}");
        }
    }

    #[test]
    fn a_root_volume_with_xfs_may_have_guests() {
        let device = physical_volume("root", "/etc/\n", &[]);
        device.write_all_at(b"XFSB", MIB).unwrap();
        assert!(are_in_volume_group(&device).unwrap());
    }
}
