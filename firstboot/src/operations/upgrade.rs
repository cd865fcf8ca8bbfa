//! `cias upgrade`: installs another version of this program on all nodes, one by one.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::member::{Manner, Member, Outcome};
use super::order::Order;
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

/// Installs the package at `path`; without one, what each node had before.
pub fn run(member: &Member, path: Option<&Path>, manner: Manner) -> Result<Outcome> {
    let (new, package) = path.map(|path| read(member, path)).transpose()?.unzip();
    let (_lock, members, mut plan) = (member.lock()?, member.members()?, Outcome::default());
    for peer in &members {
        let old: String = member.order(peer, Order::Version)?;
        plan.steps.push(format!(
            "{} goes from {old} to {}",
            peer.name,
            new.as_deref().unwrap_or("what it had before")
        ));
    }
    if !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }
    let mut done = Outcome::default();
    for peer in &members {
        member.say(&format!("{} installs", peer.name));
        let installed = member.order::<String>(peer, Order::Upgrade(package.clone()));
        let version = installed.with_context(|| {
            format!("stopped after {} nodes, which `cias upgrade --back` takes back", done.steps.len())
        })?;
        done.steps.push(format!("{} has {version}", peer.name));
    }
    Ok(done)
}

/// The version of a package, and its bytes in base64.
fn read(member: &Member, path: &Path) -> Result<(String, String)> {
    let path = std::path::absolute(path)?;
    let bad = |found: String| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted the package {PACKAGE}, as it lies in /proxmox/packages of a built ISO",
            path.display()
        ))
    };
    if !path.metadata().is_ok_and(|file| file.is_file() && file.len() <= LARGEST) {
        return Err(bad(format!("no file of up to {} MiB", LARGEST >> 20)));
    }
    let field = |name| {
        member
            .system
            .runner
            .run(&Command::new("dpkg-deb").args(["-f", &path.display().to_string(), name]))
            .map(|output| output.stdout.trim().to_owned())
    };
    match field("Package") {
        Ok(name) if name == PACKAGE => Ok((field("Version")?, STANDARD.encode(std::fs::read(&path)?))),
        Ok(name) => Err(bad(format!("the package {name:?}"))),
        Err(_) => Err(bad("no Debian package".to_owned())),
    }
}

/// Our paragraph in dpkg's list.
fn record(member: &Member) -> String {
    let all = member.root.attribute("/var/lib/dpkg/status").unwrap_or_default();
    all.split("\n\n")
        .find(|record| record.starts_with(&format!("Package: {PACKAGE}\n")))
        .unwrap_or_default()
        .to_owned()
}

/// The version that is installed here.
pub(super) fn version(member: &Member) -> String {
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
        [NEXT, CURRENT, PREVIOUS].iter().try_for_each(|file| files::remove(&root.path(file)))
    };
    match package.map(|package| STANDARD.decode(package)).transpose()? {
        None if root.has(PREVIOUS) => back()?,
        None => {}
        Some(bytes) => {
            // After a try that was cut short, and for the same package again, the way back is there already.
            if !root.has(NEXT) && !files::is(&root.path(CURRENT), &bytes, 0o600) {
                repack(member).context("packing the installed version for the way back")?;
            }
            files::write(&root.path(NEXT), bytes, 0o600)?;
            if let Err(error) = dpkg(member, NEXT) {
                back()
                    .with_context(|| format!("the new version failed ({error:#}), and so did {PREVIOUS}"))?;
                anyhow::bail!("the new version failed, and the old one is back: {error:#}");
            }
            files::rename(&root.path(NEXT), &root.path(CURRENT))?;
        }
    }
    Ok(version(member))
}

/// Installs a package, and waits until the node works with it.
fn dpkg(member: &Member, file: &str) -> Result<()> {
    let runner = member.system.runner;
    let dpkg =
        Command::new("dpkg").args(["--force-confold", "-i", &member.root.path(file).display().to_string()]);
    member.restarting(|| {
        runner.run(&dpkg.limit(Duration::from_mins(10)))?;
        runner.run(&Command::new(PACKAGE).arg("status")).map(|_| true)
    })?;
    if is_voting(member.root) {
        member.view()?;
    }
    member.converge()
}

/// Makes [`PREVIOUS`] from the installed files: the vendor's installer keeps no package.
fn repack(member: &Member) -> Result<()> {
    let (root, info) = (member.root, format!("/var/lib/dpkg/info/{PACKAGE}"));
    let tree = root.path("/var/lib/cias/repack");
    files::remove_folder(&tree)?;
    files::make_folder(&tree.join("DEBIAN"), 0o755)?;
    for path in root.text(&format!("{info}.list"))?.lines().filter(|path| *path != "/.") {
        let (from, to) = (root.path(path), tree.join(path.trim_start_matches('/')));
        match std::fs::read_link(&from) {
            _ if from.is_dir() => files::make_folder(&to, 0o755)?,
            Ok(target) => files::symlink(&to, &target.to_string_lossy())?,
            Err(_) => files::copy(&from, &to)?,
        }
    }
    for name in ["conffiles", "postinst", "postrm", "prerm"] {
        files::copy(&root.path(&format!("{info}.{name}")), &tree.join("DEBIAN").join(name))?;
    }
    let record = record(member) + "\n";
    let is_control = |line: &&str| {
        !["Status:", "Config-Version:", "Conffiles:", " /"].iter().any(|own| line.starts_with(own))
    };
    files::write(
        &tree.join("DEBIAN/control"),
        record.split_inclusive('\n').filter(is_control).collect::<String>(),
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
