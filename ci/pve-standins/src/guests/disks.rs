//! A stand-in for the part of `vma` that packs and unpacks a disk, for a guest with only `virtio0`. It refuses what the
//! vendor's `vma-reader.c` refuses (docs/facts.md 19).

use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use md5::{Digest, Md5};
use rustix::fs::{SeekFrom, seek};

use crate::vma;

const BLOCK: usize = 4096;
const CLUSTER: u64 = 65536;
/// The head of an extent, and the clusters that it has room for.
const HEAD: usize = 512;
const CLUSTERS: usize = 59;
/// Where the header has the name and the size of the device 1.
const NAME_AT: usize = 4128;
const SIZE_AT: usize = 4136;
const MAP: &str = "#qmdump#map:virtio0:drive-virtio0:";

/// An archive that is being read.
pub struct Archive {
    unpacker: Child,
    header: Vec<u8>,
}

impl Archive {
    /// Reads the header. The ending tells how the file is packed.
    pub fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| format!("can't find file '{}'", path.display()))?;
        let program = if path.extension().is_some_and(|ending| ending == "gz") { "zcat" } else { "cat" };
        let mut unpacker = Command::new(program).stdin(file).stdout(Stdio::piped()).spawn()?;
        let header = vma::header(unpacker.stdout.as_mut().context("finding its output")?)?;
        Ok(Self { unpacker, header })
    }

    /// The configuration of the guest, as it is restored.
    pub fn config(&self) -> Result<String> {
        let text = vma::config(&self.header)?;
        ensure!(
            self.size() == 0 || text.contains(MAP),
            "found no device mapping information for device 'drive-virtio0'"
        );
        Ok(text.split_inclusive('\n').filter(|line| !line.starts_with("#qmdump#")).collect())
    }

    fn size(&self) -> u64 {
        big(&self.header[SIZE_AT..SIZE_AT + 8])
    }

    /// Writes the disk, which is empty if the archive has none.
    pub fn extract(&mut self, to: &Path) -> Result<()> {
        let (disk, size) = (File::create(to)?, self.size());
        disk.set_len(size)?;
        let Some(mut input) = self.unpacker.stdout.take() else { return Ok(()) };
        let mut seen = vec![false; usize::try_from(size.div_ceil(CLUSTER))?];
        let (mut head, mut block) = ([0; HEAD], [0; BLOCK]);
        while input.read(&mut head[..1])? > 0 {
            input.read_exact(&mut head[1..]).context("read short extent")?;
            let sum = head[24..40].to_vec();
            head[24..40].fill(0);
            ensure!(sum == Md5::digest(head)[..], "wrong vma extent header chechsum");
            ensure!(
                head.starts_with(b"VMAE\0\0") && head[8..24] == self.header[8..24],
                "wrong vma extent header"
            );
            let mut blocks = 0;
            for entry in head[40..].chunks(8).filter(|entry| entry[3] != 0) {
                let (mask, number) = (big(&entry[..2]), big(&entry[4..]));
                let known = seen.get_mut(usize::try_from(number)?).context("write beyond end")?;
                ensure!(
                    entry[3] == 1 && !std::mem::replace(known, true),
                    "found duplicated cluster {number}"
                );
                for bit in (0..16).filter(|bit| mask >> bit & 1 == 1) {
                    input.read_exact(&mut block).context("short vma extent")?;
                    disk.write_all_at(&block, number * CLUSTER + bit * BLOCK as u64)?;
                    blocks += 1;
                }
            }
            ensure!(blocks == big(&head[6..8]), "vma extent error - missing blocks");
        }
        ensure!(self.unpacker.wait()?.success() && !seen.contains(&false), "detected missing cluster");
        Ok(disk.sync_all()?)
    }
}

fn big(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Writes an archive of a configuration and a disk.
pub fn pack(config: &str, disk: &Path, to: &Path) -> Result<()> {
    let (disk, uuid) = (File::open(disk)?, *b"lab archive only");
    let size = disk.metadata()?.len();
    let config = format!("{config}{MAP}local:raw:\n");
    // The device's name gets among the blobs as that of a second configuration, whose places are then cleared.
    let mut header = vma::archive(&[("qemu-server.conf", config.as_bytes()), ("drive-virtio0", b"")], uuid)?;
    header.copy_within(2048..2052, NAME_AT);
    header[SIZE_AT..SIZE_AT + 8].copy_from_slice(&size.to_be_bytes());
    for cleared in [32..48, 2048..2052, 3072..3076] {
        header[cleared].fill(0);
    }
    let sum = Md5::digest(&header);
    header[32..48].copy_from_slice(&sum);
    let mut out = BufWriter::new(File::create(to)?);
    out.write_all(&header)?;
    let numbers: Vec<u64> = (0..size / CLUSTER).collect();
    let mut cluster = vec![0; usize::try_from(CLUSTER)?];
    for numbers in numbers.chunks(CLUSTERS) {
        let (mut entries, mut data) = (Vec::new(), Vec::new());
        for number in numbers {
            let (at, mut mask) = (number * CLUSTER, 0);
            if seek(&disk, SeekFrom::Data(at)).is_ok_and(|next| next < at + CLUSTER) {
                disk.read_exact_at(&mut cluster, at)?;
                for (bit, block) in
                    cluster.chunks(BLOCK).enumerate().filter(|(_, block)| *block != [0; BLOCK])
                {
                    mask |= 1 << bit;
                    data.extend_from_slice(block);
                }
            }
            entries.extend((mask << 48 | 1 << 32 | number).to_be_bytes());
        }
        let blocks = u16::try_from(data.len() / BLOCK)?.to_be_bytes();
        let mut head = [&b"VMAE\0\0"[..], &blocks, &uuid, &[0; 16], &entries].concat();
        head.resize(HEAD, 0);
        let sum = Md5::digest(&head);
        head[24..40].copy_from_slice(&sum);
        out.write_all(&[head, data].concat())?;
    }
    Ok(out.into_inner()?.sync_all()?)
}
