//! The bytes written to create a file system: the product's `mkfs.ext3` against one without
//! options.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use cias_site::Site;

use crate::loops::{LoopDevice, bytes_written, run_program};
use crate::measurement::{Goal, Measurement, Unit};
use crate::node::LoopNode;

const PART: &str = "mkfs";
const MEASURED_DISK_SIZE: u64 = 256 << 30;
/// A disk this large is only calculated, not formatted.
const CALCULATED_DISK_SIZE: u64 = 4 << 40;
/// Goal: the ratio of our bytes to those of plain mkfs.ext3.
const RATIO_GOAL: f64 = 1.0 / 30.0;

/// What `mke2fs -n` would create.
#[derive(Debug, PartialEq, Eq)]
struct FileSystemLayout {
    inodes: u64,
    groups: u64,
    block_size: u64,
}

/// `work` must be on a file system with sparse files.
pub fn measure_mkfs(site: &Site, work: &Path) -> Result<Vec<Measurement>> {
    let node = LoopNode::new(work, 1, MEASURED_DISK_SIZE)?;
    let (_, formats) = node.set_up_disks(site)?;
    drop(node);
    let ours = formats.first().context("finding the product's mkfs.ext3")?;

    let disk = LoopDevice::new(&work.join("mkfs.img"), MEASURED_DISK_SIZE)?;
    let before = bytes_written(&disk.name)?;
    run_program("mkfs.ext3", &["-F", "-q", &disk.path()])?;
    let default = bytes_as_f64(bytes_written(&disk.name)? - before);
    drop(disk);

    let options = &ours.args[..ours.args.len() - 1];
    let shown = format!("mkfs.ext3 {}", options.join(" "));
    let calculated_default = calculate_metadata_bytes(work, MEASURED_DISK_SIZE, &[])?;
    let mut lines = vec![
        Measurement::new(PART, "256 GiB, plain mkfs.ext3", default, Unit::Bytes).with_note(
            format!(
                "calculated without the journal: {:.2} GiB",
                calculated_default / bytes_as_f64(1 << 30)
            ),
        ),
        Measurement::new(PART, "256 GiB, CIAS", bytes_as_f64(ours.bytes), Unit::Bytes)
            .relative_to("plain mkfs.ext3", default)
            .with_goal(Goal::Ratio(RATIO_GOAL))
            .with_note(shown),
    ];

    let args: Vec<&str> = options.iter().map(String::as_str).collect();
    let large_default = calculate_metadata_bytes(work, CALCULATED_DISK_SIZE, &[])?;
    let large_ours = calculate_metadata_bytes(work, CALCULATED_DISK_SIZE, &args)?;
    let large_ours = large_ours + bytes_as_f64(u64::from(site.disks.journal_mib) << 20);
    let calculated_note = "calculated from `mke2fs -n`, without the journal";
    lines.push(
        Measurement::new(PART, "4 TiB, plain mkfs.ext3", large_default, Unit::Bytes)
            .with_note(calculated_note),
    );
    lines.push(
        Measurement::new(PART, "4 TiB, CIAS", large_ours, Unit::Bytes)
            .relative_to("plain mkfs.ext3", large_default)
            .with_goal(Goal::Ratio(RATIO_GOAL))
            .with_note("calculated from `mke2fs -n`, with the journal"),
    );
    Ok(lines)
}

/// The bytes of inode tables and bitmaps for a disk of `bytes` bytes, from a run that writes
/// nothing.
fn calculate_metadata_bytes(work: &Path, bytes: u64, options: &[&str]) -> Result<f64> {
    let path = work.join("calculated.img");
    let file = File::create(&path).and_then(|file| file.set_len(bytes));
    file.with_context(|| format!("making {}", path.display()))?;

    let shown = path.to_string_lossy();
    let verbose_options: Vec<&str> = options.iter().copied().filter(|arg| *arg != "-q").collect();
    let text = run_program(
        "mke2fs",
        &[
            &["-t", "ext3", "-n", "-v", "-F"],
            &*verbose_options,
            &[&*shown],
        ]
        .concat(),
    );
    std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;

    let shape = parse_layout(&text?)?;
    // One block of each bitmap for each group; ext3 writes its inode tables as a whole.
    Ok(bytes_as_f64(
        shape.inodes * INODE_SIZE + shape.groups * 2 * shape.block_size,
    ))
}

/// mke2fs.conf's default since e2fsprogs 1.39.
const INODE_SIZE: u64 = 256;

fn parse_layout(text: &str) -> Result<FileSystemLayout> {
    let first = |parse: &dyn Fn(&str) -> Option<u64>, what: &str| {
        text.lines()
            .find_map(parse)
            .with_context(|| format!("finding the {what} in the output of mke2fs"))
    };
    let before = |suffix: &'static str| move |line: &str| line.split_once(suffix)?.0.parse().ok();
    let block = |line: &str| {
        line.strip_prefix("Block size=")?
            .split(' ')
            .next()?
            .parse()
            .ok()
    };
    Ok(FileSystemLayout {
        inodes: first(&before(" inodes,"), "inodes")?,
        groups: first(&before(" block groups"), "block groups")?,
        block_size: first(&block, "block size")?,
    })
}

#[allow(clippy::cast_precision_loss, reason = "a disk's bytes stay below 2^53")]
fn bytes_as_f64(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_parsed_from_the_output_of_mke2fs() {
        let text = "mke2fs 1.42.5 (29-Jul-2012)\nBlock size=4096 (log=2)\n38800 inodes, 155029 blocks\n\
                    7751 blocks (5.00%) reserved for the super user\n5 block groups\n32768 blocks per group\n";
        assert_eq!(
            parse_layout(text).unwrap(),
            FileSystemLayout {
                inodes: 38_800,
                groups: 5,
                block_size: 4096
            }
        );
        assert!(parse_layout("").unwrap_err().to_string().contains("inodes"));
    }
}
