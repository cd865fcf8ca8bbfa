//! Puts a version in force, inside VM 100.
//!
//! A version is rendered into the one of two folders that is not in use. Each program checks its file; then
//! all are switched, and tested. Only then the link `current` moves to the new folder. Whatever fails or kills
//! this, `current` names one whole version, and [`service`] brings the running programs back to it.

mod daemons;
mod network;
pub mod service;

use std::fmt;
use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::render::{NETWORK, NFTABLES, Network, Rendered};
use super::shelf::{Shelf, Stamp, Version};
use super::store::{Handover, NAME};
use super::wire::{Ask, Master};
use super::{RUN, copy, load, probe, turn};
use cias_host::files;
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

/// The empty file by which the image says that this is the gateway. Without it no network is ever changed.
pub const MARK: &str = "/etc/cias-router/appliance";

const FOLDER: &str = "/etc/cias-router";
const CURRENT: &str = "/etc/cias-router/current";

/// It exists while the running programs are those of `current`.
const WHOLE: &str = "/run/cias-router/whole";

/// The appliance is a Debian 12, so its programs are not in the runner's table of what nodes have.
const NFT: &str = "nft";

/// How long the programs may take to answer after a switch, also on an emulated processor.
const SELF_TEST: Duration = Duration::from_secs(30);

/// How long the Master may then be silent.
const MASTER_TEST: Duration = Duration::from_secs(5);

/// A version failed, and the one before it is in force.
#[derive(Debug)]
pub struct NotInForce(pub String);

