//! The package `cias-firstboot`, by which the stock installer installs the node program.

use std::io::Write;

use anyhow::{Context, Result};
use cias_machine::packages::SETUP_SCRIPT_NAME;
use cias_platform::init;
use flate2::Compression;

use super::rules::PackageRules;
use crate::formats::deb::{DebPackage, FileContent, gzip_encoder};
use crate::formats::iso9660::IsoImage;
use crate::image::plan::AddedFile;

pub(crate) const PACKAGE_NAME: &str = "cias-firstboot";

/// The init system that the package starts its services with.
#[derive(Clone, Copy, Debug)]
pub enum InitFlavour {
    SysVinit,
    Systemd,
}

impl InitFlavour {
    fn control(self) -> &'static str {
        match self {
            Self::SysVinit => include_str!("../../../overlay/debian/control"),
            Self::Systemd => include_str!("../../../overlay/debian/pve9/control"),
        }
    }

    fn maintainer_scripts(self) -> [(&'static str, &'static str); 3] {
        match self {
            Self::SysVinit => [
                ("postinst", include_str!("../../../overlay/debian/postinst")),
                ("postrm", include_str!("../../../overlay/debian/postrm")),
                ("prerm", include_str!("../../../overlay/debian/prerm")),
            ],
            Self::Systemd => [
                (
                    "postinst",
                    include_str!("../../../overlay/debian/pve9/postinst"),
                ),
                (
                    "postrm",
                    include_str!("../../../overlay/debian/pve9/postrm"),
                ),
                ("prerm", include_str!("../../../overlay/debian/pve9/prerm")),
            ],
        }
    }

    fn add_services(self, package: &mut DebPackage) {
        match self {
            Self::SysVinit => {
                for (name, text) in INIT_SCRIPTS {
                    let path = init::script_path(name);
                    package.add_file(&path, 0o755, text);
                    package.conffiles.push(path);
                }
            }
            Self::Systemd => {
                for (path, text) in init::units::files() {
                    package.add_file(&path, 0o644, text);
                }
                for (path, target) in init::units::links() {
                    package.add_link(&path, target);
                }
            }
        }
    }
}

const INIT_SCRIPTS: [(&str, &str); 2] = [
    (
        "cias-identity",
        include_str!("../../../overlay/init.d/cias-identity"),
    ),
    (
        "cias-provision",
        include_str!("../../../overlay/init.d/cias-provision"),
    ),
];

/// Name and text of each man page. `build.rs` writes the list.
const MAN_PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/manuals.rs"));

/// The fields of a control file, each with its continuation lines.
pub(crate) fn control_fields(control: &str) -> Vec<(String, String)> {
    let mut fields: Vec<(String, String)> = Vec::new();
    for line in control.lines() {
        match (line.split_once(": "), fields.last_mut()) {
            (_, Some((_, value))) if line.starts_with(' ') => *value = format!("{value}\n{line}"),
            (Some((name, value)), _) => fields.push((name.to_owned(), value.to_owned())),
            _ => {}
        }
    }
    fields
}

/// Compresses a document as Debian's policy wants it: at the highest level, and without a date.
fn compress_document(text: &str) -> Result<Vec<u8>> {
    let mut encoder = gzip_encoder(Compression::best());
    encoder
        .write_all(text.as_bytes())
        .and_then(|()| encoder.finish())
        .context("compressing a document")
}

/// The package of this release for the nodes that are installed from `image`, as a file on it.
pub(crate) fn file_for(image: &IsoImage, binary: Vec<u8>, epoch: u64) -> Result<AddedFile> {
    let flavour = PackageRules::of(image).init;
    let package = assemble_with(flavour, binary, env!("CARGO_PKG_VERSION"), epoch)?;
    Ok(AddedFile::package(
        &package.file_name(),
        package.to_bytes()?,
    ))
}

/// The package around the static program `binary`, dated `epoch`, for nodes with the init system
/// `flavour`.
pub fn assemble_with(
    flavour: InitFlavour,
    binary: Vec<u8>,
    version: &str,
    epoch: u64,
) -> Result<DebPackage> {
    let control = flavour.control().replace("{{ version }}", version);
    let mut package = DebPackage::new(epoch, &[]);
    package.control = control_fields(&control);

    // Every build packs the package again. The default level takes three times as long and saves a
    // tenth.
    package.gzip_level = 1;

    package.add_file("/usr/sbin/cias-firstboot", 0o755, binary);
    for alias in ["cias", SETUP_SCRIPT_NAME] {
        package.add_link(&format!("/usr/sbin/{alias}"), PACKAGE_NAME);
    }

    flavour.add_services(&mut package);
    let logrotate = include_bytes!("../../../overlay/logrotate");
    package.add_file("/etc/logrotate.d/cias-firstboot", 0o644, logrotate);
    for directory in ["/etc/cias", "/var/lib/cias", "/var/log/cias"] {
        package.add(directory, 0o700, FileContent::Directory);
    }

    add_documents(&mut package)?;

    package
        .conffiles
        .push("/etc/logrotate.d/cias-firstboot".into());
    package.add_script("preinst", include_str!("../../../overlay/debian/preinst"));
    for (name, text) in flavour.maintainer_scripts() {
        package.add_script(name, text);
    }
    Ok(package)
}

fn add_documents(package: &mut DebPackage) -> Result<()> {
    let copyright = include_str!("../../../overlay/debian/copyright");
    let documents = "/usr/share/doc/cias-firstboot";
    package.add_file(&format!("{documents}/copyright"), 0o644, copyright);
    let changelog = compress_document(include_str!("../../../overlay/debian/changelog"))?;
    package.add_file(&format!("{documents}/changelog.gz"), 0o644, changelog);

    let man_path = |name: &str| format!("/usr/share/man/man8/{name}.8.gz");
    for &(name, text) in MAN_PAGES {
        package.add_file(&man_path(name), 0o644, compress_document(text)?);
    }

    for (alias, page) in [(PACKAGE_NAME, "cias"), (SETUP_SCRIPT_NAME, "cias-setup")] {
        package.add_link(&man_path(alias), format!("{page}.8.gz"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_for_systemd_has_units_and_no_init_scripts() {
        let package = assemble_with(InitFlavour::Systemd, Vec::new(), "0.1.0", 0).unwrap();
        let has = |end: &str| package.files.keys().any(|path| path.ends_with(end));
        assert!(has("/system/cias-agent.service") && has(".wants/cias-agent.service"));
        assert!(!has("/cias-identity"));
        assert_eq!(package.conffiles, ["/etc/logrotate.d/cias-firstboot"]);
    }

    #[test]
    fn the_package_has_the_program_and_its_init_scripts() {
        let package = assemble_with(InitFlavour::SysVinit, Vec::new(), "0.1.0", 0).unwrap();
        assert_eq!(package.file_name(), "cias-firstboot_0.1.0_amd64.deb");
        for path in [
            "/usr/sbin/cias-firstboot",
            "/usr/sbin/cias",
            "/usr/sbin/dlll_cias-setup.sh",
            "/etc/init.d/cias-identity",
            "/etc/init.d/cias-provision",
        ] {
            assert!(package.files.contains_key(path), "{path}");
        }

        assert_eq!(package.files["/etc/cias"].mode, 0o700);
        let (name, description) = package.control.last().unwrap();
        assert!(
            name == "Description" && description.contains("\n It runs at the first boot"),
            "{description}"
        );
        let changelog = include_str!("../../../overlay/debian/changelog");
        assert!(changelog.starts_with(concat!(
            "cias-firstboot (",
            env!("CARGO_PKG_VERSION"),
            ") "
        )));
    }
}
