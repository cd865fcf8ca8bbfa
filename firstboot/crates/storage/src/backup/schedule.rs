//! The site's two backup jobs as lines of `/etc/pve/vzdump.cron`. Does no I/O.
//!
//! A line has no id, so ours is recognised by its guests and its storage. Every node runs every
//! line, but only for its own guests, so a job still covers a guest that has migrated
//! (docs/dev/facts.md 19).

use std::collections::{BTreeMap, BTreeSet};

use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::files;
use cias_platform::backup_jobs::{BackupJobs, JobOptions};
use cias_platform::guests::BACKUP_PROGRAM;
use cias_platform::storage::PVE3_STORAGES;
use cias_site::BackupConfig;

use super::jobs::{self, GATEWAY_JOB, GUESTS_JOB, JobAction, has_same_scope};
use crate::definitions::config::LOCAL_BACKUP_STORAGE;
use crate::migrations::{self, LATER_OPTIONS};

/// The storages to which the two jobs write.
#[derive(Clone, Copy, Debug)]
pub struct BackupStorages {
    pub gateway: &'static str,
    pub(crate) guests: &'static str,
}

impl BackupStorages {
    pub const SHARED: Self = Self {
        gateway: "mfs-backup",
        guests: "a_mfs",
    };
    pub(crate) const LOCAL: Self = Self {
        gateway: LOCAL_BACKUP_STORAGE,
        guests: LOCAL_BACKUP_STORAGE,
    };

    pub fn new(is_diskless: bool) -> Self {
        if is_diskless {
            Self::LOCAL
        } else {
            Self::SHARED
        }
    }
}

/// The head of a new file, as Proxmox VE writes it.
const FILE_HEADER: &str = "# cluster wide vzdump cron schedule\n# Atomatically generated file - do not edit\n\nPATH=\"/usr/sbin:/usr/bin:/sbin:/bin\"\n\n";

/// The job in a line as `jobs.cfg` would have it, where the option `vmid` lists the guests.
pub(crate) fn job_options(line: &str) -> Option<BTreeMap<String, String>> {
    Some(CronJob::parse(line)?.0.into_iter().collect())
}

/// The settings that determine a cluster's backup jobs.
#[derive(Clone, Debug)]
pub struct ScheduleSettings<'a> {
    /// When the jobs run.
    pub backup: &'a BackupConfig,
    /// The address for reports. vzdump of 3.2 mails a report for every job, successful or not, but
    /// only if it has an address (docs/dev/facts.md 19).
    pub mail: &'a str,
    /// What VM 100 is.
    pub gateway: GatewayPresence,
    pub storages: BackupStorages,
    pub default_retention: DefaultRetention,
}

/// How many archives of a guest each job keeps, unless `backup.retention` says so. `None` leaves that
/// to the job's storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefaultRetention {
    pub guests: Option<u32>,
    pub gateway: Option<u32>,
}

/// Whether the site has a gateway VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayPresence {
    /// The site has none, so VM 100 is backed up like any other guest.
    None,
    /// The VM does not exist just now. A job for it would fail on every node.
    Missing,
    /// The VM exists.
    Present,
}

/// The order of the options in a new line.
const OPTION_ORDER: [&str; 10] = [
    "schedule", "vmid", "quiet", "mode", "compress", "all", "exclude", "storage", "maxfiles",
    "mailto",
];

/// The options of a vzdump line, in their order. `schedule` holds cron's five time fields, and
/// `vmid` every word that belongs to no option.
struct CronJob(Vec<(String, String)>);

impl CronJob {
    /// The job in a line, or `None` if the line has none or is commented out.
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (time, rest) = words.split_at_checked(5)?;
        let ["root", BACKUP_PROGRAM, rest @ ..] = rest else {
            return None;
        };
        if time[0].starts_with('#') {
            return None;
        }

        let mut guests = Vec::new();
        let mut options = vec![("schedule".to_owned(), time.join(" "))];
        let mut rest = rest.iter().copied().peekable();
        while let Some(word) = rest.next() {
            if !word.starts_with('-') {
                guests.push(word);
                continue;
            }

            let name = word.trim_start_matches('-');
            let (name, value) = name.split_once('=').unwrap_or_else(|| {
                // An option without a value is on.
                let value = rest.next_if(|next| !next.starts_with('-'));
                (name, value.unwrap_or("1"))
            });
            options.push((name.to_owned(), value.to_owned()));
        }
        if !guests.is_empty() {
            options.insert(1, ("vmid".to_owned(), guests.join(" ")));
        }
        Some(Self(options))
    }

    /// An empty value removes its option.
    fn set(&mut self, changes: &JobOptions) {
        for name in OPTION_ORDER {
            let Some(value) = changes.get(name) else {
                continue;
            };
            match self.0.iter().rposition(|(found, _)| found == name) {
                Some(index) if value.is_empty() => drop(self.0.remove(index)),
                Some(index) => self.0[index].1.clone_from(value),
                None => self.0.push((name.to_owned(), value.clone())),
            }
        }
    }

    fn line(&self) -> String {
        let parts = self.0.iter().map(|(name, value)| match name.as_str() {
            "schedule" => {
                // Proxmox VE pads the last field.
                let (time, weekday) = value.rsplit_once(' ').unwrap_or_default();
                format!("{time} {weekday:<11} root {BACKUP_PROGRAM}")
            }
            "vmid" => value.clone(),
            _ => format!("--{name} {value}"),
        });
        parts.collect::<Vec<_>>().join(" ") + "\n"
    }
}

