//! Whether each guest of this node has a backup from its last scheduled time, or a later one.
//!
//! A guest owes no backup for a time before it, or its job, existed. So each node keeps a record on
//! `/etc/pve` of the local time up to which its guests owe none, where their next node finds it. A
//! storage is only touched while a backup is owed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::backup_jobs::JobOptions;
use cias_platform::backup_server::ServerBackup;
use cias_platform::cluster::liveness;
use cias_platform::guests::list::GuestList;
use cias_platform::guests::{BACKUP_PROGRAM, GuestKind, config};
use cias_platform::pmxcfs::{self, cias::OWED_BACKUPS_DIR};
use cias_status_page::promises::{Problem, PromiseState};
use serde::{Deserialize, Serialize};

use super::calendar::{Schedule, format_local_time};
use super::{Outcome, ProbedNode, pending, warning};
use crate::services::backup::stop_mode::{covers, enabled_jobs};
use crate::services::backup::{archive_names, site_storage};
use crate::services::moosefs::daemon::services_were_stopped;

/// How long cron or pvescheduler may take to start a job.
const START_SECONDS: u64 = 15;

/// A backup that is owed for longer is missed, even while vzdump runs.
const MAX_RUN_SECONDS: u64 = 24 * 3600;

/// The monitor keeps the deadline. A process that waits for a mount cannot be killed.
const LIST_TIMEOUT: Duration = Duration::from_hours(24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct GuestAccount {
    /// Those of the guest's jobs. A new schedule counts from when it is first seen.
    schedules: BTreeSet<String>,
    /// The local time after which due times count.
    since: u64,
    /// The first due time that has no backup yet.
    owed: Option<u64>,
}

type Accounts = BTreeMap<u32, GuestAccount>;

impl GuestAccount {
    fn add_due_time(&mut self, schedules: BTreeSet<String>, now: u64) {
        if self.schedules != schedules {
            self.schedules = schedules;
            self.since = now;
        }
        // The clock may have been far ahead.
        self.since = self.since.min(now);

        let due = self.schedules.iter().filter_map(|text| {
            Schedule::parse(text)?.last_due(self.since, now.saturating_sub(START_SECONDS))
        });
        self.owed = self.owed.or(due.max());
    }
}

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let me = &node.identity.name;
    if !pmxcfs::claims_writable(root) || services_were_stopped(root) {
        return Ok(Some(vec![pending(
            "backups",
            "the backups are checked once /etc/pve and the storages are back",
        )]));
    }
    let mut jobs = enabled_jobs(root)?;
    jobs.retain(|(_, job)| job.contains_key("schedule"));
    let recorded = read_accounts(root, me)?;

    let mut own_guests = BTreeMap::new();
    for kind in GuestKind::ALL {
        own_guests.extend(
            config::guests_of_node(root, me, kind)?
                .into_iter()
                .map(|id| (id, kind)),
        );
    }
    let mut accounts = accounts_to_hand_over(root, &recorded, &own_guests)?;
    own_guests.retain(|id, _| jobs.iter().any(|(_, job)| covers(job, me, *id)));

    let mut problems = Vec::new();
    if !own_guests.is_empty() {
        let mut search = BackupSearch::new(system)?;
        for (id, kind) in own_guests {
            let own_jobs: Vec<_> = jobs
                .iter()
                .map(|(_, job)| job)
                .filter(|job| covers(job, me, id))
                .collect();
            let mut account = match recorded.get(&id) {
                Some(account) => account.clone(),
                None => inherited_account(root, id)?,
            };
            problems.extend(search.check_guest(kind, id, &own_jobs, &mut account)?);
            accounts.insert(id, account);
        }
    }

    if accounts != recorded && liveness::is_writable(root) {
        pmxcfs::write_shared(&root.path(&record_path(me)), serde_json::to_vec(&accounts)?)?;
    }
    Ok((!jobs.is_empty()).then_some(problems))
}

fn record_path(node: &str) -> String {
    format!("{OWED_BACKUPS_DIR}/{node}.json")
}

fn read_accounts(root: &Sysroot, node: &str) -> Result<Accounts> {
    Ok(root.try_read_json(&record_path(node))?.unwrap_or_default())
}

/// The accounts of guests that have moved to a node which has none for them yet.
fn accounts_to_hand_over(
    root: &Sysroot,
    recorded: &Accounts,
    own_guests: &BTreeMap<u32, GuestKind>,
) -> Result<Accounts> {
    let mut kept = Accounts::new();
    for (id, account) in recorded
        .iter()
        .filter(|(id, _)| !own_guests.contains_key(id))
    {
        if let Some(guest) = GuestList::read(root)?.ids.get(id)
            && !read_accounts(root, &guest.node)?.contains_key(id)
        {
            kept.insert(*id, account.clone());
        }
    }
    Ok(kept)
}

