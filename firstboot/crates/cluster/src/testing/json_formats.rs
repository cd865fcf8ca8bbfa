//! The types of this crate's stored JSON files.

use cias_host::testing::{JsonFormat, json_format};

use crate::enrol::policy::JoinApplication;
use crate::enrol::store::WindowFile;
use crate::nodes::PublishedStatus;
use crate::site_file::pending_network::PendingNetwork;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<PendingNetwork>("/var/lib/cias/pending-network.json"),
    json_format::<WindowFile>("/priv/cias/enrol/window"),
    json_format::<JoinApplication>("/priv/cias/enrol/machines/*"),
    json_format::<PublishedStatus>("/nodes/*/cias.json"),
];
