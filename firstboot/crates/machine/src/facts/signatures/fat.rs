//! Reads directories and files of FAT32 from the raw device, since mounting would set its dirty
//! flag. Proxmox's installer formats each EFI system partition as FAT32.
//!
//! Anybody may have written the file system, so every number in it is checked or bounded.

use std::io::{self, Read, Seek};

use super::FileSystemReader;
use super::bytes::{corrupt, read_at, to_usize, u16_at, u32_at};

const ENTRY_SIZE: usize = 32;

/// The largest directory that FAT allows, in bytes.
const MAX_DIRECTORY_SIZE: u64 = 2 << 20;

/// The first two entries of the allocation table describe no cluster.
const FIRST_CLUSTER: u32 = 2;
const CLUSTER_MASK: u32 = 0x0fff_ffff;
const END_OF_CHAIN: u32 = 0x0fff_fff8;

const ATTRIBUTE_LABEL: u8 = 0x08;
const ATTRIBUTE_DIRECTORY: u8 = 0x10;
const ATTRIBUTES_OF_LONG_NAME: u8 = 0x0f;

/// The first byte of an entry that was deleted.
const DELETED: u8 = 0xe5;

/// Where an entry has its 13 UTF-16 units of a long name.
const LONG_NAME_OFFSETS: [usize; 13] = [1, 3, 5, 7, 9, 14, 16, 18, 20, 22, 24, 28, 30];

/// A FAT32 file system on an open device. Names are compared without regard to case.
pub struct FatReader<D> {
    device: D,
    cluster_size: u64,
    table_offset: u64,
    data_offset: u64,
    root_cluster: u32,
}

struct Entry {
    name: String,
    is_directory: bool,
    first_cluster: u32,
    size: u64,
}

impl<D: Read + Seek> FatReader<D> {
    /// Reads the boot sector. Returns `None` for FAT12 and FAT16.
    pub fn open(mut device: D) -> io::Result<Option<Self>> {
        let boot = read_at(&mut device, 0, 512)?;
        let has_short_table = u16_at(&boot, 0x16) != 0;
        if has_short_table {
            return Ok(None);
        }

        let sector_size = u16_at(&boot, 0x0b);
        let cluster_sectors = boot[0x0d];
        if !(512..=4096).contains(&sector_size) || !cluster_sectors.is_power_of_two() {
            return Err(corrupt("its boot sector makes no sense"));
        }

        let reserved_sectors = u64::from(u16_at(&boot, 0x0e));
        let table_sectors = u64::from(boot[0x10]) * u64::from(u32_at(&boot, 0x24));
        Ok(Some(Self {
            device,
            cluster_size: u64::from(sector_size) * u64::from(cluster_sectors),
            table_offset: reserved_sectors * u64::from(sector_size),
            data_offset: (reserved_sectors + table_sectors) * u64::from(sector_size),
            root_cluster: u32_at(&boot, 0x2c),
        }))
    }

    /// The size of the file `path` in bytes, if there is one.
    pub fn file_size(&mut self, path: &str) -> io::Result<Option<u64>> {
        let file = self.lookup(path)?.filter(|entry| !entry.is_directory);
        Ok(file.map(|file| file.size))
    }

    fn lookup(&mut self, path: &str) -> io::Result<Option<Entry>> {
        let mut current = Entry {
            name: String::new(),
            is_directory: true,
            first_cluster: self.root_cluster,
            size: 0,
        };
        for wanted in path.split('/').filter(|part| !part.is_empty()) {
            if !current.is_directory {
                return Ok(None);
            }
            let mut entries = self.read_entries(&current)?.into_iter();
            match entries.find(|entry| entry.name.eq_ignore_ascii_case(wanted)) {
                Some(entry) => current = entry,
                None => return Ok(None),
            }
        }
        Ok(Some(current))
    }

    /// A long name lies in the entries before its file's own, the last part first.
    fn read_entries(&mut self, directory: &Entry) -> io::Result<Vec<Entry>> {
        let bytes = self.read_chain(directory.first_cluster, MAX_DIRECTORY_SIZE)?;
        let mut entries = Vec::new();
        let mut long_name_parts: Vec<&[u8]> = Vec::new();
        let (raw_entries, _) = bytes.as_chunks::<ENTRY_SIZE>();
        for raw in raw_entries.iter().take_while(|raw| raw[0] != 0) {
            let attributes = raw[11];
            if raw[0] != DELETED && attributes == ATTRIBUTES_OF_LONG_NAME {
                long_name_parts.push(raw);
                continue;
            }

            let parts = std::mem::take(&mut long_name_parts);
            if raw[0] == DELETED || attributes & ATTRIBUTE_LABEL != 0 {
                continue;
            }
            entries.push(Entry {
                name: if parts.is_empty() {
                    short_name(raw)
                } else {
                    long_name(&parts)
                },
                is_directory: attributes & ATTRIBUTE_DIRECTORY != 0,
                first_cluster: u32::from(u16_at(raw, 20)) << 16 | u32::from(u16_at(raw, 26)),
                size: u64::from(u32_at(raw, 28)),
            });
        }
        Ok(entries)
    }

