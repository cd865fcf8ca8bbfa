//! Writes the archive of a support bundle. Each text is first filtered into an unnamed scratch
//! file, because tar needs the size before the content. Only one line is in memory at a time.
#![expect(
    clippy::disallowed_methods,
    reason = "it empties a scratch file that has no name"
)]

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};
use std::path::Path;

use anyhow::{Context, Result, bail};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs::synthetic;
use cias_site::redact::SecretFilter;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use super::excerpt::{Excerpt, GZIP_SUFFIX};
use super::sources::{SYSTEM_LOG, SourceFile};
use super::system_log::SystemLogFilter;

/// If no more than this many bytes of a file fit on the disk, the file is left out.
const MIN_TAIL_SIZE: u64 = 4 << 10;

const SPOOL_CONTEXT: &str = "writing the scratch file";

/// What became of one text or file that belongs in the bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ManifestEntry {
    /// The name in the bundle, or the path that was looked for.
    pub(crate) name: String,
    /// In bytes; `None` if it is not in the bundle.
    pub(crate) size: Option<u64>,
    /// Why it is not in the bundle, or not all of it.
    pub(crate) reason: Option<String>,
}

pub(crate) struct BundleWriter<'a> {
    archive: tar::Builder<GzEncoder<&'a mut File>>,
    scratch: File,
    filter: &'a SecretFilter,
    top_directory: String,
    manifest: Vec<ManifestEntry>,
}

/// What became of a text on its way to the scratch file.
enum Spooled {
    /// The text was copied. If not all of it was, this says what is left out.
    Done(Option<String>),
    /// The disk was full after `written` bytes, which were removed again.
    Full { written: u64, reason: String },
}

impl<'a> BundleWriter<'a> {
    /// Starts a bundle in `out`, with everything below `top_directory`.
    pub(crate) fn new(
        out: &'a mut File,
        scratch_directory: &Path,
        top_directory: &str,
        filter: &'a SecretFilter,
    ) -> Result<Self> {
        Ok(Self {
            archive: tar::Builder::new(GzEncoder::new(out, Compression::default())),
            scratch: files::anonymous_file(scratch_directory)?,
            filter,
            top_directory: top_directory.to_owned(),
            manifest: Vec::new(),
        })
    }

    /// Adds a text, or records why there is none.
    pub(crate) fn add_text(&mut self, name: &str, text: Result<String>) -> Result<()> {
        match text {
            Ok(text) => match self.spool(Excerpt::whole(text.as_bytes()))? {
                Spooled::Done(omission) => self.append_scratch(name, omission)?,
                Spooled::Full { reason, .. } => self.record_missing(name, &reason),
            },
            Err(error) => self.record_missing(name, &format!("{error:#}")),
        }
        Ok(())
    }

    /// Adds a file of the node, or records why it is missing. If the disk is too full, only the
    /// file's end is added, which tells what happened last.
    pub(crate) fn add_file(&mut self, root: &Sysroot, source: &SourceFile) -> Result<()> {
        if synthetic::is_synthetic(&source.path) {
            return match synthetic::read(root, &source.path, synthetic::LOCK_TIMEOUT) {
                Ok(text) => self.add_text(&format!("files{}", source.path), Ok(text)),
                Err(error) => self.add_text(&source.path, Err(error)),
            };
        }

        let mut tail = source.tail;
        let why = loop {
            let mut excerpt = match Excerpt::open(&root.path(&source.path), tail) {
                Ok(excerpt) => excerpt,
                Err(error) => break error.to_string(),
            };
            excerpt.is_system_log = source.path == SYSTEM_LOG;
            match self.spool(excerpt)? {
                Spooled::Done(reason) => {
                    let name = format!("files{}", source.path);
                    return self
                        .append_scratch(name.strip_suffix(GZIP_SUFFIX).unwrap_or(&name), reason);
                }
                // The archive needs the other half of the free space.
                Spooled::Full { written, .. } if written > MIN_TAIL_SIZE => {
                    tail = Some(written / 2);
                }
                Spooled::Full { reason, .. } => break reason,
            }
        };
        self.record_missing(&source.path, &why);
        Ok(())
    }

