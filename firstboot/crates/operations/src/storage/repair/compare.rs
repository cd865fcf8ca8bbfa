//! `cias repair --compare`: finds copies that all count as valid, and yet differ.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_storage::moosefs::file_health::{self, FileChunk, FileSearch};

use super::plan::RepairPlan;
use super::ranges::{self, ByteRanges};
use super::survey::{StorageNodes, Survey};
use crate::common::request::ChunkCopy;

/// Reports the differences below `paths`, and plans to drop those copies of the `distrusted` node.
pub(super) fn plan(
    nodes: &StorageNodes,
    paths: &[String],
    distrusted: Option<&str>,
) -> Result<RepairPlan> {
    let system = nodes.local_node.system;
    let mut suspects = Vec::new();
    let mut uncompared = BTreeSet::new();
    let mut search = FileSearch::new(&system.root, paths);
    while let Some(batch) = search.next_batch()? {
        for chunk in file_health::list_chunks(system, &batch, true)? {
            if chunk.has_unknown_copy || chunk.is_missing() {
                uncompared.insert(chunk.file);
            } else if chunk.has_different_copies && chunk.valid_on.len() > 1 {
                suspects.push(chunk);
            }
        }
    }

    // A write reaches the copies one after the other, so only a difference that lasts counts.
    let earlier = nodes.survey(&suspects)?;
    let later = nodes.survey(&suspects)?;
    let files = ranges::affected_files(&system.root, &suspects)?;

    let mut plan = RepairPlan::default();
    let mut differences: BTreeMap<(&String, String, bool), ByteRanges> = BTreeMap::new();
    for chunk in &suspects {
        let file = &files[&chunk.file];
        let [before, copies] = [&earlier, &later].map(|survey| valid_copies(survey, nodes, chunk));
        if before.len() != chunk.valid_on.len() || copies.len() != before.len() {
            uncompared.insert(chunk.file.clone());
            continue;
        }
        let readings = [checksums_of_data(&before), checksums_of_data(&copies)];
        let blocks = lasting_differences(&readings, chunk.used_blocks(file.length));
        if blocks.is_empty() {
            continue;
        }

        let dropped = distrusted.and_then(|node| dispensable_copy(&copies, node));
        if let Some(copy) = dropped {
            plan.set_aside(copy);
            plan.repaired.push(chunk.clone());
        }
        let holders: Vec<&str> = copies
            .iter()
            .map(|copy| copy.location.node.as_str())
            .collect();
        let key = (&file.label, holders.join(" and "), dropped.is_some());
        let ranges = differences.entry(key).or_default();
        for block in blocks {
            ranges.push(file.bytes(chunk, &(block..block + 1)));
        }
    }

    let report = &mut plan.report;
    for ((label, holders, is_dropped), ranges) in differences {
        let lines = if is_dropped {
            &mut report.steps
        } else {
            &mut report.follow_ups
        };
        lines.extend(
            ranges
                .lines()
                .map(|bytes| format!("{label}: {bytes} differ between {holders}")),
        );
    }
    if !report.follow_ups.is_empty() {
        report.follow_ups.push(
            "`cias repair FILE --compare --distrust NODE` drops the copies of the node that lost its power, \
             where the other copies are intact and equal".to_owned(),
        );
    }
    for what in uncompared.iter().chain(&later.unseen) {
        report.follow_ups.push(format!(
            "not all copies of {what} could be compared: run `cias doctor`, and try again"
        ));
    }
    Ok(plan)
}

fn valid_copies<'a>(
    survey: &'a Survey,
    nodes: &StorageNodes,
    chunk: &FileChunk,
) -> Vec<&'a ChunkCopy> {
    let is_valid = |copy: &&ChunkCopy| {
        let node = nodes
            .connected
            .iter()
            .find(|node| node.name == copy.location.node);
        !copy.is_set_aside
            && copy.version == chunk.version
            && node.is_some_and(|node| chunk.valid_on.contains(&node.address.to_string()))
    };
    survey.copies_of(chunk).iter().filter(is_valid).collect()
}

/// For each copy of a chunk, the checksum of each block.
pub(super) type Reading<Checksum> = Vec<Vec<Checksum>>;

fn checksums_of_data(copies: &[&ChunkCopy]) -> Reading<Option<u32>> {
    copies
        .iter()
        .map(|copy| copy.blocks.iter().map(|block| block.actual).collect())
        .collect()
}

pub(super) fn differs_in<T: PartialEq>(reading: &[Vec<T>], block: usize) -> bool {
    reading
        .windows(2)
        .any(|pair| pair[0][block] != pair[1][block])
}

/// The blocks that differ between the copies, in the same way at each of two or more `readings`.
pub(super) fn lasting_differences<T: PartialEq>(
    readings: &[Reading<T>],
    used_blocks: usize,
) -> Vec<usize> {
    let lasts = |&block: &usize| {
        readings.windows(2).all(|pair| {
            let mut copies = pair[0].iter().zip(&pair[1]);
            differs_in(&pair[0], block) && copies.all(|(before, now)| before[block] == now[block])
        })
    };
    (0..used_blocks).filter(lasts).collect()
}

/// The copy of `node`, if the others are intact and equal.
fn dispensable_copy<'a>(copies: &[&'a ChunkCopy], node: &str) -> Option<&'a ChunkCopy> {
    let (own, others): (Vec<&ChunkCopy>, Vec<&ChunkCopy>) =
        copies.iter().partition(|copy| copy.location.node == node);
    let blocks = &others.first()?.blocks;
    let are_others_good = blocks.iter().all(|block| block.is_intact())
        && others.iter().all(|copy| copy.blocks == *blocks);
    own.into_iter()
        .find(|copy| are_others_good && copy.is_movable())
}

#[cfg(test)]
mod tests {
    use cias_storage::moosefs::chunk_file::BlockChecksums;

    use super::*;

    fn copy(node: &str, checksums: [u32; 3]) -> ChunkCopy {
        let mut copy = ChunkCopy::default();
        copy.location.node.push_str(node);
        copy.blocks
            .extend(checksums.map(Some).map(|stored| BlockChecksums {
                stored,
                actual: stored,
            }));
        copy
    }

    #[test]
    fn a_block_that_is_being_written_is_no_difference() {
        let earlier = [&copy("a", [1, 2, 4]), &copy("b", [1, 3, 5])];
        let later = [&copy("a", [1, 2, 6]), &copy("b", [1, 3, 7])];
        let readings = [checksums_of_data(&earlier), checksums_of_data(&later)];
        assert_eq!(lasting_differences(&readings, 3), [1]);
    }

    #[test]
    fn the_last_intact_copy_is_never_dropped() {
        let intact = copy("a", [1, 2, 3]);
        let mut decayed = copy("b", [1, 2, 4]);
        decayed.blocks[0].actual = Some(9);

        assert!(dispensable_copy(&[&intact], "a").is_none());
        assert!(dispensable_copy(&[&intact, &decayed], "a").is_none());
        assert!(dispensable_copy(&[&intact, &decayed], "b").is_some());
    }
}
