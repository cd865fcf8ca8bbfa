//! `cias upgrade`: installs another version of this program on all nodes, one by one.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::member::{Manner, Member, Outcome};
use super::order::Order;
use crate::cluster::disk;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::state::role::is_voting;

const PACKAGE: &str = "cias-firstboot";

/// The package that is being installed.
const NEXT: &str = "/var/lib/cias/next.deb";

/// The one that the last upgrade has installed.
const CURRENT: &str = "/var/lib/cias/current.deb";

/// The one before that.
const PREVIOUS: &str = "/var/lib/cias/previous.deb";

/// No package of ours is nearly as large.
const LARGEST: u64 = 64 << 20;

/// The checksum of the package of the last upgrade that has begun, on whichever node.
const LAST: &str = "/etc/pve/priv/cias/upgrade";

/// What a node has.
#[derive(Serialize, Deserialize)]
pub(super) struct Versions {
    installed: String,
    /// What it had before the last upgrade, if that has reached it.
    before: Option<String>,
}

/// Installs the package at `path`; without one, takes the last upgrade back.
pub fn run(member: &Member, path: Option<&Path>, manner: Manner) -> Result<Outcome> {
    let (new, package) = path.map(|path| read(member, path)).transpose()?.unzip();
    let _lock = member.lock()?;
    let members = member.members()?;
    let mut plan = Outcome::default();
    let mut due = Vec::new();
    for peer in &members {
        let Versions { installed, before } = member.order(peer, Order::Version)?;
        plan.steps.push(match new.clone().or(before) {
            Some(to) => {
                due.push(peer);
                format!("{} goes from {installed} to {to}", peer.name)
            }
            None => format!(
                "{} keeps {installed}: it has no upgrade to take back",
                peer.name
            ),
        });
    }
    if due.is_empty() || !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }
    if let Some(package) = &package {
        files::write_shared(&member.root.path(LAST), checksum(package))?;
        disk::sync(member.root)?;
    }
    let text = package.map(|package| STANDARD.encode(package));
    let mut done = Outcome::default();
    for peer in due {
        member.say(&format!("{} installs", peer.name));
        let version = member
            .order::<String>(peer, Order::Upgrade(text.clone()))
            .with_context(|| {
                let back = if text.is_some() && !done.steps.is_empty() {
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

/// A field of a package.
fn field(member: &Member, path: &Path, name: &str) -> Result<String> {
    let call = Command::new("dpkg-deb").args(["-f", &path.display().to_string(), name]);
    Ok(member.system.runner.run(&call)?.stdout.trim().to_owned())
}

/// The version of a package, and its bytes.
fn read(member: &Member, path: &Path) -> Result<(String, Vec<u8>)> {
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
    let field = |name| field(member, &path, name);
    match field("Package") {
        Ok(name) if name == PACKAGE => Ok((field("Version")?, std::fs::read(&path)?)),
        Ok(name) => Err(bad(format!("the package {name:?}"))),
        Err(_) => Err(bad("no Debian package".to_owned())),
    }
}

/// Our paragraph in dpkg's list.
fn record(member: &Member) -> String {
    let all = member
        .root
        .attribute("/var/lib/dpkg/status")
        .unwrap_or_default();
    all.split("\n\n")
        .find(|record| record.starts_with(&format!("Package: {PACKAGE}\n")))
        .unwrap_or_default()
        .to_owned()
}

/// This node's versions.
pub(super) fn version(member: &Member) -> Versions {
    let root = member.root;
    let last = member.root.attribute(LAST);
    let is_last = |file: &&str| {
        std::fs::read(root.path(file)).is_ok_and(|package| Some(checksum(&package)) == last)
    };
    // What is left of an earlier upgrade would take a node further back than the others.
    let before = [NEXT, CURRENT]
        .iter()
        .any(is_last)
        .then(|| field(member, &root.path(PREVIOUS), "Version").ok());
    Versions {
        installed: installed(member),
        before: before.flatten(),
    }
}

fn installed(member: &Member) -> String {
    record(member)
        .lines()
        .find_map(|line| line.strip_prefix("Version: "))
        .unwrap_or("an unknown version")
        .to_owned()
}

/// Installs a package here, or else the previous one. This process stays the old program, and puts that back if the
/// node does not work with the new one.
pub(super) fn install(member: &Member, package: Option<&str>) -> Result<String> {
    let root = member.root;
    let back = || {
        dpkg(member, PREVIOUS)?;
        [NEXT, CURRENT, PREVIOUS]
            .iter()
            .try_for_each(|file| files::remove(&root.path(file)))
    };
    match package
        .map(|package| STANDARD.decode(package))
        .transpose()?
    {
        None if root.has(PREVIOUS) => back()?,
        None => {}
        Some(bytes) if has(member, &bytes) => {}
        Some(bytes) => {
            // After a try that was cut short the way back is there already.
            if !root.has(NEXT) {
                repack(member).context("packing the installed version for the way back")?;
            }
            files::write(&root.path(NEXT), bytes, 0o600)?;
            if let Err(error) = dpkg(member, NEXT) {
                back().with_context(|| {
                    format!("the new version failed ({error:#}), and so did {PREVIOUS}")
                })?;
                anyhow::bail!("the new version failed, and the old one is back: {error:#}");
            }
            files::rename(&root.path(NEXT), &root.path(CURRENT))?;
        }
    }
    Ok(installed(member))
}

/// Has an upgrade installed this very package here, and nobody another one since?
fn has(member: &Member, package: &[u8]) -> bool {
    let current = member.root.path(CURRENT);
    !member.root.has(NEXT)
        && files::is(&current, package, 0o600)
        && field(member, &current, "Version").is_ok_and(|version| version == installed(member))
}

/// Installs a package, and waits until the node works with it.
fn dpkg(member: &Member, file: &str) -> Result<()> {
    let runner = member.system.runner;
    let dpkg = Command::new("dpkg").args([
        "--force-confold",
        "-i",
        &member.root.path(file).display().to_string(),
    ]);
    member.restarting(|| {
        runner.run(&dpkg.limit(Duration::from_mins(10)))?;
        runner
            .run(&Command::new(PACKAGE).arg("status"))
            .map(|_| true)
    })?;
    if is_voting(member.root) {
        member.view()?;
    }
    member.converge()
}

/// Makes [`PREVIOUS`] from the installed files: the vendor's installer keeps no package.
fn repack(member: &Member) -> Result<()> {
    let root = member.root;
    let info = format!("/var/lib/dpkg/info/{PACKAGE}");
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
    // A package must have each of its files of configuration, of which a person may have removed one.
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
    let record = record(member) + "\n";
    let is_control = |line: &&str| {
        !["Status:", "Config-Version:", "Conffiles:", " /"]
            .iter()
            .any(|own| line.starts_with(own))
    };
    files::write(
        &tree.join("DEBIAN/control"),
        record
            .split_inclusive('\n')
            .filter(is_control)
            .collect::<String>(),
        0o644,
    )?;
    let made = tree.with_extension("deb");
    member.system.runner.run(
        &Command::new("dpkg-deb")
            .args(["-Zgzip", "-b"])
            .args([&tree, &made].map(|path| path.display().to_string())),
    )?;
    files::copy(&made, &root.path(PREVIOUS))?;
    files::remove(&made)?;
    files::remove_folder(&tree)
}
