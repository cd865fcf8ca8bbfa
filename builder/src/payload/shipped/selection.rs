//! Decides which shipped packages, or which of Debian's, go onto an ISO, and says what the ISO's
//! nodes will lack.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_machine::packages::{MOOSEFS_1_6_PACKAGES, MOOSEFS_3_0_PACKAGES, MOOSEFS_4_PACKAGES};
use cias_site::Site;
use clap::ValueEnum;

use super::ShippedPackage;
use crate::formats::deb::read;
use crate::formats::iso9660::IsoImage;
use crate::payload::installed::{StockPackages, installed_names};
use crate::payload::local_debs::LocalDeb;
use crate::payload::rules::PackageRules;

/// Without this package, postfix cannot log in to a relay.
const SASL_PACKAGE: &str = "libsasl2-modules";

/// A value of `--without`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OmittedProgram {
    /// No shared storage, and no failover of the Master
    Moosefs,
    /// No virtual IP address, and so no MooseFS and no gateway VM either
    Keepalived,
}

/// Which packages for storage and failover an ISO gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageSelection {
    /// The shipped packages that are added.
    pub(crate) shipped: Vec<ShippedPackage>,
    /// The suite of Debian whose keepalived and iptables take the place of the shipped ones.
    pub(crate) debian_suite: Option<&'static str>,
    /// The packages that are fetched from that suite, without their dependencies.
    pub(crate) from_debian: Vec<&'static str>,
    /// Whether the site does without MooseFS. Only then does the Master fail over without it.
    is_moosefs_turned_off: bool,
    has_relay_login: bool,
    /// The names of all packages that a node will have.
    installed: BTreeSet<String>,
}

impl PackageSelection {
    /// The selection for `image` with the user's packages `given`.
    pub(crate) fn for_image(
        image: &IsoImage,
        given: &[LocalDeb],
        without: &[OmittedProgram],
    ) -> Result<Self> {
        let debian_suite = PackageRules::of(image).debian_suite;
        let mut names = if debian_suite.is_some() {
            installed_names(image)?
        } else {
            let system = StockPackages::read(image)?;
            system.installed().into_keys().map(str::to_owned).collect()
        };
        names.extend(package_names(given)?);
        Self::new(names, without, debian_suite)
    }

    /// The selection when no ISO is at hand. Assumes that it has Python and iptables, as both
    /// platforms do.
    pub(crate) fn for_any_image(
        rules: &PackageRules,
        given: &[LocalDeb],
        without: &[OmittedProgram],
    ) -> Result<Self> {
        let mut names = package_names(given)?;
        names.extend(["python", "python3", "iptables"].map(str::to_owned));
        Self::new(names, without, rules.debian_suite)
    }

    /// `present` names the packages that are installed anyway.
    fn new(
        present: BTreeSet<String>,
        without: &[OmittedProgram],
        debian_suite: Option<&'static str>,
    ) -> Result<Self> {
        require_complete_moosefs(&present)?;
        let mut selection = Self {
            shipped: Vec::new(),
            debian_suite,
            from_debian: Vec::new(),
            is_moosefs_turned_off: false,
            has_relay_login: false,
            installed: present,
        };

        if !selection.has_keepalived() && !without.contains(&OmittedProgram::Keepalived) {
            selection.add(ShippedPackage::Keepalived);
        }
        // Nodes reach the metadata server at the virtual IP address, so MooseFS is of no use
        // without keepalived.
        if selection.has_keepalived()
            && !selection.has_moosefs()
            && !without.contains(&OmittedProgram::Moosefs)
        {
            selection.add(ShippedPackage::MooseFs);
            // The web view needs it.
            if debian_suite.is_some() && !selection.has("python3") {
                selection.add_from_debian("python3");
            }
        }
        // With Debian's packages the Master also fails over without MooseFS, and is fenced then too.
        let fences =
            selection.has_moosefs() || (debian_suite.is_some() && selection.has_keepalived());
        if fences && !selection.has("iptables") && !selection.has("cias-iptables") {
            selection.add(ShippedPackage::Iptables);
        }
        Ok(selection)
    }

