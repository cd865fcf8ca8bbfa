//! Editing the keys of `router.toml` that belong to no entry.

use anyhow::{Context, Result};
use cias_gateway::store;
use cias_web::Response;
use minijinja::context;
use minijinja::value::Serde;

use super::saving::{self, Feedback};
use crate::form::SettingsForm;
use crate::visit::{PostedFields, Visit};

pub(super) fn show(visit: &Visit, typed: Option<&PostedFields>) -> Result<Response> {
    let form = open(visit, typed.unwrap_or(&PostedFields::new()))?;
    render(visit, &form, &Feedback::default())
}

pub(super) fn save(visit: &Visit, fields: &PostedFields) -> Result<Response> {
    let action = "edit the settings";
    let mut form = open(visit, fields)?;
    match saving::save(visit, action, fields, |text| form.apply_to(text)) {
        Ok(outcome) => Ok(visit.confirm(action, &outcome, "/settings")),
        Err(feedback) => render(visit, &form, &feedback),
    }
}

fn open(visit: &Visit, typed: &PostedFields) -> Result<SettingsForm> {
    let version = store::newest(&visit.server.root)?.context("reading router.toml")?;
    SettingsForm::new(&version.text, typed)
}

fn render(visit: &Visit, form: &SettingsForm, feedback: &Feedback) -> Result<Response> {
    let values = context! {
        form_id => "settings-form",
        heading => "Settings",
        action => "/settings",
        cancel_url => "/",
        client => Serde(&visit.client),
        remove_url => (),
        preview => (),
    };
    saving::render(visit, &form.inputs, feedback, values)
}
