//! Admits a request: its address, its origin, its session and its form's token.

#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cias_gateway::appliance::rotate_log;
use cias_host::clock;
use cias_host::logging::{self, LogScope};
use cias_host::runner::HostRunner;
use cias_host::system::{Sysroot, System};
use cias_web::layout::{PageTemplates, SECURITY_HEADERS};
use cias_web::{Method, Request, Response, StatusCode};
use minijinja::{Value, context};

use crate::certificate_state::CertificateCache;
use crate::login::accounts::Account;
use crate::login::rate_limit::LoginRateLimit;
use crate::login::sessions::{Session, SessionStore};
use crate::pages::login::{self, SESSION_COOKIE};
use crate::review::FindAddressHolders;
use crate::snapshot::SnapshotCache;
use crate::visit::{Visit, posted_fields, request_target};
use crate::{pages, templates};

/// The log of logins and changes, each with its time, user and address.
const LOG_FILE: &str = "/var/log/cias-admin-page.log";

/// The log is rotated once it has this size.
const MAX_LOG_BYTES: u64 = 2 << 20;

static ROTATION_LOCK: Mutex<()> = Mutex::new(());

/// Sends the calling thread's lines to the log, after rotating it if it is full. Each request opens
/// the log for itself, so a rotation loses no line.
pub(crate) fn open_log(root: &Sysroot) -> Result<LogScope> {
    let _lock = ROTATION_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = root.path(LOG_FILE);
    if path.metadata().is_ok_and(|log| log.len() >= MAX_LOG_BYTES) {
        rotate_log(root, LOG_FILE)?;
    }
    logging::to_file(&path)
}

pub(crate) struct AdminServer {
    pub(crate) root: Sysroot,
    templates: PageTemplates,
    pub(crate) find_address_holders: FindAddressHolders,
    pub(crate) certificates: CertificateCache,
    runner: HostRunner<'static>,
    snapshots: SnapshotCache,
    sessions: Mutex<SessionStore>,
    rate_limit: Mutex<LoginRateLimit>,
}

impl AdminServer {
    pub(crate) fn new(
        root: Sysroot,
        session_timeout: Duration,
        find_address_holders: FindAddressHolders,
    ) -> Result<Self> {
        Ok(Self {
            root,
            find_address_holders,
            templates: templates::compile()?,
            // The table of allowed programs is a node's, and this is the gateway VM.
            runner: HostRunner::unrestricted(),
            certificates: CertificateCache::default(),
            snapshots: SnapshotCache::default(),
            sessions: Mutex::new(SessionStore::new(session_timeout)),
            rate_limit: Mutex::default(),
        })
    }

    pub(crate) fn system(&self) -> System<'_> {
        System::new(self.root.clone(), &self.runner)
    }

    pub(crate) fn render(&self, template: &str, values: Value) -> Result<Response> {
        Ok(Response::html(self.templates.render(template, values)?))
    }

    pub(crate) fn sessions(&self) -> MutexGuard<'_, SessionStore> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn rate_limit(&self) -> MutexGuard<'_, LoginRateLimit> {
        self.rate_limit
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn handle(&self, request: &Request) -> Response {
        // A full disk must not lock the administrators out.
        let log = open_log(&self.root);
        if let Err(error) = &log {
            log::warn!("admin page: {error:#}");
        }

        let mut response = self.respond(request).unwrap_or_else(|error| {
            log::error!("admin page: {}: {error:#}", request.path());
            let text = format!("The page failed. {LOG_FILE} has the reason.\n");
            Response::text(text).with_status(StatusCode::INTERNAL_SERVER_ERROR)
        });

        for (name, value) in SECURITY_HEADERS {
            response = response.with_header(name, value);
        }
        response
    }

    fn respond(&self, request: &Request) -> Result<Response> {
        // The firewall checks the list too, but it lets connections live on that are already open.
        let snapshot = self.snapshots.current(&self.root)?;
        let Some(client) = client_address(request).filter(|client| snapshot.is_admin(*client))
        else {
            let text = "Only the addresses in lists.admin may use this page.\n";
            return Ok(Response::text(text).with_status(StatusCode::FORBIDDEN));
        };

        let is_post = request.method() == Method::POST;
        if !is_post && !request.is_get_or_head() {
            let refusal = Response::error(StatusCode::METHOD_NOT_ALLOWED);
            return Ok(refusal.with_header("allow", "GET, HEAD, POST"));
        }
        if is_post && is_from_another_site(request) {
            return self.refuse("The form came from another site, so nothing was changed.");
        }

        if let Some(asset) = templates::asset(request.path()) {
            return Ok(asset);
        }
        if request.path() == "/login" {
            return login::respond(self, request, client);
        }
        let Some(session) = self.session_of(request, client)? else {
            return login::ask_for_login(self, request);
        };

        let visit = Visit {
            server: self,
            request,
            client,
            session,
            snapshot,
        };
        if is_post {
            return respond_to_form(&visit);
        }
        let draft = self
            .sessions()
            .take_draft(&visit.session.id, &request_target(request));
        if draft.is_some() {
            visit.warn_on_next_page(
                "Nothing has been changed yet. Check the form and send it again.",
            );
        }
        pages::show(&visit, draft.as_ref().map(|draft| &draft.fields))
    }

    /// The request's session. It ends with any change to its account, such as a new password.
    fn session_of(&self, request: &Request, client: Ipv4Addr) -> Result<Option<Session>> {
        let id = request.cookie(SESSION_COOKIE).unwrap_or_default();
        let Some(session) = self.sessions().resume(id, client, clock::monotonic()) else {
            return Ok(None);
        };

        let account = Account::find(&self.root, &session.account.name)?;
        if account.as_ref() != Some(&session.account) {
            self.sessions().end(id);
            return Ok(None);
        }
        Ok(Some(session))
    }

    fn refuse(&self, message: &str) -> Result<Response> {
        let values = context! { heading => "Refused", message, frame => () };
        let page = self.render("message.html", values)?;
        Ok(page.with_status(StatusCode::FORBIDDEN))
    }
}

fn respond_to_form(visit: &Visit) -> Result<Response> {
    let fields = posted_fields(visit.request);
    let token = fields.get("csrf").map_or("", String::as_str);
    if visit.session.has_csrf_token(token) {
        return pages::submit(visit, &fields);
    }

    // The user may have logged in again in another tab, so show the form with what they typed.
    visit.warn_on_next_page(
        "Nothing was changed, because the form was not from this session. Check it and send it again.",
    );
    Ok(pages::show(visit, Some(&fields))?.with_status(StatusCode::FORBIDDEN))
}

/// The proxy replaces this header, and only local programs can reach the server directly.
fn client_address(request: &Request) -> Option<Ipv4Addr> {
    request.header("x-forwarded-for")?.parse().ok()
}

/// Browsers name the origin of every form that they send. This also protects the login, which has
/// no token yet, and it tells this port from the others of the same address, which cookies do not.
fn is_from_another_site(request: &Request) -> bool {
    let own_origin = format!("https://{}", request.header("host").unwrap_or_default());
    request
        .header("origin")
        .is_some_and(|origin| !origin.eq_ignore_ascii_case(&own_origin))
}
