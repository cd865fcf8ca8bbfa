//! The archive of the gateway VM that goes onto an ISO. It may have gigabytes, so it is never held in memory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::Site;
use cias_firstboot::site::gateway::{self, ENDINGS, Kind, ON_MEDIUM};
use flate2::read::MultiGzDecoder;

use super::CONFIG;
use crate::iso9660::{BLOCK, Image};
use crate::plan::Added;
use crate::progress::Progress;
use crate::{cli, copy};

/// The largest file that lies on an ISO in one piece.
const MAX_BYTES: u64 = (4 << 30) - BLOCK;
/// The configuration ends before this in an unpacked archive.
const HEAD: u64 = 80 << 10;
/// What fits onto a CD of 80 minutes, and onto a DVD with one layer.
const DISCS: [(u64, &str); 2] = [(737_280_000, "CD"), (4_700_372_992, "DVD")];

/// A whole file, or a part of an ISO that was built before.
#[derive(Clone, Debug)]
pub struct Archive {
    path: PathBuf,
    at: u64,
    /// Its length.
    pub bytes: u64,
}

impl Archive {
    /// The file that `--gateway` names.
    pub fn open(path: &Path) -> Result<Self> {
        let refuse = |found: String| {
            let shown = path.display();
            Class::BadInput.error(format!(
                "--gateway {shown}: {found}, wanted an archive of less than 4 GiB"
            ))
        };
        let found = path.metadata().map_err(|error| refuse(error.to_string()))?;
        match found.len() {
            _ if !found.is_file() => Err(refuse("found no plain file".into())),
            bytes if bytes > MAX_BYTES => Err(refuse(format!("found {bytes} bytes"))),
            bytes => Ok(Self {
                path: path.to_owned(),
                at: 0,
                bytes,
            }),
        }
    }

    /// The one on `image`, which was opened at `path`.
    pub fn on(image: &Image, path: &Path) -> Option<Self> {
        let entry = ENDINGS
            .iter()
            .find_map(|ending| image.get(&format!("{ON_MEDIUM}{ending}")))?;
        let at = u64::from(entry.extents.first()?.block) * BLOCK;
        Some(Self {
            path: path.to_owned(),
            at,
            bytes: entry.size(),
        })
    }

    /// Its bytes.
    pub fn reader(&self) -> Result<io::Take<File>> {
        let mut file =
            File::open(&self.path).with_context(|| format!("opening {}", self.path.display()))?;
        file.seek(SeekFrom::Start(self.at))?;
        Ok(file.take(self.bytes))
    }

    fn refusal(&self, found: &str, wanted: &str) -> anyhow::Error {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted {wanted}",
            self.path.display()
        ))
    }

    /// The ending that fits its content, and its unpacked beginning, unless it was packed with LZO.
    fn look(&self) -> Result<(&'static str, Option<String>)> {
        let mut head = Vec::new();
        self.reader()?.take(HEAD).read_to_end(&mut head)?;
        let other = || {
            self.refusal(
                "no archive of a virtual machine",
                "a .vma, .vma.gz or .vma.lzo as vzdump makes it",
            )
        };
        let ending = gateway::ending(&head).ok_or_else(other)?;
        if ending == ".vma.lzo" {
            return Ok((ending, None));
        }
        if ending == ".vma.gz" {
            head.clear();
            MultiGzDecoder::new(self.reader()?)
                .take(HEAD)
                .read_to_end(&mut head)
                .map_err(|_| other())?;
        }
        let is_archive = gateway::ending(&head) == Some(".vma");
        is_archive
            .then(|| (ending, Some(String::from_utf8_lossy(&head).into_owned())))
            .ok_or_else(other)
    }

    /// Refuses a machine of another kind, or one that could reach nothing.
    fn require(&self, kind: Kind) -> Result<()> {
        let (_, head) = self.look()?;
        let has = |text| head.as_ref().map(|head| head.contains(text));
        match (
            kind,
            has(CONFIG.lines().next().unwrap_or_default()) == Some(true),
        ) {
            (Kind::Appliance, false) => Err(self.refusal(
                "a machine that `gateway-image` has not made",
                "one that it has, or gateway.kind = \"zentyal3\"",
            )),
            (Kind::Zentyal3, true) => Err(self.refusal(
                "an image of `gateway-image`",
                "a Zentyal, or gateway.kind = \"appliance\"",
            )),
            _ if has("bridge=vmbr0") == Some(false) => Err(self.refusal(
                "a machine without a network card on vmbr0",
                "one: add it, and run vzdump again",
            )),
            _ => Ok(()),
        }
    }

    /// It as a file of the ISO. One that gzip has packed is unpacked on trial, which finds a download that was cut off.
    pub fn added(self, progress: Progress, interrupt: &Interrupt) -> Result<Added> {
        let (ending, _) = self.look()?;
        let mut phase = progress.phase("gateway", self.bytes);
        let (sha256, _) = copy::hash(&mut self.reader()?, interrupt, &mut phase)?;
        if ending == ".vma.gz" {
            let mut unpacked = MultiGzDecoder::new(self.reader()?);
            let damaged = |error| {
                self.refusal(
                    &format!("a damaged archive ({error})"),
                    "a whole one: copy it again",
                )
            };
            while io::copy(&mut unpacked.by_ref().take(8 << 20), &mut io::sink())
                .map_err(damaged)?
                > 0
            {
                interrupt.check()?;
            }
        }
        phase.done();
        let path = format!("{ON_MEDIUM}{ending}");
        Ok(Added {
            path,
            mode: 0o600,
            sha256: sha256.into(),
            archive: Some(self),
            ..Added::default()
        })
    }
}

/// Refuses a site whose founder would not get the gateway VM that it asks for.
pub fn fits(site: &Site, archive: Option<&Archive>) -> Result<()> {
    let Some(gateway) = &site.gateway else {
        return Ok(());
    };
    match (archive, gateway.kind) {
        (Some(archive), kind) => archive.require(kind),
        (None, _) if gateway.download.is_some() => Ok(()),
        (None, kind) => {
            let what = match kind {
                Kind::Appliance => {
                    format!("the image that `{} gateway-image` makes", cli::program())
                }
                Kind::Zentyal3 => "your archive of Zentyal".to_owned(),
            };
            Err(Class::BadInput.error(format!(
                "gateway.kind: found no gateway VM for the ISO, wanted {what}: give it to `build` with --gateway FILE, or set gateway.url"
            )))
        }
    }
}

/// The smallest medium for an ISO of this length.
pub fn medium(bytes: u64) -> &'static str {
    DISCS
        .iter()
        .find(|(room, _)| bytes <= *room)
        .map_or("USB stick", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_medium_is_the_smallest_that_holds_the_iso() {
        assert_eq!(
            [737_280_000, 737_280_001, 4_700_372_993].map(medium),
            ["CD", "DVD", "USB stick"]
        );
    }
}
