//! The files that are served by TFTP: the first boot loaders, and what they read.

use std::fmt::Write;
use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::runner::Runner;

use super::boot_check::{self, NetbootCheckParams};
use super::directory::NetbootDir;
use super::handler::BootHandler;
use super::{menu, ownership, pxelinux};
use crate::io::host_tools::{self, HostTool};
use crate::remaster::boot_check::parse_serial_console;

/// The first boot loader: the boot check, which finds out whether the server is installed already.
pub(crate) const BOOT_CHECK_FILE: &str = "cias.0";
/// The first boot loader under UEFI: iPXE with the firmware's driver for the NIC that booted.
pub(crate) const UEFI_IPXE_FILE: &str = "ipxe.efi";
/// The boot check that iPXE runs under UEFI.
pub(crate) const UEFI_BOOT_CHECK_FILE: &str = "cias.efi";
/// The boot check fetches this file when it boots the installed system.
pub(crate) const INSTALLED_SIGNAL_FILE: &str = "installed";
/// iPXE with its own drivers. With the firmware's driver, which pxelinux uses, an image may take an
/// hour.
pub(crate) const IPXE_FILE: &str = "ipxe.lkrn";
/// The script that iPXE runs first when the boot check starts it.
pub(crate) const IPXE_START_SCRIPT: &str = "start.ipxe";
/// pxelinux with HTTP.
pub(crate) const PXELINUX_FILE: &str = "lpxelinux.0";
/// The module that pxelinux needs.
pub(crate) const PXELINUX_MODULE_FILE: &str = "ldlinux.c32";
/// The directory in which pxelinux looks for its menu.
pub(crate) const PXELINUX_MENU_DIR: &str = "pxelinux.cfg";

/// dnsmasq, when it runs as root, serves only files that everybody may read.
const FILE_MODE: u32 = 0o644;

/// Creates the TFTP root and its subdirectory.
pub(crate) fn create(directory: &NetbootDir) -> Result<()> {
    let root = directory.tftp_root();
    for path in [&root, &root.join(PXELINUX_MENU_DIR)] {
        files::create_dir(path, 0o755)?;
        ownership::give_to_directory_owner(path);
    }
    Ok(())
}

/// Writes all files of the TFTP root, so that the boot loaders continue at `handler`. The
/// `pxelinux_servers` load pxelinux instead of iPXE.
pub(crate) fn fill(
    runner: &dyn Runner,
    handler: &BootHandler,
    pxelinux_servers: &[Mac],
) -> Result<()> {
    let directory = &handler.directory;
    create(directory)?;
    let root = directory.tftp_root();
    let write = |name: &str, content: &[u8]| files::write(&root.join(name), content, FILE_MODE);

    let serial = directory.serial.as_ref();
    let params = NetbootCheckParams {
        build_id: &directory.build_id,
        serial: serial.and_then(|value| parse_serial_console(&format!("serial {value}\n"))),
        server: handler.address,
        pxelinux_servers,
        memory_mib: directory.memory_mib,
    };
    let image = boot_check::make_image(runner, &params, &root)?;
    write(BOOT_CHECK_FILE, &image)?;
    write_installed_signal(directory)?;
    if directory.firmwares.has_uefi() {
        let image = boot_check::make_uefi_image(runner, &root)?;
        write(UEFI_BOOT_CHECK_FILE, &image)?;
        copy_if_installed(&host_tools::UEFI_IPXE, &root.join(UEFI_IPXE_FILE))?;
    }

    copy_if_installed(&host_tools::IPXE, &root.join(IPXE_FILE))?;
    let script = menu::ipxe_start_script(&handler.server)?;
    write(IPXE_START_SCRIPT, script.as_bytes())?;

    copy_pxelinux_if_installed(&root.join(PXELINUX_FILE))?;
    copy_if_installed(
        &host_tools::PXELINUX_MODULE,
        &root.join(PXELINUX_MODULE_FILE),
    )?;
    // pxelinux fetches its menu from where it was loaded. This menu redirects it to the web server.
    let menu = format!("{PXELINUX_MENU_DIR}/default");
    let redirect = format!(
        "default net\nprompt 0\nlabel net\nconfig http://{}/{menu}\n",
        handler.server
    );
    write(&menu, redirect.as_bytes())
}

/// Copies a boot loader's file. `serve` has checked that those which it needs are installed.
fn copy_if_installed(tool: &HostTool, target: &Path) -> Result<()> {
    let Some(source) = tool.find() else {
        return Ok(());
    };
    files::write(target, files::read(&source)?, FILE_MODE)
}

fn copy_pxelinux_if_installed(target: &Path) -> Result<()> {
    let Some(source) = host_tools::PXELINUX.find() else {
        return Ok(());
    };
    let shown = source.display();
    let mut loader = files::read(&source)?;
    if let Err(error) = pxelinux::embed_restart_delay(&mut loader) {
        log::warn!(
            "{shown} may take five minutes to restart a server after a crash, because {error}; \
             reinstall its package to shorten that"
        );
    }
    files::write(target, loader, FILE_MODE)
}

/// Writes the file that the boot check fetches when it has found an installed system. The file
/// lists the servers that reinstall anyway, and its download tells `serve` that a server boots its
/// system.
pub(crate) fn write_installed_signal(directory: &NetbootDir) -> Result<()> {
    // The list's lock keeps an older state from being written over a newer one.
    directory.server_list().update(|servers| {
        let mut text = "# Made by cias-builder.\n".to_owned();
        for (mac, server) in servers {
            if server.reinstall {
                writeln!(
                    text,
                    "if [ \"$net_default_mac\" = {mac} ]; then set again=1; fi"
                )?;
            }
        }
        files::write(
            &directory.tftp_root().join(INSTALLED_SIGNAL_FILE),
            text,
            FILE_MODE,
        )
    })?
}
