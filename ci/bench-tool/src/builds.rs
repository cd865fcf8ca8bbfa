//! Compares a build with a plain copy, a hash, and a full rewrite of the same image.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_host::files;

use crate::loops::{LoopDevice, MountedFileSystem, run_program};
use crate::measurement::{Goal, Measurement, Unit, format_figure, format_range, median};
use crate::programs::ProgramsUnderTest;
use crate::standin::StandinImage;
use crate::throttle::WriteThrottle;
use crate::{measure, report};

const PART: &str = "build";

/// Goal: the ratio of a build's time to that of its bottleneck. A build copies and hashes in
/// parallel, so the bottleneck is the slower of the two; after a reflink it is the hash.
const BOTTLENECK_RATIO_GOAL: f64 = 1.15;
/// The same goal for Proxmox VE 9, where a build also unpacks the initrd.
const PVE9_RATIO_GOAL: f64 = 1.3;
/// Goal: the peak memory of a build, in bytes.
const MEMORY_GOAL: f64 = 64.0 * 1024.0 * 1024.0;
/// The size of a test file system: three images and some free space.
const FILE_SYSTEM_SIZE: u64 = 4 << 30;

/// A command to measure.
#[derive(Clone, Copy, Debug)]
enum BuildWorkload {
    Copy,
    /// OpenSSL's SHA-256 of the image.
    Hash(CpuFeatures),
    /// `cias-builder build`, with or without `--sha256`.
    Build {
        known: bool,
        on: CpuFeatures,
    },
    /// `cias-builder build` without Debian's packages in the cache, so that it fetches them.
    FirstBuild,
    /// A full rewrite by xorriso.
    Rewrite,
}

/// Which instructions a program may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CpuFeatures {
    /// Everything that this CPU has.
    All,
    /// Everything but the SHA extensions, which many CPUs lack.
    WithoutSha,
}

impl CpuFeatures {
    /// The environment that selects this for both OpenSSL and the builder; see
    /// `OPENSSL_ia32cap(3)`.
    fn environment(self) -> &'static [&'static str] {
        match self {
            Self::All => &[],
            Self::WithoutSha => &["OPENSSL_ia32cap=:~0x20000000"],
        }
    }
}

/// Runs the workloads in one directory.
struct BuildBench<'a> {
    programs: &'a ProgramsUnderTest,
    image: StandinImage,
    out: PathBuf,
    /// Where the builder keeps Debian's packages.
    cache: PathBuf,
}

