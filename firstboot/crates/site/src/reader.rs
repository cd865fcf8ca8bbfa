//! Walks a TOML table key by key and reports every error, instead of stopping at the first.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use toml_edit::{Item, Table, TableLike, Value};

use super::findings::{Findings, display_path};
use super::lookalikes;
use super::schema::SiteKey;
use super::shown::{self, Disclosure, SECRET_NOT_SHOWN};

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
            path: String::new(),
            offset: 0,
            known_keys: RefCell::default(),
            findings,
            listed_keys: None,
        }
    }

    /// An empty document, which collects the keys that its readers declare in `keys`.
    pub(crate) fn listing(keys: &'f RefCell<Vec<SiteKey>>, findings: &'f Findings) -> Self {
        Self {
            table: None,
            path: String::new(),
            offset: 0,
            known_keys: RefCell::default(),
            findings,
            listed_keys: Some(keys),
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
            self.report(
                key,
                describe_type(item),
                format!("a table: [{}]", display_path(&path)),
            );
        }

        let offset = if item.is_some() {
            self.offset_of(key)
        } else {
            self.offset
        };
        self.child(table, path, offset)
    }

    fn child(&self, table: Option<&'d dyn TableLike>, path: String, offset: usize) -> Self {
        Self {
            table,
            path,
            offset,
            known_keys: RefCell::default(),
            findings: self.findings,
            listed_keys: self.listed_keys,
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
            self.report(
                key,
                describe_type(item),
                format!("tables: [[{}]]", display_path(&path)),
            );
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
            match value.as_inline_table() {
                Some(table) => rows.push(self.child(Some(table), path, offset)),
                None => self.findings.report(
                    &path,
                    Disclosure::Value.describe_value(value),
                    "a table in { }",
                ),
            }
        }
        rows
    }

    /// The entries of a table with user-chosen keys and string values. Do not call
    /// [`TableReader::finish`] on such a table.
    pub fn pairs<K, V>(
        &self,
        accept_key: impl Fn(&str) -> Result<K, String>,
        accept: impl Fn(&str) -> Result<V, String>,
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

            let value = item
                .as_str()
                .ok_or_else(|| "a string in quotes".to_owned())
                .and_then(&accept);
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

    pub fn report(&self, key: &str, found: impl Into<String>, wanted: impl Into<String>) {
        self.findings.report(&self.path_of(key), found, wanted);
    }

    pub fn report_problem(&self, key: &str, problem: impl Into<String>, fix: impl Into<String>) {
        self.findings
            .report_problem(&self.path_of(key), problem, fix);
    }

    pub fn report_missing(&self, key: &str, wanted: &str) {
        self.findings.report_missing(&self.path_of(key), wanted);
    }

    /// A string that `accept` turns into a value; its error says what is wanted instead.
    pub fn text<T>(
        &self,
        key: &'static str,
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        self.text_showing(key, Disclosure::Value, accept)
    }

    /// As [`TableReader::text`], with a limit on how much of a wrong string a finding may show.
    pub(crate) fn text_showing<T>(
        &self,
        key: &'static str,
        disclosure: Disclosure,
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let value = self.value(key)?;
        let Some(text) = value.as_str() else {
            return self.report_wrong_value(key, disclosure, value, "a string in quotes");
        };

        match accept(text) {
            Ok(accepted) => Some(accepted),
            Err(wanted) => {
                self.report(key, disclosure.describe_text(text), wanted);
                None
            }
        }
    }

    /// As [`TableReader::text`], for a required key.
    pub fn required<T>(
        &self,
        key: &'static str,
        wanted: &str,
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        if !self.has(key) {
            self.report_missing(key, wanted);
        }
        self.text(key, accept)
    }

    /// As [`TableReader::required`], but a finding never shows the value.
    pub fn secret<T>(
        &self,
        key: &'static str,
        wanted: &str,
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let Some(item) = self.item(key) else {
            self.report_missing(key, wanted);
            return None;
        };
        let (found, result) = match item.as_str() {
            Some("") => {
                self.findings.report_unset(&self.path_of(key), wanted);
                return None;
            }
            Some(text) => (
                lookalikes::with_hint(SECRET_NOT_SHOWN.into(), text),
                accept(text),
            ),
            None => (
                SECRET_NOT_SHOWN.to_owned(),
                Err("a string in quotes".to_owned()),
            ),
        };
        match result {
            Ok(accepted) => Some(accepted),
            Err(wanted) => {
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
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Option<Vec<T>> {
        let value = self.value(key)?;
        let Some(array) = value.as_array() else {
            return self.report_wrong_value(key, disclosure, value, "a list of strings in [ ]");
        };

        let mut values = Vec::new();
        for item in array {
            let offset = item.span().map_or(self.offset, |span| span.start);
            let accepted = item
                .as_str()
                .ok_or_else(|| "a string in quotes".to_owned())
                .and_then(&accept);
            match accepted {
                Ok(value) => values.push(value),
                Err(wanted) => {
                    self.findings.report_at(
                        offset,
                        &self.path_of(key),
                        &disclosure.describe_value(item),
                        wanted,
                    );
                }
            }
        }
        Some(values)
    }

    /// The number of entries, valid or not, if the key is a list. `None` for an empty list in a
    /// file with a syntax error, which may have hidden its entries.
    pub fn list_length(&self, key: &'static str) -> Option<usize> {
        let length = self
            .item(key)
            .and_then(Item::as_array)
            .map(toml_edit::Array::len);
        length.filter(|length| *length > 0 || !self.findings.has_syntax_error())
    }

    /// A whole number inside `range`.
    pub fn number(&self, key: &'static str, range: RangeInclusive<i64>) -> Option<i64> {
        let value = self.value(key)?;
        match value.as_integer() {
            Some(number) if range.contains(&number) => Some(number),
            _ => {
                let is_quoted = value
                    .as_str()
                    .is_some_and(|text| text.trim().parse::<i64>().is_ok());
                self.report_wrong_value(
                    key,
                    Disclosure::Value,
                    value,
                    &without_quotes(whole_number(&range), is_quoted),
                )
            }
        }
    }

    /// A list of whole numbers inside `range`.
    pub(crate) fn number_list(
        &self,
        key: &'static str,
        range: RangeInclusive<i64>,
    ) -> Option<Vec<i64>> {
        let value = self.value(key)?;
        let Some(array) = value.as_array() else {
            let wanted = format!("a list in [ ], each item {}", whole_number(&range));
            return self.report_wrong_value(key, Disclosure::Value, value, &wanted);
        };

        let mut numbers = Vec::new();
        for item in array {
            match item.as_integer() {
                Some(number) if range.contains(&number) => numbers.push(number),
                _ => self.findings.report_at(
                    item.span().map_or(self.offset, |span| span.start),
                    &self.path_of(key),
                    &Disclosure::Value.describe_value(item),
                    whole_number(&range),
                ),
            }
        }
        Some(numbers)
    }

    /// `true` or `false`.
    pub fn flag(&self, key: &'static str) -> Option<bool> {
        let value = self.value(key)?;
        let is_quoted = matches!(value.as_str(), Some("true" | "false"));
        let wanted = || without_quotes("true or false".to_owned(), is_quoted);
        value
            .as_bool()
            .or_else(|| self.report_wrong_value(key, Disclosure::Value, value, &wanted()))
    }

    /// A whole number inside `range`; `None` for each of the strings `words`.
    pub(crate) fn words_or_number(
        &self,
        key: &'static str,
        words: &[&str],
        range: RangeInclusive<i64>,
    ) -> Option<i64> {
        let value = self.value(key)?;
        let quoted: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
        match (value.as_str(), value.as_integer()) {
            (Some(text), _) if words.contains(&text) => None,
            (_, Some(number)) if range.contains(&number) => Some(number),
            (Some(text), _) if text.trim().parse::<i64>().is_ok() => self.report_wrong_value(
                key,
                Disclosure::Value,
                value,
                &without_quotes(whole_number(&range), true),
            ),
            _ => self.report_wrong_value(
                key,
                Disclosure::Value,
                value,
                &format!("{} or {}", quoted.join(", "), whole_number(&range)),
            ),
        }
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
        let mut known = self.known_keys.borrow().clone();
        known.dedup();

        for (key, _) in table.iter().filter(|(key, _)| !known.contains(key)) {
            let nearest = known
                .iter()
                .max_by(|a, b| similarity(key, a).total_cmp(&similarity(key, b)));
            let nearest = nearest.filter(|name| similarity(key, name) >= SUGGESTION_THRESHOLD);
            let nearest = nearest.map(|name| display_path(&self.path_of(name)));
            let wanted = match nearest {
                Some(_) => "a known key".to_owned(),
                None => format!("one of: {}", known.join(", ")),
            };

            let name = table.get_key_value(key).and_then(|(name, _)| name.span());
            let offset = name.map_or_else(|| self.offset_of(key), |span| span.start);
            self.findings.report_unknown(
                offset,
                &self.path_of(&shown::describe_key(key)),
                wanted,
                nearest,
            );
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
        let value = self
            .table
            .and_then(|table| table.get(key))
            .and_then(Item::span);
        let name = self
            .table
            .and_then(|table| table.get_key_value(key))
            .and_then(|(name, _)| name.span());
        value.or(name).map_or(self.offset, |span| span.start)
    }

    fn value(&self, key: &'static str) -> Option<&'d Value> {
        let item = self.item(key)?;
        item.as_value().or_else(|| {
            self.report(key, describe_type(item), "a value");
            None
        })
    }

    fn report_wrong_value<T>(
        &self,
        key: &str,
        disclosure: Disclosure,
        value: &Value,
        wanted: &str,
    ) -> Option<T> {
        self.report(key, disclosure.describe_value(value), wanted);
        None
    }
}

fn whole_number(range: &RangeInclusive<i64>) -> String {
    format!("a whole number from {} to {}", range.start(), range.end())
}

/// Adds to `wanted` that the value must not be in quotes.
fn without_quotes(wanted: String, is_quoted: bool) -> String {
    if is_quoted {
        wanted + ", without quotes"
    } else {
        wanted
    }
}

fn describe_type(item: &Item) -> String {
    let name = item.type_name();
    if name.starts_with(['a', 'i']) {
        format!("an {name}")
    } else {
        format!("a {name}")
    }
}

fn similarity(a: &str, b: &str) -> f64 {
    strsim::jaro_winkler(a, b)
}
