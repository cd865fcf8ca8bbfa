//! Updates a node's packages with apt, as Proxmox's `pveupgrade` does (docs/how-to/update.md).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use serde::{Deserialize, Serialize};

use crate::release::{self, Support};
use crate::{ceph, init};

/// All that apt and dpkg print during an installation.
const APT_LOG: &str = "/var/log/cias/apt.log";

/// For a download or an installation.
const APT_TIMEOUT: Duration = Duration::from_hours(2);

/// The packages beside our own without which a node does not work. With a wrong repository, apt
/// offers to remove them.
const VITAL_PACKAGES: [&str; 6] = [
    "corosync",
    "ifupdown2",
    "keepalived",
    "proxmox-ve",
    "pve-cluster",
    "pve-manager",
];

/// What a full upgrade would do to one package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageChange {
    pub name: String,
    /// `None` if the package is removed.
    pub new_version: Option<String>,
}

impl PackageChange {
    /// Why this change must not be made unattended.
    pub fn objection(&self, root: &Sysroot) -> Option<String> {
        let name = self.name.as_str();
        let is_ours = name.starts_with("cias-");
        match &self.new_version {
            None if is_ours || VITAL_PACKAGES.contains(&name) => Some(format!(
                "apt would remove {name}: check the repositories in /etc/apt/sources.list.d"
            )),
            Some(_) if is_ours => Some(format!(
                "apt would replace {name}: install it with `cias upgrade` first"
            )),
            Some(version)
                if name == "pve-manager"
                    && release::support(root, version) == Support::Unsupported =>
            {
                Some(format!(
                    "apt would install Proxmox VE {version}, and this version of cias supports only {}: \
                     check the repositories in /etc/apt/sources.list.d",
                    release::supported(root)
                ))
            }
            version => ceph::packages::objection(root, name, version.as_deref()),
        }
    }
}

/// Fetches the package lists. By default apt only warns of a repository that does not answer, and
/// the node would seem up to date.
pub fn refresh_lists(system: &System) -> Result<()> {
    let command = Command::new("apt-get")
        .args(["--error-on=any", "update"])
        .timeout(Duration::from_mins(10));
    system.runner.run(&command).context(
        "fetching the package lists (the enterprise repository needs a subscription; \
         proxmox.repository in the site file chooses another)",
    )?;
    Ok(())
}

pub(crate) fn full_upgrade_command(options: &[&str]) -> Command {
    Command::new("apt-get")
        .args(options.iter().copied())
        // An interrupted run may have left dependencies unmet.
        .args(["--fix-broken", "full-upgrade"])
        .timeout(APT_TIMEOUT)
}

/// What [`full_upgrade`] would do, by the lists that the node has.
pub fn pending_changes(system: &System) -> Result<Vec<PackageChange>> {
    let output = system.runner.run(&full_upgrade_command(&["--simulate"]))?;
    parse_simulation(&output.stdout)
}

fn parse_simulation(text: &str) -> Result<Vec<PackageChange>> {
    let mut changes: Vec<PackageChange> = Vec::new();
    for line in text.lines() {
        let mut words = line.split(' ');
        let (Some(action), Some(name)) = (words.next(), words.next()) else {
            continue;
        };
        let new_version = match action {
            "Remv" | "Purg" => None,
            // A package that an earlier run has only unpacked has no line `Inst`.
            "Inst" | "Conf" => {
                let version = words.find_map(|word| word.strip_prefix('('));
                Some(version.with_context(|| format!("apt names no version in {line:?}"))?)
            }
            _ => continue,
        };
        changes.retain(|change| change.name != name);
        changes.push(PackageChange {
            name: name.to_owned(),
            new_version: new_version.map(str::to_owned),
        });
    }
    Ok(changes)
}

/// Fetches the packages for [`full_upgrade`].
pub fn download(system: &System) -> Result<()> {
    let command = full_upgrade_command(&["--yes", "--download-only"]);
    system.runner.run(&command)?;
    Ok(())
}

/// Installs all updates, and finishes an interrupted installation. Edited configuration files are
/// kept.
pub fn full_upgrade(system: &System) -> Result<()> {
    let root = &system.root;
    configure_pending(system)?;

    let upgrade = full_upgrade_command(&["--yes", "-o", "Dpkg::Options::=--force-confold"]);
    let output = system.runner.output(&unattended(root, &upgrade))?;
    ensure!(
        output.code == 0,
        "`apt-get full-upgrade` has failed ({}): {APT_LOG} shows why",
        output.failure()
    );
    Ok(())
}

