//! Reports a refusal to the node, to the log and by mail. The same refusal is mailed at most once
//! an hour.

use std::io::Write;

use anyhow::Result;
use cias_host::clock;

use super::admission::Refusal;
use super::talk::{Heard, Talk};
use super::{Session, entry_name};
use crate::cluster::enrol::policy::{Application, Standing};
use crate::cluster::enrol::protocol::Ask;
use crate::cluster::enrol::store;
use crate::notify::{self, Event};

/// The state of the rate limiter for mails about refusals.
const MAILED: &str = "/run/cias/enrol-mails.json";

impl Session<'_> {
    pub(super) fn refuse(
        &self,
        request: &Ask,
        refusal: &Refusal,
        connection: &mut Talk<impl Write>,
    ) {
        let mut refusal = refusal.clone();
        if refusal.pends
            && let Err(error) = self.keep_request(request)
        {
            refusal.reason = format!(
                "{}; its request could not be kept, so it will ask again: {error:#}",
                refusal.reason
            );
        }

        let Refusal {
            kind,
            reason,
            is_final,
            ..
        } = refusal;
        log::debug!("enrol: {} refused ({kind}): {reason}", entry_name(request));
        connection.refuse(&reason, is_final);

        // All waiting servers are refused as "busy" for the same reason, so one mail covers them
        // all.
        let key = if kind == "busy" {
            kind.to_owned()
        } else {
            format!("{} {kind}", request.machine)
        };
        self.tell_once(
            &key,
            Event::not_let_in(
                self.site,
                &request.name,
                kind,
                &reason,
                is_final,
                &about(request),
            ),
        );
    }

    /// Refuses a session that did not ask to join.
    pub(super) fn answer_strange(&self, connection: &mut Talk<impl Write>, received: Heard) {
        let (kind, reason) = match received {
            Heard::Strange(error) => ("strange", format!("{error:#}")),
            Heard::Nothing => ("silent", "the node said nothing for too long, wanted what it asks for".to_owned()),
            _ => ("early", "the node said how its join ended before it had asked for one: use the same version of cias-firstboot on both".to_owned()),
        };
        let from = peer();
        log::debug!("enrol: a connection from {from} was refused ({kind}): {reason}");
        connection.refuse(&reason, false);

        let machine = format!("It came from {from}, with the site's join key.");
        let event = Event::not_let_in(self.site, "a connection", kind, &reason, false, &[machine]);
        self.tell_once(&format!("{from} {kind}"), event);
    }

    /// Stores the request for `cias enrol list`. An administrator's decision is never overwritten.
    fn keep_request(&self, request: &Ask) -> Result<()> {
        let root = &self.system.root;
        if store::read(root)?
            .applications
            .contains_key(&request.machine)
        {
            return Ok(());
        }

        let application = Application {
            machine: request.machine,
            standing: Standing::Pending,
            name: request.name.clone(),
            address: request.address,
            who: request.who.clone(),
            since: clock::unix_now(),
        };
        store::set(root, &application)
    }

    fn tell_once(&self, key: &str, event: Event) {
        match notify::is_new(&self.system.root.path(MAILED), key, clock::unix_now()) {
            Ok(true) => self.tell(event),
            Ok(false) => {}
            Err(error) => {
                log::debug!(
                    "enrol: warning: nobody is told, because it cannot be noted: {error:#}"
                );
            }
        }
    }

    /// Notifies the administrator. The agent retries what cannot be sent now.
    pub(super) fn tell(&self, event: Event) {
        notify::tell(self.system, self.site, event);
    }
}

/// Describes the server for a notification, in lines.
pub(super) fn about(request: &Ask) -> Vec<String> {
    let hardware_ids: Vec<&str> = request
        .who
        .macs
        .iter()
        .chain(&request.who.serial)
        .map(String::as_str)
        .collect();
    let machine = request.machine;
    let hardware_ids = hardware_ids.join(", ");
    vec![
        format!("Machine {machine} ({hardware_ids})"),
        format!("Name {}, address {}", request.name, request.address),
    ]
}

/// The client's address, as sshd reports it (ssh(1), ENVIRONMENT).
fn peer() -> String {
    let connection = std::env::var("SSH_CONNECTION").unwrap_or_default();
    connection
        .split(' ')
        .next()
        .filter(|from| !from.is_empty())
        .unwrap_or("an unknown address")
        .to_owned()
}
