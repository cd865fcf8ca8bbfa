//! Removing an entry, after showing what that deletes.

use anyhow::{Context, Result};
use cias_gateway::entries::{self, Entry};
use cias_gateway::{change, edit, store};
use cias_host::outcome::ErrorClass;
use cias_web::Response;
use minijinja::context;
use minijinja::value::Serde;

use super::diff::Diff;
use crate::form::is_from_site_file;
use crate::review::Review;
use crate::tables::EntryTable;
use crate::visit::{PostedFields, Visit};

/// Reads the newest version rather than the snapshot, which is out of date after a conflict.
pub(super) fn show(visit: &Visit, table: &EntryTable, error: Option<&str>) -> Result<Response> {
    let url_id = visit.parameter("id");
    let version = store::newest(&visit.server.root)?.context("reading router.toml")?;
    let all_entries = entries::list(&version.text)?;
    let Some(entry) = table.find(&all_entries, &url_id) else {
        return visit.not_found(&format!("There is no {} {url_id}.", table.noun));
    };

    let remaining = without(&version.text, entry)?;
    let values = context! {
        warnings => Serde(Review::preview(visit, &version.text, &remaining)),
        table => Serde(&table),
        error => Serde(&error),
        id => Serde(&entry.id),
        seen => fingerprint(entry)?,
        is_from_site_file => is_from_site_file(entry),
        diff => Serde(Diff::between(&version.text, &remaining)),
        action => table.entry_url("remove", &url_id),
        edit_url => table.entry_url("edit", &url_id),
    };
    visit.render("remove.html", values)
}

pub(super) fn remove(visit: &Visit, table: &EntryTable, fields: &PostedFields) -> Result<Response> {
    let url_id = visit.parameter("id");
    let action = format!("remove {} {url_id}", table.noun);

    let note = visit.version_note(&action);
    let result = change::edit(&visit.server.system(), &note, |text| {
        let all_entries = entries::list(text)?;
        let Some(entry) = table.find(&all_entries, &url_id) else {
            return Ok(text.to_owned());
        };
        if is_from_site_file(entry) {
            return Err(ErrorClass::Refused.error("the Master would add it again"));
        }
        if fields.get("seen") != Some(&fingerprint(entry)?) {
            return Err(ErrorClass::Refused.error("somebody else has changed it meanwhile"));
        }
        without(text, entry)
    });

    match result {
        Ok(outcome) => Ok(visit.confirm(&action, &outcome, &format!("/{}", table.slug))),
        Err(error) => {
            let (message, status) = visit.report_failure(&action, &error);
            Ok(show(visit, table, Some(&message))?.with_status(status))
        }
    }
}

/// A line of text that changes whenever one of the entry's keys does.
fn fingerprint(entry: &Entry) -> Result<String> {
    Ok(serde_json::to_string(&entry.keys)?)
}

fn without(text: &str, entry: &Entry) -> Result<String> {
    let mut document = edit::parse(text)?;
    edit::remove_row(&mut document, entry.table, entry.index)?;
    Ok(document.to_string())
}