impl BuildBench<'_> {
    fn new<'a>(
        programs: &'a ProgramsUnderTest,
        image: &StandinImage,
        directory: &Path,
    ) -> BuildBench<'a> {
        BuildBench {
            programs,
            image: image.clone(),
            out: directory.join("out.iso"),
            cache: directory.join("cache"),
        }
    }

    /// Measures one run from a clean start: no output, no pending writes, the source in the cache.
    fn measure_once(&self, kind: BuildWorkload) -> Result<measure::ProcessUsage> {
        files::remove(&self.out)?;
        let checksums = self.image.iso.with_file_name("SHA256SUMS");
        files::write(&checksums, &self.image.sha256, 0o644)?;
        let directory = self.out.parent().unwrap_or(Path::new("."));
        run_program("sync", &["--file-system", &directory.to_string_lossy()])?;

        let source = self.image.iso.to_string_lossy();
        let out = self.out.to_string_lossy();
        let site = self.programs.site.to_string_lossy();
        let node = self.programs.node.to_string_lossy();
        let builder = self.programs.builder.to_string_lossy();
        let cache = format!("XDG_CACHE_HOME={}", self.cache.display());
        let mut build = vec![
            &*cache, &builder, "build", "--iso", &source, "--site", &site,
        ];
        build.extend(["--firstboot", &node, "--out", &out]);

        let (cpu, args) = match kind {
            BuildWorkload::Copy => {
                let script = "cp --reflink=never \"$0\" \"$1\" && sync \"$1\"";
                (CpuFeatures::All, vec!["sh", "-c", script, &source, &out])
            }
            BuildWorkload::Hash(cpu) => (cpu, vec!["openssl", "dgst", "-sha256", &source]),
            BuildWorkload::Build { known, on: cpu } => {
                if known {
                    build.extend(["--sha256", &self.image.sha256]);
                }
                (cpu, build)
            }
            BuildWorkload::FirstBuild => {
                files::remove_dir_all(&self.cache.join("cias-builder/packages"))?;
                (CpuFeatures::All, build)
            }
            BuildWorkload::Rewrite => {
                let script = "xorriso -no_rc -report_about WARNING -indev \"$0\" -outdev \"$1\" -boot_image any replay \
                              -map \"$2\" /cias-bench -commit -end && sync \"$1\"";
                (
                    CpuFeatures::All,
                    vec!["sh", "-c", script, &source, &out, &site],
                )
            }
        };
        measure::measure_command(Path::new("env"), &[cpu.environment(), &args].concat())
    }

    /// How much the last build has added to the image. Removes its output.
    fn added_bytes_line(&self) -> Result<Measurement> {
        let length = fs::metadata(&self.out)
            .context("reading the size of the new image")?
            .len();
        files::remove(&self.out)?;

        let stock_length = self.image.bytes;
        let added = bytes_as_f64(length.saturating_sub(stock_length));
        Ok(
            Measurement::new("size", "added to the ISO", added, Unit::Bytes)
                .with_note(format!("{length} bytes instead of {stock_length}")),
        )
    }

    /// Runs the given kinds in turn, so that a drift of the machine's speed affects all of them.
    fn measure_rounds<const N: usize>(
        &self,
        kinds: [BuildWorkload; N],
        rounds: usize,
    ) -> Result<[Vec<measure::ProcessUsage>; N]> {
        // The first round warms the caches, and is not counted.
        for kind in kinds {
            self.measure_once(kind)?;
        }

        let mut runs = [const { Vec::new() }; N];
        for _ in 0..rounds {
            for (kind, runs) in kinds.into_iter().zip(&mut runs) {
                runs.push(self.measure_once(kind)?);
            }
        }
        Ok(runs)
    }
}

fn wall_times(runs: &[measure::ProcessUsage]) -> Vec<f64> {
    runs.iter().map(|run| run.seconds).collect()
}

fn median_line(what: String, runs: &[measure::ProcessUsage]) -> Result<Measurement> {
    let times = wall_times(runs);
    let median_time = median(&times).with_context(|| format!("measuring {what}"))?;
    let cpu = median(&runs.iter().map(|run| run.cpu).collect::<Vec<_>>()).unwrap_or_default();
    let note = format!(
        "{}; CPU time {cpu:.2} s",
        format_range(&times, Unit::Seconds)
    );
    Ok(Measurement::new(PART, what, median_time, Unit::Seconds).with_note(note))
}

/// The name and the time of the slower of copy and hash.
fn bottleneck(copy: &Measurement, hash: &Measurement) -> (&'static str, f64) {
    if copy.figure >= hash.figure {
        ("plain copy", copy.figure)
    } else {
        ("SHA-256", hash.figure)
    }
}

/// Compares builds and the rewrite with their bottleneck, the slower of copy and hash.
fn compare_with_bottleneck(
    bench: &BuildBench,
    cpu: CpuFeatures,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let build = |known| BuildWorkload::Build { known, on: cpu };
    let kinds = [
        BuildWorkload::Copy,
        BuildWorkload::Hash(cpu),
        build(false),
        build(true),
        BuildWorkload::Rewrite,
    ];
    let [copy, hash, unknown, known, rewrite] = bench.measure_rounds(kinds, rounds)?;

    let prefix = match cpu {
        CpuFeatures::All => "",
        CpuFeatures::WithoutSha => "no SHA extensions: ",
    };
    let copy = median_line(format!("{prefix}plain copy"), &copy)?;
    let hash = median_line(format!("{prefix}SHA-256"), &hash)?;
    let (baseline, baseline_time) = bottleneck(&copy, &hash);

    let goal = Goal::Ratio(BOTTLENECK_RATIO_GOAL);
    let unknown = median_line(format!("{prefix}build"), &unknown)?;
    let known = median_line(format!("{prefix}build with `--sha256`"), &known)?;
    let rewrite = median_line(format!("{prefix}full rewrite by xorriso"), &rewrite)?;
    Ok(vec![
        copy,
        hash,
        unknown.relative_to(baseline, baseline_time).with_goal(goal),
        known.relative_to(baseline, baseline_time).with_goal(goal),
        rewrite.relative_to(baseline, baseline_time),
    ])
}

