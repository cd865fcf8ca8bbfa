//! The installation around Proxmox's automated installer (docs/dev/facts-pve-9.md 3 and 4). This
//! program runs in the place of that installer, and starts it once the disk is chosen and cleared.

mod answer_file;
mod environment;
mod finish;
mod new_pool;
mod rehearsal;
mod run;

use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::console::Console;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_platform::{Platform, installer};
use cias_site::SystemFilesystem;
use cias_site::region::REGION_PATH;
use environment::InstallerEnvironment;

pub(crate) use self::environment::pinned_nic_name;
use super::preinstall::disk_lock::DiskLock;
use super::preinstall::media_check::MediaCheck;
use super::preinstall::{self, KernelArgs, PreinstallOptions, WORK_DIR, preconditions};
use super::unattended::InstallProgress;
use super::{installed_system, site_check};
use crate::facts::disks::{Disk, DiskSource};
use crate::facts::{ServerFacts, nic_rules};

/// Where the install media are mounted.
const MEDIA_DIR: &str = "/cdrom";

/// The log of Proxmox's installer, for messages.
pub(super) const INSTALLER_LOG: &str = "/tmp/install-low-level.log";

/// Without this file Proxmox's script opens a shell after a failure, instead of rebooting.
const REBOOT_ON_ERROR_FILE: &str = "/run/proxmox-reboot-on-error";

/// The countdown before the installed system is started, if the site cannot be read.
const FALLBACK_COUNTDOWN: u16 = 10;

/// A server whose system disks are cleared.
struct PreparedServer {
    disks: Vec<Disk>,
    filesystem: SystemFilesystem,
    answer: String,
    _lock: DiskLock,
}

/// The file with the site's region.
pub(super) fn region_path(root: &Sysroot) -> PathBuf {
    media_root(root).path(REGION_PATH)
}

fn media_root(root: &Sysroot) -> Sysroot {
    Sysroot::new(root.path(MEDIA_DIR))
}

/// Installs the server, or starts its installed system.
pub(super) fn install(
    system: &System,
    console: &mut Console,
    report: &dyn Fn(InstallProgress),
) -> Result<()> {
    let root = &system.root;
    let work_dir = root.path(WORK_DIR);
    files::create_dir(&work_dir, 0o700)?;
    let _log = logging::to_file(&work_dir.join("preinstall.log"))?;
    // After a failure, a person is offered a shell before this program ends.
    files::write(&root.path(REBOOT_ON_ERROR_FILE), "", 0o644)?;

    let kernel_args = KernelArgs::read(root)?;
    if !kernel_args.unattended {
        return Err(ErrorClass::Refused.error(format!(
            "the kernel command line lacks {}, so this server was not booted for an unattended \
             installation: nothing was written; choose the first entry of the boot menu",
            installer::of(Platform::of(root)).kernel_arg("auto")
        )));
    }

    let source = DiskSource::of_this_server(system.runner).with_root(root);
    let server = match prepare(system, &source, console, &kernel_args, report) {
        Ok(server) => server,
        Err(error) => {
            return start_installed_system(system, &source, console, &kernel_args, error);
        }
    };

    let mirror = if server.filesystem.is_mirror() {
        format!("mirror of {}: ", preinstall::join_paths(&server.disks))
    } else {
        String::new()
    };
    let show_line = |line: &str| {
        console.print(&format!("cias: {line}"));
        report(InstallProgress::Installing(&format!("{mirror}{line}")));
    };
    run::run_installer(root, &server.answer, &show_line)?;

    show_line("checking the installed system");
    finish::verify_and_finish(
        system,
        &source,
        &server.disks,
        server.filesystem,
        &region_path(root),
    )?;
    console.print("cias: installation done");
    Ok(())
}

