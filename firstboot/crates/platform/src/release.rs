//! Which versions of Proxmox VE this program knows. A version is that of the package `pve-manager`.

use cias_host::system::Sysroot;

use crate::Platform;

/// The newest 9.x that docs/dev/facts-pve-9.md describes.
pub const NEWEST_KNOWN_MINOR: u32 = 2;

/// How well this program knows a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    Known,
    /// A later release of a known series, whose documented interfaces still hold.
    Newer,
    Unsupported,
}

/// The versions that this program supports on the machine at `root`, for messages.
pub fn supported(root: &Sysroot) -> &'static str {
    match Platform::of(root) {
        Platform::Pve3 => "3.2",
        Platform::Pve9 => "9.x",
    }
}

/// How well this program knows `version`, which the machine at `root` has.
pub fn support(root: &Sysroot, version: &str) -> Support {
    let mut numbers = version.split(['.', '-', '~', '+']).map(str::parse::<u32>);
    match (Platform::of(root), numbers.next(), numbers.next()) {
        (Platform::Pve3, Some(Ok(3)), Some(Ok(2)))
        | (Platform::Pve9, Some(Ok(9)), Some(Ok(..=NEWEST_KNOWN_MINOR))) => Support::Known,
        (Platform::Pve9, Some(Ok(9)), Some(Ok(_))) => Support::Newer,
        _ => Support::Unsupported,
    }
}

/// What to tell the administrator of a node that runs `version`; `None` for a known one.
pub fn describe_unknown(root: &Sysroot, version: &str) -> Option<String> {
    match support(root, version) {
        Support::Known => None,
        Support::Newer => Some(format!(
            "Proxmox VE {version} is newer than 9.{NEWEST_KNOWN_MINOR}, the last release that this version of cias knows: it should work, and \
             `cias upgrade` installs a newer cias"
        )),
        Support::Unsupported => Some(format!(
            "Proxmox VE: found {version}, wanted {}: this version of cias knows no other, so joins, failovers and repairs may fail",
            supported(root)
        )),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::testing::mark_as_pve9;

    #[test]
    fn later_releases_of_9_are_tolerated_and_other_series_are_not() {
        let tree = Tree::from_text("/etc/\n");
        let root = tree.root();
        assert_eq!(support(&root, "3.2-4"), Support::Known);
        for version in ["3.20-1", "3.4-11", "9.2.11"] {
            assert_eq!(support(&root, version), Support::Unsupported, "{version}");
        }

        mark_as_pve9(&root);
        for (version, wanted) in [
            ("9.0.0~22", Support::Known),
            ("9.2.11", Support::Known),
            ("9.10.1", Support::Newer),
            ("8.4.1", Support::Unsupported),
            ("10.0.3", Support::Unsupported),
            ("unknown", Support::Unsupported),
        ] {
            assert_eq!(support(&root, version), wanted, "{version}");
            let names_it =
                describe_unknown(&root, version).is_some_and(|text| text.contains(version));
            assert_eq!(names_it, wanted != Support::Known, "{version}");
        }
    }
}
