//! Power cuts: QEMU is killed at moments that a seed chooses, and the server is powered on again.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::boot_check::INSTALLED_SYSTEM_FOUND;
use crate::backends::qemu::guest::QemuGuest;
use crate::cache;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun, PHASES_FILE};
use crate::harness::{asserts, install_run};
use crate::phases::PhaseTimes;
use crate::site::FOUNDER_SERIAL;

/// Environment variable with the seed; without it the seed is 1.
const SEED_VARIABLE: &str = "CIAS_LAB_SEED";

/// Cuts in one scenario at moments that the seed chooses.
const RANDOM_CUTS: u32 = 2;

/// Further cuts, if those fell before or after the stage.
const AIMED_CUTS: u32 = 3;

/// Prints the state of a finished node without random numbers: names, network, which disk is
/// mounted where. Left out are `look`, the empty mount point for checks of half-made file systems,
/// and the files that our daemons add to /var/lib/cias at any later time. The stand-in for
/// pve-cluster does not sync `started-as`, so a cut may leave zeroes in it.
const PRINT_STATE: &str = "cd /etc; md5sum hostname hosts network/interfaces udev/rules.d/70-persistent-net.rules resolv.conf mailname postfix/main.cf; \
    sed 's/UUID=[^ ]*/UUID/' fstab; mount | grep ' on /data/' | sort; blkid -s TYPE -s LABEL /dev/vd[a-z] | sort; ls -A /data/*; \
    ls -I look -I agent.json -I notify -I peers.json -I peers.lock -I known_hosts -I etc-pve.json -I events.json \
    -I bond-links.json -I mailed-problems.json -I problem-ages.json /var/lib/cias; \
    tr -d '\\0' </var/lib/pve-cluster/started-as | sort -u; cat /sys/class/net/bond0/bonding/slaves; ls /sys/class/net/vmbr0/brif";

/// A stage of the first boot, found by its lines on the console.
struct BootStage {
    /// The stage's name in the journal.
    name: &'static str,
    /// The disks are slowed down at this line.
    from: &'static str,
    /// How to see that the stage has begun; from then on the power may be cut.
    begun: StageStart,
    /// The line that shows that the stage is done.
    until: &'static str,
}

