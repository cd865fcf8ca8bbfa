//! The stored versions of `router.toml`, their differences, and rolling back.

use anyhow::Result;
use cias_gateway::change;
use cias_gateway::store::{self, ConfigVersion};
use cias_web::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};

use super::diff::Diff;
use crate::review::{self, Review};
use crate::visit::{PostedFields, Visit};

const NO_SUCH_VERSION: &str = "There is no such version. The gateway keeps only the last ten.";

/// A version without its text.
fn summary(version: &ConfigVersion) -> Value {
    context! { number => version.number, time => &version.time, note => &version.note }
}

/// The stored versions, the newest first.
pub(super) fn summaries(visit: &Visit) -> Result<Value> {
    let versions = store::versions(&visit.server.root)?;
    Ok(versions.iter().rev().map(summary).collect())
}

pub(super) fn show_list(visit: &Visit) -> Result<Response> {
    let versions = summaries(visit)?;
    visit.render("versions.html", context! { versions })
}

/// Shows what a version has changed. The oldest is compared with an empty file.
pub(super) fn show_one(visit: &Visit) -> Result<Response> {
    let versions = store::versions(&visit.server.root)?;
    let Some(version) = requested_version(visit, &versions) else {
        return visit.not_found(NO_SUCH_VERSION);
    };
    let previous = versions.iter().rfind(|old| old.number < version.number);

    let values = context! {
        is_rollback => false,
        error => (),
        version => summary(version),
        base => previous.map(|previous| previous.number),
        diff => Serde(Diff::between(previous.map_or("", |previous| &previous.text), &version.text)),
    };
    visit.render("version.html", values)
}

/// Shows what a rollback would change, and asks for confirmation.
pub(super) fn show_rollback(visit: &Visit, error: Option<&str>) -> Result<Response> {
    let versions = store::versions(&visit.server.root)?;
    let Some((version, active)) = requested_version(visit, &versions).zip(versions.last()) else {
        return visit.not_found(NO_SUCH_VERSION);
    };

    let values = context! {
        is_rollback => true,
        warnings => Serde(Review::preview(visit, &active.text, &version.text)),
        error => Serde(&error),
        version => summary(version),
        base => active.number,
        diff => Serde(Diff::between(&active.text, &version.text)),
    };
    visit.render("version.html", values)
}

pub(super) fn roll_back(visit: &Visit, fields: &PostedFields) -> Result<Response> {
    let target: Option<u64> = visit.parameter("number").parse().ok();
    let base = fields.get("base").and_then(|base| base.parse().ok());
    let Some((target, base)) = target.zip(base) else {
        return visit.not_found(NO_SUCH_VERSION);
    };

    let action = format!("roll back to version {target}");
    let note = visit.version_note(&action);
    let admit = |router: &_| review::require_access(router, visit.client);
    match change::rollback_from(&visit.server.system(), target, base, &note, admit) {
        Ok(outcome) => Ok(visit.confirm(&action, &outcome, "/versions")),
        Err(error) => {
            let (message, status) = visit.report_failure(&action, &error);
            Ok(show_rollback(visit, Some(&message))?.with_status(status))
        }
    }
}

fn requested_version<'v>(visit: &Visit, all: &'v [ConfigVersion]) -> Option<&'v ConfigVersion> {
    let number: u64 = visit.parameter("number").parse().ok()?;
    all.iter().find(|version| version.number == number)
}
