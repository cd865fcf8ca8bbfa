//! Logging in and out. A form that arrives without a session is carried through the login.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::{clock, text};
use cias_web::{Request, Response, StatusCode, encode_fields};
use minijinja::context;
use minijinja::value::Serde;
use serde::Serialize;

use crate::login::accounts::Account;
use crate::login::sessions::Draft;
use crate::server::AdminServer;
use crate::visit::{PostedFields, Visit, posted_fields, request_target};

/// With the prefix `__Host-`, browsers let neither plain HTTP nor another host set this cookie.
pub(crate) const SESSION_COOKIE: &str = "__Host-cias-session";

const COOKIE_ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";

/// Every failed login takes this long, so its time does not tell whether the account exists.
const FAILED_LOGIN_DURATION: Duration = Duration::from_millis(400);

/// Longer than any account's name.
const MAX_USER_CHARS: usize = 64;

#[derive(Default, Serialize)]
struct LoginForm {
    user: String,
    /// The page to show after the login.
    next: String,
    /// What the user had typed on that page.
    draft: PostedFields,
}

impl LoginForm {
    fn from_posted(fields: &PostedFields) -> Self {
        let value = |name: &str| fields.get(name).map_or("", String::as_str);
        let mut draft = PostedFields::new();
        for (name, value) in fields {
            if let Some(name) = name.strip_prefix("draft.") {
                draft.insert(name.to_owned(), value.clone());
            }
        }

        Self {
            user: value("user").trim().chars().take(MAX_USER_CHARS).collect(),
            next: local_target(value("next")).to_owned(),
            draft,
        }
    }

    fn render(&self, server: &AdminServer, error: &str, status: StatusCode) -> Result<Response> {
        let values = context! { form => Serde(self), error => Serde(&error), frame => () };
        Ok(server.render("login.html", values)?.with_status(status))
    }
}

/// `target` if it is a page of this server, so that a link to the login cannot lead elsewhere.
fn local_target(target: &str) -> &str {
    let is_local = target.starts_with('/')
        && !target.starts_with("//")
        && target
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local { target } else { "/" }
}

/// Answers a request that has no valid session.
pub(crate) fn ask_for_login(server: &AdminServer, request: &Request) -> Result<Response> {
    let next = request_target(request);
    if next == "/" || next == "/logout" {
        return Ok(Response::redirect("/login"));
    }
    if request.is_get_or_head() {
        let query = encode_fields(&[("next", &next)]);
        return Ok(Response::redirect(&format!("/login?{query}")));
    }

    let form = LoginForm {
        next,
        draft: posted_fields(request),
        ..LoginForm::default()
    };
    form.render(server, "", StatusCode::FORBIDDEN)
}

/// Answers a request for `/login`.
pub(crate) fn respond(
    server: &AdminServer,
    request: &Request,
    client: Ipv4Addr,
) -> Result<Response> {
    if request.is_get_or_head() {
        let form = LoginForm {
            next: local_target(request.query().get("next").unwrap_or_default()).to_owned(),
            ..LoginForm::default()
        };
        return form.render(server, "", StatusCode::OK);
    }

    let fields = posted_fields(request);
    let form = LoginForm::from_posted(&fields);
    let attempt = server
        .rate_limit()
        .begin_attempt(client, &form.user, clock::monotonic());
    if let Err(wait) = attempt {
        let seconds = wait.as_secs() + 1;
        let error = format!("Too many failed logins. Try again in {seconds} seconds.");
        let page = form.render(server, &error, StatusCode::TOO_MANY_REQUESTS)?;
        return Ok(page.with_header("retry-after", &seconds.to_string()));
    }

    let password = fields.get("password").map_or("", String::as_str);
    let Some(account) = authenticate(server, &form.user, password, client)? else {
        let error = "Wrong user name or password.";
        return form.render(server, error, StatusCode::FORBIDDEN);
    };
    start_session(server, account, client, form)
}

fn authenticate(
    server: &AdminServer,
    user: &str,
    password: &str,
    client: Ipv4Addr,
) -> Result<Option<Account>> {
    let system = server.system();
    let deadline = system.runner.now() + FAILED_LOGIN_DURATION;

    match Account::find(&system.root, user)? {
        Some(account) if account.has_password(&system, password)? => return Ok(Some(account)),
        Some(_) => log::info!(
            "admin page: {} from {client}: wrong password",
            text::line(user)
        ),
        // The name is not logged, because it may be a password in the wrong field.
        None => log::info!("admin page: login from {client}: no such administrator"),
    }

    system
        .runner
        .sleep(deadline.saturating_sub(system.runner.now()))?;
    Ok(None)
}

fn start_session(
    server: &AdminServer,
    account: Account,
    client: Ipv4Addr,
    form: LoginForm,
) -> Result<Response> {
    server.rate_limit().record_success(client, &account.name);
    log::info!("admin page: {} from {client}: logged in", account.name);

    let response = Response::redirect(&form.next);
    let draft = (!form.draft.is_empty()).then_some(Draft {
        target: form.next,
        fields: form.draft,
    });
    let id = server
        .sessions()
        .start(account, client, draft, clock::monotonic())?;

    let cookie = format!("{SESSION_COOKIE}={id}; {COOKIE_ATTRIBUTES}");
    Ok(response.with_header("set-cookie", &cookie))
}

pub(super) fn log_out(visit: &Visit) -> Response {
    visit.server.sessions().end(&visit.session.id);
    visit.log("logged out");

    let cookie = format!("{SESSION_COOKIE}=; Max-Age=0; {COOKIE_ATTRIBUTES}");
    Response::redirect("/login").with_header("set-cookie", &cookie)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_only_to_this_server() {
        assert_eq!(local_target("/vms/edit?id=101"), "/vms/edit?id=101");
        for target in [
            "",
            "https://a.example",
            "//a.example",
            "/\\a.example",
            "/\t/a.example",
        ] {
            assert_eq!(local_target(target), "/", "{target:?}");
        }
    }
}
