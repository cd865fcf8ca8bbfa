//! Our build against a plain copy and against a full rewrite of the same image.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_host::files;

use crate::line::{Goal, Line, Unit, median, range};
use crate::loops::{Loop, Mount, run};
use crate::site::Programs;
use crate::standin::Standin;
use crate::throttle::Throttle;
use crate::{measure, report};

const PART: &str = "build";

/// Goal: a build takes at most so many times as long as the slower of copying and hashing, which it does side by
/// side.
const LIMIT_GOAL: f64 = 1.15;
/// The same where the file system can share the copy's bytes.
const REFLINK_GOAL: f64 = 0.25;
/// Peak memory of a build, in bytes.
const MEMORY_GOAL: f64 = 64.0 * 1024.0 * 1024.0;
/// Size of a file system of its own: three images and room.
const GROUND_BYTES: u64 = 4 << 30;

/// What is run.
#[derive(Clone, Copy, Debug)]
enum Kind {
    /// A plain copy.
    Copy,
    /// OpenSSL's SHA-256 of the image.
    Hash(Processor),
    /// Our build, with or without the source's hash.
    Build { known: bool, on: Processor },
    /// A full rewrite by xorriso.
    Rewrite,
}

/// Which instructions a program may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Processor {
    /// All that this processor has.
    Whole,
    /// All but its SHA extensions, which many processors lack.
    Plain,
}

impl Processor {
    /// The variable that tells both programs, as `OPENSSL_ia32cap(3)` describes it.
    fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Whole => &[],
            Self::Plain => &["OPENSSL_ia32cap=:~0x20000000"],
        }
    }
}

/// What all runs in one folder have in common.
struct Ring<'a> {
    programs: &'a Programs,
    image: Standin,
    out: PathBuf,
}

