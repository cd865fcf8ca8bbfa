//! The three files on a built ISO that depend on the site. Their lengths are the same for every
//! site.
//!
//! So `customize` can overwrite them in place, and gets the ISO that a build for the new site
//! makes.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::Site;
use cias_site::region::{self, RegionPayload};

use crate::formats::iso9660::IsoImage;
use crate::formats::{grub_menu, isolinux};
use crate::image::manifest::Manifest;
use crate::image::plan::{AddedFile, BootFiles, STOCK_SUFFIX};
use crate::image::{manifest, plan};
use crate::io::copy;

/// Tells the boot check the build id.
pub(crate) const BUILD_ID_PATH: &str = "/cias/build.cfg";

/// Tells GRUB's menu the site's name.
pub(crate) const SITE_NAME_PATH: &str = "/cias/site.cfg";
/// The length of that file's line: enough for the longest name of a cluster.
const SITE_NAME_FILE_BYTES: usize = 40;

/// Where a booting server shows the site's name.
#[derive(Clone, Debug)]
pub enum BootScreen {
    /// In a notice above isolinux's prompt.
    IsolinuxNotice {
        /// The notice's path on the image.
        path: String,
        /// The text of the stock boot menu, whose labels the notice lists.
        menu: String,
        /// How long our menu waits, which depends on the release that built the image.
        timeout_tenths: u32,
    },
    /// In the title of an entry of GRUB's menu.
    GrubEntry,
}

impl BootScreen {
    /// The boot screen that a build gives a stock `image` that boots by isolinux.
    pub(crate) fn for_isolinux(image: &IsoImage, boot: &BootFiles) -> Result<Self> {
        Ok(Self::IsolinuxNotice {
            path: boot.resolve(isolinux::NOTICE_FILE),
            menu: plan::read_menu(image, &boot.menu)?,
            timeout_tenths: isolinux::TIMEOUT_TENTHS,
        })
    }

    /// The boot screen of a built image. `None` if the version that built it had no fixed-length
    /// site files.
    pub fn of_built_iso(image: &IsoImage, manifest: &Manifest) -> Result<Option<Self>> {
        let paths = || manifest.files.iter().map(|file| file.path.as_str());
        if paths().any(|path| path == SITE_NAME_PATH) {
            return Ok(Some(Self::GrubEntry));
        }

        let has_build_file = paths().any(|path| path == BUILD_ID_PATH);
        let Some(directory) = paths().find_map(|path| path.strip_suffix(isolinux::NOTICE_FILE))
        else {
            return Ok(None);
        };
        if !has_build_file {
            return Ok(None);
        }

        let our_menu = format!("{directory}{}", plan::MENU_FILE);
        let timeout_tenths =
            isolinux::global_setting(&plan::read_menu(image, &our_menu)?, "timeout")
                .and_then(|tenths| tenths.parse().ok())
                .unwrap_or(isolinux::TIMEOUT_TENTHS);
        let stock_menu = format!("{our_menu}{STOCK_SUFFIX}");
        Ok(Some(Self::IsolinuxNotice {
            path: format!("{directory}{}", isolinux::NOTICE_FILE),
            menu: plan::read_menu(image, &stock_menu)?,
            timeout_tenths,
        }))
    }

    /// Placeholders for the site's files.
    pub(crate) fn placeholder_files(&self) -> [AddedFile; 3] {
        self.files("", &"0".repeat(16), vec![0; region::REGION_SIZE])
    }

    /// The build id and the files for `site`, whose text is `site_toml`, on an image with this
    /// manifest.
    pub fn site_files(
        &self,
        site: &Site,
        site_toml: &str,
        manifest: &[u8],
    ) -> Result<(String, [AddedFile; 3])> {
        let build_id = manifest::build_id(&site.secrets.key, manifest)?;
        let payload = RegionPayload {
            build_id: build_id.clone(),
            manifest_sha256: copy::hash_bytes(manifest),
            site_toml: site_toml.to_owned(),
        };
        let files = self.files(
            &site.site.cluster_name,
            &build_id,
            region::encode(&payload)?,
        );
        Ok((build_id, files))
    }

    fn files(&self, site: &str, build_id: &str, region: Vec<u8>) -> [AddedFile; 3] {
        let build = format!("set build={build_id}\n");
        let (screen_path, screen) = match self {
            Self::IsolinuxNotice {
                path,
                menu,
                timeout_tenths,
            } => (&**path, isolinux::boot_notice(menu, site, *timeout_tenths)),
            Self::GrubEntry => {
                let line = format!("set cias_site={}", grub_menu::quoted(site));
                (SITE_NAME_PATH, format!("{line:SITE_NAME_FILE_BYTES$}\n"))
            }
        };
        [
            (region::REGION_PATH, 0o600, region),
            (BUILD_ID_PATH, 0o644, build.into_bytes()),
            (screen_path, 0o644, screen.into_bytes()),
        ]
        .map(|(path, mode, bytes)| AddedFile {
            depends_on_site: true,
            ..AddedFile::new(path, mode, bytes)
        })
    }
}

/// The bytes of the site's region on a built image.
pub(crate) fn read_region(image: &IsoImage) -> Result<Vec<u8>> {
    let entry = image.get(region::REGION_PATH).ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "the image has no {}: use one that cias-builder has built",
            region::REGION_PATH
        ))
    })?;
    image.read(entry, region::REGION_SIZE as u64)
}

/// The manifest's bytes, or `None` if they do not have the hash that the site region records.
pub(crate) fn read_manifest(image: &IsoImage, payload: &RegionPayload) -> Result<Option<Vec<u8>>> {
    let entry = image.require(manifest::MANIFEST_PATH)?;
    let bytes = image.read(entry, manifest::MAX_MANIFEST_BYTES)?;
    Ok((copy::hash_bytes(&bytes) == payload.manifest_sha256).then_some(bytes))
}
