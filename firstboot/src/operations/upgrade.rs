//! `cias upgrade`: installs another version of this program on all nodes, one by one.

use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_platform::packages;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::LAST_UPGRADE;
use sha2::{Digest, Sha256};

use super::member::{Manner, Member, confirm};
use super::report::Outcome;
use super::request::{self, Versions};
use crate::cluster::disk;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::state::role::is_voting;

const PACKAGE: &str = "cias-firstboot";

/// The package that is being installed.
const NEXT: &str = "/var/lib/cias/next.deb";

/// The package that the last upgrade installed.
const CURRENT: &str = "/var/lib/cias/current.deb";

/// The package to roll back to.
const PREVIOUS: &str = "/var/lib/cias/previous.deb";

/// No package of ours is nearly as large.
const LARGEST: u64 = 64 << 20;

/// Installs the package at `path` on all nodes. Without a path, rolls the last upgrade back.
pub fn run(local_node: &Member, path: Option<&Path>, confirmation: Manner) -> Result<Outcome> {
    let (new_version, package) = path.map(|path| read(local_node, path)).transpose()?.unzip();
    let _lock = local_node.lock()?;
    let members = local_node.members()?;

    let mut plan = Outcome::default();
    let mut to_update = Vec::new();
    for peer in &members {
        let Versions { installed, before } = local_node.order(peer, request::GetVersions)?;
        let name = &peer.name;
        if let Some(target) = new_version.clone().or(before) {
            to_update.push(peer);
            plan.steps
                .push(format!("{name} goes from {installed} to {target}"));
        } else {
            plan.steps.push(format!(
                "{name} keeps {installed}: it has no upgrade to take back"
            ));
        }
    }
    if to_update.is_empty() || !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    if let Some(package) = &package {
        pmxcfs::write_shared(&local_node.root.path(LAST_UPGRADE), checksum(package))?;
        disk::sync(local_node.root)?;
    }

    let encoded = package.map(|package| STANDARD.encode(package));
    let mut done = Outcome::default();
    for peer in to_update {
        log::info!("{} installs", peer.name);
        let version = local_node
            .order(peer, request::InstallPackage(encoded.clone()))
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

fn checksum(package: &[u8]) -> String {
    format!("{:x}", Sha256::digest(package))
}

fn field(local_node: &Member, path: &Path, name: &str) -> Result<String> {
    let call = packages::print_field(path, name);
    Ok(local_node
        .system
        .runner
        .run(&call)?
        .stdout
        .trim()
        .to_owned())
}

/// The version of a package, and its bytes.
fn read(local_node: &Member, path: &Path) -> Result<(String, Vec<u8>)> {
    let path = std::path::absolute(path)?;
    let bad = |found: String| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted the package {PACKAGE}, as it lies in /proxmox/packages of a built ISO",
            path.display()
        ))
    };

    if !path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.len() <= LARGEST)
    {
        return Err(bad(format!("no file of up to {} MiB", LARGEST >> 20)));
    }

    let field = |name| field(local_node, &path, name);
    match field("Package") {
        Ok(name) if name == PACKAGE => Ok((field("Version")?, std::fs::read(&path)?)),
        Ok(name) => Err(bad(format!("the package {name:?}"))),
        Err(_) => Err(bad("no Debian package".to_owned())),
    }
}

/// This package's paragraph in dpkg's status file.
fn record(local_node: &Member) -> String {
    let all = local_node
        .root
        .attribute(packages::FILE)
        .unwrap_or_default();
    all.split("\n\n")
        .find(|record| record.starts_with(&format!("Package: {PACKAGE}\n")))
        .unwrap_or_default()
        .to_owned()
}

pub(super) fn version(local_node: &Member) -> Versions {
    let root = local_node.root;
    let last = local_node.root.attribute(LAST_UPGRADE);
    let is_last = |file: &&str| {
        std::fs::read(root.path(file)).is_ok_and(|package| Some(checksum(&package)) == last)
    };
    // Roll back only the last upgrade: the leftovers of an earlier one would take this node further
    // back than the others.
    let before = if [NEXT, CURRENT].iter().any(is_last) {
        field(local_node, &root.path(PREVIOUS), "Version").ok()
    } else {
        None
    };
    Versions {
        installed: installed(local_node),
        before,
    }
}

fn installed(local_node: &Member) -> String {
    record(local_node)
        .lines()
        .find_map(|line| line.strip_prefix("Version: "))
        .unwrap_or("an unknown version")
        .to_owned()
}