/// Measures builds on the work directory's file system, their memory, and how much they add.
pub fn measure_in_work_directory(
    programs: &ProgramsUnderTest,
    image: &StandinImage,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let bench = BuildBench::new(programs, image, work);

    let mut lines = compare_with_bottleneck(&bench, CpuFeatures::All, rounds)?;
    if report::has_sha_extensions()? {
        lines.extend(compare_with_bottleneck(
            &bench,
            CpuFeatures::WithoutSha,
            rounds,
        )?);
    }

    let build = |known| {
        bench.measure_once(BuildWorkload::Build {
            known,
            on: CpuFeatures::All,
        })
    };
    let peak = build(false)?.peak.max(build(true)?.peak);
    lines.push(
        Measurement::new(
            "memory",
            "`cias-builder build` (largest process)",
            bytes_as_f64(peak),
            Unit::Bytes,
        )
        .with_goal(Goal::Below(MEMORY_GOAL)),
    );

    lines.push(bench.added_bytes_line()?);
    Ok(lines)
}

/// Measures the time and the memory of builds from an image of Proxmox VE 9: of the first, which
/// fetches Debian's packages, and of a later one.
pub fn measure_pve9(
    programs: &ProgramsUnderTest,
    image: &StandinImage,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let bench = BuildBench::new(programs, image, work);
    let on = CpuFeatures::All;
    let kinds = [
        BuildWorkload::Copy,
        BuildWorkload::Hash(on),
        BuildWorkload::FirstBuild,
        BuildWorkload::Build { known: false, on },
    ];
    let [copy, hash, first_builds, builds] = bench.measure_rounds(kinds, rounds)?;
    let added = bench.added_bytes_line()?;

    let copy = median_line("plain copy".to_owned(), &copy)?;
    let hash = median_line("SHA-256".to_owned(), &hash)?;
    let (baseline, baseline_time) = bottleneck(&copy, &hash);
    let build = median_line("build".to_owned(), &builds)?
        .relative_to(baseline, baseline_time)
        .with_goal(Goal::Ratio(PVE9_RATIO_GOAL));
    // This time has no goal, because it depends on the mirror.
    let first_build =
        median_line("first build".to_owned(), &first_builds)?.relative_to(baseline, baseline_time);

    let memory_line = |what: &str, runs: &[measure::ProcessUsage]| {
        let peak = runs.iter().map(|run| run.peak).max().unwrap_or_default();
        let what = format!("peak memory of {what} (largest process)");
        Measurement::new(PART, what, bytes_as_f64(peak), Unit::Bytes)
            .with_goal(Goal::Below(MEMORY_GOAL))
    };
    let lines = [
        copy,
        hash,
        build,
        first_build,
        memory_line("a build", &builds),
        memory_line("the first build", &first_builds),
        added,
    ];
    Ok(lines
        .map(|line| Measurement {
            part: "pve9",
            ..line
        })
        .into())
}

/// A file system to build on, created on a loop device.
#[derive(Clone, Copy, Debug)]
pub struct TestFileSystem {
    /// The type of the file system, as in `mkfs.TYPE`.
    kind: &'static str,
    /// Options for mkfs that keep the kernel from writing anything later.
    mkfs_options: &'static [&'static str],
    /// The write limit of the disk in bytes per second, if there is one.
    write_limit: Option<u64>,
    /// Whether a copy can share its blocks with the original.
    has_reflinks: bool,
}

