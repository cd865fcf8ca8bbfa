//! The types of this crate's stored JSON files.

use std::collections::BTreeMap;

use cias_host::testing::{JsonFormat, json_format};

use crate::hosting::restart::RunningGuestsRecord;
use crate::moves::StoredRecord;
use crate::set_aside::SetAsideCopy;
use crate::templates::leftovers::BegunImport;
use crate::templates::record::ImportedTemplate;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<RunningGuestsRecord>("/var/lib/cias/running-guests.json"),
    json_format::<BegunImport>("/var/lib/cias/template-import.json"),
    json_format::<StoredRecord>("/priv/cias/moves/*"),
    json_format::<SetAsideCopy>("/priv/cias/set-aside/*"),
    json_format::<BTreeMap<String, Option<ImportedTemplate>>>("/priv/cias/templates.json"),
];
