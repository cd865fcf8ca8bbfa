//! One request of a logged-in administrator, with what every page needs to answer it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use cias_gateway::change::ChangeOutcome;
use cias_host::outcome::ErrorClass;
use cias_host::text;
use cias_web::{Request, Response, StatusCode};
use minijinja::value::Serde;
use minijinja::{Value, context};

use crate::login::sessions::{Notice, Session};
use crate::server::AdminServer;
use crate::snapshot::Snapshot;
use crate::tables::ENTRY_TABLES;

/// The values of a form by their names.
pub(crate) type PostedFields = BTreeMap<String, String>;

/// Starts the names of the fields that are meant for a certificate or its key.
pub(crate) const PEM_FIELD_PREFIX: &str = "pem.";

/// Stands for a value in which a private key was pasted by mistake.
pub(crate) const DISCARDED_KEY: &str = "(private-key-discarded)";

/// Of several values with one name the last counts, so a checkbox overrides its hidden default.
///
/// These values end up in pages, drafts, logs and `router.toml`, so no private key is among them.
pub(crate) fn posted_fields(request: &Request) -> PostedFields {
    let mut fields = PostedFields::new();
    for (name, value) in request.form().iter() {
        if !name.starts_with(PEM_FIELD_PREFIX) {
            let has_key = value.contains("PRIVATE KEY-----");
            let value = if has_key { DISCARDED_KEY } else { value };
            fields.insert(name.to_owned(), value.to_owned());
        }
    }
    fields
}

/// The request's path and query.
pub(crate) fn request_target(request: &Request) -> String {
    match request.raw_query() {
        "" => request.path().to_owned(),
        query => format!("{}?{query}", request.path()),
    }
}

pub(crate) struct Visit<'v> {
    pub(crate) server: &'v AdminServer,
    pub(crate) request: &'v Request,
    pub(crate) client: Ipv4Addr,
    pub(crate) session: Session,
    pub(crate) snapshot: Arc<Snapshot>,
}

impl Visit<'_> {
    /// A parameter of the query; empty if it is missing.
    pub(crate) fn parameter(&self, name: &str) -> String {
        let query = self.request.query();
        query.get(name).unwrap_or_default().trim().to_owned()
    }

    /// Renders a page inside the frame with the navigation.
    pub(crate) fn render(&self, template: &str, values: Value) -> Result<Response> {
        let frame = context! {
            user => Serde(&self.session.account.name),
            csrf => Serde(&self.session.csrf_token),
            notice => Serde(self.server.sessions().take_notice(&self.session.id)),
            section => self.request.path().split('/').nth(1),
            // An array would become a tuple, which the template cannot join with a list.
            tables => Serde(ENTRY_TABLES.as_slice()),
            domain => Serde(&self.snapshot.router.site.domain),
            version => Serde(&self.snapshot.version),
        };
        self.server.render(template, context! { frame, ..values })
    }

    pub(crate) fn not_found(&self, message: &str) -> Result<Response> {
        let page = self.render("message.html", context! { heading => "Not found", message })?;
        Ok(page.with_status(StatusCode::NOT_FOUND))
    }

    pub(crate) fn warn_on_next_page(&self, text: &str) {
        self.set_notice("warning", text.to_owned());
    }

    pub(crate) fn set_notice(&self, level: &'static str, text: String) {
        self.server
            .sessions()
            .set_notice(&self.session.id, Notice { level, text });
    }

    /// The note for a version that this user makes. `action` is such as `add VM 101`.
    pub(crate) fn version_note(&self, action: &str) -> String {
        let user = &self.session.account.name;
        text::line(&format!("{user} on the admin page: {action}"))
    }

    pub(crate) fn log(&self, event: &str) {
        let user = &self.session.account.name;
        let event = text::line(event);
        log::info!("admin page: {user} from {}: {event}", self.client);
    }

    /// Logs a change that has succeeded, and confirms it on the page at `location`.
    pub(crate) fn confirm(
        &self,
        action: &str,
        outcome: &ChangeOutcome,
        location: &str,
    ) -> Response {
        let version = outcome.version.unwrap_or_default();
        if outcome.changed {
            self.log(&format!("{action}: version {version} is active"));
            let notice = format!("Done: {action}. Version {version} is active.");
            self.set_notice("ok", notice);
        } else {
            self.set_notice("ok", "There was nothing to change.".to_owned());
        }
        Response::redirect(location)
    }

    /// Logs a change that has failed. Returns the message for the user, and the page's status.
    pub(crate) fn report_failure(
        &self,
        action: &str,
        error: &anyhow::Error,
    ) -> (String, StatusCode) {
        self.log(&format!("{action}: failed: {error:#}"));

        let status = match ErrorClass::of(error) {
            ErrorClass::BadInput => StatusCode::UNPROCESSABLE_ENTITY,
            ErrorClass::Refused => StatusCode::CONFLICT,
            ErrorClass::TryLater => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (format!("Could not {action}: {error:#}"), status)
    }
}
