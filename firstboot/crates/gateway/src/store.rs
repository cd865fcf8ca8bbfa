//! The versions of `router.toml` in a cluster. They lie in `/etc/pve`, where only the Master adds to them, and
//! on each node's own disk, from where they come back if `/etc/pve` is lost.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::edit::{self, Member};
use super::shelf::Shelf;
pub use super::shelf::Version;
use super::{RUN, copy, load, turn, wire};
use cias_host::files;
use cias_host::outcome::Class;
use cias_host::system::Sysroot;

/// What messages call a text that is in no file.
pub(super) const NAME: &str = "router.toml";

/// What VM 100 says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The version that is in force.
    pub version: u64,
    /// A version that does not run, and why: a newer one, or the one that should be in force.
    pub failed: Option<(u64, String)>,
}

/// What VM 100 needs to follow a Master.
#[derive(Serialize, Deserialize)]
pub(super) struct Handover {
    pub key: String,
    pub version: Version,
}

/// The error of a machine that has no version.
pub(super) fn none() -> anyhow::Error {
    Class::BadInput.error(
        "found no version of router.toml on this machine, wanted a node of a site whose gateway is set up, or \
         the gateway itself: elsewhere name a file",
    )
}

/// The error of a command that wants a version which is not kept.
pub(super) fn unknown(found: &str) -> anyhow::Error {
    Class::BadInput.error(format!(
        "found {found}, wanted one that `cias gateway versions` lists"
    ))
}

/// The newest version that this machine knows.
pub fn newest(root: &Sysroot) -> Result<Option<Version>> {
    Shelf::best(root).newest()
}

/// All versions that this machine knows, the oldest first.
pub fn versions(root: &Sysroot) -> Result<Vec<Version>> {
    let shelf = Shelf::best(root);
    shelf
        .numbers()
        .into_iter()
        .map(|number| shelf.get(number))
        .collect()
}

/// Makes the key, and `text` version 1, unless the site has a version. Returns the newest.
pub fn found(root: &Sysroot, text: &str) -> Result<Version> {
    let _turn = turn(root, "store")?;
    let shared = Shelf::shared(root)?;
    mirror(root)?;
    if let Some(newest) = shared.newest()? {
        return Ok(newest);
    }
    load::load(NAME, text)?;
    if shared.key().is_none() {
        shared.set_key(&wire::new_key()?)?;
    }
    let first = Version::new(1, "made from site.toml", text);
    shared.put(&first)?;
    mirror(root).map(|()| first)
}

/// Replaces the key, if the site has one. The gateway VM cannot ask the Master until it has had a new [`handover`].
pub fn replace_key(root: &Sysroot) -> Result<()> {
    let _turn = turn(root, "store")?;
    let shared = Shelf::shared(root)?;
    // A node drops its own copy of the versions when the key changes, so the cluster must have them all by then.
    mirror(root)?;
    if shared.key().is_none() {
        return Ok(());
    }
    shared.set_key(&wire::new_key()?)?;
    mirror(root)
}

/// Gives each of these nodes and NAS a row, and removes the rows that were made for others. Returns whether
/// that made a version. Only the Master calls it.
pub fn enlist(root: &Sysroot, nodes: &[Member], nas: &[Member]) -> Result<bool> {
    let Some(newest) = newest(root)? else {
        return Ok(false);
    };
    let text = edit::enlist(&newest.text, nodes, nas)?;
    if text == newest.text {
        return Ok(false);
    }
    load::load(NAME, &text)?;
    add(
        root,
        newest.number,
        &Version::new(newest.number + 1, "nodes and NAS of the site", &text),
    )
    .map(|()| true)
}

/// Stores a version that was made from the one with the number `base`, if that still is the newest.
pub(super) fn add(root: &Sysroot, base: u64, version: &Version) -> Result<()> {
    let _turn = turn(root, "store")?;
    let shared = Shelf::shared(root)?;
    mirror(root)?;
    if shared.last() != base || version.number <= base {
        let last = shared.last();
        return Err(Class::TryLater.error(format!(
            "version {last} was made meanwhile: run the command again"
        )));
    }
    shared.put(version)?;
    // `/etc/pve` has it on no disk yet (docs/facts.md 15); the own copy does.
    mirror(root)
}

/// The key and the newest version, as `cias gateway adopt` reads them. They are a secret.
pub fn handover(root: &Sysroot) -> Result<Vec<u8>> {
    let shelf = Shelf::best(root);
    let (key, version) = shelf.key().zip(shelf.newest()?).ok_or_else(none)?;
    Ok(serde_json::to_vec(&Handover { key, version })?)
}

/// What VM 100 last said to this node as the Master.
pub fn report(root: &Sysroot) -> Option<Report> {
    root.json(&format!("{RUN}/report.json"))
}

/// Keeps what [`report`] returns.
pub(super) fn keep_report(root: &Sysroot, report: &Report) -> Result<()> {
    let _turn = turn(root, "report")?;
    files::write_if_changed(
        &root.path(&format!("{RUN}/report.json")),
        serde_json::to_vec(report)?,
        0o644,
    )
    .map(drop)
}

/// Brings this node's own copy up to date.
pub(super) fn follow(root: &Sysroot) -> Result<()> {
    let _turn = turn(root, "store")?;
    mirror(root)
}

/// Copies what is newer from the cluster to this node, or back.
fn mirror(root: &Sysroot) -> Result<()> {
    let (own, Ok(shared)) = (Shelf::own(root), Shelf::shared(root)) else {
        return Ok(());
    };
    match (shared.key(), own.key()) {
        (Some(key), _) => own.set_key(&key)?,
        (None, Some(key)) => shared.set_key(&key)?,
        (None, None) => return Ok(()),
    }
    let (from, to) = if own.last() > shared.last() {
        (own, shared)
    } else {
        (shared, own)
    };
    if from.newest()? != to.newest().ok().flatten() {
        // The newest first: whoever reads meanwhile must not take an older one for it.
        for number in from.numbers().into_iter().rev() {
            let version = from.get(number)?;
            if to.get(number).ok().as_ref() != Some(&version) {
                to.put(&version)?;
            }
        }
    }
    copy::refresh(root)
}
