//! The ISO that is written.

use crate::iso9660::{Image, Source};
use crate::manifest;
use anyhow::Result;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::host::text;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// An ISO from which a server starts, also if it is on a stick.
pub struct Iso {
    /// Where it is.
    pub path: PathBuf,
    /// All of its bytes.
    pub source: Rc<dyn Source>,
    /// Whether `build` made it.
    is_ours: bool,
}

impl Iso {
    /// Opens it. One that only a CD drive can start is refused.
    pub fn open(path: &Path) -> Result<Self> {
        let image = Image::open(path)?;
        let sector = image.raw(0, 512, 512)?;
        if sector[510..] != [0x55, 0xAA] || sector[..440].iter().all(|byte| *byte == 0) {
            return Err(Class::BadInput.error(format!(
                "{} starts from a CD and not from a stick: its first sector has no boot code; burn it to a CD, or use an \
                 ISO that `build` makes of it",
                path.display()
            )));
        }
        let is_ours = image.get(manifest::PATH).is_some();
        Ok(Self {
            path: path.to_owned(),
            source: image.source(),
            is_ours,
        })
    }

    /// Its length.
    pub fn bytes(&self) -> u64 {
        self.source.size()
    }

    /// Its path, for messages.
    pub fn shown(&self) -> String {
        text::line(&self.path.display().to_string())
    }

    /// What its user should know of it.
    pub fn note(&self) -> Option<String> {
        let what = "was not made by `build`: a server that starts from it installs nothing by itself, but asks";
        (!self.is_ours).then(|| format!("{} {what}", self.shown()))
    }
}
