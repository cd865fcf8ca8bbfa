//! The cloud images of `template.file`, which go onto the ISO.

use std::path::Path;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_site::Site;
use cias_site::template::{ImageSource, TemplateConfig};

use super::gateway_archive::MAX_ARCHIVE_BYTES;
use super::plan::{AddedFile, CIAS_DIR, FileRange};
use crate::formats::iso9660::IsoImage;
use crate::io::copy;
use crate::io::progress::ProgressPhase;

pub(crate) fn templates_with_file(site: &Site) -> impl Iterator<Item = &TemplateConfig> {
    let all = site.template.iter();
    all.filter(|template| matches!(template.image, ImageSource::File { .. }))
}

fn path_on_iso(template: &TemplateConfig) -> String {
    format!("{CIAS_DIR}/{}", template.image_name())
}

/// Finds and checks the image of a `template` in the site file at `site_path`.
pub(crate) fn open(template: &TemplateConfig, site_path: &Path) -> Result<FileRange> {
    let path = site_path.with_file_name(template.origin());
    let refuse = |problem: &str| {
        let (name, shown) = (&template.name, path.display());
        ErrorClass::BadInput.error(format!(
            "template {name}: {shown}: {problem}: name a cloud image of less than 4 GiB"
        ))
    };
    let metadata = path
        .metadata()
        .map_err(|error| refuse(&error.to_string()))?;
    if !metadata.is_file() || !(1..=MAX_ARCHIVE_BYTES).contains(&metadata.len()) {
        return Err(refuse("it is empty, too large, or no regular file"));
    }

    let image = FileRange {
        path: path.clone(),
        offset: 0,
        bytes: metadata.len(),
    };
    let is_qcow2 = copy::read_at_most(image.reader()?, 4)? == b"QFI\xfb";
    if is_qcow2 == template.is_raw() {
        return Err(refuse(
            "only qcow2 may end with .qcow2 or .img, and only raw with .raw",
        ));
    }
    Ok(image)
}

pub(crate) fn files_for_iso(
    site: &Site,
    site_path: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<AddedFile>> {
    let mut files = Vec::new();
    for template in templates_with_file(site) {
        let image = open(template, site_path)?;
        let mut phase = ProgressPhase::start("template", image.bytes);
        let (sha256, _) = copy::hash_reader(&mut image.reader()?, interrupt, &mut phase)?;
        phase.finish();
        files.push(AddedFile {
            sha256: sha256.into(),
            on_disk: Some(image),
            ..AddedFile::new(&path_on_iso(template), 0o600, Vec::new())
        });
    }
    Ok(files)
}

/// Refuses a site for a finished `iso` that lacks one of its images.
pub(crate) fn require_on_iso(site: &Site, iso: &IsoImage) -> Result<()> {
    match templates_with_file(site).find(|it| iso.get(&path_on_iso(it)).is_none()) {
        None => Ok(()),
        Some(TemplateConfig { name, .. }) => Err(ErrorClass::BadInput.error(format!(
            "template {name}: its file is not on this ISO: use `build`, which adds it"
        ))),
    }
}
