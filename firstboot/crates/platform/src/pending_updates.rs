//! Which updates apt knows of. Nothing here fetches lists: Proxmox VE does that every night.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

use crate::{apt, reboot};

const LISTS_DIR: &str = "/var/lib/apt/lists";

/// A list has its server's date. Debian signs those of its security archive at least weekly, while
/// other sources may not change for months.
const MAX_LISTS_AGE: Duration = Duration::from_hours(8 * 24);

/// Proxmox does not mark its security fixes, so each update of what confines the guests counts as one.
const CONFINING_PACKAGES: [&str; 3] = ["proxmox-kernel-", "pve-qemu-kvm", "lxc-pve"];

#[derive(Clone, Debug, Default)]
pub struct PendingUpdates {
    /// The packages that a full upgrade would install.
    pub packages: BTreeSet<String>,
    /// Those from Debian's security archive, and Proxmox's kernel, QEMU and LXC.
    pub security_packages: BTreeSet<String>,
    /// Why there may be more.
    pub unknown_reason: Option<String>,
}

fn modified_at(root: &Sysroot, path: &str) -> Option<SystemTime> {
    root.path(path).metadata().ok()?.modified().ok()
}

/// The answers of [`read`] and [`reboot::reason`] change with these times.
pub fn change_times(root: &Sysroot) -> Vec<Option<SystemTime>> {
    let of_apt = [LISTS_DIR, "/var/lib/dpkg/status", "/etc/apt/sources.list.d"];
    let paths = of_apt
        .iter()
        .chain(&[reboot::REBOOT_REQUIRED, reboot::KERNEL_PIN]);
    paths.map(|path| modified_at(root, path)).collect()
}

/// Costs a second or two of a processor.
pub fn read(system: &System) -> Result<PendingUpdates> {
    let mut updates = PendingUpdates {
        unknown_reason: lists_problem(system)?,
        ..PendingUpdates::default()
    };
    let simulation = apt::full_upgrade_command(&["--simulate"]).timeout(Duration::from_mins(5));
    for line in system.runner.run(&simulation)?.stdout.lines() {
        // Such as `Inst libc6 [2.41-11] (2.41-12 Debian-Security:13/stable-security [amd64])`.
        if let Some((name, origins)) = line.strip_prefix("Inst ").and_then(|it| it.split_once(' '))
        {
            updates.packages.insert(name.to_owned());
            if origins.contains("Debian-Security:")
                || CONFINING_PACKAGES.iter().any(|it| name.starts_with(it))
            {
                updates.security_packages.insert(name.to_owned());
            }
        }
    }
    Ok(updates)
}

/// apt counts no updates in a source whose lists are missing or old, and does not say so.
fn lists_problem(system: &System) -> Result<Option<String>> {
    let root = &system.root;
    let lists = root.try_list_dir(LISTS_DIR)?;
    let targets = Command::new("apt-get")
        .args(["indextargets", "--no-release-info", "Identifier: Packages"])
        .args(["--format", "$(METAKEY) $(FILENAME)"]);

    let mut has_current_security_lists = false;
    for line in system.runner.run(&targets)?.stdout.lines() {
        // An empty index is never fetched, so any file of its source counts.
        let (index, path) = line.split_once(' ').unwrap_or_default();
        let file = path.rsplit('/').next().unwrap_or_default();
        let (source, _) = file
            .rsplit_once(&index.replace('/', "_"))
            .unwrap_or((file, ""));
        let fetched = lists.iter().filter(|name| name.starts_with(source));
        let dates = fetched.filter_map(|name| modified_at(root, &format!("{LISTS_DIR}/{name}")));
        let Some(date) = dates.max() else {
            let source = source.replace('_', "/");
            return Ok(Some(format!("apt has never fetched the lists of {source}")));
        };
        let is_recent = date.elapsed().unwrap_or_default() < MAX_LISTS_AGE;
        has_current_security_lists |= is_recent && source.contains("-security_");
    }

    let problem = "apt has no lists of Debian's security updates from the last week";
    Ok((!has_current_security_lists).then(|| problem.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::Pve9Fake;

    const TARGETS: &str = "main/binary-amd64/Packages /var/lib/apt/lists/d.org_dists_x-security_main_binary-amd64_Packages\n\
        Packages /var/lib/apt/lists/_srv_._Packages.lz4\n";

    #[test]
    fn security_updates_are_known_by_their_origin_or_their_package() {
        let fake = Pve9Fake::default().prints(
            "apt-get --simulate",
            "Inst a [1] (2 Debian:13.1/stable, Debian-Security:13/stable-security [amd64]) []\n\
             Inst debian-security-support (2 Debian:13.1/stable [all])\n\
             Inst proxmox-kernel-7.0 [1] (2 Proxmox Debian Repository:stable [all])\n\
             Inst pve-docs [1] (2 Proxmox Debian Repository:stable [all])\n\
             Remv c [1]\nConf a (2 Debian-Security:13/stable-security [amd64])\n",
        );
        let updates = read(&fake.on(Tree::from_text("/etc/\n").root())).unwrap();
        assert_eq!(
            Vec::from_iter(updates.packages),
            [
                "a",
                "debian-security-support",
                "proxmox-kernel-7.0",
                "pve-docs"
            ]
        );
        assert_eq!(
            Vec::from_iter(updates.security_packages),
            ["a", "proxmox-kernel-7.0"]
        );
    }

    #[test]
    fn missing_or_old_lists_are_not_taken_for_no_updates() {
        let (security, other) = ("d.org_dists_x-security_InRelease", "_srv_._Packages.lz4");
        let never = "apt has never fetched the lists of d.org/dists/x-security/";
        let old = "apt has no lists of Debian's security updates from the last week";
        let only_other = TARGETS.lines().last().unwrap();
        for (targets, files, wanted) in [
            (TARGETS, [(security, 7), (other, 90)], None),
            (TARGETS, [(security, 9), (other, 0)], Some(old)),
            (
                TARGETS,
                [("d.org_dists_x_InRelease", 0), (other, 0)],
                Some(never),
            ),
            (only_other, [(security, 0), (other, 0)], Some(old)),
        ] {
            let tree = Tree::from_text(&format!("{LISTS_DIR}/\n"));
            for (name, days) in files {
                let file = File::create(tree.root().path(LISTS_DIR).join(name)).unwrap();
                file.set_modified(SystemTime::now() - Duration::from_hours(24 * days))
                    .unwrap();
            }
            let fake = Pve9Fake::default().prints("apt-get indextargets", targets);
            let found = read(&fake.on(tree.root())).unwrap().unknown_reason;
            assert_eq!(found.as_deref(), wanted, "{files:?}");
        }
    }
}
