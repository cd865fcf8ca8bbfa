//! Compares the shipped MooseFS with Debian 13's MooseFS and Ceph, through QEMU's block layer.

mod comparison;
mod contender;
mod layout;
mod requests;
mod run;
mod workloads;

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_builder::payload::shipped::{MirrorArgs, ShippedPackage, obtain_packages};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::runner::{Command, HostRunner, Runner};
use clap::ValueEnum;

use self::comparison::Results;
use self::contender::{ContenderKind, Testbed};
use self::run::{WorkloadRunner, stored_mib};
use self::workloads::StorageWorkload;
use crate::loops::run_program;
use crate::measurement::Measurement;

/// The images of all rounds stay on the disks, because deleting them would disturb later rounds.
const MAX_ROUNDS: usize = 3;

/// The space on a data disk beside the images, which the guests' node may have all of. MooseFS keeps
/// 640 MiB free for each chunk that is being written.
const SPARE_MIB: u64 = 1536;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Storage")]
pub struct StorageOptions {
    /// Measure the MooseFS that is unpacked in this directory, in place of the shipped one
    #[arg(long, value_name = "DIR")]
    moosefs: Option<PathBuf>,
    /// Run these workloads only
    #[arg(long, value_enum, value_delimiter = ',')]
    workloads: Vec<StorageWorkload>,
    /// The clusters to compare
    #[arg(long, value_enum, value_delimiter = ',', default_value = "ours,ceph")]
    contenders: Vec<ContenderKind>,
    /// How long each run of a workload sends requests, unless it is sequential
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=10))]
    seconds: u64,
}

/// Those of `T` that are `chosen`, in their own order and once each. No choice means all.
fn selection<T: ValueEnum + PartialEq>(chosen: &[T]) -> Vec<T> {
    let mut all = T::value_variants().to_vec();
    all.retain(|value| chosen.is_empty() || chosen.contains(value));
    all
}

pub fn measure_storage(
    work: &Path,
    options: &StorageOptions,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let debian = unpack_debian(work)?;
    let version =
        |package: &str| std::fs::read_to_string(debian.join(package).with_extension("version"));
    let versions = format!(
        "Debian's Ceph {} and MooseFS {}",
        version("ceph-osd")?.trim(),
        version("moosefs-master")?.trim()
    );

    let rounds = rounds.clamp(1, MAX_ROUNDS);
    let workloads = selection(&options.workloads);
    let plans: Vec<_> = workloads.iter().map(|workload| workload.plan()).collect();
    let testbed = Testbed {
        work,
        debian: &debian,
        data_mib: SPARE_MIB + stored_mib(&plans, rounds),
    };
    let mut runners = Vec::new();
    // Ceph starts first, so that its placement groups settle while the others start.
    for kind in selection(&options.contenders).into_iter().rev() {
        let contender = match (kind, &options.moosefs) {
            (ContenderKind::Ceph, _) => testbed.start_ceph(),
            (ContenderKind::Unpatched, _) => testbed.start_moosefs(&debian),
            (ContenderKind::Ours, Some(tree)) => testbed.start_moosefs(&std::path::absolute(tree)?),
            (ContenderKind::Ours, None) => testbed.start_moosefs(&unpack_shipped(work)?),
        };
        runners.push((kind, WorkloadRunner::new(contender?)));
    }

    let time = Duration::from_secs(options.seconds);
    let mut results = Results::default();
    for round in 0..rounds {
        eprintln!("bench: storage: round {} of {rounds}", round + 1);
        for (workload, plan) in workloads.iter().zip(&plans) {
            for (kind, runner) in &mut runners {
                let sample = runner
                    .measure(plan, round, time)
                    .with_context(|| format!("{workload:?} on {}", kind.name()))?;
                results.add(*workload, *kind, sample);
            }
        }
        // They take turns in going first, so that a drift in the machine's load affects all alike.
        runners.rotate_left(1);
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
fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    task: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let task = &task;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(move || task(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}
