//! `cias upgrade`: installs another version of this program on all nodes, one by one.

use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_host::files;
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_machine::packages::MOOSEFS_4_PACKAGES;
use cias_platform::cluster::durability;
use cias_platform::packages::PENDING_PACKAGE;
use cias_platform::pmxcfs::cias::LAST_UPGRADE;
use cias_platform::{Platform, packages, pmxcfs};
use cias_site::installed::SITE_FILE;
use cias_site::schema::releases::{OLDEST_RELEASE, is_too_old, keys_newer_than, version_numbers};
use cias_state::role::is_voting;
use cias_storage::moosefs::key_rounds::{self, is_release_without_key};
use sha2::{Digest, Sha256};

use super::{moosefs_upgrade, storage_key};
use crate::common::local_node::{Confirmation, LocalNode, confirm};
use crate::common::report::OperationReport;
use crate::common::request::{self, NodeVersions};

const PACKAGE_NAME: &str = "cias-firstboot";

/// The package that the last upgrade installed.
const CURRENT_PACKAGE: &str = "/var/lib/cias/current.deb";

/// The package to roll back to.
const PREVIOUS_PACKAGE: &str = "/var/lib/cias/previous.deb";

/// No package of ours is nearly as large.
const MAX_PACKAGE_SIZE: u64 = 64 << 20;

/// The options that concern only the package of `MooseFS`.
#[derive(Clone, Copy)]
pub struct UpgradeOptions {
    /// The copies of the files are not compared.
    pub is_forced: bool,
    /// Guests that cannot migrate live are shut down for their node's new mount.
    pub stops_guests: bool,
}

/// Installs the package at `path` on all nodes. Without a path, rolls the last upgrade of this
/// program back.
pub fn run(
    local_node: &LocalNode,
    path: Option<&Path>,
    options: UpgradeOptions,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let package = path
        .map(|path| read_package(local_node, path))
        .transpose()?;
    if let Some(package) = &package
        && package.is_moosefs
    {
        return moosefs_upgrade::run(local_node, package, options, confirmation);
    }
    let new_version = package.as_ref().map(|package| package.version.clone());
    let _lock = local_node.lock_operations()?;
    let members = local_node.refresh_peers()?;

    let mut plan = OperationReport::default();
    let mut to_update = Vec::new();
    let mut ends_proof = false;
    for peer in &members {
        let NodeVersions {
            installed,
            previous,
        } = local_node.request(peer, request::GetVersions)?;
        let name = &peer.name;
        if let Some(target) = new_version.clone().or(previous) {
            require_readable_by(&local_node.root.read_text(SITE_FILE)?, &target)?;
            super::finish::require_same_meaning(local_node, &target)?;
            to_update.push(peer);
            ends_proof |= is_release_without_key(&target);
            plan.steps
                .push(format!("{name} goes from {installed} to {target}"));
        } else {
            plan.steps.push(format!(
                "{name} keeps {installed}: it has no upgrade to take back"
            ));
        }
    }
    if to_update.is_empty() {
        return Ok(plan);
    }
    if package.is_none() {
        plan.steps.push("MooseFS keeps its version".to_owned());
    }
    if ends_proof {
        let line = storage_key::describe_suspension(local_node)?;
        plan.steps.extend(line);
    }
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }
    let suspension = ends_proof.then(|| storage_key::suspend_proof(local_node));
    let _suspension = suspension.transpose()?;

    if let Some(UpgradePackage { bytes, .. }) = &package {
        pmxcfs::write_shared(&local_node.root.path(LAST_UPGRADE), checksum(bytes))?;
        durability::sync_pmxcfs(local_node.root)?;
    }

    local_node.record_begin()?;
    let encoded = package.map(|package| STANDARD.encode(package.bytes));
    let mut done = OperationReport::default();
    for peer in to_update {
        log::info!("{} installs", peer.name);
        let version = local_node
            .request(peer, request::InstallPackage(encoded.clone()))
            .with_context(|| {
                let back = if encoded.is_some() && !done.steps.is_empty() {
                    "; `cias upgrade --back` takes them back"
                } else {
                    ""
                };
                format!(
                    "stopped after {} of {} nodes{back}",
                    done.steps.len(),
                    members.len()
                )
            })?;
        done.steps.push(format!("{} has {version}", peer.name));
    }
    Ok(done)
}

/// Refuses a `version` whose daemons would not start with this site file.
fn require_readable_by(site_toml: &str, version: &str) -> Result<()> {
    let Some(release) = version_numbers(version) else {
        return Ok(());
    };
    if is_too_old(&release) {
        return Err(ErrorClass::Refused.error(format!(
            "release {version} may not be able to read {SITE_FILE}: use {OLDEST_RELEASE} or later"
        )));
    }
    let keys = keys_newer_than(site_toml, &release)?;
    if keys.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "release {version} cannot read {} in {SITE_FILE}: take that out with `cias site apply` first",
        keys.join(", ")
    )))
}

