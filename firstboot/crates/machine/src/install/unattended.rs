//! The unattended installation: choose and clear the disk, run Proxmox's installer headless, and
//! wait for a person if that fails.
#![expect(
    clippy::disallowed_methods,
    reason = "Proxmox's installer is watched while it runs, with failpoints of its own"
)]

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result};
use cias_host::console::Console;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{failpoint, files, logging, text};
use cias_platform::{Platform, installer, programs};
use cias_site::region;
use nix::sys::reboot::{RebootMode, reboot};

use super::preinstall::disk_lock::DiskLock;
use super::preinstall::media_check::MediaCheck;
use super::preinstall::{PreinstallOptions, WORK_DIR};
use super::{auto_installer, kernel_cmdline, preinstall};
use crate::facts::disks::DiskSource;
use crate::facts::{ServerFacts, nic_rules};

const PROXMOX_INSTALLER: &str = "/usr/bin/proxinstall";
pub(super) const PROXMOX_INSTALLER_LOG: &str = "/tmp/install.log";

/// The directory of our `Gtk3` Perl module, which answers the installer's pages.
const FRONT_END_DIR: &str = "/cias/perl";

/// How the front end's lines begin.
const FRONT_END_PREFIX: &str = "cias: ";

/// How far an installation has got, once its disk is prepared.
#[derive(Clone, Copy, Debug)]
pub enum InstallProgress<'a> {
    /// The paths of the system disks, which are still untouched.
    Chosen(&'a str),
    /// Proxmox's installer runs, and has last said this.
    Installing(&'a str),
    /// The server is about to reboot or power off.
    Installed,
    Failed(&'a anyhow::Error),
}

/// Decides, and unless it is a dry run clears the disk and writes the answers. The returned lock
/// keeps other processes off the disks.
pub fn preinstall(options: &PreinstallOptions) -> Result<Option<DiskLock>> {
    let root = Sysroot::default();
    files::create_dir(Path::new(WORK_DIR), 0o700)?;
    let _log = logging::to_file(&Path::new(WORK_DIR).join("preinstall.log"))?;
    let runner = programs::runner();
    let system = System::new(root.clone(), &runner);
    let source = DiskSource::of_this_server(&runner).with_root(&root);

    let (payload, site) = preinstall::read_site_region(&options.region)?;
    let facts = ServerFacts::gather_with_rules(&root, &runner, &site.network.ports);
    log::info!("NICs: {}", nic_rules::describe_nics(&facts.nics));

    let decision = preinstall::decide(&system, &source, &facts.hardware_id(), options)?;
    if options.dry_run {
        print!("{}", text::lines(&preinstall::describe_decision(&decision)));
    }
    // This comes before the check of the install media, which takes minutes.
    preinstall::preconditions::check_has_nic(&facts)?;
    if options.dry_run {
        return Ok(None);
    }

    let mut console = open_console(&root);
    // A region from another path says nothing about these media.
    let is_on_media = options.region == Path::new(region::REGION_PATH);
    let media_check = is_on_media.then(|| MediaCheck::start(root, payload));

    preinstall::apply(
        &system,
        &source,
        &facts,
        &mut console,
        &decision,
        options,
        media_check,
    )
    .map(Some)
}

fn takes_answer_file(root: &Sysroot) -> bool {
    installer::of(Platform::of(root)).takes_answer_file
}

/// The file with the site's region, in the installer whose root is `root`.
pub fn region_path(root: &Sysroot) -> PathBuf {
    if takes_answer_file(root) {
        auto_installer::region_path(root)
    } else {
        region::REGION_PATH.into()
    }
}

/// The whole installation. It returns only when all is installed, or when a person has read why it
/// is not. `report` is told of each change.
pub fn install(root: &Sysroot, report: impl Fn(InstallProgress)) -> Result<()> {
    let mut console = open_console(root);
    console.print("\ncias: unattended installation");

    let (result, installer_log) = if takes_answer_file(root) {
        let runner = programs::runner();
        let system = System::new(root.clone(), &runner);
        let result = auto_installer::install(&system, &mut console, &report);
        (result, auto_installer::INSTALLER_LOG)
    } else {
        (
            install_by_front_end(&console, &report),
            PROXMOX_INSTALLER_LOG,
        )
    };

    if let Err(error) = &result {
        report(InstallProgress::Failed(error));
        console.print(&failure_message(error, installer_log));
        console.offer_shell()?;
    } else {
        report(InstallProgress::Installed);
    }
    result
}

/// Carries out `install.power_off` after a finished installation, unless the answer file has left
/// that to Proxmox's installer.
pub fn power_off(root: &Sysroot) -> Result<()> {
    if takes_answer_file(root) {
        return Ok(());
    }

    open_console(root).print("cias: powering off");
    // The installer has unmounted the new system, and no init runs that could be asked.
    nix::unistd::sync();
    let Err(error) = reboot(RebootMode::RB_POWER_OFF);
    Err(error).context("the server is installed, but did not power off: use its power button")
}

/// Installs by `proxinstall`, whose pages our front end fills in.
fn install_by_front_end(console: &Console, report: &dyn Fn(InstallProgress)) -> Result<()> {
    let options = PreinstallOptions::default();
    let _disk_lock = preinstall(&options)?;
    let (_, site) = preinstall::read_site_region(&options.region)?;

    let runner = programs::quiet_runner();
    let system = System::new(Sysroot::default(), &runner);
    kernel_cmdline::override_cmdline(&system, &site)?;
    let show_line = |line: &str| {
        console.print(&format!("{FRONT_END_PREFIX}{line}"));
        report(InstallProgress::Installing(line));
    };
    let result = run_installer(&show_line, Path::new(PROXMOX_INSTALLER), &options.answers);
    if let Err(error) = kernel_cmdline::restore_cmdline(&system) {
        console.print(&format!("cias: {error:#}"));
    }
    result
}

/// The last message on the screen. The error itself says what to fix.
fn failure_message(error: &anyhow::Error, installer_log: &str) -> String {
    let advice = match ErrorClass::of(error) {
        ErrorClass::Refused => "Fix what it says.",
        ErrorClass::Interrupted => "Restart the server to start again.",
        _ => "Read the logs, then restart the server to start again.",
    };
    format!(
        "\n*** The installation stopped: {error:#}\n*** {advice}\n*** Logs: {WORK_DIR}/preinstall.log, {installer_log}. This server does not reboot by itself."
    )
}

fn open_console(root: &Sysroot) -> Console {
    Console::open(
        &root.path("/dev"),
        &root.read_text("/proc/cmdline").unwrap_or_default(),
    )
}

/// Runs Proxmox's installer `program`, shows the front end's lines as they come, and removes the
/// answers however it ends. A person watches this long command, so it bypasses the runner, which
/// would show nothing until the end.
pub fn run_installer(show_line: &dyn Fn(&str), program: &Path, answers: &Path) -> Result<()> {
    let mut command = Command::new(program);
    command
        .env("PERL5LIB", FRONT_END_DIR)
        .env("CIAS_ANSWERS", answers)
        .env("G_SLICE", "always-malloc")
        .env("HOME", "/")
        .stdin(Stdio::null());

    let mut last_line = String::new();
    let outcome = watch_installer("proxinstall", &mut command, |line| {
        if let Some(line) = line.strip_prefix(FRONT_END_PREFIX) {
            show_line(line);
            line.clone_into(&mut last_line);
        }
    });
    // The password in them was for the installer's page only, but must not stay around.
    let removed = files::remove(answers);
    let status = outcome?;
    removed?;

    if status.success() {
        return Ok(());
    }
    let reason = last_line
        .strip_prefix("installation failed: ")
        .unwrap_or("Proxmox's installer ended without a reason");
    Err(ErrorClass::Failed.error(format!("{reason} ({status})")))
}

/// Runs either of Proxmox's installers, and passes each line of its messages to `on_line` as it
/// comes. The failpoints have its `name`.
pub(super) fn watch_installer(
    name: &str,
    command: &mut Command,
    mut on_line: impl FnMut(&str),
) -> Result<ExitStatus> {
    failpoint::hit(&format!("command {name} before"));
    let mut child = command
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("starting {}", command.get_program().display()))?;

    if let Some(messages) = child.stderr.take() {
        // A read error ends the loop like the end of the output: the exit code tells how the
        // installer ended.
        for line in BufReader::new(messages).split(b'\n').map_while(Result::ok) {
            on_line(&String::from_utf8_lossy(&line));
        }
    }

    let status = child.wait().context("waiting for the installer")?;
    failpoint::hit(&format!("command {name} after"));
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_followed_by_the_advice_to_fix_it() {
        let text = failure_message(
            &ErrorClass::Refused.error("/cias/x on the medium is not what was built"),
            PROXMOX_INSTALLER_LOG,
        );
        assert!(
            text.contains("not what was built\n*** Fix what it says.\n"),
            "{text}"
        );
    }
}