/// Installs a package on this node or, without one, the previous package. This process remains the
/// old program, and reinstalls that if the node does not work with the new one.
pub(super) fn install(local_node: &Member, package: Option<&str>) -> Result<String> {
    let root = local_node.root;
    match package
        .map(|package| STANDARD.decode(package))
        .transpose()?
    {
        None if root.has(PREVIOUS) => roll_back(local_node)?,
        None => {}
        Some(bytes) if has(local_node, &bytes) => {}
        Some(bytes) => {
            // After an interrupted attempt the previous package exists already.
            if !root.has(NEXT) {
                repack(local_node).context("packing the installed version for the way back")?;
            }
            files::write(&root.path(NEXT), bytes, 0o600)?;
            if let Err(error) = dpkg(local_node, NEXT) {
                roll_back(local_node).with_context(|| {
                    format!("the new version failed ({error:#}), and so did {PREVIOUS}")
                })?;
                anyhow::bail!("the new version failed, and the old one is back: {error:#}");
            }
            files::rename(&root.path(NEXT), &root.path(CURRENT))?;
        }
    }
    Ok(installed(local_node))
}

fn roll_back(local_node: &Member) -> Result<()> {
    dpkg(local_node, PREVIOUS)?;
    for file in [NEXT, CURRENT, PREVIOUS] {
        files::remove(&local_node.root.path(file))?;
    }
    Ok(())
}

/// Whether an upgrade has installed this very package here, and nobody has replaced it since.
fn has(local_node: &Member, package: &[u8]) -> bool {
    let current = local_node.root.path(CURRENT);
    !local_node.root.has(NEXT)
        && files::is(&current, package, 0o600)
        && field(local_node, &current, "Version")
            .is_ok_and(|version| version == installed(local_node))
}

/// Installs a package, and waits until the node works with it.
fn dpkg(local_node: &Member, file: &str) -> Result<()> {
    let runner = local_node.system.runner;
    let install = packages::install(&local_node.root.path(file));
    local_node.restarting(|| {
        runner.run(&install)?;
        // Does the new program run at all?
        runner.run(&Command::new(PACKAGE).arg("status"))?;
        Ok(true)
    })?;
    if is_voting(local_node.root) {
        local_node.view()?;
    }
    local_node.converge()
}

/// Builds [`PREVIOUS`] from the installed files, because Proxmox's installer keeps no package.
fn repack(local_node: &Member) -> Result<()> {
    let root = local_node.root;
    let info = format!("{}/{PACKAGE}", packages::DPKG_INFO_DIR);
    let tree = root.path("/var/lib/cias/repack");
    files::remove_folder(&tree)?;
    files::make_folder(&tree.join("DEBIAN"), 0o755)?;

    for path in root
        .text(&format!("{info}.list"))?
        .lines()
        .filter(|path| *path != "/.")
    {
        let from = root.path(path);
        let to = tree.join(path.trim_start_matches('/'));
        files::make_folder(to.parent().unwrap_or(&tree), 0o755)?;
        match std::fs::read_link(&from) {
            _ if from.is_dir() => files::make_folder(&to, 0o755)?,
            Ok(target) => files::symlink(&to, &target.to_string_lossy())?,
            Err(_) => files::copy(&from, &to)?,
        }
    }

    // A package must contain every conffile that it lists, and the administrator may have removed
    // one.
    let listed = root
        .attribute(&format!("{info}.conffiles"))
        .unwrap_or_default();
    let kept: String = listed
        .lines()
        .filter(|path| root.has(path))
        .flat_map(|path| [path, "\n"])
        .collect();
    files::write(&tree.join("DEBIAN/conffiles"), kept, 0o644)?;

    for name in ["postinst", "postrm", "prerm"] {
        files::copy(
            &root.path(&format!("{info}.{name}")),
            &tree.join("DEBIAN").join(name),
        )?;
    }
    let record = record(local_node) + "\n";
    let is_control = |line: &&str| {
        !["Status:", "Config-Version:", "Conffiles:", " /"]
            .iter()
            .any(|prefix| line.starts_with(prefix))
    };
    files::write(
        &tree.join("DEBIAN/control"),
        record
            .split_inclusive('\n')
            .filter(is_control)
            .collect::<String>(),
        0o644,
    )?;

    let package = tree.with_extension("deb");
    local_node
        .system
        .runner
        .run(&packages::build(&tree, &package))?;
    files::copy(&package, &root.path(PREVIOUS))?;
    files::remove(&package)?;
    files::remove_folder(&tree)
}
