//! The site's two backup jobs, under an id or as [lines of a crontab](super::schedule).
//!
//! Administrators edit these jobs in the web interface. So an option is set only when the site
//! file's value for it changes, which a record of the last applied options shows.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_notify::mail;
use cias_platform::backup_jobs::{self, APPLIED_JOBS_FILE, BackupJobs, JobOptions};
use cias_platform::pmxcfs::{self, BACKUP_SCHEDULE};
use cias_platform::storage::{self, PVE3_STORAGES, PVE9_STORAGES, StorageApi};
use cias_site::{BackupConfig, Site};

use super::schedule::{
    self, BackupStorages, Crontab, DefaultRetention, GatewayPresence, ScheduleSettings,
};
use crate::definitions::config::{LOCAL_BACKUP_STORAGE, is_same_value};
use crate::definitions::record::AppliedRecord;
use crate::migrations::{self, is_new_default_schedule};

pub(crate) const GUESTS_JOB: &str = "cias-guests";
pub(super) const GATEWAY_JOB: &str = "cias-gateway";

/// The days of cron, from 1 to 7, as a calendar event names them.
const DAY_NAMES: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// The record has a limit that the site file does not name under this prefix.
/// ONLY-FOR-0.5.0: writing the prefix. Without it, that release would take the limit off the job, as
/// after `cias upgrade --back`, and the storage has none any more.
const DEFAULT_LIMIT_PREFIX: &str = "default-";

/// How long one `pvesh` command may take. It loads the whole API, and waits for a cluster lock.
const PVESH_TIMEOUT: Duration = Duration::from_mins(2);

