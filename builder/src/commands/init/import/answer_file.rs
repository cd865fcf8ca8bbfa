//! Reads the answer file of Proxmox's installer (docs/dev/facts-pve-9.md 3.3), and keeps track of
//! the keys that nobody has taken.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::document;
use serde::Serialize;
use toml_edit::{DocumentMut, Item, TableLike};

use crate::io::quote;

const MAX_FILE_BYTES: usize = 256 << 10;

/// Each key gets a copy of its table's name. This limit keeps those copies small.
const MAX_TABLE_NAME_BYTES: usize = 512;

const REMEDY: &str = "the answer.toml of Proxmox's automated installer";

/// A key that the site does not follow, or not exactly. Its value may be a secret, and is not shown.
#[derive(Serialize)]
pub(crate) struct ImportNote {
    pub(crate) key: String,
    pub(crate) reason: String,
}

#[derive(Default)]
pub(super) struct AnswerFile {
    /// By dotted key, in the spelling with hyphens.
    unread: Vec<(String, Item)>,
    notes: Vec<ImportNote>,
}

impl AnswerFile {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let text = document::read_text(path, MAX_FILE_BYTES, REMEDY)?;
        let shown = quote::shown(path);
        let parsed = text.parse::<DocumentMut>().map_err(|error| {
            // The whole error would show the broken line, which may have the password.
            let offset = error.span().map_or(0, |span| span.start);
            let line = text.get(..offset).unwrap_or(&text).split('\n').count();
            ErrorClass::BadInput.error(format!(
                "{shown}:{line}: fix this line, which is not valid TOML: {}",
                error.message()
            ))
        })?;
        if !document::is_answer_file(&parsed) {
            return Err(ErrorClass::BadInput.error(format!(
                "{shown} lacks [global] or [disk-setup]: give --from {REMEDY}"
            )));
        }

        let mut file = Self::default();
        file.add_table("", parsed.as_table()).ok_or_else(|| {
            ErrorClass::BadInput.error(format!(
                "{shown} has a table whose name exceeds {MAX_TABLE_NAME_BYTES} bytes: give --from {REMEDY}"
            ))
        })?;
        Ok(file)
    }

    /// Returns `None` if the name of a table is too long.
    fn add_table(&mut self, prefix: &str, table: &dyn TableLike) -> Option<()> {
        if prefix.len() > MAX_TABLE_NAME_BYTES {
            return None;
        }
        for (name, item) in table.iter() {
            // Older files write keys with underscores. A filter's keys are properties of udev.
            let key = if prefix.ends_with(".filter.") {
                [prefix, name].concat()
            } else {
                [prefix, &name.replace('_', "-")].concat()
            };
            match item.as_table_like() {
                Some(inner) => self.add_table(&format!("{key}."), inner)?,
                None => self.unread.push((key, item.clone())),
            }
        }
        Some(())
    }

    /// Takes `key` out of the file. What `parse` wants instead of its value becomes a note.
    pub(super) fn take<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&Item) -> Result<T, String>,
    ) -> Option<T> {
        let index = self.unread.iter().position(|(found, _)| found == key)?;
        let (_, item) = self.unread.remove(index);
        self.accept(key, parse(&item))
    }

    pub(super) fn take_text<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        self.take(key, |item| parse(item.as_str().ok_or("text in quotes")?))
    }

    pub(super) fn take_list(&mut self, key: &str) -> Vec<String> {
        let parse = |item: &Item| {
            let texts = item.as_array().and_then(|list| {
                list.iter()
                    .map(|it| it.as_str().map(str::to_owned))
                    .collect::<Option<Vec<_>>>()
            });
            texts.ok_or_else(|| "a list of texts".to_owned())
        };
        self.take(key, parse).unwrap_or_default()
    }

    /// The value, or else a note on what `key` should have been.
    pub(super) fn accept<T>(&mut self, key: &str, parsed: Result<T, String>) -> Option<T> {
        match parsed {
            Ok(value) => Some(value),
            Err(wanted) => {
                self.note(key, format!("left out, because a site needs {wanted}"));
                None
            }
        }
    }

    pub(super) fn note(&mut self, key: &str, reason: impl Into<String>) {
        self.notes.push(ImportNote {
            key: key.to_owned(),
            reason: reason.into(),
        });
    }

    /// All notes, including one for each key that was not taken.
    pub(super) fn into_notes(mut self, advice: fn(&str) -> &'static str) -> Vec<ImportNote> {
        for (key, _) in std::mem::take(&mut self.unread) {
            self.note(&key, format!("left out: {}", advice(&key)));
        }
        self.notes
    }
}
