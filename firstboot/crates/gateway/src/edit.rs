//! Edits the text of `router.toml`, keeping its comments and order. [`super::load`] validates the
//! result.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use toml_edit::{ArrayOfTables, DocumentMut, InlineTable, Item, Table, TableLike, Value};

use super::numbers::Vmid;
use super::store::ROUTER_TOML;
use super::{load, values};

/// A node or a NAS of the site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteHost {
    pub name: String,
    pub address: Ipv4Addr,
}

/// What is done to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RowAction {
    /// Make a row that is not there yet
    Add,
    /// Change keys of a row
    Set,
    /// Delete a row
    Remove,
}

/// Identifies one row of the file, which need not exist.
#[derive(Clone, Debug)]
pub struct RowSelector {
    /// The array of tables that the row is in.
    table: &'static str,
    /// The key whose value identifies the row.
    key: &'static str,
    value: Value,
}

impl RowSelector {
    /// The guest with this number or address.
    pub fn guest(input: &str) -> Result<Self> {
        let number = i64::from(parse_guest(input)?.number());
        Self::from_validated("vm", "vmid", input, Ok(number))
    }

    /// The NAS with this name.
    pub fn nas(input: &str) -> Result<Self> {
        Self::from_validated("nas", "node", input, values::host(input))
    }

    /// The redirect of this name.
    pub fn redirect(input: &str) -> Result<Self> {
        Self::from_validated("redirect", "domain", input, values::name_or_wildcard(input))
    }

    /// The record of this name.
    pub fn record(input: &str) -> Result<Self> {
        Self::from_validated("dns.record", "domain", input, values::record_name(input))
    }

    fn from_validated(
        table: &'static str,
        key: &'static str,
        input: &str,
        validated: Result<impl Into<Value>, String>,
    ) -> Result<Self> {
        let value = validated.map_err(|wanted| {
            ErrorClass::BadInput.error(format!("found {input:?}, wanted {wanted}"))
        })?;
        Ok(Self {
            table,
            key,
            value: value.into(),
        })
    }

    fn matches(&self, row: &Table) -> bool {
        let Some(found) = row.get(self.key) else {
            return false;
        };
        match (found.as_str(), self.value.as_str()) {
            (Some(found), Some(own)) => found.trim_end_matches('.').eq_ignore_ascii_case(own),
            _ => found.as_integer().is_some() && found.as_integer() == self.value.as_integer(),
        }
    }
}

/// Parses a guest's number or its address.
pub fn parse_guest(input: &str) -> Result<Vmid> {
    let has_sign_or_leading_zero = input.starts_with(['0', '+']);
    let by_number = if has_sign_or_leading_zero {
        None
    } else {
        input.parse().ok().and_then(Vmid::new)
    };

    by_number
        .or_else(|| Vmid::from_address(input.parse().ok()?))
        .ok_or_else(|| {
            ErrorClass::BadInput.error(format!("found {input:?}, wanted {}", Vmid::WANTED))
        })
}

impl std::fmt::Display for RowSelector {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "[[{}]] with {} = {}", self.table, self.key, self.value)
    }
}

/// A key such as `services.rdp.enable` with its new value; `None` deletes the key.
pub type Setting = (String, Option<Value>);

/// Keys whose value is a string, even if it looks like a number. So are all notes but the list
/// `meta.files`.
const TEXT_KEYS: [&str; 6] = ["cname", "domain", "legacy", "mac", "node", "url"];

/// Keys whose value is a string or a list of strings.
const TEXT_OR_LIST_KEYS: [&str; 2] = ["mx", "txt"];

/// Parses `KEY=VALUE`. A value that is not a TOML integer, boolean, array or table is a string, and
/// so is every value of a key that takes only strings.
pub fn parse_setting(input: &str) -> Result<Setting, String> {
    let (key, text) = input
        .split_once('=')
        .ok_or("write it as KEY=VALUE, such as services.rdp.enable=true")?;
    let key = key.trim();

    let value = match text.trim().parse::<Value>() {
        Ok(value) if may_have_type_of(key, &value) => value,
        _ => text.into(),
    };
    Ok((key.to_owned(), Some(value)))
}

fn may_have_type_of(key: &str, value: &Value) -> bool {
    let takes_only_text =
        TEXT_KEYS.contains(&key) || (key.starts_with("meta.") && key != "meta.files");

    match value {
        Value::String(_) => true,
        Value::Datetime(_) | Value::Float(_) => false,
        Value::Array(_) => !takes_only_text,
        _ => !takes_only_text && !TEXT_OR_LIST_KEYS.contains(&key),
    }
}

