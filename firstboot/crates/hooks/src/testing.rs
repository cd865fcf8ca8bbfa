//! The types of this crate's stored JSON files.

use std::collections::BTreeMap;

use cias_host::testing::{JsonFormat, json_format};

use crate::journal::{HookJournal, HookRun};

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<HookJournal>("/var/lib/cias/hooks.json"),
    json_format::<BTreeMap<String, HookRun>>("/priv/cias/hooks.json"),
    json_format::<BTreeMap<String, HookRun>>("/nodes/*/cias-hooks.json"),
];