fn checksum(package: &[u8]) -> String {
    hex::encode(Sha256::digest(package))
}

fn control_field(local_node: &LocalNode, path: &Path, name: &str) -> Result<String> {
    let call = packages::print_field(path, name);
    let output = local_node.system.runner.run(&call)?;
    Ok(output.stdout.trim().to_owned())
}

/// A package of this program or of `MooseFS`.
pub(super) struct UpgradePackage {
    is_moosefs: bool,
    pub(super) version: String,
    pub(super) bytes: Vec<u8>,
}

fn read_package(local_node: &LocalNode, path: &Path) -> Result<UpgradePackage> {
    let path = std::path::absolute(path)?;
    let bad = |found: String| {
        ErrorClass::BadInput.error(format!(
            "{} is {found}: give the package {PACKAGE_NAME} or cias-moosefs, from \
             /proxmox/packages of a built ISO",
            path.display()
        ))
    };

    if !path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.len() <= MAX_PACKAGE_SIZE)
    {
        return Err(bad(format!(
            "not a file of up to {} MiB",
            MAX_PACKAGE_SIZE >> 20
        )));
    }

    let field = |name| control_field(local_node, &path, name);
    let is_moosefs = match field("Package") {
        Ok(name) if name == PACKAGE_NAME => false,
        Ok(name) if MOOSEFS_4_PACKAGES.contains(&name.as_str()) => true,
        Ok(name) => return Err(bad(format!("the package {name:?}"))),
        Err(_) => return Err(bad("not a Debian package".to_owned())),
    };

    // dpkg would replace the boot scripts before it notices the missing dependencies.
    let built_for = packages::platform_of_package(&field("Depends")?);
    let platform = Platform::of(local_node.root);
    if !is_moosefs && built_for != platform {
        return Err(ErrorClass::BadInput.error(format!(
            "{}: found the package for {}, wanted the one for {}: take it from an ISO that was built from that release",
            path.display(),
            built_for.name(),
            platform.name()
        )));
    }
    Ok(UpgradePackage {
        is_moosefs,
        version: field("Version")?,
        bytes: std::fs::read(&path)?,
    })
}

/// This package's paragraph in dpkg's status file.
fn dpkg_status_paragraph(root: &Sysroot) -> String {
    let all = root
        .read_trimmed(packages::DPKG_STATUS_FILE)
        .unwrap_or_default();
    all.split("\n\n")
        .find(|paragraph| paragraph.starts_with(&format!("Package: {PACKAGE_NAME}\n")))
        .unwrap_or_default()
        .to_owned()
}

pub(crate) fn versions(local_node: &LocalNode) -> NodeVersions {
    let root = local_node.root;
    let last = local_node.root.read_trimmed(LAST_UPGRADE);
    let is_last = |file: &&str| {
        std::fs::read(root.path(file)).is_ok_and(|package| Some(checksum(&package)) == last)
    };
    // Roll back only the last upgrade: the leftovers of an earlier one would take this node further
    // back than the others.
    let previous = if [PENDING_PACKAGE, CURRENT_PACKAGE].iter().any(is_last) {
        control_field(local_node, &root.path(PREVIOUS_PACKAGE), "Version").ok()
    } else {
        None
    };
    NodeVersions {
        installed: installed_version(root),
        previous,
    }
}

fn installed_version(root: &Sysroot) -> String {
    dpkg_status_paragraph(root)
        .lines()
        .find_map(|line| line.strip_prefix("Version: "))
        .unwrap_or("an unknown version")
        .to_owned()
}

/// Installs a package on this node or, without one, the previous package. This process remains the
/// old program, and reinstalls that if the node does not work with the new one.
pub(crate) fn install_or_roll_back(
    local_node: &LocalNode,
    package: Option<&str>,
) -> Result<String> {
    let root = local_node.root;
    match package
        .map(|package| STANDARD.decode(package))
        .transpose()?
    {
        None if root.try_exists(PREVIOUS_PACKAGE)? => roll_back(local_node)?,
        None => {}
        Some(bytes) if is_already_installed(local_node, &bytes) => {}
        Some(bytes) => {
            // After an interrupted attempt the previous package exists already.
            if !root.try_exists(PENDING_PACKAGE)? {
                repack_installed_version(local_node)
                    .context("packing the installed version for the way back")?;
            }
            files::write(&root.path(PENDING_PACKAGE), bytes, 0o600)?;
            if let Err(error) = install_and_verify(local_node, PENDING_PACKAGE) {
                roll_back(local_node).with_context(|| {
                    format!("the new version failed ({error:#}), and so did {PREVIOUS_PACKAGE}")
                })?;
                anyhow::bail!("the new version failed, and the old one is back: {error:#}");
            }
            files::rename(&root.path(PENDING_PACKAGE), &root.path(CURRENT_PACKAGE))?;
        }
    }
    Ok(installed_version(root))
}

