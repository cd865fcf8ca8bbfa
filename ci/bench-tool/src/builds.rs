//! Compares a build with a plain copy, a hash, and a full rewrite of the same image.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_host::files;

use crate::line::{Goal, Line, Unit, median, range, shown};
use crate::loops::{Loop, Mount, run};
use crate::site::Programs;
use crate::standin::Standin;
use crate::throttle::Throttle;
use crate::{measure, report};

const PART: &str = "build";

/// Goal: the ratio of a build's time to that of its bottleneck. A build copies and hashes in
/// parallel, so the bottleneck is the slower of the two; after a reflink it is the hash.
const LIMIT_GOAL: f64 = 1.15;
/// Goal: the peak memory of a build, in bytes.
const MEMORY_GOAL: f64 = 64.0 * 1024.0 * 1024.0;
/// The size of a test file system: three images and some free space.
const GROUND_BYTES: u64 = 4 << 30;

/// A command to measure.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Copy,
    /// OpenSSL's SHA-256 of the image.
    Hash(Processor),
    /// `cias-builder build`, with or without `--sha256`.
    Build {
        known: bool,
        on: Processor,
    },
    /// A full rewrite by xorriso.
    Rewrite,
}

/// Which instructions a program may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Processor {
    /// Everything that this CPU has.
    Whole,
    /// Everything but the SHA extensions, which many CPUs lack.
    Plain,
}

impl Processor {
    /// The environment that selects this for both OpenSSL and the builder; see `OPENSSL_ia32cap(3)`.
    fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Whole => &[],
            Self::Plain => &["OPENSSL_ia32cap=:~0x20000000"],
        }
    }
}

/// Runs the workloads in one directory.
struct Ring<'a> {
    programs: &'a Programs,
    image: Standin,
    out: PathBuf,
}

impl Ring<'_> {
    fn new<'a>(programs: &'a Programs, image: &Standin, directory: &Path) -> Ring<'a> {
        Ring {
            programs,
            image: image.clone(),
            out: directory.join("out.iso"),
        }
    }

    /// Measures one run from a clean start: no output, no pending writes, the source in the cache.
    fn once(&self, kind: Kind) -> Result<measure::Run> {
        files::remove(&self.out)?;
        let directory = self.out.parent().unwrap_or(Path::new("."));
        run("sync", &["--file-system", &directory.to_string_lossy()])?;

        let source = self.image.iso.to_string_lossy();
        let out = self.out.to_string_lossy();
        let site = self.programs.site.to_string_lossy();
        let node = self.programs.node.to_string_lossy();
        let builder = self.programs.builder.to_string_lossy();

        let (cpu, args) = match kind {
            Kind::Copy => {
                let script = "cp --reflink=never \"$0\" \"$1\" && sync \"$1\"";
                (Processor::Whole, vec!["sh", "-c", script, &source, &out])
            }
            Kind::Hash(cpu) => (cpu, vec!["openssl", "dgst", "-sha256", &source]),
            Kind::Build { known, on: cpu } => {
                let mut args = vec![
                    &*builder,
                    "build",
                    "--iso",
                    &source,
                    "--site",
                    &site,
                    "--firstboot",
                    &node,
                    "--out",
                    &out,
                ];
                if known {
                    args.extend(["--sha256", &self.image.sha256]);
                }
                (cpu, args)
            }
            Kind::Rewrite => {
                let script = "xorriso -no_rc -report_about WARNING -indev \"$0\" -outdev \"$1\" -boot_image any replay \
                              -map \"$2\" /cias-bench -commit -end && sync \"$1\"";
                (
                    Processor::Whole,
                    vec!["sh", "-c", script, &source, &out, &site],
                )
            }
        };
        measure::run(Path::new("env"), &[cpu.variables(), &args].concat())
    }

    /// Runs the given kinds in turn, so that a drift of the machine's speed affects all of them.
    fn rounds<const N: usize>(
        &self,
        kinds: [Kind; N],
        rounds: usize,
    ) -> Result<[Vec<measure::Run>; N]> {
        // The first round warms the caches, and is not counted.
        for kind in kinds {
            self.once(kind)?;
        }

        let mut runs = [const { Vec::new() }; N];
        for _ in 0..rounds {
            for (kind, runs) in kinds.into_iter().zip(&mut runs) {
                runs.push(self.once(kind)?);
            }
        }
        Ok(runs)
    }
}

