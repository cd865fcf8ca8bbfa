//! Walks a TOML table key by key and reports every error, instead of stopping at the first.

use std::cell::RefCell;
use std::fmt::Display;
use std::ops::RangeInclusive;

use toml_edit::{Item, Key, Table, TableLike, Value};

use super::findings::{Findings, display_path};
use super::lookalikes;
use super::schema::SiteKey;
use super::shown::{self, Disclosure, SECRET_NOT_SHOWN};
use super::values::Validated;

/// From this similarity on (Jaro-Winkler, 0 to 1), a known key is suggested for an unknown one.
const SUGGESTION_THRESHOLD: f64 = 0.75;

/// One table of the file. [`TableReader::finish`] reports every key that was never asked for as
/// unknown.
pub struct TableReader<'d, 'f> {
    table: Option<&'d dyn TableLike>,
    path: String,
    offset: usize,
    known_keys: RefCell<Vec<&'static str>>,
    findings: &'f Findings,
    listed_keys: Option<&'f RefCell<Vec<SiteKey>>>,
}

impl<'d, 'f> TableReader<'d, 'f> {
    /// The whole document.
    pub fn root(table: &'d Table, findings: &'f Findings) -> Self {
        Self {
            table: Some(table),
            ..Self::empty(findings, None)
        }
    }

    /// An empty document. With `listed_keys`, it collects the keys that its readers declare there.
    pub(crate) fn empty(
        findings: &'f Findings,
        listed_keys: Option<&'f RefCell<Vec<SiteKey>>>,
    ) -> Self {
        Self {
            table: None,
            path: String::new(),
            offset: 0,
            known_keys: RefCell::default(),
            findings,
            listed_keys,
        }
    }

