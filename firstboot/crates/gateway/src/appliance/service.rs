//! `cias gateway run`, the appliance's only service. It keeps the last good version running, and
//! polls the Master for a newer one.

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

const ROUND: Duration = Duration::from_secs(1);

/// A failed version is retried after this long, because the cause may have passed.
const RETRY: Duration = Duration::from_mins(1);

/// How often to retry the current version while its programs do not come up.
const MEND: Duration = Duration::from_secs(5);

/// Why a version does not run.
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

/// Runs forever. Until there is a version, `lan0` has the address `lan` and admits only `master`.
pub fn run(system: &System, lan: Interface, master: Ipv4Addr) -> Result<()> {
    needs_appliance(&system.root)?;
    files::make_folder(&system.root.path(RUN), 0o755)?;
    let _only = files::lock(&system.root.path(&format!("{RUN}/run.lock")), || {
        "it runs already".into()
    })?;

    let mut failed_update = None;
    let mut failed_current: Option<Failure> = None;
    let mut last_poll_error = String::new();
    loop {
        let is_repair_due = failed_current
            .as_ref()
            .is_none_or(|failure| failure.at.elapsed() > MEND || system.root.has(WHOLE));
        if is_repair_due {
            let previous_reason = failed_current.take().map(|failure| failure.why);
            if let Err(error) = keep_up(system, lan, master) {
                let failure = Failure::of(stamp(&system.root).number, &error);
                if previous_reason.as_ref() != Some(&failure.why) {
                    log::error!("gateway: {}", failure.why);
                }
                failed_current = Some(failure);
            }
        }

        let has_received = match follow(system, &mut failed_update, failed_current.as_ref()) {
            Ok(has_received) => {
                last_poll_error.clear();
                has_received
            }
            Err(error) => {
                let message = format!("{error:#}");
                if message != last_poll_error {
                    log::warn!("gateway: {message}");
                }
                last_poll_error = message;
                false
            }
        };

        // After a new version, poll again at once: somebody is waiting for the result.
        if !has_received {
            system.runner.sleep(ROUND)?;
        }
    }
}

/// Restores the current version after a boot, an interrupted switch, or the death of a daemon.
fn keep_up(system: &System, lan: Interface, master: Ipv4Addr) -> Result<()> {
    let root = &system.root;
    let is_in_sync = || root.has(WHOLE) && !(root.has(CURRENT) && daemons::is_missing(root));
    if is_in_sync() {
        return Ok(());
    }

    let _lock = turn(root, "apply")?;
    if is_in_sync() {
        return Ok(());
    }

    if root.has(CURRENT) {
        restore(system)?;
        log::info!("gateway: version {} is in force", stamp(root).number);
        return Ok(());
    }

    let nic = Card::with("lan0", lan);
    system.runner.run(
        &nft()
            .args(["-f", "-"])
            .stdin(render::closed(&nic.device, master)?),
    )?;
    daemons::stop(system)?;
    network::check(&[&nic])?;
    network::raise(system, &[&nic], "")?;
    log::info!(
        "gateway: waiting at {} for the first router.toml",
        lan.address
    );
    files::write(&root.path(WHOLE), "", 0o644)
}

/// Polls the Master and activates the version that it sends, if any. Returns whether it sent one. The
/// poll reports a newer version that has `failed`, or else that the current one is `broken`.
fn follow(system: &System, failed: &mut Option<Failure>, broken: Option<&Failure>) -> Result<bool> {
    let Some(master) = master(&system.root) else {
        return Ok(false);
    };

    let has = stamp(&system.root);
    let active_number = has.number;
    if failed
        .as_ref()
        .is_some_and(|failure| failure.at.elapsed() > RETRY || failure.number <= active_number)
    {
        *failed = None;
    }

    let report = failed
        .as_ref()
        .or(broken)
        .map(|failure| (failure.number, failure.why.clone()));
    let received = master.ask::<Option<Version>>(&Ask::Poll {
        has,
        failed: report,
    })?;

    let Some(version) = received.filter(|version| version.number > active_number) else {
        return Ok(false);
    };

    match put_in_force(system, &version, Some(&master)) {
        Ok(()) => log::info!("gateway: version {} is in force", version.number),
        Err(error) => {
            log::error!("gateway: {error:#}");
            *failed = Some(Failure::of(version.number, &error));
        }
    }
    Ok(true)
}