/// Parses the text for editing. Only syntax errors are reported.
pub fn parse(text: &str) -> Result<DocumentMut> {
    text.parse().map_err(|_| {
        let findings = load::validate_text(ROUTER_TOML, text).err();
        load::findings_error(ROUTER_TOML, &findings.unwrap_or_default())
    })
}

/// The text after `action` on `row`.
pub fn edit_row(
    text: &str,
    action: RowAction,
    row: &RowSelector,
    settings: &[Setting],
) -> Result<String> {
    let mut document = parse(text)?;
    let existing = rows_mut(&mut document, row.table)?;
    let index = existing.iter().position(|candidate| row.matches(candidate));
    let refuse =
        |message: String| Err(ErrorClass::BadInput.error(format!("{ROUTER_TOML}: {message}")));

    let target = match (action, index) {
        (RowAction::Add, Some(_)) => {
            return refuse(format!("{row} already exists: use `set` to change it"));
        }
        (RowAction::Set | RowAction::Remove, None) => {
            return refuse(format!("there is no {row}: `add` creates it"));
        }
        (RowAction::Remove, Some(index)) if existing.get(index).is_some_and(is_auto) => {
            return refuse(format!(
                "{row} comes from site.toml and would be back: use `set` with --set enable=false"
            ));
        }
        (RowAction::Remove, Some(index)) => {
            remove_row(&mut document, row.table, index)?;
            return Ok(document.to_string());
        }
        (RowAction::Set, Some(index)) => existing.get_mut(index),
        (RowAction::Add, None) => {
            existing.push(Table::from_iter([(row.key, row.value.clone())]));
            existing.iter_mut().last()
        }
    };

    if let Some(target) = target {
        set_all(target, settings)?;
    }
    Ok(document.to_string())
}

/// The text with these keys changed. Their paths start at the top of the file, as in
/// `external.pve`.
pub(crate) fn set_keys(text: &str, settings: &[Setting]) -> Result<String> {
    let mut document = parse(text)?;
    set_all(&mut document, settings)?;
    Ok(document.to_string())
}

/// The text with a row for each of the site's nodes and NAS. Hand-written rows are left alone.
pub(super) fn sync_site_hosts(text: &str, nodes: &[SiteHost], nas: &[SiteHost]) -> Result<String> {
    let mut document = parse(text)?;
    for (table, hosts) in [("pve", nodes), ("nas", nas)] {
        let is_stale = |row: &Table| {
            is_auto(row) && !hosts.iter().any(|host| has_value(row, "node", &host.name))
        };
        while let Some(index) = find_row(&mut document, table, is_stale)? {
            // A site always has a node, so an empty list means that it could not be read.
            if nodes.is_empty() {
                break;
            }
            remove_row(&mut document, table, index)?;
        }

        for host in hosts {
            add_or_update(rows_mut(&mut document, table)?, host)?;
        }
    }
    Ok(document.to_string())
}

fn add_or_update(rows: &mut ArrayOfTables, host: &SiteHost) -> Result<()> {
    let address = host.address.to_string();
    if rows.iter().any(|row| has_value(row, "ip", &address)) {
        return Ok(());
    }

    let existing = rows
        .iter_mut()
        .find(|row| has_value(row, "node", &host.name));
    match existing {
        Some(row) if is_auto(row) => set_key(row, "ip", Some(&address.into()))?,
        Some(_) => {}
        None => rows.push(Table::from_iter([
            ("node", Value::from(&host.name)),
            ("ip", address.into()),
            ("auto", true.into()),
        ])),
    }
    Ok(())
}

fn has_value(row: &Table, key: &str, value: &str) -> bool {
    row.get(key)
        .and_then(Item::as_str)
        .is_some_and(|found| found.eq_ignore_ascii_case(value))
}

fn find_row(
    document: &mut DocumentMut,
    table: &str,
    predicate: impl Fn(&Table) -> bool,
) -> Result<Option<usize>> {
    Ok(rows_mut(document, table)?.iter().position(predicate))
}

fn is_auto(row: &Table) -> bool {
    row.get("auto").and_then(Item::as_bool) == Some(true)
}

