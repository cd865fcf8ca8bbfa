//! Listing, adding, removing and renewing the site's certificates.

use anyhow::Result;
use cias_gateway::certificates::{self, ListedCertificate};
use cias_host::outcome::ErrorClass;
use cias_web::{Response, StatusCode};
use minijinja::context;
use minijinja::value::Serde;

use super::paging::{Paging, Search};
use crate::certificate_state::{CertificateState, unknown_state};
use crate::visit::{PEM_FIELD_PREFIX, PostedFields, Visit};

const LIST_URL: &str = "/certificates";

pub(super) fn show_list(visit: &Visit, error: Option<&str>) -> Result<Response> {
    let state = match CertificateState::current(visit) {
        Ok(state) => state,
        Err(error) => return show_unknown(visit, &error),
    };
    let router = &visit.snapshot.router;

    let search = Search::of(visit);
    let mut matching = Vec::new();
    for certificate in &state.list.certificates {
        let text = format!("{} {}", certificate.name, certificate.dns_names.join(" "));
        if search.matches(&text) {
            matching.push((certificate, state.badge(&certificate.name)));
        }
    }
    matching.sort_by_key(|(certificate, _)| &certificate.expires);
    let (paging, rows) = Paging::cut(visit, &matching);

    let values = context! {
        error => Serde(&error),
        rows => Serde(&rows),
        paging => Serde(&paging),
        uncovered => Serde(state.uncovered_names(router)),
        query => visit.parameter("q"),
        count => state.list.certificates.len(),
        failures => Serde(&state.list.acme_failures),
        tls => Serde(&router.proxy.tls),
    };
    visit.render("certificates.html", values)
}

fn show_unknown(visit: &Visit, message: &str) -> Result<Response> {
    let values = context! { heading => "Certificates", message };
    let page = visit.render("message.html", values)?;
    Ok(page.with_status(StatusCode::SERVICE_UNAVAILABLE))
}

pub(super) fn show_form(
    visit: &Visit,
    typed: Option<&PostedFields>,
    error: Option<&str>,
) -> Result<Response> {
    let name = typed.and_then(|fields| filled(fields, "name"));
    visit.render(
        "certificate-add.html",
        context! { name => Serde(&name), error => Serde(&error), was_sent => typed.is_some() },
    )
}

pub(super) fn add(visit: &Visit, fields: &PostedFields) -> Result<Response> {
    // This is the only place that reads the fields with the private key.
    let mut pem = String::new();
    for (name, value) in visit.request.form().iter() {
        if name.starts_with(PEM_FIELD_PREFIX) {
            pem.extend([value, "\n"]);
        }
    }

    match certificates::add_pem(&visit.server.system(), &pem, filled(fields, "name")) {
        Ok(outcome) => {
            let action = format!("add certificate {}", outcome.certificate.name);
            Ok(confirm(visit, &action, &outcome.warnings))
        }
        Err(error) => {
            let (message, status) = visit.report_failure("add the certificate", &error);
            Ok(show_form(visit, Some(fields), Some(&message))?.with_status(status))
        }
    }
}

pub(super) fn show_removal(visit: &Visit, error: Option<&str>) -> Result<Response> {
    match requested_certificate(visit) {
        Ok(Some(certificate)) => visit.render(
            "certificate-remove.html",
            context! { certificate => Serde(&certificate), error => Serde(&error) },
        ),
        Ok(None) => visit.not_found(error.unwrap_or("There is no such certificate.")),
        Err(error) => show_unknown(visit, &unknown_state(&error)),
    }
}

pub(super) fn remove(visit: &Visit, fields: &PostedFields) -> Result<Response> {
    let name = visit.parameter("name");
    let action = format!("remove certificate {name}");
    let result = requested_certificate(visit).and_then(|stored| {
        if stored.is_some_and(|stored| fields.get("seen") != Some(&stored.expires)) {
            return Err(ErrorClass::Refused.error("it has been replaced meanwhile"));
        }
        certificates::remove(&visit.server.system(), &name)
    });

    match result {
        Ok(()) => Ok(confirm(visit, &action, &[])),
        Err(error) => {
            let (message, status) = visit.report_failure(&action, &error);
            Ok(show_removal(visit, Some(&message))?.with_status(status))
        }
    }
}

pub(super) fn renew(visit: &Visit, fields: &PostedFields) -> Result<Response> {
    let name = filled(fields, "name");
    let subject = name.unwrap_or("what has failed");
    let action = format!("request the renewal of {subject}");
    match certificates::renew(&visit.server.root, name) {
        Ok(()) => Ok(confirm(visit, &action, &[])),
        Err(error) => {
            let (message, status) = visit.report_failure(&action, &error);
            Ok(show_list(visit, Some(&message))?.with_status(status))
        }
    }
}

fn requested_certificate(visit: &Visit) -> Result<Option<ListedCertificate>> {
    let name = visit.parameter("name");
    let all = certificates::list(&visit.server.root)?.certificates;
    Ok(all.into_iter().find(|certificate| certificate.name == name))
}

fn filled<'f>(fields: &'f PostedFields, name: &str) -> Option<&'f str> {
    Some(fields.get(name)?.trim()).filter(|value| !value.is_empty())
}

fn confirm(visit: &Visit, action: &str, warnings: &[String]) -> Response {
    visit.log(action);
    if warnings.is_empty() {
        visit.set_notice("ok", format!("Done: {action}."));
    } else {
        visit.warn_on_next_page(&format!("Done: {action}. But {}.", warnings.join("; ")));
    }
    Response::redirect(LIST_URL)
}
