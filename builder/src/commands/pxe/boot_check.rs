//! The boot check for network boot: a GRUB image that the firmware loads first. It boots the system
//! disk if any build is installed there, and otherwise loads iPXE or pxelinux. So a server whose
//! first boot device is the network installs only once, even if the list of servers is lost or the
//! ISO is replaced.
//!
//! Under UEFI the order is the other way round: the firmware loads iPXE, and iPXE runs the boot
//! check.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::render::render;
use cias_host::runner::{Command, Runner};
use cias_machine::install::preinstall::marker;
use serde_json::json;

use super::{memory, menu, tftp_root};
use crate::io::host_tools::Grub;
use crate::remaster::boot_check::{
    GRUB_MODULES, MEMDISK_PREFIX, SerialConsole, memdisk_with_config,
};

/// The GRUB modules that are needed besides those of the boot check on an ISO.
const NETWORK_MODULES: [&str; 5] = ["pxe", "tftp", "pxechain", "smbios", "fat"];
/// The GRUB modules of the boot check under UEFI. It has none for the network, so that it leaves
/// iPXE's NIC alone.
const UEFI_MODULES: [&str; 11] = [
    "memdisk", "tar", "normal", "regexp", "test", "echo", "part_gpt", "fat", "chain", "boot",
    "minicmd",
];

/// What GRUB's configuration is made from.
pub(crate) struct NetbootCheckParams<'a> {
    pub(crate) build_id: &'a str,
    pub(crate) serial: Option<SerialConsole>,
    /// The address of the TFTP server.
    pub(crate) server: Ipv4Addr,
    /// The servers that load pxelinux instead of iPXE.
    pub(crate) pxelinux_servers: &'a [Mac],
    /// The memory that a server needs.
    pub(crate) memory_mib: u64,
}

fn render_config(params: &NetbootCheckParams) -> Result<String> {
    let values = json!({
        "build_id": params.build_id,
        "serial": params.serial,
        "server": params.server,
        "pxelinux_servers": params.pxelinux_servers,
        "memory_mib": params.memory_mib,
        "too_small_kib": memory::too_small_kib(params.memory_mib),
        "marker": marker::MARKER_PREFIX,
        "boot_mac_variable": menu::BOOT_MAC_VARIABLE,
        "installed_signal_file": tftp_root::INSTALLED_SIGNAL_FILE,
        "ipxe_file": tftp_root::IPXE_FILE,
        "ipxe_script": tftp_root::IPXE_START_SCRIPT,
        "pxelinux_file": tftp_root::PXELINUX_FILE,
    });
    let template = include_str!("../../../../overlay/templates/pxe-guard.cfg.j2");
    render("pxe-guard.cfg", template, values)
}

/// Makes the boot check, with temporary files below `directory`.
pub(crate) fn make_image(
    runner: &dyn Runner,
    params: &NetbootCheckParams,
    directory: &Path,
) -> Result<Vec<u8>> {
    let call = Grub::locate()?.mkimage("i386-pc-pxe");
    let call = call.args(GRUB_MODULES).args(NETWORK_MODULES);
    run_mkimage(runner, call, &render_config(params)?, directory)
}

/// Makes the boot check for UEFI, with temporary files below `directory`.
pub(crate) fn make_uefi_image(runner: &dyn Runner, directory: &Path) -> Result<Vec<u8>> {
    let config = render(
        "pxe-check-uefi.cfg",
        include_str!("../../../../overlay/templates/pxe-check-uefi.cfg.j2"),
        json!({"marker": marker::MARKER_PREFIX}),
    )?;
    let call = Grub::locate_for_uefi()?.mkimage("x86_64-efi");
    run_mkimage(runner, call.args(UEFI_MODULES), &config, directory)
}

/// Runs a `call` of grub-mkimage so that the image has `config` built in, and returns the image.
fn run_mkimage(
    runner: &dyn Runner,
    call: Command,
    config: &str,
    directory: &Path,
) -> Result<Vec<u8>> {
    let scratch = tempfile::tempdir_in(directory)
        .with_context(|| format!("making a temporary directory in {}", directory.display()))?;
    let memdisk = scratch.path().join("memdisk.tar");
    let image = scratch.path().join("image");
    let archive = memdisk_with_config(config).context("packing GRUB's configuration")?;
    files::write(&memdisk, archive, 0o600)?;

    let call = call
        .args(["-p", MEMDISK_PREFIX, "-m"])
        .arg(memdisk.to_string_lossy())
        .arg("-o")
        .arg(image.to_string_lossy());
    runner.run(&call).context("making the boot check")?;
    std::fs::read(&image).context("reading the boot check")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_configuration_is_a_grub_script_that_names_what_is_there() {
        let mac: [Mac; 1] = ["52:54:00:ca:00:0a".parse().unwrap()];
        let console = SerialConsole {
            unit: 0,
            speed: 9600,
        };
        for (serial, pxelinux_servers) in [(None, &mac[..0]), (Some(console), &mac)] {
            let params = NetbootCheckParams {
                build_id: "00ff",
                serial,
                server: Ipv4Addr::new(10, 0, 0, 1),
                pxelinux_servers,
                memory_mib: 1280,
            };
            let text = render_config(&params).unwrap();

            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), &text).unwrap();
            let check = Command::new("grub-script-check").arg(file.path()).status();
            assert!(check.unwrap().success(), "{text}");
            for wanted in [
                "$device/boot/cias-installed-00ff;",
                "$device/boot/cias-installed-*;",
                "source \"(tftp,10.0.0.1)/installed\"",
                "linux16 \"(tftp,10.0.0.1)/ipxe.lkrn\"",
                "\"$end\" -lt 1228800 ",
            ] {
                assert!(text.contains(wanted), "{wanted} is not in {text}");
            }
            assert_eq!(
                text.contains(&mac[0].to_string()),
                !pxelinux_servers.is_empty()
            );
        }
    }
}
