//! `cias recover`: brings a site whose system disks are lost back into a newly installed cluster,
//! from its recovery bundles (docs/dev/operations.md#recovery-bundles).

pub mod bundles;
mod choose;
mod lost_site;
pub(crate) mod participant;
mod plan;
mod storage;
#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_cluster::database;
use cias_cluster::peers::ClusterPeer;
use cias_guests::templates;
use cias_host::system::Sysroot;
use cias_host::{files, parallel};
use cias_platform::cluster::durability;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::guests::config;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_site::installed::SITE_FILE;
use cias_state::journal;
use cias_state::unfinished::RECOVERY_JOURNAL;
use cias_storage::moosefs::{auth, creation, detect};
use cias_storage::recovery::bundle::Bundle;
use cias_storage::recovery::hold::RECOVERING_MARKER;
use cias_storage::recovery::settings::{RecoveryRecord, SiteSettings};
use serde::{Deserialize, Serialize};

use self::plan::{RecoveryPlan, RecoveryReport};
use super::rebuild::merge::parse_guest_path;
use super::rebuild::write_to_pmxcfs;
use crate::OperationReport;
use crate::common::local_node::{Confirmation, LocalNode, SETTLE_TIMEOUT, confirm, refused};
use crate::common::request::{self, RecoveryStep};

const MAX_PARALLEL_REQUESTS: usize = 16;

#[derive(Debug, clap::Args)]
pub struct RecoverOptions {
    /// Use this bundle, from `cias bundle` or a NAS; newer metadata on a data disk still wins
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Decrypt the secrets with the key of this site file, as after `cias rotate`
    #[arg(long, value_name = "SITE_FILE")]
    key_from: Option<PathBuf>,
    /// Go on if no key opens the secrets: users, passwords and the gateway's keys
    #[arg(long)]
    without_secrets: bool,
    /// Accept what the last run stopped at: missing servers, disks or chunks, or a failed restore
    #[arg(long)]
    force: bool,
}

/// Each phase can be repeated until the next one begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum RecoveryPhase {
    PrepareNodes,
    Install,
    StartStorage,
    DefineGuests,
    StartGuests,
}

impl RecoveryPhase {
    const ALL: [Self; 5] = [
        Self::PrepareNodes,
        Self::Install,
        Self::StartStorage,
        Self::DefineGuests,
        Self::StartGuests,
    ];
}

static JOURNAL_FILE: JsonFile<RecoveryJournal, Strict> = JsonFile::local(RECOVERY_JOURNAL, 0o600);

#[derive(Serialize, Deserialize)]
struct RecoveryJournal {
    plan: RecoveryPlan,
    phase: RecoveryPhase,
}

/// Starts or continues a recovery.
pub fn run(
    local_node: &LocalNode,
    options: &RecoverOptions,
    confirmation: Confirmation,
) -> Result<RecoveryReport> {
    let root = local_node.root;
    let word = local_node.cluster_name();
    if !journal::read(root)?
        .unwrap_or_default()
        .has_founder_identity()
    {
        let founder = local_node.site.describe_founder();
        return Err(refused(format!(
            "run this command on the founder, {founder}"
        )));
    }
    let _lock = local_node.lock_operations()?;
    let members = local_node.refresh_peers()?;

    let mut journal = if let Some(journal) = JOURNAL_FILE.read(root)? {
        log::info!("a recovery was cut short, and goes on with the bundles that it has chosen");
        if !confirm(confirmation, &journal.plan.report.text, word)? {
            return Ok(journal.plan.report);
        }
        journal
    } else {
        let (mut plan, bundle) = plan::make(local_node, &members, options)?;
        if !confirm(confirmation, &plan.report.text, word)? {
            return Ok(plan.report);
        }
        storage::stage_metadata(local_node.system, &Bundle::parse(&bundle)?)?;
        save_for_reference(local_node, &mut plan)?;
        RecoveryJournal {
            plan,
            phase: RecoveryPhase::PrepareNodes,
        }
    };

    let first_phase = journal.phase;
    for phase in RecoveryPhase::ALL {
        if phase < first_phase {
            continue;
        }
        journal.phase = phase;
        JOURNAL_FILE.write(root, &journal)?;

        // --force accepts only what the last run has stopped at.
        let done = execute(local_node, &journal, options.force && phase == first_phase)
            .context("the recovery is not complete, and `cias recover` here goes on")?;
        journal.plan.report.text.append(done);
    }
    JOURNAL_FILE.remove(root)?;

    let mut report = journal.plan.report;
    report.text.follow_ups.push(
        "check the guests, then run `cias recover --accept`: until then no old chunk is deleted, and none frees its space"
            .to_owned(),
    );
    Ok(report)
}

