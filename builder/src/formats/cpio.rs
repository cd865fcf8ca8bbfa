//! Writes archives in the format `newc`, which the kernel unpacks into its first root file system.

use cpio::newc::{Builder, ModeFileType};

/// Headers and contents begin at multiples of this.
const ALIGNMENT: usize = 4;
/// The largest size that the header's eight hex digits can hold.
pub(crate) const MAX_FILE_BYTES: u64 = u32::MAX as u64;

pub(crate) fn directory(name: &str) -> Vec<u8> {
    header(entry(name, ModeFileType::Directory, 0o755), 0)
}

pub(crate) fn char_device(name: &str, (major, minor): (u32, u32)) -> Vec<u8> {
    let device = entry(name, ModeFileType::Char, 0o600);
    header(device.rdev_major(major).rdev_minor(minor), 0)
}

/// The header of a file. The caller appends the content, and then [`padding`].
pub(crate) fn file_header(name: &str, mode: u32, bytes: u64) -> Vec<u8> {
    header(entry(name, ModeFileType::Regular, mode), bytes)
}

pub(crate) fn small_file(name: &str, mode: u32, content: &[u8]) -> Vec<u8> {
    with_content(entry(name, ModeFileType::Regular, mode), content)
}

pub(crate) fn symlink(name: &str, target: &str) -> Vec<u8> {
    with_content(entry(name, ModeFileType::Symlink, 0o777), target.as_bytes())
}

/// The zeros that follow `bytes` of content.
pub(crate) fn padding(bytes: u64) -> &'static [u8] {
    let over = usize::try_from(bytes % ALIGNMENT as u64).unwrap_or_default();
    &[0; ALIGNMENT][..(ALIGNMENT - over) % ALIGNMENT]
}

/// The entry that ends an archive.
pub(crate) fn trailer() -> Vec<u8> {
    cpio::newc::trailer(Vec::new()).expect("a Vec takes any write")
}

fn entry(name: &str, kind: ModeFileType, mode: u32) -> Builder {
    Builder::new(name).mode(mode).set_mode_file_type(kind)
}

fn header(entry: Builder, bytes: u64) -> Vec<u8> {
    let bytes = u32::try_from(bytes).expect("a file has at most MAX_FILE_BYTES");
    let writer = entry.write(Vec::new(), bytes);
    writer.finish().expect("a Vec takes any write")
}

fn with_content(entry: Builder, content: &[u8]) -> Vec<u8> {
    let bytes = content.len() as u64;
    [&header(entry, bytes), content, padding(bytes)].concat()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn an_entry_has_no_date_owner_or_inode_so_that_images_are_reproducible() {
        let wanted = "070701000000000000a1ff0000000000000000000000010000000000000003\
                      000000000000000000000000000000000000000300000000ab\0\0\0\0/cd\0";
        assert_eq!(String::from_utf8(symlink("ab", "/cd")).unwrap(), wanted);
    }

    #[test]
    fn another_program_reads_what_is_written() {
        let archive = [
            directory("dev"),
            char_device("dev/null", (1, 3)),
            small_file("three", 0o600, b"abc"),
            small_file("none", 0o755, b""),
            trailer(),
        ];
        let mut cpio = Command::new("cpio")
            .args(["-itv", "--quiet"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        cpio.stdin
            .take()
            .unwrap()
            .write_all(&archive.concat())
            .unwrap();
        let listed = String::from_utf8(cpio.wait_with_output().unwrap().stdout).unwrap();
        let lines: Vec<Vec<&str>> = listed
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines.len(), 4, "{listed}");
        assert_eq!((lines[0][0], lines[0][8]), ("drwxr-xr-x", "dev"));
        assert_eq!(
            (lines[1][0], lines[1][4], lines[1][5]),
            ("crw-------", "1,", "3")
        );
        assert_eq!(
            (lines[2][0], lines[2][4], lines[2][8]),
            ("-rw-------", "3", "three")
        );
        assert_eq!(
            (lines[3][0], lines[3][4], lines[3][8]),
            ("-rwxr-xr-x", "0", "none")
        );
    }
}
