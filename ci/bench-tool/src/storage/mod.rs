//! Compares the shipped MooseFS with Debian 13's MooseFS and Ceph, through QEMU's block layer.

mod comparison;
mod contender;
mod round;

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::payload::shipped::{MirrorArgs, ShippedPackage, obtain_packages};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::runner::{Command, HostRunner, Runner};

use self::comparison::Results;
use self::contender::Testbed;
use self::round::{IMAGE_MIB, measure_round};
use crate::loops::run_program;
use crate::measurement::Measurement;

/// The images of all rounds stay on the disks, because deleting them would disturb later rounds.
const MAX_ROUNDS: usize = 5;

/// The space on a data disk beside its share of the images. MooseFS keeps 640 MiB free for each
/// chunk that is being written.
const SPARE_MIB: u64 = 1280;

/// `other_build` is a directory with programs to measure in place of the shipped ones.
pub fn measure_storage(
    work: &Path,
    other_build: Option<&Path>,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let shipped = match other_build {
        Some(directory) => std::path::absolute(directory)?,
        None => unpack_shipped(work)?,
    };
    let debian = unpack_debian(work)?;
    let version =
        |package: &str| std::fs::read_to_string(debian.join(package).with_extension("version"));
    let versions = format!(
        "Debian's Ceph {} and MooseFS {}",
        version("ceph-osd")?.trim(),
        version("moosefs-master")?.trim()
    );

    let rounds = rounds.clamp(1, MAX_ROUNDS);
    let testbed = Testbed {
        work,
        debian: &debian,
        data_mib: SPARE_MIB + rounds as u64 * u64::from(IMAGE_MIB) * 2 / 3,
    };
    // Ceph starts first, so that its placement groups settle while the others start.
    let ceph = testbed.start_ceph()?;
    let contenders = [
        testbed.start_moosefs(&shipped)?,
        testbed.start_moosefs(&debian)?,
        ceph,
    ];

    let mut results = Results::default();
    for number in 0..rounds {
        // They take turns in going first, so that a drift in the machine's load affects all alike.
        for turn in 0..contenders.len() {
            let index = (number + turn) % contenders.len();
            results.0[index].push(measure_round(&contenders[index], number)?);
        }
    }
    Ok(results.lines(&versions))
}

/// The directory with the programs that `cias-builder` adds to an ISO.
fn unpack_shipped(work: &Path) -> Result<PathBuf> {
    let tree = work.join("moosefs-shipped");
    files::remove_dir_all(&tree)?;

    for (_, package) in obtain_packages(
        &ShippedPackage::ALL,
        &MirrorArgs::default(),
        &Interrupt::default(),
    )? {
        let extract = Command::new("dpkg-deb").args(["--extract", "-", &tree.to_string_lossy()]);
        HostRunner::unrestricted().run(&extract.stdin(package))?;
    }
    Ok(tree)
}

/// The directory with Debian's programs, which are downloaded once.
fn unpack_debian(work: &Path) -> Result<PathBuf> {
    let tree = work.join("debian-13");
    if !tree.exists() {
        run_program(
            "sh",
            &[
                "-c",
                include_str!("debian.sh"),
                "sh",
                &tree.to_string_lossy(),
            ],
        )
        .context("downloading Debian 13's MooseFS and Ceph")?;
    }
    Ok(tree)
}

/// Runs `task` on each item, each in its own thread.
fn in_parallel<T: Send>(
    items: impl IntoIterator<Item = T>,
    task: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let task = &task;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(move || task(item)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
