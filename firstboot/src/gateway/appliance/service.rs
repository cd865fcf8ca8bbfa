//! `cias gateway run`, the one service of the appliance: it keeps the last good version running, and asks the
//! Master each second for a newer one.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{CURRENT, WHOLE, daemons, master, needs_appliance, network, nft, put_in_force, restore, stamp};
use crate::gateway::render::{self, Card};
use crate::gateway::shelf::Version;
use crate::gateway::wire::Ask;
use crate::gateway::{RUN, turn};
use crate::host::files;
use crate::host::system::System;
use crate::site::Interface;

/// How often it looks and asks.
const ROUND: Duration = Duration::from_secs(1);

/// When a version that has failed is tried again: the cause may have passed.
const RETRY: Duration = Duration::from_mins(1);

/// Runs for ever. Until there is a version, the card `lan0` has the address `lan`, and admits only `master`.
pub fn run(system: &System, lan: Interface, master: Ipv4Addr) -> Result<()> {
    needs_appliance(&system.root)?;
    files::make_folder(&system.root.path(RUN), 0o755)?;
    let _only = files::lock(&system.root.path(&format!("{RUN}/run.lock")), || "it runs already".into())?;
    let (mut failed, mut said) = (None, [String::new(), String::new()]);
    loop {
        let results = [keep_up(system, lan, master).map(|()| false), follow(system, &mut failed)];
        let has_news = matches!(results[1], Ok(true));
        for (result, said) in results.into_iter().zip(&mut said) {
            let complaint = result.err().map(|error| format!("{error:#}")).unwrap_or_default();
            if !complaint.is_empty() && complaint != *said {
                system.log.say(&format!("gateway: warning: {complaint}"));
            }
            *said = complaint;
        }
        // Somebody is waiting to hear what has come of the new version.
        if !has_news {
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
        system.log.say(&format!("gateway: version {} is in force", stamp(root).number));
        return Ok(());
    }
    let card = Card::with("lan0", lan);
    system.runner.run(&nft().args(["-f", "-"]).stdin(render::closed(&card.device, master)?))?;
    daemons::stop(system)?;
    network::check(&[&card])?;
    network::raise(system, &[&card], "")?;
    system.log.say(&format!("gateway: waiting at {} for the first router.toml", lan.address));
    files::write(&root.path(WHOLE), "", 0o644)
}

/// Asks the Master, and tries what it sends. Returns whether it sent something.
fn follow(system: &System, failed: &mut Option<(Instant, u64, String)>) -> Result<bool> {
    let Some(master) = master(&system.root) else { return Ok(false) };
    let has = stamp(&system.root);
    failed.take_if(|(then, number, _)| then.elapsed() > RETRY || *number <= has.number);
    let own = has.number;
    let question = Ask::Poll { has, failed: failed.as_ref().map(|(_, number, why)| (*number, why.clone())) };
    let Some(version) = master.ask::<Option<Version>>(&question)?.filter(|version| version.number > own)
    else {
        return Ok(false);
    };
    match put_in_force(system, &version, Some(&master)) {
        Ok(()) => system.log.say(&format!("gateway: version {} is in force", version.number)),
        Err(error) => {
            system.log.say(&format!("gateway: {error:#}"));
            *failed = Some((Instant::now(), version.number, format!("{error:#}")));
        }
    }
    Ok(true)
}
