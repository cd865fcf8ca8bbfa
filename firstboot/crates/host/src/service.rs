//! The services of sysvinit: which start at a boot, and those of Proxmox VE that are held back until a node
//! has its identity.

use std::time::Duration;

use anyhow::Result;

use super::runner::Command;
use super::system::{Sysroot, System};

/// The longest that a boot script may take.
const LIMIT: Duration = Duration::from_mins(10);

/// The services that the package holds back until the identity is settled, each after those that it needs
/// (docs/facts.md 8).
pub const HELD: [&str; 11] = [
    "pve-cluster",
    "cman",
    "clvm",
    "pvedaemon",
    "pvestatd",
    "pveproxy",
    "spiceproxy",
    "qemu-server",
    "vz",
    "pve-manager",
    "rgmanager",
];

/// Those of [`HELD`] that are installed, in that order.
pub fn installed(root: &Sysroot) -> impl DoubleEndedIterator<Item = &'static str> {
    HELD.into_iter()
        .filter(|service| root.has(&format!("/etc/init.d/{service}")))
}

/// Has the boot script of `service` do `word` as at a boot, and returns its complaint, if it failed.
pub fn invoke(system: &System, service: &str, word: &str) -> Result<Option<String>> {
    let output = system.runner.output(
        &Command::new("invoke-rc.d")
            .args([service, word])
            .limit(LIMIT),
    )?;
    Ok((output.code != 0).then(|| output.complaint()))
}

/// The list of services that the package held back (overlay/debian/postinst); its removal releases them
/// again.
pub const HELD_LIST: &str = "/var/lib/cias/held";

/// Those that are held back now.
pub fn held(root: &Sysroot) -> impl Iterator<Item = &'static str> {
    HELD.into_iter().filter(|service| is_held(root, service))
}

/// Is `service` installed but kept from starting? `update-rc.d disable` turns each of its start links into a
/// stop link.
pub fn is_held(root: &Sysroot, service: &str) -> bool {
    root.has(&format!("/etc/init.d/{service}"))
        && has_link(root, 'K', service)
        && !starts(root, service)
}

/// Has `service` a start link in a runlevel that a node works in?
pub fn starts(root: &Sysroot, service: &str) -> bool {
    root.has(&format!("/etc/init.d/{service}")) && has_link(root, 'S', service)
}

fn has_link(root: &Sysroot, kind: char, service: &str) -> bool {
    (2..=5)
        .flat_map(|level| root.names(&format!("/etc/rc{level}.d")))
        .any(|link| {
            link.strip_prefix(kind).is_some_and(|rest| {
                rest.trim_start_matches(|c: char| c.is_ascii_digit()) == service
            })
        })
}
