//! Finds the node with the freshest metadata, and fetches the metadata from there.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::metadata::MetadataPosition;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::PeerStatus;
use cias_guests::failover_context::lock;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::files;
use cias_storage::moosefs::history::{self, LocalMetadata, MetadataSummary};

use super::FailoverManager;
use crate::rpc::{Client, FetchedMetadata};

/// How long a node whose election daemon is not heard may take to describe its metadata. Clients
/// wait meanwhile.
const SUMMARY_GRACE: Duration = Duration::from_millis(500);

/// How long such a node may pause while it sends its metadata.
const DOWNLOAD_GRACE: Duration = Duration::from_secs(5);

/// A node that has metadata.
pub(super) struct MetadataSource<'v> {
    pub(crate) id: MachineId,
    pub(crate) status: &'v PeerStatus,
    pub(crate) summary: MetadataSummary,
}

/// Sends a request to another node's failover manager. It is abandoned once that node has sent
/// nothing for `grace` and the election daemon does not hear it either.
pub(super) fn call_peer<T>(
    manager: &FailoverManager,
    (id, peer): (MachineId, &PeerStatus),
    grace: Duration,
    request: impl FnOnce(Client) -> Result<T>,
) -> Result<T> {
    let node = &manager.node;
    let keep_waiting = |waited| {
        waited < grace
            || ElectorView::read_fresh(&node.root)
                .is_some_and(|view| view.reachable().any(|(other, _)| other == id))
    };

    let address = peer.address.context("a witness has no metadata")?;
    Client::connect(address, &node.site.secrets.key, &keep_waiting)
        .and_then(request)
        .with_context(|| format!("asking {}", peer.name))
}

/// Asks all reachable nodes at once which metadata they have. Returns the answers, this node's
/// first, and the errors.
pub(super) fn ask_all<'v>(
    manager: &FailoverManager,
    view: &'v ElectorView,
) -> (Vec<MetadataSource<'v>>, Vec<String>) {
    let mut nodes: Vec<_> = view
        .reachable()
        .filter(|(_, status)| status.address.is_some())
        .collect();
    // The last Master is asked, too: perhaps only its election daemon has failed, and its files are
    // the freshest.
    for (id, peer) in &view.peers {
        if !peer.is_reachable(view.written_at) && peer.status.phase == ElectorPhase::Master {
            nodes.push((*id, &peer.status));
        }
    }
    // A node that has cast no vote may belong to another cluster.
    nodes.retain(|(_, status)| status.ballot.voted_for.is_some());

    let answers: Vec<Result<MetadataSource>> = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes
            .into_iter()
            .map(|node| scope.spawn(move || ask_node(manager, node)))
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok())
            .collect()
    });

    let mut sources = Vec::new();
    let mut failures = Vec::new();
    for answer in answers {
        match answer {
            Ok(source) => sources.push(source),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    (sources, failures)
}

fn ask_node<'v>(
    manager: &FailoverManager,
    (id, status): (MachineId, &'v PeerStatus),
) -> Result<MetadataSource<'v>> {
    let summary = call_peer(manager, (id, status), SUMMARY_GRACE, |client| {
        client.metadata_summary()
    })?;
    Ok(MetadataSource {
        id,
        status,
        summary,
    })
}

/// Like [`ask_all`], for a takeover: fails unless the nodes that answer, with the witness, are a
/// majority.
pub(super) fn ask_majority<'v>(
    manager: &FailoverManager,
    view: &'v ElectorView,
) -> Result<Vec<MetadataSource<'v>>> {
    let (sources, failures) = ask_all(manager, view);
    let witness = view
        .reachable()
        .filter(|(_, status)| status.address.is_none())
        .map(|(id, _)| id);
    let answered: BTreeSet<_> = sources
        .iter()
        .map(|source| source.id)
        .chain(witness)
        .collect();

    if !view.is_majority(&answered) {
        bail!(
            "too few nodes for a majority have reported their metadata ({}): {}",
            sources.len(),
            failures.join("; ")
        );
    }

    for failure in failures {
        log::debug!("takeover: goes on without an answer: {failure}");
    }
    Ok(sources)
}

