//! Reports a refusal to the node, to the log and by mail. The same refusal is mailed at most once
//! an hour.

use std::io::Write;

use anyhow::Result;
use cias_cluster::enrol::policy::{Approval, JoinApplication};
use cias_cluster::enrol::protocol::JoinRequest;
use cias_cluster::enrol::store;
use cias_host::{clock, logging};
use cias_notify::Event;
use cias_state::agent::list_hardware_ids;

use super::admission::AdmissionRefusal;
use super::connection::{NodeConnection, Received};
use super::{MasterSession, describe_requester};

/// The state of the rate limiter for mails about refusals.
const MAILED_REFUSALS_FILE: &str = "/run/cias/enrol-mails.json";

impl MasterSession<'_> {
    pub(super) fn refuse(
        &self,
        request: &JoinRequest,
        refusal: &AdmissionRefusal,
        connection: &mut NodeConnection<impl Write>,
    ) {
        let (kind, is_final) = (refusal.kind, refusal.is_final);
        let mut reason = refusal.reason.clone();
        if refusal.needs_approval
            && let Err(error) = self.store_pending_request(request)
        {
            reason =
                format!("{reason}; its request could not be kept, so it will ask again: {error:#}");
        }
        log::debug!(
            "enrol: {} refused ({kind}): {reason}",
            describe_requester(request)
        );
        connection.refuse(&reason, is_final);

        // All waiting servers are refused as "busy" for the same reason, so one mail covers them
        // all.
        let key = if kind == "busy" {
            kind.to_owned()
        } else {
            format!("{} {kind}", request.machine)
        };
        self.notify_rate_limited(
            &key,
            Event::join_refused(
                self.site,
                &request.name,
                kind,
                &reason,
                is_final,
                &describe_server(request),
            ),
        );
    }

    /// Refuses a session that did not ask to join.
    pub(super) fn refuse_unexpected(
        &self,
        connection: &mut NodeConnection<impl Write>,
        received: Received,
    ) {
        let (kind, reason) = match received {
            Received::Invalid(error) => ("strange", format!("{error:#}")),
            Received::TimedOut => ("silent", "the node sent no request in time".to_owned()),
            _ => ("early", "the node said how its join ended before it had asked for one: use the same version of cias-firstboot on both".to_owned()),
        };
        let from = client_address();
        log::debug!("enrol: a connection from {from} was refused ({kind}): {reason}");
        connection.refuse(&reason, false);

        let origin = format!("It came from {from}, with the site's join key.");
        let event = Event::join_refused(self.site, "a connection", kind, &reason, false, &[origin]);
        self.notify_rate_limited(&format!("{from} {kind}"), event);
    }

    /// Stores the request for `cias enrol list`. An administrator's decision is never overwritten.
    fn store_pending_request(&self, request: &JoinRequest) -> Result<()> {
        let root = &self.system.root;
        if store::read(root)?
            .applications
            .contains_key(&request.machine)
        {
            return Ok(());
        }

        let application = JoinApplication {
            machine: request.machine,
            approval: Approval::Pending,
            name: request.name.clone(),
            address: request.address,
            hardware: request.hardware.clone(),
            since: clock::unix_now(),
        };
        store::save_application(root, &application)
    }

    fn notify_rate_limited(&self, key: &str, event: Event) {
        match cias_notify::admit_with_file(
            &self.system.root.path(MAILED_REFUSALS_FILE),
            key,
            clock::unix_now(),
        ) {
            Ok(true) => self.notify(event),
            Ok(false) => {}
            Err(error) => {
                logging::record_warning(&format!(
                    "nobody is told, because it cannot be noted: {error:#}"
                ));
            }
        }
    }

    /// Notifies the administrator. The agent retries what cannot be sent now.
    pub(super) fn notify(&self, event: Event) {
        cias_notify::send_event(self.system, self.site, event);
    }
}

/// Describes the server for a notification, in lines.
pub(super) fn describe_server(request: &JoinRequest) -> Vec<String> {
    let machine = request.machine;
    let hardware_ids = list_hardware_ids(&request.hardware);
    vec![
        format!("Machine {machine} ({hardware_ids})"),
        format!("Name {}, address {}", request.name, request.address),
    ]
}

/// The client's address, as sshd reports it (ssh(1), ENVIRONMENT).
fn client_address() -> String {
    let connection = std::env::var("SSH_CONNECTION").unwrap_or_default();
    connection
        .split(' ')
        .next()
        .filter(|from| !from.is_empty())
        .unwrap_or("an unknown address")
        .to_owned()
}