/// The speed of a current hard disk, so that a copy measures the disk and not this machine's
/// memory.
const HARD_DISK_SPEED: Option<u64> = Some(200 << 20);
const EXT4: TestFileSystem = TestFileSystem {
    kind: "ext4",
    mkfs_options: &["-q", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    write_limit: HARD_DISK_SPEED,
    has_reflinks: false,
};
const XFS: TestFileSystem = TestFileSystem {
    kind: "xfs",
    mkfs_options: &["-q"],
    write_limit: None,
    has_reflinks: true,
};
const BTRFS: TestFileSystem = TestFileSystem {
    kind: "btrfs",
    mkfs_options: &["-q"],
    write_limit: None,
    has_reflinks: true,
};

/// File systems on which a copy duplicates the bytes, on a disk of limited speed.
pub const COPYING_FILE_SYSTEMS: [TestFileSystem; 1] = [EXT4];
/// File systems on which a copy can be a reflink.
pub const REFLINK_FILE_SYSTEMS: [TestFileSystem; 4] = [
    XFS,
    BTRFS,
    TestFileSystem {
        write_limit: HARD_DISK_SPEED,
        ..XFS
    },
    TestFileSystem {
        write_limit: HARD_DISK_SPEED,
        ..BTRFS
    },
];

/// Measures builds on one file system. They are compared with a plain copy there, or, where the
/// copy is a reflink and takes no time, with the hash.
pub fn measure_on_file_system(
    file_system: TestFileSystem,
    programs: &ProgramsUnderTest,
    image: &StandinImage,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Measurement>> {
    let kind = file_system.kind;
    let disk = LoopDevice::new(&work.join(format!("{kind}.img")), FILE_SYSTEM_SIZE)?;
    run_program(
        &format!("mkfs.{kind}"),
        &[file_system.mkfs_options, &[&*disk.path()]].concat(),
    )?;
    let mount = MountedFileSystem::new(&disk.path(), &work.join(kind))?;
    let iso = mount.point.join("vendor.iso");
    run_program(
        "cp",
        &[&image.iso.to_string_lossy(), &iso.to_string_lossy()],
    )?;
    run_program("sync", &[])?;

    let prefix = match file_system.write_limit {
        Some(rate) => format!("{kind}, {} MiB/s", rate >> 20),
        None => kind.to_owned(),
    };
    let throttle = file_system
        .write_limit
        .map(|rate| WriteThrottle::new(&disk, rate))
        .transpose()?;

    let bench = BuildBench::new(
        programs,
        &StandinImage {
            iso,
            ..image.clone()
        },
        &mount.point,
    );
    let build = |known| BuildWorkload::Build {
        known,
        on: CpuFeatures::All,
    };
    let workloads = [
        BuildWorkload::Copy,
        BuildWorkload::Hash(CpuFeatures::All),
        build(false),
        build(true),
    ];
    let [copy, hash, unknown, known] = bench.measure_rounds(workloads, rounds)?;
    drop(throttle);

    let copy = median_line(format!("{prefix}: plain copy"), &copy)?;
    let copy_time = copy.figure;
    if let Some(rate) = file_system.write_limit {
        // Without this check, a limit that has no effect would pass as a result for such a disk.
        let least = bytes_as_f64(image.bytes) / bytes_as_f64(rate) * 0.8;
        ensure!(
            copy_time >= least,
            "the I/O controller has no effect: the copy took {copy_time:.2} s, not {least:.2} s"
        );
    }

    let (name, baseline, baseline_time) = if file_system.has_reflinks {
        let hash_time = median(&wall_times(&hash)).unwrap_or_default();
        let baseline = format!("SHA-256 ({})", format_figure(hash_time, Unit::Seconds));
        ("reflink build", baseline, hash_time)
    } else {
        ("build", "plain copy".to_owned(), copy_time)
    };

    let goal = Goal::Ratio(BOTTLENECK_RATIO_GOAL);
    let unknown = median_line(format!("{prefix}: {name}"), &unknown)?;
    let known = median_line(format!("{prefix}: {name} with `--sha256`"), &known)?;
    Ok(vec![
        copy,
        unknown
            .relative_to(&baseline, baseline_time)
            .with_goal(goal),
        known.relative_to(&baseline, baseline_time).with_goal(goal),
    ])
}

#[allow(
    clippy::cast_precision_loss,
    reason = "memory and images stay far below 2^53 bytes"
)]
fn bytes_as_f64(count: u64) -> f64 {
    count as f64
}
