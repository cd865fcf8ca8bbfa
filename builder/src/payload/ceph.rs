//! Which release of Ceph the nodes from an ISO can get, and whether their Proxmox VE can use it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_platform::ceph::needs::{self, AES256K_KERNEL, PackageNeed, STORAGE_LIBRARY};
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
            if let Some(version) = control.version() {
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

        let need = PackageNeed::installer_of(release);
        let found = self.older_than(need)?;
        let needed = need.version;
        Some(format!(
            "{name} needs pve-manager {needed}, but the ISO has {found}"
        ))
    }

    /// The version of the package, if it is too old.
    fn older_than(&self, need: PackageNeed) -> Option<&Version> {
        let version = self.0.get(need.name)?;
        (!need.is_met_by(&version.upstream_version)).then_some(version)
    }

    /// Whether a new Ceph gets keys of the type aes256k. A download brings the newest Ceph.
    fn has_new_keys(&self) -> bool {
        !self.missing_daemons().is_empty()
            || needs::knows_aes256k(&self.0["ceph-mon"].upstream_version)
    }

    /// Whether the kernel can map the volumes of containers, and mount a `CephFS`.
    pub(crate) fn kernel_knows_keys(&self) -> bool {
        let mut kernels = self
            .0
            .keys()
            .filter_map(|it| it.strip_prefix("proxmox-kernel-"));
        !self.has_new_keys() || kernels.any(|it| needs::is_at_least(it, AES256K_KERNEL))
    }

    /// Refuses a Ceph on the ISO whose keys Proxmox VE cannot read, and returns warnings about keys.
    fn check_keys(&self, site: &Site) -> Result<Vec<String>> {
        if !self.has_new_keys() {
            return Ok(Vec::new());
        }

        let mut warnings = Vec::new();
        if let Some(found) = self.older_than(STORAGE_LIBRARY) {
            let PackageNeed { name, version } = STORAGE_LIBRARY;
            let lack = format!("Ceph's keys need {name} {version}, but the ISO has {found}");
            if self.missing_daemons().is_empty() {
                return Err(ErrorClass::BadInput.error(format!(
                    "{lack}, so no guest would get a disk: add it with --packages; a file from \
                     `packages init --ceph` asks for it"
                )));
            }
            if site.proxmox.repository.is_none() {
                warnings.push(format!(
                    "{lack}, and without a subscription the nodes cannot download it: set \
                     proxmox.repository"
                ));
            }
        }

        if !self.kernel_knows_keys() {
            warnings.push(format!(
                "containers on Ceph need kernel {AES256K_KERNEL} for its keys, and the ISO has an \
                 older one: use a newer ISO, or run `cias update` before you create any"
            ));
            if site.ceph.cephfs {
                warnings.push(
                    "with that kernel, the CephFS is mounted through FUSE, which is slower"
                        .to_owned(),
                );
            }
        }
        Ok(warnings)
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

/// Refuses a site whose release of Ceph cannot be installed or used on the nodes from `iso`. Returns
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
    let mut warnings = versions.check_keys(site)?;
    if missing.is_empty() {
        warnings.extend(versions.warnings_about_own_packages(site));
        return Ok(warnings);
    }

    if let Some(obstacle) = versions.download_obstacle(site.ceph.release) {
        let fix = match versions.best_release() {
            Some(release) => format!("set it to {:?}", release.name()),
            None => "add Ceph with --packages".to_owned(),
        };
        return Err(ErrorClass::BadInput.error(format!("ceph.release: {obstacle}: {fix}")));
    }
    if missing != DAEMON_PACKAGES {
        warnings.push(format!(
            "the ISO has only a part of Ceph, so the nodes still need Proxmox's repository: add {} \
         with --packages",
            missing.join(", ")
        ));
    }
    Ok(warnings)
}
