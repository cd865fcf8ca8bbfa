//! Asks this node's chunkserver which data disks it has, and which it has taken out of service.

use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;

use super::daemon::MfsDaemon;
use super::{CHUNKSERVER_PORT, detect, protocol};

/// The message type that requests a chunkserver's disks, in every dialect.
const LIST_DISKS: u32 = 600;

const DRAINING_FLAG: u8 = 0x01;
const DAMAGED_FLAG: u8 = 0x02;
const SCANNING_FLAG: u8 = 0x04;

/// Only the shipped chunkserver sets this flag.
const HANGS_FLAG: u8 = 0x80;

/// A data disk as the chunkserver lists it.
pub struct ServedDisk {
    pub mount_point: String,
    flags: u8,
}

impl ServedDisk {
    /// Whether the disk is being drained, and all its chunks are known and readable.
    pub fn is_draining(&self) -> bool {
        self.flags & (DRAINING_FLAG | DAMAGED_FLAG | SCANNING_FLAG) == DRAINING_FLAG
    }
}

/// A data disk that is out of service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFault {
    pub mount_point: String,
    /// Otherwise the disk has returned errors.
    pub hangs: bool,
}

impl DiskFault {
    pub fn describe(&self) -> String {
        let point = &self.mount_point;
        if self.hangs {
            format!(
                "the data disk {point} hangs, so this node's chunkserver is out of service and \
                 guests use the other copies: it returns by itself when the disk answers or fails; \
                 if that does not happen, pull the disk or reboot"
            )
        } else {
            format!(
                "the data disk {point} has failed, and is out of service: replace it if \
                 `dmesg` blames the hardware; else the command checks it and takes it back"
            )
        }
    }

    pub fn remedy(&self, root: &Sysroot) -> &'static str {
        if self.hangs {
            "dmesg | tail -30"
        } else {
            check_command(root)
        }
    }
}

/// The command that has the data disks checked and used again.
pub fn check_command(root: &Sysroot) -> &'static str {
    let dialect = detect::installed_dialect(root).ok().flatten();
    if dialect.is_some_and(|dialect| dialect.bypasses_leaving_chunkservers) {
        // Stopping this chunkserver by hand can leave a stale copy.
        "reboot"
    } else {
        "mfschunkserver stop; cias run"
    }
}

/// The faults that the chunkserver at this node's `address` reports, if one runs.
pub fn query(root: &Sysroot, address: Ipv4Addr) -> Result<Vec<DiskFault>> {
    // One that starts or stops does not listen. The Master reports it if that lasts.
    if MfsDaemon::Chunkserver.pid(root).is_none()
        || !protocol::is_port_open(address, CHUNKSERVER_PORT)
    {
        return Ok(Vec::new());
    }
    served_disks(address).map(faults_of)
}

fn faults_of(disks: Vec<ServedDisk>) -> Vec<DiskFault> {
    disks
        .into_iter()
        .filter(|disk| disk.flags & DAMAGED_FLAG != 0)
        .map(|disk| DiskFault {
            hangs: disk.flags & HANGS_FLAG != 0,
            mount_point: disk.mount_point,
        })
        .collect()
}

/// All disks of the chunkserver at `address`.
pub fn served_disks(address: Ipv4Addr) -> Result<Vec<ServedDisk>> {
    let server = SocketAddrV4::new(address, CHUNKSERVER_PORT);
    protocol::exchange(server, LIST_DISKS, &[])
        .and_then(|reply| parse(&reply).context("its list is cut short"))
        .with_context(|| format!("asking mfschunkserver at {server} for its disks"))
}

/// Each record has its size, the path with its length, the flags, and statistics.
fn parse(mut reply: &[u8]) -> Option<Vec<ServedDisk>> {
    let mut disks = Vec::new();
    while !reply.is_empty() {
        let (size, rest) = reply.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(u16::from_be_bytes(*size).into())?;
        reply = rest;

        let (length, record) = record.split_first()?;
        let (path, record) = record.split_at_checked((*length).into())?;
        disks.push(ServedDisk {
            mount_point: String::from_utf8_lossy(path).trim_end_matches('/').into(),
            flags: *record.first()?,
        });
    }
    Some(disks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_drained_or_scanned_has_no_fault_and_a_short_list_is_an_error() {
        let reply = b"\0\x06\x03/a/\x05.\0\x06\x03/b/\x02.\0\x06\x03/c/\x82.";
        let fault = |point: &str, hangs| DiskFault {
            mount_point: point.into(),
            hangs,
        };
        assert_eq!(
            parse(reply).map(faults_of),
            Some(vec![fault("/b", false), fault("/c", true)])
        );
        assert_eq!(parse(&reply[..reply.len() - 1]).map(faults_of), None);
    }
}