/// Fails if the Master of the term `sole_copy` has gone on alone, and the `sources` have neither its
/// files nor a later history.
pub(super) fn require_sole_copy(sources: &[MetadataSource], sole_copy: Option<u64>) -> Result<()> {
    let Some(term) = sole_copy else {
        return Ok(());
    };
    let has_all_changes = |summary: &MetadataSummary| {
        summary.label.term > term || (summary.label.term == term && summary.is_origin)
    };
    ensure!(
        sources
            .iter()
            .any(|source| has_all_changes(&source.summary)),
        "the Master of term {term} has confirmed changes alone, and is unreachable now: power it \
         on, or give those changes up with `cias promote --alone`"
    );
    Ok(())
}

/// The sources that may be restored from: those with the freshest metadata, complete ones first.
///
/// The metadata is known to have reached the position `known`. Less than that is accepted only if
/// the Master of that time has no more itself, as after a power cut.
pub(super) fn choose_freshest<'s, 'v>(
    sources: &'s [MetadataSource<'v>],
    known: MetadataPosition,
) -> Result<Vec<&'s MetadataSource<'v>>> {
    if is_left_out(Precaution::NewestTerm) {
        return Ok(sources
            .iter()
            .max_by_key(|source| source.summary.version)
            .into_iter()
            .collect());
    }

    let best = sources
        .iter()
        .map(|source| source.summary.position())
        .max()
        .unwrap_or_default();
    let has_origin = sources
        .iter()
        .any(|source| source.summary.is_origin && source.summary.label.term == known.history);
    if best < known && !has_origin {
        bail!(
            "found metadata up to change {} of term {}, wanted change {} of term {}, \
             which a node has that is unreachable now",
            best.version,
            best.history,
            known.version,
            known.history
        );
    }

    let mut freshest: Vec<_> = sources
        .iter()
        .filter(|source| source.summary.position() == best)
        .collect();
    freshest.sort_by_key(|source| !source.summary.is_complete);
    Ok(freshest)
}

/// Whether the `restored` metadata is known to have all changes of the last Master, which may be
/// another of the `sources`.
pub(super) fn lacks_no_change(restored: &MetadataSummary, sources: &[&MetadataSource]) -> bool {
    restored.is_complete
        || sources.iter().any(|source| {
            source.summary.is_final && source.summary.position() == restored.position()
        })
}

/// Fetches a node's metadata; its file is written to `base`, and the later changes to `log`.
pub(super) fn fetch(
    manager: &FailoverManager,
    from: (MachineId, &PeerStatus),
    base: &Path,
    log: &Path,
) -> Result<FetchedMetadata> {
    call_peer(manager, from, DOWNLOAD_GRACE, |client| {
        client.download_metadata(base, log)
    })
}

/// This node's metadata. The caller holds the `metadata_lock`.
pub(super) fn read_own(manager: &FailoverManager) -> Result<LocalMetadata> {
    let root = &manager.node.root;
    ensure!(
        !history::is_unfinished(root),
        "its metadata is half replaced"
    );
    history::read_local_metadata(root, &mut lock(&manager.log_index))
}

/// Like [`fetch`], for this node's own metadata. Its file need not be copied: `base` becomes a hard
/// link to it.
pub(super) fn link_own(
    manager: &FailoverManager,
    base: &Path,
    log: &Path,
) -> Result<FetchedMetadata> {
    let root = &manager.node.root;
    let _metadata_lock = lock(&manager.metadata_lock);

    let LocalMetadata {
        summary,
        base: file,
        base_name,
        changes,
        sessions,
    } = read_own(manager)?;
    // An unpatched metadata server does not sync the file that it saves.
    files::sync_file(&file).with_context(|| format!("syncing {base_name}"))?;
    files::hard_link(&history::data_path(root, base_name), base)?;
    files::write_from(log, changes.reader(), 0o640)?;
    Ok(FetchedMetadata {
        summary,
        unlocks: changes.unlocks()?,
        sessions,
    })
}

