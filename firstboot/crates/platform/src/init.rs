//! sysvinit: starts, stops, enables and disables services, and knows which of Proxmox's are held
//! back until a node has its identity.

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};

/// The longest that a script may take under [`control`].
const CONTROL_TIMEOUT: Duration = Duration::from_mins(10);

/// The longest that a script may take under [`force`].
const FORCE_TIMEOUT: Duration = Duration::from_mins(3);

/// The services that the package holds back until the node has its identity, each after those that
/// it needs (docs/facts.md 8).
pub(crate) const PROXMOX_SERVICES: [&str; 11] = [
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

/// Lists the services that the package has held back (overlay/debian/postinst), so that removing
/// the package can release them.
pub const HELD_SERVICES_FILE: &str = "/var/lib/cias/held";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    Start,
    Stop,
    Restart,
    Reload,
}

impl ServiceAction {
    /// The argument that an init script takes for this action.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload",
        }
    }
}

/// The init script of `service`.
pub fn script_path(service: &str) -> String {
    format!("/etc/init.d/{service}")
}

pub fn is_installed(root: &Sysroot, service: &str) -> bool {
    root.exists(&script_path(service))
}

/// Runs the script of `service` as a boot would, so a disabled service is not started. Returns the
/// script's error text if it failed.
pub fn control(system: &System, service: &str, action: ServiceAction) -> Result<Option<String>> {
    let command = invoke_rc(service, action).timeout(CONTROL_TIMEOUT);
    let output = system.runner.output(&command)?;
    if output.code == 0 {
        return Ok(None);
    }
    Ok(Some(output.stderr_summary()))
}

pub(crate) fn invoke_rc(service: &str, action: ServiceAction) -> Command {
    Command::new("invoke-rc.d").args([service, action.as_str()])
}

/// Runs the script of `service` even if the service is disabled. Returns the script's error text,
/// which is empty after a success. The caller checks whether the action had its effect.
pub fn force(system: &System, service: &str, action: ServiceAction) -> Result<String> {
    run_script(system, &[service, action.as_str()])
}

/// As [`force`], for a script that takes further arguments. `args` begins with the service.
pub(crate) fn run_script(system: &System, args: &[&str]) -> Result<String> {
    let command = Command::new("service")
        .args(args.iter().copied())
        .timeout(FORCE_TIMEOUT);
    Ok(system.runner.output(&command)?.failure())
}

/// Makes `service` start at boot, without starting it now.
pub fn enable(runner: &dyn Runner, service: &str) -> Result<()> {
    runner.run(&Command::new("update-rc.d").args([service, "enable"]))?;
    Ok(())
}

/// Keeps `service` from starting at boot, without stopping it now.
pub fn disable(runner: &dyn Runner, service: &str) -> Result<()> {
    runner.run(&Command::new("update-rc.d").args([service, "disable"]))?;
    Ok(())
}

/// As [`disable`], in the system that is mounted at `target`.
pub fn disable_in_chroot(runner: &dyn Runner, target: &str, service: &str) -> Result<()> {
    runner.run(&Command::new("chroot").args([target, "update-rc.d", service, "disable"]))?;
    Ok(())
}

/// The services of [`PROXMOX_SERVICES`] that are installed, in that order.
pub fn installed_proxmox_services(root: &Sysroot) -> impl DoubleEndedIterator<Item = &'static str> {
    PROXMOX_SERVICES
        .into_iter()
        .filter(|service| is_installed(root, service))
}

/// The services of [`PROXMOX_SERVICES`] that are disabled now.
pub fn held_proxmox_services(root: &Sysroot) -> impl Iterator<Item = &'static str> {
    PROXMOX_SERVICES
        .into_iter()
        .filter(|service| is_disabled(root, service))
}

/// Whether `service` is installed but disabled: [`disable`] turns each start link into a stop link.
pub fn is_disabled(root: &Sysroot, service: &str) -> bool {
    is_installed(root, service)
        && has_runlevel_link(root, 'K', service)
        && !is_enabled(root, service)
}

/// Whether `service` is installed and starts at boot.
pub fn is_enabled(root: &Sysroot, service: &str) -> bool {
    is_installed(root, service) && has_runlevel_link(root, 'S', service)
}

/// Whether a multi-user runlevel has a link such as `S20service`, where `S` is the `prefix`.
fn has_runlevel_link(root: &Sysroot, prefix: char, service: &str) -> bool {
    (2..=5)
        .flat_map(|level| root.list_dir(&format!("/etc/rc{level}.d")))
        .any(|link| {
            link.strip_prefix(prefix).is_some_and(|rest| {
                rest.trim_start_matches(|c: char| c.is_ascii_digit()) == service
            })
        })
}

/// As [`is_enabled`], but without asking whether the script itself exists.
pub fn has_start_link(root: &Sysroot, service: &str) -> bool {
    has_runlevel_link(root, 'S', service)
}
