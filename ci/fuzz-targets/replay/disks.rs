//! The readers of ext and NTFS, which the installer runs on disks of unknown origin.

use std::io::{self, Read, Seek, SeekFrom};

use cias_machine::facts::signatures::ext::ExtReader;
use cias_machine::facts::signatures::{FileSystemReader, ntfs};

const BLOCK_SIZE: usize = 1024;
const DISK_SIZE: u64 = 64 << 20;

/// A disk of which the input has only the blocks that are not zero, which keeps inputs small. Each
/// block follows its number, in two bytes, little-endian.
struct SparseDisk<'a> {
    input: &'a [u8],
    position: u64,
}

impl<'a> SparseDisk<'a> {
    fn new(input: &'a [u8]) -> Self {
        Self { input, position: 0 }
    }

    fn block(&self, number: u64) -> &[u8] {
        self.input
            .as_chunks::<{ 2 + BLOCK_SIZE }>()
            .0
            .iter()
            .find(|entry| u64::from(u16::from_le_bytes([entry[0], entry[1]])) == number)
            .map_or(&[0; BLOCK_SIZE], |entry| &entry[2..])
    }
}

impl Read for SparseDisk<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= DISK_SIZE {
            return Ok(0);
        }
        let offset = usize::try_from(self.position).map_err(io::Error::other)? % BLOCK_SIZE;
        let count = (&self.block(self.position / BLOCK_SIZE as u64)[offset..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for SparseDisk<'_> {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => DISK_SIZE.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// Reads directories and a file of an ext file system, and returns the names in its root.
pub fn read_ext(bytes: &[u8]) -> Option<Vec<String>> {
    const MAX_FILE_SIZE: u16 = 4096;

    let mut file_system = ExtReader::open(SparseDisk::new(bytes)).ok()??;
    let _ = file_system.list_directory("etc");
    if let Ok(Some(content)) = file_system.read_file("etc/os-release", MAX_FILE_SIZE.into()) {
        assert!(content.len() <= MAX_FILE_SIZE.into());
    }
    file_system.list_directory("").ok()?
}

/// Returns the names in the root directory of an NTFS file system.
pub fn read_ntfs(bytes: &[u8]) -> Option<Vec<String>> {
    ntfs::list_root_directory(&mut SparseDisk::new(bytes)).ok()
}
