//! Adding and editing an entry.

use anyhow::Result;
use cias_web::{Response, encode_fields};
use minijinja::context;
use minijinja::value::Serde;

use super::saving::{self, Feedback};
use super::vmid_preview::VmidPreview;
use crate::form::EntryForm;
use crate::international;
use crate::tables::{EntryTable, VMS};
use crate::visit::{PostedFields, Visit};

/// The query can fill in a MAC address, which the table of leases uses.
pub(super) fn show_new(
    visit: &Visit,
    table: &'static EntryTable,
    typed: Option<&PostedFields>,
) -> Result<Response> {
    let from_query = PostedFields::from([("mac".to_owned(), visit.parameter("mac"))]);
    let form = EntryForm::new(table, None, None, typed.unwrap_or(&from_query));
    render(visit, table, &form, &Feedback::default())
}

pub(super) fn show_existing(
    visit: &Visit,
    table: &'static EntryTable,
    typed: Option<&PostedFields>,
) -> Result<Response> {
    let url_id = visit.parameter("id");
    let entry = table.find(&visit.snapshot.entries, &url_id);
    if entry.is_none() && typed.is_none() {
        return visit.not_found(&format!("There is no {} {url_id}.", table.noun));
    }

    let nothing = PostedFields::new();
    let form = EntryForm::new(table, Some(url_id), entry, typed.unwrap_or(&nothing));
    render(visit, table, &form, &Feedback::default())
}

/// Saves the entry `url_id`, or a new one. After any failure the form comes back as it was typed.
pub(super) fn save(
    visit: &Visit,
    table: &'static EntryTable,
    url_id: Option<String>,
    fields: &PostedFields,
) -> Result<Response> {
    let entry = url_id
        .as_deref()
        .and_then(|id| table.find(&visit.snapshot.entries, id));
    let verb = if url_id.is_some() { "edit" } else { "add" };
    let mut form = EntryForm::new(table, url_id, entry, fields);
    let action = format!("{verb} {} {}", table.noun, form.typed_id());

    match saving::save(visit, &action, fields, |text| form.apply_to(text)) {
        Ok(outcome) => {
            let query = encode_fields(&[("q", &international::to_ascii(form.typed_id()))]);
            Ok(visit.confirm(&action, &outcome, &format!("/{}?{query}", table.slug)))
        }
        Err(feedback) => render(visit, table, &form, &feedback),
    }
}

fn render(
    visit: &Visit,
    table: &EntryTable,
    form: &EntryForm,
    feedback: &Feedback,
) -> Result<Response> {
    let url_id = form.url_id.as_deref();
    let values = context! {
        form_id => "entry-form",
        heading => url_id.map_or_else(|| format!("Add {}", table.noun), |id| format!("Edit {} {id}", table.noun)),
        cancel_url => format!("/{}", table.slug),
        action => url_id.map_or_else(|| format!("/{}/add", table.slug), |id| table.entry_url("edit", id)),
        remove_url => url_id.map(|id| table.entry_url("remove", id)),
        preview => Serde((*table == VMS).then(|| VmidPreview::of(form.typed_id(), &visit.snapshot.router))),
    };
    saving::render(visit, &form.inputs, feedback, values)
}
