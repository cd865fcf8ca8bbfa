//! The stock ISO from which a build starts. It may be embedded in an ISO that was built before.

use crate::copy;
use crate::deb::read;
use crate::firstboot_package;
use crate::gateway::archive::Archive;
use crate::holes::Zeros;
use crate::iso9660::{FileSource, Image, Source};
use crate::manifest::{self, Manifest};
use crate::packages::folders::{Found, MAX_PACKAGE, is_package};
use crate::plan::PACKAGES;
use crate::progress::Phase;
use crate::quote;
use crate::storage::ShippedPackage;
use crate::vendor::{Shared, Stream, Vendor};
use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The stock ISO, and what a new build inherits if it came out of a built ISO.
pub struct Original {
    pub image: Image,
    /// If `image` was extracted from a built ISO: the SHA-256 that it had at the time of that
    /// build.
    pub taken_out: Option<String>,
    /// The user's packages that the earlier build added.
    pub added: Vec<Found>,
    /// The kernel arguments that the earlier build gave our boot labels.
    pub kernel_args: Vec<String>,
    /// The gateway VM that the earlier build added.
    pub gateway: Option<Archive>,
    /// The file or drive that was opened, and all of its bytes.
    path: PathBuf,
    file: Rc<dyn Source>,
}

impl Original {
    pub fn open(path: &Path) -> Result<Self> {
        let image = Image::open(path)?;
        let path = path.to_owned();
        let file = image.source();

        if image.get(manifest::PATH).is_none() {
            return Ok(Self {
                image,
                taken_out: None,
                added: Vec::new(),
                kernel_args: Vec::new(),
                gateway: None,
                path,
                file,
            });
        }

        let extracting = || format!("taking the stock ISO out of {}", path.display());
        let (stock, manifest) = inside(&image).with_context(extracting)?;
        let added = added(&image, &stock).with_context(extracting)?;
        let gateway = Archive::on(&image, &path);
        Ok(Self {
            image: stock,
            taken_out: Some(manifest.source.sha256),
            added,
            kernel_args: manifest.kernel_args,
            gateway,
            path,
            file,
        })
    }

    /// Length of the file or drive that was opened.
    pub fn size(&self) -> u64 {
        self.file.size()
    }

    /// The SHA-256 of the file or drive that was opened, and its runs of zeros.
    pub fn hash(&self, interrupt: &Interrupt, phase: &mut Phase) -> Result<(String, Zeros)> {
        let mut zeros = Zeros::default();
        let mut stream = Stream::new(self.file.as_ref());
        let (sha256, _) =
            copy::hash_and_show(&mut stream, |bytes| zeros.update(bytes), interrupt, phase)?;
        Ok((sha256, zeros))
    }

    /// Refuses an image that was taken out of a built one and whose SHA-256 has changed since that
    /// build.
    pub fn is_as_it_was(&self, sha256: &str) -> Result<()> {
        if self
            .taken_out
            .as_ref()
            .is_none_or(|wanted| wanted == sha256)
        {
            return Ok(());
        }

        let path = &self.path;
        Err(Class::BadInput.error(format!(
            "{} was changed after it was built; `{} inspect --verify {}` names the files, build \
             from the stock ISO",
            path.display(),
            quote::program(),
            quote::path(path)
        )))
    }

    /// Refuses a file that has grown or shrunk since it was opened.
    pub fn same_length(&self) -> Result<()> {
        let before = self.file.size();
        let now = FileSource::open(&self.path)?.size();
        if before == now {
            return Ok(());
        }
        let shown = self.path.display();
        Err(Class::BadInput.error(format!(
            "{shown} had {before} bytes and now has {now}; let whatever writes it finish"
        )))
    }
}

fn inside(image: &Image) -> Result<(Image, Manifest)> {
    let read = |path: &str, limit: u64| {
        let entry = image.get(path).with_context(|| format!("finding {path}"))?;
        image.read(entry, limit)
    };
    let manifest = Manifest::from_bytes(&read(manifest::PATH, manifest::LIMIT)?)?;
    let sectors = read(manifest::VENDOR_SECTORS, manifest::KEPT_LIMIT)?;

    let vendor = Vendor::new(
        Shared(image.source()),
        manifest.source.bytes,
        &manifest.vendor_sectors,
        &sectors,
    )?;
    Ok((Image::from_source(Box::new(vendor))?, manifest))
}

/// The packages on `built` that are neither stock packages nor our own.
fn added(built: &Image, stock: &Image) -> Result<Vec<Found>> {
    let mut debs = Vec::new();
    for entry in built.children(PACKAGES) {
        let path = PathBuf::from(&entry.path);
        // The stock files stay where they are; an added one may have the name of one that it
        // replaced.
        let is_stock = stock
            .get(&entry.path)
            .is_some_and(|stock_entry| stock_entry.extents == entry.extents);
        if is_stock || !is_package(&path) {
            continue;
        }

        let deb = built.read(entry, MAX_PACKAGE)?;
        let control = read::control(&entry.path, &deb)?;
        let name = control.field("Package");
        let is_shipped = ShippedPackage::ALL
            .iter()
            .any(|package| package.name() == name);
        if name != firstboot_package::NAME && !is_shipped {
            debs.push(Found {
                file: entry.name().to_owned(),
                path,
                deb,
            });
        }
    }
    Ok(debs)
}
