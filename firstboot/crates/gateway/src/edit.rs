//! Changes the text of `router.toml`, and keeps its comments and its order. Whether the result is a good file
//! is for [`super::load`] to say.

use std::net::Ipv4Addr;

use anyhow::Result;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike, Value};

use super::numbers::Vmid;
use super::store::NAME;
use super::{load, values};
use cias_host::outcome::Class;

/// A node or a NAS of the site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its host name.
    pub name: String,
    /// Its address in the LAN.
    pub address: Ipv4Addr,
}

/// What is done to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Action {
    /// Make a row that is not there yet
    Add,
    /// Change keys of a row
    Set,
    /// Delete a row
    Remove,
}

/// One row of the file, which need not exist.
#[derive(Clone, Debug)]
pub struct Row {
    /// The array in which it stands.
    table: &'static str,
    /// The key that tells it from the others.
    key: &'static str,
    value: Value,
}

impl Row {
    /// The guest with this number or address.
    pub fn guest(typed: &str) -> Result<Self> {
        let by_number = || {
            typed
                .parse()
                .ok()
                .filter(|_| !typed.starts_with(['0', '+']))
                .and_then(Vmid::new)
        };
        let vmid = by_number().or_else(|| Vmid::at(typed.parse().ok()?));
        Self::of(
            "vm",
            "vmid",
            typed,
            vmid.map(|vmid| i64::from(vmid.number()))
                .ok_or(Vmid::WANTED.into()),
        )
    }

    /// The NAS with this name.
    pub fn nas(typed: &str) -> Result<Self> {
        Self::of("nas", "node", typed, values::host(typed))
    }

    /// The redirect of this name.
    pub fn redirect(typed: &str) -> Result<Self> {
        Self::of("redirect", "domain", typed, values::domain(typed))
    }

    /// The record of this name.
    pub fn record(typed: &str) -> Result<Self> {
        Self::of("dns.record", "domain", typed, values::domain(typed))
    }

    fn of(
        table: &'static str,
        key: &'static str,
        typed: &str,
        judged: Result<impl Into<Value>, String>,
    ) -> Result<Self> {
        let value = judged
            .map_err(|wanted| Class::BadInput.error(format!("found {typed:?}, wanted {wanted}")))?;
        Ok(Self {
            table,
            key,
            value: value.into(),
        })
    }

    fn is(&self, row: &Table) -> bool {
        let Some(found) = row.get(self.key) else {
            return false;
        };
        match (found.as_str(), self.value.as_str()) {
            (Some(found), Some(own)) => found.trim_end_matches('.').eq_ignore_ascii_case(own),
            _ => found.as_integer().is_some() && found.as_integer() == self.value.as_integer(),
        }
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "[[{}]] with {} = {}", self.table, self.key, self.value)
    }
}

/// A key such as `services.rdp.enable` with its new value; without one the key is deleted.
pub type Setting = (String, Option<Value>);

/// Reads `KEY=VALUE`. What is no number, truth value, list or table of TOML is text.
pub fn setting(typed: &str) -> Result<Setting, String> {
    let (key, text) = typed
        .split_once('=')
        .ok_or("wanted KEY=VALUE, such as services.rdp.enable=true")?;
    let value = text
        .trim()
        .parse::<Value>()
        .ok()
        .filter(|value| !value.is_datetime() && !value.is_float());
    Ok((
        key.trim().to_owned(),
        Some(value.unwrap_or_else(|| text.into())),
    ))
}

fn parse(text: &str) -> Result<DocumentMut> {
    text.parse()
        .map_err(|_| load::refusal(NAME, &load::examine(NAME, text).err().unwrap_or_default()))
}

/// The text after `action` on `row`.
pub fn row(text: &str, action: Action, row: &Row, settings: &[Setting]) -> Result<String> {
    let mut document = parse(text)?;
    let all = rows(&mut document, row.table)?;
    let place = all.iter().position(|one| row.is(one));
    let bad = |sentence: String| Err(Class::BadInput.error(format!("{NAME}: {sentence}")));
    let target = match (action, place) {
        (Action::Add, Some(_)) => {
            return bad(format!(
                "found {row} already, wanted a new one: use `set` to change it"
            ));
        }
        (Action::Set | Action::Remove, None) => {
            return bad(format!("found no {row}, wanted one: `add` makes it"));
        }
        (Action::Remove, Some(at)) if all.get(at).is_some_and(is_auto) => {
            return bad(format!(
                "{row} comes from site.toml and would be back: use `set` with --set enable=false"
            ));
        }
        (Action::Remove, Some(at)) => {
            remove(&mut document, row.table, at)?;
            return Ok(document.to_string());
        }
        (Action::Set, Some(at)) => all.get_mut(at),
        (Action::Add, None) => {
            all.push(Table::from_iter([(row.key, row.value.clone())]));
            all.iter_mut().last()
        }
    };
    target
        .into_iter()
        .try_for_each(|target| set_all(target, settings))?;
    Ok(document.to_string())
}

/// The text with these keys changed; they begin at the top of the file, as `external.pve`.
pub fn keys(text: &str, settings: &[Setting]) -> Result<String> {
    let mut document = parse(text)?;
    set_all(&mut document, settings)?;
    Ok(document.to_string())
}

