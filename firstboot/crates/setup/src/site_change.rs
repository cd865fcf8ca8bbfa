//! What a node changes for a new site file, besides what `cias run` then does.
//!
//! Only the difference between two files is carried out, so a setting that an administrator has
//! changed in Proxmox VE stays until its key changes.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::site_file::logins::LoginChanges;
use cias_cluster::site_file::pending_network::{PENDING_NETWORK, PendingNetwork};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::init::{self, ServiceAction};
use cias_platform::{access, clock};
use cias_site::{Site, installed};

use crate::identity::network_change;
use crate::provision::ntp;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Has the name of the time zone. Debian 13 no longer creates it.
const TIMEZONE_FILE: &str = "/etc/timezone";

/// It has no `Debug`, because it holds secrets.
pub struct NodeChanges<'a> {
    old: Site,
    new: &'a Site,
    logins: LoginChanges,
    network: Option<PendingNetwork>,
}

impl<'a> NodeChanges<'a> {
    /// What `new` changes if it replaces this node's site file.
    pub fn brought_by(system: &System, new: &'a Site) -> Result<Self> {
        let old = installed::load(&system.root)?;
        Ok(Self {
            logins: LoginChanges::brought_by(&system.root, new)?,
            network: network_change::plan(system, &old, new)?,
            old,
            new,
        })
    }

    /// Whether the node then awaits a reboot, also for an earlier file.
    pub fn needs_reboot(&self) -> bool {
        self.network.is_some()
    }

    fn new_name_servers(&self) -> Option<&[Ipv4Addr]> {
        let servers = &self.new.network.dns;
        (*servers != self.old.network.dns).then_some(servers)
    }

    fn new_timezone(&self) -> Option<&str> {
        let zone = &self.new.site.timezone;
        (*zone != self.old.site.timezone).then_some(zone)
    }

    /// Refuses what this node could not carry out, or only with harm.
    pub fn require_safe(&self, root: &Sysroot) -> Result<()> {
        self.require_known_timezone(root)?;
        match &self.network {
            Some(pending) => network_change::require_safe(root, pending, self.new),
            None => Ok(()),
        }
    }

    fn require_known_timezone(&self, root: &Sysroot) -> Result<()> {
        match self.new_timezone() {
            Some(zone) if !root.path(&zone_file(zone)).is_file() => {
                Err(ErrorClass::BadInput.error(format!(
                    "site.timezone: this node has no {}: choose a zone of that directory, or update the package tzdata",
                    zone_file(zone)
                )))
            }
            _ => Ok(()),
        }
    }

    /// A sentence for each change that takes effect at once.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = self.logins.describe();
        if let Some(servers) = self.new_name_servers() {
            let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
            lines.push(format!("ask the name servers {}", servers.join(", ")));
        }
        if let Some(zone) = self.new_timezone() {
            lines.push(format!("set the time zone to {zone}"));
        }
        lines
    }

    /// This comes before the file is replaced, because only the old one shows the changes.
    pub fn apply(&self, system: &System) -> Result<()> {
        let root = &system.root;
        self.logins.apply(root)?;
        let mail = access::replace_root_mail(root, &self.old.site.mail, &self.new.site.mail)?;
        // Proxmox VE refuses some addresses that postfix takes.
        if let Some(command) = mail
            && let Err(error) = system.runner.run(&command)
        {
            log::warn!("root keeps the old mail address in Proxmox VE: {error:#}");
        }
        if self.old.network.ntp != self.new.network.ntp {
            ntp::withdraw_servers(root, &self.old.network.ntp)?;
            // `cias run` sets any new servers, and then restarts the daemon.
            if self.new.network.ntp.is_empty() {
                restart(system, clock::time_daemon(root).service)?;
            }
        }

        if let Some(servers) = self.new_name_servers() {
            let path = root.path(RESOLV_CONF);
            let text = files::read_editable(&path)?.unwrap_or_default();
            let text = with_name_servers(&text, &self.old.network.dns, servers);
            files::write(&path, files::encode_lossless(&text), 0o644)?;
            // It runs in a chroot, into which only its start copies that file.
            restart(system, "postfix")?;
        }

        // A node that takes the file as it returns must not be held up by an older tzdata.
        if let Err(error) = self.require_known_timezone(root) {
            log::warn!("{error:#}");
        } else if let Some(zone) = self.new_timezone() {
            set_timezone(root, zone)?;
            // It reads the zone only when it starts.
            restart(system, "cron")?;
        }

        match &self.network {
            Some(pending) => PENDING_NETWORK.write(root, pending),
            None => PENDING_NETWORK.remove(root),
        }
    }
}

fn zone_file(zone: &str) -> String {
    format!("/usr/share/zoneinfo/{zone}")
}

fn set_timezone(root: &Sysroot, zone: &str) -> Result<()> {
    let link = root.path("/etc/localtime.cias");
    files::remove(&link)?;
    files::symlink(&link, &zone_file(zone))?;
    files::rename(&link, &root.path("/etc/localtime"))?;

    if root.try_exists(TIMEZONE_FILE)? {
        files::rewrite(&root.path(TIMEZONE_FILE), format!("{zone}\n"))?;
    }
    Ok(())
}

fn restart(system: &System, service: &str) -> Result<()> {
    if init::is_installed(&system.root, service)
        && let Some(failure) = init::control(system, service, ServiceAction::Restart)?
    {
        log::warn!("{service} has the old setting until it is restarted: {failure}");
    }
    Ok(())
}

/// `/etc/resolv.conf` with the `new` servers in the place of the `old` ones, before any others.
fn with_name_servers(text: &str, old: &[Ipv4Addr], new: &[Ipv4Addr]) -> String {
    let server_of = |line: &str| {
        let word = line.strip_prefix("nameserver")?.split_whitespace().next()?;
        word.parse::<Ipv4Addr>().ok()
    };
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.retain(|line| server_of(line).is_none_or(|it| !old.contains(&it) && !new.contains(&it)));

    let first_other = lines.iter().position(|line| line.starts_with("nameserver"));
    let at = first_other.unwrap_or(lines.len());
    lines.splice(at..at, new.iter().map(|it| format!("nameserver {it}")));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_name_servers_replace_the_sites_and_precede_the_administrators() {
        let (old, new) = ([[10, 0, 0, 1].into()], [[10, 0, 0, 2].into()]);
        for (text, wanted) in [
            ("", "nameserver 10.0.0.2\n"),
            (
                "search a\nnameserver 10.0.0.1",
                "search a\nnameserver 10.0.0.2\n",
            ),
            (
                "# mine\nnameserver fd00::1\nnameserver\t10.0.0.1\nnameserver 10.0.0.11\n",
                "# mine\nnameserver 10.0.0.2\nnameserver fd00::1\nnameserver 10.0.0.11\n",
            ),
        ] {
            assert_eq!(with_name_servers(text, &old, &new), wanted);
            assert_eq!(with_name_servers(wanted, &old, &new), wanted);
        }
    }
}
