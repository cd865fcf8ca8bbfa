//! systemd, as Debian 13 has it (docs/dev/facts-pve-9.md 6.1).

use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::clock;
use cias_host::runner::{Command, Output};
use cias_host::system::{Sysroot, System};

use super::{CONTROL_TIMEOUT, FORCE_TIMEOUT, HELD_SERVICES_FILE, InitSystem, ServiceAction};

/// Proxmox's services that use `/etc/pve`, each after those that it needs. `pve-firewall` is not
/// among them, because stopping it would open the node. `pve-guests` starts it.
pub(super) const PROXMOX_SERVICES: [&str; 10] = [
    "pve-cluster",
    "corosync",
    "pvedaemon",
    "pvestatd",
    "pveproxy",
    "spiceproxy",
    "pve-ha-crm",
    "pve-ha-lrm",
    GUESTS_SERVICE,
    SCHEDULER_SERVICE,
];

/// Starts the guests at boot, for which it waits for quorum without a time limit, and shuts them
/// down when it stops. Only another unit's dependency can start or stop it.
const GUESTS_SERVICE: &str = "pve-guests";

/// Starts after [`GUESTS_SERVICE`], and so may wait just as long.
const SCHEDULER_SERVICE: &str = "pvescheduler";

/// The services beside our own whose failure matters. Not among them are `pve-cluster` and
/// `corosync`, whose start is safe only after a look at the other nodes.
const NEEDED_SERVICES: [&str; 13] = [
    "chrony",
    "keepalived",
    "postfix",
    "pve-firewall",
    "pve-ha-crm",
    "pve-ha-lrm",
    "pvedaemon",
    "pveproxy",
    "pvescheduler",
    "pvestatd",
    "spiceproxy",
    "ssh",
    "watchdog-mux",
];

/// The administrator's units, and those of packages.
const UNIT_DIRS: [&str; 2] = ["/etc/systemd/system", "/usr/lib/systemd/system"];

/// `cias-shutdown-notice.service` creates this file when a shutdown begins.
pub(super) const SHUTDOWN_MARKER: &str = "/run/cias/shutting-down";

pub(super) struct Systemd;

impl InitSystem for Systemd {
    fn is_installed(&self, root: &Sysroot, service: &str) -> bool {
        UNIT_DIRS
            .iter()
            .any(|dir| root.exists(&format!("{dir}/{service}.service")))
    }

    fn is_enabled(&self, root: &Sysroot, service: &str) -> bool {
        self.is_installed(root, service) && is_wanted(root, service) && !is_masked(root, service)
    }

    fn is_disabled(&self, root: &Sysroot, service: &str) -> bool {
        self.is_installed(root, service) && !self.is_enabled(root, service)
    }

    /// The package owns the link that enables the unit.
    fn starts_agent(&self, root: &Sysroot) -> bool {
        self.is_installed(root, "cias-agent")
    }

    fn enable(&self, system: &System, service: &str) -> Result<()> {
        system.runner.run(&systemctl("enable", service))?;
        Ok(())
    }

    fn disable(&self, system: &System, service: &str) -> Result<()> {
        system.runner.run(&systemctl("disable", service))?;
        Ok(())
    }

    /// A disabled unit is still started by each unit that wants it.
    fn can_start(&self, root: &Sysroot, service: &str) -> bool {
        self.is_installed(root, service) && !is_masked(root, service)
    }

    fn forbid(&self, system: &System, service: &str) -> Result<()> {
        system.runner.run(&systemctl("mask", service))?;
        Ok(())
    }

    fn control(
        &self,
        system: &System,
        service: &str,
        action: ServiceAction,
    ) -> Result<Option<String>> {
        let is_enabled = self.is_enabled(&system.root, service);
        let output = match action {
            ServiceAction::Start if !is_enabled => return Ok(None),
            ServiceAction::Restart if !is_enabled => {
                let command = systemctl("try-restart", service).timeout(CONTROL_TIMEOUT);
                system.runner.output(&command)?
            }
            _ => run_action(system, service, action, CONTROL_TIMEOUT)?,
        };
        Ok((output.code != 0).then(|| output.stderr_summary()))
    }

    fn force(&self, system: &System, service: &str, action: ServiceAction) -> Result<String> {
        Ok(run_action(system, service, action, FORCE_TIMEOUT)?.failure())
    }