fn roll_back(local_node: &LocalNode) -> Result<()> {
    install_and_verify(local_node, PREVIOUS_PACKAGE)?;
    for file in [PENDING_PACKAGE, CURRENT_PACKAGE, PREVIOUS_PACKAGE] {
        files::remove(&local_node.root.path(file))?;
    }
    Ok(())
}

/// Whether an upgrade has installed this very package here, and nobody has replaced it since.
fn is_already_installed(local_node: &LocalNode, package: &[u8]) -> bool {
    let current = local_node.root.path(CURRENT_PACKAGE);
    !local_node.root.exists(PENDING_PACKAGE)
        && files::has_content(&current, package, 0o600)
        && control_field(local_node, &current, "Version")
            .is_ok_and(|version| version == installed_version(local_node.root))
}

/// Installs a package, and waits until the node works with it.
fn install_and_verify(local_node: &LocalNode, file: &str) -> Result<()> {
    let runner = local_node.system.runner;
    let install = packages::install(&local_node.root.path(file));
    local_node.restart_daemons_after(|| {
        runner.run(&install)?;
        if is_release_without_key(&installed_version(local_node.root)) {
            // That release would keep the option, also for a MooseFS that refuses it.
            key_rounds::local::name_for_mounts(local_node.root, false)?;
        }
        // Does the new program run at all?
        runner.run(&Command::new(PACKAGE_NAME).arg("status"))?;
        Ok(true)
    })?;
    if is_voting(local_node.root) {
        local_node.wait_for_master()?;
    }
    local_node.converge()
}

/// Builds [`PREVIOUS_PACKAGE`] from the installed files, because Proxmox's installer keeps no
/// package.
fn repack_installed_version(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let info = format!("{}/{PACKAGE_NAME}", packages::DPKG_INFO_DIR);
    let tree = root.path("/var/lib/cias/repack");
    files::remove_dir_all(&tree)?;
    files::create_dir(&tree.join("DEBIAN"), 0o755)?;

    for path in root
        .read_text(&format!("{info}.list"))?
        .lines()
        .filter(|path| *path != "/.")
    {
        let from = root.path(path);
        let to = tree.join(path.trim_start_matches('/'));
        files::create_dir(to.parent().unwrap_or(&tree), 0o755)?;
        match std::fs::read_link(&from) {
            _ if from.is_dir() => files::create_dir(&to, 0o755)?,
            Ok(target) => files::symlink(&to, &target.to_string_lossy())?,
            Err(_) => files::copy(&from, &to)?,
        }
    }

    // A package must contain every conffile that it lists, and the administrator may have removed
    // one.
    let listed = root
        .read_trimmed(&format!("{info}.conffiles"))
        .unwrap_or_default();
    let kept: String = listed
        .lines()
        .filter(|path| root.exists(path))
        .flat_map(|path| [path, "\n"])
        .collect();
    files::write(&tree.join("DEBIAN/conffiles"), kept, 0o644)?;

    for name in ["preinst", "postinst", "postrm", "prerm"] {
        files::copy(
            &root.path(&format!("{info}.{name}")),
            &tree.join("DEBIAN").join(name),
        )?;
    }

    let paragraph = dpkg_status_paragraph(root) + "\n";
    let status_only = ["Status:", "Config-Version:", "Conffiles:", " /"];
    let control: String = paragraph
        .split_inclusive('\n')
        .filter(|line| !status_only.iter().any(|prefix| line.starts_with(prefix)))
        .collect();
    files::write(&tree.join("DEBIAN/control"), control, 0o644)?;

    let package = tree.with_extension("deb");
    let build = packages::build(&tree, &package);
    local_node.system.runner.run(&build)?;
    files::copy(&package, &root.path(PREVIOUS_PACKAGE))?;
    files::remove(&package)?;
    files::remove_dir_all(&tree)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_release_is_installed_that_would_refuse_the_site_file() {
        let site = "[notify]\nmail = 'a'\nfrom = 'a'\n";
        require_readable_by(site, "0.6.0").unwrap();
        require_readable_by("[notify]\nmail = 'a'\n", "0.5.0").unwrap();
        let refusal = require_readable_by(site, "0.5.0");
        cias_host::testing::assert_fails(refusal, ErrorClass::Refused, "read notify.from in");
        let refusal = require_readable_by("", "0.4.0");
        cias_host::testing::assert_fails(refusal, ErrorClass::Refused, "use 0.5.0 or later");
    }
}
