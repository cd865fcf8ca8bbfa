//! Writes archives in the format `newc`, which the kernel unpacks into its first root file system.
//! Layout: Linux `Documentation/early-userspace/buffer-format.txt`.

use std::fmt::Write as _;

/// File types of `st_mode`.
const TYPE_FILE: u32 = 0o100_000;
const TYPE_DIRECTORY: u32 = 0o040_000;
const TYPE_CHAR_DEVICE: u32 = 0o020_000;
const TYPE_SYMLINK: u32 = 0o120_000;

/// Headers and contents begin at multiples of this.
const ALIGNMENT: usize = 4;
/// The largest size that the header's eight hex digits can hold.
pub(crate) const MAX_FILE_BYTES: u64 = u32::MAX as u64;

pub(crate) fn directory(name: &str) -> Vec<u8> {
    entry(name, TYPE_DIRECTORY | 0o755, 0, (0, 0))
}

pub(crate) fn char_device(name: &str, numbers: (u32, u32)) -> Vec<u8> {
    entry(name, TYPE_CHAR_DEVICE | 0o600, 0, numbers)
}

/// The header of a file. The caller appends the content, and then [`padding`].
pub(crate) fn file_header(name: &str, mode: u32, bytes: u64) -> Vec<u8> {
    entry(name, TYPE_FILE | mode, bytes, (0, 0))
}

pub(crate) fn small_file(name: &str, mode: u32, content: &[u8]) -> Vec<u8> {
    let mut out = file_header(name, mode, content.len() as u64);
    out.extend(content);
    out.extend(padding(content.len() as u64));
    out
}

pub(crate) fn symlink(name: &str, target: &str) -> Vec<u8> {
    let bytes = target.len() as u64;
    [
        &entry(name, TYPE_SYMLINK | 0o777, bytes, (0, 0)),
        target.as_bytes(),
        padding(bytes),
    ]
    .concat()
}

/// The zeros that follow `bytes` of content.
pub(crate) fn padding(bytes: u64) -> &'static [u8] {
    let over = usize::try_from(bytes % ALIGNMENT as u64).unwrap_or_default();
    &[0; ALIGNMENT][..(ALIGNMENT - over) % ALIGNMENT]
}

/// The entry that ends an archive.
pub(crate) fn trailer() -> Vec<u8> {
    entry("TRAILER!!!", 0, 0, (0, 0))
}

fn entry(name: &str, mode: u32, bytes: u64, (major, minor): (u32, u32)) -> Vec<u8> {
    let name_bytes = name.len() as u64 + 1;
    // Inode, mode, owner, group, links, date, length, device, device of the entry, length of the
    // name, checksum.
    let fields = [
        0,
        mode.into(),
        0,
        0,
        1,
        0,
        bytes,
        0,
        0,
        major.into(),
        minor.into(),
        name_bytes,
        0,
    ];

    let mut header = String::from("070701");
    for field in fields {
        // Writing into a String cannot fail.
        let _ = write!(header, "{field:08x}");
    }

    header.push_str(name);
    header.push('\0');
    let end = padding(header.len() as u64);
    [header.as_bytes(), end].concat()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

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
