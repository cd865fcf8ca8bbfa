//! The archive of a bundle. Each text is first filtered into an unnamed scratch file, because an archive has
//! the size before the content. Only one line is in memory at a time.
#![expect(
    clippy::disallowed_methods,
    reason = "it empties a scratch file that has no name"
)]

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use super::filter::Filter;
use super::part::{PACKED, Part};
use super::sources::Source;
use crate::host::files;
use crate::host::system::Sysroot;

/// If there is room for no more than so many bytes, a file is left out.
const LEAST: u64 = 4 << 10;

const SPOOLING: &str = "writing the scratch file";

/// What became of one text or file that belongs in the bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Item {
    /// Its name in the bundle, or the path that was looked for.
    pub name: String,
    /// Its size in the bundle, in bytes.
    pub size: Option<u64>,
    /// Why it is not in the bundle, or not all of it.
    pub reason: Option<String>,
}

/// A bundle that is being written.
pub struct Bundle<'a> {
    archive: tar::Builder<GzEncoder<&'a mut File>>,
    scratch: File,
    filter: &'a Filter,
    folder: String,
    manifest: Vec<Item>,
}

/// What became of a text on its way to the scratch file.
enum Spooled {
    /// It was copied, except for what this sentence says.
    Done(Option<String>),
    /// After so many bytes there was no more room, for this reason. They were removed again.
    Full(u64, String),
}

impl<'a> Bundle<'a> {
    /// Begins a bundle in `out`, with everything in `folder`. The folder `beside` has room for scratch data.
    pub fn new(out: &'a mut File, beside: &Path, folder: &str, filter: &'a Filter) -> Result<Self> {
        Ok(Self {
            archive: tar::Builder::new(GzEncoder::new(out, Compression::default())),
            scratch: files::scratch(beside)?,
            filter,
            folder: folder.to_owned(),
            manifest: Vec::new(),
        })
    }

    /// Adds a text, or notes why there is none.
    pub fn text(&mut self, name: &str, text: Result<String>) -> Result<()> {
        match text.map(|text| self.spool(Part::whole(text.as_bytes()))) {
            Ok(spooled) => match spooled? {
                Spooled::Done(reason) => self.add(name, reason)?,
                Spooled::Full(_, why) => self.miss(name, &why),
            },
            Err(error) => self.miss(name, &format!("{error:#}")),
        }
        Ok(())
    }

    /// Adds a file of the node, or notes why it is missing. If there is not enough room, only its end is
    /// added, which tells what happened last.
    pub fn file(&mut self, root: &Sysroot, source: &Source) -> Result<()> {
        let mut tail = source.tail;
        let why = loop {
            let part = match Part::open(&root.path(&source.path), tail) {
                Ok(part) => part,
                Err(reason) => break reason,
            };
            match self.spool(part)? {
                Spooled::Done(reason) => {
                    let name = format!("files{}", source.path);
                    return self.add(name.strip_suffix(PACKED).unwrap_or(&name), reason);
                }
                // The archive needs the other half of the room.
                Spooled::Full(size, _) if size > LEAST => tail = Some(size / 2),
                Spooled::Full(_, why) => break why,
            }
        };
        self.miss(&source.path, &why);
        Ok(())
    }

    /// Writes the manifest and ends the archive.
    pub fn finish(mut self) -> Result<Vec<Item>> {
        let manifest = std::mem::take(&mut self.manifest);
        let text = serde_json::to_string_pretty(&manifest).context("writing JSON")? + "\n";
        if let Spooled::Full(_, why) = self.spool(Part::whole(text.as_bytes()))? {
            bail!(why);
        }
        self.add("manifest.json", None)?;
        let packed = self.archive.into_inner().context("ending the archive")?;
        packed.finish().context("compressing the archive")?;
        Ok(manifest)
    }

    fn miss(&mut self, name: &str, reason: &str) {
        let reason = Some(self.filter.text(reason));
        self.manifest.push(Item {
            name: name.to_owned(),
            size: None,
            reason,
        });
    }

    /// Filters a text into the scratch file.
    fn spool(&mut self, part: Part) -> Result<Spooled> {
        self.scratch.set_len(0).context(SPOOLING)?;
        self.scratch.rewind().context(SPOOLING)?;
        match self.copy(part) {
            Ok(left_out) => Ok(Spooled::Done(left_out)),
            Err(error) if is_full(&error) => {
                let size = self.scratch.stream_position().context(SPOOLING)?;
                self.scratch.set_len(0).context(SPOOLING)?;
                let way_out = "make room there, or name a file elsewhere with --out";
                Ok(Spooled::Full(size, format!("{error:#}: {way_out}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Copies what can be read. If something is left out, the copy says so, and the sentence is returned.
    fn copy(&self, part: Part) -> Result<Option<String>> {
        let mut to = BufWriter::new(&self.scratch);
        let cut = part.cut();
        if let Some(cut) = &cut {
            writeln!(to, "[cias support: {cut}]").context(SPOOLING)?;
        }
        let broken = match self.filter.copy(part.from, &mut to, part.skip) {
            Err(error) if is_full(&error) => return Err(error),
            copied => copied
                .err()
                .map(|error| format!("only its beginning: {error:#}")),
        };
        if let Some(broken) = &broken {
            writeln!(to, "\n[cias support: {broken}]").context(SPOOLING)?;
        }
        to.flush().context(SPOOLING)?;
        Ok(broken.or(cut))
    }

    /// Adds what the scratch file holds.
    fn add(&mut self, name: &str, reason: Option<String>) -> Result<()> {
        let size = self.scratch.stream_position().context(SPOOLING)?;
        self.scratch.rewind().context(SPOOLING)?;
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o600);
        header.set_mtime(
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |now| now.as_secs()),
        );
        let path = format!("{}/{}", self.folder, self.filter.text(name));
        self.archive
            .append_data(&mut header, path, (&self.scratch).take(size))
            .context("writing the archive")?;
        self.manifest.push(Item {
            name: name.to_owned(),
            size: Some(size),
            reason,
        });
        Ok(())
    }
}

/// Was there no more room, on the disk or because of a limit?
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