    /// At most `max_len` bytes of the clusters from `first` on. The limit also ends a chain that
    /// leads in a circle.
    fn read_chain(&mut self, first: u32, max_len: u64) -> io::Result<Vec<u8>> {
        let max_len = to_usize(max_len)?;
        let mut bytes = Vec::new();
        let mut cluster = first & CLUSTER_MASK;
        while bytes.len() < max_len && cluster < END_OF_CHAIN {
            let index = cluster
                .checked_sub(FIRST_CLUSTER)
                .ok_or_else(|| corrupt("a file of it lies in no cluster"))?;
            let offset = self.data_offset + u64::from(index) * self.cluster_size;
            bytes.extend(read_at(&mut self.device, offset, self.cluster_size)?);

            let table_entry = self.table_offset + 4 * u64::from(cluster);
            cluster = u32_at(&read_at(&mut self.device, table_entry, 4)?, 0) & CLUSTER_MASK;
        }
        bytes.truncate(max_len);
        Ok(bytes)
    }
}

impl<D: Read + Seek> FileSystemReader for FatReader<D> {
    fn list_directory(&mut self, path: &str) -> io::Result<Option<Vec<String>>> {
        let Some(directory) = self.lookup(path)?.filter(|entry| entry.is_directory) else {
            return Ok(None);
        };
        let entries = self.read_entries(&directory)?;
        let names = entries.into_iter().map(|entry| entry.name);
        Ok(Some(
            names.filter(|name| name != "." && name != "..").collect(),
        ))
    }

    fn read_file(&mut self, path: &str, max_len: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.lookup(path)?.filter(|entry| !entry.is_directory) else {
            return Ok(None);
        };
        self.read_chain(file.first_cluster, file.size.min(max_len))
            .map(Some)
    }
}

fn long_name(parts: &[&[u8]]) -> String {
    let units: Vec<u16> = parts
        .iter()
        .rev()
        .flat_map(|part| LONG_NAME_OFFSETS.map(|offset| u16_at(part, offset)))
        .take_while(|unit| *unit != 0)
        .collect();
    String::from_utf16_lossy(&units)
}

fn short_name(raw: &[u8]) -> String {
    let stem = String::from_utf8_lossy(raw[..8].trim_ascii_end());
    let extension = String::from_utf8_lossy(raw[8..11].trim_ascii_end());
    if extension.is_empty() {
        stem.into_owned()
    } else {
        format!("{stem}.{extension}")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Cursor;
    use std::process::Command;

    use super::super::tests::count_failures_when_damaged;
    use super::*;

    const MARKER: &str = "cias-installed-0123456789abcdef";

    /// An image from dosfstools and mtools, with a root directory of several clusters. Only its
    /// first 2 MiB are in use, and are returned.
    fn make_image(sector_size: u32) -> Vec<u8> {
        // FAT32 has at least 65525 clusters.
        let kib = 66 * sector_size + 2048;
        let directory = tempfile::tempdir().unwrap();
        let script = format!(
            "mkfs.vfat -C -F32 -s1 -S {sector_size} image {kib} >/dev/null
             mkdir -p files/EFI/proxmox; cd files
             seq 2000 >EFI/proxmox/shimx64.efi; echo '{{}}' >{MARKER}; echo x >deleted-marker
             for n in $(seq 60); do : >a-file-with-a-long-name-$n; done
             export MTOOLS_SKIP_CHECK=1
             mcopy -s -i ../image * ::; mdel -i ../image ::deleted-marker
             truncate -s 2M ../image"
        );
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(directory.path());
        assert!(shell.status().unwrap().success());
        fs::read(directory.path().join("image")).unwrap()
    }

    #[test]
    fn long_and_short_names_are_read_with_both_sector_sizes() {
        for sector_size in [512, 4096] {
            let image = Cursor::new(make_image(sector_size));
            let mut fat = FatReader::open(image).unwrap().unwrap();

            let names = fat.list_directory("").unwrap().unwrap();
            assert_eq!(names.len(), 62, "{names:?}");
            assert!(names.iter().any(|name| name == MARKER), "{names:?}");
            assert_eq!(fat.read_file(MARKER, 100).unwrap().unwrap(), b"{}\n");

            let loader = fat.read_file("efi/PROXMOX/shimx64.efi", 1 << 20).unwrap();
            assert!(loader.unwrap().ends_with(b"\n1999\n2000\n"));
            assert_eq!(fat.read_file("deleted-marker", 1).unwrap(), None);
            assert_eq!(fat.list_directory(MARKER).unwrap(), None);
        }
    }

    /// However it is damaged, reading it ends, and never in a panic.
    #[test]
    fn damaged_file_systems_are_read_to_an_end() {
        let failed = count_failures_when_damaged(&mut make_image(512), 100, |image| {
            let read = || -> io::Result<()> {
                if let Some(mut fat) = FatReader::open(Cursor::new(image))? {
                    fat.read_file("EFI/proxmox/shimx64.efi", 1 << 20)?;
                }
                Ok(())
            };
            read().is_err()
        });
        assert!(failed > 0, "nothing was damaged");
    }
}