/// After a power cut apt does not begin without this. It may fail for a package that apt is about to
/// replace, so only apt's exit code counts.
fn configure_pending(system: &System) -> Result<()> {
    let configure = Command::new("dpkg").args(["--force-confold", "--configure", "--pending"]);
    system
        .runner
        .output(&unattended(&system.root, &configure))?;
    Ok(())
}

/// Installs the newest version of one package that the lists have, with what it depends on.
pub(crate) fn upgrade_package(system: &System, name: &str) -> Result<()> {
    let command = Command::new("apt-get")
        .args(["--yes", "--no-remove"])
        .args(["-o", "Dpkg::Options::=--force-confold", "install", name]);
    install_with(system, &command)
}

/// Runs an `installer` that calls `apt-get install`, which refuses while an interrupted run has left
/// dependencies unmet.
pub(crate) fn install_with(system: &System, installer: &Command) -> Result<()> {
    let root = &system.root;
    configure_pending(system)?;
    let repair = Command::new("apt-get")
        .args(["--yes", "--no-remove", "--fix-broken", "install"])
        .args(["-o", "Dpkg::Options::=--force-confold"]);
    system.runner.output(&unattended(root, &repair))?;

    let read_log = || root.read_text(APT_LOG).unwrap_or_default();
    let earlier_lines = read_log().lines().count();
    let output = system.runner.output(&unattended(root, installer))?;
    let is_cause = |line: &&str| line.starts_with("E: ") || line.starts_with("W: Failed");
    ensure!(
        output.code == 0,
        "`{}` has failed ({}): {APT_LOG} shows more",
        installer.line(),
        read_log()
            .lines()
            .skip(earlier_lines)
            .find(is_cause)
            .unwrap_or(&output.failure())
    );
    Ok(())
}

/// Makes `command` ask nothing, and run to its end whatever happens to its caller: it shares no
/// terminal, pipe or control group with that. A dpkg that is killed can leave a node unable to boot.
fn unattended(root: &Sysroot, command: &Command) -> Command {
    let log = root.path(APT_LOG).display().to_string();
    let redirect = Command::new("sh").args(["-c", r#"exec "$@" >>"$0" 2>&1"#, &log]);
    let session = Command::new("setsid").arg("--wait");
    let wrapped = command
        .wrapped_in(redirect.program(), redirect.arguments())
        .wrapped_in(session.program(), session.arguments());
    init::detached(root, "apt", wrapped)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("APT_LISTCHANGES_FRONTEND", "none")
        // needrestart, where it is installed, would restart the election daemon.
        .env("NEEDRESTART_SUSPEND", "1")
        .timeout(APT_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::testing::mark_as_pve9;

    fn change(name: &str, new_version: Option<&str>) -> PackageChange {
        PackageChange {
            name: name.to_owned(),
            new_version: new_version.map(str::to_owned),
        }
    }

    #[test]
    fn a_simulation_lists_each_package_once() {
        let text = "Reading package lists...\n\
            1 upgraded, 0 newly installed, 1 to remove and 0 not upgraded.\n\
            Remv old [1]\n\
            Inst libc6 [2.41-11] (2.41-12 Debian:13.1/stable [amd64]) []\n\
            Conf libc6 (2.41-12 Debian:13.1/stable [amd64])\n\
            Conf unpacked (3 localhost [all])\n";
        assert_eq!(
            parse_simulation(text).unwrap(),
            [
                change("old", None),
                change("libc6", Some("2.41-12")),
                change("unpacked", Some("3"))
            ]
        );
        assert!(parse_simulation("Conf libc6 broken\n").is_err());
    }

    #[test]
    fn nothing_vital_is_removed_and_no_other_series_installed() {
        let tree = Tree::from_text("/etc/hostname = a\n");
        mark_as_pve9(&tree.root());
        for (name, version, is_refused) in [
            ("proxmox-ve", None, true),
            ("cias-moosefs", None, true),
            ("cias-moosefs", Some("5"), true),
            ("pve-manager", Some("10.0.1"), true),
            ("pve-manager", Some("9.9.1"), false),
            ("libold1", None, false),
        ] {
            let objection = change(name, version).objection(&tree.root());
            assert_eq!(objection.is_some(), is_refused, "{name} {version:?}");
        }
    }
}