/// The newest account that another node has for a guest, or an empty one.
fn inherited_account(root: &Sysroot, id: u32) -> Result<GuestAccount> {
    let mut accounts = Vec::new();
    for peer in crate::cluster::peers::all(root)? {
        accounts.extend(read_accounts(root, &peer.name)?.remove(&id));
    }
    Ok(accounts
        .into_iter()
        .max_by_key(|it| it.since)
        .unwrap_or_default())
}

/// Looks for backups during one run of the probe.
struct BackupSearch<'a> {
    system: &'a System<'a>,
    /// The local time.
    now: u64,
    /// Read just before `now`, so that no backup seems older than it is.
    utc_now: u64,
    /// The files of each storage that was listed.
    listings: BTreeMap<String, Vec<String>>,
    server_backups: Option<Vec<ServerBackup>>,
    is_backup_running: Option<bool>,
}

impl<'a> BackupSearch<'a> {
    fn new(system: &'a System<'a>) -> Result<Self> {
        let utc_now = seconds_of(SystemTime::now());
        let date = system
            .runner
            .run(&Command::new("date").arg("+%Y-%m-%dT%H:%M:%SZ"))?;
        let now = humantime::parse_rfc3339(date.stdout.trim()).context("reading the local time")?;
        Ok(Self {
            system,
            now: seconds_of(now),
            utc_now,
            listings: BTreeMap::new(),
            server_backups: None,
            is_backup_running: None,
        })
    }

    fn check_guest(
        &mut self,
        kind: GuestKind,
        id: u32,
        jobs: &[&JobOptions],
        account: &mut GuestAccount,
    ) -> Result<Option<Problem>> {
        account.add_due_time(
            jobs.iter().map(|job| job["schedule"].clone()).collect(),
            self.now,
        );
        let problem_id = format!("backup:{id}");

        let Some(due) = account.owed else {
            let is_understood = account
                .schedules
                .iter()
                .any(|it| Schedule::parse(it).is_some());
            let message = format!(
                "the backups of guest {id} are not checked: CIAS does not understand their schedule"
            );
            return Ok(
                (!is_understood).then(|| Problem::new(PromiseState::Unknown, problem_id, message))
            );
        };

        // Asked first, so that a backup which ends meanwhile is found.
        let is_running = self.now < due + MAX_RUN_SECONDS && self.poll_is_backup_running();
        if let Some(newest) = self
            .newest_backup(kind, id, jobs)?
            .filter(|time| *time >= due)
        {
            account.since = account.since.max(newest);
            account.owed = None;
            return Ok(None);
        }

        let due = format_local_time(due);
        if is_running {
            return Ok(Some(pending(
                problem_id,
                format!("guest {id} is getting its backup of {due}"),
            )));
        }
        let storage = jobs.first().map_or("local", |job| storage_of(job));
        let message = format!(
            "guest {id} has missed its backup of {due}: the task log of Proxmox VE may show why"
        );
        Ok(Some(warning(problem_id, message).with_command(format!(
            "{BACKUP_PROGRAM} {id} --mode snapshot --storage {storage}"
        ))))
    }

    fn poll_is_backup_running(&mut self) -> bool {
        // The program is a script, and a task has the name in its title.
        let is_backup = |argv: &[&str]| {
            let mut words = argv.iter().take(4).flat_map(|it| it.split(['/', ':']));
            words.any(|word| word == BACKUP_PROGRAM)
        };
        let root = &self.system.root;
        *self
            .is_backup_running
            .get_or_insert_with(|| !root.find_processes(is_backup).is_empty())
    }

    /// The local time of the guest's newest backup, by vzdump's log or by the jobs' storages.
    fn newest_backup(
        &mut self,
        kind: GuestKind,
        id: u32,
        jobs: &[&JobOptions],
    ) -> Result<Option<u64>> {
        let mut newest = self.logged_backup(id).max(self.backup_on_server(kind, id));
        for job in jobs {
            let names = self.list(storage_of(job))?;
            let archives = archive_names::finished_archives(names, kind, id);
            let time = archives
                .first()
                .and_then(|name| archive_names::time_as_utc(name));
            newest = newest.max(time.map(seconds_of));
        }
        Ok(newest)
    }

