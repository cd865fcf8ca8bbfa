//! Plans the repair of chunks that have no valid copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_storage::moosefs::chunk_file::BLOCK_BYTES;
use cias_storage::moosefs::file_health::FileChunk;

use super::merge::{self, BlockChoice, Doubt};
use super::ranges::{AffectedFiles, ByteRanges};
use super::survey::{Survey, WritableDisk};
use crate::common::local_node::refused;
use crate::common::report::OperationReport;
use crate::common::request::{BlockSource, ChunkCopy, ChunkExchange, ChunkRecipe};

#[derive(Default)]
pub(super) struct RepairPlan {
    pub(super) report: OperationReport,
    /// What each node does, by its name.
    pub(super) exchanges: BTreeMap<String, ChunkExchange>,
    /// The chunks that are whole afterwards.
    pub(super) repaired: Vec<FileChunk>,
}

/// Plans to repair those of the `missing` chunks that are below `paths`, or all, as far as the
/// `accepted` doubts allow.
pub(super) fn plan(
    missing: &[FileChunk],
    files: &AffectedFiles,
    survey: &Survey,
    paths: &[String],
    accepted: &[Doubt],
) -> Result<RepairPlan> {
    // Snapshots and hard links share chunks.
    let mut users: BTreeMap<u64, Vec<&FileChunk>> = BTreeMap::new();
    for chunk in missing {
        users.entry(chunk.id).or_default().push(chunk);
    }
    let is_selected = |chunk: &&FileChunk| {
        paths.is_empty()
            || paths
                .iter()
                .any(|path| Path::new(&chunk.file).starts_with(path))
    };

    let mut plan = RepairPlan::default();
    let mut disks = survey.disks.clone();
    let mut planned_ids = BTreeSet::new();
    let mut doubtful: BTreeMap<(&String, bool, Doubt), ByteRanges> = BTreeMap::new();
    for chunk in missing {
        let users = &users[&chunk.id];
        if !users.iter().any(is_selected) {
            continue;
        }
        let used_blocks = users
            .iter()
            .map(|user| user.used_blocks(files[&user.file].length))
            .max();
        let copies = survey.copies_of(chunk);
        let runs = merge::choose_blocks(copies, chunk.version, used_blocks.unwrap_or_default());

        let mut doubts = runs.iter().flat_map(|(_, choice)| &choice.doubts);
        let is_repaired = doubts.all(|doubt| accepted.contains(doubt));
        for (blocks, choice) in &runs {
            for doubt in &choice.doubts {
                let ranges = doubtful
                    .entry((&chunk.file, is_repaired, *doubt))
                    .or_default();
                ranges.push(files[&chunk.file].bytes(chunk, blocks));
            }
        }
        if is_repaired {
            plan.repaired.push(chunk.clone());
            let is_first_user = planned_ids.insert(chunk.id);
            if is_first_user {
                plan.add_chunk(chunk, copies, block_sources(copies, &runs), &mut disks)?;
            }
        }
    }

    // After a restart a damaged copy would pass for valid, and hide its chunk from the next repair.
    for (_, users) in users.iter().filter(|(id, _)| !planned_ids.contains(*id)) {
        for copy in survey.copies_of(users[0]) {
            if copy.is_movable()
                && copy.version == users[0].version
                && let Some(exchange) = plan.exchanges.get_mut(&copy.location.node)
            {
                exchange.set_aside.push(copy.location.clone());
            }
        }
    }

    plan.describe(files, &doubtful, &survey.unseen)?;
    Ok(plan)
}

fn block_sources(copies: &[ChunkCopy], runs: &[(Range<usize>, BlockChoice)]) -> Vec<BlockSource> {
    let mut sources = Vec::new();
    for (number, copy) in copies.iter().enumerate() {
        let blocks: Vec<_> = runs
            .iter()
            .filter(|(_, choice)| choice.source == Some(number))
            .flat_map(|(blocks, _)| blocks.clone())
            .filter_map(|index| Some((index, copy.blocks[index].actual?)))
            .collect();
        if !blocks.is_empty() {
            sources.push(BlockSource {
                copy: copy.location.clone(),
                blocks,
            });
        }
    }
    sources
}

impl RepairPlan {
    /// Puts the new chunk where most of its blocks are, and sets all old copies aside.
    fn add_chunk(
        &mut self,
        chunk: &FileChunk,
        copies: &[ChunkCopy],
        sources: Vec<BlockSource>,
        disks: &mut [WritableDisk],
    ) -> Result<()> {
        let block_count: usize = sources.iter().map(|source| source.blocks.len()).sum();
        let size = ((block_count + 1) * BLOCK_BYTES) as u64;
        // A chunkserver with two copies may use either.
        let keeps_old_copy = |node: &str| {
            copies
                .iter()
                .any(|copy| copy.location.node == node && copy.is_read_only && !copy.is_set_aside)
        };
        let blocks_on = |node: &str| -> usize {
            let local = sources.iter().filter(|source| source.copy.node == node);
            local.map(|source| source.blocks.len()).sum()
        };
        let disk = disks
            .iter_mut()
            .filter(|disk| disk.free_bytes >= size && !keeps_old_copy(&disk.node))
            .max_by_key(|disk| (blocks_on(&disk.node), disk.free_bytes));
        let Some(disk) = disk else {
            return Err(refused(format!(
                "no data disk can take a repaired chunk of {}: free some space, and see to the disks that `cias doctor` names",
                chunk.file
            )));
        };
        disk.free_bytes -= size;

        let recipe = ChunkRecipe {
            id: chunk.id,
            version: chunk.version,
            disk: disk.path.clone(),
            sources,
        };
        self.exchange_of(&disk.node).install.push(recipe);
        for copy in copies.iter().filter(|copy| copy.is_movable()) {
            self.set_aside(copy);
        }
        Ok(())
    }