    /// Writes the manifest and ends the archive.
    pub(crate) fn finish(mut self) -> Result<Vec<ManifestEntry>> {
        let manifest = std::mem::take(&mut self.manifest);
        let text = super::to_json(&manifest)?;
        if let Spooled::Full { reason, .. } = self.spool(Excerpt::whole(text.as_bytes()))? {
            bail!(reason);
        }
        self.append_scratch("manifest.json", None)?;

        let packed = self.archive.into_inner().context("ending the archive")?;
        packed.finish().context("compressing the archive")?;
        Ok(manifest)
    }

    fn record_missing(&mut self, name: &str, reason: &str) {
        let reason = Some(self.filter.redact_text(reason));
        self.manifest.push(ManifestEntry {
            name: name.to_owned(),
            size: None,
            reason,
        });
    }

    /// Filters a text into the scratch file.
    fn spool(&mut self, excerpt: Excerpt) -> Result<Spooled> {
        self.scratch.set_len(0).context(SPOOL_CONTEXT)?;
        self.scratch.rewind().context(SPOOL_CONTEXT)?;

        match self.copy_filtered(excerpt) {
            Ok(left_out) => Ok(Spooled::Done(left_out)),
            Err(error) if is_full(&error) => {
                let written = self.scratch.stream_position().context(SPOOL_CONTEXT)?;
                self.scratch.set_len(0).context(SPOOL_CONTEXT)?;
                let remedy = "free some space there, or name a file elsewhere with --out";
                Ok(Spooled::Full {
                    written,
                    reason: format!("{error:#}: {remedy}"),
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Copies what can be read. If something is left out, the copy says so, and that note is
    /// returned.
    fn copy_filtered(&self, excerpt: Excerpt) -> Result<Option<String>> {
        let mut to = BufWriter::new(&self.scratch);
        let cut = excerpt.omission;
        if let Some(cut) = &cut {
            writeln!(to, "[cias support: {cut}]").context(SPOOL_CONTEXT)?;
        }

        let mut programs = SystemLogFilter::default();
        let keeps = |line: &[u8]| !excerpt.is_system_log || programs.keeps(line);
        let broken = match self
            .filter
            .copy(excerpt.reader, &mut to, excerpt.skip, keeps)
        {
            Ok(()) => None,
            Err(error) if is_full(&error) => return Err(error),
            Err(error) => Some(format!("only its beginning: {error:#}")),
        };

        if let Some(broken) = &broken {
            writeln!(to, "\n[cias support: {broken}]").context(SPOOL_CONTEXT)?;
        }
        to.flush().context(SPOOL_CONTEXT)?;
        Ok(broken.or(cut))
    }

    fn append_scratch(&mut self, name: &str, reason: Option<String>) -> Result<()> {
        let size = self.scratch.stream_position().context(SPOOL_CONTEXT)?;
        self.scratch.rewind().context(SPOOL_CONTEXT)?;

        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o600);
        header.set_mtime(cias_host::clock::unix_now());

        let path = format!("{}/{}", self.top_directory, self.filter.redact_text(name));
        self.archive
            .append_data(&mut header, path, (&self.scratch).take(size))
            .context("writing the archive")?;
        self.manifest.push(ManifestEntry {
            name: name.to_owned(),
            size: Some(size),
            reason,
        });
        Ok(())
    }
}

/// Whether a write failed for lack of space, on the disk or because of a limit.
fn is_full(error: &anyhow::Error) -> bool {
    let mut kinds = error
        .chain()
        .filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    let full = [
        ErrorKind::StorageFull,
        ErrorKind::QuotaExceeded,
        ErrorKind::FileTooLarge,
    ];
    kinds.any(|kind| full.contains(&kind))
}
