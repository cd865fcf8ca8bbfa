//! Finds out what a recovery would do. Changes nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use cias_cluster::ledger_store;
use cias_cluster::peers::{self, ClusterPeer};
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_guests::templates;
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::backup_jobs::APPLIED_JOBS_FILE;
use cias_platform::guests::list::GuestList;
use cias_platform::{cluster, pmxcfs};
use cias_site::installed::SITE_FILE;
use cias_storage::backup::jobs;
use cias_storage::recovery::bundle::{Bundle, BundleHeader};
use cias_storage::recovery::settings::{RecoveryRecord, SiteSettings, key_id};
use cias_storage::recovery::store::FoundBundle;
use serde::{Deserialize, Serialize};

use super::choose::{self, BundleSource, ChosenBundles};
use super::translate::{self, RecoveredFiles};
use super::{RecoverOptions, lost_site, participant};
use crate::OperationReport;
use crate::common::local_node::{LocalNode, refused};
use crate::common::request::{self, NodeSurvey};
use crate::recovery::rebuild::merge::parse_guest_path;

/// Where a part of the site comes from.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct UsedBundle {
    node: String,
    path: String,
    /// In Unix time.
    as_of: u64,
    /// At the start of the recovery.
    age_seconds: u64,
}

impl UsedBundle {
    fn new(source: BundleSource, as_of: u64) -> Self {
        Self {
            node: source.node.to_owned(),
            path: source.bundle.path.clone(),
            as_of,
            age_seconds: clock::unix_now().saturating_sub(as_of),
        }
    }