/// The lines of the file, each with its line break.
pub struct Crontab(Vec<String>);

impl Crontab {
    /// `text` is `None` if there is no file.
    pub fn parse(text: Option<&str>) -> Self {
        let lines = text.unwrap_or(FILE_HEADER).split_inclusive('\n');
        Self(lines.map(str::to_owned).collect())
    }

    pub fn text(&self) -> String {
        self.0.concat()
    }

    /// Each job with the index of its line.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = (usize, JobOptions)> {
        let lines = self.0.iter().enumerate();
        lines.filter_map(|(index, line)| Some((index, job_options(line)?)))
    }

    /// The line that has the scope of one of these `versions` of a job, and differs least from it.
    pub(crate) fn find(&self, versions: &[&JobOptions]) -> Option<(usize, JobOptions)> {
        let distance = |job: &JobOptions| {
            let in_scope = versions.iter().filter(|ours| has_same_scope(job, ours));
            in_scope.map(|ours| differences(job, ours).len()).min()
        };
        self.jobs()
            .filter(|(_, job)| distance(job).is_some())
            .min_by_key(|(_, job)| distance(job))
    }

    /// Carries out what has changed in the `settings` since they were `applied`.
    pub fn update(&mut self, applied: &BackupJobs, settings: &ScheduleSettings) {
        let wanted = wanted_lines(settings);
        self.remove_obsolete_lines(applied, settings);

        for id in [GATEWAY_JOB, GUESTS_JOB] {
            let Some(job) = wanted.get(id) else { continue };
            let (index, found) = self.find(&[job, applied.get(id).unwrap_or(job)]).unzip();
            let action = jobs::plan_job(id, found.as_ref(), applied.get(id), job, settings.backup);
            if let Some(JobAction::Create(_, options) | JobAction::Set(_, options)) = action {
                self.edit_line(index, &options);
            }
        }
    }

    /// Without an `index`, a line is appended.
    fn edit_line(&mut self, index: Option<usize>, changes: &JobOptions) {
        let old = index.and_then(|index| CronJob::parse(&self.0[index]));
        let mut job = old.unwrap_or(CronJob(Vec::new()));
        job.set(changes);

        if let Some(index) = index {
            self.0[index] = job.line();
            return;
        }
        if let Some(last) = self.0.last_mut() {
            files::ensure_final_newline(last);
        }
        self.0.push(job.line());
    }

    /// Removes our unedited line for a gateway VM that does not exist, and a second line for all
    /// guests in a site without one.
    fn remove_obsolete_lines(&mut self, applied: &BackupJobs, settings: &ScheduleSettings) {
        if settings.gateway == GatewayPresence::Present {
            return;
        }
        let with_gateway = wanted_lines(&ScheduleSettings {
            gateway: GatewayPresence::Present,
            ..*settings
        });
        let mut obsolete = vec![&with_gateway[GATEWAY_JOB]];
        obsolete.extend(applied.get(GATEWAY_JOB));

        let for_all = &wanted_lines(settings)[GUESTS_JOB];
        // If the administrator's own job still leaves VM 100 out, our line is that VM's only backup.
        let id = GATEWAY_VM_ID.to_string();
        let excludes_it = |job: &JobOptions| {
            job.get("exclude")
                .is_some_and(|list| list.split(',').any(|guest| guest == id))
        };
        let stays_excluded =
            self.find(&[for_all]).is_none() && self.jobs().any(|(_, job)| excludes_it(&job));
        if settings.gateway == GatewayPresence::None && stays_excluded {
            return;
        }
        if migrations::may_have_second_guests_line(self, settings) {
            obsolete.push(&with_gateway[GUESTS_JOB]);
        }

        for (index, job) in self.jobs().collect::<Vec<_>>() {
            let is_unedited = |ours: &&JobOptions| {
                let is_missing = |name| LATER_OPTIONS.contains(&name) && !job.contains_key(name);
                differences(&job, ours).into_iter().all(is_missing)
            };
            if obsolete.iter().any(is_unedited) {
                self.0[index].clear();
            }
        }
        self.0.retain(|line| !line.is_empty());
    }
}

pub(crate) fn wanted_lines(settings: &ScheduleSettings) -> BackupJobs {
    let count = settings.backup.kept_count().map(|count| count.to_string());
    jobs::wanted_jobs(&PVE3_STORAGES, settings, str::to_owned, "gzip", count)
}

/// The names of the options in which two jobs differ.
fn differences<'a>(one: &'a JobOptions, other: &'a JobOptions) -> BTreeSet<&'a str> {
    let names = one.keys().chain(other.keys()).map(String::as_str);
    names
        .filter(|name| one.get(*name) != other.get(*name))
        .collect()
}

#[cfg(test)]
mod tests;