/// How to see that a stage has begun.
#[derive(Clone, Copy)]
enum StageStart {
    /// By the agent's line before it. The power may then go before its first step.
    After(&'static str),
    /// The first bytes on a blank disk: the agent does not show the steps on the console.
    Written(&'static str),
}

/// How the console's line for each step of a stage begins.
const STEP_PREFIX: &str = "cias: step ";

/// The line for the first step after a pinned founder has listened.
const FIRST_STEP: &str = "cias: step 2 of 10";

/// What a pinned founder says at a boot before which it had recorded no identity.
const STILL_LISTENING: &str = "first listens for a cluster";

/// Disk operations a second until the power is cut.
const THROTTLED_IOPS: u32 = 25;

/// Names and network are settled.
const IDENTITY: BootStage = BootStage {
    name: "identity",
    from: "cias: agent: is now claiming",
    begun: StageStart::After("cias: agent: this machine creates the cluster"),
    until: "(founder, 10.254.0.1): ",
};

/// Data disks are formatted.
const PROVISION: BootStage = BootStage {
    name: "provision",
    from: IDENTITY.until,
    begun: StageStart::Written("DATA1"),
    until: "(founder, 10.254.0.1): done",
};

/// Cuts the power while names and network are settled.
pub(crate) fn identity(lab: &Lab) -> Result<()> {
    let usual = ReferenceBoot::cached(lab)?;
    cut_during_stage(
        lab,
        "power-cut-identity",
        &IDENTITY,
        &usual.state,
        usual.identity,
    )
}

/// Cuts the power while data disks are formatted.
pub(crate) fn disks(lab: &Lab) -> Result<()> {
    let usual = ReferenceBoot::cached(lab)?;
    cut_during_stage(
        lab,
        "power-cut-disks",
        &PROVISION,
        &usual.state,
        usual.provision,
    )
}

/// When a cut came, as the next boot shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CutTiming {
    Before,
    Inside,
    After,
}

/// Cuts the power in each round at some moment of the `window` seconds that the stage takes; the
/// next boot must end in the `wanted` state. A node that forgets a cut looks like one that was cut
/// before the stage, so one cut at least must be noticed.
fn cut_during_stage(
    lab: &Lab,
    name: &str,
    stage: &BootStage,
    wanted: &str,
    window: f64,
) -> Result<()> {
    let seed = seed()?;
    let mut cuts = Vec::new();
    let was_noticed =
        |cuts: &[(f64, CutTiming)]| cuts.iter().any(|(_, timing)| *timing == CutTiming::Inside);
    for round in 0..RANDOM_CUTS + AIMED_CUTS {
        let share = match round {
            ..RANDOM_CUTS => seeded_fraction(seed, name, round),
            _ if was_noticed(&cuts) => break,
            _ => next_aimed_share(&cuts),
        };
        let moment = Duration::from_secs_f64(window * share);
        eprintln!("lab: {name}: seed {seed}: power cut after {moment:.1?} of {window:.1} s");
        let timing = cut_once(lab, name, stage, wanted, moment)?;
        eprintln!(
            "lab: {name}: that was {} the stage",
            format!("{timing:?}").to_lowercase()
        );
        cuts.push((share, timing));
    }

    ensure!(
        was_noticed(&cuts),
        "found the cuts {cuts:.2?}, wanted one that the node tells of"
    );
    Ok(())
}

/// The share of the window in the middle between the cuts that were too early and those that were
/// too late.
fn next_aimed_share(cuts: &[(f64, CutTiming)]) -> f64 {
    let shares = |of| {
        cuts.iter()
            .filter(move |(_, timing)| *timing == of)
            .map(|(share, _)| *share)
    };
    f64::midpoint(
        shares(CutTiming::Before).fold(0.0, f64::max),
        shares(CutTiming::After).fold(1.0, f64::min),
    )
}

fn cut_once(
    lab: &Lab,
    name: &str,
    stage: &BootStage,
    wanted: &str,
    moment: Duration,
) -> Result<CutTiming> {
    // A copy of the disks as they were before the first boot.
    let run = InstallRun::installed(lab, name)?;
    let foreign = asserts::fingerprint(run.disk_image("FOREIGN")?)?;

    let mut guest = run.start()?;
    boot_until_stage(&run, &mut guest, stage)?;
    // The moment itself is what is tested, so this does not wait for a condition.
    std::thread::sleep(moment);
    let had_ended = guest.console().contains(stage.until);
    drop(guest);

    let mut guest = run.boot()?;
    asserts::wait_until_done(&run, &mut guest)?;
    let node = run.node();
    let found = node.run(PRINT_STATE)?;
    ensure!(
        found == wanted,
        "after the cut found:\n{found}\nwanted:\n{wanted}"
    );

    let console = guest.console();
    let status = node.run("cias status --verbose")?;
    drop(guest);
    ensure!(
        asserts::fingerprint(run.disk_image("FOREIGN")?)? == foreign,
        "the disk with foreign data was changed"
    );

    let is_resumed = console.contains(&format!("{}: resumed", stage.name));
    // The steps that follow a complete identity belong to the next stage.
    let was_complete = stage.name == IDENTITY.name && console.contains("identity: settled as");
    let had_work =
        !was_complete && (console.contains(STEP_PREFIX) || console.contains(STILL_LISTENING));
    // The console may lag behind, so the stage may have ended without its last line.
    if had_ended || (!is_resumed && !had_work) {
        Ok(CutTiming::After)
    } else if status.contains("after power loss") && console.contains("after power loss") {
        Ok(CutTiming::Inside)
    } else if matches!(stage.begun, StageStart::After(_))
        && (console.contains(FIRST_STEP) || console.contains(STILL_LISTENING))
        && !is_resumed
    {
        Ok(CutTiming::Before)
    } else {
        bail!("`cias status` does not say that power was lost:\n{status}\n{console}")
    }
}

/// A first boot without a cut.
#[derive(Serialize, Deserialize)]
struct ReferenceBoot {
    /// The state that it ends in.
    state: String,
    /// How long each stage takes on slow disks, in seconds.
    identity: f64,
    provision: f64,
}

impl ReferenceBoot {
    /// Boots once for the same programs, and keeps the result for every scenario.
    fn cached(lab: &Lab) -> Result<Self> {
        let directory = lab.directory.join("undisturbed");
        let file = directory.join("usual.json");
        let mut parts = install_run::installation_inputs(lab)?;
        parts.push(include_bytes!("power_cuts.rs").to_vec());
        cache::ensure(&directory, &parts, || {
            let text = serde_json::to_vec(&Self::boot(lab)?).context("writing a state as JSON")?;
            std::fs::write(&file, text).with_context(|| format!("writing {}", file.display()))
        })?;
        let text = std::fs::read(&file).with_context(|| format!("reading {}", file.display()))?;
        serde_json::from_slice(&text).with_context(|| format!("reading {}", file.display()))
    }

    fn boot(lab: &Lab) -> Result<Self> {
        let run = InstallRun::installed(lab, "undisturbed")?;
        let mut guest = run.start()?;
        let mut window = |stage: &BootStage| -> Result<f64> {
            boot_until_stage(&run, &mut guest, stage)?;
            let start = Instant::now();
            guest.wait_for(stage.until, BOOT_TIMEOUT)?;
            guest.throttle_disks(run.machine.disks.len(), 0)?;
            Ok(start.elapsed().as_secs_f64())
        };
        let identity = window(&IDENTITY)?;
        let provision = window(&PROVISION)?;
        asserts::wait_until_done(&run, &mut guest)?;
        Ok(Self {
            state: run.node().run(PRINT_STATE)?,
            identity,
            provision,
        })
    }
}

/// Boots until the stage has begun, with slowed disks.
fn boot_until_stage(run: &InstallRun, guest: &mut QemuGuest, stage: &BootStage) -> Result<()> {
    guest.wait_for(stage.from, BOOT_TIMEOUT)?;
    guest.throttle_disks(run.machine.disks.len(), THROTTLED_IOPS)?;
    match stage.begun {
        StageStart::After(line) => guest.wait_for(line, BOOT_TIMEOUT),
        StageStart::Written(serial) => {
            let image = run.disk_image(serial)?.to_owned();
            guest.wait_until(&format!("byte on {serial}"), BOOT_TIMEOUT, |_| {
                let written = std::fs::metadata(&image)
                    .context("looking at a disk")?
                    .blocks()
                    > 0;
                Ok(written.then_some(()))
            })
        }
    }
}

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
    fn a_further_cut_lies_between_those_that_missed_the_stage() {
        for (cuts, wanted) in [
            ([(0.1, CutTiming::Before), (0.4, CutTiming::Before)], 0.7),
            ([(0.6, CutTiming::After), (0.9, CutTiming::After)], 0.3),
            ([(0.8, CutTiming::After), (0.2, CutTiming::Before)], 0.5),
        ] {
            assert!((next_aimed_share(&cuts) - wanted).abs() < 1e-9, "{cuts:?}");
        }
    }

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