#[cfg(test)]
mod tests {
    use cias_storage::moosefs::history::HistoryLabel;
    use cias_storage::moosefs::metadata::{METALOGGER_FILE, RUNNING_FILE, SAVED_FILE};
    use cias_storage::testing::{self, metadata_file, node_with_files};

    use super::*;

    #[test]
    fn no_change_is_missing_at_the_version_that_the_last_master_saved_even_if_its_log_is_behind() {
        let summary_of = |base: &str, version: u64, log: &str| {
            let bytes = metadata_file(version);
            let tree = node_with_files(&[(base, &bytes[..]), (log, &b"6: a\n"[..])]);
            testing::summary_of(&tree.root()).unwrap()
        };
        let status = PeerStatus::default();
        let restored = summary_of(METALOGGER_FILE, 9, "changelog_ml.0.mfs");

        for (what, base, version, log, wanted) in [
            ("stopped", SAVED_FILE, 9, "changelog.0.mfs", true),
            ("stopped later", SAVED_FILE, 10, "changelog.0.mfs", false),
            ("crashed", RUNNING_FILE, 9, "changelog.0.mfs", false),
            ("never served", SAVED_FILE, 9, "changelog_ml.0.mfs", false),
        ] {
            let master = MetadataSource {
                id: MachineId([0; 16]),
                status: &status,
                summary: summary_of(base, version, log),
            };
            assert!(!master.summary.is_complete, "{what}");
            assert_eq!(lacks_no_change(&restored, &[&master]), wanted, "{what}");
        }
    }

    #[test]
    fn a_master_that_went_on_alone_is_needed_until_a_later_history_exists() {
        let status = PeerStatus::default();
        for (term, is_origin, suffices) in [
            (3, false, false),
            (2, true, false),
            (3, true, true),
            (4, false, true),
        ] {
            let mut summary = MetadataSummary {
                is_origin,
                ..MetadataSummary::default()
            };
            summary.label.term = term;
            let sources = [MetadataSource {
                id: MachineId([0; 16]),
                status: &status,
                summary,
            }];
            assert_eq!(require_sole_copy(&sources, Some(3)).is_ok(), suffices);
            require_sole_copy(&sources, None).unwrap();
        }
    }

    #[test]
    fn the_freshest_of_the_newest_history_is_taken_unless_more_is_known() {
        let status = PeerStatus::default();
        for (what, nodes, known, wanted) in [
            (
                "more changes",
                [(2, 50, false), (2, 60, false)],
                (2, 40),
                Some(1),
            ),
            (
                "a later history with fewer changes",
                [(3, 50, false), (2, 99, true)],
                (2, 90),
                Some(0),
            ),
            (
                "nodes that were off for long",
                [(2, 50, false), (2, 60, false)],
                (2, 70),
                None,
            ),
            (
                "nodes that missed a takeover",
                [(2, 99, true), (2, 99, false)],
                (3, 0),
                None,
            ),
            (
                "a power cut of the whole site",
                [(2, 50, true), (2, 60, false)],
                (2, 70),
                Some(1),
            ),
        ] {
            let source = |(number, (term, version, is_origin))| {
                let summary = MetadataSummary {
                    label: HistoryLabel {
                        term,
                        ..HistoryLabel::default()
                    },
                    version,
                    is_origin,
                    ..MetadataSummary::default()
                };
                MetadataSource {
                    id: MachineId([number; 16]),
                    status: &status,
                    summary,
                }
            };
            let sources: Vec<_> = (0..).zip(nodes).map(source).collect();
            let chosen = choose_freshest(
                &sources,
                MetadataPosition {
                    history: known.0,
                    version: known.1,
                },
            );
            assert_eq!(
                chosen.ok().map(|chosen| chosen[0].id.0[0]),
                wanted,
                "{what}"
            );
        }
    }
}
