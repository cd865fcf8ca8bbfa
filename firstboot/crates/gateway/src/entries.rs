//! The entries of `router.toml` as the user wrote them: with their notes, and including those that
//! are disabled. [`super::load`] keeps only what the gateway acts on.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Serialize;
use serde_json::{Map, Value as Json};
use toml_edit::{Item, TableLike, Value};

use super::numbers::Vmid;
use super::{edit, values};

/// The arrays of tables that hold entries, each with the key that names an entry.
const ENTRY_TABLES: [(&str, &str); 5] = [
    ("pve", "node"),
    ("nas", "node"),
    ("vm", "vmid"),
    ("redirect", "domain"),
    ("dns.record", "domain"),
];

/// The keys that say where an entry other than a guest's leads.
const TARGET_KEYS: [&str; 5] = ["ip", "url", "cname", "mx", "txt"];

/// A node, a NAS, a guest, a redirect or a DNS record.
#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    /// The array of tables that the entry is in, such as `vm`.
    pub table: &'static str,
    /// The entry's position in that array.
    pub index: usize,
    /// The VMID, the host name or the domain.
    pub id: String,
    pub enabled: bool,
    /// The public names.
    pub names: Vec<String>,
    /// The LAN address, the URL or the record's value.
    pub target: String,
    /// The keys of `meta`.
    pub notes: BTreeMap<String, String>,
    /// The entry's last day, as `2027-03-01`.
    pub expiry: Option<String>,
    /// Whether that day has passed, in UTC.
    pub expired: bool,
    /// All keys that the entry sets, by their dotted paths.
    pub keys: Map<String, Json>,
}

/// The entries of a file, table by table, and in each table in the order of the file.
pub fn list(text: &str) -> Result<Vec<Entry>> {
    let mut document = edit::parse(text)?;
    let now = cias_host::clock::timestamp();
    let today = now.split('T').next().unwrap_or_default();

    let mut entries = Vec::new();
    for (table, id_key) in ENTRY_TABLES {
        for (index, row) in edit::rows_mut(&mut document, table)?.iter().enumerate() {
            let keys = flattened(row);
            let notes = notes(&keys);
            let expiry = notes.get("expiry").and_then(|day| values::expiry(day).ok());
            let expiry = expiry.flatten();

            entries.push(Entry {
                table,
                index,
                id: keys.get(id_key).map_or_default(as_text),
                enabled: keys.get("enable") != Some(&Json::Bool(false)),
                names: public_names(&keys),
                target: target(&keys),
                notes,
                expired: expiry.as_deref().is_some_and(|day| day < today),
                expiry,
                keys,
            });
        }
    }
    Ok(entries)
}

/// The keys of a file that belong to no entry, by their dotted paths.
pub fn settings(text: &str) -> Result<Map<String, Json>> {
    let mut document = edit::parse(text)?;
    for (table, _) in ENTRY_TABLES {
        edit::set_key(document.as_table_mut(), table, None)?;
    }
    Ok(flattened(document.as_table()))
}

fn notes(keys: &Map<String, Json>) -> BTreeMap<String, String> {
    let mut notes = BTreeMap::new();
    for (path, value) in keys {
        if let Some(key) = path.strip_prefix("meta.") {
            notes.insert(key.to_owned(), as_text(value));
        }
    }
    notes
}

fn public_names(keys: &Map<String, Json>) -> Vec<String> {
    let aliases = keys.get("aliases").and_then(Json::as_array);
    let names = keys.get("domain").into_iter();
    names
        .chain(aliases.into_iter().flatten())
        .map(as_text)
        .collect()
}

fn target(keys: &Map<String, Json>) -> String {
    let vmid = keys.get("vmid").and_then(Json::as_u64);
    if let Some(vmid) = vmid.and_then(|number| Vmid::new(number.try_into().ok()?)) {
        return vmid.address().to_string();
    }

    let value = TARGET_KEYS.iter().find_map(|key| keys.get(*key));
    value.map_or_default(as_text)
}

/// A value as people read it: a string without quotes, and a list with commas.
fn as_text(value: &Json) -> String {
    match value {
        Json::String(text) => text.clone(),
        Json::Array(items) => items.iter().map(as_text).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// The values in `table` and the tables below it, by their dotted paths.
fn flattened(table: &dyn TableLike) -> Map<String, Json> {
    let mut keys = Map::new();
    for (key, item) in table.iter() {
        if let Some(inner) = item.as_table_like() {
            for (path, value) in flattened(inner) {
                keys.insert(format!("{key}.{path}"), value);
            }
        } else if let Item::ArrayOfTables(rows) = item {
            let rows = rows.iter().map(|row| Json::Object(flattened(row)));
            keys.insert(key.to_owned(), rows.collect());
        } else if let Item::Value(value) = item {
            keys.insert(key.to_owned(), to_json(value));
        }
    }
    keys
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::String(text) => text.value().as_str().into(),
        Value::Integer(number) => (*number.value()).into(),
        Value::Float(number) => (*number.value()).into(),
        Value::Boolean(flag) => (*flag.value()).into(),
        Value::Datetime(time) => time.value().to_string().into(),
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::InlineTable(table) => flattened(table).into(),
    }
}