fn seconds(runs: &[measure::Run]) -> Vec<f64> {
    runs.iter().map(|run| run.seconds).collect()
}

fn line(what: String, runs: &[measure::Run]) -> Result<Line> {
    let times = seconds(runs);
    let median_time = median(&times).with_context(|| format!("measuring {what}"))?;
    let cpu = median(&runs.iter().map(|run| run.cpu).collect::<Vec<_>>()).unwrap_or_default();
    let note = format!("{}; CPU time {cpu:.2} s", range(&times, Unit::Seconds));
    Ok(Line::new(PART, what, median_time, Unit::Seconds).note(note))
}

/// Compares builds and the rewrite with their bottleneck, the slower of copy and hash.
fn limited(bench: &Ring, cpu: Processor, rounds: usize) -> Result<Vec<Line>> {
    let build = |known| Kind::Build { known, on: cpu };
    let kinds = [
        Kind::Copy,
        Kind::Hash(cpu),
        build(false),
        build(true),
        Kind::Rewrite,
    ];
    let [copy, hash, unknown, known, rewrite] = bench.rounds(kinds, rounds)?;

    let prefix = match cpu {
        Processor::Whole => "",
        Processor::Plain => "no SHA extensions: ",
    };
    let copy = line(format!("{prefix}plain copy"), &copy)?;
    let hash = line(format!("{prefix}SHA-256"), &hash)?;
    let copy_time = copy.figure.unwrap_or_default();
    let hash_time = hash.figure.unwrap_or_default();
    let (baseline, baseline_time) = if copy_time >= hash_time {
        ("plain copy", copy_time)
    } else {
        ("SHA-256", hash_time)
    };

    let goal = Goal::Ratio(LIMIT_GOAL);
    let unknown = line(format!("{prefix}build"), &unknown)?;
    let known = line(format!("{prefix}build with `--sha256`"), &known)?;
    let rewrite = line(format!("{prefix}full rewrite by xorriso"), &rewrite)?;
    Ok(vec![
        copy,
        hash,
        unknown.against(baseline, baseline_time).goal(goal),
        known.against(baseline, baseline_time).goal(goal),
        rewrite.against(baseline, baseline_time),
    ])
}

/// Measures builds on the work directory's file system, their memory, and how much they add.
pub fn plain(
    programs: &Programs,
    image: &Standin,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Line>> {
    let bench = Ring::new(programs, image, work);

    let mut lines = limited(&bench, Processor::Whole, rounds)?;
    if report::has_sha_extensions()? {
        lines.extend(limited(&bench, Processor::Plain, rounds)?);
    }

    let build = |known| {
        bench.once(Kind::Build {
            known,
            on: Processor::Whole,
        })
    };
    let peak = build(false)?.peak.max(build(true)?.peak);
    lines.push(
        Line::new(
            "memory",
            "`cias-builder build` (largest process)",
            bytes(peak),
            Unit::Bytes,
        )
        .goal(Goal::Below(MEMORY_GOAL)),
    );

    let length = fs::metadata(&bench.out)
        .context("reading the size of the new image")?
        .len();
    files::remove(&bench.out)?;
    let added = length.saturating_sub(image.bytes);
    lines.push(
        Line::new("size", "added to the ISO", bytes(added), Unit::Bytes)
            .note(format!("{length} bytes instead of {}", image.bytes)),
    );
    Ok(lines)
}

/// A file system to build on, created on a loop device.
#[derive(Clone, Copy, Debug)]
pub struct Ground {
    /// The type of the file system, as in `mkfs.TYPE`.
    kind: &'static str,
    /// Options for mkfs that keep the kernel from writing anything later.
    options: &'static [&'static str],
    /// The write limit of the disk in bytes per second, if there is one.
    rate: Option<u64>,
    /// Whether a copy can share its blocks with the original.
    shares: bool,
}