/// Checks all that can be checked, and only then clears the system disk.
fn prepare(
    system: &System,
    source: &DiskSource,
    console: &mut Console,
    kernel_args: &KernelArgs,
    report: &dyn Fn(InstallProgress),
) -> Result<PreparedServer> {
    let root = &system.root;
    let options = PreinstallOptions {
        region: region_path(root),
        lock_path: root.path(WORK_DIR).join("look"),
        ..PreinstallOptions::default()
    };
    // Proxmox's initrd mounts the first media of its release that it finds, which may be the stock
    // ISO.
    if !options.region.exists() {
        return Err(other_media_error("were not built by cias-builder"));
    }
    let (payload, site) = preinstall::read_site_region(&options.region)?;
    ensure_booted_build(kernel_args, &payload.build_id)?;
    site_check::ensure_supported(Platform::of(root), "site.toml", &site)?;

    let facts = ServerFacts::gather_with_rules(root, system.runner, &site.network.ports);
    log::info!("NICs: {}", nic_rules::describe_nics(&facts.nics));
    let site = site.for_server(site.matching_entry(&facts.hardware_id())?);
    let decision = preinstall::decide(system, source, &facts.hardware_id(), &options)?;
    preconditions::check_has_nic(&facts)?;

    let environment = InstallerEnvironment::refresh(system)?;
    for disk in &decision.disks {
        environment.ensure_offers(disk)?;
    }
    if site.install.filesystem.is_zfs() {
        new_pool::ensure_module_loads(system)?;
    }
    environment::ensure_knows_locale(root, &site.site)?;
    let answer = answer_file::render(
        &decision.answers,
        &decision.disks,
        &site,
        &environment.first_known_nic(&facts)?,
        environment.can_pin_nic_names(),
    )?;

    report(InstallProgress::Chosen(&preinstall::join_paths(
        &decision.disks,
    )));
    let media_check = MediaCheck::start(media_root(root), payload);
    rehearsal::check_answer(system, console, &answer)?;
    let lock = preinstall::clear_after_countdown(
        system,
        source,
        &facts,
        console,
        &decision,
        &options,
        Some(media_check),
    )?;
    Ok(PreparedServer {
        disks: decision.disks,
        filesystem: site.install.filesystem,
        answer,
        _lock: lock,
    })
}

fn ensure_booted_build(kernel_args: &KernelArgs, mounted_build: &str) -> Result<()> {
    match &kernel_args.build {
        Some(booted) if booted != mounted_build => Err(other_media_error(&format!(
            "have the build {mounted_build}, and this server booted the build {booted}"
        ))),
        _ => Ok(()),
    }
}

fn other_media_error(difference: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "the install media on {MEDIA_DIR} {difference}: nothing was written; remove all other \
         install media of Proxmox VE, also virtual ones, then start again"
    ))
}

/// The installation did not begin because of `obstacle`. If the server is installed already, it
/// boots its own system instead of waiting for a person.
fn start_installed_system(
    system: &System,
    source: &DiskSource,
    console: &mut Console,
    kernel_args: &KernelArgs,
    obstacle: anyhow::Error,
) -> Result<()> {
    let class = ErrorClass::of(&obstacle);
    if kernel_args.reinstall || class == ErrorClass::Interrupted {
        return Err(obstacle);
    }

    let region = preinstall::read_site_region(&region_path(&system.root)).ok();
    let build_id = region
        .as_ref()
        .map(|(payload, _)| payload.build_id.as_str());
    let found = installed_system::find(system, source, build_id)
        .with_context(|| format!("{obstacle:#}; then, looking for an installed system"))?;
    let Some(disk) = found else {
        return Err(obstacle);
    };

    console.print(&format!("cias: {obstacle:#}"));
    let site_countdown = region.map_or(FALLBACK_COUNTDOWN, |(_, site)| site.install.countdown);
    let countdown = kernel_args.countdown.unwrap_or(site_countdown);
    installed_system::start(system, console, &disk, countdown).map_err(|error| {
        class.error(format!(
            "{obstacle:#}\n*** The installed system on {} was not started: {error:#}",
            disk.path.display()
        ))
    })
}
