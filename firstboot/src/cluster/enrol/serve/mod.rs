//! `cias enrol serve`: the Master's side of one session. The join key's forced command runs it.
//!
//! One node joins at a time: the session holds the join lock from the welcome to the end. The end
//! always comes, since a dead node's connection times out within half a minute. A failed join is
//! rolled back.
//!
//! A session logs only at the debug level, because its stderr goes to the client.

mod admission;
mod join;
mod refuse;
mod session_limit;
mod talk;

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::clock;
use nix::fcntl::Flock;

use super::keys::PublicKey;
use super::protocol::{Ask, FromMaster, FromNode};
use super::store;
use crate::cluster::ledger_store;
use crate::cluster::members::Members;
use crate::election::ledger::Entry;
use crate::facts::Hardware;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::{command, files};
use crate::site::{Site, installed};

use admission::{Knows, Refusal, judge};
use talk::{Heard, Talk};

const LOG: &str = "/var/log/cias/enrol.log";

/// The session that holds the lock on this file lets its node join.
const LOCK: &str = "/run/cias/join.lock";

/// How long a node may take to send its request.
const FIRST_WORD: Duration = Duration::from_secs(30);

/// Limits both the wait for the join lock and the join itself.
const LIMIT: Duration = Duration::from_mins(12);

/// How often a waiting node is told that it still waits.
const STILL_WAITING: Duration = Duration::from_secs(5);

/// How often to try the join lock. In between, the session listens to the node.
const TRY: Duration = Duration::from_millis(200);

/// What `cias enrol serve` was asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// Divides all waits; 1 except in tests.
    pub time_scale: u32,
}

/// Serves one session on standard input and output. Failures are sent to the node and logged.
pub fn serve(request: &Request) -> Result<()> {
    command::logged(&request.root, "cias enrol serve", LOG, |system| {
        let site = installed::load(&system.root)?;
        let session = Session {
            system,
            site: &site,
            time_scale: request.time_scale,
        };
        session.run(&mut Talk::new(std::io::stdin(), std::io::stdout()))
    })
}

/// A session with one node.
struct Session<'a> {
    system: &'a System<'a>,
    site: &'a Site,
    time_scale: u32,
}

impl Session<'_> {
    /// Fails if nobody asked to join. A join that is refused or fails is no error.
    fn run(&self, connection: &mut Talk<impl Write>) -> Result<()> {
        let request = self.receive_request(connection)?;
        if let Err(refusal) = self.admit(&request, connection) {
            self.refuse(&request, &refusal, connection);
        }
        Ok(())
    }

    fn receive_request(&self, connection: &mut Talk<impl Write>) -> Result<Ask> {
        let slot = match session_limit::SILENT.take(&self.system.root) {
            Err(error) if Class::of(&error) == Class::TryLater => {
                connection.refuse(&error.to_string(), false);
                return Err(error);
            }
            other => other?,
        };
        let received = connection.hear(self.wait(FIRST_WORD));
        drop(slot);

        match received {
Heard::Line(FromNode::Ask(request)) => Ok(request),
Heard::End => Err(Class::Usage.error(
"a connection ended without a word: this is where servers ask to join, and there is no shell",
)),
other => {
self.answer_strange(connection, other);
Err(Class::Usage.error("a connection was refused: it did not ask to join"))
}
}
    }

    /// Checks the request, waits for the join lock, and runs the join while holding it.
    fn admit(&self, request: &Ask, connection: &mut Talk<impl Write>) -> Result<(), Refusal> {
        let requested_at = clock::unix_now();
        // Checked before the wait too, so that no node waits only to be refused.
        self.judge(request, requested_at)?;

        let Some(_join_lock) = self.turn(request, connection)? else {
            log::debug!(
                "enrol: {} ended while it waited for its turn",
                entry_name(request)
            );
            return Ok(());
        };

        // The server may have been denied or retired meanwhile.
        let (entry, key) = self.judge(request, requested_at)?;
        self.join(request, &entry, &key, connection);
        Ok(())
    }

    /// Applies the time scale, which shortens all waits in tests.
    fn wait(&self, limit: Duration) -> Duration {
        limit / self.time_scale
    }

    fn judge(&self, request: &Ask, requested_at: u64) -> Result<(Entry, PublicKey), Refusal> {
        let root = &self.system.root;
        let not_ready = |error: anyhow::Error| {
            Refusal::for_now(
                "unready",
                format!("the Master cannot tell who may join: {error:#}"),
            )
        };
        let members = Members::read(root).map_err(not_ready)?;
        let release = Hardware::read(root).pve_version;
        let (ledger, admissions) = match &members {
            Some(_) => (
                ledger_store::read(root).map_err(not_ready)?,
                store::read(root).map_err(not_ready)?,
            ),
            // Without members the node is refused anyway.
            None => Default::default(),
        };

        let context = Knows {
            site: self.site,
            release: release.as_deref(),
            members: members.as_ref(),
            ledger: &ledger,
            admissions: &admissions,
            asked: requested_at,
        };
        judge(request, &context)
    }

    /// Takes the join lock once no other node joins; `None` if the node's session ends meanwhile.
    fn turn(
        &self,
        request: &Ask,
        connection: &mut Talk<impl Write>,
    ) -> Result<Option<Flock<File>>, Refusal> {
        let _slot =
            session_limit::WAITING
                .take(&self.system.root)
                .map_err(|error| match Class::of(&error) {
                    Class::TryLater => Refusal::for_now("busy", error.to_string()),
                    _ => Refusal::for_now("unready", format!("{error:#}")),
                })?;

        let start = Instant::now();
        let mut last_notice: Option<Instant> = None;
        loop {
            let busy = "another node is joining, and one joins at a time";
            match files::lock(&self.system.root.path(LOCK), || busy.to_owned()) {
                Ok(lock) => return Ok(Some(lock)),
                Err(error) if Class::of(&error) == Class::TryLater => {}
                Err(error) => return Err(Refusal::for_now("unready", format!("{error:#}"))),
            }
            if start.elapsed() >= self.wait(LIMIT) {
                return Err(Refusal::for_now(
                    "busy",
                    format!("{busy}, for too long now: ask again"),
                ));
            }

            if last_notice
                .is_none_or(|last_notice| last_notice.elapsed() >= self.wait(STILL_WAITING))
            {
                if last_notice.is_none() {
                    log::debug!("enrol: {} waits for its turn", entry_name(request));
                }
                let waited = start.elapsed().as_secs();
                let is_connected =
                    connection.tell(&FromMaster::Wait(format!("{busy}; waited for {waited} s")));
                if !is_connected {
                    return Ok(None);
                }
                last_notice = Some(Instant::now());
            }

            match connection.hear(TRY) {
                Heard::Nothing => {}
                _ => return Ok(None),
            }
        }
    }
}

/// The server as it describes itself, for the log.
fn entry_name(request: &Ask) -> String {
    format!(
        "{} ({}, machine {})",
        crate::site::shown_value(&request.name),
        request.address,
        request.machine
    )
}
