//! dpkg: the packages in its status file, and the commands that install and build one.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::Sysroot;

use crate::Platform;

/// dpkg's status file.
pub const DPKG_STATUS_FILE: &str = "/var/lib/dpkg/status";

/// Where dpkg keeps the file list and the maintainer scripts of each installed package.
pub const DPKG_INFO_DIR: &str = "/var/lib/dpkg/info";

/// The package that `cias upgrade` is installing, and may still take back.
pub const PENDING_PACKAGE: &str = "/var/lib/cias/next.deb";

/// One paragraph of the status file. A missing field is `unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DpkgPackage<'a> {
    pub name: &'a str,
    pub version: &'a str,
    /// The `Status` field, such as `install ok installed`.
    pub state: &'a str,
}

impl DpkgPackage<'_> {
    /// Whether the package is unpacked and configured.
    pub fn is_installed(&self) -> bool {
        self.state == "install ok installed"
    }

    /// Whether the package's files are there. They are also while it is on hold, and while an
    /// upgrade has not finished with it.
    pub fn has_files(&self) -> bool {
        let status = self.state.rsplit(' ').next().unwrap_or_default();
        !["not-installed", "config-files", "unknown"].contains(&status)
    }
}

/// All packages in the text of a status file.
pub fn parse_status(status: &str) -> impl Iterator<Item = DpkgPackage<'_>> {
    status
        .split("\n\n")
        .filter(|paragraph| !paragraph.trim().is_empty())
        .map(|paragraph| DpkgPackage {
            name: field(paragraph, "Package"),
            version: field(paragraph, "Version"),
            state: field(paragraph, "Status"),
        })
}

/// The version of `package` whose files are on the machine at `root`.
pub(crate) fn version_of(root: &Sysroot, package: &str) -> Result<Option<String>> {
    let status = root.read_text(DPKG_STATUS_FILE)?;
    let found = parse_status(&status).find(|it| it.name == package && it.has_files());
    Ok(found.map(|it| it.version.to_owned()))
}

fn field<'a>(paragraph: &'a str, key: &str) -> &'a str {
    paragraph
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(": "))
        .unwrap_or("unknown")
}

/// The platform that a package of ours was built for, by its field `Depends`.
pub fn platform_of_package(depends: &str) -> Platform {
    let mut names = depends.split([',', ' ']);
    if names.any(|name| name == "systemd") {
        Platform::Pve9
    } else {
        Platform::Pve3
    }
}

/// The command that installs `deb` within ten minutes, keeping edited configuration files.
pub fn install(deb: &Path) -> Command {
    Command::new("dpkg")
        .args(["--force-confold", "-i", &deb.display().to_string()])
        .timeout(Duration::from_mins(10))
}

/// The command that prints the control field `name` of `deb`.
pub fn print_field(deb: &Path, name: &str) -> Command {
    Command::new("dpkg-deb").args(["-f", &deb.display().to_string(), name])
}

/// The command that packs the directory `tree` as the package `deb`.
pub fn build(tree: &Path, deb: &Path) -> Command {
    Command::new("dpkg-deb")
        .args(["-Zgzip", "-b"])
        .args([tree, deb].map(|path| path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_control_file_names_its_platform() {
        for (control, platform) in [
            (
                include_str!("../../../../overlay/debian/control"),
                Platform::Pve3,
            ),
            (
                include_str!("../../../../overlay/debian/pve9/control"),
                Platform::Pve9,
            ),
        ] {
            assert_eq!(platform_of_package(field(control, "Depends")), platform);
        }
    }
}