/// A change to the backup jobs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum JobAction {
    Create(&'static str, JobOptions),
    /// An empty value removes its option.
    Set(&'static str, JobOptions),
    Delete(&'static str),
}

impl JobAction {
    fn describe(&self) -> String {
        match self {
            Self::Create(id, _) => format!("define the backup job {id}"),
            Self::Set(id, options) => {
                let names: Vec<&str> = options.keys().map(String::as_str).collect();
                format!("set {} of the backup job {id}", names.join(", "))
            }
            Self::Delete(id) => format!("remove the backup job {id}"),
        }
    }

    fn command(&self) -> Command {
        match self {
            Self::Create(id, options) => backup_jobs::create(id, options),
            Self::Set(id, options) => backup_jobs::set(id, options),
            Self::Delete(id) => backup_jobs::delete(id),
        }
    }
}

/// What must be done for the cluster to have the site's jobs.
pub(crate) struct JobPlan {
    actions: Vec<JobAction>,
    /// The new text of the crontab, if that changes.
    crontab: Option<String>,
    pub(crate) record: AppliedRecord<BackupJobs>,
    /// In the record's form.
    wanted: BackupJobs,
}

impl JobPlan {
    pub(crate) fn read(root: &Sysroot, settings: &ScheduleSettings) -> Result<Self> {
        if storage::of(root).has_job_ids {
            return Self::with_ids(root, settings);
        }

        let read_table = || {
            let text = files::read_editable(&root.path(BACKUP_SCHEDULE))?;
            anyhow::Ok(Crontab::parse(text.as_deref()))
        };
        let wanted = schedule::wanted_lines(settings);
        let record = AppliedRecord::read(root, APPLIED_JOBS_FILE, || {
            migrations::infer_applied_jobs(root, &read_table()?, settings)
        })?;

        let mut table = read_table()?;
        let old_text = table.text();
        table.update(&from_record(&record.applied), settings);
        Ok(Self {
            actions: Vec::new(),
            crontab: Some(table.text()).filter(|text| *text != old_text),
            record,
            wanted: to_record(&PVE3_STORAGES, wanted, settings.backup),
        })
    }

    /// Every release that knows job ids has kept the record.
    fn with_ids(root: &Sysroot, settings: &ScheduleSettings) -> Result<Self> {
        let record = AppliedRecord::read(root, APPLIED_JOBS_FILE, || Ok(BackupJobs::new()))?;
        let wanted = wanted_jobs_with_ids(settings);
        Ok(Self {
            actions: plan_actions(
                &backup_jobs::read(root)?,
                &from_record(&record.applied),
                &wanted,
                settings.backup,
            ),
            crontab: None,
            record,
            wanted: to_record(&PVE9_STORAGES, wanted, settings.backup),
        })
    }

    pub(crate) fn todo(&self) -> Vec<String> {
        if self.crontab.is_some() {
            return vec![format!("write the backup schedules to {BACKUP_SCHEDULE}")];
        }
        if self.actions.is_empty() {
            return Vec::from_iter(self.record.todo(&self.wanted));
        }
        self.actions.iter().map(JobAction::describe).collect()
    }

    /// Returns whether a job has changed.
    pub(crate) fn apply(&self, system: &System) -> Result<bool> {
        let root = &system.root;
        self.record.create(root)?;
        for action in &self.actions {
            system
                .runner
                .run(&action.command().timeout(PVESH_TIMEOUT))
                .with_context(|| action.describe())?;
        }
        if let Some(text) = &self.crontab {
            pmxcfs::write_text(root, BACKUP_SCHEDULE, text)?;
        }

        self.record.update(root, &self.wanted)?;
        Ok(!self.actions.is_empty() || self.crontab.is_some())
    }
}

/// Whether the site file leaves the retention of the job `id` to CIAS.
fn has_default_limit(id: &str, backup: &BackupConfig) -> bool {
    id != GUESTS_JOB || backup.retention.is_none()
}

fn to_record(api: &StorageApi, mut jobs: BackupJobs, backup: &BackupConfig) -> BackupJobs {
    for (id, job) in &mut jobs {
        if has_default_limit(id, backup)
            && let Some((name, limit)) = job.remove_entry(api.retention_property)
        {
            job.insert(format!("{DEFAULT_LIMIT_PREFIX}{name}"), limit);
        }
    }
    jobs
}

fn from_record(record: &BackupJobs) -> BackupJobs {
    let plain = |(name, value): (&String, &String)| {
        let name = name.trim_start_matches(DEFAULT_LIMIT_PREFIX);
        (name.to_owned(), value.clone())
    };
    let jobs = record.iter();
    jobs.map(|(id, job)| (id.clone(), job.iter().map(plain).collect()))
        .collect()
}

fn wanted_jobs_with_ids(settings: &ScheduleSettings) -> BackupJobs {
    let rules = settings.backup.retention.clone();
    wanted_jobs(&PVE9_STORAGES, settings, calendar_event, "zstd", rules)
}

/// Another cluster's `record`, as if `site` had defined its job for the guests. Whatever that job
/// has instead then counts as an administrator's change, and stays.
pub fn with_guests_job_applied(root: &Sysroot, site: &Site, record: &str) -> Result<String> {
    let settings = ScheduleSettings {
        backup: &site.backup,
        mail: mail::recipient(site),
        gateway: match site.gateway {
            Some(_) => GatewayPresence::Missing,
            None => GatewayPresence::None,
        },
        storages: BackupStorages::SHARED,
        default_retention: DefaultRetention::default(),
    };
    let mut applied: BackupJobs =
        serde_json::from_str(record).with_context(|| format!("{APPLIED_JOBS_FILE} is damaged"))?;
    applied.extend(if storage::of(root).has_job_ids {
        wanted_jobs_with_ids(&settings)
    } else {
        schedule::wanted_lines(&settings)
    });
    Ok(serde_json::to_string(&applied)?)
}

/// The jobs as the site file describes them. The gateway VM's job exists only while the VM does,
/// because a job for a missing guest fails on every node.
pub(super) fn wanted_jobs(
    api: &StorageApi,
    settings: &ScheduleSettings,
    format_time: fn(&str) -> String,
    compressor: &str,
    site_retention: Option<String>,
) -> BackupJobs {
    let gateway = GATEWAY_VM_ID.to_string();
    let job = |time: &str, own: &[(&str, &str)], retention: Option<String>| -> JobOptions {
        let schedule = format_time(time);
        let common = [
            ("schedule", schedule.as_str()),
            ("mode", "snapshot"),
            ("quiet", "1"),
            ("mailto", settings.mail),
        ];
        let all = common.iter().chain(own);
        all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .chain(retention.map(|value| (api.retention_property.to_owned(), value)))
            .collect()
    };

    let named_storage = settings.backup.storage.as_deref();
    let mut guests = vec![
        ("all", "1"),
        ("storage", named_storage.unwrap_or(settings.storages.guests)),
        ("compress", compressor),
    ];
    if settings.gateway != GatewayPresence::None {
        guests.push(("exclude", &gateway));
    }
    let defaults = settings.default_retention;
    let retention = site_retention.or(defaults.guests.map(|count| api.retention(count)));
    let mut jobs = BackupJobs::new();
    jobs.insert(
        GUESTS_JOB.to_owned(),
        job(&settings.backup.guests, &guests, retention),
    );

    if settings.gateway == GatewayPresence::Present {
        let own = [
            ("vmid", gateway.as_str()),
            ("storage", settings.storages.gateway),
            ("compress", "0"),
        ];
        let retention = defaults.gateway.map(|count| api.retention(count));
        jobs.insert(
            GATEWAY_JOB.to_owned(),
            job(&settings.backup.gateway, &own, retention),
        );
    }
    jobs
}

/// Turns the site file's `MINUTE HOUR * * DAYS` into a calendar event such as `mon,thu 02:00`.
pub(crate) fn calendar_event(time: &str) -> String {
    let [minute, hour, _, _, days] = time.split(' ').collect::<Vec<_>>()[..] else {
        return time.to_owned();
    };

    let day_name = |day: &str| DAY_NAMES.get(day.parse::<usize>().ok()?.checked_sub(1)?);
    let names: Vec<&str> = days.split(',').filter_map(day_name).copied().collect();
    let event = format!("{} {hour:0>2}:{minute:0>2}", names.join(","));
    event.trim_start().to_owned()
}

fn plan_actions(
    found: &BackupJobs,
    applied: &BackupJobs,
    wanted: &BackupJobs,
    backup: &BackupConfig,
) -> Vec<JobAction> {
    let mut actions = Vec::new();
    for id in [GUESTS_JOB, GATEWAY_JOB] {
        match (found.get(id), wanted.get(id)) {
            // The administrator has replaced our job.
            (None, Some(wanted)) if found.values().any(|job| has_same_scope(job, wanted)) => {}
            (job, Some(wanted)) => {
                actions.extend(plan_job(id, job, applied.get(id), wanted, backup));
            }
            // A job that an administrator has given other guests or another storage stays.
            (Some(job), None) if applied.get(id).is_some_and(|old| has_same_scope(job, old)) => {
                actions.push(JobAction::Delete(id));
            }
            (_, None) => {}
        }
    }
    actions
}

/// Creates or changes a job that the site wants. A deleted one returns only with a new schedule, or
/// a new `backup.storage`.
pub(super) fn plan_job(
    id: &'static str,
    found: Option<&JobOptions>,
    applied: Option<&JobOptions>,
    wanted: &JobOptions,
    backup: &BackupConfig,
) -> Option<JobAction> {
    let Some(job) = found else {
        let is_new = applied.is_none_or(|old| {
            (old.get("schedule") != wanted.get("schedule") && !is_new_default_schedule(old, wanted))
                || site_storage(wanted).is_some_and(|new| site_storage(old) != Some(new))
        });
        return is_new.then(|| JobAction::Create(id, wanted.clone()));
    };
    let applied = applied.unwrap_or(wanted);
    let mut changes = changed_options(job, applied, wanted);
    if is_new_default_schedule(applied, wanted) && job.get("schedule") != applied.get("schedule") {
        changes.remove("schedule");
    }

    // A retention that the site file does not name replaces only our own, and only on our storage.
    if has_default_limit(id, backup) {
        let is_moved = changes.get("storage").or(job.get("storage")) != wanted.get("storage");
        for name in [
            PVE3_STORAGES.retention_property,
            PVE9_STORAGES.retention_property,
        ] {
            let is_ours = match applied.get(name) {
                Some(ours) => is_same_value(job.get(name), ours),
                None => !job.contains_key(name),
            };
            if is_moved || !is_ours {
                changes.remove(name);
            }
        }
    }
    (!changes.is_empty()).then_some(JobAction::Set(id, changes))
}

/// The storage of a wanted or applied job, if it comes from `backup.storage`.
fn site_storage(job: &JobOptions) -> Option<&String> {
    let shared = BackupStorages::SHARED;
    let defaults = [shared.guests, shared.gateway, BackupStorages::LOCAL.guests];
    job.get("storage")
        .filter(|name| !defaults.contains(&name.as_str()))
}

fn applied_guests_job(root: &Sysroot) -> Result<Option<JobOptions>> {
    let mut applied: BackupJobs = root.try_read_json(APPLIED_JOBS_FILE)?.unwrap_or_default();
    Ok(applied.remove(GUESTS_JOB))
}

/// The value of `backup.storage` that was last applied to the cluster.
pub(crate) fn applied_backup_storage(root: &Sysroot) -> Result<Option<String>> {
    Ok(applied_guests_job(root)?
        .as_ref()
        .and_then(site_storage)
        .cloned())
}

/// Whether a site with neither `MooseFS` nor `backup.storage` has our job to the system disks, or
/// gets it. A cluster that has another job gets none.
pub(crate) fn wants_local_job(root: &Sysroot, jobs: &[(String, JobOptions)]) -> Result<bool> {
    let is_local = |job: &JobOptions| {
        job.get("storage")
            .is_some_and(|it| it == LOCAL_BACKUP_STORAGE)
    };
    // The power may have failed between creating the job and recording it.
    Ok(applied_guests_job(root)?.is_some_and(|job| is_local(&job))
        || jobs.iter().all(|(_, job)| is_local(job)))
}

/// Whether two jobs select their guests in the same way, and write to the same storage.
pub(crate) fn has_same_scope(one: &JobOptions, other: &JobOptions) -> bool {
    ["all", "vmid", "node", "storage"]
        .into_iter()
        .all(|name| one.get(name) == other.get(name))
}

/// The options of `job` that must change because the site file has changed since it was `applied`.
fn changed_options(job: &JobOptions, applied: &JobOptions, wanted: &JobOptions) -> JobOptions {
    let mut changes = JobOptions::new();
    for name in applied.keys().chain(wanted.keys()) {
        if applied.get(name) == wanted.get(name) {
            continue;
        }

        // Unless the site file names the storage, an administrator's choice outranks ours.
        if name == "storage" && site_storage(wanted).is_none() && job.get(name) != applied.get(name)
        {
            continue;
        }

        let current = job.get(name).map_or("", String::as_str);
        let value = if name != "exclude" {
            wanted.get(name).cloned().unwrap_or_default()
        } else if job.get("all").is_some_and(|all| all == "1") {
            excluded_guests(current, applied.get(name), wanted.get(name))
        } else {
            // With `exclude`, a job for some guests would become one for all others.
            continue;
        };
        if value != current {
            changes.insert(name.clone(), value);
        }
    }
    changes
}

/// The list `current` with our guest `old` replaced by `new`. The administrator's guests stay.
fn excluded_guests(current: &str, old: Option<&String>, new: Option<&String>) -> String {
    let is_ours = |id: &str| old.into_iter().chain(new).any(|ours| ours == id);
    let others = current
        .split(',')
        .filter(|id| !id.is_empty() && !is_ours(id));
    let ids: Vec<&str> = new.map(String::as_str).into_iter().chain(others).collect();
    ids.join(",")
}

#[cfg(test)]
mod tests;
