//! The init system: starts, stops, enables and disables services, and holds Proxmox's back until a
//! node has its identity.
//!
//! The free functions pass each call on to the [`InitSystem`] of the machine.

mod systemd;
mod sysvinit;
#[cfg(test)]
mod tests;
pub mod units;

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
pub(crate) use sysvinit::run_script;
pub use sysvinit::{disable_in_chroot, has_start_link, script_path};

use crate::Platform;

/// The longest that a service may take under [`control`].
const CONTROL_TIMEOUT: Duration = Duration::from_mins(10);

/// The longest that a service may take under [`force`].
const FORCE_TIMEOUT: Duration = Duration::from_mins(3);

/// Exists while Proxmox's services are held back. The package's postinst writes it first.
pub const HELD_SERVICES_FILE: &str = "/var/lib/cias/held";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    Start,
    Stop,
    Restart,
    Reload,
}

impl ServiceAction {
    /// The argument that an init script and `systemctl` take for this action.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload",
        }
    }
}

/// What differs between sysvinit and systemd. A service is named without `.service`.
pub trait InitSystem: Sync {
    fn is_installed(&self, root: &Sysroot, service: &str) -> bool;

    /// Whether `service` is installed and starts at boot.
    fn is_enabled(&self, root: &Sysroot, service: &str) -> bool;

    /// Whether `service` is installed and does not start at boot.
    fn is_disabled(&self, root: &Sysroot, service: &str) -> bool;

    /// Whether init keeps `cias agent` running.
    fn starts_agent(&self, root: &Sysroot) -> bool;

    fn enable(&self, system: &System, service: &str) -> Result<()>;

    fn disable(&self, system: &System, service: &str) -> Result<()>;

    /// See [`can_start`].
    fn can_start(&self, root: &Sysroot, service: &str) -> bool;

    /// See [`forbid`].
    fn forbid(&self, system: &System, service: &str) -> Result<()>;

    /// See [`control`].
    fn control(
        &self,
        system: &System,
        service: &str,
        action: ServiceAction,
    ) -> Result<Option<String>>;

    /// See [`force`].
    fn force(&self, system: &System, service: &str, action: ServiceAction) -> Result<String>;

    /// Proxmox's services that use `/etc/pve`, each after those that it needs.
    fn proxmox_services(&self) -> &'static [&'static str];

    /// Whether `service`, one of [`Self::proxmox_services`], is held back.
    fn is_held(&self, root: &Sysroot, service: &str) -> bool;

    /// Completes the hold that [`HELD_SERVICES_FILE`] records, for one service.
    fn hold(&self, system: &System, service: &str) -> Result<()>;

    /// Undoes [`Self::hold`].
    fn release(&self, system: &System, service: &str) -> Result<()>;

    /// See [`detached`].
    fn detached(&self, daemon: &str, command: Command) -> Command;

    /// Whether the machine is going down. Reads only a tmpfs, so it cannot stall.
    fn is_shutting_down(&self, root: &Sysroot) -> bool;

    /// The services of CIAS, and those that it relies on, that have failed and may simply be
    /// started again. Empty where init does not know.
    fn failed_services(&self, system: &System) -> Result<Vec<String>>;

    /// Whether a daemon of Proxmox VE is down, and not about to start. False for one of the
    /// [`Self::failed_services`].
    fn is_daemon_stopped(&self, system: &System, service: &str) -> Result<bool>;

    /// Whether init is starting a service, or will once those before it have started.
    fn is_start_pending(&self, system: &System, service: &str) -> Result<bool>;

    /// The services whose start has begun and not ended.
    fn starting_services(&self, system: &System) -> Result<Vec<String>>;

    /// The command that prints the end of the system's log, if that is not a plain file.
    fn print_log(&self) -> Option<Command>;

    /// The file whose text is shown above the login prompt.
    fn issue_file(&self) -> &'static str;

    /// See [`program_log_advice`].
    fn program_log_advice(&self, program: &str) -> String;

    /// See [`log_advice`].
    fn log_advice(&self, service: &str) -> String;

    /// See [`command_advice`].
    fn command_advice(&self, service: &str, verb: &str) -> String;
}

/// The init system of the machine at `root`.
pub fn of(root: &Sysroot) -> &'static dyn InitSystem {
    match Platform::of(root) {
        Platform::Pve3 => &sysvinit::SysVInit,
        Platform::Pve9 => &systemd::Systemd,
    }
}

