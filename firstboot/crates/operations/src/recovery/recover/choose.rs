//! Decides which bundles a recovery uses, and which node succeeds which. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use cias_election::founder::ledger::LedgerEntry;
use cias_storage::recovery::store::FoundBundle;

use crate::common::request::NodeSurvey;

/// A bundle, and the node that has it now.
#[derive(Clone, Copy, Debug)]
pub(super) struct BundleSource<'a> {
    pub(super) node: &'a str,
    pub(super) bundle: &'a FoundBundle,
}

#[derive(Debug)]
pub(super) struct ChosenBundles<'a> {
    pub(super) metadata: BundleSource<'a>,
    pub(super) settings: BundleSource<'a>,
}

/// Chooses the lost file system with the most chunks, or that of the `given` bundle. The metadata is
/// always its newest, because no other fits the chunks. The error is the reason for a refusal.
pub(super) fn choose_bundles<'a>(
    surveys: &'a BTreeMap<String, NodeSurvey>,
    given: Option<BundleSource<'a>>,
) -> Result<ChosenBundles<'a>, String> {
    let in_use: BTreeSet<u64> = surveys
        .values()
        .filter_map(|node| node.file_system)
        .collect();
    let chunks_of = |source: &BundleSource| -> usize {
        let disks = surveys.values().flat_map(|node| &node.disks);
        disks
            .filter(|disk| disk.file_system == source.bundle.header.file_system)
            .map(|disk| disk.chunks)
            .sum()
    };

    let mut sources = Vec::from_iter(given);
    for (node, survey) in surveys {
        sources.extend(
            survey
                .bundles
                .iter()
                .map(|bundle| BundleSource { node, bundle }),
        );
    }
    if let Some(given) = given {
        sources.retain(|other| other.bundle.header.file_system == given.bundle.header.file_system);
    }
    if sources.is_empty() {
        return Err("no data disk has a recovery bundle: name one with --from".to_owned());
    }
    sources.retain(|source| !in_use.contains(&source.bundle.header.file_system));

    let &metadata = sources
        .iter()
        .max_by_key(|source| {
            let FoundBundle {
                header, version, ..
            } = source.bundle;
            (chunks_of(source), header.recoveries, header.term, *version)
        })
        .ok_or("this cluster already runs the storage that the bundles are of")?;

    // A restore by hand begins with term 1 too, but is not counted as a recovery.
    let best = metadata.bundle;
    let rival = sources.iter().find(|BundleSource { bundle, .. }| {
        bundle.header.file_system == best.header.file_system
            && bundle.header.cluster != best.header.cluster
            && bundle.version > best.version
            && bundle.metadata_at > best.metadata_at
    });
    if let Some(rival) = rival {
        return Err(format!(
            "{} on {} is newer than {}, but of another cluster: rename the outdated cluster's directory on all data disks",
            rival.bundle.path, rival.node, best.path
        ));
    }

    let newest_settings = sources
        .into_iter()
        .filter(|source| source.bundle.header.cluster == metadata.bundle.header.cluster)
        .max_by_key(|source| {
            let header = &source.bundle.header;
            (header.settings_at, header.written_at)
        });

    Ok(ChosenBundles {
        metadata,
        settings: given.or(newest_settings).unwrap_or(metadata),
    })
}

/// The new name of each old node that has a successor: the node with its data disk, else the same
/// server, else the node with its name, else any that is left.
pub(super) fn match_nodes(
    old: &[LedgerEntry],
    new: &[LedgerEntry],
    has_disk_of: impl Fn(&str, &str) -> bool,
) -> BTreeMap<String, String> {
    let mut pairs = Vec::new();
    for old in old {
        for new in new {
            let (old_name, new_name) = (&old.identity.name, &new.identity.name);
            let differences = [
                !has_disk_of(new_name, old_name),
                old.machine != new.machine,
                old_name != new_name,
            ];
            pairs.push((differences, old_name, new_name));
        }
    }
    pairs.sort();

    let mut names = BTreeMap::new();
    for (_, old, new) in pairs {
        if !names.contains_key(old) && names.values().all(|taken| taken != new) {
            names.insert(old.clone(), new.clone());
        }
    }
    names
}