    /// This selection without MooseFS if the site turns it off, and with what its keys need.
    pub(crate) fn for_site(mut self, site: &Site) -> Result<Self> {
        if !site.moosefs.enable {
            self = self.with_moosefs_turned_off()?;
        }
        if site.network.qdevice.is_some()
            && self.debian_suite.is_some()
            && !self.has("corosync-qdevice")
        {
            self.add_from_debian("corosync-qdevice");
        }
        self.has_relay_login = site.notify.relay_user.is_some();
        if self.has_relay_login && self.debian_suite.is_some() && !self.has(SASL_PACKAGE) {
            self.add_from_debian(SASL_PACKAGE);
        }
        Ok(self)
    }

    fn with_moosefs_turned_off(self) -> Result<Self> {
        let mut without = vec![OmittedProgram::Moosefs];
        if !self.has_keepalived() {
            without.push(OmittedProgram::Keepalived);
        }
        let added = self.shipped_names();
        let mut present = self.installed;
        present.retain(|name| !added.contains(&name.as_str()));
        Ok(Self {
            is_moosefs_turned_off: true,
            ..Self::new(present, &without, self.debian_suite)?
        })
    }

    fn add(&mut self, package: ShippedPackage) {
        match (package, self.debian_suite) {
            (ShippedPackage::Keepalived, Some(_)) => self.add_from_debian("keepalived"),
            (ShippedPackage::Iptables, Some(_)) => self.add_from_debian("iptables"),
            _ => {
                self.shipped.push(package);
                self.installed.insert(package.name().to_owned());
            }
        }
    }

    fn add_from_debian(&mut self, name: &'static str) {
        self.from_debian.push(name);
        self.installed.insert(name.to_owned());
    }

    fn has(&self, package: &str) -> bool {
        self.installed.contains(package)
    }

    /// The names of the packages that `build` adds by itself.
    pub(crate) fn shipped_names(&self) -> Vec<&'static str> {
        let shipped = self.shipped.iter().map(|package| package.name());
        shipped.chain(self.from_debian.iter().copied()).collect()
    }

    /// Will the nodes have keepalived, ours or the user's?
    pub(crate) fn has_keepalived(&self) -> bool {
        self.has("keepalived") || self.has(ShippedPackage::Keepalived.name())
    }

    /// Will the nodes have `MooseFS`, ours or the user's?
    pub(crate) fn has_moosefs(&self) -> bool {
        self.installed.iter().any(|name| is_moosefs(name))
    }

    /// One sentence for each thing that the cluster will not do.
    pub(crate) fn limitations(&self) -> Vec<String> {
        let mut sentences = Vec::from_iter(self.missing_feature());
        let uses_moosefs =
            self.has_moosefs() && self.has_keepalived() && !self.is_moosefs_turned_off;
        if uses_moosefs && !self.has(ShippedPackage::MooseFs.name()) {
            sentences.push(
                "your own MooseFS lacks our patches: a power cut or a takeover can lose writes that a \
                 guest has flushed, copies can differ unnoticed, a full disk can damage chunks, and a \
                 disk that hangs stops guests; leave it out of --packages to get the shipped one",
            );
        }
        if self.has_relay_login && !self.has(SASL_PACKAGE) {
            sentences.push(
                "without libsasl2-modules the nodes cannot log in as notify.relay_user, and no alarm \
                 is mailed; add it with --packages",
            );
        }
        sentences.into_iter().map(str::to_owned).collect()
    }

    /// What the cluster will not do for lack of a package.
    fn missing_feature(&self) -> Option<&'static str> {
        let is_debians = self.debian_suite.is_some();
        // With a suite, Python is fetched or is a dependency of the user's web view.
        let has_python = is_debians || self.installed.iter().any(|name| name.starts_with("python"));
        let sentence = match (self.has_keepalived(), self.has_moosefs()) {
            (true, _) if self.is_moosefs_turned_off => return None,
            (true, true) if has_python => return None,
            (true, true) => {
                "the ISO has no Python, so MooseFS will have no web view on port 9425; add it \
                 with --packages"
            }
            (true, false) if is_debians => {
                "without MooseFS the cluster will have no shared storage of its own, and no \
                 failover of the Master unless the site sets moosefs.enable = false"
            }
            (true, false) => {
                "without MooseFS the cluster will have no shared storage, no backups on it, and \
                 no failover of the Master or of guests"
            }
            (false, true) => {
                "without keepalived the cluster will have no virtual IP address and no failover, \
                 and MooseFS will not be mounted"
            }
            (false, false) => {
                "without keepalived and MooseFS the cluster will have no virtual IP address, no \
                 shared storage, no backups on it, and no failover of the Master or of guests"
            }
        };
        Some(sentence)
    }

    /// Refuses a site that cannot work with this selection.
    pub(crate) fn require_fits_site(&self, site: &Site) -> Result<()> {
        if site.gateway.is_none() || self.has_keepalived() {
            return Ok(());
        }
        Err(ErrorClass::BadInput.error(
            "gateway.kind: a gateway VM needs keepalived, because the Master sets the VM \
                    up from its virtual IP address: leave out `--without keepalived`, or set \
                    gateway.kind = \"none\"",
        ))
    }
}

