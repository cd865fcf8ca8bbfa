//! Checks on an installed server: its first boot, its console login and its disks.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use anyhow::{Context, Result};
use nix::unistd::{Whence, lseek};
use sha2::{Digest, Sha256};

use super::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::backends::qemu::guest::QemuGuest;
use crate::site::ROOT_PASSWORD;

/// Waits until the first boot has done its work: the node answers and reports that it is done.
pub(crate) fn wait_until_done(run: &InstallRun, guest: &mut QemuGuest) -> Result<()> {
    guest.wait_until("status done over ssh", BOOT_TIMEOUT, |_| {
        Ok(run.node().is_done()?.then_some(()))
    })
}

/// Logs in as a person would, on the serial console, with the site's password.
pub(crate) fn password_login(guest: &mut QemuGuest) -> Result<()> {
    guest.send("\nroot\n")?;
    guest.wait_for("Password: ", BOOT_TIMEOUT)?;
    guest.send(&format!("{ROOT_PASSWORD}\n"))?;
    guest.wait_for("~# ", BOOT_TIMEOUT)?;
    // The console echoes the question, so the answer must differ from it.
    guest.send("echo LAB-$((6 * 7))\n")?;
    guest.wait_for("LAB-42", BOOT_TIMEOUT)
}

/// A hash that changes with every byte of a file: SHA-256 over all pieces that are not all zero,
/// with their offsets. Holes of a sparse image count as zeroes and are not read.
pub(crate) fn fingerprint(path: &Path) -> Result<String> {
    let read = || -> Result<String> {
        let mut hash = Sha256::new();
        let mut file = File::open(path)?;
        let size = i64::try_from(file.metadata()?.len())?;
        let mut piece = vec![0; PIECE_BYTES];
        let mut offset = 0;

        // lseek fails with ENXIO when there is no more data after `offset`.
        while let Ok(data) = lseek(&file, offset, Whence::SeekData) {
            let start = data - data % i64::try_from(PIECE_BYTES)?;
            file.seek(SeekFrom::Start(u64::try_from(start)?))?;
            let mut length = 0;
            loop {
                let count = file.read(&mut piece[length..])?;
                if count == 0 {
                    break;
                }
                length += count;
            }

            if piece[..length].iter().any(|byte| *byte != 0) {
                hash.update(start.to_le_bytes());
                hash.update(&piece[..length]);
            }
            offset = start + i64::try_from(PIECE_BYTES)?;
        }

        hash.update(size.to_le_bytes());
        Ok(cias_host::hex::encode(hash.finalize()))
    };
    read().with_context(|| format!("reading {}", path.display()))
}

/// How many bytes of a disk are read at a time.
const PIECE_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_fingerprint_depends_on_every_byte_and_its_place_but_not_on_holes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let with = |writes: &[(u64, &[u8])]| {
            let file = File::create(&path).unwrap();
            file.set_len(8 << 20).unwrap();
            for (at, bytes) in writes {
                file.write_all_at(bytes, *at).unwrap();
            }
            fingerprint(&path).unwrap()
        };
        let one = with(&[(5 << 20, b"x")]);
        assert_eq!(
            one,
            with(&[(0, &[0; 4096]), (5 << 20, b"x")]),
            "written zeroes are zeroes"
        );
        for other in [
            &[(5 << 20, &b"y"[..])][..],
            &[(6 << 20, b"x")],
            &[((5 << 20) + 1, b"x")],
            &[],
            &[((8 << 20) - 1, b"x")],
        ] {
            assert_ne!(one, with(other), "{other:?}");
        }
    }
}
