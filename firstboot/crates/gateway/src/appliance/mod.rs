//! Activates a version of `router.toml` inside the gateway VM.
//!
//! A version is rendered into whichever of two directories is not in use. Each program checks its
//! file, and then all are switched over and tested. Only then does the link `current` move to the new
//! directory. So after any failure or crash `current` names one complete version, and [`service`]
//! brings the running programs back to it.

mod daemons;
mod network;
pub mod service;

use std::fmt;
use std::io::Read;
use std::time::Duration;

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
use cias_host::wait::Wait;

/// An empty file that marks the gateway's image. Without it, the network is never touched.
pub const MARK: &str = "/etc/cias-router/appliance";

const FOLDER: &str = "/etc/cias-router";
const CURRENT: &str = "/etc/cias-router/current";

/// Exists while the running programs use the configuration in `current`.
const WHOLE: &str = "/run/cias-router/whole";

/// The appliance runs Debian 12, so this is not in the table of a node's programs.
const NFT: &str = "nft";

/// How long the programs may take to answer after a switch, even on an emulated CPU.
const SELF_TEST: Duration = Duration::from_secs(30);

/// How long the Master may be unreachable after a switch.
const MASTER_TEST: Duration = Duration::from_secs(5);

const TEST_INTERVAL: Duration = Duration::from_millis(100);

/// Activating more machines than this takes long enough to tell the user.
const MANY_MACHINES: usize = 5000;

/// A version failed, and the previous one is still active.
#[derive(Debug)]
pub struct NotInForce(pub String);

