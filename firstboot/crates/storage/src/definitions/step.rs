//! The step *define the storages and the backup schedules*, on the Master. `/etc/pve` distributes
//! the result to all nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::site_file;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_notify::mail;
use cias_platform::backup_jobs::JobOptions;
use cias_platform::guests::list::GuestList;
use cias_platform::pmxcfs::cias::APPLIED_STORAGES;
use cias_platform::pmxcfs::{self, STORAGE_CFG};
use cias_platform::storage::{self, Storage, parse_storage_cfg};
use cias_platform::zfs;
use cias_site::Site;
use cias_state::journal;
use cias_state::step::{Step, StepFinding};

use super::config::{self, AppliedStorages, StorageAction, StoragePlan};
use super::limits::{self, LimitOwner, NodeLimits, OtherLimits, VZDUMP_CONF};
use super::record::AppliedRecord;
use crate::backup::jobs::{self, JobPlan};
use crate::backup::schedule::{
    BackupStorages, DefaultRetention, GatewayPresence, ScheduleSettings,
};
use crate::backup::stop_mode::{all_jobs, enabled_jobs};
use crate::disks::pool;
use crate::migrations;
use crate::moosefs::detect;
use crate::moosefs::mount_point::MFS_MOUNT_POINT;

/// Where the original plan's job looks for archives: a link to [`DUMP_TARGET`].
pub(crate) const DUMP_LINK: &str = "/mnt/mfs/dump";
const DUMP_TARGET: &str = "backup/dump";

/// How long one `pvesm` command may take. It accesses the storage that it defines.
const PVESM_TIMEOUT: Duration = Duration::from_mins(2);

pub struct DefineStorages {
    site: Site,
}

impl DefineStorages {
    pub fn new(site: &Site) -> Self {
        Self { site: site.clone() }
    }
}

fn plan_storages(
    root: &Sysroot,
    site: &Site,
) -> Result<(AppliedRecord<AppliedStorages>, StoragePlan)> {
    let api = storage::of(root);
    let found = defined_storages(root)?;
    let has_moosefs = detect::installed_dialect(root)?.is_some();
    let backs_up_locally = backs_up_locally(root, site)?;
    let mut wanted = config::wanted_storages(api, site, has_moosefs && !backs_up_locally);
    if backs_up_locally {
        wanted.push(config::local_backup_storage(api));
    }
    if api.local_may_lack_images {
        wanted.extend(config::local_with_images(&found));
    }

    let has_gateway = site.gateway.is_some();
    let record = AppliedRecord::read(root, APPLIED_STORAGES, || {
        migrations::infer_applied_storages(root, &found, &wanted, has_gateway)
    })?;
    let applied = record.applied.clone().with_gateway(has_gateway);
    let mut plan = config::plan_storages(&found, &applied, wanted);
    migrations::plan_image_defaults(api, &found, &applied, &mut plan);
    // `pvesm add` fails on a node that lacks the pool.
    let adds_pool = |action: &StorageAction| matches!(action, StorageAction::Add(it) if it.kind == zfs::STORAGE_TYPE);
    if plan.actions.iter().any(adds_pool) && !pool::is_imported(root)? {
        plan.actions.retain(|action| !adds_pool(action));
        let name = site.zfs_storage();
        plan.applied.forget(name);
        plan.warnings.push(format!(
            "the storage {name} is defined once the Master has its ZFS pool"
        ));
    }

    let default_storage = BackupStorages::new(backs_up_locally).guests;
    let target = site.backup.storage.as_deref().unwrap_or(default_storage);
    let vzdump_conf = files::read_editable(&root.path(VZDUMP_CONF))?.unwrap_or_default();
    let others = OtherLimits {
        vzdump_conf: &vzdump_conf,
        jobs: &defined_jobs(root)?,
    };
    config::plan_limits(
        api,
        site,
        target,
        &found,
        &others,
        &record.applied,
        &mut plan,
    );
    Ok((record, plan))
}

/// Whether our jobs write to the system disks, as far as `backup.storage` does not say otherwise.
fn backs_up_locally(root: &Sysroot, site: &Site) -> Result<bool> {
    if detect::installed_dialect(root)?.is_some() {
        return is_diskless(root);
    }
    Ok(site.backup.storage.is_none() && jobs::wants_local_job(root, &defined_jobs(root)?)?)
}

