//! The minimum hardware of a Master: a 64-bit processor with VT or AMD-V, 8 GB of memory and a
//! system disk of 80 GB.
//!
//! A weaker server works as a node. With `role.allow_small_master` it becomes Master if no better
//! one can, and otherwise only if the site file gives it a priority.

use std::ops::RangeInclusive;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_site::RoleConfig;

use super::{Hardware, disks};

/// The default priority of a server that meets the minimum.
pub const DEFAULT_PRIORITY: u8 = 50;

/// The lowest `MemTotal` of a server with 8 GB: firmware, graphics and the kernel's image take up
/// to half a GiB.
const MIN_MEMORY: u64 = 15 << 29;

/// 80 GB as disk makers count.
pub(crate) const MIN_SYSTEM_DISK: u64 = 80_000_000_000;

/// The priorities that "auto" gives to servers with so many shortfalls. The ranges do not overlap,
/// so that a better server wins whatever its address.
pub fn automatic_priorities(role: &RoleConfig, shortfall_count: usize) -> RangeInclusive<u8> {
    match (role.allow_small_master, shortfall_count) {
        (false, 0) => 1..=DEFAULT_PRIORITY,
        (false, _) => 0..=0,
        (true, 0) => 31..=DEFAULT_PRIORITY,
        (true, 1) => 21..=30,
        (true, 2) => 11..=20,
        (true, _) => 1..=10,
    }
}

/// How this server falls short of the minimum. No disk is opened.
pub fn check_server(root: &Sysroot, hardware: &Hardware) -> Result<Vec<String>> {
    Ok(shortfalls(hardware, disks::system_disk_size(root)?))
}

/// As [`check_server`], but if the disks cannot be listed, the system disk counts as missing and
/// `warn` gets the reason.
pub fn check_server_or_warn(
    root: &Sysroot,
    hardware: &Hardware,
    warn: impl Fn(&str),
) -> Vec<String> {
    let disk = disks::system_disk_size(root).unwrap_or_else(|error| {
        warn(&format!(
            "warning: the disks cannot be listed, so the system disk counts as missing: {error:#}"
        ));
        None
    });
    shortfalls(hardware, disk)
}

/// How `hardware`, with a system disk of `disk` bytes, falls short. Each phrase says what was found
/// and what is wanted.
pub fn shortfalls(hardware: &Hardware, disk: Option<u64>) -> Vec<String> {
    let mut shortfalls = Vec::new();
    if !hardware.cpu_64_bit {
        shortfalls.push("the processor is not a 64-bit one (no flag lm)".to_owned());
    }
    if hardware.virtualisation.is_none() {
        shortfalls.push(
            "the processor shows neither VT nor AMD-V (no flag vmx or svm): it may be off in the \
             firmware's set-up"
                .to_owned(),
        );
    }
    if hardware.memory < MIN_MEMORY {
        // Rounded down, so that a shortfall never reads as the wanted value.
        let tenths = (hardware.memory >> 20) * 10 / 1024;
        shortfalls.push(format!(
            "the memory is {}.{} GiB, wanted 7.5 GiB as the kernel counts 8 GB",
            tenths / 10,
            tenths % 10
        ));
    }
    match disk {
        Some(size) if size < MIN_SYSTEM_DISK => {
            shortfalls.push(format!(
                "the system disk has {}, wanted 80 GB",
                disks::format_gigabytes(size)
            ));
        }
        Some(_) => {}
        None => shortfalls.push("the system disk was not found".to_owned()),
    }
    shortfalls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shortfall_is_named() {
        let good = Hardware {
            cpu_64_bit: true,
            virtualisation: Some("svm".into()),
            memory: 8_174_352 * 1024,
            ..Hardware::default()
        };
        let table: [(Hardware, Option<u64>, &[&str]); 7] = [
            (good.clone(), Some(80_026_361_856), &[]),
            (
                Hardware {
                    memory: 15 << 29,
                    ..good.clone()
                },
                Some(MIN_SYSTEM_DISK),
                &[],
            ),
            (
                Hardware {
                    memory: (15 << 29) - 1024,
                    ..good.clone()
                },
                Some(MIN_SYSTEM_DISK),
                &["is 7.4 GiB"],
            ),
            (
                Hardware {
                    cpu_64_bit: false,
                    ..good.clone()
                },
                Some(MIN_SYSTEM_DISK),
                &["64-bit"],
            ),
            (
                Hardware {
                    virtualisation: None,
                    ..good.clone()
                },
                Some(MIN_SYSTEM_DISK),
                &["AMD-V"],
            ),
            (
                Hardware {
                    memory: 4 << 30,
                    ..good.clone()
                },
                Some(79_999_999_999),
                &["is 4.0 GiB", "has 79.9 GB"],
            ),
            (good, None, &["not found"]),
        ];
        for (hardware, disk, wanted) in table {
            let found = shortfalls(&hardware, disk);
            assert_eq!(found.len(), wanted.len(), "{found:?}");
            for (sentence, word) in found.iter().zip(wanted) {
                assert!(sentence.contains(word), "{sentence}");
            }
        }
    }
}
