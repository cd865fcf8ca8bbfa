//! Copies the stock ISO for a build, and hashes and checks its bytes on the way.

use std::sync::Arc;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use super::BuildArgs;
use super::inputs::BuildInputs;
use crate::formats::iso9660::{FileSource, StoredBytes};
use crate::image::crc_table;
use crate::image::crc_table::CrcTable;
use crate::image::stock_view::StockView;
use crate::io::copy;
use crate::io::progress::ProgressPhase;
use crate::io::workdir::WorkDir;
use crate::source::damage;
use crate::source::damage::ZeroRuns;

/// The work of a build's copy thread.
pub(crate) struct CopyJob<'a> {
    pub(crate) args: &'a BuildArgs,
    pub(crate) inputs: &'a BuildInputs,
    pub(crate) workdir: &'a WorkDir,
    /// Whether the new image already shares the ISO's blocks, so that nothing has to be written.
    pub(crate) is_reflink: bool,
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
    /// hash, and the caller must check it in another thread with [`Self::hash_stock_iso_in_copy`].
    pub(crate) fn assumed_sha256(&self) -> Option<&str> {
        if self.is_reflink {
            self.args.sha256.as_deref()
        } else {
            None
        }
    }

    /// Copies the ISO unless that was done by reflink. Refuses one that is damaged or has another
    /// SHA-256 than `--sha256`, or without that option, one that is not published.
    pub(crate) fn run(&self) -> Result<CopiedIso> {
        let stock_iso = &self.inputs.stock_iso;
        let image = &stock_iso.image;

        let mut crcs = CrcTable::new(crc_table::data_ranges(image)?);
        let mut zero_runs = ZeroRuns::default();
        let mut phase = ProgressPhase::start("copy", image.size());
        let sha256 = self.read_all(&mut phase, |bytes| {
            crcs.update(bytes);
            zero_runs.update(bytes);
        })?;
        phase.finish();

        stock_iso.require_unchanged_length()?;
        damage::require_no_holes(image, &zero_runs, self.interrupt)?;
        if let Some(expected) = &self.args.sha256 {
            self.require_sha256(expected, &sha256)?;
            stock_iso.require_recorded_sha256(&sha256)?;
        } else {
            let origin = stock_iso.require_published_sha256(&sha256)?;
            log::debug!("the stock ISO has the SHA-256 {sha256}, {origin}");
        }
        Ok(CopiedIso { sha256, crcs })
    }

    /// Passes every byte of the stock ISO to `on_bytes`, and returns its SHA-256.
    fn read_all(&self, phase: &mut ProgressPhase, on_bytes: impl FnMut(&[u8])) -> Result<String> {
        let mut target = &self.workdir.image_file;
        if let Some(assumed) = self.assumed_sha256() {
            copy::scan(&mut target, on_bytes, self.interrupt, phase)?;
            Ok(assumed.to_owned())
        } else if self.is_reflink {
            copy::hash_and_scan(&mut target, on_bytes, self.interrupt, phase)
        } else {
            let source = self.inputs.stock_iso.image.source();
            let mut stream = StoredBytes::all_of(source.as_ref());
            copy::copy_and_hash(&mut stream, target, on_bytes, self.interrupt, phase)
        }
    }

    /// Refuses a stock ISO whose SHA-256 is not the `wanted` one.
    pub(crate) fn require_sha256(&self, wanted: &str, found: &str) -> Result<()> {
        if wanted.eq_ignore_ascii_case(found) {
            return Ok(());
        }

        let prefix = if self.inputs.stock_iso.recorded_sha256.is_some() {
            "the stock ISO inside "
        } else {
            ""
        };
        Err(ErrorClass::BadInput.error(format!(
            "{prefix}{} has the SHA-256 {found}, wanted {wanted}; get the image again",
            self.args.iso.display()
        )))
    }

    /// SHA-256 of the stock ISO, read from its copy while the build writes to that file.
    pub(crate) fn hash_stock_iso_in_copy(&self) -> Result<String> {
        let stock = StockView::new(
            Arc::new(FileSource::open(&self.workdir.image_path)?),
            self.inputs.stock_iso.image.size(),
            &self.inputs.probed.overwritten,
            &self.inputs.overwritten_bytes,
        )?;
        let mut stream = StoredBytes::all_of(&stock);
        let mut phase = ProgressPhase::silent();
        copy::hash_and_scan(&mut stream, |_| (), self.interrupt, &mut phase)
    }
}