/// The speed of a current hard disk, so that a copy measures the disk and not this machine's memory.
const DISK: Option<u64> = Some(200 << 20);
const EXT4: Ground = Ground {
    kind: "ext4",
    options: &["-q", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    rate: DISK,
    shares: false,
};
const XFS: Ground = Ground {
    kind: "xfs",
    options: &["-q"],
    rate: None,
    shares: true,
};
const BTRFS: Ground = Ground {
    kind: "btrfs",
    options: &["-q"],
    rate: None,
    shares: true,
};

/// File systems on which a copy duplicates the bytes, on a disk of limited speed.
pub const DISKS: [Ground; 1] = [EXT4];
/// File systems on which a copy can be a reflink.
pub const REFLINKS: [Ground; 4] = [
    XFS,
    BTRFS,
    Ground { rate: DISK, ..XFS },
    Ground {
        rate: DISK,
        ..BTRFS
    },
];

/// Measures builds on one file system. They are compared with a plain copy there, or, where the
/// copy is a reflink and takes no time, with the hash.
pub fn on(
    file_system: Ground,
    programs: &Programs,
    image: &Standin,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Line>> {
    let kind = file_system.kind;
    let disk = Loop::new(&work.join(format!("{kind}.img")), GROUND_BYTES)?;
    run(
        &format!("mkfs.{kind}"),
        &[file_system.options, &[&*disk.device()]].concat(),
    )?;
    let mount = Mount::new(&disk.device(), &work.join(kind))?;
    let iso = mount.point.join("vendor.iso");
    run(
        "cp",
        &[&image.iso.to_string_lossy(), &iso.to_string_lossy()],
    )?;
    run("sync", &[])?;

    let prefix = match file_system.rate {
        Some(rate) => format!("{kind}, {} MiB/s", rate >> 20),
        None => kind.to_owned(),
    };
    let throttle = file_system
        .rate
        .map(|rate| Throttle::new(std::slice::from_ref(&disk), rate))
        .transpose()?;

    let bench = Ring::new(
        programs,
        &Standin {
            iso,
            ..image.clone()
        },
        &mount.point,
    );
    let build = |known| Kind::Build {
        known,
        on: Processor::Whole,
    };
    let workloads = [
        Kind::Copy,
        Kind::Hash(Processor::Whole),
        build(false),
        build(true),
    ];
    let [copy, hash, unknown, known] = bench.rounds(workloads, rounds)?;
    drop(throttle);

    let copy = line(format!("{prefix}: plain copy"), &copy)?;
    let copy_time = copy.figure.unwrap_or_default();
    if let Some(rate) = file_system.rate {
        // Without this check, a limit that has no effect would pass as a result for such a disk.
        let least = bytes(image.bytes) / bytes(rate) * 0.8;
        ensure!(
            copy_time >= least,
            "the I/O controller has no effect: the copy took {copy_time:.2} s, not {least:.2} s"
        );
    }

    let (name, baseline, baseline_time) = if file_system.shares {
        let hash_time = median(&seconds(&hash)).unwrap_or_default();
        let baseline = format!("SHA-256 ({})", shown(hash_time, Unit::Seconds));
        ("reflink build", baseline, hash_time)
    } else {
        ("build", "plain copy".to_owned(), copy_time)
    };

    let goal = Goal::Ratio(LIMIT_GOAL);
    let unknown = line(format!("{prefix}: {name}"), &unknown)?;
    let known = line(format!("{prefix}: {name} with `--sha256`"), &known)?;
    Ok(vec![
        copy,
        unknown.against(&baseline, baseline_time).goal(goal),
        known.against(&baseline, baseline_time).goal(goal),
    ])
}

#[allow(
    clippy::cast_precision_loss,
    reason = "memory and images stay far below 2^53 bytes"
)]
fn bytes(count: u64) -> f64 {
    count as f64
}
