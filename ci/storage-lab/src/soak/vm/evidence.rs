//! Describes a wrong read so fully that one occurrence tells the model's fault from the mount's.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::mode::DiskMode;
use super::{TEMPLATE_WRITE, Vm, offset_of};
use crate::Drive;
use crate::soak::NODES;
use crate::soak::model::{Model, SECTOR_BYTES, WriteId, ZEROS, origin_of};

/// The fault may still last, and make a further read wait.
const REREAD_PATIENCE: Duration = Duration::from_secs(20);

pub(super) struct WriteRecord {
    pub node: usize,
    /// How many QEMUs of the VM had ended before.
    pub qemu: usize,
    pub mode: DiskMode,
    pub is_forced: bool,
    pub is_confirmed: bool,
    pub sent: Instant,
}

impl Vm<'_> {
    /// Fails if `data`, which `drive` has read from `file` for the sectors from `first` on, differs from
    /// `model`. The first wrong sector is then read again, by the same QEMU and from each node.
    pub(super) fn compare(
        &self,
        model: &Model,
        file: &str,
        drive: &mut Drive,
        first: usize,
        data: &[u8],
    ) -> Result<()> {
        let wrong = model.wrong_sectors(first, data);
        let (Some(&sector), Some(last)) = (wrong.first(), wrong.last()) else {
            return Ok(());
        };
        let found = &data[(sector - first) * SECTOR_BYTES..][..SECTOR_BYTES];
        let mut lines = vec![
            format!(
                "{} of the {} sectors from {first} on are wrong, from {sector} to {last}. The first is at byte {} of the disk",
                wrong.len(),
                data.len() / SECTOR_BYTES,
                offset_of(sector)
            ),
            format!("running: QEMU {} of {}", self.stops, self.describe()),
            format!("wanted: {}", self.describe_write(model.last_write(sector))),
            format!("that is durable: {}", model.is_durable(sector)),
            format!("found: {}", self.describe_content(sector, found)),
            format!("read again: {}", self.read_again(drive, sector)),
        ];
        for node in 0..NODES {
            let found = match self.open(node, file, &["--read-only", "--cache=none"]) {
                Ok(mut reader) => self.read_again(&mut reader, sector),
                Err(error) => format!("{error:#}"),
            };
            lines.push(format!("a new QEMU on node {node} reads: {found}"));
        }
        let copies = self
            .host()
            .run("mfsfileinfo", &[&"-c", &self.host().mount().join(file)]);
        lines.push(copies.unwrap_or_else(|error| format!("{error:#}")));
        bail!(lines.join("\n"))
    }

    fn read_again(&self, drive: &mut Drive, sector: usize) -> String {
        let content = drive
            .set_patience(REREAD_PATIENCE)
            .and_then(|()| drive.read(offset_of(sector), SECTOR_BYTES));
        match content {
            Ok(content) => self.describe_content(sector, &content),
            Err(error) => error.to_string(),
        }
    }

    fn describe_content(&self, sector: usize, content: &[u8]) -> String {
        match origin_of(content) {
            Some((write, meant_for)) if write == ZEROS || meant_for == sector => {
                self.describe_write(write)
            }
            Some((write, meant_for)) => {
                format!("sector {meant_for} of {}", self.describe_write(write))
            }
            None => format!("bytes of no single write: {content:02x?}"),
        }
    }

    fn describe_write(&self, write: WriteId) -> String {
        let WriteId { vm, number } = write;
        let index = (number as usize).wrapping_sub(1);
        match (write, self.writes.get(index)) {
            (ZEROS, _) => "zeros".to_owned(),
            (TEMPLATE_WRITE, _) => "the template's data".to_owned(),
            (_, Some(record)) if usize::from(vm) == self.id => format!(
                "write {number} of {}, sent {:.1?} ago by QEMU {} on node {} with {} (FUA: {}, confirmed: {})",
                self.writes.len(),
                record.sent.elapsed(),
                record.qemu,
                record.node,
                record.mode,
                record.is_forced,
                record.is_confirmed
            ),
            _ => format!("write {number} of VM {vm}"),
        }
    }
}
