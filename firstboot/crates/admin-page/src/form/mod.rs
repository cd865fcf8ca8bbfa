//! The form of one entry, and how it becomes a new `router.toml`.
//!
//! A form carries the values that its user saw. Saving merges field by field with the newest
//! version, so two people can edit at once, and only a field that both have changed is a conflict.

mod field;
mod inputs;
mod sections;
mod settings;
#[cfg(test)]
mod tests;
mod write;

use anyhow::Result;
use cias_gateway::entries::{self, Entry};
use cias_gateway::load;
use serde_json::Value as Json;

pub(crate) use self::field::strings_of;
use self::field::{Field, PORTS_KEY, port_position};
pub(crate) use self::inputs::{FormInputs, RejectedForm};
pub(crate) use self::settings::SettingsForm;
use crate::international;
use crate::tables::{ENTRY_TABLES, EntryTable};
use crate::visit::PostedFields;

/// The empty lines for new ports.
const SPARE_PORT_LINES: usize = 2;

/// Bounds the form that a request can ask for, beyond the ports that the entry has.
const MAX_POSTED_PORTS: usize = 200;

/// The keys whose value can clash with the same key of another entry.
const UNIQUE_KEYS: [&str; 5] = ["mac", "ip", "direct", "domain", "legacy"];

/// Whether the Master keeps this entry in line with the site file.
pub(crate) fn is_from_site_file(entry: &Entry) -> bool {
    entry.keys.get("auto") == Some(&Json::Bool(true))
}

#[derive(Debug)]
pub(crate) struct EntryForm {
    table: &'static EntryTable,
    /// The entry's id in URLs; `None` for a new entry.
    pub(crate) url_id: Option<String>,
    pub(crate) inputs: FormInputs,
}

impl EntryForm {
    /// The form for `entry`, filled in with whatever was `posted`.
    pub(crate) fn new(
        table: &'static EntryTable,
        url_id: Option<String>,
        entry: Option<&Entry>,
        posted: &PostedFields,
    ) -> Self {
        let sections = sections::sections(table, port_count(entry, posted) + SPARE_PORT_LINES);
        let mut inputs = FormInputs::new(sections, entry.map(|entry| &entry.keys), posted);

        for field in inputs.fields_mut() {
            // The Master would undo a change of the host name or the address.
            field.is_read_only = field.is_required && entry.is_some_and(is_from_site_file);
        }
        Self {
            table,
            url_id,
            inputs,
        }
    }

    /// The VMID or name that the user has typed.
    pub(crate) fn typed_id(&self) -> &str {
        self.inputs.typed(self.table.id_key)
    }

    /// Returns `text` with the user's changes, or fails with a [`RejectedForm`].
    pub(crate) fn apply_to(&mut self, text: &str) -> Result<String> {
        let all_entries = entries::list(text)?;
        let url_id = self.url_id.as_deref();
        let entry = url_id.and_then(|id| self.table.find(&all_entries, id));

        if url_id.is_some() && entry.is_none() {
            self.become_new_entry();
            return Err(RejectedForm::Conflict.into());
        }
        self.inputs.merge(entry.map(|entry| &entry.keys))?;
        if self.is_id_taken(&all_entries, entry) {
            let message = format!("There is already a {} for this.", self.table.noun);
            self.inputs.add_error(self.table.id_key, message);
            return Err(RejectedForm::Invalid.into());
        }

        let index = entry.map(|entry| entry.index);
        let fields: Vec<&Field> = self.inputs.fields().collect();
        let edited = write::write_entry(text, self.table.name, index, &fields)?;

        // The working copy has a header line. Add one, so that findings have its line numbers.
        if let Err(findings) = load::validate_text("", &format!("\n{edited}")) {
            for finding in &findings {
                let key = self.field_for(&finding.key).map(|field| field.key.clone());
                self.inputs.add_finding(key.as_deref(), finding);
            }
            self.name_other_owners(&all_entries, entry);
            return Err(RejectedForm::Invalid.into());
        }
        Ok(edited)
    }

    fn become_new_entry(&mut self) {
        self.url_id = None;
        for field in self.inputs.fields_mut() {
            field.seen = field.stored_value(None);
        }
        self.inputs.errors.push(
            "Somebody else has removed this entry meanwhile. Save again to add it back.".to_owned(),
        );
    }

    /// Validation would miss a second entry for the same VMID or name if either is disabled.
    fn is_id_taken(&self, all_entries: &[Entry], own: Option<&Entry>) -> bool {
        let typed_id = international::to_ascii(self.typed_id());
        let is_typed_id = |entry: &Entry| {
            let typed = typed_id.trim_end_matches('.');
            entry.id.trim_end_matches('.').eq_ignore_ascii_case(typed)
        };
        let is_unchanged = own.is_some_and(is_typed_id);
        let mut others = all_entries.iter();
        !is_unchanged && others.any(|other| other.table == self.table.name && is_typed_id(other))
    }

    /// A finding names the other entry of a clash only by its line, which the page does not show.
    fn name_other_owners(&mut self, all_entries: &[Entry], own: Option<&Entry>) {
        for field in self.inputs.fields_mut() {
            if field.errors.is_empty() || !UNIQUE_KEYS.contains(&field.key.as_str()) {
                continue;
            }

            let is_own = |entry: &Entry| own.is_some_and(|own| std::ptr::eq(own, entry));
            let owner = all_entries.iter().find(|entry| {
                let value = field.stored_value(Some(&entry.keys));
                let is_equal = !value.is_empty()
                    && value.eq_ignore_ascii_case(&field.spelling_in_file(&field.value));
                entry.enabled && is_equal && !is_own(entry)
            });
            if let Some(owner) = owner
                && let Some(table) = ENTRY_TABLES.iter().find(|table| table.name == owner.table)
            {
                let message = format!("See {} {}.", table.noun, owner.id);
                field.errors.push(message);
            }
        }
    }

    /// The field that has caused a finding about `path`, such as `vm.mac`. Of two entries that
    /// clash, the finding names the later one, which may be in another table.
    fn field_for(&self, path: &str) -> Option<&Field> {
        let (table, key) = ENTRY_TABLES
            .iter()
            .find_map(|table| Some((*table, path.strip_prefix(table.name)?.strip_prefix('.')?)))?;
        let changed = |key: &str| self.inputs.field(key).filter(|field| field.is_changed());

        if let Some(port_key) = key.strip_prefix("ports.") {
            let mut changed_ports = self
                .inputs
                .fields()
                .filter(|field| field.is_changed())
                .filter_map(Field::port_position);
            let (index, _) = changed_ports.next()?;
            let is_only_one = changed_ports.all(|(other, _)| other == index);
            return self
                .inputs
                .field(&format!("{PORTS_KEY}.{index}.{port_key}"))
                .filter(|_| is_only_one);
        }

        let changed_field = match key {
            "domain" | "aliases" => changed(key).or(changed("domain")).or(changed("aliases")),
            _ => changed(key),
        };
        changed_field.or(self.inputs.field(key).filter(|_| table == self.table))
    }
}

/// How many additional ports the entry has, or the user has typed.
fn port_count(entry: Option<&Entry>, posted: &PostedFields) -> usize {
    let stored = entry.and_then(|entry| entry.keys.get(PORTS_KEY)?.as_array());
    let mut count = stored.map_or(0, Vec::len);

    for (name, value) in posted {
        if let Some((index, key)) = port_position(name)
            && index < MAX_POSTED_PORTS
            && key != "log"
            && !value.is_empty()
        {
            count = count.max(index + 1);
        }
    }
    count
}
