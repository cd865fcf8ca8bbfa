//! The items of `disks.match` and `disks.zfs_match`.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::values::{self, Validated};

/// A way to identify data disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskSelector {
    /// A pattern with `*` and `?`.
    Model(String),
    Serial(String),
    HardDisk,
    Ssd,
}

impl DiskSelector {
    pub(crate) fn parse(text: &str) -> Validated<Self> {
        let wanted = "a model with * and ? as wildcards, serial=NUMBER, type=ssd or type=hdd";
        values::single_line(text).map_err(|_| wanted)?;
        match text.split_once('=') {
            Some(("serial", number)) => Ok(Self::Serial(values::literal_serial(number)?.into())),
            Some(("type", "hdd")) => Ok(Self::HardDisk),
            Some(("type", "ssd")) => Ok(Self::Ssd),
            Some(("type", _)) => Err(wanted.to_owned()),
            _ => Ok(Self::Model(text.to_owned())),
        }
    }
}

impl fmt::Display for DiskSelector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Model(pattern) => out.write_str(pattern),
            Self::Serial(number) => write!(out, "serial={number}"),
            Self::HardDisk => out.write_str("type=hdd"),
            Self::Ssd => out.write_str("type=ssd"),
        }
    }
}

impl Serialize for DiskSelector {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}
