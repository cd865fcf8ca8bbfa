//! A server that a person installs through the stock boot label, and then uses at its console.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::asserts;
use super::install_run::{self, BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun};
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::hardware::{BootMedia, ServerHardware};
use crate::site::{ROOT_PASSWORD, SYSTEM_DISK_SERIAL};

/// What the stock X starter prints before the installer's pages.
pub(crate) const XINIT_STARTED: &str = "LAB vendor xinit started with: -- -dpi 96";

/// What the console shows once the lab's key is let in.
pub(crate) const KEY_ACCEPTED: &str = "KEY-42";

/// The system's disk, the second one of the bus.
const SYSTEM_DEVICE: &str = "/dev/vdb";

/// A server that is installed by hand.
pub(crate) struct ManualInstall {
    /// The server's hardware.
    pub(crate) machine: ServerHardware,
    /// The address that the person enters.
    pub(crate) address: &'static str,
    /// The host name that the person enters.
    pub(crate) name: &'static str,
    directory: PathBuf,
}

impl ManualInstall {
    /// The server that `run` has prepared.
    pub(crate) fn first(run: &InstallRun, name: &'static str, address: &'static str) -> Self {
        Self {
            machine: run.machine.clone(),
            address,
            name,
            directory: run.directory.clone(),
        }
    }

    /// Another server on the same wire, with an empty disk for the system and one for data.
    pub(crate) fn second(
        run: &InstallRun,
        name: &'static str,
        address: &'static str,
    ) -> Result<Self> {
        let directory = run.directory.join("second");
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))?;
        let disks = [
            install_run::disk(&directory, "DATA3", 2, false)?,
            install_run::disk(&directory, SYSTEM_DISK_SERIAL, 8, true)?,
        ];
        let machine = ServerHardware {
            name: "second".into(),
            serial: "LAB-SECOND".into(),
            disks: disks.into(),
            nics: vec!["52:54:00:ca:00:03".into(), "52:54:00:ca:00:04".into()],
            ..run.machine.clone()
        };
        Ok(Self {
            machine,
            address,
            name,
            directory,
        })
    }

    /// Boots the image, and types the stock label.
    pub(crate) fn boot_stock_installer<'n>(&self, run: &'n InstallRun) -> Result<QemuGuest<'n>> {
        let source = BootSource::Media(BootMedia::Cd(&run.iso));
        let mut guest = QemuGuest::start(
            &run.net,
            &self.machine,
            source,
            &self.directory.join("install"),
        )?;
        guest.wait_for("boot: ", BOOT_TIMEOUT)?;
        guest.send("linux\r")?;
        guest.wait_for(XINIT_STARTED, BOOT_TIMEOUT)?;
        Ok(guest)
    }

    /// Fills the stock pages.
    pub(crate) fn fill_installer_pages(&self, guest: &mut QemuGuest) -> Result<()> {
        let answers = json!({
            "disk": SYSTEM_DEVICE, "country": "Germany", "timezone": "Europe/Berlin", "keymap": "German",
            "password": ROOT_PASSWORD, "mail": "person@example.com", "fqdn": format!("{}.example.com", self.name),
            "address": self.address, "netmask": "255.0.0.0", "gateway": crate::net::LAB_ADDRESS, "dns": crate::net::LAB_ADDRESS,
            // An installation by hand has no late command.
            "late_command": "true",
        });
        guest.send(&format!("{answers}\n"))
    }

    /// Waits until the stock installer is done and reboots.
    pub(crate) fn wait_until_installed(guest: &mut QemuGuest) -> Result<()> {
        guest.wait_for("cias: installation done", INSTALL_TIMEOUT)?;
        guest.wait_for_exit(BOOT_TIMEOUT)
    }

    /// Boots the installed system.
    pub(crate) fn power_on<'n>(&self, run: &'n InstallRun) -> Result<QemuGuest<'n>> {
        QemuGuest::start(
            &run.net,
            &self.machine,
            BootSource::Disk,
            &self.directory.join("boot"),
        )
    }

    /// Boots the installed system; the person logs in at the console, and lets the lab's key in.
    pub(crate) fn boot_and_log_in<'n>(&self, run: &'n InstallRun) -> Result<QemuGuest<'n>> {
        let mut guest = self.power_on(run)?;
        guest.wait_for_login(BOOT_TIMEOUT)?;
        asserts::password_login(&mut guest)?;

        let public_key = std::fs::read_to_string(run.site.key.with_extension("pub"))
            .context("reading the lab's key")?;
        guest.send(&format!(
            "mkdir -p -m 700 .ssh && echo '{}' >>.ssh/authorized_keys && echo KEY-$((6 * 7))\n",
            public_key.trim()
        ))?;
        guest.wait_for(KEY_ACCEPTED, BOOT_TIMEOUT)?;
        Ok(guest)
    }

    /// Runs a command on this server over ssh. Its standard output must be `wanted`.
    pub(crate) fn assert_output(
        &self,
        run: &InstallRun,
        command: &str,
        wanted: &str,
    ) -> Result<()> {
        self.assert_output_with_stdin(run, command, "", wanted)
    }

    /// As [`ManualInstall::assert_output`], with a standard input.
    pub(crate) fn assert_output_with_stdin(
        &self,
        run: &InstallRun,
        command: &str,
        stdin: &str,
        wanted: &str,
    ) -> Result<()> {
        let output = run.net.ssh(self.address, &run.site.key, command, stdin)?;
        let found = output.stdout.trim();
        ensure!(
            output.code == 0 && found == wanted,
            "{}: `{command}`: exit code {}, found {found:?}, wanted {wanted:?}: {}",
            self.address,
            output.code,
            output.stderr
        );
        Ok(())
    }
}
