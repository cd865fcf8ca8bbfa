//! `[[template]]`: cloud images that become templates of VMs.

use serde::Serialize;

use crate::reader::TableReader;
use crate::schema::Effect::{AtNextUse, AtOnce};
use crate::schema::declare;
use crate::values::{self, Validated, accept_if};
use crate::{Disclosure, storage};

/// Where a node has the images: the directory for the content type `import` of the storage `local`.
pub const IMAGES_ON_NODE: &str = "/var/lib/vz/import";

/// How the name of an image from the ISO begins, there and on a node.
pub const SHIPPED_IMAGE_PREFIX: &str = "cias-image-";

/// The same for a download, and for Proxmox's temporary file of it.
pub const DOWNLOAD_PREFIX: &str = "cias-download-";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct TemplateConfig {
    /// The cluster knows the entry by this name, which the template gets too.
    pub name: String,
    pub vmid: u32,
    #[serde(flatten)]
    pub image: ImageSource,
    /// `None` stands for the site's `MooseFS` or Ceph.
    pub storage: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub enum ImageSource {
    Download {
        url: String,
        checksum: String,
    },
    /// Relative to the site file's directory.
    File {
        file: String,
    },
}

impl TemplateConfig {
    /// The image's URL, or its path on the workstation.
    pub fn origin(&self) -> &str {
        match &self.image {
            ImageSource::Download { url, .. } => url,
            ImageSource::File { file } => file,
        }
    }

    /// Other images are qcow2, which Ubuntu calls `.img`.
    pub fn is_raw(&self) -> bool {
        self.origin().rsplit('.').next() == Some("raw")
    }

    /// The name of the image's file. Proxmox VE takes the format from its extension.
    pub fn image_name(&self) -> String {
        let prefix = match self.image {
            ImageSource::Download { .. } => DOWNLOAD_PREFIX,
            ImageSource::File { .. } => SHIPPED_IMAGE_PREFIX,
        };
        let format = if self.is_raw() { "raw" } else { "qcow2" };
        format!("{prefix}{}.{format}", self.name)
    }

    pub fn image_on_node(&self) -> String {
        format!("{IMAGES_ON_NODE}/{}", self.image_name())
    }
}

pub(crate) fn read(section: &TableReader) -> TemplateConfig {
    let key = |name, effect| declare(section, name, effect).since("0.6.0");
    section.require("vmid", "an unused VMID such as 9000");
    TemplateConfig {
        name: key("name", AtOnce)
            .means(
                "names a [template](../how-to/add-a-template.md) on Proxmox VE 9, which is \
                 made once for each name",
            )
            .required("a name such as \"debian-13\"", values::dns_label)
            .unwrap_or_default(),
        vmid: key("vmid", AtNextUse)
            .means("its VMID")
            .number(101..=999_999_999)
            .unwrap_or_default(),
        image: image_source(section),
        storage: key("storage", AtNextUse)
            .means("a shared storage for its disk; by default `a_mfs`, or `guests` with Ceph")
            .text(storage::storage_name),
    }
}

fn image_source(section: &TableReader) -> ImageSource {
    let key = |name| declare(section, name, AtNextUse).since("0.6.0");
    let url = key("url")
        .means("where the Master downloads the cloud image")
        .with_example("https://example.com/debian-13.qcow2")
        .showing(Disclosure::Nothing)
        .text(image_url);
    let checksum = key("checksum")
        .means("that download's SHA-256 or SHA-512")
        .text(checksum);
    let file = key("file")
        .means("in place of those two, an image for the ISO")
        .with_example("debian-13.qcow2")
        .text(image_file);

    if !section.has("file") {
        section.require("url", "the address of a cloud image, or the key `file`");
        section.require("checksum", "the image's SHA-256 or SHA-512");
    } else if section.has("url") || section.has("checksum") {
        let problem = "it cannot be combined with url or checksum";
        section.report_problem("file", problem, "remove it, or those");
    }
    match file {
        Some(file) => ImageSource::File { file },
        None => ImageSource::Download {
            url: url.unwrap_or_default(),
            checksum: checksum.unwrap_or_default(),
        },
    }
}

fn image_file(text: &str) -> Validated<String> {
    let is_valid = [".qcow2", ".img", ".raw"]
        .iter()
        .any(|it| text.ends_with(it));
    let wanted = "an uncompressed image that ends with .qcow2, .img or .raw";
    accept_if(is_valid, text, wanted)
}

/// Proxmox VE shows the address in its task log, so it must hold no secret.
fn image_url(text: &str) -> Validated<String> {
    let is_valid = values::url(text).is_ok() && !text.contains(['@', '?']);
    let wanted = "an http or https URL without a password or a query";
    accept_if(is_valid, text, wanted)?;
    image_file(text)
}

fn checksum(text: &str) -> Validated<String> {
    let is_valid = [64, 128].contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit());
    accept_if(is_valid, text, "64 or 128 hexadecimal digits")
}