    fn proxmox_services(&self) -> &'static [&'static str] {
        &PROXMOX_SERVICES
    }

    fn is_held(&self, root: &Sysroot, _service: &str) -> bool {
        root.exists(HELD_SERVICES_FILE)
    }

    /// The file is the whole hold: the drop-ins of [`super::units`] have it as a condition.
    /// Disabling a unit would not do, since each unit that wants it still starts it.
    fn hold(&self, _system: &System, _service: &str) -> Result<()> {
        Ok(())
    }

    fn release(&self, _system: &System, _service: &str) -> Result<()> {
        Ok(())
    }

    /// A scope is a control group of its own, in which the command runs as the caller's child.
    /// Without default dependencies, a shutdown does not stop it before the guests.
    fn detached(&self, daemon: &str, command: Command) -> Command {
        // The scope of an earlier start may still have processes, so each needs its own name.
        let name = daemon.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let unique = clock::monotonic().as_micros();
        let wrapper = Command::new("systemd-run")
            .args(["--scope", "--quiet", "--collect", "--expand-environment=no"])
            .arg("--property=DefaultDependencies=no")
            .arg(format!("--unit=cias-{name}-{unique}"))
            .arg("--");
        command.wrapped_in(wrapper.program(), wrapper.arguments())
    }

    fn is_shutting_down(&self, root: &Sysroot) -> bool {
        root.exists(SHUTDOWN_MARKER)
    }

    fn failed_services(&self, system: &System) -> Result<Vec<String>> {
        let mut services = services_in_state(system, "failed")?;
        services
            .retain(|name| name.starts_with("cias-") || NEEDED_SERVICES.contains(&name.as_str()));
        Ok(services)
    }

    fn is_daemon_stopped(&self, system: &System, service: &str) -> Result<bool> {
        Ok(
            unit_state(system, service)? == "inactive"
                && !self.is_start_pending(system, service)?,
        )
    }

    fn is_start_pending(&self, system: &System, service: &str) -> Result<bool> {
        let command = systemctl("list-jobs", &format!("{service}.service")).arg("--no-legend");
        let jobs = system.runner.run(&command)?.stdout;
        Ok(jobs.split_whitespace().any(|word| word == "start"))
    }

    fn starting_services(&self, system: &System) -> Result<Vec<String>> {
        services_in_state(system, "activating")
    }

    /// About a megabyte, which may span several boots.
    fn print_log(&self) -> Option<Command> {
        let options = ["--no-pager", "--output=short-iso", "--lines=8000"];
        Some(Command::new("journalctl").args(options))
    }

    /// `pvebanner` overwrites `/etc/issue`, and agetty shows this file below that.
    fn issue_file(&self) -> &'static str {
        "/etc/issue.d/cias.issue"
    }

    fn program_log_advice(&self, program: &str) -> String {
        format!("`journalctl -t {program}`")
    }

    fn log_advice(&self, service: &str) -> String {
        format!("`journalctl -u {service}`")
    }

    fn command_advice(&self, service: &str, verb: &str) -> String {
        format!("`systemctl {verb} {service}`")
    }
}

fn services_in_state(system: &System, state: &str) -> Result<Vec<String>> {
    let command = Command::new("systemctl").args([
        "list-units",
        &format!("--state={state}"),
        "--type=service",
        "--plain",
        "--no-legend",
    ]);
    let listing = system.runner.run(&command)?.stdout;
    Ok(listing
        .lines()
        .filter_map(|line| line.split_whitespace().next()?.strip_suffix(".service"))
        .map(str::to_owned)
        .collect())
}

fn unit_state(system: &System, service: &str) -> Result<String> {
    let output = system.runner.output(&systemctl("is-active", service))?;
    let state = output.stdout.trim();
    ensure!(
        output.code == 0 || !state.is_empty(),
        "asking systemd about {service}: {}",
        output.failure()
    );
    Ok(state.to_owned())
}

fn systemctl(verb: &str, service: &str) -> Command {
    Command::new("systemctl").args([verb, service])
}

fn run_action(
    system: &System,
    service: &str,
    action: ServiceAction,
    timeout: Duration,
) -> Result<Output> {
    if matches!(action, ServiceAction::Start | ServiceAction::Restart) {
        // After some quick failures systemd refuses a start, even if their cause is gone. The reset
        // itself fails for a unit that is not loaded, which is harmless.
        system.runner.output(&systemctl("reset-failed", service))?;
    }

    let command = match (service, action) {
        (GUESTS_SERVICE, ServiceAction::Start) => {
            transient_unit(&["--property=Wants=pve-guests.service"])
        }
        // Of two ordered units, systemd stops the one before it starts the other.
        (GUESTS_SERVICE, ServiceAction::Stop) => transient_unit(&[
            "--property=Conflicts=pve-guests.service",
            "--property=Before=pve-guests.service",
        ]),
        (SCHEDULER_SERVICE, ServiceAction::Start | ServiceAction::Restart) => {
            systemctl(action.as_str(), service).arg("--no-block")
        }
        _ => systemctl(action.as_str(), service),
    };
    system.runner.output(&command.timeout(timeout))
}

/// The command that runs an empty unit for the sake of its `dependencies`.
fn transient_unit(dependencies: &[&str]) -> Command {
    Command::new("systemd-run")
        .args(["--quiet", "--collect", "--service-type=oneshot"])
        .args(dependencies.iter().copied())
        .args(["--", "true"])
}

/// Whether a target has a link to `service`, such as `systemctl enable` makes.
fn is_wanted(root: &Sysroot, service: &str) -> bool {
    UNIT_DIRS.iter().any(|dir| {
        root.list_dir(dir)
            .iter()
            .filter(|name| name.ends_with(".target.wants"))
            .any(|wants| root.exists(&format!("{dir}/{wants}/{service}.service")))
    })
}

/// Whether the unit is a link to `/dev/null`.
fn is_masked(root: &Sysroot, service: &str) -> bool {
    root.link_target_name(&format!("/etc/systemd/system/{service}.service"))
        .is_some_and(|target| target == "null")
}
