//! `cias facts`: what this machine is, for a person or a program.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::disks::Disk;
use super::{Facts, minimum};
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_host::text::write_line;

/// All facts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Hardware and ports.
    #[serde(flatten)]
    pub facts: Facts,
    /// Disks.
    pub disks: Vec<Disk>,
    /// What the machine lacks to be a Master.
    pub below_minimum: Vec<String>,
}

impl Report {
    /// Gathers all but the disks, which the caller has read.
    pub fn gather(root: &Sysroot, runner: &dyn Runner, disks: Vec<Disk>) -> Result<Self> {
        let facts = Facts::gather(root, runner);
        let below_minimum = minimum::look(root, &facts.hardware)?;
        Ok(Self {
            facts,
            disks,
            below_minimum,
        })
    }

    /// For a person.
    pub fn show(&self) -> String {
        let mut text = String::new();
        let hardware = &self.facts.hardware;
        let known = |value: &Option<String>| value.clone().unwrap_or_else(|| "unknown".into());
        for (key, value) in [
            (
                "machine",
                format!("{} {}", known(&hardware.vendor), known(&hardware.product)),
            ),
            ("serial", known(&hardware.serial)),
            (
                "cpu",
                format!("{} x {}", hardware.cpus, known(&hardware.cpu)),
            ),
            ("virtualisation", known(&hardware.virtualisation)),
            ("memory", format!("{} MiB", hardware.memory >> 20)),
            ("kernel", known(&hardware.kernel)),
            (
                "watchdog",
                hardware
                    .watchdog
                    .clone()
                    .unwrap_or_else(|| "none; the guard loads softdog".into()),
            ),
            ("proxmox ve", known(&hardware.pve_version)),
        ] {
            line(&mut text, format_args!("{key:15} {value}"));
        }
        for nic in &self.facts.nics {
            let link = match (nic.carrier, nic.speed) {
                (Some(true), Some(speed)) => format!("link {speed} Mbit/s"),
                (Some(true), None) => "link".into(),
                (Some(false), _) => "no link".into(),
                (None, _) => "down".into(),
            };
            let place = nic
                .path
                .as_ref()
                .map_or(String::new(), |path| format!(" {path}"));
            let unused = nic
                .unused
                .as_ref()
                .map_or(String::new(), |why| format!("; not used: {why}"));
            line(
                &mut text,
                format_args!(
                    "{:15} {} {}{place} {link}{unused}",
                    nic.name,
                    nic.mac,
                    known(&nic.driver)
                ),
            );
        }
        for disk in &self.disks {
            let gib = disk.size >> 30;
            let model = known(&disk.model);
            let serial = known(&disk.serial);
            let use_ = if disk.system { " system" } else { "" };
            line(
                &mut text,
                format_args!(
                    "{:15} {gib} GiB {model} {serial}{use_}",
                    disk.path.display()
                ),
            );
        }
        for miss in &self.below_minimum {
            line(
                &mut text,
                format_args!("below the minimum of a Master: {miss}"),
            );
        }
        text
    }
}

fn line(text: &mut String, more: std::fmt::Arguments) {
    // Writing to a string cannot fail.
    let _ = write_line(text, more);
}
