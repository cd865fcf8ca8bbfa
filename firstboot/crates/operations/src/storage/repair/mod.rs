//! `cias repair`: makes damaged files on `MooseFS` readable again
//! (docs/how-to/repair-damaged-files.md).
//!
//! A new copy of each chunk is put together from what the data disks still have. The metadata is
//! not touched, and no old copy is changed or deleted.

mod compare;
mod merge;
pub(crate) mod participant;
mod plan;
mod ranges;
pub(crate) mod scrub;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::peers;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::{files, mounts};
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_state::unfinished::REPAIR_MARKER;
use cias_storage::moosefs::detect;
use cias_storage::moosefs::dialect::V1_6;
use cias_storage::moosefs::file_health::{self, FileChunk};
use cias_storage::moosefs::scrub_record::ScrubRecord;

use self::participant::ORIGINALS_DIR;
use self::plan::RepairPlan;
use self::survey::StorageNodes;
use crate::common::local_node::{Confirmation, LocalNode, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request;

pub use self::merge::Doubt;

/// How long the mount may take to answer.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Repairs the chunks without a valid copy in the files below `paths`, or in all files.
pub fn run(
    local_node: &LocalNode,
    paths: &[PathBuf],
    accepted: &[Doubt],
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    require_moosefs(local_node)?;
    let paths = resolve(paths)?;
    let nodes = StorageNodes::when_settled(local_node, &[])?;

    // Whatever `paths` says, because a chunkserver's restart affects all of its damaged copies.
    let missing = nodes.missing_chunks()?;
    let files = ranges::affected_files(local_node.root, &missing)?;
    let survey = nodes.survey(&missing)?;
    let mut plan = plan::plan(&missing, &files, &survey, &paths, accepted)?;
    for exchange in plan.exchanges.values_mut() {
        exchange.are_copies_invalid = true;
    }

    let unnamed = nodes
        .missing_count
        .saturating_sub(survey::chunk_ids(&missing).len() as u64);
    if unnamed > 0 && paths.is_empty() {
        plan.report.follow_ups.push(format!(
            "{unnamed} chunks without a valid copy were found in no file: those of deleted files vanish with the trash"
        ));
    }
    if plan.exchanges.is_empty() && confirmation != Confirmation::DryRun {
        files::remove(&local_node.root.path(REPAIR_MARKER))?;
    }
    if plan.report.lines().is_empty() {
        return Ok(OperationReport::from_steps(["no chunk lacks a valid copy"]));
    }
    execute(&nodes, plan, &missing, confirmation)
}

/// Reports valid copies that differ, and drops those of the `distrusted` node.
pub fn compare_copies(
    local_node: &LocalNode,
    paths: &[PathBuf],
    distrusted: Option<&str>,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let _lock = local_node.lock_operations()?;
    require_moosefs(local_node)?;
    let paths = resolve(paths)?;
    let distrusted = match distrusted {
        Some(node) => Some(peers::find(local_node.root, node)?.name),
        None => None,
    };
    let nodes = StorageNodes::when_settled(local_node, &[])?;
    if distrusted.is_some() && !nodes.missing_chunks()?.is_empty() {
        return Err(refused(
            "some chunks have no valid copy at all: run `cias repair` first",
        ));
    }

    let plan = compare::plan(&nodes, &paths, distrusted.as_deref())?;
    if plan.report.lines().is_empty() {
        if distrusted.is_some() && confirmation != Confirmation::DryRun {
            files::remove(&local_node.root.path(REPAIR_MARKER))?;
        }
        return end_warnings(local_node, &paths, confirmation);
    }
    // With only the dropped copy among the originals, a later repair would not know to doubt it.
    let differing = plan.repaired.clone();
    let report = execute(&nodes, plan, &differing, confirmation)?;

    if confirmation != Confirmation::DryRun && !differing.is_empty() {
        ScrubRecord::update(local_node.root, |record| {
            for chunk in &differing {
                record.forget(&chunk.file, chunk.index);
            }
        })?;
    }
    Ok(report)
}

/// Reports that no copies differ. If those of a file among `paths` did earlier, the scrub's warning
/// ends once the administrator confirms that the guest has been checked.
fn end_warnings(
    local_node: &LocalNode,
    paths: &[String],
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let mut report = OperationReport::from_steps(["no copies differ"]);
    if paths.is_empty() {
        return Ok(report);
    }
    let record = ScrubRecord::read(local_node.root)?;
    let mut files = paths.to_vec();
    files
        .retain(|file| record.vanished.contains_key(file) || record.differences.contains_key(file));
    for file in &files {
        let step = format!("the warning ends: {file} had copies that differed");
        report.steps.push(step);
    }

    if !files.is_empty() && confirm(confirmation, &report, "checked")? {
        ScrubRecord::update(local_node.root, |record| {
            record.vanished.retain(|file, _| !files.contains(file));
            record.differences.retain(|file, _| !files.contains(file));
        })?;
    }
    Ok(report)
}

/// One line for each file whose copies differ, are missing or cannot be compared.
pub(crate) fn doubts_about_copies(local_node: &LocalNode) -> Result<Vec<String>> {
    require_moosefs(local_node)?;
    let nodes = StorageNodes::when_settled(local_node, &[])?;
    Ok(compare::plan(&nodes, &[], None)?.report.follow_ups)
}

/// Protects what is left of all damaged chunks until somebody repairs them. After a chunkserver's
/// restart its damaged copy passes for valid, and `MooseFS` may then delete the others.
pub(crate) fn keep_originals(local_node: &LocalNode) -> Result<()> {
    require_moosefs(local_node)?;
    let nodes = StorageNodes::when_settled(local_node, &[])?;
    nodes.keep_originals(&nodes.missing_chunks()?)
}

fn require_moosefs(local_node: &LocalNode) -> Result<()> {
    let advice = "`ceph health detail` names damaged placement groups";
    detect::refuse_with_ceph(local_node.root, advice)?;
    let Some(dialect) = detect::installed_dialect(local_node.root)? else {
        return Err(refused("this node has no MooseFS"));
    };
    if dialect.version == V1_6.version {
        return Err(refused(
            "found MooseFS 1.6, wanted 3.0 or 4: restore damaged files from a backup",
        ));
    }

    let is_mounted = mounts::all(local_node.root)
        .iter()
        .any(|mount| mount.point == MOOSEFS_MOUNT_POINT);
    if !is_mounted || !mounts::is_responsive(local_node.system, MOOSEFS_MOUNT_POINT, MOUNT_TIMEOUT)
    {
        return Err(ErrorClass::TryLater.error(format!(
            "{MOOSEFS_MOUNT_POINT} is not mounted or does not answer: `cias doctor` shows why"
        )));
    }
    Ok(())
}

fn resolve(paths: &[PathBuf]) -> Result<Vec<String>> {
    let resolve_one = |path: &PathBuf| {
        let problem = match path.canonicalize() {
            Ok(real) if real.starts_with(MOOSEFS_MOUNT_POINT) => match real.to_str() {
                Some(text) if !text.contains('\n') => return Ok(text.to_owned()),
                _ => "its name is not one line of UTF-8: rename it".to_owned(),
            },
            Ok(_) => format!("it is not below {MOOSEFS_MOUNT_POINT}"),
            Err(error) => error.to_string(),
        };
        Err(ErrorClass::BadInput.error(format!("{}: {problem}", path.display())))
    };
    paths.iter().map(resolve_one).collect()
}

/// Carries a plan out once it is confirmed. All copies of the `affected` chunks are kept.
fn execute(
    nodes: &StorageNodes,
    mut plan: RepairPlan,
    affected: &[FileChunk],
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let local_node = nodes.local_node;
    for (node, exchange) in &plan.exchanges {
        let steps = &mut plan.report.steps;
        steps.push(format!("{node} restarts its chunkserver"));
        let disks: BTreeSet<_> = exchange.set_aside.iter().map(|copy| &copy.disk).collect();
        for disk in disks {
            steps.push(format!(
                "{node} sets its old copies aside in {disk}/{ORIGINALS_DIR}"
            ));
        }
    }
    if plan.exchanges.is_empty() || !confirm(confirmation, &plan.report, "repair")? {
        return Ok(plan.report);
    }

    nodes.keep_originals(affected)?;
    for (node, exchange) in &plan.exchanges {
        let peer = peers::find(local_node.root, node)?;
        for recipe in &exchange.install {
            log::info!("{node} puts chunk {:016X} together", recipe.id);
            local_node.request(&peer, request::StageChunk(recipe.clone()))?;
        }
    }
    nodes.wait_for_second_copies()?;
    ensure!(
        current_state(local_node, &plan.repaired)? == plan.repaired,
        "the chunks have changed since the plan was made, and nothing was replaced: run the command again"
    );

    unfinished_until_done(local_node.root, || {
        for (node, exchange) in plan.exchanges {
            // What was written during the last restart has only one copy.
            nodes.wait_for_second_copies()?;
            log::info!("{node} restarts its chunkserver");
            let peer = peers::find(local_node.root, &node)?;
            local_node.request(&peer, request::ExchangeChunks(exchange))?;
            StorageNodes::when_settled(local_node, &nodes.connected)?;
        }
        wait_until_whole(local_node, &plan.repaired)
    })?;
    Ok(plan.report)
}

/// Makes the repair a finding until `work` has succeeded. After a restart a damaged copy passes for
/// valid, which ends the finding about its file, and any error may be the death of another node.
fn unfinished_until_done(root: &Sysroot, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let marker = root.path(REPAIR_MARKER);
    files::write(&marker, "", 0o644)?;
    work()?;
    files::remove(&marker)
}

fn wait_until_whole(local_node: &LocalNode, repaired: &[FileChunk]) -> Result<()> {
    let is_whole = |chunk: &FileChunk| !chunk.is_missing() && !chunk.has_different_copies;
    local_node.wait_until("MooseFS to accept the repaired chunks", || {
        current_state(local_node, repaired).is_ok_and(|chunks| chunks.iter().all(is_whole))
    })
}

/// What the metadata server now has in the places of `chunks`, which are grouped by file.
fn current_state(local_node: &LocalNode, chunks: &[FileChunk]) -> Result<Vec<FileChunk>> {
    let mut current = Vec::new();
    for group in chunks.chunk_by(|one, other| one.file == other.file) {
        let file = std::slice::from_ref(&group[0].file);
        let all = file_health::list_chunks(local_node.system, file, group[0].has_different_copies)?;
        let by_index: BTreeMap<_, _> = all.iter().map(|chunk| (chunk.index, chunk)).collect();
        current.extend(
            group
                .iter()
                .filter_map(|chunk| by_index.get(&chunk.index).copied())
                .cloned(),
        );
    }
    Ok(current)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_repair_that_loses_a_node_stays_unfinished() {
        let tree = Tree::from_text("/var/lib/cias/\n");
        let root = tree.root();
        unfinished_until_done(&root, || anyhow::bail!("b does not answer")).unwrap_err();
        assert!(root.exists(REPAIR_MARKER));

        unfinished_until_done(&root, || Ok(())).unwrap();
        assert!(!root.exists(REPAIR_MARKER));
    }
}
