//! `cias agent`: the one long-running process of a node. It finds the other machines, takes part in the
//! election or gets a place (an address and a name) from the Master, and runs `cias run`.
//!
//! [`crate::election`] decides; this module has the network, the clock and the files. A decision is on disk
//! ([`crate::state::agent`]) before it is acted on, so a kill at any moment loses nothing.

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
mod reporter;
mod rounds;
mod supervisor;
mod vrrp;
mod work;

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::Flock;

use crate::cluster::enrol;
use crate::converge::identity::server;
use crate::election::frame::Codec;
use crate::election::rank::Progress;
use crate::election::state::Me;
use crate::election::nonces; use cias_machine::eligibility;
use crate::facts::{Facts, minimum};
use crate::host::files;
use crate::host::interrupt::Interrupt;
use crate::host::log::Log;
use crate::host::outcome::Class;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::text::message;
use crate::site::installed;
use crate::state::journal::{self, Role};
use crate::state::pause::LEFT;
use crate::state::role::is_voting;
use crate::state::{agent, runtime};

use reporter::Reporter;

const LOG: &str = "/var/log/cias/agent.log";
/// The running agent holds the lock on this file.
const LOCK: &str = "/run/cias/agent.lock";

/// How long the agent waits after an error before it ends and init starts it again.
const PAUSE: Duration = Duration::from_mins(1);

/// What `cias agent` was asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// Divides all waits; 1 except in tests.
    pub time_scale: u32,
}

/// Runs until it is told to stop.
pub fn run(request: &Request) -> Result<()> {
    let root = &request.root;
    if root.is_machine() && request.time_scale != 1 {
        return Err(Class::Refused.error(
            "--hurry is for tests, which name another folder with --root: on a machine, shorter waits could make two founders",
        ));
    }
    root.needs_root("cias agent")?;
    let _lock = lock(root)?;
    let path = root.path(LOG);
    if let Some(folder) = path.parent() {
        files::make_folder(folder, 0o755)?;
    }
    let log = Arc::new(Log::to_file(&path)?);
    let interrupt = Interrupt::install()?;
    if root.has(LEFT) {
        pause(&interrupt);
        return Ok(());
    }
    rounds::start(root, &log);
    cman_watcher::start(root, &log);
    let _lookout = lookout::start(root, &log, request.time_scale);
    let Err(error) = prepare(request, &log).and_then(|mut agent| agent.work(&interrupt)) else {
        return Ok(());
    };
    log.note(&format!("error: {error:#}"));
    if nix::unistd::getppid().as_raw() != 1 {
        return Err(error);
    }
    // Without a site file nobody has asked this server for anything yet, so its console is left alone.
    if root.has(installed::FILE) {
        eprintln!("error: {}", message(&format!("{error:#}")));
    }
    pause(&interrupt);
    Ok(())
}

/// Waits before the agent ends: init pauses one that ends at once for minutes ("respawning too fast").
fn pause(interrupt: &Interrupt) {
    let (tell, told) = std::sync::mpsc::channel();
    interrupt.stop().when_asked(move || {
        let _ = tell.send(());
    });
    // After a stop request as after the timeout, the agent ends.
    let _ = told.recv_timeout(PAUSE);
}

fn prepare<'a>(request: &'a Request, log: &'a Arc<Log>) -> Result<work::Agent<'a>> {
    let root = &request.root;
    let reporter = Reporter::new(root, log);
    let host = Host::new(|line| log.note(line));
    let origin = origin::Origin::look(root);
    let site = installed::load(root)?;
    let facts = Facts::gather(root, &host);
    let misses = minimum::look_or_say(root, &facts.hardware, |sentence| reporter.say(sentence));
    facts.need_port()?;
    let who = facts.who();
    let state = journal::read(root)?.unwrap_or_default();
    server::require_same(
        &System {
            root: root.clone(),
            runner: &host,
            log,
        },
        &facts,
        &state,
    )?;
    let id = state
        .id(&who.macs)
        .context("found no network port to use")?;
    let standing = eligibility::standing(&site, &who, &misses)?;
    let mut memory = agent::open(root, &who, |sentence| reporter.say(sentence))?;
    let role = state.place.as_ref().and(state.role);
    if state.is_founders() {
        // A founder may have formatted disks under this name, even if the agent's own file is lost.
        memory.progress = memory.progress.max(Progress::Settled);
    }
    let me = Me {
        id,
        may_found: standing.may_found,
        priority: standing.priority,
        progress: memory.progress,
        who,
        release: facts.hardware.pve_version.unwrap_or_default(),
    };
    old_media::start(root, log, &me, &site.secrets.key);
    // Once the nodes vote, the founder can be removed like any other node.
    let settled = state
        .place
        .as_ref()
        .filter(|_| role == Some(Role::Node) || is_voting(root))
        .map(|place| place.address);
    let worker = ledger_worker::LedgerWorker {
        root: root.clone(),
        site: site.clone(),
        me: id,
        serial: me.who.serial.clone(),
        release: me.release.clone(),
        log: log.clone(),
        trouble: std::sync::Mutex::default(),
        word: std::sync::Mutex::default(),
        regained: crate::cluster::lone::Regained::default(),
        keep: enrol::service::keep,
    };
    let notifier = notifier::Notifier {
        root: root.clone(),
        site: site.clone(),
        log: log.clone(),
        time_scale: request.time_scale,
    };
    let supervisor = supervisor::Supervisor {
        root: root.clone(),
        site: site.clone(),
        log: log.clone(),
        time_scale: request.time_scale,
    };
    let parts = work::Parts {
        origin,
        codec: Codec::new(&site.secrets.key)?,
        draw: nonces()?,
        is_pinned: site.is_founder(&me.who),
        obstacles: standing.obstacles,
        held: memory.offer.as_ref().map(|offer| offer.address).or(settled),
        master: follow::Master {
            address: site.network.vip,
            follow: follow::Follow::default(),
            ear: vrrp::Ear::start(&site, log)?,
            resuming: None,
        },
        worker,
        notifier,
        supervisor,
    };
    work::Agent::new(
        root,
        request.time_scale,
        reporter,
        log.clone(),
        me,
        memory,
        parts,
    )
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
