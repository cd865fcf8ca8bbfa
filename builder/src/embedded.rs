//! The three files on a built ISO that depend on the site. Their lengths are the same for every
//! site.
//!
//! So `customize` can overwrite them in place, and gets the ISO that a build for the new site
//! makes.

use crate::bootmenu;
use crate::copy;
use crate::iso9660::Image;
use crate::manifest::{self, Manifest};
use crate::plan::{self, Added, BootFiles, VENDOR_SUFFIX};
use anyhow::{Context, Result};
use cias_host::outcome::Class;
use cias_site::Site;
use cias_site::region::{self, Payload};

/// Tells the boot check the build id.
pub const BUILD: &str = "/cias/build.cfg";

/// The notice above the boot prompt, before a site's name is filled in.
#[derive(Clone, Debug)]
pub struct Screen {
    /// The notice's path on the image.
    pub path: String,
    /// The text of the stock boot menu, whose labels the notice lists.
    pub menu: String,
}

impl Screen {
    /// The boot screen that a build gives the stock `image`.
    pub fn new(image: &Image, boot: &BootFiles) -> Result<Self> {
        let directory = boot.menu.strip_suffix(plan::MENU).unwrap_or_default();
        Ok(Self {
            path: format!("{directory}{}", bootmenu::NOTICE),
            menu: plan::menu_text(image, &boot.menu)?,
        })
    }

    /// The boot screen of a built image. `None` if the version that built it had no fixed-length
    /// site files.
    pub fn of(image: &Image, manifest: &Manifest) -> Result<Option<Self>> {
        let has_build_file = manifest.files.iter().any(|file| file.path == BUILD);
        let notice = manifest
            .files
            .iter()
            .find_map(|file| file.path.strip_suffix(bootmenu::NOTICE));
        let Some(directory) = notice else {
            return Ok(None);
        };
        if !has_build_file {
            return Ok(None);
        }

        let menu = plan::menu_text(image, &format!("{directory}{}{VENDOR_SUFFIX}", plan::MENU))?;
        Ok(Some(Self {
            path: format!("{directory}{}", bootmenu::NOTICE),
            menu,
        }))
    }

    /// Placeholders for the site's files.
    pub fn blank(&self) -> [Added; 3] {
        self.files("", &"0".repeat(16), vec![0; region::SIZE])
    }

    /// The build id and the files for `site`, whose text is `site_toml`, on an image with this
    /// manifest.
    pub fn filled(
        &self,
        site: &Site,
        site_toml: &str,
        manifest: &[u8],
    ) -> Result<(String, [Added; 3])> {
        let build_id = manifest::build_id(&site.secrets.key, manifest)?;
        let payload = Payload {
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

    fn files(&self, site: &str, build_id: &str, region: Vec<u8>) -> [Added; 3] {
        let build = format!("set build={build_id}\n");
        let notice = bootmenu::notice(&self.menu, site);
        [
            (region::PATH, 0o600, region),
            (BUILD, 0o644, build.into_bytes()),
            (&self.path, 0o644, notice.into_bytes()),
        ]
        .map(|(path, mode, bytes)| Added {
            path: path.to_owned(),
            mode,
            bytes,
            of_site: true,
            ..Added::default()
        })
    }
}

/// The bytes of the site's region on a built image.
pub fn region(image: &Image) -> Result<Vec<u8>> {
    let entry = image.get(region::PATH).ok_or_else(|| {
        Class::BadInput.error(format!(
            "found no {} on the image, wanted one that cias-builder has built",
            region::PATH
        ))
    })?;
    image.read(entry, region::SIZE as u64)
}

/// The manifest's bytes, or `None` if they do not have the hash that the site region records.
pub fn manifest(image: &Image, payload: &Payload) -> Result<Option<Vec<u8>>> {
    let entry = image
        .get(manifest::PATH)
        .with_context(|| format!("finding {}", manifest::PATH))?;
    let bytes = image.read(entry, manifest::LIMIT)?;
    Ok((copy::hash_bytes(&bytes) == payload.manifest_sha256).then_some(bytes))
}