fn execute(
    local_node: &LocalNode,
    RecoveryJournal { plan, phase }: &RecoveryJournal,
    force: bool,
) -> Result<OperationReport> {
    let root = local_node.root;
    // A further server may have joined since the last phase.
    let members = local_node.wait_for("a quorum", SETTLE_TIMEOUT, || {
        local_node.refresh_peers().ok()
    })?;
    let on_all_nodes = |step| on_nodes(local_node, &members, &step);

    match phase {
        RecoveryPhase::PrepareNodes => {
            log::info!("each node protects its chunks");
            plan::require_new_cluster(local_node)?;
            let done = on_all_nodes(RecoveryStep::Prepare(plan.header.file_system))?;
            templates::record::forget_untouched(root)?;
            Ok(done)
        }
        RecoveryPhase::Install => {
            // This comes first, so that the media's file never meets the restored records.
            if plan.changes_site_file
                && let Some(lost) = plan.settings.node_files.get(SITE_FILE)
            {
                on_all_nodes(RecoveryStep::TakeSettings(lost.clone()))?;
            }
            install_cluster_files(local_node, plan)?;
            storage::install_metadata(root)?;
            Ok(OperationReport::default())
        }
        RecoveryPhase::StartStorage => {
            log::info!("the storage starts");
            let mut done = on_all_nodes(RecoveryStep::StartStorage)?;
            done.follow_ups
                .extend(storage::wait_for_chunks(local_node, &members, force)?);
            Ok(done)
        }
        RecoveryPhase::DefineGuests => {
            let done = define_guests(root, &plan.files.guests)?;
            on_all_nodes(RecoveryStep::ResumeBundles)?;
            Ok(done)
        }
        RecoveryPhase::StartGuests => {
            log::info!("each node restores and starts its guests");
            let mut done = on_all_nodes(RecoveryStep::StartGuests {
                restores: plan.files.guests_with_local_disks(),
                force,
            })?;
            write_files(root, &plan.files.ha)?;
            // The gateway VM's steps have so far run without it.
            if let Err(error) = local_node.converge() {
                done.follow_ups.push(format!("{error:#}"));
            }
            Ok(done)
        }
    }
}

fn on_nodes(
    local_node: &LocalNode,
    nodes: &[ClusterPeer],
    step: &RecoveryStep,
) -> Result<OperationReport> {
    let replies = parallel::parallel_map(nodes, MAX_PARALLEL_REQUESTS, |peer| {
        local_node.request(peer, request::Recover(step.clone()))
    });

    let mut done = OperationReport::default();
    for reply in replies {
        done.append(reply?);
    }
    Ok(done)
}

