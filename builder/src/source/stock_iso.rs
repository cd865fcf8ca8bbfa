//! The stock ISO from which a build starts. It may be embedded in an ISO that was built before.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use crate::formats::deb::read;
use crate::formats::iso9660::{ByteSource, FileSource, IsoImage, StoredBytes};
use crate::image::gateway_archive::GatewayArchive;
use crate::image::manifest;
use crate::image::manifest::Manifest;
use crate::image::plan::PACKAGES_DIR;
use crate::image::stock_view::StockView;
use crate::io::progress::ProgressPhase;
use crate::io::{copy, quote};
use crate::payload::local_debs::{LocalDeb, MAX_DEB_BYTES, is_package};
use crate::payload::node_package;
use crate::payload::shipped::ShippedPackage;
use crate::source::damage::ZeroRuns;
use crate::source::published_checksums;

/// The stock ISO, and what a new build inherits if it came out of a built ISO.
pub(crate) struct StockIso {
    pub(crate) image: IsoImage,
    /// If `image` was extracted from a built ISO: the SHA-256 that it had at the time of that
    /// build.
    pub(crate) recorded_sha256: Option<String>,
    /// Whether that build has compared this SHA-256 with a published one.
    is_confirmed: bool,
    /// The user's packages that the earlier build added.
    pub(crate) inherited_debs: Vec<LocalDeb>,
    /// The kernel arguments that the earlier build gave our boot labels.
    pub(crate) inherited_kernel_args: Vec<String>,
    /// The gateway VM that the earlier build added.
    pub(crate) inherited_gateway: Option<GatewayArchive>,
    /// The file or drive that was opened, and all of its bytes.
    path: PathBuf,
    file: Arc<dyn ByteSource>,
}

impl StockIso {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let image = IsoImage::open(path)?;
        let path = path.to_owned();
        let file = image.source();

        if image.get(manifest::MANIFEST_PATH).is_none() {
            return Ok(Self {
                image,
                recorded_sha256: None,
                is_confirmed: false,
                inherited_debs: Vec::new(),
                inherited_kernel_args: Vec::new(),
                inherited_gateway: None,
                path,
                file,
            });
        }

        let extracting = || format!("taking the stock ISO out of {}", path.display());
        let (stock, manifest) = extract_stock_image(&image).with_context(extracting)?;
        let added = read_user_debs(&image, &stock).with_context(extracting)?;
        let gateway = GatewayArchive::on_iso(&image, &path);
        Ok(Self {
            image: stock,
            is_confirmed: manifest.has_confirmed_source(),
            recorded_sha256: Some(manifest.source.sha256),
            inherited_debs: added,
            inherited_kernel_args: manifest.kernel_args,
            inherited_gateway: gateway,
            path,
            file,
        })
    }

    /// Length of the file or drive that was opened.
    pub(crate) fn file_size(&self) -> u64 {
        self.file.size()
    }

    /// The SHA-256 of the file or drive that was opened, and its runs of zeros.
    pub(crate) fn hash_file(
        &self,
        interrupt: &Interrupt,
        phase: &mut ProgressPhase,
    ) -> Result<(String, ZeroRuns)> {
        let mut zeros = ZeroRuns::default();
        let mut stream = StoredBytes::all_of(self.file.as_ref());
        let sha256 =
            copy::hash_and_scan(&mut stream, |bytes| zeros.update(bytes), interrupt, phase)?;
        Ok((sha256, zeros))
    }

    /// Refuses an image that was taken out of a built one and whose SHA-256 has changed since that
    /// build.
    pub(crate) fn require_recorded_sha256(&self, sha256: &str) -> Result<()> {
        if self
            .recorded_sha256
            .as_ref()
            .is_none_or(|wanted| wanted == sha256)
        {
            return Ok(());
        }

        let path = &self.path;
        Err(ErrorClass::BadInput.error(format!(
            "{} was changed after it was built; `{} inspect --verify {}` names the files, build \
             from the stock ISO",
            path.display(),
            quote::own_command(),
            quote::path(path)
        )))
    }

    /// Says what confirms that `sha256` is that of an intact stock ISO, or refuses the ISO.
    pub(crate) fn require_published_sha256(&self, sha256: &str) -> Result<String> {
        self.require_recorded_sha256(sha256)?;
        if self.is_confirmed {
            return Ok("as in its first build".to_owned());
        }
        published_checksums::require_published(&self.path, sha256)
    }

    /// Refuses a file that has grown or shrunk since it was opened.
    pub(crate) fn require_unchanged_length(&self) -> Result<()> {
        let before = self.file.size();
        let now = FileSource::open(&self.path)?.size();
        if before == now {
            return Ok(());
        }
        let shown = self.path.display();
        Err(ErrorClass::BadInput.error(format!(
            "{shown} had {before} bytes and now has {now}; let whatever writes it finish"
        )))
    }
}

fn extract_stock_image(image: &IsoImage) -> Result<(IsoImage, Manifest)> {
    let manifest = Manifest::read(image)?;
    let stock_view = StockView::inside(image, &manifest)?;
    Ok((IsoImage::from_source(Box::new(stock_view))?, manifest))
}

/// The packages on `built` that are neither stock packages nor our own.
fn read_user_debs(built: &IsoImage, stock: &IsoImage) -> Result<Vec<LocalDeb>> {
    let mut debs = Vec::new();
    for entry in built.children(PACKAGES_DIR) {
        let path = PathBuf::from(&entry.path);
        // The stock files stay where they are; an added one may have the name of one that it
        // replaced.
        let is_stock = stock
            .get(&entry.path)
            .is_some_and(|stock_entry| stock_entry.extents == entry.extents);
        if is_stock || !is_package(&path) {
            continue;
        }

        let deb = built.read(entry, MAX_DEB_BYTES)?;
        let control = read::read_control(&entry.path, &deb)?;
        let name = control.field("Package");
        let is_shipped = ShippedPackage::ALL
            .iter()
            .any(|package| package.name() == name);
        if name != node_package::PACKAGE_NAME && !is_shipped {
            debs.push(LocalDeb {
                file_name: entry.name().to_owned(),
                path,
                bytes: deb,
            });
        }
    }
    Ok(debs)
}