impl fmt::Display for NotInForce {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for NotInForce {}

/// Whether this machine is the appliance.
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

/// The active version.
pub(super) fn current(root: &Sysroot) -> Option<Version> {
    root.json(&format!("{CURRENT}/version.json"))
}

/// The id of the active version, which is cheaper to read than its text.
pub(super) fn stamp(root: &Sysroot) -> Stamp {
    root.json(&format!("{CURRENT}/stamp.json"))
        .unwrap_or_default()
}

fn network_of(root: &Sysroot, directory: &str) -> Result<Network> {
    root.json(&format!("{directory}/{NETWORK}"))
        .with_context(|| format!("reading {directory}/{NETWORK}"))
}

/// The Master that has adopted this appliance.
pub(super) fn master(root: &Sysroot) -> Option<Master> {
    Some(Master {
        address: network_of(root, CURRENT).ok()?.master,
        key: Shelf::own(root).key()?,
    })
}

/// Reads a key and a version, as [`super::store::handover`] writes them, and follows that Master from
/// now on. A newer version from the same Master is kept. Returns the active version's number.
pub fn adopt(system: &System, input: impl Read) -> Result<u64> {
    needs_appliance(&system.root)?;
    // The parser's message could quote the key.
    let Handover { key, version } = serde_json::from_reader(std::io::BufReader::new(input))
        .map_err(|_| {
            Class::BadInput.error(
                "found something else on standard input, wanted the key and version of a Master",
            )
        })?;

    let _lock = turn(&system.root, "apply")?;
    let shelf = Shelf::own(&system.root);
    let active = stamp(&system.root);
    if shelf.key().as_ref() != Some(&key) || active.number < version.number {
        switch(system, &version, None)?;
        shelf.set_key(&key)?;
        finish(&system.root)?;
    } else if !system.root.has(WHOLE) {
        restore(system)?;
    }
    Ok(stamp(&system.root).number)
}

/// Activates `version`, or fails with [`NotInForce`]. A version that cuts the appliance off from
/// `master` fails too, because nobody could roll it back.
pub(super) fn put_in_force(
    system: &System,
    version: &Version,
    master: Option<&Master>,
) -> Result<()> {
    needs_appliance(&system.root)?;
    let _lock = turn(&system.root, "apply")?;
    if version.number <= stamp(&system.root).number {
        return Ok(());
    }

    switch(system, version, master)?;
    finish(&system.root)
}

/// Activates the current version again.
pub(super) fn again(system: &System) -> Result<()> {
    let _lock = turn(&system.root, "apply")?;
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
    let directory = format!("{FOLDER}/{name}");
    let failed = |error: anyhow::Error, outcome: &str| match Class::of(&error) {
        Class::Failed => NotInForce(format!(
            "version {} failed, {outcome}: {error:#}",
            version.number
        ))
        .into(),
        _ => error,
    };

    let network = prepare(system, version, &directory)
        .map_err(|error| failed(error, "and nothing was changed"))?;

    files::remove(&root.path(WHOLE))?;
    let switched = activate(system, &directory, &network)
        .and_then(|()| test_master(system, master))
        .and_then(|()| point_current_at(root, name));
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

fn test_master(system: &System, master: Option<&Master>) -> Result<()> {
    let Some(master) = master else { return Ok(()) };
    let ask = || {
        master
            .ask::<serde_json::Value>(&Ask::Progress)
            .map(|_progress| ())
    };

    // Drop the class "try later": it is the version that has failed, not the moment that is wrong.
    soon(system, MASTER_TEST, ask).map_err(|error| anyhow::anyhow!("{error:#}"))
}

/// Replaces the link `current` atomically.
fn point_current_at(root: &Sysroot, target: &str) -> Result<()> {
    let link = root.path(CURRENT).with_extension("new");
    files::remove(&link)?;
    files::symlink(&link, target)?;
    files::rename(&link, &root.path(CURRENT))
}

/// Renders `version` into `directory`, and has each program check its file.
fn prepare(system: &System, version: &Version, directory: &str) -> Result<Network> {
    let router = load::load(NAME, &version.text)?.router;
    if router.site.is_zentyal {
        return Err(Class::BadInput.error(format!(
            "{NAME}: site.mode: found zentyal3, wanted appliance here"
        )));
    }

    if router.machines.len() > MANY_MACHINES {
        log::info!(
            "rendering and loading the rules of {} machines",
            router.machines.len()
        );
    }

    let mut rendered = Rendered::of(&router)?;
    // A large site takes much memory, so free each stage as soon as the next one has it.
    drop(router);
    rendered
        .0
        .insert("version.json", serde_json::to_string(version)?);
    rendered
        .0
        .insert("stamp.json", serde_json::to_string(&version.stamp())?);

    let path = system.root.path(directory);
    files::remove_folder(&path)?;
    rendered.write(&path)?;
    drop(rendered);
    files::sync_folder_of(&path)?;

    let network = network_of(&system.root, directory)?;
    network::check(&[&network.lan, &network.wan])?;
    system
        .runner
        .run(&nft().args(["-c", "-f", &format!("{directory}/{NFTABLES}")]))?;
    daemons::check(system, directory, &network)?;
    Ok(network)
}

fn nft() -> Command {
    Command::new(NFT).limit(Duration::from_mins(10))
}

/// Configures the firewall, the NICs and the daemons from `directory`, and tests them.
fn activate(system: &System, directory: &str, network: &Network) -> Result<()> {
    // Load the firewall first, so that no address is ever unprotected.
    system
        .runner
        .run(&nft().args(["-f", &format!("{directory}/{NFTABLES}")]))?;
    network::route(system, network)?;
    daemons::reload(system, directory)?;

    let own_address = network.lan.addresses[0];
    soon(system, SELF_TEST, || {
        let found = probe::dns(own_address, &network.name)?;
        anyhow::ensure!(
            found == own_address,
            "the DNS gives {found} for {}",
            network.name
        );
        probe::proxy(own_address, network.http_port)
    })
}

/// Repeats `test` until it passes. After `timeout`, returns its last error.
fn soon(system: &System, timeout: Duration, test: impl Fn() -> Result<()>) -> Result<()> {
    let mut result = Ok(());
    Wait::new(system.runner, timeout)
        .every(TEST_INTERVAL)
        .until(|| {
            result = test();
            Ok(result.is_ok())
        })?;
    result.context("testing itself")
}

/// Brings the running programs back to the current version.
fn restore(system: &System) -> Result<()> {
    files::remove(&system.root.path(WHOLE))?;
    activate(system, CURRENT, &network_of(&system.root, CURRENT)?)?;
    finish(&system.root)
}

/// Stores the current version, which is now running, and marks the programs as in sync with it.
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
