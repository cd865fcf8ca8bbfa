//! `cias facts`: this server's hardware, for a person or a program.

use anyhow::Result;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_host::text;
use serde::{Deserialize, Serialize};

use super::disks::Disk;
use super::{Nic, ServerFacts, minimum};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FactsReport {
    #[serde(flatten)]
    pub facts: ServerFacts,
    pub disks: Vec<Disk>,
    /// What the server lacks to be a Master.
    pub(crate) below_minimum: Vec<String>,
}

impl FactsReport {
    /// Gathers everything except the disks, which the caller has read.
    pub fn gather(root: &Sysroot, runner: &dyn Runner, disks: Vec<Disk>) -> Result<Self> {
        let facts = ServerFacts::gather(root, runner);
        let below_minimum = minimum::check_server(root, &facts.hardware)?;
        Ok(Self {
            facts,
            disks,
            below_minimum,
        })
    }

    /// The report as text for a person.
    pub fn to_text(&self) -> String {
        let hardware = &self.facts.hardware;
        let vendor = or_unknown(hardware.vendor.as_deref());
        let product = or_unknown(hardware.product.as_deref());
        let cpu = format!(
            "{} x {}",
            hardware.cpus,
            or_unknown(hardware.cpu.as_deref())
        );
        let no_watchdog = "none; the election daemon loads softdog";
        let watchdog = hardware.watchdog.as_deref().unwrap_or(no_watchdog);

        let mut lines = vec![
            row("machine", &format!("{vendor} {product}")),
            row("serial", or_unknown(hardware.serial.as_deref())),
            row("cpu", &cpu),
            row(
                "virtualisation",
                or_unknown(hardware.virtualisation.as_deref()),
            ),
            row("memory", &format!("{} MiB", hardware.memory >> 20)),
            row("kernel", or_unknown(hardware.kernel.as_deref())),
            row("watchdog", watchdog),
            row("proxmox ve", or_unknown(hardware.pve_version.as_deref())),
        ];
        lines.extend(self.facts.nics.iter().map(nic_row));
        lines.extend(self.disks.iter().map(disk_row));
        for shortfall in &self.below_minimum {
            lines.push(format!("below the minimum of a Master: {shortfall}"));
        }
        lines.iter().map(|line| text::line(line) + "\n").collect()
    }
}

fn row(key: &str, value: &str) -> String {
    format!("{key:15} {value}")
}

fn or_unknown(value: Option<&str>) -> &str {
    value.unwrap_or("unknown")
}

fn nic_row(nic: &Nic) -> String {
    let mut words = vec![
        nic.mac.clone(),
        or_unknown(nic.driver.as_deref()).to_owned(),
    ];
    words.extend(nic.path.clone());
    words.push(match (nic.carrier, nic.speed) {
        (Some(true), Some(speed)) => format!("link {speed} Mbit/s"),
        (Some(true), None) => "link".into(),
        (Some(false), _) => "no link".into(),
        (None, _) => "down".into(),
    });

    let mut parts = vec![words.join(" ")];
    if !nic.other_names.is_empty() {
        parts.push(format!("also called {}", nic.other_names.join(", ")));
    }
    if let Some(why) = &nic.unused_reason {
        parts.push(format!("not used: {why}"));
    }
    row(&nic.name, &parts.join("; "))
}

fn disk_row(disk: &Disk) -> String {
    let model = or_unknown(disk.model.as_deref());
    let serial = or_unknown(disk.serial.as_deref());
    let role = if disk.system { " system" } else { "" };
    let value = format!("{} GiB {model} {serial}{role}", disk.size >> 30);
    row(&disk.path.to_string_lossy(), &value)
}