fn package_names(packages: &[LocalDeb]) -> Result<BTreeSet<String>> {
    let name = |found: &LocalDeb| {
        let control = read::read_control(&found.path.display().to_string(), &found.bytes)?;
        Ok(control.field("Package").to_owned())
    };
    packages.iter().map(name).collect()
}

fn is_moosefs(package: &str) -> bool {
    package.starts_with("mfs-")
        || package.starts_with("moosefs-")
        || package == ShippedPackage::MooseFs.name()
}

/// Refuses what every node would refuse after its installation: a part of `MooseFS`, or two
/// versions of it.
fn require_complete_moosefs(present: &BTreeSet<String>) -> Result<()> {
    let found: Vec<&str> = present
        .iter()
        .map(String::as_str)
        .filter(|name| is_moosefs(name))
        .collect();
    let Some(first) = found.first() else {
        return Ok(());
    };

    // The packages of one version begin with the same word: `mfs`, `moosefs` or `cias`.
    let family = |package: &str| package.split('-').next().unwrap_or_default().to_owned();
    if found.iter().any(|package| family(package) != family(first)) {
        return Err(ErrorClass::BadInput.error(format!(
            "--packages has two versions of MooseFS ({}): remove one of them",
            found.join(", ")
        )));
    }

    let needed = [
        MOOSEFS_1_6_PACKAGES,
        MOOSEFS_3_0_PACKAGES,
        MOOSEFS_4_PACKAGES,
    ]
    .concat();
    let missing: Vec<&str> = needed
        .into_iter()
        .filter(|name| family(name) == family(first) && !found.contains(name))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    Err(ErrorClass::BadInput.error(format!(
        "--packages has only a part of MooseFS ({}), and lacks {}: add these, or remove the \
         others to get the MooseFS that comes with cias-builder",
        found.join(", "),
        missing.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::ShippedPackage::{Iptables, Keepalived, MooseFs};
    use super::*;

    const OLD_MOOSEFS: &str =
        "mfs-common mfs-master mfs-metalogger mfs-chunkserver mfs-client mfs-cgi mfs-cgiserv";

    fn select(present: &str, without: &[OmittedProgram]) -> Result<PackageSelection> {
        PackageSelection::new(
            present.split_whitespace().map(str::to_owned).collect(),
            without,
            None,
        )
    }

    #[test]
    fn with_a_suite_only_moosefs_is_the_shipped_one() {
        let own = [&["keepalived"], MOOSEFS_3_0_PACKAGES, &["iptables"]].concat();
        for (present, without, wanted) in [
            (
                &[][..],
                &[][..],
                &["cias-moosefs", "keepalived", "python3", "iptables"][..],
            ),
            (
                &["iptables", "keepalived", "python3"],
                &[],
                &["cias-moosefs"],
            ),
            (&[], &[OmittedProgram::Moosefs], &["keepalived", "iptables"]),
            (&[], &[OmittedProgram::Keepalived], &[]),
            (&own, &[], &[]),
        ] {
            let names = present.iter().map(|&name| name.to_owned()).collect();
            let selection = PackageSelection::new(names, without, Some("trixie")).unwrap();
            assert_eq!(selection.shipped_names(), wanted, "{present:?} {without:?}");
            assert_eq!(
                selection.limitations().is_empty(),
                without.is_empty() && present != own
            );
        }
    }

    #[test]
    fn what_is_neither_there_nor_left_out_is_added() {
        let own_moosefs = format!("python iptables {OLD_MOOSEFS}");
        for (present, without, shipped, limitation) in [
            ("python iptables", &[][..], &[Keepalived, MooseFs][..], ""),
            ("python", &[], &[Keepalived, MooseFs, Iptables], ""),
            ("iptables", &[], &[Keepalived, MooseFs], "no Python"),
            ("python iptables keepalived", &[], &[MooseFs], ""),
            (
                "python cias-iptables cias-keepalived cias-moosefs",
                &[],
                &[],
                "",
            ),
            (&own_moosefs, &[], &[Keepalived], "can lose writes"),
            (
                &own_moosefs,
                &[OmittedProgram::Moosefs],
                &[Keepalived],
                "can lose writes",
            ),
            (
                &own_moosefs,
                &[OmittedProgram::Keepalived],
                &[],
                "MooseFS will not be mounted",
            ),
            (
                "python",
                &[OmittedProgram::Moosefs],
                &[Keepalived],
                "without MooseFS",
            ),
            (
                "python keepalived",
                &[OmittedProgram::Moosefs],
                &[],
                "without MooseFS",
            ),
            (
                "python",
                &[OmittedProgram::Keepalived],
                &[],
                "without keepalived and MooseFS",
            ),
        ] {
            let selection = select(present, without).unwrap();
            assert_eq!(selection.shipped, shipped, "{present} {without:?}");

            let said = selection.limitations().concat();
            assert!(
                said.contains(limitation) && said.is_empty() == limitation.is_empty(),
                "{present}: {said}"
            );
        }
    }

    #[test]
    fn a_part_of_moosefs_and_two_versions_are_refused() {
        for (present, wanted) in [
            (
                "mfs-master mfs-client mfs-common".to_owned(),
                "and lacks mfs-metalogger, mfs-chunkserver, mfs-cgi, mfs-cgiserv:",
            ),
            ("moosefs-cli".to_owned(), "and lacks moosefs-master, "),
            (format!("{OLD_MOOSEFS} moosefs-client"), "two versions"),
            (format!("{OLD_MOOSEFS} cias-moosefs"), "two versions"),
        ] {
            let error = select(&present, &[]).unwrap_err();
            assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
            assert!(error.to_string().contains(wanted), "{error}");
        }
    }

    #[test]
    fn a_relay_login_brings_its_package_or_a_limitation() {
        let mut site = cias_site::testing::example_site();
        site.notify.relay_user = Some("cias".into());
        for (suite, present, is_added, is_missed) in [
            (Some("trixie"), "iptables", true, false),
            (Some("trixie"), SASL_PACKAGE, false, false),
            (None, "iptables", false, true),
            (None, SASL_PACKAGE, false, false),
        ] {
            let selection = PackageSelection::new([present.to_owned()].into(), &[], suite).unwrap();
            let selection = selection.for_site(&site).unwrap();
            assert_eq!(selection.from_debian.contains(&SASL_PACKAGE), is_added);
            assert_eq!(
                selection.limitations().concat().contains(SASL_PACKAGE),
                is_missed
            );
        }
    }
}