/// `None` in a site with neither `MooseFS` nor `backup.storage` that has jobs of its own.
fn plan_jobs(root: &Sysroot, site: &Site) -> Result<Option<JobPlan>> {
    let backs_up_locally = backs_up_locally(root, site)?;
    let gateway = if detect::installed_dialect(root)?.is_some() {
        gateway_presence(root, site)?
    } else if site.backup.storage.is_some() || backs_up_locally {
        // Without a storage for its own job, the gateway VM is backed up like any other guest.
        GatewayPresence::None
    } else {
        return Ok(None);
    };

    let storages = BackupStorages::new(backs_up_locally);
    let (_, plan) = plan_storages(root, site)?;
    let found = defined_storages(root)?;
    let limit = |id| limits::job_limit(storage::of(root), id, &plan.applied.limits, &found);
    let settings = ScheduleSettings {
        backup: &site.backup,
        mail: mail::recipient(site),
        gateway,
        storages,
        default_retention: DefaultRetention {
            guests: limit(site.backup.storage.as_deref().unwrap_or(storages.guests)),
            gateway: limit(storages.gateway),
        },
    };
    JobPlan::read(root, &settings).map(Some)
}

/// On a storage without a limit, each node goes by its own `vzdump.conf`, which a job's limit would
/// override. So such a storage gets no limit of ours until all nodes say that they have none.
fn keep_limits_of_nodes(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let property = storage::of(root).retention_property;
    let Some(id) = &site.backup.storage else {
        return Ok(());
    };
    let (record, plan) = plan_storages(root, site)?;
    let Some(&planned @ (LimitOwner::Inherited | LimitOwner::Unknown)) =
        plan.applied.limits.get(id)
    else {
        return Ok(());
    };
    let is_limitless = |it: &Storage| !it.properties.contains_key(property);
    if !defined_storages(root)?.get(id).is_some_and(is_limitless) {
        return Ok(());
    }

    let owner = match limits::ask_other_nodes(system)? {
        NodeLimits::NoneHasOne => LimitOwner::Inherited,
        NodeLimits::SomeHaveOne => LimitOwner::Administrator,
        NodeLimits::Unknown(_) => LimitOwner::Unknown,
    };
    if owner == planned {
        return Ok(());
    }
    let mut applied = record.applied.clone();
    applied.limits.insert(id.clone(), owner);
    record.update(root, &applied)
}

/// Takes the inherited limits off the storages. Call this once our jobs have theirs.
fn lift_limits(system: &System) -> Result<()> {
    let root = &system.root;
    let record = AppliedRecord::read(root, APPLIED_STORAGES, || Ok(AppliedStorages::default()))?;
    let mut applied = record.applied.clone();
    let found = defined_storages(root)?;
    let jobs = enabled_jobs(root)?;
    for (id, owner) in &mut applied.limits {
        if *owner != LimitOwner::Inherited {
            continue;
        }
        if let Some(storage) = found.get(id)
            && let Some(action) = limits::lift(storage::of(root), id, storage, &jobs)
        {
            change_storage(system, &action)?;
        }
        *owner = LimitOwner::Jobs;
    }
    record.update(root, &applied)
}

fn change_storage(system: &System, action: &StorageAction) -> Result<()> {
    for command in action.commands(storage::of(&system.root)) {
        system
            .runner
            .run(&command.timeout(PVESM_TIMEOUT))
            .with_context(|| action.describe())?;
    }
    Ok(())
}

pub(crate) fn is_diskless(root: &Sysroot) -> Result<bool> {
    root.try_exists(storage::DISKLESS_MARKER)
}

/// Creates the records that the cluster lacks. Call this before `site` is replaced, or that
/// change would look like an administrator's edit.
pub fn create_records(root: &Sysroot, site: &Site) -> Result<()> {
    pmxcfs::require_mounted(root)?;
    let (record, _) = plan_storages(root, site)?;
    record.create(root)?;
    plan_jobs(root, site)?.map_or(Ok(()), |jobs| jobs.record.create(root))
}

/// A Master that lacks the cluster's site file would bring old settings back.
pub fn has_outdated_site(root: &Sysroot) -> Result<bool> {
    let identity = journal::read(root)?.and_then(|state| state.identity);
    identity.map_or(Ok(false), |me| site_file::is_behind(root, &me.name))
}

fn gateway_presence(root: &Sysroot, site: &Site) -> Result<GatewayPresence> {
    Ok(match site.gateway_vm() {
        None => GatewayPresence::None,
        Some(id) if pmxcfs::is_mounted(root) && GuestList::read(root)?.ids.contains_key(&id) => {
            GatewayPresence::Present
        }
        Some(_) => GatewayPresence::Missing,
    })
}

/// Adds the gateway VM's backup job when the VM appears, and removes it with the VM. Returns
/// whether a job has changed.
pub fn sync_gateway_backup_job(system: &System, site: &Site) -> Result<bool> {
    let root = &system.root;
    pmxcfs::require_mounted(root)?;
    if has_outdated_site(root)? {
        return Ok(false);
    }
    keep_limits_of_nodes(system, site)?;
    plan_jobs(root, site)?.map_or(Ok(false), |jobs| jobs.apply(system))
}

