//! The types of this crate's stored JSON files.

use std::collections::BTreeMap;

use cias_host::testing::{JsonFormat, json_format};

use crate::ages::AgeRecord;
use crate::alerts::record::MailedProblems;
use crate::power_cut::{BootRecord, Outage};
use crate::probes::backups::GuestAccount;
use crate::updates::UpdateAges;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<BootRecord>("/var/lib/cias/boot.json"),
    json_format::<MailedProblems>("/var/lib/cias/mailed-problems.json"),
    json_format::<AgeRecord>("/var/lib/cias/problem-ages.json"),
    json_format::<UpdateAges>("/var/lib/cias/update-ages.json"),
    json_format::<AgeRecord>("/priv/cias/health/ages.json"),
    json_format::<MailedProblems>("/priv/cias/health/mailed*.json"),
    json_format::<BTreeMap<u32, GuestAccount>>("/priv/cias/health/backups/*.json"),
    json_format::<Outage>("/nodes/*/cias-outage.json"),
];
