//! Profiles: the packages that a node needs besides the stock ones, for each release of the system.

/// One package of a profile.
#[derive(Debug)]
pub struct ProfilePackage {
    pub name: &'static str,
    /// The prefix of the version, after the epoch; `None` if any version will do.
    pub version: Option<&'static str>,
}

/// Names of all profiles.
pub(crate) const PROFILE_NAMES: [&str; 3] = ["pve-3.2", "pve-9", "lab"];

const fn pinned(name: &'static str, version: &'static str) -> ProfilePackage {
    ProfilePackage {
        name,
        version: Some(version),
    }
}

const fn any_version(name: &'static str) -> ProfilePackage {
    ProfilePackage {
        name,
        version: None,
    }
}

/// For Debian 7. The nodes' configurations are written for these versions. The MooseFS packages
/// have their upstream names.
const PVE_3_2_PACKAGES: [ProfilePackage; 8] = [
    pinned("keepalived", "1.2.2"),
    pinned("mfs-master", "1.6.27"),
    pinned("mfs-metalogger", "1.6.27"),
    pinned("mfs-chunkserver", "1.6.27"),
    pinned("mfs-client", "1.6.27"),
    pinned("mfs-cgi", "1.6.27"),
    pinned("mfs-cgiserv", "1.6.27"),
    pinned("mfs-common", "1.6.27"),
];

/// Debian 13: what `build` fetches by itself.
const PVE_9_PACKAGES: [ProfilePackage; 3] = [
    any_version("iptables"),
    any_version("keepalived"),
    any_version("python3"),
];

/// Debian 12.
const LAB_PACKAGES: [ProfilePackage; 8] = [
    any_version("keepalived"),
    any_version("moosefs-master"),
    any_version("moosefs-metalogger"),
    any_version("moosefs-chunkserver"),
    any_version("moosefs-client"),
    any_version("moosefs-cli"),
    any_version("moosefs-cgi"),
    any_version("moosefs-cgiserv"),
];

/// The packages of the profile `name`.
pub fn packages(name: &str) -> &'static [ProfilePackage] {
    match name {
        "pve-3.2" => &PVE_3_2_PACKAGES,
        "pve-9" => &PVE_9_PACKAGES,
        "lab" => &LAB_PACKAGES,
        _ => &[],
    }
}

impl ProfilePackage {
    /// Whether `version` has the wanted prefix, as a whole number: 1.2.2 does not accept 1.2.20.
    pub(crate) fn accepts(&self, version: &str) -> bool {
        let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
        let rest = self
            .version
            .map_or(Some(""), |wanted| upstream.strip_prefix(wanted));
        rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_begins_as_the_profile_says() {
        for (version, good) in [
            ("1:1.2.2-3+deb7u1", true),
            ("1.2.2", true),
            ("1:1.2.20-1", false),
            ("1:1.2.13-1", false),
            ("1.2.2.1-1", true),
        ] {
            assert_eq!(
                pinned("keepalived", "1.2.2").accepts(version),
                good,
                "{version}"
            );
        }
        assert!(any_version("keepalived").accepts("1:2.2.7-1+b2"));
    }

    #[test]
    fn every_name_is_a_profile() {
        assert!(PROFILE_NAMES.iter().all(|name| !packages(name).is_empty()));
    }
}
