//! The types of this crate's stored JSON files.

use std::collections::BTreeMap;

use cias_host::testing::{JsonFormat, json_format};

use crate::provision::declared::api_users::AppliedApiUser;
use crate::provision::declared::storages::AppliedStorage;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<BTreeMap<String, AppliedApiUser>>("/priv/cias/api-users.json"),
    json_format::<BTreeMap<String, AppliedStorage>>("/priv/cias/declared-storages.json"),
];
