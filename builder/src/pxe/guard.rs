//! The boot check for network boot: a GRUB image that the firmware loads first. It boots the system
//! disk if this build is installed there, and otherwise loads iPXE or pxelinux. So a server whose
//! first boot device is the network installs only once, even if the list of servers is lost.

use super::dnsmasq::INSTALLED;
use super::folder::{Folder, TFTP};
use super::memory;
use super::register::Register;
use crate::guard::{self, MODULES, PARTS};
use anyhow::{Context, Result};
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::render::render;
use cias_host::runner::{Command, Runner};
use cias_machine::install::preinstall::marker;
use serde::Serialize;
use std::fmt::Write;
use std::path::Path;

/// The GRUB modules that are needed besides those of the boot check on an ISO.
const MORE: [&str; 4] = ["pxe", "tftp", "pxechain", "smbios"];

/// The variables of the template of GRUB's configuration.
#[derive(Serialize)]
pub struct Values<'a> {
    pub serial: Option<guard::Serial>,
    /// The address of the TFTP server.
    pub server: String,
    pub ipxe_file: &'a str,
    /// The script that iPXE runs first.
    pub script: &'a str,
    pub pxelinux_file: &'a str,
    /// The servers that load pxelinux instead of iPXE.
    pub pxelinux: &'a [Mac],
    /// The memory that a server needs, in MiB.
    pub memory: u64,
}

/// Writes the file that the boot check fetches when it has found the installed system. The file
/// lists the servers that reinstall anyway, and its download tells `serve` that a server boots its
/// system.
pub fn write_installed(directory: &Folder, register: &Register) -> Result<()> {
    let machines = register.read()?;
    let mut text = "# Made by cias-builder.\n".to_owned();
    for (mac, _) in machines.iter().filter(|(_, machine)| machine.reinstall) {
        // Writing into a String cannot fail.
        let _ = writeln!(
            text,
            "if [ \"$net_default_mac\" = {mac} ]; then set again=1; fi"
        );
    }
    files::write(&directory.path.join(TFTP).join(INSTALLED), text, 0o644)
}

/// GRUB's configuration for the build `build_id`.
fn config(build_id: &str, values: &Values) -> Result<String> {
    #[derive(Serialize)]
    struct All<'a> {
        marker: String,
        installed: &'a str,
        smallest: u32,
        least: u64,
        #[serde(flatten)]
        values: &'a Values<'a>,
    }
    let marker = format!("{}{build_id}", marker::PREFIX);
    let least = memory::counted(values.memory);
    let all = All {
        marker,
        installed: INSTALLED,
        smallest: memory::SMALLEST,
        least,
        values,
    };
    render(
        "pxe-guard.cfg",
        include_str!("../../../overlay/templates/pxe-guard.cfg.j2"),
        all,
    )
}

/// Writes the boot check for the build `build_id` to `out`, using a temporary file next to it.
pub fn write(runner: &dyn Runner, build_id: &str, values: &Values, out: &Path) -> Result<()> {
    let config = config(build_id, values)?;
    let memdisk = out.with_extension("tar");
    files::write(
        &memdisk,
        guard::archive(&config).context("packing GRUB's configuration")?,
        0o644,
    )?;
    let call = Command::new("grub-mkimage")
        .args([
            "-O",
            "i386-pc-pxe",
            "-d",
            PARTS,
            "-p",
            "(memdisk)/boot/grub",
            "-m",
        ])
        .arg(memdisk.to_string_lossy())
        .arg("-o")
        .arg(out.to_string_lossy())
        .args(MODULES)
        .args(MORE);
    let made = runner.run(&call).context("making the boot check");
    files::remove(&memdisk)?;
    made?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::process::{Command, Stdio};

    #[test]
    fn the_configuration_is_a_grub_script_that_names_what_is_there() {
        let mac: [Mac; 1] = ["52:54:00:ca:00:0a".parse().unwrap()];
        for (serial, pxelinux) in [
            (None, &mac[..0]),
            (
                Some(guard::Serial {
                    unit: 0,
                    speed: 9600,
                }),
                &mac,
            ),
        ] {
            let values = Values {
                serial,
                server: "10.0.0.1".into(),
                ipxe_file: "ipxe.lkrn",
                script: "start.ipxe",
                pxelinux_file: "lpxelinux.0",
                pxelinux,
                memory: 1280,
            };
            let text = config("00ff", &values).unwrap();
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
