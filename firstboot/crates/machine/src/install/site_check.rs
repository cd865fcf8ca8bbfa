//! Finds the keys of a site that the installer of one platform cannot follow.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_platform::{Platform, installer};
use cias_site::Site;

/// The mail address that Proxmox's automated installer takes for an unanswered question.
const PLACEHOLDER_MAIL: &str = "mail@example.invalid";

/// Fails with the first such key of `site`, which was read from `file`.
pub fn ensure_supported(platform: Platform, file: &str, site: &Site) -> Result<()> {
    match unsupported_keys(platform, site).first() {
        Some((key, found, wanted)) => {
            Err(ErrorClass::BadInput
                .error(format!("{file}: {key}: found {found}, wanted {wanted}")))
        }
        None => Ok(()),
    }
}

/// Returns the key, what was found and what is wanted, for each such key.
pub fn unsupported_keys(platform: Platform, site: &Site) -> Vec<(String, String, String)> {
    let installer = installer::of(platform);
    let mut findings = Vec::new();

    for (section, filter) in site.disk_filters() {
        if let Some(path) = &filter.path
            && !installer.accepts_disk_name(path.trim_start_matches("/dev/"))
        {
            let wanted = format!(
                "a disk on which {} can be installed, such as /dev/sda",
                platform.name()
            );
            findings.push((format!("{section}.path"), format!("{path:?}"), wanted));
        }
    }

    if !installer.takes_answer_file() {
        return findings;
    }
    if let Some(swap_gib) = site.install.size_gib("swapsize")
        && let Some(used_gib) = site.install.size_gib("hdsize")
        && swap_gib > used_gib / 2
    {
        let wanted = format!("at most {}, which is half of install.hdsize", used_gib / 2);
        findings.push(("install.swapsize".into(), swap_gib.to_string(), wanted));
    }
    if site.site.mail == PLACEHOLDER_MAIL {
        let wanted = "another address: Proxmox's installer refuses this one".into();
        findings.push(("site.mail".into(), format!("{PLACEHOLDER_MAIL:?}"), wanted));
    }
    findings
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn each_platform_names_the_keys_that_its_installer_cannot_follow() {
        let site =
            example_with("hdsize = 9\nswapsize = 5\n[install.disk]\npath = \"/dev/nvme0n1\"");
        for (platform, wanted) in [
            (Platform::Pve3, "install.disk.path"),
            (Platform::Pve9, "install.swapsize"),
        ] {
            let findings = unsupported_keys(platform, &site);
            let keys: Vec<&str> = findings.iter().map(|(key, ..)| key.as_str()).collect();
            assert_eq!(keys, [wanted]);
            assert_eq!(unsupported_keys(platform, &example_with("")), []);
        }
    }
}