impl fmt::Display for NotInForce {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for NotInForce {}

/// Is this machine the appliance?
pub fn is_here(root: &Sysroot) -> bool {
    root.is_machine() && root.has(MARK)
}

fn needs_appliance(root: &Sysroot) -> Result<()> {
    if is_here(root) {
        return Ok(());
    }
    Err(Class::Refused.error(format!(
        "found no {MARK}, wanted the gateway's own machine: this would replace the addresses and the firewall"
    )))
}

/// The version that is in force.
pub(super) fn current(root: &Sysroot) -> Option<Version> {
    root.json(&format!("{CURRENT}/version.json"))
}

/// As [`current`], without reading the text.
pub(super) fn stamp(root: &Sysroot) -> Stamp {
    root.json(&format!("{CURRENT}/stamp.json"))
        .unwrap_or_default()
}

fn network_of(root: &Sysroot, folder: &str) -> Result<Network> {
    root.json(&format!("{folder}/{NETWORK}"))
        .with_context(|| format!("reading {folder}/{NETWORK}"))
}

/// The Master that has adopted this appliance.
pub(super) fn master(root: &Sysroot) -> Option<Master> {
    Some(Master {
        address: network_of(root, CURRENT).ok()?.master,
        key: Shelf::own(root).key()?,
    })
}

/// Takes the key and a version from `input`, which [`super::store::handover`] has written, and follows that
/// Master from now on. A newer version of the same Master stays. Returns the number that is in force.
pub fn adopt(system: &System, input: impl Read) -> Result<u64> {
    needs_appliance(&system.root)?;
    // The parser's message could quote the key.
    let Handover { key, version } = serde_json::from_reader(std::io::BufReader::new(input))
        .map_err(|_| {
            Class::BadInput.error(
                "found something else on standard input, wanted the key and version of a Master",
            )
        })?;
    let _turn = turn(&system.root, "apply")?;
    let shelf = Shelf::own(&system.root);
    let has = stamp(&system.root);
    if shelf.key().as_ref() != Some(&key) || has.number < version.number {
        switch(system, &version, None)?;
        shelf.set_key(&key)?;
        finish(&system.root)?;
    } else if !system.root.has(WHOLE) {
        restore(system)?;
    }
    Ok(stamp(&system.root).number)
}

/// Puts `version` in force, or fails with [`NotInForce`]. A version after which `master` cannot be reached
/// fails, since nobody could take it back.
pub(super) fn put_in_force(
    system: &System,
    version: &Version,
    master: Option<&Master>,
) -> Result<()> {
    needs_appliance(&system.root)?;
    let _turn = turn(&system.root, "apply")?;
    if version.number <= stamp(&system.root).number {
        return Ok(());
    }
    switch(system, version, master)?;
    finish(&system.root)
}

/// Puts the current version in force once more.
pub(super) fn again(system: &System) -> Result<()> {
    let _turn = turn(&system.root, "apply")?;
    daemons::check(system, CURRENT, &network_of(&system.root, CURRENT)?)?;
    restore(system)
}

fn switch(system: &System, version: &Version, master: Option<&Master>) -> Result<()> {
    let root = &system.root;
    let name = if root.link_name(CURRENT).as_deref() == Some("a") {
        "rendered/b"
    } else {
        "rendered/a"
    };
    let folder = format!("{FOLDER}/{name}");
    let failed = |error: anyhow::Error, left: &str| match Class::of(&error) {
        Class::Failed => NotInForce(format!(
            "version {} failed, {left}: {error:#}",
            version.number
        ))
        .into(),
        _ => error,
    };
    let network = prepare(system, version, &folder)
        .map_err(|error| failed(error, "and nothing was changed"))?;
    files::remove(&root.path(WHOLE))?;
    let switched = activate(system, &folder, &network).and_then(|()| {
        let answers = |master: &Master| master.ask::<serde_json::Value>(&Ask::Progress).map(drop);
        let heard = soon(system, MASTER_TEST, || master.map_or(Ok(()), answers));
        // It is the version that has failed, and not the moment that is wrong.
        heard.map_err(|error| anyhow::anyhow!("{error:#}"))?;
        let link = root.path(CURRENT).with_extension("new");
        files::remove(&link)?;
        files::symlink(&link, name)?;
        files::rename(&link, &root.path(CURRENT))
    });
    let Err(error) = switched else { return Ok(()) };
    if !root.has(CURRENT) {
        daemons::stop(system)?;
        return Err(failed(error, "and none is in force"));
    }
    restore(system).with_context(|| {
        format!(
            "going back after version {} failed ({error:#})",
            version.number
        )
    })?;
    Err(failed(
        error,
        &format!("and version {} is in force again", stamp(root).number),
    ))
}

/// Renders `version` into `folder`, and has each program check its file.
fn prepare(system: &System, version: &Version, folder: &str) -> Result<Network> {
    let router = load::load(NAME, &version.text)?.router;
    if router.site.is_zentyal {
        return Err(Class::BadInput.error(format!(
            "{NAME}: site.mode: found zentyal3, wanted appliance here"
        )));
    }
    if router.machines.len() > 5000 {
        system.log.say(&format!(
            "rendering and loading the rules of {} machines",
            router.machines.len()
        ));
    }
    let mut rendered = Rendered::of(&router)?;
    drop(router);
    rendered
        .0
        .insert("version.json", serde_json::to_string(version)?);
    rendered
        .0
        .insert("stamp.json", serde_json::to_string(&version.stamp())?);
    let path = system.root.path(folder);
    files::remove_folder(&path)?;
    rendered.write(&path)?;
    drop(rendered);
    files::sync_folder_of(&path)?;
    let network = network_of(&system.root, folder)?;
    network::check(&[&network.lan, &network.wan])?;
    system
        .runner
        .run(&nft().args(["-c", "-f", &format!("{folder}/{NFTABLES}")]))?;
    daemons::check(system, folder, &network).map(|()| network)
}

fn nft() -> Command {
    Command::new(NFT).limit(Duration::from_mins(10))
}

/// Brings firewall, cards and daemons to what is in `folder`, and tests them.
fn activate(system: &System, folder: &str, network: &Network) -> Result<()> {
    // The firewall comes first, so that no address is ever open.
    system
        .runner
        .run(&nft().args(["-f", &format!("{folder}/{NFTABLES}")]))?;
    network::route(system, network)?;
    daemons::reload(system, folder)?;
    let own = network.lan.addresses[0];
    soon(system, SELF_TEST, || {
        let found = probe::dns(own, &network.name)?;
        anyhow::ensure!(found == own, "the DNS gives {found} for {}", network.name);
        probe::proxy(own, network.http_port)
    })
}

/// Repeats `test` until it passes, or `limit` is over.
fn soon(system: &System, limit: Duration, test: impl Fn() -> Result<()>) -> Result<()> {
    let end = Instant::now() + limit;
    loop {
        match test() {
            Err(_) if Instant::now() < end => system.runner.sleep(Duration::from_millis(100))?,
            result => return result.context("testing itself"),
        }
    }
}

/// Brings the running programs to the current version.
fn restore(system: &System) -> Result<()> {
    files::remove(&system.root.path(WHOLE))?;
    activate(system, CURRENT, &network_of(&system.root, CURRENT)?)?;
    finish(&system.root)
}

/// Records the current version, which is running now.
fn finish(root: &Sysroot) -> Result<()> {
    let version = current(root).with_context(|| format!("reading {CURRENT}/version.json"))?;
    let shelf = Shelf::own(root);
    if shelf.get(version.number).ok().as_ref() != Some(&version) {
        shelf.put(&version)?;
    }
    copy::refresh(root)?;
    files::make_folder(&root.path(RUN), 0o755)?;
    files::write(&root.path(WHOLE), "", 0o644)
}
