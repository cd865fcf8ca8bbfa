//! The boot check for network boot: a GRUB image that the firmware loads first. It boots the system
//! disk if this build is installed there, and otherwise loads iPXE or pxelinux. So a server whose
//! first boot device is the network installs only once, even if the list of servers is lost.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::render::render;
use cias_host::runner::{Command, Runner};
use cias_machine::install::preinstall::marker;
use serde::Serialize;

use super::directory::{NetbootDir, TFTP_DIR};
use super::dnsmasq::INSTALLED_SIGNAL_FILE;
use super::memory;
use super::server_list::ServerList;
use crate::remaster::boot_check;
use crate::remaster::boot_check::{GRUB_MODULE_DIR, GRUB_MODULES};

/// The GRUB modules that are needed besides those of the boot check on an ISO.
const NETWORK_MODULES: [&str; 4] = ["pxe", "tftp", "pxechain", "smbios"];

/// The variables of the template of GRUB's configuration.
#[derive(Serialize)]
pub struct NetbootCheckParams<'a> {
    pub serial: Option<boot_check::SerialConsole>,
    /// The address of the TFTP server.
    pub server: String,
    pub(crate) ipxe_file: &'a str,
    /// The script that iPXE runs first.
    pub script: &'a str,
    pub(crate) pxelinux_file: &'a str,
    /// The servers that load pxelinux instead of iPXE.
    pub(crate) pxelinux: &'a [Mac],
    /// The memory that a server needs, in MiB.
    pub memory: u64,
}

/// Writes the file that the boot check fetches when it has found the installed system. The file
/// lists the servers that reinstall anyway, and its download tells `serve` that a server boots its
/// system.
pub(crate) fn write_installed_signal(
    directory: &NetbootDir,
    server_list: &ServerList,
) -> Result<()> {
    let machines = server_list.read()?;
    let mut text = "# Made by cias-builder.\n".to_owned();
    for (mac, _) in machines.iter().filter(|(_, machine)| machine.reinstall) {
        // Writing into a String cannot fail.
        let _ = writeln!(
            text,
            "if [ \"$net_default_mac\" = {mac} ]; then set again=1; fi"
        );
    }
    files::write(
        &directory.path.join(TFTP_DIR).join(INSTALLED_SIGNAL_FILE),
        text,
        0o644,
    )
}

/// GRUB's configuration for the build `build_id`.
fn render_config(build_id: &str, values: &NetbootCheckParams) -> Result<String> {
    #[derive(Serialize)]
    struct All<'a> {
        marker: String,
        installed: &'a str,
        smallest: u32,
        least: u64,
        #[serde(flatten)]
        values: &'a NetbootCheckParams<'a>,
    }
    let marker = format!("{}{build_id}", marker::MARKER_PREFIX);
    let least = memory::min_reported_kib(values.memory);
    let all = All {
        marker,
        installed: INSTALLED_SIGNAL_FILE,
        smallest: memory::MIN_PLAUSIBLE_KIB,
        least,
        values,
    };
    render(
        "pxe-guard.cfg",
        include_str!("../../../../overlay/templates/pxe-guard.cfg.j2"),
        all,
    )
}

/// Writes the boot check for the build `build_id` to `out`, using a temporary file next to it.
pub fn write(
    runner: &dyn Runner,
    build_id: &str,
    values: &NetbootCheckParams,
    out: &Path,
) -> Result<()> {
    let config = render_config(build_id, values)?;
    let memdisk = out.with_extension("tar");
    files::write(
        &memdisk,
        boot_check::memdisk_with_config(&config).context("packing GRUB's configuration")?,
        0o644,
    )?;
    let call = Command::new("grub-mkimage")
        .args([
            "-O",
            "i386-pc-pxe",
            "-d",
            GRUB_MODULE_DIR,
            "-p",
            "(memdisk)/boot/grub",
            "-m",
        ])
        .arg(memdisk.to_string_lossy())
        .arg("-o")
        .arg(out.to_string_lossy())
        .args(GRUB_MODULES)
        .args(NETWORK_MODULES);
    let made = runner.run(&call).context("making the boot check");
    files::remove(&memdisk)?;
    made?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_configuration_is_a_grub_script_that_names_what_is_there() {
        let mac: [Mac; 1] = ["52:54:00:ca:00:0a".parse().unwrap()];
        for (serial, pxelinux) in [
            (None, &mac[..0]),
            (
                Some(boot_check::SerialConsole {
                    unit: 0,
                    speed: 9600,
                }),
                &mac,
            ),
        ] {
            let values = NetbootCheckParams {
                serial,
                server: "10.0.0.1".into(),
                ipxe_file: "ipxe.lkrn",
                script: "start.ipxe",
                pxelinux_file: "lpxelinux.0",
                pxelinux,
                memory: 1280,
            };
            let text = render_config("00ff", &values).unwrap();
            let mut check = Command::new("grub-script-check")
                .stdin(Stdio::piped())
                .spawn()
                .unwrap();
            check
                .stdin
                .take()
                .unwrap()
                .write_all(text.as_bytes())
                .unwrap();
            assert!(check.wait().unwrap().success(), "{text}");
            for wanted in [
                "\"$device/boot/cias-installed-00ff\"",
                "source \"(tftp,10.0.0.1)/installed\"",
                "linux16 \"(tftp,10.0.0.1)/ipxe.lkrn\"",
                "\"$end\" -lt 1228800 ",
            ] {
                assert!(text.contains(wanted), "{wanted} is not in {text}");
            }
            assert_eq!(text.contains(&mac[0].to_string()), !pxelinux.is_empty());
        }
    }
}
