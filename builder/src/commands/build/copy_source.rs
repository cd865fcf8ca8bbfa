//! Copies the stock ISO for a build, and hashes and checks its bytes on the way.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use crate::formats::iso9660::FileSource;
use crate::image::crc_table;
use crate::image::crc_table::CrcTable;
use crate::image::plan::ByteRange;
use crate::image::stock_view::{SourceReader, StockView};
use crate::io::copy;
use crate::io::progress::{Progress, ProgressPhase};
use crate::source::damage;
use crate::source::damage::ZeroRuns;
use crate::source::stock_iso::StockIso;

/// The work of a build's copy thread.
pub(crate) struct CopyJob<'a> {
    pub(crate) stock_iso: &'a StockIso,
    /// The path of the ISO, for messages.
    pub(crate) iso: &'a Path,
    /// The value of `--sha256`.
    pub(crate) expected_sha256: Option<&'a str>,
    pub(crate) target: &'a File,
    /// Whether `target` already shares the ISO's blocks, so that nothing has to be written.
    pub(crate) is_reflink: bool,
    pub(crate) progress: Progress,
    pub(crate) interrupt: &'a Interrupt,
}

/// The checksums of the stock ISO.
pub(crate) struct CopiedIso {
    pub(crate) sha256: String,
    pub(crate) crcs: CrcTable,
}

impl CopyJob<'_> {
    /// The SHA-256 that [`Self::run`] returns without computing it.
    ///
    /// After a reflink, hashing is all that takes time. So the build goes on with the expected
    /// hash, and the caller must check it in another thread with [`hash_stock_iso_in_copy`].
    pub(crate) fn assumed_sha256(&self) -> Option<&str> {
        if self.is_reflink {
            self.expected_sha256
        } else {
            None
        }
    }

    /// Copies the ISO unless that was done by reflink. Refuses one that is damaged or has another
    /// SHA-256 than `--sha256`, or without that option, one that is not published.
    pub(crate) fn run(&self) -> Result<CopiedIso> {
        let stock_iso = self.stock_iso;
        let image = &stock_iso.image;

        let mut crcs = CrcTable::new(crc_table::data_ranges(image)?);
        let mut zero_runs = ZeroRuns::default();
        let mut phase = self.progress.start_phase("copy", image.size());
        let sha256 = self.read_all(&mut phase, |bytes| {
            crcs.update(bytes);
            zero_runs.update(bytes);
        })?;
        phase.finish();

        stock_iso.require_unchanged_length()?;
        damage::require_no_holes(image, &zero_runs, self.interrupt)?;
        if let Some(expected) = self.expected_sha256 {
            let prefix = if stock_iso.recorded_sha256.is_some() {
                "the stock ISO inside "
            } else {
                ""
            };
            compare_sha256(
                &format!("{prefix}{}", self.iso.display()),
                expected,
                &sha256,
            )?;
            stock_iso.require_recorded_sha256(&sha256)?;
        } else {
            let origin = stock_iso.require_published_sha256(&sha256)?;
            log::debug!("the stock ISO has the SHA-256 {sha256}, {origin}");
        }
        Ok(CopiedIso { sha256, crcs })
    }

    /// Passes every byte of the stock ISO to `on_bytes`, and returns its SHA-256.
    fn read_all(&self, phase: &mut ProgressPhase, on_bytes: impl FnMut(&[u8])) -> Result<String> {
        let mut target = self.target;
        if let Some(assumed) = self.assumed_sha256() {
            copy::scan(&mut target, on_bytes, self.interrupt, phase)?;
            Ok(assumed.to_owned())
        } else if self.is_reflink {
            copy::hash_and_scan(&mut target, on_bytes, self.interrupt, phase)
        } else {
            let source = self.stock_iso.image.source();
            let mut stream = SourceReader::new(source.as_ref());
            copy::copy_and_hash(&mut stream, target, on_bytes, self.interrupt, phase)
        }
    }

    /// Refuses the ISO if the SHA-256 that the build assumed turns out to be wrong.
    pub(crate) fn require_sha256(&self, assumed: &str, actual: &str) -> Result<()> {
        compare_sha256(&self.iso.display().to_string(), assumed, actual)
    }
}

fn compare_sha256(shown: &str, wanted: &str, found: &str) -> Result<()> {
    if wanted.eq_ignore_ascii_case(found) {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "{shown} has the SHA-256 {found}, wanted {wanted}; get the image again"
    )))
}

/// SHA-256 of the stock ISO of `size` bytes, read from `copy` while the build writes to that file.
/// `overwritten_bytes` has the original content of the `overwritten` ranges.
pub(crate) fn hash_stock_iso_in_copy(
    copy: &Path,
    size: u64,
    overwritten: &[ByteRange],
    overwritten_bytes: &[u8],
    interrupt: &Interrupt,
) -> Result<String> {
    let copy = Arc::new(FileSource::open(copy)?);
    let stock = StockView::new(copy, size, overwritten, overwritten_bytes)?;
    let mut phase = ProgressPhase::silent();
    copy::hash_and_scan(
        &mut SourceReader::new(&stock),
        |_| (),
        interrupt,
        &mut phase,
    )
}
