//! The types of this crate's stored JSON files.

use cias_host::testing::{JsonFormat, json_format};

use crate::common::request::{NewSecrets, PlannedMigration, RemovalNotice};
use crate::departures::forget::RemovalRecord;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<RemovalNotice>("/var/lib/cias/left"),
    json_format::<NewSecrets>("/var/lib/cias/rotation.json"),
    json_format::<PlannedMigration>("/var/lib/cias/trip.json"),
    json_format::<RemovalRecord>("/priv/cias/going/*"),
    json_format::<Vec<PlannedMigration>>("/priv/cias/maintenance/*"),
];
