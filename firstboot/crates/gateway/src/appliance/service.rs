//! `cias gateway run`, the one service of the appliance: it keeps the last good version running, and asks the
//! Master each second for a newer one.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{
    CURRENT, WHOLE, daemons, master, needs_appliance, network, nft, put_in_force, restore, stamp,
};
use crate::render::{self, Card};
use crate::shelf::Version;
use crate::wire::Ask;
use crate::{RUN, turn};
use cias_host::files;
use cias_host::system::System;
use cias_site::Interface;

/// How often it looks and asks.
const ROUND: Duration = Duration::from_secs(1);

/// When a version that has failed is tried again: the cause may have passed.
const RETRY: Duration = Duration::from_mins(1);

/// When the current version is tried again, if its programs do not come up.
const MEND: Duration = Duration::from_secs(5);

/// A version that does not run.
struct Failure {
    at: Instant,
    number: u64,
    why: String,
}

impl Failure {
    fn of(number: u64, error: &anyhow::Error) -> Self {
        Self {
            at: Instant::now(),
            number,
            why: format!("{error:#}"),
        }
    }
}

/// Runs for ever. Until there is a version, the card `lan0` has the address `lan`, and admits only `master`.
pub fn run(system: &System, lan: Interface, master: Ipv4Addr) -> Result<()> {
    needs_appliance(&system.root)?;
    files::make_folder(&system.root.path(RUN), 0o755)?;
    let _only = files::lock(&system.root.path(&format!("{RUN}/run.lock")), || {
        "it runs already".into()
    })?;
    let mut failed = None;
    let mut broken = None::<Failure>;
    let mut silence = String::new();
    loop {
        if broken
            .as_ref()
            .is_none_or(|broken| broken.at.elapsed() > MEND || system.root.has(WHOLE))
        {
            let before = broken.take().map(|broken| broken.why);
            broken = keep_up(system, lan, master)
                .err()
                .map(|error| Failure::of(stamp(&system.root).number, &error));
            if let Some(Failure { why, .. }) = broken
                .as_ref()
                .filter(|now| Some(&now.why) != before.as_ref())
            {
                system.log.say(&format!("gateway: {why}"));
            }
        }
        let followed = follow(system, &mut failed, broken.as_ref());
        let complaint = followed
            .as_ref()
            .err()
            .map(|error| format!("{error:#}"))
            .unwrap_or_default();
        if !complaint.is_empty() && complaint != silence {
            system.log.say(&format!("gateway: warning: {complaint}"));
        }
        silence = complaint;
        // After a new version somebody is waiting to hear what has come of it.
        if !followed.unwrap_or_default() {
            system.runner.sleep(ROUND)?;
        }
    }
}

/// Brings the programs to the current version: after a boot, a switch that was killed, or a daemon's death.
fn keep_up(system: &System, lan: Interface, master: Ipv4Addr) -> Result<()> {
    let root = &system.root;
    let is_fine = || root.has(WHOLE) && !(root.has(CURRENT) && daemons::is_missing(root));
    if is_fine() {
        return Ok(());
    }
    let _turn = turn(root, "apply")?;
    if is_fine() {
        return Ok(());
    }
    if root.has(CURRENT) {
        restore(system)?;
        system.log.say(&format!(
            "gateway: version {} is in force",
            stamp(root).number
        ));
        return Ok(());
    }
    let card = Card::with("lan0", lan);
    system.runner.run(
        &nft()
            .args(["-f", "-"])
            .stdin(render::closed(&card.device, master)?),
    )?;
    daemons::stop(system)?;
    network::check(&[&card])?;
    network::raise(system, &[&card], "")?;
    system.log.say(&format!(
        "gateway: waiting at {} for the first router.toml",
        lan.address
    ));
    files::write(&root.path(WHOLE), "", 0o644)
}

/// Asks the Master, and tries what it sends. Returns whether it sent something. The Master hears of a newer
/// version that has `failed`, or else that the current one is `broken`.
fn follow(system: &System, failed: &mut Option<Failure>, broken: Option<&Failure>) -> Result<bool> {
    let Some(master) = master(&system.root) else {
        return Ok(false);
    };
    let has = stamp(&system.root);
    let own = has.number;
    failed.take_if(|failed| failed.at.elapsed() > RETRY || failed.number <= own);
    let told = failed
        .as_ref()
        .or(broken)
        .map(|failure| (failure.number, failure.why.clone()));
    let sent = master.ask::<Option<Version>>(&Ask::Poll { has, failed: told })?;
    let Some(version) = sent.filter(|version| version.number > own) else {
        return Ok(false);
    };
    match put_in_force(system, &version, Some(&master)) {
        Ok(()) => system
            .log
            .say(&format!("gateway: version {} is in force", version.number)),
        Err(error) => {
            system.log.say(&format!("gateway: {error:#}"));
            *failed = Some(Failure::of(version.number, &error));
        }
    }
    Ok(true)
}