    /// The local time of the guest's newest backup on the site's backup server. One that cannot be
    /// reached offers no backup.
    fn backup_on_server(&mut self, kind: GuestKind, id: u32) -> Option<u64> {
        let list = || site_storage::server_backups(self.system).unwrap_or_default();
        let backups = self.server_backups.get_or_insert_with(list).iter();
        let newest = backups
            .filter(|it| it.kind == kind && it.guest == id)
            .map(|it| it.time)
            .max()?;
        (seconds_of(newest) + self.now).checked_sub(self.utc_now)
    }

    /// vzdump keeps the log of each guest's last backup, which is all that a backup server leaves here.
    fn logged_backup(&self, id: u32) -> Option<u64> {
        let root = &self.system.root;
        let finished_at = |kind| {
            let log = format!("/var/log/{BACKUP_PROGRAM}/{kind}-{id}.log");
            root.read_trimmed(&log)?.find("Finished Backup of VM")?;
            let age = root
                .path(&log)
                .metadata()
                .ok()?
                .modified()
                .ok()?
                .elapsed()
                .ok()?;
            self.now.checked_sub(age.as_secs())
        };
        ["qemu", "openvz", "lxc"]
            .into_iter()
            .filter_map(finished_at)
            .max()
    }

    /// A child process lists the storage, which may hang. One that cannot be read offers no backup.
    fn list(&mut self, storage: &str) -> Result<&[String]> {
        if !self.listings.contains_key(storage) {
            let root = &self.system.root;
            let mut names = Vec::new();
            if let Some(directory) = config::read_storages(root)?
                .get(storage)
                .and_then(|it| it.directory())
            {
                let list =
                    Command::new("ls").arg(root.path(directory).join("dump").display().to_string());
                let output = self.system.runner.output(&list.timeout(LIST_TIMEOUT))?;
                names.extend(output.stdout.lines().map(str::to_owned));
            }
            self.listings.insert(storage.to_owned(), names);
        }
        Ok(&self.listings[storage])
    }
}

fn storage_of(job: &JobOptions) -> &str {
    job.get("storage").map_or("local", String::as_str)
}

fn seconds_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};

    use super::*;

    #[test]
    fn a_backup_that_another_node_has_sent_to_the_backup_server_counts() {
        let tree = Tree::from_text(
            "/etc/pve/storage.cfg = pbs: pbs\n\
             /etc/pve/priv/cias/backup-jobs.json = {\"cias-guests\": {\"storage\": \"pbs\"}}\n",
        );
        let hour_ago =
            humantime::format_rfc3339_seconds(SystemTime::now() - Duration::from_hours(1));
        let runner = Pve9Fake::default()
            .prints("date", "2026-01-16T03:00:00Z\n")
            .prints(
                "pvesm list",
                &format!("pbs:backup/vm/101/{hour_ago} pbs-vm backup 4096 101"),
            );
        let system = System::new(tree.root(), &runner);

        let mut search = BackupSearch::new(&system).unwrap();
        let newest = search.newest_backup(GuestKind::Vm, 101, &[]).unwrap();
        assert_eq!((search.now - newest.unwrap()) / 3600, 1);
        assert_eq!(search.newest_backup(GuestKind::Vm, 102, &[]).unwrap(), None);
    }

    #[test]
    fn a_backup_is_owed_from_the_first_due_time_until_there_is_one() {
        let tree = Tree::from_text("/etc/pve/storage.cfg = dir: local\\n\tpath /var/lib/vz\n");
        let mut account = GuestAccount::default();
        for (now, schedule, archive, is_missed) in [
            ("01-15T12:00", "02:00", "", false),
            ("01-16T01:59", "02:00", "", false),
            ("01-16T02:01", "02:00", "", true),
            ("01-16T02:02", "02:00", "01_15-13_00_00.vma", true),
            ("01-16T02:03", "02:00", "01_16-02_00_01.dat", true),
            ("01-16T02:04", "01:00", "", true),
            ("01-16T09:00", "01:00", "01_16-08_00_00.vma", false),
            ("01-16T12:00", "10:00", "", false),
            ("01-17T10:01", "10:00", "01_16-08_00_00.vma", true),
        ] {
            let runner = Fake::default()
                .prints("date", &format!("2026-{now}:00Z\n"))
                .prints("ls", &format!("vzdump-qemu-101-2026_{archive}\n"));
            let system = System::new(tree.root(), &runner);
            let job = JobOptions::from([("schedule".to_owned(), schedule.to_owned())]);

            let mut search = BackupSearch::new(&system).unwrap();
            let problem = search
                .check_guest(GuestKind::Vm, 101, &[&job], &mut account)
                .unwrap();
            assert_eq!(
                problem.map(|it| it.state),
                is_missed.then_some(PromiseState::Warning),
                "{now}"
            );
        }
    }
}
