//! Finds the keys of a site that the installer of one platform cannot follow.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_platform::{Platform, installer};
use cias_site::{Site, keys, values};

use super::preinstall::choose::glob_matches;
use super::storage_check;
use super::system_volume::SystemVolumeLayout;

/// The mail address that Proxmox's automated installer takes for an unanswered question.
const PLACEHOLDER_MAIL: &str = "mail@example.invalid";

/// Fails with the first such key of `site`, which was read from `file`.
pub fn ensure_supported(platform: Platform, file: &str, site: &Site) -> Result<()> {
    fail_with_first(file, &unsupported_keys(platform, site))
}

/// Fails if `site` has a value that needs a newer platform. This is for a server that is installed
/// already, to which the installer's other limits do not apply.
pub fn ensure_values_supported(platform: Platform, file: &str, site: &Site) -> Result<()> {
    fail_with_first(file, other_version(platform, site).as_slice())?;
    fail_with_first(file, &storage_check::unsupported_keys(platform, site))?;
    if installer::of(platform).takes_answer_file {
        return Ok(());
    }
    fail_with_first(file, &values_that_need_pve9(site))
}

fn fail_with_first(file: &str, findings: &[(String, String, String)]) -> Result<()> {
    match findings.first() {
        Some((key, problem, fix)) => {
            Err(ErrorClass::BadInput.error(format!("{file}: {key}: {problem}: {fix}")))
        }
        None => Ok(()),
    }
}

/// Returns the key, its problem and the fix, for each such key.
pub fn unsupported_keys(platform: Platform, site: &Site) -> Vec<(String, String, String)> {
    if let Some(finding) = other_version(platform, site) {
        return vec![finding];
    }

    let installer = installer::of(platform);
    let mut findings = storage_check::unsupported_keys(platform, site);

    for (section, filter) in site.disk_filters() {
        if let Some(path) = &filter.path
            && !disk_names(path)
                .iter()
                .any(|name| installer.accepts_disk_name(name))
        {
            let problem = format!("{} cannot be installed on {path:?}", platform.name());
            let fix = "choose another disk, such as /dev/sda".into();
            findings.push((format!("{section}.path"), problem, fix));
        }
    }

    if let Some(layout) = SystemVolumeLayout::of(site)
        && let Some(used_gib) = layout.disk_limit
        && let Some(limit) = layout.exceeded_limit(installer, u64::from(used_gib) << 30)
    {
        let fix = format!("use at most {limit}, or a larger install.hdsize");
        findings.push((
            "disks.system_volume_gib".into(),
            format!("{} leaves too little space for the system", layout.volume),
            fix,
        ));
    }

    findings.extend(unsupported_traffic(platform, site));

    if !installer.takes_answer_file {
        findings.extend(values_that_need_pve9(site));
        return findings;
    }
    if let Some(swap_gib) = site.install.size_gib("swapsize")
        && let Some(used_gib) = site.install.size_gib("hdsize")
        && swap_gib > used_gib / 2
    {
        let problem = format!("{swap_gib} is more than half of install.hdsize");
        let fix = format!("use at most {}", used_gib / 2);
        findings.push(("install.swapsize".into(), problem, fix));
    }
    if site.site.mail == PLACEHOLDER_MAIL {
        let problem = format!("Proxmox's installer refuses {PLACEHOLDER_MAIL:?}");
        findings.push(("site.mail".into(), problem, "use another address".into()));
    }
    findings
}

/// The finding for a site that is made for the other platform, which may erase another disk.
fn other_version(platform: Platform, site: &Site) -> Option<(String, String, String)> {
    let named = site.proxmox.version?.number();
    let found = platform.site_version().number();
    (named != found).then(|| {
        (
            "proxmox.version".to_owned(),
            format!("the site is made for Proxmox VE {named}, but is used with {found}"),
            format!("use Proxmox VE {named}, or set the key to {found:?}"),
        )
    })
}

/// The name of the disk at `path`. For a pattern, the usual names that fit it.
fn disk_names(path: &str) -> Vec<String> {
    let wanted = path.trim_start_matches("/dev/");
    if !values::is_disk_pattern(wanted) {
        return vec![wanted.to_owned()];
    }

    let mut names = Vec::new();
    for (number, letter) in ('a'..='z').enumerate() {
        names.extend(["sd", "vd", "hd", "xvd"].map(|driver| format!("{driver}{letter}")));
        names.extend([format!("nvme{number}n1"), format!("cciss/c{number}d0")]);
    }
    names.retain(|name| glob_matches(wanted, name));
    names
}