    fn describe(&self, what: &str) -> String {
        format!(
            "{what} as of {} ({} old), from {} on {}",
            clock::format_time(self.as_of),
            humantime::format_duration(Duration::from_secs(self.age_seconds)),
            self.path,
            self.node
        )
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct RecoveryReport {
    #[serde(flatten)]
    pub text: OperationReport,
    metadata: UsedBundle,
    settings: UsedBundle,
}

#[derive(Serialize, Deserialize)]
pub(super) struct RecoveryPlan {
    /// The header of the bundle with the metadata.
    pub(super) header: BundleHeader,
    pub(super) record: RecoveryRecord,
    pub(super) settings: SiteSettings,
    pub(super) files: RecoveredFiles,
    /// The nodes take settings from the lost site file.
    #[serde(default)]
    pub(super) changes_site_file: bool,
    pub(super) report: RecoveryReport,
}

/// Returns the plan, and the bundle with the metadata.
pub(super) fn make(
    local_node: &LocalNode,
    members: &[ClusterPeer],
    options: &RecoverOptions,
) -> Result<(RecoveryPlan, Vec<u8>)> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let given = options
        .from
        .as_deref()
        .map(|path| read_given(local_node, path))
        .transpose()?;
    require_new_cluster(local_node)?;

    let mut surveys = BTreeMap::new();
    let mut doubts = Vec::new();
    for peer in members {
        let survey = local_node.request(peer, request::SurveyRecovery)?;
        doubts.extend(
            survey
                .faults
                .iter()
                .map(|fault| format!("{}: {fault}", peer.name)),
        );
        surveys.insert(peer.name.clone(), survey);
    }
    let given = given
        .as_ref()
        .map(|bundle| BundleSource { node: me, bundle });
    let chosen = choose::choose_bundles(&surveys, given)
        .map_err(|why| refused([&doubts[..], &[why]].concat().join("; ")))?;

    let keys = site_keys(local_node, options.key_from.as_deref())?;
    let settings = open_settings(&fetch(local_node, chosen.settings)?, chosen.settings, &keys)?;
    require_secrets(&settings, options)?;
    let bytes = fetch(local_node, chosen.metadata)?;
    let header = chosen.metadata.bundle.header.clone();
    let mut record = open_settings(&bytes, chosen.metadata, &keys)?.recovery_record()?;
    record.ancestors.insert(header.cluster.clone());
    record.is_accepted = false;

    let names = find_successors(local_node, &settings, &surveys, &mut doubts)?;
    doubts.extend(doubts_about_chunks(&surveys, header.file_system));
    if !doubts.is_empty() && !options.force {
        return Err(refused(format!(
            "{}: connect all data disks, install all servers and wait until `cias status` lists them, or accept this with --force",
            doubts.join("; ")
        )));
    }

    let mut files = translate::translate(cluster::of(root), &settings, &names, me);
    let mut report = describe(&chosen, &surveys, &names, &files);
    report.text.follow_ups = doubts;
    let changes_site_file =
        plan_site_file(local_node, &settings, options, &mut files, &mut report.text)?;
    if settings.has_revoked(&local_node.site) {
        record.revoked_key_id = Some(key_id(&local_node.site)?);
        report.text.follow_ups.push("run `cias rotate`: the media's key had been revoked, so new bundles have no secrets until then".to_owned());
    }
    Ok((
        RecoveryPlan {
            header,
            record,
            settings,
            files,
            changes_site_file,
            report,
        },
        bytes,
    ))
}

/// Keeps the media's site file from undoing the restored settings. Returns whether it changes.
fn plan_site_file(
    local_node: &LocalNode,
    settings: &SiteSettings,
    options: &RecoverOptions,
    files: &mut RecoveredFiles,
    report: &mut OperationReport,
) -> Result<bool> {
    let root = local_node.root;
    let lost = settings.node_files.get(SITE_FILE);
    match lost.map(|lost| lost_site::recovered(root, lost)) {
        Some(Ok(site)) if site.changed_keys.is_empty() => Ok(false),
        Some(Ok(site)) => {
            let keys = site.changed_keys.join(", ");
            report
                .steps
                .push(format!("the site file gets the lost cluster's {keys}"));
            Ok(true)
        }
        Some(Err(error)) if !options.force => Err(refused(format!(
            "the lost site file does not fit this cluster ({error:#}): give the nodes the lost cluster's version of cias-firstboot, or keep the media's file with --force"
        ))),
        Some(Err(_)) | None => {
            let path = APPLIED_JOBS_FILE.trim_start_matches(&pmxcfs::path(""));
            if let Some(record) = files.cluster.get_mut(path) {
                *record = jobs::with_guests_job_applied(root, &local_node.site, record)?;
            }
            report.follow_ups.push(
                "the media's site file stays in force, with its API TOKENS and its number of copies, but the guests' backup job stays as it was: repeat your later changes with `cias site apply`".to_owned(),
            );
            Ok(false)
        }
    }
}

/// The new name of each old node. Adds a doubt for each whose server or disk is missing.
fn find_successors(
    local_node: &LocalNode,
    settings: &SiteSettings,
    surveys: &BTreeMap<String, NodeSurvey>,
    doubts: &mut Vec<String>,
) -> Result<BTreeMap<String, String>> {
    let old_ledger = ledger_store::of_snapshot(&settings.etc_pve);
    let old_nodes = members_of(&old_ledger.context("the bundle's list of nodes is damaged")?);
    let mut new_nodes = members_of(&ledger_store::read(local_node.root)?);
    new_nodes.retain(|entry| surveys.contains_key(&entry.identity.name));

    let cluster = settings.cluster_id()?;
    let has_disk_of = |new: &str, old: &str| {
        let mut headers = surveys[new].bundles.iter().map(|bundle| &bundle.header);
        headers.any(|header| header.node == old && header.cluster == cluster)
    };
    let names = choose::match_nodes(&old_nodes, &new_nodes, has_disk_of);

    for name in old_nodes.iter().map(|entry| &entry.identity.name) {
        if !names.contains_key(name) {
            doubts.push(format!(
                "no server has taken the place of the former {name}, which MUST BE OFF and may have newer data"
            ));
        } else if !surveys.keys().any(|new| has_disk_of(new, name)) {
            doubts.push(format!(
                "no data disk has a bundle of the former {name}, which may have had newer metadata"
            ));
        }
    }
    Ok(names)
}

fn read_given(local_node: &LocalNode, path: &Path) -> Result<FoundBundle> {
    let path = std::path::absolute(path)?;
    let bundle = FoundBundle::read(local_node.root, &path.to_string_lossy())
        .map_err(|error| ErrorClass::BadInput.error(format!("--from: {error:#}")))?;
    if !bundle.header.has_metadata() {
        return Err(refused(format!(
            "{} is of a site without MooseFS: `cias bundle FILE --unpack DIR` gives you its settings",
            bundle.path
        )));
    }
    Ok(bundle)
}

/// Refuses a cluster in which somebody has begun to work.
pub(super) fn require_new_cluster(local_node: &LocalNode) -> Result<()> {
    participant::require_no_votes(local_node.root)?;
    require_no_guests(local_node.root, local_node.gateway_vm()?)
}

pub(super) fn require_no_guests(root: &Sysroot, gateway: Option<u32>) -> Result<()> {
    let mut guests = GuestList::read(root)?.ids;
    for template in templates::record::untouched(root)?.values() {
        guests.remove(&template.vmid);
    }
    match guests.keys().find(|id| Some(**id) != gateway) {
        Some(id) => Err(refused(format!(
            "this cluster has the guest {id}, and only a newly installed one can be recovered into"
        ))),
        None => Ok(()),
    }
}

fn fetch(local_node: &LocalNode, source: BundleSource) -> Result<Vec<u8>> {
    let peer = peers::find(local_node.root, source.node)?;
    let encoded = local_node.request(&peer, request::ReadBundle(source.bundle.path.clone()))?;
    Ok(BASE64.decode(encoded)?)
}

pub(super) fn site_keys(local_node: &LocalNode, key_from: Option<&Path>) -> Result<Vec<String>> {
    let secrets = &local_node.site.secrets;
    let mut keys = vec![secrets.key.clone(), secrets.data_disk_key().to_owned()];
    if let Some(path) = key_from {
        keys.push(cias_site::load_on_node(path)?.site.secrets.key);
    }
    Ok(keys)
}

fn open_settings(bytes: &[u8], source: BundleSource, keys: &[String]) -> Result<SiteSettings> {
    Bundle::parse(bytes)?.settings.open(keys)?.ok_or_else(|| {
        refused(format!(
            "{} on {} is of another site: install the servers from that site's media",
            source.bundle.path, source.node
        ))
    })
}

fn require_secrets(settings: &SiteSettings, options: &RecoverOptions) -> Result<()> {
    if settings.has_secrets || options.without_secrets {
        return Ok(());
    }
    Err(refused(
        "the bundle's secrets are encrypted with another site key, because of `cias rotate`: name \
         the site file of that time with --key-from, or give them up with --without-secrets",
    ))
}

fn members_of(ledger: &Ledger) -> Vec<LedgerEntry> {
    ledger
        .entries()
        .filter(|entry| entry.state == LedgerState::Member)
        .cloned()
        .collect()
}

/// The chunks of the new cluster's own file system are expected, and no cause for doubt.
fn doubts_about_chunks(surveys: &BTreeMap<String, NodeSurvey>, file_system: u64) -> Vec<String> {
    let mut doubts = Vec::new();
    let mut has_chunks = false;
    for (node, survey) in surveys {
        for disk in survey.disks.iter().filter(|disk| disk.chunks > 0) {
            if !participant::is_foreign(disk.file_system, file_system) {
                has_chunks = true;
            } else if survey.file_system != Some(disk.file_system) {
                doubts.push(format!(
                    "{node}: {} has {} chunks of another file system, which are set aside",
                    disk.point, disk.chunks
                ));
            }
        }
    }
    if !has_chunks {
        doubts.push("no data disk has a chunk of the bundle's file system".to_owned());
    }
    doubts
}

fn describe(
    chosen: &ChosenBundles,
    surveys: &BTreeMap<String, NodeSurvey>,
    names: &BTreeMap<String, String>,
    files: &RecoveredFiles,
) -> RecoveryReport {
    let metadata = UsedBundle::new(chosen.metadata, chosen.metadata.bundle.metadata_at);
    let settings = UsedBundle::new(chosen.settings, chosen.settings.bundle.header.settings_at);
    let mut steps = vec![
        metadata.describe("the storage's metadata is"),
        settings.describe("the settings are"),
    ];

    if chosen.metadata.bundle.header.settings_at > settings.as_of {
        steps.push("a data disk has NEWER settings, which are used without --from".to_owned());
    }
    if surveys.values().any(|node| node.file_system.is_some()) {
        steps.push(
            "the storage that the new cluster has created is set aside, with any gateway VM"
                .to_owned(),
        );
    }
    for (old, new) in names.iter().filter(|(old, new)| old != new) {
        steps.push(format!("{new} takes the place of the former {old}"));
    }
    for guest in files
        .guests
        .keys()
        .filter_map(|path| parse_guest_path(path))
    {
        steps.push(format!("guest {} belongs to {}", guest.id, guest.node));
    }
    for id in files.guests_with_local_disks() {
        steps.push(format!(
            "guest {id} is RESTORED from its newest backup if its local disk is gone"
        ));
    }
    steps.push("guests that start at boot are started".to_owned());
    RecoveryReport {
        text: OperationReport::from_steps(steps),
        metadata,
        settings,
    }
}