    pub(crate) fn listed_keys(&self) -> Option<&'f RefCell<Vec<SiteKey>>> {
        self.listed_keys
    }

    /// Reads the sub-table `key`, and reports its unknown keys.
    pub fn read_section<T>(&self, key: &'static str, read: impl FnOnce(&Self) -> T) -> T {
        let section = self.section(key);
        let value = read(&section);
        section.finish();
        value
    }

    /// The same for each table of the array `key`.
    pub(crate) fn read_sections<T>(&self, key: &'static str, read: impl Fn(&Self) -> T) -> Vec<T> {
        let mut values = Vec::new();
        for section in self.sections(key) {
            values.push(read(&section));
            section.finish();
        }
        values
    }

    /// The sub-table `key`. A missing one reads as empty, so that its defaults apply.
    #[must_use]
    pub fn section(&self, key: &'static str) -> TableReader<'d, 'f> {
        let path = self.path_of(key);
        let item = self.item(key);
        let table = item.and_then(Item::as_table_like);
        if let (Some(item), None) = (item, table) {
            let wanted = format!("a table: [{}]", display_path(&path));
            self.report(key, describe_type(item), wanted);
        }

        self.child(table, path, self.offset_of(key))
    }

    fn child(&self, table: Option<&'d dyn TableLike>, path: String, offset: usize) -> Self {
        Self {
            table,
            path,
            offset,
            ..Self::empty(self.findings, self.listed_keys)
        }
    }

    /// The tables of the array `key`, such as `[[nodes.machine]]`.
    pub fn sections(&self, key: &'static str) -> Vec<TableReader<'d, 'f>> {
        let path = self.path_of(key);
        if self.listed_keys.is_some() {
            // Without a table, the array's keys would not be read, and so not be listed.
            return vec![self.child(None, format!("{path}[0]"), self.offset)];
        }
        let Some(item) = self.item(key) else {
            return Vec::new();
        };
        let Some(array) = item.as_array_of_tables() else {
            let wanted = format!("tables: [[{}]]", display_path(&path));
            self.report(key, describe_type(item), wanted);
            return Vec::new();
        };

        let mut sections = Vec::new();
        for (index, table) in array.iter().enumerate() {
            let path = format!("{path}[{index}]");
            let offset = table.span().map_or(self.offset, |span| span.start);
            self.findings.record_location(&path, offset);
            sections.push(self.child(Some(table), path, offset));
        }
        sections
    }

    /// As [`TableReader::sections`], but the tables may also be written as a list: `key = [{ }, {
    /// }]`.
    pub fn rows(&self, key: &'static str) -> Vec<TableReader<'d, 'f>> {
        let Some(array) = self.item(key).and_then(Item::as_array) else {
            return self.sections(key);
        };

        let mut rows = Vec::new();
        for (index, value) in array.iter().enumerate() {
            let path = format!("{}[{index}]", self.path_of(key));
            let offset = value.span().map_or(self.offset, |span| span.start);
            self.findings.record_location(&path, offset);
            if let Some(table) = value.as_inline_table() {
                rows.push(self.child(Some(table), path, offset));
            } else {
                let found = Disclosure::Value.describe_value(value);
                self.findings.report(&path, found, "a table in { }");
            }
        }
        rows
    }

    /// The entries of a table with user-chosen keys and string values. Do not call
    /// [`TableReader::finish`] on such a table.
    pub fn pairs<K, V>(
        &self,
        accept_key: impl Fn(&str) -> Validated<K>,
        accept: impl Fn(&str) -> Validated<V>,
    ) -> Vec<(K, V)> {
        let mut pairs = Vec::new();
        for (key, item) in self.table.iter().flat_map(|table| table.iter()) {
            let name = shown::describe_key(key);
            let offset = self.offset_of(key);
            self.findings.record_location(&self.path_of(&name), offset);

            let key = accept_key(key);
            if let Err(wanted) = &key {
                self.findings
                    .report_unknown(offset, &self.path_of(&name), wanted.clone(), None);
            }

            let value = accept_string(item.as_str(), &accept);
            if let Err(wanted) = &value {
                let found = item.as_value().map_or_else(
                    || describe_type(item),
                    |value| Disclosure::Value.describe_value(value),
                );
                self.report(&name, found, wanted);
            }

            if let (Ok(key), Ok(value)) = (key, value) {
                pairs.push((key, value));
            }
        }
        pairs
    }

    /// The path of this table, such as `nodes.machine[0]`.
    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn findings(&self) -> &'f Findings {
        self.findings
    }

    /// Whether the file sets the key. Like every lookup, this also makes the key a known one.
    pub fn has(&self, key: &'static str) -> bool {
        self.item(key).is_some()
    }

    /// The key with its path.
    pub fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    pub fn report(&self, key: &str, found: impl Display, wanted: impl Into<String>) {
        self.findings.report(&self.path_of(key), found, wanted);
    }

    pub fn report_problem(&self, key: &str, problem: impl Into<String>, fix: impl Into<String>) {
        self.findings
            .report_problem(&self.path_of(key), problem, fix);
    }

    pub fn report_missing(&self, key: &str, wanted: &str) {
        self.findings.report_missing(&self.path_of(key), wanted);
    }

    pub fn warn(&self, key: &str, consequence: &str) {
        self.findings.warn(&self.path_of(key), consequence);
    }

    /// Reports the key unless the file sets it. `wanted` describes its value.
    pub fn require(&self, key: &'static str, wanted: &str) {
        if !self.has(key) {
            self.report_missing(key, wanted);
        }
    }

    /// A string that `accept` turns into a value; its error says what is wanted instead.
    pub fn text<T>(&self, key: &'static str, accept: impl Fn(&str) -> Validated<T>) -> Option<T> {
        self.text_showing(key, Disclosure::Value, accept)
    }

    /// As [`TableReader::text`], for a value that stays a string and has a `default`.
    pub fn text_or(
        &self,
        key: &'static str,
        default: &str,
        accept: impl Fn(&str) -> Validated<String>,
    ) -> String {
        self.text(key, accept).unwrap_or_else(|| default.to_owned())
    }

    /// As [`TableReader::text`], with a limit on how much of a wrong string a finding may show.
    pub(crate) fn text_showing<T>(
        &self,
        key: &'static str,
        disclosure: Disclosure,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<T> {
        let value = self.value(key)?;
        match accept_string(value.as_str(), accept) {
            Ok(accepted) => Some(accepted),
            Err(wanted) => {
                self.report(key, disclosure.describe_value(value), wanted);
                None
            }
        }
    }

    /// As [`TableReader::text`], for a required key.
    pub fn required<T>(
        &self,
        key: &'static str,
        wanted: &str,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<T> {
        self.require(key, wanted);
        self.text(key, accept)
    }

    /// As [`TableReader::required`], but a finding never shows the value.
    pub fn secret<T>(
        &self,
        key: &'static str,
        wanted: &str,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<T> {
        self.require(key, wanted);
        let text = self.item(key)?.as_str();
        if text == Some("") {
            self.findings.report_unset(&self.path_of(key), wanted);
            return None;
        }

        match accept_string(text, accept) {
            Ok(accepted) => Some(accepted),
            Err(wanted) => {
                let found =
                    lookalikes::with_hint(SECRET_NOT_SHOWN.into(), text.unwrap_or_default());
                self.report(key, found, wanted);
                None
            }
        }
    }

    /// A list of strings, each validated by itself.
    pub fn text_list<T>(
        &self,
        key: &'static str,
        disclosure: Disclosure,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<Vec<T>> {
        self.list(key, disclosure, "a list of strings in [ ]", |item| {
            accept_string(item.as_str(), &accept)
        })
    }

    /// The items of a list that `accept` takes. `wanted` describes the whole list.
    fn list<T>(
        &self,
        key: &'static str,
        disclosure: Disclosure,
        wanted: &str,
        accept: impl Fn(&Value) -> Validated<T>,
    ) -> Option<Vec<T>> {
        let value = self.value(key)?;
        let Some(array) = value.as_array() else {
            self.report(key, disclosure.describe_value(value), wanted);
            return None;
        };

        let mut values = Vec::new();
        for item in array {
            match accept(item) {
                Ok(value) => values.push(value),
                Err(wanted) => {
                    let offset = item.span().map_or(self.offset, |span| span.start);
                    let found = disclosure.describe_value(item);
                    self.findings
                        .report_at(offset, &self.path_of(key), found, wanted);
                }
            }
        }
        Some(values)
    }

    /// The number of entries, valid or not, if the key is a list. `None` for an empty list in a
    /// file with a syntax error, which may have hidden its entries.
    pub fn list_length(&self, key: &'static str) -> Option<usize> {
        let length = self.item(key)?.as_array()?.len();
        (length > 0 || !self.findings.has_syntax_error()).then_some(length)
    }

    /// A whole number inside `range`.
    pub fn number(&self, key: &'static str, range: RangeInclusive<i64>) -> Option<i64> {
        self.words_or_number(key, &[], range)
    }

    /// As [`TableReader::number`], for a type that holds all of `range`.
    pub fn number_as<T: TryFrom<i64>>(
        &self,
        key: &'static str,
        range: RangeInclusive<i64>,
    ) -> Option<T> {
        self.number(key, range)?.try_into().ok()
    }

    pub fn number_or<T: TryFrom<i64>>(
        &self,
        key: &'static str,
        default: T,
        range: RangeInclusive<i64>,
    ) -> T {
        self.number_as(key, range).unwrap_or(default)
    }

    /// A list of whole numbers inside `range`.
    pub(crate) fn number_list(
        &self,
        key: &'static str,
        range: RangeInclusive<i64>,
    ) -> Option<Vec<i64>> {
        let wanted = format!("a list in [ ], each item {}", whole_number(&range));
        self.list(key, Disclosure::Value, &wanted, |item| {
            item.as_integer()
                .filter(|number| range.contains(number))
                .ok_or_else(|| whole_number(&range))
        })
    }

    /// `true` or `false`.
    pub fn flag(&self, key: &'static str) -> Option<bool> {
        let value = self.value(key)?;
        let wanted = match value {
            Value::Boolean(flag) => return Some(*flag.value()),
            _ if matches!(value.as_str(), Some("true" | "false")) => {
                "true or false, without quotes"
            }
            _ => "true or false",
        };
        self.report(key, Disclosure::Value.describe_value(value), wanted);
        None
    }

    pub fn flag_or(&self, key: &'static str, default: bool) -> bool {
        self.flag(key).unwrap_or(default)
    }

    /// A whole number inside `range`; `None` for each of the strings `words`.
    pub(crate) fn words_or_number(
        &self,
        key: &'static str,
        words: &[&str],
        range: RangeInclusive<i64>,
    ) -> Option<i64> {
        let value = self.value(key)?;
        let wanted = match (value.as_str(), value.as_integer()) {
            (Some(text), _) if words.contains(&text) => return None,
            (_, Some(number)) if range.contains(&number) => return Some(number),
            (Some(text), _) if text.trim().parse::<i64>().is_ok() => {
                whole_number(&range) + ", without quotes"
            }
            _ if words.is_empty() => whole_number(&range),
            _ => format!("\"{}\" or {}", words.join("\", \""), whole_number(&range)),
        };
        self.report(key, Disclosure::Value.describe_value(value), wanted);
        None
    }

    /// Whether the key's value is a whole number.
    pub fn is_integer(&self, key: &'static str) -> bool {
        self.item(key).is_some_and(Item::is_integer)
    }

    /// Whether the key's value is this string.
    pub(crate) fn is_word(&self, key: &'static str, word: &str) -> bool {
        self.item(key).and_then(Item::as_str) == Some(word)
    }

    /// Reports each key that was never asked for, and suggests the most similar known one.
    pub fn finish(&self) {
        let Some(table) = self.table else { return };
        let known = self.known_keys.borrow();
        for (key, _) in table.iter().filter(|(key, _)| !known.contains(key)) {
            let nearest = most_similar(key, known.iter().copied(), SUGGESTION_THRESHOLD);
            let nearest = nearest.map(|name| display_path(&self.path_of(name)));
            let wanted = match nearest {
                Some(_) => "a known key".to_owned(),
                None => format!("one of: {}", known.join(", ")),
            };

            let name = table.key(key).and_then(Key::span);
            let offset = name.map_or_else(|| self.offset_of(key), |span| span.start);
            let path = self.path_of(&shown::describe_key(key));
            self.findings.report_unknown(offset, &path, wanted, nearest);
        }
    }

    fn item(&self, key: &'static str) -> Option<&'d Item> {
        let mut known = self.known_keys.borrow_mut();
        if !known.contains(&key) {
            known.push(key);
        }
        let item = self.table?.get(key)?;
        self.findings
            .record_location(&self.path_of(key), self.offset_of(key));
        Some(item)
    }

    /// The offset of the value of `key`; for a table, of its header.
    fn offset_of(&self, key: &str) -> usize {
        self.table
            .and_then(|table| table.get_key_value(key))
            .and_then(|(name, value)| value.span().or(name.span()))
            .map_or(self.offset, |span| span.start)
    }

    fn value(&self, key: &'static str) -> Option<&'d Value> {
        let item = self.item(key)?;
        item.as_value().or_else(|| {
            self.report(key, describe_type(item), "a value");
            None
        })
    }
}

/// Validates a value that must be a string. `text` is `None` if it has another type.
fn accept_string<T>(text: Option<&str>, accept: impl Fn(&str) -> Validated<T>) -> Validated<T> {
    accept(text.ok_or("a string in quotes")?)
}

fn whole_number(range: &RangeInclusive<i64>) -> String {
    format!("a whole number from {} to {}", range.start(), range.end())
}

fn describe_type(item: &Item) -> String {
    let name = item.type_name();
    if name.starts_with(['a', 'i']) {
        format!("an {name}")
    } else {
        format!("a {name}")
    }
}

/// The name that resembles `text` most, if their similarity (Jaro-Winkler) reaches `threshold`.
pub(crate) fn most_similar<'n>(
    text: &str,
    names: impl Iterator<Item = &'n str>,
    threshold: f64,
) -> Option<&'n str> {
    let similarity = |name: &str| strsim::jaro_winkler(text, name);
    names
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)))
        .filter(|name| similarity(name) >= threshold)
}
