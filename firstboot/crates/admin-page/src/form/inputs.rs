//! The fields of any form, with what was typed into them and what is wrong with it.

use std::fmt;

use cias_site::Finding;
use serde::Serialize;

use super::field::{Field, StoredKeys};
use super::sections::Section;
use crate::visit::{DISCARDED_KEY, PostedFields};

/// Why a form was not saved. Its [`FormInputs`] have the errors.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RejectedForm {
    Invalid,
    /// Somebody else has changed the same thing.
    Conflict,
    /// The change has warnings that the user has not accepted.
    Unconfirmed,
}

impl fmt::Display for RejectedForm {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("the form was not saved")
    }
}

impl std::error::Error for RejectedForm {}

#[derive(Debug, Serialize)]
pub(crate) struct FormInputs {
    sections: Vec<Section>,
    /// The errors that belong to no field.
    pub(super) errors: Vec<String>,
}

impl FormInputs {
    /// Fills the fields with what was `posted`, or else with the stored `keys`.
    pub(super) fn new(
        sections: Vec<Section>,
        keys: Option<&StoredKeys>,
        posted: &PostedFields,
    ) -> Self {
        let mut inputs = Self {
            sections,
            errors: Vec::new(),
        };
        for field in inputs.fields_mut() {
            if let Some(typed) = posted.get(&field.key) {
                field.value = field.normalized(typed);
                field.seen = match posted.get(&format!("seen.{}", field.key)) {
                    Some(seen) => field.normalized(seen),
                    None => field.stored_value(None),
                };
            } else {
                field.value = field.stored_value(keys);
                field.seen.clone_from(&field.value);
            }
        }
        inputs
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &Field> {
        let lines = self.sections.iter().flat_map(|section| &section.lines);
        lines.flat_map(|line| &line.fields)
    }

    pub(super) fn fields_mut(&mut self) -> impl Iterator<Item = &mut Field> {
        let sections = self.sections.iter_mut();
        let lines = sections.flat_map(|section| &mut section.lines);
        lines.flat_map(|line| &mut line.fields)
    }

    pub(super) fn field(&self, key: &str) -> Option<&Field> {
        self.fields().find(|field| field.key == key)
    }

    /// What the user has typed into the field `key`.
    pub(super) fn typed(&self, key: &str) -> &str {
        self.field(key).map_or("", |field| &field.value)
    }

    /// The key and the label of each field that has an error.
    pub(crate) fn invalid_fields(&self) -> Vec<(&str, &str)> {
        let invalid = self.fields().filter(|field| !field.errors.is_empty());
        invalid
            .map(|field| (field.key.as_str(), field.label.as_str()))
            .collect()
    }

    /// Prepares the fields to be written over the newest `keys`.
    pub(super) fn merge(&mut self, keys: Option<&StoredKeys>) -> Result<(), RejectedForm> {
        let has_conflict = self.adopt_changes(keys);
        if has_conflict {
            return Err(RejectedForm::Conflict);
        }

        if let Some(field) = self.fields_mut().find(|field| field.value == DISCARDED_KEY) {
            field
                .errors
                .push("A private key does not belong here. Add it under Certificates.".to_owned());
            return Err(RejectedForm::Invalid);
        }
        Ok(())
    }

    /// Takes over what others have changed in `keys`. Returns whether that conflicts with the
    /// user's own changes. Ports are known only by their position, so they conflict as a whole.
    fn adopt_changes(&mut self, keys: Option<&StoredKeys>) -> bool {
        let is_port = |field: &Field| field.port_position().is_some();
        let has_changed_ports = self
            .fields()
            .any(|field| is_port(field) && field.is_changed());

        let mut has_conflict = false;
        for field in self.fields_mut() {
            let newest = field.stored_value(keys);
            if newest != field.seen && newest != field.value {
                if field.is_changed() {
                    has_conflict = true;
                    field.errors.push(format!(
                        "Somebody else has changed this to “{newest}” meanwhile. Save again to replace that."
                    ));
                } else {
                    if has_changed_ports && is_port(field) {
                        has_conflict = true;
                        field
                            .errors
                            .push("Somebody else has changed this meanwhile.".to_owned());
                    }
                    field.value.clone_from(&newest);
                }
            }
            field.seen = newest;
        }
        has_conflict
    }

    pub(super) fn add_error(&mut self, key: &str, message: String) {
        if let Some(field) = self.fields_mut().find(|field| field.key == key) {
            field.errors.push(message);
        }
    }

    /// Shows a finding beside the field `field_key`, or else above the form.
    pub(super) fn add_finding(&mut self, field_key: Option<&str>, finding: &Finding) {
        if let Some(field_key) = field_key {
            self.add_error(field_key, finding.sentence());
        } else {
            let message = format!("{}: {}.", finding.key, finding.message());
            self.errors.push(message);
        }
    }
}
