//! The types of this crate's stored JSON files.

use cias_host::testing::{JsonFormat, json_format};

use crate::ceph::setup::record::{ClusterRecord, NodeReport};
use crate::definitions::config::AppliedStorages;
use crate::disks::record::DiskRecord;

pub const JSON_FORMATS: &[JsonFormat] = &[
    json_format::<DiskRecord>("/var/lib/cias/disks.json"),
    json_format::<AppliedStorages>("/priv/cias/storages.json"),
    json_format::<ClusterRecord>("/priv/cias/ceph.json"),
    json_format::<NodeReport>("/nodes/*/cias-ceph.json"),
];
