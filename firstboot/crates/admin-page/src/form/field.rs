//! One input of a form, and how its text maps to a key of `router.toml`.

use cias_gateway::load::Choices;
use serde::Serialize;
use serde_json::{Map, Value as Json};

use crate::international;

/// The keys of an entry, or the settings, by their dotted paths.
pub(super) type StoredKeys = Map<String, Json>;

/// The key of an entry's additional ports. Their fields have keys such as `ports.0.name`.
pub(super) const PORTS_KEY: &str = "ports";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Control {
    #[default]
    Text,
    Number,
    /// Text with line breaks.
    Paragraph,
    /// A list whose items are separated by commas or spaces.
    Words,
    /// A list with one item on each line.
    Lines,
    Checkbox,
    /// One of several words, or the default.
    Choice,
    /// True, false, or a default that depends on other keys.
    YesOrNo,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Field {
    /// The dotted path of the key, which is also the input's name.
    pub(super) key: String,
    pub(super) label: String,
    pub(super) control: Control,
    hint: &'static str,
    /// What applies if the key is missing.
    pub(super) default: String,
    choices: Vec<&'static str>,
    has_domain_names: bool,
    pub(super) is_required: bool,
    pub(super) is_read_only: bool,
    /// What the user has typed.
    pub(super) value: String,
    /// What the file had when the user opened the form.
    pub(super) seen: String,
    pub(super) errors: Vec<String>,
}

impl Field {
    pub(super) fn new(key: impl Into<String>, label: &str, control: Control) -> Self {
        Self {
            key: key.into(),
            label: label.to_owned(),
            control,
            ..Self::default()
        }
    }

    pub(super) fn checkbox(key: impl Into<String>, label: &'static str, default: bool) -> Self {
        Self::new(key, label, Control::Checkbox).with_default(&default.to_string())
    }

    pub(super) fn choice<T>(
        key: impl Into<String>,
        label: &'static str,
        choices: Choices<T>,
    ) -> Self {
        Self {
            choices: choices.iter().map(|(word, _)| *word).collect(),
            ..Self::new(key, label, Control::Choice)
        }
    }

    pub(super) fn with_hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

    pub(super) fn with_default(self, default: &str) -> Self {
        Self {
            default: default.to_owned(),
            ..self
        }
    }

    pub(super) fn required(self) -> Self {
        Self {
            is_required: true,
            ..self
        }
    }

    pub(super) fn with_domain_names(self) -> Self {
        Self {
            has_domain_names: true,
            ..self
        }
    }

    /// A typed value, or an item of a list, as `router.toml` spells it.
    pub(super) fn spelling_in_file(&self, text: &str) -> String {
        if self.has_domain_names {
            international::to_ascii(text)
        } else {
            text.to_owned()
        }
    }

    pub(super) fn is_changed(&self) -> bool {
        self.value != self.seen
    }

    /// For a field of an additional port: the port's index, and the key within the port.
    pub(super) fn port_position(&self) -> Option<(usize, &str)> {
        port_position(&self.key)
    }

    /// The text that this field shows for `keys`, or for a new entry.
    pub(super) fn stored_value(&self, keys: Option<&StoredKeys>) -> String {
        let stored = keys.and_then(|keys| match self.port_position() {
            Some((index, key)) => keys.get(PORTS_KEY)?.get(index)?.get(key),
            None => keys.get(&self.key),
        });
        if stored.is_none() && self.control == Control::Checkbox {
            return self.default.clone();
        }
        self.normalized(&strings_of(stored).join("\n"))
    }

    /// `text` as it returns from a browser, so that an untouched field never counts as changed.
    pub(super) fn normalized(&self, text: &str) -> String {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let text = text.replace('\0', "\u{fffd}");
        match self.control {
            Control::Paragraph => text.trim().to_owned(),
            Control::Words => self.items_of(&text).join(", "),
            Control::Lines => self.items_of(&text).join("\n"),
            Control::Choice => text.trim().to_ascii_lowercase(),
            _ => text.trim().replace('\n', " "),
        }
    }

    /// Splits the text of a list.
    pub(super) fn items_of<'t>(&self, text: &'t str) -> Vec<&'t str> {
        let separators: &[char] = match self.control {
            Control::Words => &['\n', ',', ' '],
            _ => &['\n'],
        };
        let items = text.split(separators).map(str::trim);
        items.filter(|item| !item.is_empty()).collect()
    }
}

/// Splits a key such as `ports.0.name`.
pub(super) fn port_position(key: &str) -> Option<(usize, &str)> {
    let rest = key.strip_prefix(PORTS_KEY)?.strip_prefix('.')?;
    let (index, inner_key) = rest.split_once('.')?;
    Some((index.parse().ok()?, inner_key))
}

/// The texts in a value: none if it is missing, and several for a list or a table.
pub(crate) fn strings_of(value: Option<&Json>) -> Vec<String> {
    let inner = |item| strings_of(Some(item));
    match value {
        None => Vec::new(),
        Some(Json::String(text)) => vec![text.clone()],
        Some(Json::Array(items)) => items.iter().flat_map(inner).collect(),
        Some(Json::Object(table)) => table.values().flat_map(inner).collect(),
        Some(other) => vec![other.to_string()],
    }
}
