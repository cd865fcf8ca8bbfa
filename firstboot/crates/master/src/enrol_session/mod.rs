//! `cias enrol serve`: the Master's side of one session. The join key's forced command runs it.
//!
//! One node joins at a time: the session holds the join lock from the welcome to the end. The end
//! always comes, since a dead node's connection times out within half a minute. A failed join is
//! rolled back.
//!
//! A session logs only to its file, because its stderr goes to the client.

mod admission;
mod connection;
mod join;
mod refuse;
mod session_limit;

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::enrol::keys::PublicKey;
use cias_cluster::enrol::protocol::{JoinRequest, MasterMessage, NodeMessage};
use cias_cluster::enrol::{JOIN_LOCK_FILE, store};
use cias_cluster::ledger_store;
use cias_election::founder::ledger::LedgerEntry;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_machine::facts::Hardware;
use cias_platform::cluster::members::Members;
use cias_platform::command;
use cias_site::{Site, installed};
use nix::fcntl::Flock;

use self::admission::{AdmissionContext, AdmissionRefusal, decide_admission};
use self::connection::{NodeConnection, Received};

const ENROL_LOG_FILE: &str = "/var/log/cias/enrol.log";

/// How long a node may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits both the wait for the join lock and the join itself.
const JOIN_TIMEOUT: Duration = Duration::from_mins(12);

/// How often a waiting node is told that it still waits.
const WAIT_NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// How often to try the join lock. In between, the session listens to the node.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Serves one session on standard input and output. Failures are sent to the node and logged.
/// `time_scale` divides all waits, and is 1 except in tests.
pub fn serve(root: &Sysroot, time_scale: u32) -> Result<()> {
    command::logged(root, "cias enrol serve", ENROL_LOG_FILE, |system| {
        let session = MasterSession {
            system,
            site: &installed::load(root)?,
            time_scale,
        };
        let mut connection = NodeConnection::new(std::io::stdin(), std::io::stdout());
        session.run(&mut connection)
    })
}

/// A session with one node.
struct MasterSession<'a> {
    system: &'a System<'a>,
    site: &'a Site,
    time_scale: u32,
}

impl MasterSession<'_> {
    /// Fails if nobody asked to join. A join that is refused or fails is no error.
    fn run(&self, connection: &mut NodeConnection<impl Write>) -> Result<()> {
        let request = self.receive_request(connection)?;
        if let Err(refusal) = self.admit(&request, connection) {
            self.refuse(&request, &refusal, connection);
        }
        Ok(())
    }

    fn receive_request(&self, connection: &mut NodeConnection<impl Write>) -> Result<JoinRequest> {
        let slot = match session_limit::AWAITING_REQUEST.acquire(&self.system.root) {
            Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => {
                connection.refuse(&error.to_string(), false);
                return Err(error);
            }
            other => other?,
        };
        let received = connection.receive(self.scaled(REQUEST_TIMEOUT));
        drop(slot);

        match received {
Received::Message(NodeMessage::Request(request)) => Ok(request),
Received::Closed => Err(ErrorClass::Usage.error(
"a connection ended without a word: this is where servers ask to join, and there is no shell",
)),
other => {
self.refuse_unexpected(connection, other);
Err(ErrorClass::Usage.error("a connection was refused: it did not ask to join"))
}
}
    }

    /// Checks the request, waits for the join lock, and runs the join while holding it.
    fn admit(
        &self,
        request: &JoinRequest,
        connection: &mut NodeConnection<impl Write>,
    ) -> Result<(), AdmissionRefusal> {
        let requested_at = clock::unix_now();
        // Checked before the wait too, so that no node waits only to be refused.
        self.check_admission(request, requested_at)?;

        let Some(_join_lock) = self.acquire_join_lock(request, connection)? else {
            log::debug!(
                "enrol: {} ended while it waited for its turn",
                describe_requester(request)
            );
            return Ok(());
        };

        // The server may have been denied or retired meanwhile.
        let (entry, key) = self.check_admission(request, requested_at)?;
        self.run_join(request, &entry, &key, connection);
        Ok(())
    }

    /// Applies the time scale, which shortens all waits in tests.
    fn scaled(&self, timeout: Duration) -> Duration {
        timeout / self.time_scale
    }

    fn check_admission(
        &self,
        request: &JoinRequest,
        requested_at: u64,
    ) -> Result<(LedgerEntry, PublicKey), AdmissionRefusal> {
        let root = &self.system.root;
        let not_ready = |error: anyhow::Error| {
            AdmissionRefusal::temporary(
                "unready",
                format!("the Master cannot tell who may join: {error:#}"),
            )
        };
        let members = Members::read(root).map_err(not_ready)?;
        let pve_version = Hardware::read(root).pve_version;
        let (ledger, admissions) = match &members {
            Some(_) => (
                ledger_store::read(root).map_err(not_ready)?,
                store::read(root).map_err(not_ready)?,
            ),
            // Without members the node is refused anyway.
            None => Default::default(),
        };

        let context = AdmissionContext {
            site: self.site,
            stack: cias_platform::cluster::of(root),
            pve_version: pve_version.as_deref(),
            members: members.as_ref(),
            ledger: &ledger,
            enrolment: &admissions,
            requested_at,
        };
        decide_admission(request, &context)
    }

    /// Takes the join lock once no other node joins; `None` if the node's session ends meanwhile.
    fn acquire_join_lock(
        &self,
        request: &JoinRequest,
        connection: &mut NodeConnection<impl Write>,
    ) -> Result<Option<Flock<File>>, AdmissionRefusal> {
        let _slot = session_limit::AWAITING_JOIN_LOCK
            .acquire(&self.system.root)
            .map_err(|error| match ErrorClass::of(&error) {
                ErrorClass::TryLater => AdmissionRefusal::temporary("busy", error.to_string()),
                _ => AdmissionRefusal::temporary("unready", format!("{error:#}")),
            })?;

        let start = Instant::now();
        let mut last_notice: Option<Instant> = None;
        loop {
            let busy = "another node is joining, and one joins at a time";
            match files::try_lock(&self.system.root.path(JOIN_LOCK_FILE), || busy.to_owned()) {
                Ok(lock) => return Ok(Some(lock)),
                Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => {}
                Err(error) => {
                    return Err(AdmissionRefusal::temporary("unready", format!("{error:#}")));
                }
            }
            if start.elapsed() >= self.scaled(JOIN_TIMEOUT) {
                return Err(AdmissionRefusal::temporary(
                    "busy",
                    format!("{busy}, for too long now: ask again"),
                ));
            }

            if last_notice.is_none_or(|last_notice| {
                last_notice.elapsed() >= self.scaled(WAIT_NOTICE_INTERVAL)
            }) {
                if last_notice.is_none() {
                    log::debug!("enrol: {} waits for its turn", describe_requester(request));
                }
                let waited = start.elapsed().as_secs();
                let is_connected = connection.send(&MasterMessage::Wait(format!(
                    "{busy}; waited for {waited} s"
                )));
                if !is_connected {
                    return Ok(None);
                }
                last_notice = Some(Instant::now());
            }

            match connection.receive(LOCK_RETRY_INTERVAL) {
                Received::TimedOut => {}
                _ => return Ok(None),
            }
        }
    }
}

/// The server as it describes itself, for the log.
fn describe_requester(request: &JoinRequest) -> String {
    format!(
        "{} ({}, machine {})",
        cias_site::describe_value(&request.name),
        request.address,
        request.machine
    )
}
