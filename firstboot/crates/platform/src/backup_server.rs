//! The backups on a Proxmox Backup Server. They have no path, only a volume such as
//! `pbs:backup/vm/101/2026-01-08T02:00:01Z` (docs/dev/facts-pve-9.md 6.4).

use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_host::runner::{Command, Runner};

use crate::guests::GuestKind;

/// The storage type of a backup server.
pub const PBS_TYPE: &str = "pbs";

/// Proxmox VE gives up on an unreachable server after 7 seconds, and on a slow one after 120.
const LIST_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Debug)]
pub struct ServerBackup {
    pub volume: String,
    pub kind: GuestKind,
    pub guest: u32,
    pub time: SystemTime,
}

impl ServerBackup {
    /// `None` for anything else, such as the path of an archive.
    pub fn parse(volume: &str) -> Option<Self> {
        let (_, name) = volume.split_once(":backup/")?;
        let (kind, guest, time) = match name.split('/').collect::<Vec<_>>()[..] {
            ["vm", guest, time] => (GuestKind::Vm, guest, time),
            ["ct", guest, time] => (GuestKind::Lxc, guest, time),
            _ => return None,
        };
        Some(Self {
            volume: volume.to_owned(),
            kind,
            guest: guest.parse().ok()?,
            time: humantime::parse_rfc3339(time).ok()?,
        })
    }

    /// The command that prints the guest's configuration in this backup.
    pub fn print_config(&self) -> Command {
        Command::new("pvesm").arg("extractconfig").arg(&self.volume)
    }

    /// The command that exempts this backup from pruning, also by the server's own jobs.
    pub fn protect(&self) -> Command {
        let storage = self.volume.split(':').next().unwrap_or_default();
        let path = format!("/nodes/localhost/storage/{storage}/content/{}", self.volume);
        Command::new("pvesh").args(["set", &path, "--protected", "1"])
    }
}

/// The finished backups on `storage`.
pub fn list(runner: &dyn Runner, storage: &str) -> Result<Vec<ServerBackup>> {
    let command = Command::new("pvesm").args(["list", storage]);
    let output = runner.run(&command.timeout(LIST_TIMEOUT))?;
    let finished = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A backup that is still being written is listed with one byte.
        [volume, _, _, size, ..] if size != "1" => ServerBackup::parse(volume),
        _ => None,
    };
    Ok(output.stdout.lines().filter_map(finished).collect())
}
