//! The server of a ZFS scenario. Each step powers it on and ends with a power cut, so only files
//! pass from one step to the next, and a run can begin at any of them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use toml_edit::{DocumentMut, value};

use crate::backends::qemu::hardware::{DiskFault, VirtualDisk};
use crate::backends::qemu::modern_board::Firmware;
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{self, BOOT_TIMEOUT, InstallRun};
use crate::harness::workstation::{path_arg, run_script};
use crate::phases::PhaseTimes;
use crate::scenarios::pve9_install;
use crate::site::{self, LabSite, SYSTEM_DISK_SERIAL};
use crate::{wait, zfs};

/// Names the first step. If it is set, the disks are also saved after each step.
const STEP_VARIABLE: &str = "CIAS_LAB_STEP";

const DISK_GIB: u64 = 10;

/// What a step has shown once it has passed, and the step.
pub(super) type Step = (&'static str, fn(&mut ZfsServer) -> Result<()>);

pub(super) struct ZfsServer {
    pub(super) lab: Lab,
    pub(super) run: InstallRun,
    pub(super) firmware: Firmware,
    first_step: Option<usize>,
}

/// The stable path of the disk with this serial number.
pub(super) fn disk_path(serial: &str) -> String {
    format!("/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_{serial}")
}

impl ZfsServer {
    /// Builds the install media. The server has no disks yet.
    pub(super) fn prepare(
        lab: &Lab,
        name: &str,
        firmware: Firmware,
        change_site: impl FnOnce(&mut DocumentMut),
    ) -> Result<Self> {
        let first_step = std::env::var(STEP_VARIABLE).ok().map(|text| text.parse());
        let first_step = first_step.transpose().context(STEP_VARIABLE)?;
        let lab = zfs::add_to(lab)?;
        let directory = lab.directory.join(name);
        if matches!(first_step, None | Some(0)) {
            site::make(&lab.programs, &directory, |site| {
                site["install"]["countdown"] = value(1);
                change_site(site);
            })?;
        }
        let site = LabSite::in_directory(&directory);
        let iso = directory.join("cluster.iso");
        site::remaster(&lab.programs, &lab.base, &site, &iso)?;
        run_script(r#"rm -f "$1"/*.raw"#, &[&path_arg(&directory)])?;

        let mut run = InstallRun::from_iso(&lab, name, site, iso, Vec::new())?;
        pve9_install::use_modern_board(&mut run, firmware, 512)?;
        Ok(Self {
            lab,
            run,
            firmware,
            first_step,
        })
    }

    pub(super) fn take_steps(mut self, steps: &[Step]) -> Result<()> {
        let first = self.first_step.unwrap_or(0);
        ensure!(
            first < steps.len(),
            "{STEP_VARIABLE}: there is no step {first}"
        );
        if first > 0 {
            self.copy_state(&format!("before-{first}"), ".")?;
        }

        let mut phases = PhaseTimes::begin();
        for (number, (name, step)) in steps.iter().enumerate().skip(first) {
            let title = format!("step {number}, {name}");
            self.run.machine.slow_motion = None;
            step(&mut self).context(title.clone())?;
            phases.note(&title);
            if self.first_step.is_some() {
                self.copy_state(".", &format!("before-{}", number + 1))?;
            }
        }
        Ok(())
    }

    /// Copies the disks and UEFI's variables between two directories of the scenario.
    pub(super) fn copy_state(&self, from: &str, to: &str) -> Result<()> {
        let script =
            r#"shopt -s nullglob; cd "$1"; mkdir -p "$3"; cp --sparse=always "$2"/*.{raw,fd} "$3""#;
        run_script(script, &[&path_arg(&self.run.directory), from, to])?;
        Ok(())
    }

    /// Leaves only these disks in the server. One that it has never had is blank.
    pub(super) fn insert(&mut self, serials: &[&str]) -> Result<()> {
        self.run.machine.disks.clear();
        for &serial in serials {
            let image = self.run.directory.join(format!("{serial}.raw"));
            if !image.exists() {
                install_run::disk(&self.run.directory, serial, DISK_GIB, false)?;
            }
            self.run.machine.disks.push(VirtualDisk {
                image,
                serial: serial.to_owned(),
                is_bootable: serial.starts_with(SYSTEM_DISK_SERIAL),
                fault: DiskFault::None,
            });
        }
        Ok(())
    }

    pub(super) fn fingerprint(&self, serial: &str) -> Result<String> {
        asserts::fingerprint(self.run.disk_image(serial)?)
    }

    /// Boots with these disks through the install media, runs `work` once the node is ready, and
    /// cuts the power.
    pub(super) fn boot_with(
        &mut self,
        serials: &[&str],
        work: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        self.insert(serials)?;
        self.run.machine.slow_motion = Some(SlowMotion::for_zfs_root());
        let mut guest = pve9_install::boot_through_boot_check(&self.run)?;
        guest.wait_until("status done over ssh", BOOT_TIMEOUT * 2, |_| {
            self.let_node_work()?;
            Ok(self.run.node().is_done()?.then_some(()))
        })?;
        work(self)
    }

    /// Each question takes much of an emulated node's time. This pause keeps the connection open.
    fn let_node_work(&self) -> Result<()> {
        self.run.node().try_run("sleep 5").map(drop)
    }

    /// Repeats a command until it succeeds.
    pub(super) fn wait_for(&self, command: &str) -> Result<()> {
        self.retry(|| self.run.node().run(command).map(drop))
    }

    /// Waits until the doctor's findings about ZFS and ESPs are one for each of these texts.
    pub(super) fn wait_for_findings(&self, wanted: &[&str]) -> Result<()> {
        self.retry(|| {
            let report = self
                .run
                .node()
                .run("cias doctor --patient --json || [ $? = 1 ]")?;
            let report: Value = serde_json::from_str(&report)?;
            let findings = report["findings"]
                .as_array()
                .context("reading the findings")?;
            let mut found = Vec::new();
            for finding in findings {
                let kind = finding["kind"].as_str().unwrap_or_default();
                ensure!(
                    !["slow", "silent"].contains(&kind),
                    "the node was not examined: {finding}"
                );
                let text = finding["found"].as_str().context("reading a finding")?;
                if ["ZFS", "ESP", "rpool"]
                    .iter()
                    .any(|word| text.contains(word))
                {
                    found.push(text);
                }
            }
            let is_found = |part: &&str| found.iter().any(|text| text.contains(part));
            ensure!(
                found.len() == wanted.len() && wanted.iter().all(is_found),
                "wanted the findings {wanted:?} in {report}"
            );
            eprintln!("lab: the doctor finds {found:?}");
            Ok(())
        })
    }

    /// Repeats `check` until it passes, and prints each new reason why it does not.
    fn retry(&self, check: impl Fn() -> Result<()>) -> Result<()> {
        let mut reason = String::new();
        let passed = wait::until(BOOT_TIMEOUT, || {
            let Err(error) = check() else {
                return Ok(Some(()));
            };
            let text = format!("{error:#}");
            if text != reason {
                eprintln!("lab: not yet: {text}");
                reason = text;
            }
            self.let_node_work()?;
            Ok(None)
        })?;
        passed.ok_or_else(|| wait::DeadlineMissed(reason).into())
    }
}
