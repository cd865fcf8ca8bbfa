//! The seed: keys and addresses that the Master writes into a gap of the gateway's disk before it starts. So the
//! image has no secret, and neither side ever trusts a key that it has only seen on the network.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::host::files;

/// What only the disks of our images have, and where.
pub const LABEL: &[u8] = b"CIAS gateway, seed 1\n";
/// See [`LABEL`].
pub const LABEL_AT: u64 = 1 << 20;

/// Where the seed lies, and its length. overlay/gateway/boot reads it.
const AT: u64 = LABEL_AT + 512;
const BYTES: usize = 31 * 512;

/// A seed with these files: a tar, with zeros up to its full length.
pub fn of(files: &[(&str, &str)]) -> Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        tar.append_data(&mut header, name, text.as_bytes())?;
    }
    let mut bytes = tar.into_inner()?;
    ensure!(
        bytes.len() <= BYTES,
        "the gateway's seed has {} bytes, wanted at most {BYTES}",
        bytes.len()
    );
    bytes.resize(BYTES, 0);
    Ok(bytes)
}

/// The seed on a disk; nothing if the disk is not of our image.
pub fn read(disk: &Path) -> Result<Option<Vec<u8>>> {
    let file = File::open(disk).with_context(|| format!("opening {}", disk.display()))?;
    let read = |at, length| {
        let mut bytes = vec![0; length];
        match file.read_exact_at(&mut bytes, at) {
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
            done => done
                .map(|()| Some(bytes))
                .with_context(|| format!("reading {}", disk.display())),
        }
    };
    if read(LABEL_AT, LABEL.len())?.as_deref() == Some(LABEL) {
        read(AT, BYTES)
    } else {
        Ok(None)
    }
}

/// Writes it. A power cut may tear it: then it differs, and is written again.
pub fn write(disk: &Path, seed: &[u8]) -> Result<()> {
    files::overwrite(disk, AT, seed)
}