    pub(super) fn set_aside(&mut self, copy: &ChunkCopy) {
        let exchange = self.exchange_of(&copy.location.node);
        exchange.set_aside.push(copy.location.clone());
    }

    fn exchange_of(&mut self, node: &str) -> &mut ChunkExchange {
        self.exchanges.entry(node.to_owned()).or_default()
    }

    /// Writes the report. Fails if the plan settles for doubtful data while better data may exist.
    fn describe(
        &mut self,
        files: &AffectedFiles,
        doubtful: &BTreeMap<(&String, bool, Doubt), ByteRanges>,
        unseen: &[String],
    ) -> Result<()> {
        let report = &mut self.report;
        for chunks in self.repaired.chunk_by(|one, other| one.file == other.file) {
            let label = &files[&chunks[0].file].label;
            report
                .steps
                .push(format!("{label} gets {} of its chunks back", chunks.len()));
        }

        let mut needed = BTreeSet::new();
        for ((file, is_repaired, doubt), ranges) in doubtful {
            let label = &files[*file].label;
            let lines = ranges
                .lines()
                .map(|bytes| format!("{label}: {bytes} {}", doubt.explanation()));
            if *is_repaired {
                report
                    .steps
                    .extend(lines.map(|line| format!("accepted: {line}")));
            } else {
                report.follow_ups.extend(lines);
                needed.insert(doubt.name());
            }
        }

        if !doubtful.is_empty() && !unseen.is_empty() {
            let advice = format!(
                "a good copy may be with {}: bring that back first. If it is gone for good, run `cias remove` for a \
                 node, or take a disk out of /etc/fstab and run `cias run`",
                unseen.join(" or ")
            );
            if doubtful.keys().any(|(_, is_repaired, _)| *is_repaired) {
                return Err(ErrorClass::TryLater.error(advice));
            }
            report.follow_ups.push(advice);
        } else if !needed.is_empty() {
            report.follow_ups.push(format!(
                "restore from a backup, or run `cias repair FILE` with `--accept {}`, and check the guest's file systems",
                Vec::from_iter(needed).join(",")
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::ranges::AffectedFile;
    use super::*;

    /// Plans for an image of 64 MiB and 100 bytes and for its snapshot, which have lost both chunks.
    fn plan_for_lost_image(
        unseen: &[String],
        path: &str,
        accepted: &[Doubt],
    ) -> Result<RepairPlan> {
        let mut missing = Vec::new();
        let mut files = AffectedFiles::new();
        for file in ["/image", "/snapshot"].map(str::to_owned) {
            missing.extend([0, 1].map(|index| FileChunk {
                file: file.clone(),
                index,
                id: 9 - index,
                ..FileChunk::default()
            }));
            files.insert(
                file.clone(),
                AffectedFile {
                    label: file,
                    length: (64 << 20) + 100,
                },
            );
        }
        let survey = Survey {
            disks: vec![WritableDisk {
                node: "a".into(),
                path: "/data/disk1".into(),
                free_bytes: 1 << 30,
            }],
            unseen: unseen.to_vec(),
            ..Survey::default()
        };
        plan(&missing, &files, &survey, &[path.to_owned()], accepted)
    }

    #[test]
    fn zeros_need_consent_for_that_file() {
        for (path, doubt) in [("/image", Doubt::WrongChecksum), ("/ima", Doubt::Zeros)] {
            assert!(
                plan_for_lost_image(&[], path, &[doubt])
                    .unwrap()
                    .exchanges
                    .is_empty()
            );
        }
    }

    #[test]
    fn a_shared_chunk_is_made_once_and_reported_for_each_file() {
        let plan = plan_for_lost_image(&[], "/image", &[Doubt::Zeros]).unwrap();

        assert_eq!(plan.exchanges["a"].install.len(), 2);
        let report = plan.report.lines().join("\n");
        assert!(
            report.contains("accepted: /snapshot: bytes 0-67108963 are lost"),
            "{report}"
        );
    }

    #[test]
    fn nothing_doubtful_is_accepted_while_a_disk_is_unseen() {
        let unseen = ["/data/disk2 on b".to_owned()];
        let error = plan_for_lost_image(&unseen, "/image", &[Doubt::Zeros])
            .err()
            .unwrap();
        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
    }
}