pub fn is_installed(root: &Sysroot, service: &str) -> bool {
    of(root).is_installed(root, service)
}

/// Whether `service` is installed and starts at boot.
pub fn is_enabled(root: &Sysroot, service: &str) -> bool {
    of(root).is_enabled(root, service)
}

/// Whether `service` is installed but disabled.
pub fn is_disabled(root: &Sysroot, service: &str) -> bool {
    of(root).is_disabled(root, service)
}

/// Makes `service` start at boot, without starting it now.
pub fn enable(system: &System, service: &str) -> Result<()> {
    of(&system.root).enable(system, service)
}

/// Keeps `service` from starting at boot, without stopping it now.
pub fn disable(system: &System, service: &str) -> Result<()> {
    of(&system.root).disable(system, service)
}

/// Acts on `service` as a boot would, so a disabled service is not started. Returns the error text
/// if that failed.
pub fn control(system: &System, service: &str, action: ServiceAction) -> Result<Option<String>> {
    of(&system.root).control(system, service, action)
}

/// Acts on `service` even if it is disabled. Returns the error text, which is empty after a
/// success. The caller checks whether the action had its effect.
pub fn force(system: &System, service: &str, action: ServiceAction) -> Result<String> {
    of(&system.root).force(system, service, action)
}

/// Makes `command` start `daemon` so that it outlives the service or the login that runs the
/// command. The daemon also runs on during a shutdown, until `cias end-services` stops it.
pub fn detached(root: &Sysroot, daemon: &str, command: Command) -> Command {
    of(root).detached(daemon, command)
}

/// Whether the init system may start `service` by itself: at boot, or for another service.
pub fn can_start(root: &Sysroot, service: &str) -> bool {
    of(root).can_start(root, service)
}

/// Keeps the init system from ever starting `service`, without stopping it now.
pub fn forbid(system: &System, service: &str) -> Result<()> {
    of(&system.root).forbid(system, service)
}

/// Where an administrator finds what a [`detached`] `program` has logged, for a message.
pub fn program_log_advice(root: &Sysroot, program: &str) -> String {
    of(root).program_log_advice(program)
}

/// Whether the machine is going down.
pub fn is_shutting_down(root: &Sysroot) -> bool {
    of(root).is_shutting_down(root)
}

/// Where an administrator finds the log of `service`, for a message.
pub fn log_advice(root: &Sysroot, service: &str) -> String {
    of(root).log_advice(service)
}

/// What an administrator types to `start`, `stop` or see the `status` of `service`, in backticks.
pub fn command_advice(root: &Sysroot, service: &str, verb: &str) -> String {
    of(root).command_advice(service, verb)
}

/// Proxmox's installed services that use `/etc/pve`, each after those that it needs.
pub fn installed_proxmox_services(root: &Sysroot) -> impl DoubleEndedIterator<Item = &'static str> {
    let services = of(root).proxmox_services().iter().copied();
    services.filter(|service| is_installed(root, service))
}

/// Those of [`installed_proxmox_services`] that are held back now.
pub fn held_proxmox_services(root: &Sysroot) -> impl Iterator<Item = &'static str> {
    installed_proxmox_services(root).filter(|service| of(root).is_held(root, service))
}

/// Whether a boot would start `service`, one of [`installed_proxmox_services`].
pub fn starts_at_boot(root: &Sysroot, service: &str) -> bool {
    is_enabled(root, service) && !of(root).is_held(root, service)
}

/// Keeps Proxmox's services from starting, without stopping them.
pub fn hold_proxmox_services(system: &System) -> Result<()> {
    let root = &system.root;
    // Dependent services first: insserv does not disable one that an enabled script requires.
    let installed: Vec<&str> = installed_proxmox_services(root).rev().collect();
    let list = installed.join("\n") + "\n";
    files::write(&root.path(HELD_SERVICES_FILE), list, 0o644)?;

    for service in installed {
        of(root).hold(system, service)?;
    }
    Ok(())
}

/// Lets Proxmox's services start again, without starting them.
pub fn release_proxmox_services(system: &System) -> Result<()> {
    let root = &system.root;
    for service in held_proxmox_services(root) {
        of(root).release(system, service)?;
    }
    files::remove(&root.path(HELD_SERVICES_FILE))
}