/// Unpacks all files of the lost cluster, keeps those of the new one, and says so in the report.
fn save_for_reference(local_node: &LocalNode, plan: &mut RecoveryPlan) -> Result<()> {
    let root = local_node.root;
    let directory = database::create_backup_dir(root, "recovery")?;
    plan.settings.unpack(root, &format!("{directory}/lost"))?;
    let new = SiteSettings {
        etc_pve: take_snapshot(local_node)?,
        ..SiteSettings::default()
    };
    new.unpack(root, &format!("{directory}/new"))?;

    let report = &mut plan.report.text;
    report
        .steps
        .push(format!("the lost cluster's files are in {directory}/lost"));
    if !plan.settings.has_secrets {
        report.follow_ups.push(
            "set up the users, the storages' passwords and the gateway's router.toml again"
                .to_owned(),
        );
    }

    let Some(lost) = plan.settings.node_files.get(SITE_FILE) else {
        return Ok(());
    };
    match lost_site::left_to_apply(root, lost) {
        Ok(rest) if rest.changed_keys.is_empty() => {}
        Ok(rest) => {
            let file = format!("{directory}/site.toml");
            files::write(&root.path(&file), rest.text, 0o600)?;
            report.follow_ups.push(format!(
                "the lost site file also differed in {}: see `cias site apply {file} --dry-run`",
                rest.changed_keys.join(", ")
            ));
        }
        Err(error) => report.follow_ups.push(format!(
            "compare {SITE_FILE} with {directory}/lost{SITE_FILE}, which does not fit this cluster: {error:#}"
        )),
    }
    Ok(())
}

/// Retries, because a file may vanish while the directory is read.
fn take_snapshot(local_node: &LocalNode) -> Result<PmxcfsSnapshot> {
    local_node.wait_for("a copy of /etc/pve", SETTLE_TIMEOUT, || {
        PmxcfsSnapshot::take(local_node.root).ok()
    })
}

fn install_cluster_files(local_node: &LocalNode, plan: &RecoveryPlan) -> Result<()> {
    let root = local_node.root;
    // The writes come first: while router.toml has no versions, the nodes put their own back.
    write_files(root, &plan.files.cluster)?;
    for path in take_snapshot(local_node)?.0.keys() {
        if translate::is_superseded(path) && !plan.files.cluster.contains_key(path) {
            files::remove(&root.path(&pmxcfs::path(path)))?;
        }
    }

    if detect::installed_dialect(root)?.is_some_and(|dialect| dialect.can_authenticate) {
        auth::set_required(root, true)?;
    }
    // This gives the cluster a new id, so its bundles leave those of the lost one alone.
    creation::record_start(root, &local_node.identity)?;
    creation::record_completion(root)?;

    plan.record.write(root)?;
    durability::sync_pmxcfs(root)
}

/// A guest that exists stays as it is: it may have been started or created since an interruption.
fn define_guests(root: &Sysroot, configs: &BTreeMap<String, String>) -> Result<OperationReport> {
    let mut report = OperationReport::default();
    let mut missing = configs.clone();
    for (path, text) in configs {
        if let Some(guest) = parse_guest_path(path)
            && let Some(existing) = config::read_anywhere(root, guest.id)?
        {
            missing.remove(path);
            if existing.text != *text {
                report.follow_ups.push(format!(
                    "guest {} exists already, and is left alone: compare it with the lost cluster's",
                    guest.id
                ));
            }
        }
    }
    write_files(root, &missing)?;
    Ok(report)
}

fn write_files(root: &Sysroot, texts: &BTreeMap<String, String>) -> Result<()> {
    write_to_pmxcfs(root, texts)?;
    durability::sync_pmxcfs(root)
}

/// `cias recover --accept`: gives up the links that keep the old chunks.
pub fn accept(local_node: &LocalNode, confirmation: Confirmation) -> Result<OperationReport> {
    let root = local_node.root;
    let _lock = local_node.lock_operations()?;
    let members = local_node.refresh_peers()?;
    let mut record = RecoveryRecord::read(root)?;
    if record.ancestors.is_empty() || root.try_exists(RECOVERING_MARKER)? {
        return Err(refused(
            "no recovery of this cluster is complete: `cias recover` comes first",
        ));
    }

    let mut plan = on_nodes(local_node, &members, &RecoveryStep::PlanRelease)?;
    plan.steps
        .push("MooseFS deletes the chunks that no file uses, as it does in any cluster".to_owned());
    if confirm(confirmation, &plan, "yes")? {
        on_nodes(local_node, &members, &RecoveryStep::ReleaseChunks)?;
        record.is_accepted = true;
        record.write(root)?;
        durability::sync_pmxcfs(root)?;
    }
    Ok(plan)
}
