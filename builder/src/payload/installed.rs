//! What the stock ISO installs: the base system, and the packages on the image.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::read::read_control_from_start;
use crate::formats::iso9660::IsoImage;
use crate::image::plan::PACKAGES_DIR;
use crate::payload::closure;
use crate::payload::closure::UnpackedDeb;

/// The base system that the stock installer unpacks.
pub(crate) const BASE_SYSTEM_TAR: &str = "/proxmox/pve-base.tar";

/// The fields that apt needs of an installed package. apt tells two builds of one version apart by
/// size and relations.
const STATUS_FIELDS: [&str; 11] = [
    "Version",
    "Architecture",
    "Multi-Arch",
    "Essential",
    "Installed-Size",
    "Replaces",
    "Provides",
    "Pre-Depends",
    "Depends",
    "Conflicts",
    "Breaks",
];

/// The packages that the stock ISO installs.
#[derive(Debug)]
pub(crate) struct StockPackages {
    /// The base system's packages.
    pub(crate) base: Vec<ControlParagraph>,
    /// The packages on the image, which are unpacked over the base system.
    pub(crate) image: Vec<UnpackedDeb>,
}

impl StockPackages {
    pub(crate) fn read(image: &IsoImage) -> Result<Self> {
        let base = image.get(BASE_SYSTEM_TAR).ok_or_else(|| {
            ErrorClass::BadInput.error(format!("the image has no {BASE_SYSTEM_TAR}"))
        })?;
        let base = match base.zisofs {
            None => closure::base_status_seeking(image.stored_bytes(base))?,
            Some(_) => closure::base_status(image.reader(base)?)?,
        };

        let image = image
            .children(PACKAGES_DIR)
            .filter(|entry| {
                Path::new(&entry.path)
                    .extension()
                    .is_some_and(|extension| extension == "deb")
            })
            .map(|entry| {
                let control = read_control_from_start(&entry.path, image.reader(entry)?)?;
                Ok(UnpackedDeb {
                    file: entry.name().to_owned(),
                    control,
                })
            })
            .collect::<Result<_>>()?;
        Ok(Self { base, image })
    }

    /// The packages by name after the installation: those on the image replace those of the base
    /// system.
    pub(crate) fn installed(&self) -> BTreeMap<&str, &ControlParagraph> {
        let all = self
            .base
            .iter()
            .chain(self.image.iter().map(|package| &package.control));
        all.map(|package| (package.field("Package"), package))
            .collect()
    }

    /// dpkg's status file with these packages.
    pub(crate) fn dpkg_status(&self) -> String {
        let mut text = String::new();
        for (name, package) in self.installed() {
            // Writing into a String cannot fail.
            let _ = write!(text, "Package: {name}\nStatus: install ok installed\n");
            for field in STATUS_FIELDS {
                if let Some(value) = package.get(field) {
                    let _ = writeln!(text, "{field}: {}", value.replace('\n', "\n "));
                }
            }
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::deb::control::parse;

    #[test]
    fn the_status_has_what_the_image_brings_over_the_base() {
        let base = parse(
            "Package: a\nVersion: 1\nDepends: b,\n c (>= 2)\nMaintainer: x\n\nPackage: d\nVersion: 1\n",
        );
        let control = parse("Package: d\nVersion: 2\nArchitecture: all\n").remove(0);
        let system = StockPackages {
            base,
            image: vec![UnpackedDeb {
                file: "d_2_all.deb".into(),
                control,
            }],
        };
        let status = "Package: a\nStatus: install ok installed\nVersion: 1\nDepends: b,\n c (>= 2)\n\n\
                      Package: d\nStatus: install ok installed\nVersion: 2\nArchitecture: all\n\n";
        assert_eq!(system.dpkg_status(), status);
        assert_eq!(parse(&system.dpkg_status()).len(), 2);
    }
}
