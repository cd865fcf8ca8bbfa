//! `cias agent`: the node's main daemon. It finds the other servers, takes part in the election of
//! the founder or gets its identity (an address and a host name) from the Master, and runs
//! `cias run`.
//!
//! [`crate::election`] decides; this module has the network, the clock and the files. A decision is
//! on disk ([`crate::state::agent`]) before it is acted on, so a kill at any moment loses nothing.
//!
//! Under init, standard error is the console. So failures that the agent retries by itself go only
//! to its log file, by [`logging::record_error`].

mod backoff;
mod cman_restart;
mod cman_watcher;
mod follow;
mod job;
mod ledger_worker;
mod lookout;
mod notifier;
mod old_media;
mod origin;
mod repeated_error;
mod reporter;
mod rounds;
mod supervisor;
mod vrrp;
mod work;

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_machine::eligibility;
use nix::fcntl::Flock;

use self::reporter::Reporter;
use crate::cluster::enrol;
use crate::converge::identity::server;
use crate::election::frame::Codec;
use crate::election::nonces;
use crate::election::rank::Progress;
use crate::election::state::Me;
use crate::facts::{Facts, minimum};
use crate::host::files;
use crate::host::interrupt::Interrupt;
use crate::host::logging;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::text::message;
use crate::site::installed;
use crate::state::journal::{self, Role};
use crate::state::pause::LEFT;
use crate::state::role::is_voting;
use crate::state::{agent, runtime};

const LOG: &str = "/var/log/cias/agent.log";
/// The running agent holds the lock on this file.
const LOCK: &str = "/run/cias/agent.lock";

/// How long the agent waits after an error before it ends and init starts it again.
const PAUSE: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// Divides all waits; 1 except in tests.
    pub time_scale: u32,
}

/// Runs the agent until it is told to stop.
pub fn run(request: &Request) -> Result<()> {
    let root = &request.root;
    if root.is_machine() && request.time_scale != 1 {
        return Err(Class::Refused.error(
            "--hurry is for tests, which name another directory with --root: on a machine, shorter waits could make two founders",
        ));
    }

    root.needs_root("cias agent")?;
    let _lock = lock(root)?;
    let _log = cias_platform::command::open_log(&root.path(LOG))?;
    let interrupt = Interrupt::install()?;
    if root.has(LEFT) {
        pause(&interrupt);
        return Ok(());
    }

    rounds::start(root);
    cman_watcher::start(root);
    let _vip_monitor = lookout::start(root, request.time_scale);
    let Err(error) = prepare(request).and_then(|mut agent| agent.work(&interrupt)) else {
        return Ok(());
    };

    logging::record_error(&format!("{error:#}"));
    let is_started_by_init = nix::unistd::getppid().as_raw() == 1;
    if !is_started_by_init {
        return Err(error);
    }
    // Without a site file nobody has asked this server for anything yet, so its console is left
    // alone.
    if root.has(installed::FILE) {
        eprintln!("error: {}", message(&format!("{error:#}")));
    }
    pause(&interrupt);
    Ok(())
}

/// Waits before the agent ends. init disables a daemon that ends at once for minutes ("respawning
/// too fast").
fn pause(interrupt: &Interrupt) {
    let (stop_sender, stop_receiver) = std::sync::mpsc::channel();
    interrupt.stop().when_asked(move || {
        // The receiver is gone only if the wait is over already.
        let _ = stop_sender.send(());
    });
    // After a stop request as after the timeout, the agent ends.
    let _ = stop_receiver.recv_timeout(PAUSE);
}

fn prepare(request: &Request) -> Result<work::Agent<'_>> {
    let root = &request.root;
    let reporter = Reporter::new(root);
    let runner = cias_platform::programs::runner();
    let origin = origin::Origin::look(root);
    let site = installed::load(root)?;
    let facts = Facts::gather(root, &runner);
    let shortcomings = minimum::look_or_say(root, &facts.hardware, |message| reporter.say(message));
    facts.need_port()?;

    let who = facts.who();
    let state = journal::read(root)?.unwrap_or_default();
    server::require_same(&System::new(root.clone(), &runner), &facts, &state)?;

    let id = state.id(&who.macs).context("found no NIC to use")?;
    let standing = eligibility::standing(&site, &who, &shortcomings)?;
    let mut saved = agent::open(root, &who, |message| reporter.say(message))?;
    let role = state.place.as_ref().and(state.role);
    if state.is_founders() {
        // A founder may have formatted disks under this name, even if the agent's own file is lost.
        saved.progress = saved.progress.max(Progress::Settled);
    }

    let me = Me {
        id,
        may_found: standing.may_found,
        priority: standing.priority,
        progress: saved.progress,
        who,
        release: facts.hardware.pve_version.unwrap_or_default(),
    };
    old_media::start(root, &me, &site.secrets.key);

    // Once the nodes vote, the founder can be removed like any other node.
    let can_be_removed = role == Some(Role::Node) || is_voting(root);
    let settled_address = match &state.place {
        Some(identity) if can_be_removed => Some(identity.address),
        _ => None,
    };

    let worker = ledger_worker::LedgerWorker {
        root: root.clone(),
        site: site.clone(),
        me: id,
        serial: me.who.serial.clone(),
        release: me.release.clone(),
        trouble: std::sync::Mutex::default(),
        word: std::sync::Mutex::default(),
        regained: crate::cluster::lone::Regained::default(),
        keep: enrol::service::keep,
    };
    let notifier = notifier::Notifier {
        root: root.clone(),
        site: site.clone(),
        time_scale: request.time_scale,
    };
    let supervisor = supervisor::Supervisor {
        root: root.clone(),
        site: site.clone(),
        time_scale: request.time_scale,
    };

    let parts = work::Parts {
        origin,
        codec: Codec::new(&site.secrets.key)?,
        draw: nonces()?,
        is_pinned: site.is_founder(&me.who),
        obstacles: standing.obstacles,
        held: saved
            .offer
            .as_ref()
            .map(|offer| offer.address)
            .or(settled_address),
        master: follow::Master {
            address: site.network.vip,
            follow: follow::Follow::default(),
            ear: vrrp::Ear::start(&site)?,
            resuming: None,
        },
        worker,
        notifier,
        supervisor,
    };
    work::Agent::new(root, request.time_scale, reporter, me, saved, parts)
}

/// Only one agent may run: two would send under the same machine ID.
fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    files::lock(&root.path(LOCK), || {
        format!(
            "the agent of this node runs already (it holds {LOCK}): `cias status` shows what it says"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::testing::assert_fails;

    #[test]
    fn a_machine_is_not_hurried() {
        assert_fails(
            run(&Request {
                root: Sysroot::default(),
                time_scale: 10,
            }),
            Class::Refused,
            "",
        );
    }
}