/// The array of tables at `path`, created if missing. An inline list is converted to `[[path]]`.
pub fn rows_mut<'d>(document: &'d mut DocumentMut, path: &str) -> Result<&'d mut ArrayOfTables> {
    let mut item = document.as_item_mut();
    let wrong = || {
        ErrorClass::BadInput.error(format!(
            "{ROUTER_TOML}: {path} is not an array of tables: write it as [[{path}]]"
        ))
    };

    for key in path.split('.') {
        if item.is_none() {
            let mut table = Table::new();
            table.set_implicit(true);
            *item = Item::Table(table);
        } else if let Some(inline) = item.as_inline_table() {
            *item = Item::Table(inline.clone().into_table());
        }
        item = item
            .as_table_mut()
            .ok_or_else(wrong)?
            .entry(key)
            .or_insert(Item::None);
    }

    if item.is_none() || item.as_array().is_some_and(toml_edit::Array::is_empty) {
        *item = Item::ArrayOfTables(ArrayOfTables::new());
    } else if item.is_array() {
        *item = std::mem::take(item)
            .into_array_of_tables()
            .map_or_else(|same| same, Item::ArrayOfTables);
    }
    item.as_array_of_tables_mut().ok_or_else(wrong)
}

/// Deletes a row and the comment right above it. Comments that a blank line separates from it stay.
pub fn remove_row(document: &mut DocumentMut, table: &str, index: usize) -> Result<()> {
    let row = rows_mut(document, table)?.remove(index);
    let above = text_above(&row).unwrap_or_default();
    let kept = above.rfind("\n\n").map_or("", |end| &above[..=end]);
    if !kept.contains('#') {
        return Ok(());
    }

    let mut next = None;
    // Move the kept comments to the next table in the file, or else to its end.
    visit_headers(document, &mut |table| {
        let later = table.position().filter(|own| Some(*own) > row.position());
        next = next.into_iter().chain(later).min();
    });
    if next.is_none() {
        let rest = document.trailing().as_str().unwrap_or_default().to_owned();
        document.set_trailing(format!("{kept}{rest}"));
        return Ok(());
    }

    visit_headers(document, &mut |table| {
        if table.position() == next {
            let own = text_above(table).unwrap_or("\n").to_owned();
            table.decor_mut().set_prefix(format!("{kept}{own}"));
        }
    });
    Ok(())
}

/// Visits each table below `outer` that has a header.
fn visit_headers(outer: &mut Table, visit: &mut dyn FnMut(&mut Table)) {
    for (_, item) in outer.iter_mut() {
        let tables: Vec<&mut Table> = match item {
            Item::Table(table) => vec![table],
            Item::ArrayOfTables(array) => array.iter_mut().collect(),
            _ => continue,
        };
        for table in tables {
            if !table.is_implicit() && !table.is_dotted() {
                visit(table);
            }
            visit_headers(table, visit);
        }
    }
}

fn set_all(table: &mut Table, settings: &[Setting]) -> Result<()> {
    for (key, value) in settings {
        set_key(table, key, value.as_ref())?;
    }
    Ok(())
}

/// Sets the key at the dotted `path` below `table`, keeping its comments. `None` deletes it.
pub fn set_key(table: &mut dyn TableLike, path: &str, value: Option<&Value>) -> Result<()> {
    if let Some((key, rest)) = path.split_once('.') {
        if !table.contains_key(key) {
            if value.is_none() {
                return Ok(());
            }
            let mut inner = Table::new();
            inner.set_dotted(true);
            table.insert(key, Item::Table(inner));
        }
        if let Some(inline) = table.get_mut(key).and_then(Item::as_inline_table_mut) {
            return set_inline_key(inline, rest, value);
        }

        let inner = table.get_mut(key).and_then(Item::as_table_like_mut);
        let wrong = || {
            ErrorClass::BadInput.error(format!(
                "{ROUTER_TOML}: {key} is not a table, so it has no key {rest}"
            ))
        };
        return set_key(inner.ok_or_else(wrong)?, rest, value);
    }

    match (table.get_mut(path).and_then(Item::as_value_mut), value) {
        (Some(old), Some(new)) => {
            let decor = old.decor().clone();
            *old = new.clone();
            *old.decor_mut() = decor;
        }
        (None, Some(new)) => {
            table.insert(path, Item::Value(new.clone().decorated(" ", "")));
        }
        (_, None) => {
            table.remove(path);
        }
    }
    Ok(())
}

/// As [`set_key`]. The space before the closing brace belongs to the last value, so it moves to
/// whichever value is last afterwards.
fn set_inline_key(table: &mut InlineTable, path: &str, value: Option<&Value>) -> Result<()> {
    let mut is_padded = false;
    if let Some((_, last)) = table.iter_mut().last()
        && last.decor().suffix().and_then(|suffix| suffix.as_str()) == Some(" ")
    {
        last.decor_mut().set_suffix("");
        is_padded = true;
    }

    set_key(table, path, value)?;

    if is_padded && let Some((_, last)) = table.iter_mut().last() {
        last.decor_mut().set_suffix(" ");
    }
    Ok(())
}

/// The comments and blank lines before a table's header.
fn text_above(table: &Table) -> Option<&str> {
    table.decor().prefix()?.as_str()
}
