//! sysvinit, as Debian 7 has it.

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};

use super::{CONTROL_TIMEOUT, FORCE_TIMEOUT, InitSystem, ServiceAction};

/// The services that the package holds back until the node has its identity, each after those that
/// it needs (docs/dev/facts.md 8).
const PROXMOX_SERVICES: [&str; 11] = [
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

/// init's record of the runlevel and the logins.
const UTMP_FILE: &str = "/run/utmp";

/// The size of a `struct utmp` on x86-64.
const UTMP_RECORD_SIZE: usize = 384;

/// The `ut_type` of the record with the runlevel.
const RUN_LVL: [u8; 2] = 1_i16.to_le_bytes();

pub(super) struct SysVInit;

/// The service of `/etc/init.d/NAME`, or of a link such as `/etc/rc2.d/S20NAME`.
fn service_of_script(path: &str) -> Option<&str> {
    path.strip_prefix("/etc/init.d/")
        .or_else(|| path.strip_prefix("/etc/rc")?.split_once(".d/S")?.1.get(2..))
}

impl InitSystem for SysVInit {
    fn starting_services(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        let mut services = Vec::new();
        for pid in root.find_processes(|argv| argv.contains(&"start")) {
            let line = root
                .read_trimmed(&format!("/proc/{pid}/cmdline"))
                .unwrap_or_default();
            services.extend(
                line.split('\0')
                    .find_map(service_of_script)
                    .map(str::to_owned),
            );
        }
        services.sort();
        services.dedup();
        Ok(services)
    }

    fn is_installed(&self, root: &Sysroot, service: &str) -> bool {
        root.exists(&script_path(service))
    }

    fn is_enabled(&self, root: &Sysroot, service: &str) -> bool {
        self.is_installed(root, service) && has_start_link(root, service)
    }

    /// `update-rc.d` turns each start link into a stop link.
    fn is_disabled(&self, root: &Sysroot, service: &str) -> bool {
        self.is_installed(root, service)
            && has_runlevel_link(root, 'K', service)
            && !has_start_link(root, service)
    }

    fn starts_agent(&self, root: &Sysroot) -> bool {
        let inittab = root.read_trimmed("/etc/inittab").unwrap_or_default();
        inittab.lines().any(|line| line.starts_with("cias:"))
    }

    fn enable(&self, system: &System, service: &str) -> Result<()> {
        let command = Command::new("update-rc.d").args([service, "enable"]);
        system.runner.run(&command)?;
        Ok(())
    }

    fn can_start(&self, root: &Sysroot, service: &str) -> bool {
        self.is_enabled(root, service)
    }

    fn forbid(&self, system: &System, service: &str) -> Result<()> {
        self.disable(system, service)
    }

    fn disable(&self, system: &System, service: &str) -> Result<()> {
        let command = Command::new("update-rc.d").args([service, "disable"]);
        system.runner.run(&command)?;
        Ok(())
    }

    fn control(
        &self,
        system: &System,
        service: &str,
        action: ServiceAction,
    ) -> Result<Option<String>> {
        let command = Command::new("invoke-rc.d")
            .args([service, action.as_str()])
            .timeout(CONTROL_TIMEOUT);
        let output = system.runner.output(&command)?;
        Ok((output.code != 0).then(|| output.stderr_summary()))
    }

    fn force(&self, system: &System, service: &str, action: ServiceAction) -> Result<String> {
        run_script(system, &[service, action.as_str()])
    }

    fn proxmox_services(&self) -> &'static [&'static str] {
        &PROXMOX_SERVICES
    }

    fn is_held(&self, root: &Sysroot, service: &str) -> bool {
        self.is_disabled(root, service)
    }

    fn hold(&self, system: &System, service: &str) -> Result<()> {
        if self.is_enabled(&system.root, service) {
            self.disable(system, service)?;
        }
        Ok(())
    }

    fn release(&self, system: &System, service: &str) -> Result<()> {
        self.enable(system, service)
    }

    /// sysvinit ends no daemon for its starter's sake.
    fn detached(&self, _daemon: &str, command: Command) -> Command {
        command
    }

    /// Without a readable utmp the runlevel is unknown, which counts as no shutdown.
    fn is_shutting_down(&self, root: &Sysroot) -> bool {
        std::fs::read(root.path(UTMP_FILE))
            .is_ok_and(|utmp| matches!(runlevel(&utmp), Some(b'0' | b'6')))
    }

    fn failed_services(&self, _system: &System) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// sysvinit has no queue.
    fn is_start_pending(&self, _system: &System, _service: &str) -> Result<bool> {
        Ok(false)
    }

    fn is_daemon_stopped(&self, system: &System, service: &str) -> Result<bool> {
        let root = &system.root;
        // The two proxies keep their pid files in a directory of their user.
        let runs = ["/var/run", "/var/run/pveproxy"].iter().any(|directory| {
            root.is_process_running(&format!("{directory}/{service}.pid"), service)
        });
        Ok(!runs && root.try_exists(&format!("/usr/bin/{service}"))?)
    }

    fn print_log(&self) -> Option<Command> {
        None
    }

    fn issue_file(&self) -> &'static str {
        "/etc/issue"
    }

    fn program_log_advice(&self, program: &str) -> String {
        self.log_advice(program)
    }

    fn log_advice(&self, service: &str) -> String {
        match service {
            "postfix" => "/var/log/mail.log".to_owned(),
            _ => "/var/log/syslog".to_owned(),
        }
    }

    fn command_advice(&self, service: &str, verb: &str) -> String {
        format!("`service {service} {verb}`")
    }
}

/// The init script of `service`.
pub fn script_path(service: &str) -> String {
    format!("/etc/init.d/{service}")
}

/// As [`super::force`], for a script that takes further arguments. `args` begins with the service.
pub(crate) fn run_script(system: &System, args: &[&str]) -> Result<String> {
    let command = Command::new("service")
        .args(args.iter().copied())
        .timeout(FORCE_TIMEOUT);
    Ok(system.runner.output(&command)?.failure())
}

/// Keeps the init script of `service` from running at boot, in the system mounted at `target`.
pub fn disable_in_chroot(runner: &dyn Runner, target: &str, service: &str) -> Result<()> {
    runner.run(&Command::new("chroot").args([target, "update-rc.d", service, "disable"]))?;
    Ok(())
}

/// Whether a runlevel starts the init script of `service`, whether or not that exists.
pub fn has_start_link(root: &Sysroot, service: &str) -> bool {
    has_runlevel_link(root, 'S', service)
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

/// The present runlevel, which is the lowest byte of its record's `ut_pid`.
fn runlevel(utmp: &[u8]) -> Option<u8> {
    utmp.as_chunks::<UTMP_RECORD_SIZE>()
        .0
        .iter()
        .find(|record| record.starts_with(&RUN_LVL))
        .map(|record| record[4])
}