/// The text with a row for each of the site's machines. Rows that a person has made are left as they are.
pub(super) fn enlist(text: &str, nodes: &[Member], nas: &[Member]) -> Result<String> {
    let mut document = parse(text)?;
    for (table, members) in [("pve", nodes), ("nas", nas)] {
        let matches = |row: &Table, member: &Member| {
            let has = |key, text: &str| {
                row.get(key)
                    .and_then(Item::as_str)
                    .is_some_and(|found| found.eq_ignore_ascii_case(text))
            };
            [
                has("node", &member.name),
                has("ip", &member.address.to_string()),
            ]
        };
        let is_gone =
            |row: &Table| is_auto(row) && !members.iter().any(|member| matches(row, member)[0]);
        // A site has a node at all times, so an empty list is one that could not be read.
        while let Some(at) = position(&mut document, table, is_gone)?.filter(|_| !nodes.is_empty())
        {
            remove(&mut document, table, at)?;
        }
        for member in members {
            let address = Value::from(member.address.to_string());
            let known = position(&mut document, table, |row| matches(row, member)[0])?;
            let is_taken = position(&mut document, table, |row| matches(row, member)[1])?.is_some();
            let all = rows(&mut document, table)?;
            match known.and_then(|at| all.get_mut(at)) {
                _ if is_taken => {}
                Some(row) if is_auto(row) => set(row, "ip", Some(&address))?,
                Some(_) => {}
                None => {
                    let keys = [
                        ("node", Value::from(&member.name)),
                        ("ip", address),
                        ("auto", true.into()),
                    ];
                    all.push(Table::from_iter(keys));
                }
            }
        }
    }
    Ok(document.to_string())
}

fn position(
    document: &mut DocumentMut,
    table: &str,
    fits: impl Fn(&Table) -> bool,
) -> Result<Option<usize>> {
    Ok(rows(document, table)?.iter().position(fits))
}

fn is_auto(row: &Table) -> bool {
    row.get("auto").and_then(Item::as_bool) == Some(true)
}

/// The array at `path`, which is made if it is missing. One that was written as a list becomes `[[path]]`.
fn rows<'d>(document: &'d mut DocumentMut, path: &str) -> Result<&'d mut ArrayOfTables> {
    let mut item = document.as_item_mut();
    let wrong = || {
        Class::BadInput.error(format!(
            "{NAME}: {path}: found something else, wanted tables: [[{path}]]"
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

/// Deletes a row with the comment right above it. Comments that a blank line parts from it stay.
fn remove(document: &mut DocumentMut, table: &str, at: usize) -> Result<()> {
    let row = rows(document, table)?.remove(at);
    let above = row
        .decor()
        .prefix()
        .and_then(|prefix| prefix.as_str())
        .unwrap_or_default();
    let kept = above.rfind("\n\n").map_or("", |end| &above[..=end]);
    if !kept.contains('#') {
        return Ok(());
    }
    let mut next = None;
    each_header(document, &mut |table| {
        next = next
            .into_iter()
            .chain(table.position().filter(|own| Some(*own) > row.position()))
            .min();
    });
    if next.is_none() {
        let rest = document.trailing().as_str().unwrap_or_default().to_owned();
        document.set_trailing(format!("{kept}{rest}"));
        return Ok(());
    }
    each_header(document, &mut |table| {
        if table.position() == next {
            let own = table
                .decor()
                .prefix()
                .and_then(|prefix| prefix.as_str())
                .unwrap_or("\n")
                .to_owned();
            table.decor_mut().set_prefix(format!("{kept}{own}"));
        }
    });
    Ok(())
}

/// Visits each table below `outer` that has a header.
fn each_header(outer: &mut Table, visit: &mut dyn FnMut(&mut Table)) {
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
            each_header(table, visit);
        }
    }
}

fn set_all(table: &mut Table, settings: &[Setting]) -> Result<()> {
    settings
        .iter()
        .try_for_each(|(key, value)| set(table, key, value.as_ref()))
}

fn set(table: &mut dyn TableLike, path: &str, value: Option<&Value>) -> Result<()> {
    if let Some((key, rest)) = path.split_once('.') {
        if !table.contains_key(key) {
            if value.is_none() {
                return Ok(());
            }
            let mut inner = Table::new();
            inner.set_dotted(true);
            table.insert(key, Item::Table(inner));
        }
        let inner = table.get_mut(key).and_then(Item::as_table_like_mut);
        let wrong = || {
            Class::BadInput.error(format!(
                "{NAME}: {key}: found a value, wanted a table with {rest}"
            ))
        };
        return set(inner.ok_or_else(wrong)?, rest, value);
    }
    match (table.get_mut(path).and_then(Item::as_value_mut), value) {
        (Some(old), Some(new)) => {
            let decor = old.decor().clone();
            *old = new.clone();
            *old.decor_mut() = decor;
        }
        (None, Some(new)) => drop(table.insert(path, Item::Value(new.clone().decorated(" ", "")))),
        (_, None) => drop(table.remove(path)),
    }
    Ok(())
}
