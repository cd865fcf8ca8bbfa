//! A file on an installed disk, read and changed by debugfs (e2fsprogs) without starting the
//! system.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Runner};

/// Partitions and extents of LVM begin at multiples of this many bytes.
const ALIGNMENT: u64 = 1 << 20;

/// The superblock's offset, the magic number, and that number's offset in the superblock. Source:
/// the kernel's fs/ext2/ext2.h.
const SUPERBLOCK_OFFSET: u64 = 1024;
const EXT_MAGIC: [u8; 2] = [0x53, 0xef];
const MAGIC_OFFSET: usize = 56;

/// The file `path` in one of the file systems of `image`, which nothing else may use at the same
/// time.
pub(crate) struct FileInImage<'a> {
    image: &'a Path,
    path: &'a str,
    offset: u64,
}

impl<'a> FileInImage<'a> {
    /// Finds the file system of the image that has the file.
    pub(crate) fn find(image: &'a Path, path: &'a str) -> Result<Self> {
        for offset in file_system_offsets(image)? {
            let candidate = Self {
                image,
                path,
                offset,
            };
            if candidate.read().is_ok_and(|text| !text.is_empty()) {
                return Ok(candidate);
            }
        }
        anyhow::bail!(
            "{} has no installed system: {path} is missing",
            image.display()
        )
    }

    /// Reads the file.
    pub(crate) fn read(&self) -> Result<String> {
        self.debugfs(&["-R", &format!("cat {}", self.path)])
    }

    /// Replaces the file's text, and sets the mode 0600.
    pub(crate) fn write(&self, text: &str) -> Result<()> {
        let source = PathBuf::from(format!("{}.file", self.image.display()));
        cias_host::files::write(&source, text, 0o600)?;

        let path = self.path;
        let source_path = source.display();
        for line in [
            format!("rm {path}"),
            format!("write {source_path} {path}"),
            format!("sif {path} mode 0100600"),
        ] {
            self.debugfs(&["-w", "-R", &line])?;
        }
        crate::cache::remove(&source)?;

        // debugfs exits with 0 even if a command fails.
        ensure!(
            self.read()? == text,
            "debugfs did not write {path} into {}",
            self.image.display()
        );
        Ok(())
    }

    fn debugfs(&self, args: &[&str]) -> Result<String> {
        let image = format!("{}?offset={}", self.image.display(), self.offset);
        let call = Command::new("debugfs")
            .args(args.iter().copied())
            .arg(image);
        Ok(HostRunner::unrestricted().run(&call)?.stdout)
    }
}

/// Where file systems of the ext family begin.
fn file_system_offsets(image: &Path) -> Result<Vec<u64>> {
    let reading = || format!("reading {}", image.display());
    let file = File::open(image).with_context(reading)?;
    let size = file.metadata().with_context(reading)?.len();

    let mut found = Vec::new();
    for offset in (0..size / ALIGNMENT).map(|step| step * ALIGNMENT) {
        let mut start = [0; MAGIC_OFFSET + 2];
        file.read_exact_at(&mut start, offset + SUPERBLOCK_OFFSET)
            .with_context(reading)?;
        if start[MAGIC_OFFSET..] == EXT_MAGIC {
            found.push(offset);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_found_in_the_second_file_system_and_changed() {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("disk");
        let tree = directory.path().join("tree/etc");
        std::fs::create_dir_all(&tree).unwrap();
        std::fs::write(tree.join("file"), "old\n").unwrap();
        File::create(&image).unwrap().set_len(32 << 20).unwrap();

        let host = HostRunner::unrestricted();
        for (offset, contents) in [(1, None), (11, Some(directory.path().join("tree")))] {
            let mut call = Command::new("mkfs.ext3").args([
                "-q",
                "-F",
                "-E",
                &format!("offset={}", offset * ALIGNMENT),
            ]);
            if let Some(tree) = &contents {
                call = call.args(["-d", &tree.display().to_string()]);
            }
            host.run(&call.args([image.display().to_string(), "8M".to_owned()]))
                .unwrap();
        }

        let image_file = FileInImage::find(&image, "/etc/file").unwrap();
        assert_eq!(image_file.offset, 11 * ALIGNMENT);
        assert_eq!(image_file.read().unwrap(), "old\n");

        let new = "new\n".repeat(5000);
        image_file.write(&new).unwrap();
        assert_eq!(image_file.read().unwrap(), new);
        let shown = image_file.debugfs(&["-R", "stat /etc/file"]).unwrap();
        assert!(shown.contains("Mode:  0600"), "{shown}");
        assert!(FileInImage::find(&image, "/etc/other").is_err());
    }
}
