//! Checks an image and its copies after a fault.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::Record;
use super::drive::{Drive, format_of, image_options};
use super::history::BLOCK_BYTES;
use crate::host::Host;

const BLOCKS_PER_READ: usize = 256;

/// The exit code of `qemu-img check` for leaked clusters, which any power cut may leave.
const ONLY_LEAKS: i32 = 3;

impl Record {
    /// Fails if the guest saw an error, if `host` misses a flushed block, or if the qcow2 structure
    /// is damaged.
    pub fn check(&self, host: &impl Host, image: &Path) -> Result<()> {
        if let Some(error) = &self.error {
            bail!("the guest of {} saw an error: {error}", image.display());
        }
        self.check_blocks(host, image)
            .and_then(|()| check_structure(host, image))
            .with_context(|| format!("checking {}", image.display()))
    }

    fn check_blocks(&self, host: &impl Host, image: &Path) -> Result<()> {
        let mut drive = Drive::open_read_only(host, image)?;
        let flushed = self.history.flushed_blocks();
        let runs = flushed.chunk_by(|block, next| block + 1 == *next);

        let mut lost = Vec::new();
        for blocks in runs.flat_map(|run| run.chunks(BLOCKS_PER_READ)) {
            let data = drive
                .read(blocks[0] * BLOCK_BYTES as u64, blocks.len() * BLOCK_BYTES)
                .with_context(|| format!("reading from block {}", blocks[0]))?;
            for (&block, content) in blocks.iter().zip(data.chunks(BLOCK_BYTES)) {
                if let Some(damage) = self.history.damage(block, content) {
                    lost.push(format!("{block} ({damage:?})"));
                }
            }
        }
        ensure!(
            lost.is_empty(),
            "{} of {} flushed blocks of 4 KiB are lost, first {}",
            lost.len(),
            flushed.len(),
            lost[..lost.len().min(8)].join(", ")
        );
        Ok(())
    }
}

pub(crate) fn check_structure(host: &impl Host, image: &Path) -> Result<()> {
    if format_of(image) == "raw" {
        return Ok(());
    }
    let mut command = host.command("qemu-img");
    command.args(["check", "-T", "none", "--image-opts", &image_options(image)]);
    let output = command.output().context("starting qemu-img")?;
    ensure!(
        matches!(output.status.code(), Some(0 | ONLY_LEAKS)),
        "qemu-img check says: {}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}

/// Fails unless the output of `mfsfileinfo -c` shows that each chunk has copies, all with the same
/// checksums. The file must be idle.
pub fn check_copies(file_info: &str) -> Result<()> {
    // MooseFS ends each line about a difference with "!!!".
    const SIGNS: [&str; 4] = [
        "!!!",
        "unrecoverable",
        "can't get checksum",
        "will receive zeros",
    ];
    for chunk in file_info.split("\tchunk ") {
        let is_damaged = SIGNS.iter().any(|sign| chunk.contains(sign));
        ensure!(
            !is_damaged,
            "the copies differ or cannot be read: chunk {chunk}"
        );
    }
    ensure!(
        file_info.contains("checksum digest"),
        "mfsfileinfo shows no checksum: {file_info}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_pass_only_if_they_are_known_to_be_equal() {
        let good = "disk.raw:\n\tchunk 0: 0000000000000001_00000001 / (id:1 ver:1)\n\
            \t\tcopy 1: 192.0.2.1:9422 ; status:VALID ; blocks: 1 ; checksum digest: 0A\n";
        check_copies(good).unwrap();
        check_copies("").unwrap_err();
        for line in [
            "full copies have different checksums !!!",
            "missing data copies / data parts - unrecoverable",
            "copy 2: 192.0.2.2:9422 ; status:VALID ; can't get checksum",
            "chunk marked as readable after repair - reading this chunk will receive zeros",
        ] {
            check_copies(&format!("{good}\t\t{line}\n")).unwrap_err();
        }
    }
}