impl Ring<'_> {
    fn new<'a>(programs: &'a Programs, image: &Standin, folder: &Path) -> Ring<'a> {
        Ring {
            programs,
            image: image.clone(),
            out: folder.join("out.iso"),
        }
    }

    /// One run, from a clean start: no output, all writes done, the source in the cache.
    fn once(&self, kind: Kind) -> Result<measure::Run> {
        files::remove(&self.out)?;
        let folder = self.out.parent().unwrap_or(Path::new("."));
        run("sync", &["--file-system", &folder.to_string_lossy()])?;
        let source = self.image.iso.to_string_lossy();
        let out = self.out.to_string_lossy();
        let site = self.programs.site.to_string_lossy();
        let node = self.programs.node.to_string_lossy();
        let builder = self.programs.builder.to_string_lossy();
        let (on, args) = match kind {
            Kind::Copy => {
                let script = "cp --reflink=never \"$0\" \"$1\" && sync \"$1\"";
                (Processor::Whole, vec!["sh", "-c", script, &source, &out])
            }
            Kind::Hash(on) => (on, vec!["openssl", "dgst", "-sha256", &source]),
            Kind::Build { known, on } => {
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
                (on, args)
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
        measure::run(Path::new("env"), &[on.variables(), &args].concat())
    }

    /// Runs the given kinds in turn, so that a drift of the machine's speed affects all of them.
    fn rounds<const N: usize>(
        &self,
        kinds: [Kind; N],
        rounds: usize,
    ) -> Result<[Vec<measure::Run>; N]> {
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
    let figures = seconds(runs);
    let middle = median(&figures).with_context(|| format!("measuring {what}"))?;
    let cpu = median(&runs.iter().map(|run| run.cpu).collect::<Vec<_>>()).unwrap_or_default();
    let remark = format!(
        "{}, {cpu:.2} s of processor time",
        range(&figures, Unit::Seconds)
    );
    Ok(Line::new(PART, what, middle, Unit::Seconds).note(remark))
}

/// Builds against what limits them, on such a processor.
fn limited(ring: &Ring, on: Processor, rounds: usize) -> Result<Vec<Line>> {
    let build = |known| Kind::Build { known, on };
    let kinds = [
        Kind::Copy,
        Kind::Hash(on),
        build(false),
        build(true),
        Kind::Rewrite,
    ];
    let [copy, hash, unknown, known, rewrite] = ring.rounds(kinds, rounds)?;
    let place = if on == Processor::Whole {
        ""
    } else {
        "without SHA extensions: "
    };
    let named = |what: &str, runs: &[measure::Run]| line(format!("{place}{what}"), runs);
    let copy = named("plain copy (cp, fsync)", &copy)?;
    let hash = named("SHA-256 by OpenSSL", &hash)?;
    let limit = copy
        .figure
        .unwrap_or_default()
        .max(hash.figure.unwrap_or_default());
    let compared = |what: &str, runs| Ok::<_, anyhow::Error>(named(what, runs)?.against(limit));
    let goal = Goal::Ratio(LIMIT_GOAL);
    let unknown = compared(
        "build, the source's hash unknown, against the slower of both",
        &unknown,
    )?
    .goal(goal);
    let known = compared(
        "build, the source's hash known, against the slower of both",
        &known,
    )?
    .goal(goal);
    let rewrite = compared(
        "full rewrite by xorriso, against the slower of both",
        &rewrite,
    )?;
    Ok(vec![copy, hash, unknown, known, rewrite])
}

/// Measures on the work folder's own file system, with plain copies; also a build's memory and what it adds.
pub fn plain(
    programs: &Programs,
    image: &Standin,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Line>> {
    let ring = Ring::new(programs, image, work);
    let mut lines = limited(&ring, Processor::Whole, rounds)?;
    if report::has_sha_extensions()? {
        lines.extend(limited(&ring, Processor::Plain, rounds)?);
    }
    let build = |known| {
        ring.once(Kind::Build {
            known,
            on: Processor::Whole,
        })
    };
    let most = build(false)?.peak.max(build(true)?.peak);
    lines.push(
        Line::new(
            "memory",
            "peak memory of a build, its largest process",
            bytes(most),
            Unit::Bytes,
        )
        .goal(Goal::Below(MEMORY_GOAL)),
    );
    let length = fs::metadata(&ring.out)
        .context("reading the size of the new image")?
        .len();
    files::remove(&ring.out)?;
    let added = length.saturating_sub(image.bytes);
    lines.push(
        Line::new(
            "size",
            "added extents: what the new image is longer",
            bytes(added),
            Unit::Bytes,
        )
        .note(format!("{length} bytes instead of {}", image.bytes)),
    );
    Ok(lines)
}

/// A file system of its own to build on, on a loop device.
#[derive(Clone, Copy, Debug)]
pub struct Ground {
    /// Its kind, as in `mkfs.KIND`.
    kind: &'static str,
    /// Options of its mkfs, so that nothing is left to be written later.
    options: &'static [&'static str],
    /// Bytes per second that can be written to its disk; `None` is no limit.
    rate: Option<u64>,
    /// Can files share bytes on it?
    shares: bool,
}

/// The speed of a hard disk of today, so that a copy measures the disk and not this machine's memory.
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

/// Measures builds on one file system against a plain copy there.
pub fn on(
    ground: Ground,
    programs: &Programs,
    image: &Standin,
    work: &Path,
    rounds: usize,
) -> Result<Vec<Line>> {
    let kind = ground.kind;
    let disk = Loop::new(&work.join(format!("{kind}.img")), GROUND_BYTES)?;
    run(
        &format!("mkfs.{kind}"),
        &[ground.options, &[&*disk.device()]].concat(),
    )?;
    let mount = Mount::new(&disk.device(), &work.join(kind))?;
    let iso = mount.point.join("vendor.iso");
    run(
        "cp",
        &[&image.iso.to_string_lossy(), &iso.to_string_lossy()],
    )?;
    run("sync", &[])?;
    let place = match ground.rate {
        Some(rate) => format!("{kind}, {} MiB/s", rate >> 20),
        None => kind.to_owned(),
    };
    let limit = ground
        .rate
        .map(|rate| Throttle::new(std::slice::from_ref(&disk), rate))
        .transpose()?;
    let ring = Ring::new(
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
    let [copy, unknown, known] = ring.rounds([Kind::Copy, build(false), build(true)], rounds)?;
    drop(limit);
    let copy = line(format!("{place}: plain copy (cp, fsync)"), &copy)?;
    let base = copy.figure.unwrap_or_default();
    if let Some(rate) = ground.rate {
        // Without this an ineffective limit would pass as a result for such a disk.
        let least = bytes(image.bytes) / bytes(rate) * 0.8;
        ensure!(
            base >= least,
            "the I/O controller has no effect: the copy took {base:.2} s, not {least:.2} s"
        );
    }
    let (how, goal) = if ground.shares {
        ("reflink", REFLINK_GOAL)
    } else {
        ("build", LIMIT_GOAL)
    };
    let compared = |what: &str, runs: &[measure::Run]| {
        let line = line(format!("{place}: {how}, the source's hash {what}"), runs)?;
        Ok::<_, anyhow::Error>(line.against(base).goal(Goal::Ratio(goal)))
    };
    let unknown = compared("unknown", &unknown)?;
    let known = compared("known", &known)?;
    Ok(vec![copy, unknown, known])
}

#[allow(
    clippy::cast_precision_loss,
    reason = "memory and images stay far below 2^53 bytes"
)]
fn bytes(count: u64) -> f64 {
    count as f64
}
