//! Power cuts during an installation: QEMU is killed at moments that a seed chooses.

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use super::boot_check::INSTALLED_SYSTEM_FOUND;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun, PHASES_FILE};
use crate::harness::{asserts, install_run};
use crate::phases::PhaseTimes;
use crate::site::FOUNDER_SERIAL;

/// Environment variable with the seed; without it the seed is 1.
const SEED_VARIABLE: &str = "CIAS_LAB_SEED";

/// Cuts at moments that the seed chooses.
const RANDOM_CUTS: u32 = 2;

/// Cuts the power up to twice while the stock installer runs, at moments that the seed chooses, and
/// once right after the marker was written. The install media stay in: a half-done installation
/// starts afresh, a finished one boots.
pub(crate) fn install(lab: &Lab) -> Result<()> {
    const NAME: &str = "power-cut-install";
    /// The share of an installation in which the disk is written, between the boot of the media and
    /// the reset.
    const WRITING: f64 = 0.7;
    /// The marker is written between these two lines, so after a cut there either way on is right.
    const LAST_STEP: &str = "cias: settings of the site";
    const DONE: &str = "cias: installation done";

    let seed = seed()?;
    let usual =
        PhaseTimes::total_duration(&install_run::ensure_installation(lab)?.join(PHASES_FILE))?;
    let run = InstallRun::prepare(lab, NAME, FOUNDER_SERIAL, |_| ())?;
    run.put_foreign_data()?;

    let mut before = String::new();
    let mut rounds = 0..RANDOM_CUTS;
    loop {
        let mut guest = run.boot_image()?;
        let is_found =
            guest.wait_until("installer or installed system", BOOT_TIMEOUT, |guest| {
                let console = guest.console();
                let is_found = console.contains(INSTALLED_SYSTEM_FOUND);
                Ok((is_found || console.contains("Erasing")).then_some(is_found))
            })?;
        if is_found {
            ensure!(
                before.contains(LAST_STEP),
                "an unfinished installation was booted:\n{before}"
            );
            guest.wait_for_login(BOOT_TIMEOUT)?;
            return check_installation_complete(&run, &mut guest);
        }

        ensure!(
            !before.contains(DONE),
            "the installer ran again on a finished system:\n{before}"
        );
        if let Some(round) = rounds.next() {
            let moment = usual.mul_f64(WRITING * seeded_fraction(seed, NAME, round));
            eprintln!("lab: {NAME}: seed {seed}: power cut {moment:.1?} after the countdown began");
            std::thread::sleep(moment);
        } else {
            guest.wait_for(DONE, INSTALL_TIMEOUT)?;
        }
        before = guest.console();
    }
}

/// Checks what the installer does after its long steps.
fn check_installation_complete(run: &InstallRun, guest: &mut QemuGuest) -> Result<()> {
    asserts::wait_until_done(run, guest)?;
    let node = run.node();
    node.assert_output("grep -c ' /data/' /proc/mounts", "2")?;
    node.assert_output(
        "dpkg-query -W -f '${Status}\n' | sort -u",
        "install ok installed",
    )?;
    node.assert_output("stat -c %a /etc/cias/site.toml", "600")?;
    node.assert_output_contains("cat /var/log/cias/install.log", "grub-install")
}

pub(super) fn seed() -> Result<u64> {
    match std::env::var(SEED_VARIABLE) {
        Ok(text) => text
            .parse()
            .with_context(|| format!("reading {SEED_VARIABLE}: found {text:?}, wanted a number")),
        Err(_) => Ok(1),
    }
}

/// A number from 0 to 1 that depends on nothing but its arguments.
fn seeded_fraction(seed: u64, name: &str, round: u32) -> f64 {
    let hash = Sha256::digest(format!("{seed} {name} {round}"));
    f64::from(u16::from_be_bytes([hash[0], hash[1]])) / f64::from(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_depend_on_seed_scenario_and_round_alone() {
        let one = seeded_fraction(1, "a", 0);
        assert!((0.0..=1.0).contains(&one));
        assert!((one - seeded_fraction(1, "a", 0)).abs() < f64::EPSILON);
        for other in [
            seeded_fraction(2, "a", 0),
            seeded_fraction(1, "b", 0),
            seeded_fraction(1, "a", 1),
        ] {
            assert!((one - other).abs() > f64::EPSILON);
        }
    }
}
