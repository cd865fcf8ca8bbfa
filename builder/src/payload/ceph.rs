//! Which release of Ceph the nodes from an ISO can get.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::Site;
use cias_site::ceph::CephRelease;
use debversion::Version;

use super::installed::StockPackages;
use super::local_debs::collect_local_debs;
use crate::formats::iso9660::IsoImage;

/// A node that has all of these downloads nothing.
const DAEMON_PACKAGES: [&str; 4] = ["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-volume"];

/// The versions of the packages that an ISO installs.
pub(crate) struct IsoVersions(BTreeMap<String, Version>);

impl IsoVersions {
    pub(crate) fn read(iso: &Path, package_dirs: &[PathBuf]) -> Result<Self> {
        let mut packages = StockPackages::read(&IsoImage::open(iso)?)?;
        packages.add_user_packages(&collect_local_debs(Vec::new(), package_dirs)?)?;

        let mut versions = BTreeMap::new();
        for (name, control) in packages.installed() {
            if let Ok(version) = control.field("Version").parse() {
                versions.insert(name.to_owned(), version);
            }
        }
        Ok(Self(versions))
    }

    /// The release that the ISO brings, or else the newest that its nodes can download.
    pub(crate) fn best_release(&self) -> Option<CephRelease> {
        CephRelease::ALL.into_iter().rfind(|release| {
            if self.missing_daemons().is_empty() {
                self.major("ceph-mon") == Some(release.major())
            } else {
                self.download_obstacle(*release).is_none()
            }
        })
    }

    fn major(&self, package: &str) -> Option<u32> {
        let upstream = &self.0.get(package)?.upstream_version;
        upstream.split('.').next()?.parse().ok()
    }

    pub(crate) fn missing_daemons(&self) -> Vec<&'static str> {
        let mut missing = DAEMON_PACKAGES.to_vec();
        missing.retain(|name| !self.0.contains_key(*name));
        missing
    }

    /// Why `pveceph install` would fail for `release`.
    fn download_obstacle(&self, release: CephRelease) -> Option<String> {
        let name = release.name();
        if let Some(major) = self.major("ceph-common")
            && major > release.major()
        {
            return Some(format!(
                "the ISO has ceph-common {major}, and apt does not go back to {name}"
            ));
        }

        let needed = match release {
            CephRelease::Squid => "9",
            CephRelease::Tentacle => "9.1.13",
        };
        let manager = self.0.get("pve-manager")?;
        (*manager < needed.parse::<Version>().ok()?)
            .then(|| format!("{name} needs pve-manager {needed}, but the ISO has {manager}"))
    }

    fn warnings_about_own_packages(&self, site: &Site) -> Vec<String> {
        let release = site.ceph.release;
        let mut warnings = Vec::new();
        if let Some(major) = self.major("ceph-mon")
            && major != release.major()
        {
            warnings.push(format!(
                "ceph.release is {}, but the nodes get Ceph {major} from the ISO: make the two \
                 agree, or a server from other media gets another release",
                release.name()
            ));
        }
        if site.network.ntp.is_empty() {
            warnings.push(
                "Ceph's monitors need clocks that agree: if the nodes cannot reach the Internet, \
                 name a time server in network.ntp"
                    .to_owned(),
            );
        }
        warnings
    }
}

/// Refuses a site whose release of Ceph cannot be installed on the nodes from `iso`. Returns
/// warnings.
pub(crate) fn check_release(
    site: &Site,
    iso: &Path,
    package_dirs: &[PathBuf],
) -> Result<Vec<String>> {
    if !site.ceph.enable {
        return Ok(Vec::new());
    }
    let versions = IsoVersions::read(iso, package_dirs)?;
    let missing = versions.missing_daemons();
    if missing.is_empty() {
        return Ok(versions.warnings_about_own_packages(site));
    }

    if let Some(obstacle) = versions.download_obstacle(site.ceph.release) {
        let fix = match versions.best_release() {
            Some(release) => format!("set it to {:?}", release.name()),
            None => "add Ceph with --packages".to_owned(),
        };
        return Err(ErrorClass::BadInput.error(format!("ceph.release: {obstacle}: {fix}")));
    }
    if missing == DAEMON_PACKAGES {
        return Ok(Vec::new());
    }
    Ok(vec![format!(
        "the ISO has only a part of Ceph, so the nodes still need Proxmox's repository: add {} \
         with --packages",
        missing.join(", ")
    )])
}
