//! A server that a person installs through the stock boot label, and then uses at its console.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::asserts;
use super::install_run::{self, BOOT, INSTALL, InstallRun};
use crate::guest::{Guest, Start};
use crate::machine::{Machine, Medium};
use crate::site::{PASSWORD, SYSTEM};

/// What the stock X starter prints before the installer's pages.
pub const AT_X: &str = "LAB vendor xinit started with: -- -dpi 96";

/// What the console shows once the lab's key is let in.
pub const LET_IN: &str = "KEY-42";

/// The system's disk, the second one of the bus.
const DISK: &str = "/dev/vdb";

/// A server that is installed by hand.
pub struct ByHand {
    /// The server's hardware.
    pub machine: Machine,
    /// The address that the person enters.
    pub address: &'static str,
    /// The host name that the person enters.
    pub name: &'static str,
    directory: PathBuf,
}

impl ByHand {
    /// The server of the installation.
    pub fn first(run: &InstallRun, name: &'static str, address: &'static str) -> Self {
        Self {
            machine: run.machine.clone(),
            address,
            name,
            directory: run.directory.clone(),
        }
    }

    /// Another server on the same wire, with an empty disk for the system and one for data.
    pub fn second(run: &InstallRun, name: &'static str, address: &'static str) -> Result<Self> {
        let directory = run.directory.join("second");
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making {}", directory.display()))?;
        let disks = [
            install_run::disk(&directory, "DATA3", 2, false)?,
            install_run::disk(&directory, SYSTEM, 8, true)?,
        ];
        let machine = Machine {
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
    pub fn types_the_label<'n>(&self, run: &'n InstallRun) -> Result<Guest<'n>> {
        let how = Start::From(Medium::Cd(&run.iso));
        let mut guest = Guest::start(
            &run.net,
            &self.machine,
            how,
            &self.directory.join("install"),
        )?;
        guest.wait_for("boot: ", BOOT)?;
        guest.send("linux\r")?;
        guest.wait_for(AT_X, BOOT)?;
        Ok(guest)
    }

    /// Fills the stock pages.
    pub fn fills_the_pages(&self, guest: &mut Guest) -> Result<()> {
        let answers = json!({
            "disk": DISK, "country": "Germany", "timezone": "Europe/Berlin", "keymap": "German",
            "password": PASSWORD, "mail": "person@example.com", "fqdn": format!("{}.example.com", self.name),
            "address": self.address, "netmask": "255.0.0.0", "gateway": crate::net::GATEWAY, "dns": crate::net::GATEWAY,
            // An installation by hand has no late command.
            "late_command": "true",
        });
        guest.send(&format!("{answers}\n"))
    }

    /// Waits until the stock installer is done and reboots.
    pub fn is_installed(guest: &mut Guest) -> Result<()> {
        guest.wait_for("cias: installation done", INSTALL)?;
        guest.wait_for_end(BOOT)
    }

    /// Boots the installed system.
    pub fn starts<'n>(&self, run: &'n InstallRun) -> Result<Guest<'n>> {
        Guest::start(
            &run.net,
            &self.machine,
            Start::On,
            &self.directory.join("boot"),
        )
    }

    /// Boots the installed system; the person logs in at the console, and lets the lab's key in.
    pub fn logs_in<'n>(&self, run: &'n InstallRun) -> Result<Guest<'n>> {
        let mut guest = self.starts(run)?;
        guest.wait_for_login(BOOT)?;
        asserts::password_login(&mut guest)?;

        let public = std::fs::read_to_string(run.site.key.with_extension("pub"))
            .context("reading the lab's key")?;
        guest.send(&format!(
            "mkdir -p -m 700 .ssh && echo '{}' >>.ssh/authorized_keys && echo KEY-$((6 * 7))\n",
            public.trim()
        ))?;
        guest.wait_for(LET_IN, BOOT)?;
        Ok(guest)
    }

    /// Standard output of a command at the person's address, which must be `wanted`.
    pub fn says(&self, run: &InstallRun, command: &str, wanted: &str) -> Result<()> {
        self.takes(run, command, "", wanted)
    }

    /// As [`ByHand::says`], with a standard input.
    pub fn takes(&self, run: &InstallRun, command: &str, stdin: &str, wanted: &str) -> Result<()> {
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
