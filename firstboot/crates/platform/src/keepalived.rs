//! What differs between the keepalived of Debian 7 and that of Debian 13.

use cias_host::system::Sysroot;

use crate::{Platform, packages};

/// Whether the node's keepalived knows `enable_script_security` and `script_user`. 1.2.2 does not
/// (docs/dev/facts.md 17), and version 2 calls scripts without them a violation
/// (docs/dev/facts-pve-9.md 6.5).
pub fn has_script_security(root: &Sysroot) -> bool {
    Platform::of(root) == Platform::Pve9 || has_version_2(root)
}

/// Whether dpkg lists keepalived 2, such as the shipped one.
fn has_version_2(root: &Sysroot) -> bool {
    let status = root
        .read_trimmed(packages::DPKG_STATUS_FILE)
        .unwrap_or_default();
    packages::parse_status(&status).any(|package| {
        // Debian's package has the epoch 1.
        let version = package.version.trim_start_matches("1:");
        ["cias-keepalived", "keepalived"].contains(&package.name)
            && package.has_files()
            && version.starts_with("2.")
    })
}

/// The priority during a manual switch, above any that can be configured. It is not 255, which
/// marks the owner of an address, because two nodes could then both claim to be the owner.
pub const MANUAL_SWITCH_PRIORITY: u8 = 254;

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn script_security_follows_the_installed_keepalived() {
        for (name, version, state, wanted) in [
            ("cias-keepalived", "2.2.7-1+cias1", "installed", true),
            ("cias-keepalived", "2.2.7-1+cias1", "config-files", false),
            ("keepalived", "1:2.2.7-1", "installed", true),
            ("keepalived", "1:1.2.2-3", "installed", false),
            ("mount", "2.20.1", "installed", false),
        ] {
            let tree = Tree::from_text(&format!(
                "/var/lib/dpkg/status = Package: {name}\\nStatus: install ok {state}\\nVersion: {version}\n"
            ));
            assert_eq!(
                has_script_security(&tree.root()),
                wanted,
                "{name} {version} {state}"
            );
        }
    }
}