/// The values that only Proxmox VE 9 accepts, in the form of [`unsupported_keys`].
fn values_that_need_pve9(site: &Site) -> Vec<(String, String, String)> {
    let mut findings = Vec::new();
    let mut report = |key: &str, problem: &str, fix: &str| {
        findings.push((
            key.to_owned(),
            problem.to_owned(),
            format!("{fix}, or use Proxmox VE 9"),
        ));
    };

    if site.ceph.enable {
        let problem = "CIAS cannot set up Ceph on Proxmox VE 3.2";
        report("ceph.enable", problem, "choose MooseFS");
    }
    if site.disks.zfs_pool.is_some() {
        let problem = "Proxmox VE 3.2 has no ZFS";
        report("disks.zfs_pool", problem, "choose MooseFS");
    }
    if site.install.filesystem.is_zfs() {
        let problem = "Proxmox VE 3.2 has no ZFS";
        report("install.filesystem", problem, "choose ext4");
    }
    let entries = &site.nodes.machine;
    if let Some(index) = entries.iter().position(|it| it.filesystem.is_some()) {
        let key = format!("nodes.machine[{index}].install.filesystem");
        let problem = "all servers of Proxmox VE 3.2 get one file system";
        report(&key, problem, "remove the key");
    }
    let general = &site.site;
    if general
        .ssh_keys
        .iter()
        .any(|key| keys::needs_modern_openssh(key))
    {
        let problem = "Proxmox VE 3.2 does not support ed25519 keys or security keys";
        report("site.ssh_keys", problem, "give an ECDSA or RSA key");
    }
    if general
        .root_password_hash
        .starts_with(values::YESCRYPT_PREFIX)
    {
        let problem = "Proxmox VE 3.2 cannot verify a yescrypt hash";
        let fix = "give a hash as `openssl passwd -6` makes it";
        report("site.root_password_hash", problem, fix);
    }
    if !general.domain.contains('.') {
        report(
            "site.domain",
            &format!(
                "Proxmox VE 3.2 does not support the single label {:?}",
                general.domain
            ),
            "give a domain with a dot, such as home.arpa",
        );
    }
    if values::is_local_mail(&general.mail) {
        let problem = "Proxmox VE 3.2 needs a dot in the address's domain";
        report("site.mail", problem, "give another address");
    }
    for (key, schedule) in [
        ("backup.guests", &site.backup.guests),
        ("backup.gateway", &site.backup.gateway),
    ] {
        if !values::is_cron_schedule(schedule) {
            let problem = "Proxmox VE 3.2 runs a job only at one time, on chosen weekdays";
            report(key, problem, "give a schedule such as mon..fri 22:30");
        }
    }
    report_missing_features(site, &mut report);
    for name in ["swapsize", "maxvz"] {
        if site.install.size_gib(name) == Some(0) {
            report(
                &format!("install.{name}"),
                "the installer of Proxmox VE 3.2 always creates this volume",
                "set at least 1",
            );
        }
    }
    findings
}

/// Calls `report` with the key, the problem and the fix for each feature that only Proxmox VE 9 has.
fn report_missing_features(site: &Site, report: &mut impl FnMut(&str, &str, &str)) {
    if site.network.vlan_aware {
        let problem = "Proxmox VE 3.2 has no VLAN-aware bridge";
        report("network.vlan_aware", problem, "remove the key");
    }
    if site.network.qdevice.is_some() {
        let problem = "Proxmox VE 3.2 has no QDevice";
        report("network.qdevice", problem, "set network.witness instead");
    }
    if !site.api_user.is_empty() {
        let problem = "Proxmox VE 3.2 has no API tokens";
        report("api_user[0].name", problem, "remove each [[api_user]]");
    }
    if !site.template.is_empty() {
        let problem = "Proxmox VE 3.2 has no cloud-init";
        report("template[0].name", problem, "remove each [[template]]");
    }
    if site.proxmox.repository.is_some() {
        let problem = "Proxmox VE 3.2 gets no updates any more";
        report("proxmox.repository", problem, "remove the key");
    }
    if !site.secrets.subscription.is_empty() {
        let problem = "Proxmox VE 3.2 gets no updates any more";
        report("site.secrets.subscription", problem, "remove the entries");
    }
    let problem = "CIAS does not change the certificates of Proxmox VE 3.2";
    if site.proxmox.vip_certificate == Some(true) {
        report("proxmox.vip_certificate", problem, "remove the key");
    }
    if site.proxmox.vip_name.is_some() {
        report("proxmox.vip_name", problem, "remove the key");
    }
}

fn unsupported_traffic(platform: Platform, site: &Site) -> Vec<(String, String, String)> {
    let stack = cias_platform::network::of_platform(platform);
    let mut findings = Vec::new();
    for (index, network) in site.networks.iter().enumerate() {
        for &traffic in &network.carries {
            if let Some(why) = cias_platform::network::extra::obstacle(stack, traffic) {
                let problem = format!(
                    "{} is not possible on {} ({why})",
                    traffic.name(),
                    platform.name()
                );
                findings.push((
                    format!("networks[{index}].carries"),
                    problem,
                    "remove the entry".into(),
                ));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn proxmox_ve_3_has_other_networks_only_for_guests_and_addresses() {
        let site = cias_site::testing::example_with(
            "[[networks]]\nname = 'a'\nvlan = 5\nsubnet = '172.16.0.0/16'\n\
             carries = ['corosync', 'migration', 'moosefs', 'guests']\n",
        );
        let refused = unsupported_keys(Platform::Pve3, &site);
        let found: Vec<_> = refused
            .iter()
            .map(|(_, problem, _)| problem.split_once(" is not possible on").unwrap().0)
            .collect();
        assert_eq!(found, ["corosync", "migration", "moosefs"]);
        assert_eq!(unsupported_keys(Platform::Pve9, &site), []);
    }

    #[test]
    fn an_installed_server_refuses_only_values_of_a_newer_platform() {
        let check =
            |platform, more| ensure_values_supported(platform, "site.toml", &example_with(more));
        assert!(check(Platform::Pve3, "maxvz = 0").is_err());
        assert!(check(Platform::Pve3, "[network]\nvlan_aware = true").is_err());
        assert!(check(Platform::Pve9, "[proxmox]\nversion = '3.2'").is_err());
        check(Platform::Pve9, "maxvz = 0").unwrap();
        check(Platform::Pve3, "disk.path = '/dev/nvme0n1'").unwrap();
    }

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