/// All defined storages; none before there is a cluster.
pub(crate) fn defined_storages(root: &Sysroot) -> Result<BTreeMap<String, Storage>> {
    Ok(if root.try_exists(STORAGE_CFG)? {
        parse_storage_cfg(&root.read_text(STORAGE_CFG)?)
    } else {
        BTreeMap::new()
    })
}

/// All backup jobs; none before there is a cluster, when this step is only planned.
fn defined_jobs(root: &Sysroot) -> Result<Vec<(String, JobOptions)>> {
    if !pmxcfs::is_mounted(root) {
        return Ok(Vec::new());
    }
    all_jobs(root)
}

/// What is at [`DUMP_LINK`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DumpLinkState {
    /// The right link, or there is no `MooseFS` for it.
    Correct,
    NeedsLink,
    /// Something of the administrator's. It may contain archives, and stays.
    Occupied,
}

fn dump_link_state(root: &Sysroot) -> Result<DumpLinkState> {
    let path = root.path(DUMP_LINK);
    if detect::installed_dialect(root)?.is_none() {
        return Ok(DumpLinkState::Correct);
    }

    // An absolute link to the same directory is as good.
    let resolve = |target: &Path| Path::new(MFS_MOUNT_POINT).join(target);
    Ok(match std::fs::read_link(&path) {
        Ok(found) if resolve(&found) == resolve(Path::new(DUMP_TARGET)) => DumpLinkState::Correct,
        _ if root.try_exists(DUMP_LINK)? => DumpLinkState::Occupied,
        _ => DumpLinkState::NeedsLink,
    })
}

fn occupied_warning(root: &Sysroot) -> String {
    let found = if root.path(DUMP_LINK).is_symlink() {
        "another link"
    } else if root.path(DUMP_LINK).is_dir() {
        "a directory"
    } else {
        "a file"
    };
    format!(
        "{DUMP_LINK} should be a link to the archives in {DUMP_TARGET}, but {found} is in its \
         place: move that elsewhere, and `cias run` makes the link"
    )
}

impl Step for DefineStorages {
    fn name(&self) -> &'static str {
        "define the storages and the backup schedules"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        if has_outdated_site(root)? {
            return Ok(StepFinding::done());
        }

        let (record, plan) = plan_storages(root, &self.site)?;
        let mut warnings = plan.warnings;
        let mut todo: Vec<String> = plan.actions.iter().map(StorageAction::describe).collect();
        // A site without storages needs no record.
        if todo.is_empty() && [&record.applied, &plan.applied] != [&AppliedStorages::default(); 2] {
            todo.extend(record.todo(&plan.applied));
        }
        todo.extend(plan_jobs(root, &self.site)?.iter().flat_map(JobPlan::todo));
        for (id, owner) in &plan.applied.limits {
            if *owner == LimitOwner::Inherited {
                todo.push(format!("leave the pruning of {id} to the backup jobs"));
            }
        }
        if let Some(id) = &self.site.backup.storage
            && plan.applied.limits.get(id) == Some(&LimitOwner::Unknown)
            && defined_storages(root)?.contains_key(id)
        {
            match limits::ask_other_nodes(system)? {
                NodeLimits::Unknown(nodes) => warnings.push(format!(
                    "{id} may keep only one backup of each guest, because {VZDUMP_CONF} of {} \
                     cannot be read: `cias run` on the Master tries again",
                    nodes.join(", ")
                )),
                _ => todo.push(format!("settle how many backups {id} keeps")),
            }
        }
        match dump_link_state(root)? {
            DumpLinkState::Correct => {}
            DumpLinkState::NeedsLink => todo.push(format!("link {DUMP_LINK} to {DUMP_TARGET}")),
            DumpLinkState::Occupied => warnings.push(occupied_warning(root)),
        }
        warnings.extend(config::disabled_nas_warnings(
            &defined_storages(root)?,
            &self.site,
        ));
        Ok(StepFinding { todo, warnings })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        create_records(root, &self.site)?;
        keep_limits_of_nodes(system, &self.site)?;

        let (record, plan) = plan_storages(root, &self.site)?;
        for action in &plan.actions {
            change_storage(system, action)?;
        }
        record.update(root, &plan.applied)?;

        if let Some(jobs) = plan_jobs(root, &self.site)? {
            jobs.apply(system)?;
        }
        lift_limits(system)?;

        if dump_link_state(root)? == DumpLinkState::NeedsLink {
            files::create_dir(&root.path("/mnt/mfs/backup/dump"), 0o755)?;
            files::symlink(&root.path(DUMP_LINK), DUMP_TARGET)?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests;
