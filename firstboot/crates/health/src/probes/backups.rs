//! Whether each guest of this node has, on each storage of its jobs, a backup from the last
//! scheduled time or a later one.
//!
//! A guest owes no backup for a time before it, or its job, existed. So each node keeps a record on
//! `/etc/pve` of the local time up to which its guests owe none, where their next node finds it. A
//! storage is only touched while a backup is owed.
//!
//! A warning that has been sent keeps its id when the guest moves, and its sender reports its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::clock;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::backup_jobs::JobOptions;
use cias_platform::backup_server::PBS_TYPE;
use cias_platform::cluster::liveness;
use cias_platform::guests::list::GuestList;
use cias_platform::guests::volume::LOCAL_STORAGE_PATH;
use cias_platform::guests::{BACKUP_PROGRAM, GuestKind, config};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::OWED_BACKUPS_DIR;
use cias_platform::storage::Storage;
use cias_status_page::promises::{Problem, PromiseState};
use cias_storage::backup::archive_names;
use cias_storage::backup::skipped::{self, MIN_FREE_PERCENT};
use cias_storage::backup::stop_mode::{covers, enabled_jobs};
use cias_storage::definitions::config::LOCAL_BACKUP_STORAGE;
use cias_storage::moosefs::daemon::services_were_stopped;
use serde::{Deserialize, Serialize};

use super::calendar::{Schedule, format_local_time};
use super::{Check, Outcome, ProbedNode, Scope, pending, warning};
use crate::alerts::record::{MailedProblems, RecordFiles};
use crate::cache::{self, IDLE_MAX_AGE};

/// Stands for the target of a job that names no storage.
const DEFAULT_STORAGE: &str = "";

/// How long cron or pvescheduler may take to start a job.
const START_SECONDS: u64 = 15;

/// A backup that is owed for longer is missed, even while vzdump runs.
const MAX_RUN_SECONDS: u64 = 24 * 3600;

/// The monitor keeps the deadline. A process that waits for a mount cannot be killed.
const LIST_TIMEOUT: Duration = Duration::from_hours(24);

/// A backup that is dated further ahead was made under a wrong clock. The end of summer time puts
/// the local time back by this much.
const MAX_SECONDS_AHEAD: u64 = 3600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuestAccount {
    /// All storages together, which is all that a record of release 0.3.0 has.
    #[serde(flatten)]
    total: StorageAccount,
    #[serde(default)]
    storages: BTreeMap<String, StorageAccount>,
    /// The ids of the guest's problems that a node has sent, with that node's name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    alerts: BTreeSet<String>,
    /// The Unix time of the last owed backup that was found on a system disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    local_backup: Option<u64>,
}

impl GuestAccount {
    fn set_storages(&mut self, storages: BTreeMap<String, StorageAccount>) {
        let all = || storages.values();
        self.total = StorageAccount {
            schedules: all().flat_map(|it| it.schedules.clone()).collect(),
            since: all().map(|it| it.since).max().unwrap_or_default(),
            owed: all().filter_map(|it| it.owed).min(),
        };
        self.storages = storages;
    }

    /// Gives the guest's `problems` the ids under which they were sent, by an earlier node or as
    /// `mailed` by this one, and forgets the alerts of all others.
    fn keep_alerts(&mut self, problems: &mut [Problem], mailed: &MailedProblems, me: &str) {
        let earlier = std::mem::take(&mut self.alerts);
        for problem in problems {
            let prefix = format!("{}@", problem.id);
            let mut sent = earlier.iter().chain(mailed.keys());
            if let Some(id) = sent.find(|it| it.starts_with(&prefix)) {
                problem.id.clone_from(id);
                me.clone_into(&mut problem.node);
                self.alerts.insert(id.clone());
            }
        }
    }

    /// The account of a storage whose jobs have these `schedules`.
    fn of_storage(&self, storage: &str, schedules: &BTreeSet<String>) -> StorageAccount {
        if !self.storages.is_empty() || !schedules.is_subset(&self.total.schedules) {
            return self.storages.get(storage).cloned().unwrap_or_default();
        }
        // A record of 0.3.0 does not say which job owes the backup, but that follows from `since`.
        StorageAccount {
            schedules: schedules.clone(),
            since: self.total.since,
            owed: self
                .total
                .owed
                .filter(|_| *schedules == self.total.schedules),
        }
    }
}

/// What one guest owes to one storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StorageAccount {
    /// The schedules of the jobs. A new schedule counts from when it is first seen.
    schedules: BTreeSet<String>,
    /// The local time after which due times count.
    since: u64,
    /// The first due time that has no backup yet.
    owed: Option<u64>,
}

type Accounts = BTreeMap<u32, GuestAccount>;

impl StorageAccount {
    fn add_due_time(&mut self, schedules: BTreeSet<String>, now: u64) {
        if self.schedules != schedules {
            self.schedules = schedules;
            self.since = now;
        }
        // The clock may have been far ahead.
        self.since = self.since.min(now);
        self.owed.take_if(|due| *due > now);

        let due = self.schedules.iter().filter_map(|text| {
            Schedule::parse(text)?.last_due(self.since, now.saturating_sub(START_SECONDS))
        });
        self.owed = self.owed.or(due.max());
    }
}

#[derive(Default)]
pub(super) struct Backups {
    /// The open alerts whose guest and sender are not both this node.
    alerts_of_others: Vec<String>,
}

impl Check for Backups {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        if !pmxcfs::claims_writable(root) || services_were_stopped(root) {
            let message = "the backups are checked once /etc/pve and the storages are back";
            return Ok(Some(vec![pending("backups", message)]));
        }

        let outcome = check(system, node)?;
        let me = &node.identity.name;
        let is_own = |id: &String| {
            id.ends_with(&format!("@{me}")) && outcome.iter().flatten().any(|it| it.id == *id)
        };
        let alerts: BTreeSet<String> = accounts_of_members(root)?
            .into_iter()
            .flat_map(|(_, account)| account.alerts)
            .collect();
        self.alerts_of_others = alerts.into_iter().filter(|id| !is_own(id)).collect();
        Ok(outcome)
    }

    fn skipped_ids(&self) -> Vec<String> {
        self.alerts_of_others.clone()
    }
}

fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let me = &node.identity.name;
    let mut jobs = enabled_jobs(root)?;
    jobs.retain(|(_, job)| job.contains_key("schedule"));
    let recorded = accounts_file(me).read_or_default(root)?;

    let mut own_guests = BTreeMap::new();
    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, me, kind)? {
            own_guests.insert(id, kind);
        }
    }
    let mut accounts = accounts_to_hand_over(root, &recorded, &own_guests)?;
    own_guests.retain(|id, _| jobs.iter().any(|(_, job)| covers(job, me, *id)));

    let mut problems = Vec::new();
    if !own_guests.is_empty() {
        let mailed = RecordFiles::default().read(root, Scope::Node)?;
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
            let mut found = search.check_guest(kind, id, &own_jobs, &mut account)?;
            account.keep_alerts(&mut found, &mailed, me);
            problems.extend(found);
            accounts.insert(id, account);
        }
        problems.extend(search.lack_of_space());
    }

    if accounts != recorded && liveness::is_writable(root) {
        accounts_file(me).write(root, &accounts)?;
    }
    Ok((!jobs.is_empty()).then_some(problems))
}

/// The ids of the open alerts that `sender` has sent, wherever their guests are now.
pub(crate) fn alerts_sent_by(root: &Sysroot, sender: &str) -> Result<BTreeSet<String>> {
    let accounts = accounts_of_all_nodes(root)?.into_iter();
    let mut ids: BTreeSet<String> = accounts.flat_map(|(_, it)| it.alerts).collect();
    ids.retain(|id| id.ends_with(&format!("@{sender}")));
    Ok(ids)
}

/// The guests that have a backup on a system disk, which the Master cannot list, with its Unix time.
pub(crate) fn local_backups(root: &Sysroot) -> Result<Vec<(u32, u64)>> {
    let accounts = accounts_of_all_nodes(root)?.into_iter();
    Ok(accounts
        .filter_map(|(id, account)| Some((id, account.local_backup?)))
        .collect())
}

fn accounts_of_members(root: &Sysroot) -> Result<Vec<(u32, GuestAccount)>> {
    let mut accounts = Vec::new();
    for peer in cias_cluster::peers::all(root)? {
        accounts.extend(accounts_file(&peer.name).read_or_default(root)?);
    }
    Ok(accounts)
}

/// Includes the files of former members, and skips those that are damaged.
fn accounts_of_all_nodes(root: &Sysroot) -> Result<Vec<(u32, GuestAccount)>> {
    let files = root.try_list_dir(OWED_BACKUPS_DIR)?;
    let read = |file| root.read_json::<Accounts>(&format!("{OWED_BACKUPS_DIR}/{file}"));
    Ok(files.into_iter().filter_map(read).flatten().collect())
}

fn accounts_file(node: &str) -> JsonFile<Accounts, Strict> {
    JsonFile::shared_at(format!("{OWED_BACKUPS_DIR}/{node}.json"))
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
            && !accounts_file(&guest.node)
                .read_or_default(root)?
                .contains_key(id)
        {
            kept.insert(*id, account.clone());
        }
    }
    Ok(kept)
}

/// The newest account that another node has for a guest, or an empty one.
fn inherited_account(root: &Sysroot, id: u32) -> Result<GuestAccount> {
    let newest = accounts_of_members(root)?
        .into_iter()
        .filter(|(guest, _)| *guest == id)
        .max_by_key(|(_, account)| account.total.since);
    Ok(newest.map_or_default(|(_, account)| account))
}

/// The node's wall clock, in seconds since 1970.
pub(super) fn local_time(system: &System) -> Result<u64> {
    let date = Command::new("date").arg("+%Y-%m-%dT%H:%M:%SZ");
    let now = humantime::parse_rfc3339(system.runner.run(&date)?.stdout.trim());
    Ok(clock::to_unix(now.context("reading the local time")?))
}

/// Looks for backups during one run of the probe.
struct BackupSearch<'a> {
    system: &'a System<'a>,
    /// The local time.
    now: u64,
    /// Read just before `now`, so that no backup seems older than it is.
    utc_now: u64,
    /// The files of each directory that was listed.
    listings: BTreeMap<String, Vec<String>>,
    is_backup_running: Option<bool>,
    /// The guests whose owed backup was skipped, to spare the system disk.
    skipped_guests: Vec<String>,
}

impl<'a> BackupSearch<'a> {
    fn new(system: &'a System<'a>) -> Result<Self> {
        let utc_now = clock::unix_now();
        Ok(Self {
            system,
            now: local_time(system)?,
            utc_now,
            listings: BTreeMap::new(),
            is_backup_running: None,
            skipped_guests: Vec::new(),
        })
    }

    /// All skipped guests have one cause and one remedy.
    fn lack_of_space(&self) -> Option<Problem> {
        let message = format!(
            "the backup job has skipped the guests whose archives would leave less than {MIN_FREE_PERCENT} % of the system disk free ({}): set backup.storage to a storage outside the cluster, or free some space",
            self.skipped_guests.join(", ")
        );
        (!self.skipped_guests.is_empty()).then(|| warning("backup:space", message))
    }

    fn check_guest(
        &mut self,
        kind: GuestKind,
        id: u32,
        jobs: &[&JobOptions],
        account: &mut GuestAccount,
    ) -> Result<Vec<Problem>> {
        let mut schedules: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for job in jobs {
            schedules
                .entry(storage_of(job))
                .or_default()
                .insert(job["schedule"].clone());
        }
        let has_several = schedules.len() > 1;

        let mut problems = Vec::new();
        let mut storages = BTreeMap::new();
        for (storage, schedules) in schedules {
            let mut owing = account.of_storage(storage, &schedules);
            owing.add_due_time(schedules, self.now);
            let was_owed = owing.owed.is_some();
            if let Some(mut problem) = self.check_storage(kind, id, storage, &mut owing)? {
                if has_several && storage != DEFAULT_STORAGE {
                    problem.id = format!("{}:{storage}", problem.id);
                }
                problems.push(problem);
            }
            if storage == LOCAL_BACKUP_STORAGE && was_owed && owing.owed.is_none() {
                account.local_backup = (owing.since + self.utc_now).checked_sub(self.now);
            }
            storages.insert(storage.to_owned(), owing);
        }
        account.set_storages(storages);
        Ok(problems)
    }

    fn check_storage(
        &mut self,
        kind: GuestKind,
        id: u32,
        storage: &str,
        account: &mut StorageAccount,
    ) -> Result<Option<Problem>> {
        let problem_id = format!("backup:{id}");
        let (target, option) = match storage {
            DEFAULT_STORAGE => ("the default storage", String::new()),
            _ => (storage, format!(" --storage {storage}")),
        };

        let Some(due) = account.owed else {
            let is_understood = account
                .schedules
                .iter()
                .any(|it| Schedule::parse(it).is_some());
            let message = format!(
                "the backups of guest {id} to {target} are not checked: CIAS does not understand their schedule"
            );
            return Ok(
                (!is_understood).then(|| Problem::new(PromiseState::Unknown, problem_id, message))
            );
        };

        // Asked first, so that a backup which ends meanwhile is found.
        let is_running = self.now < due + MAX_RUN_SECONDS && self.poll_is_backup_running();
        if let Some(newest) = self
            .newest_backup(kind, id, storage, due)?
            .filter(|time| *time >= due)
        {
            account.since = account.since.max(newest);
            account.owed = None;
            return Ok(None);
        }

        let skipped_at = skipped::last_skipped_at(&self.system.root, id).map(clock::to_unix);
        if storage == LOCAL_BACKUP_STORAGE && skipped_at.is_some_and(|time| time >= due) {
            self.skipped_guests.push(id.to_string());
            return Ok(None);
        }

        let due = format_local_time(due);
        if is_running {
            return Ok(Some(pending(
                problem_id,
                format!("guest {id} is getting its backup of {due} to {target}"),
            )));
        }
        let message = format!(
            "guest {id} has missed its backup of {due} to {target}: the task log of Proxmox VE may show why"
        );
        Ok(Some(warning(problem_id, message).with_command(format!(
            "{BACKUP_PROGRAM} {id} --mode snapshot{option}"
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

    /// The local time of the guest's newest backup on the storage `name`, to which it owes one
    /// since `due`.
    fn newest_backup(
        &mut self,
        kind: GuestKind,
        id: u32,
        name: &str,
        due: u64,
    ) -> Result<Option<u64>> {
        let mut times = Vec::new();
        let storages = config::read_storages(&self.system.root)?;
        let storage = storages.get(name);
        let directory = match name {
            DEFAULT_STORAGE | "local" if storage.is_none() => {
                Some(format!("{LOCAL_STORAGE_PATH}/dump"))
            }
            _ => storage.and_then(Storage::backup_directory),
        };

        if storage.is_some_and(|it| it.kind == PBS_TYPE) {
            times = self.backups_on_server(kind, id, name, due);
        } else if name == DEFAULT_STORAGE || (storage.is_some() && directory.is_none()) {
            // Only vzdump knows where such a backup goes.
            times.extend(self.logged_backup(id, ""));
        }
        if let Some(dumps) = directory {
            times.extend(self.logged_backup(id, &format!("'{dumps}/")));
            for archive in archive_names::finished_archives(self.list(&dumps)?, kind, id) {
                times.extend(archive_names::time_as_utc(archive).map(clock::to_unix));
            }
        }
        times.retain(|time| *time <= self.now + MAX_SECONDS_AHEAD);
        Ok(times.into_iter().max())
    }

    /// The local times of the guest's backups on a backup server. One that cannot be reached offers
    /// none, and has its own finding.
    fn backups_on_server(&self, kind: GuestKind, id: u32, storage: &str, due: u64) -> Vec<u64> {
        // A listing that is older than the due time, or than the guest's last backup, lacks that.
        let run_time = clock::unix_now().saturating_sub(self.utc_now);
        let due_age = (self.now + run_time).saturating_sub(due);
        let backup_age = self.now - self.logged_backup(id, "").unwrap_or(0);
        let max_age = IDLE_MAX_AGE.min(Duration::from_secs(due_age.min(backup_age)));
        cache::server_backups(self.system, storage, max_age)
            .unwrap_or_default()
            .iter()
            .filter(|it| it.kind == kind && it.guest == id)
            .filter_map(|it| (clock::to_unix(it.time) + self.now).checked_sub(self.utc_now))
            .collect()
    }

    /// When the guest's last backup has finished, if its log names `target`. A hook script may have
    /// moved the archive away.
    fn logged_backup(&self, id: u32, target: &str) -> Option<u64> {
        let root = &self.system.root;
        let finished_at = |kind| {
            let log = format!("/var/log/{BACKUP_PROGRAM}/{kind}-{id}.log");
            let text = root.read_trimmed(&log)?;
            if !text.contains("Finished Backup of VM") || !text.contains(target) {
                return None;
            }
            let metadata = root.path(&log).metadata().ok()?;
            let age = metadata.modified().ok()?.elapsed().ok()?;
            self.now.checked_sub(age.as_secs())
        };
        ["qemu", "openvz", "lxc"]
            .into_iter()
            .filter_map(finished_at)
            .max()
    }

    /// A child process lists the storage, which may hang. One that cannot be read offers no backup.
    fn list(&mut self, directory: &str) -> Result<&[String]> {
        if !self.listings.contains_key(directory) {
            let list =
                Command::new("ls").arg(self.system.root.path(directory).display().to_string());
            let output = self.system.runner.output(&list.timeout(LIST_TIMEOUT))?;
            let names = output.stdout.lines().map(str::to_owned).collect();
            self.listings.insert(directory.to_owned(), names);
        }
        Ok(&self.listings[directory])
    }
}

fn storage_of(job: &JobOptions) -> &str {
    job.get("storage").map_or(DEFAULT_STORAGE, String::as_str)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{join, put};
    use cias_platform::programs::{Fake, Pve9Fake};
    use serde_json::json;

    use super::super::{PROBES, example_node};
    use super::*;

    #[test]
    fn a_warning_that_was_sent_keeps_its_id_and_its_sender_wherever_the_guest_goes() {
        let tree = Tree::from_text(
            "/etc/pve/jobs.cfg = vzdump: all\\n\\tschedule 02:00\\n\\tall 1\n\
             /etc/pve/nodes/a/qemu-server/101.conf = memory: 512\n/etc/pve/nodes/b/qemu-server/\n",
        );
        let root = tree.root();
        join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
        let write = |file: &str, value: serde_json::Value| put(&root.path(file), value.to_string());
        let peer = |name| json!({"name": name, "address": "10.254.0.1", "in_maintenance": false});
        write(
            cias_cluster::peers::PEERS_FILE,
            json!([peer("a"), peer("b")]),
        );
        let account = json!({"schedules": ["02:00"], "since": 1_768_478_400});
        write(accounts_file("a").path(), json!({"101": account}));

        // Returns the problems of the node `name`, and after a slash the ids that it must not alert for.
        let probe = PROBES.iter().find(|it| it.name == "backups").unwrap();
        let run_on = |name: &str, archives: &str| {
            let mut node = example_node();
            node.node.identity.name = name.to_owned();
            let fake = Fake::default()
                .prints("date", "2026-01-16T04:00:00Z\n")
                .prints("ls", archives);
            let mut check = (probe.create)();
            let outcome = check.run(&fake.on(tree.root()), &node).unwrap();
            let problems = probe.result(&node, outcome).unwrap().problems;
            let ids = problems
                .iter()
                .map(|it| format!("{} on {}", it.id, it.node));
            format!(
                "{}/{}",
                ids.collect::<Vec<_>>().concat(),
                check.skipped_ids().concat()
            )
        };
        let move_guest = |from, to| {
            let file = |node| root.path(&config::vm_config_file(node, 101));
            std::fs::rename(file(from), file(to)).unwrap();
            write(
                "/etc/pve/.vmlist",
                json!({"ids": {"101": {"node": to, "type": "qemu"}}}),
            );
        };

        // Until a warning has been sent, it is the new node's to send.
        assert_eq!(run_on("a", ""), "backup:101@a on a/");
        move_guest("a", "b");
        assert_eq!(run_on("b", ""), "backup:101@b on b/");
        assert_eq!(run_on("a", ""), "/");
        let sent =
            json!({"backup:101@b": {"probe": "backups", "problem": warning("backup:101@b", "")}});
        write("/var/lib/cias/mailed-problems.json", sent);
        assert_eq!(run_on("b", ""), "backup:101@b on b/");
        write("/var/lib/cias/mailed-problems.json", json!({}));

        move_guest("b", "a");
        for _ in 0..2 {
            assert_eq!(run_on("b", ""), "/backup:101@b");
            assert_eq!(run_on("a", ""), "backup:101@b on a/backup:101@b");
        }

        // Once the sender is removed, the Master reports the end.
        for (removed, wanted) in [("a", ""), ("b", "backup:101@b")] {
            crate::alerts::hand_alerts_to_master(&root, removed).unwrap();
            let of_site = RecordFiles::default().read(&root, Scope::Site).unwrap();
            assert_eq!(of_site.into_keys().collect::<String>(), wanted);
        }
        assert_eq!(run_on("a", "vzdump-qemu-101-2026_01_16-03_00_00.vma"), "/");
        assert_eq!(run_on("b", ""), "/");
    }

    #[test]
    fn a_backup_that_another_node_has_sent_to_the_backup_server_counts() {
        let tree = Tree::from_text("/etc/pve/storage.cfg = pbs: pbs\n");
        let hour_ago = humantime::format_rfc3339_seconds(
            std::time::SystemTime::now() - Duration::from_hours(1),
        );
        let runner = Pve9Fake::default()
            .prints("date", "2026-01-16T03:00:00Z\n")
            .prints(
                "pvesm list",
                &format!("pbs:backup/vm/101/{hour_ago} pbs-vm backup 4096 101"),
            );
        let system = System::new(tree.root(), &runner);

        let mut search = BackupSearch::new(&system).unwrap();
        let newest = search.newest_backup(GuestKind::Vm, 101, "pbs", 0).unwrap();
        assert_eq!((search.now - newest.unwrap()) / 3600, 1);
        assert_eq!(
            search.newest_backup(GuestKind::Vm, 102, "pbs", 0).unwrap(),
            None
        );
    }

    #[test]
    fn a_backup_server_is_listed_again_only_once_the_guest_may_have_a_new_backup() {
        let tree = Tree::from_text("/etc/pve/storage.cfg = pbs: pbs\n");
        let runner = Pve9Fake::default().prints("date", "2026-01-16T03:00:00Z\n");
        let system = System::new(tree.root(), &runner);
        let listings_after = |seconds_owed: u64| {
            let mut search = BackupSearch::new(&system).unwrap();
            let due = search.now - seconds_owed;
            search
                .newest_backup(GuestKind::Vm, 101, "pbs", due)
                .unwrap();
            runner
                .lines()
                .iter()
                .filter(|it| *it == "pvesm list pbs")
                .count()
        };

        assert_eq!([9999, 9999, 0].map(listings_after), [1, 1, 2]);
        cache::server_backups(&system, "pbs", IDLE_MAX_AGE).unwrap();
        assert_eq!(listings_after(9999), 2, "the page shares the listing");

        let log = tree.root().path("/var/log/vzdump/qemu-101.log");
        put(&log, "Finished Backup of VM 101");
        assert_eq!(listings_after(9999), 3);
    }

    #[test]
    fn a_backup_on_one_storage_does_not_settle_another_also_in_a_record_of_0_3_0() {
        let tree = Tree::from_text(
            "/etc/pve/storage.cfg = dir: near\\n\tpath /near\\n\tcontent-dirs backup=own\\n\\ndir: far\\n\tpath /far\n\
             /var/log/vzdump/qemu-101.log = creating archive '/near/own/x.vma'\\nFinished Backup of VM 101\n",
        );
        let runner = Fake::default().prints("date", "2026-01-16T04:00:00Z\n");
        let system = System::new(tree.root(), &runner);
        let [near, far] = [("near", "03:00"), ("far", "02:00")].map(|(storage, schedule)| {
            JobOptions::from([
                ("storage".into(), storage.into()),
                ("schedule".into(), schedule.into()),
            ])
        });
        let mut record =
            r#"{"101":{"schedules":["02:00","03:00"],"since":1768478400,"owed":null}}"#.to_owned();

        for _ in 0..2 {
            let mut accounts: Accounts = serde_json::from_str(&record).unwrap();
            let account = accounts.get_mut(&101).unwrap();
            let mut search = BackupSearch::new(&system).unwrap();
            let problems = search
                .check_guest(GuestKind::Vm, 101, &[&near, &far], account)
                .unwrap();
            assert!(
                problems.iter().map(|it| &it.id).eq(["backup:101:far"]),
                "{problems:?}"
            );
            record = serde_json::to_string(&accounts).unwrap();
        }

        let as_0_3_0: BTreeMap<u32, StorageAccount> = serde_json::from_str(&record).unwrap();
        assert_eq!(as_0_3_0[&101].owed, Some(1_768_528_800));
    }

    #[test]
    fn the_guests_that_were_skipped_for_lack_of_space_are_one_finding() {
        let skipped = json!({
            "101": "vzdump-qemu-101-2026_01_16-02_00_01.vma.dat",
            "102": "vzdump-lxc-102-2026_01_16-02_03_00.tar.dat",
            "103": "vzdump-qemu-103-2026_01_09-02_00_01.vma.dat",
        });
        let tree = Tree::from_text(&format!(
            "/etc/pve/storage.cfg = dir: cias-backup\\n\tpath /b\n{} = {skipped}\n",
            skipped::SKIPPED_BACKUPS_FILE
        ));
        let runner = Fake::default().prints("date", "2026-01-16T04:00:00Z\n");
        let system = System::new(tree.root(), &runner);
        let job = json!({"storage": "cias-backup", "schedule": "02:00"});
        let job = serde_json::from_value(job).unwrap();

        let mut search = BackupSearch::new(&system).unwrap();
        let mut problems = Vec::new();
        for id in [101, 102, 103] {
            let account = json!({"schedules": ["02:00"], "since": 1_768_478_400});
            let mut account = serde_json::from_value(account).unwrap();
            let found = search.check_guest(GuestKind::Vm, id, &[&job], &mut account);
            problems.extend(found.unwrap());
        }
        problems.extend(search.lack_of_space());

        let ids: Vec<&str> = problems.iter().map(|it| it.id.as_str()).collect();
        assert_eq!(ids, ["backup:103", "backup:space"]);
        assert!(
            problems[1]
                .message
                .contains("35 % of the system disk free (101, 102)")
        );
    }

    #[test]
    fn a_backup_on_a_system_disk_is_published_for_the_status_page() {
        let tree = Tree::from_text(&format!(
            "/etc/pve/storage.cfg = dir: cias-backup\\n\tpath /b\n{OWED_BACKUPS_DIR}/\n"
        ));
        let root = tree.root();
        let runner = Fake::default()
            .prints("date", "2026-01-16T04:00:00Z\n")
            .prints("ls", "vzdump-qemu-101-2026_01_16-02_00_00.vma.zst\n");
        let system = System::new(tree.root(), &runner);
        let job = json!({"storage": "cias-backup", "schedule": "02:00"});
        let job = serde_json::from_value(job).unwrap();
        let account = json!({"schedules": ["02:00"], "since": 1_768_478_400});
        let mut accounts: Accounts =
            serde_json::from_value(json!({"101": account, "102": account})).unwrap();

        let mut search = BackupSearch::new(&system).unwrap();
        for (id, account) in &mut accounts {
            let found = search.check_guest(GuestKind::Vm, *id, &[&job], account);
            found.unwrap();
        }
        let record = serde_json::to_vec(&accounts).unwrap();
        std::fs::write(root.path(accounts_file("a").path()), record).unwrap();

        let two_hours_ago = search.utc_now - 2 * 3600;
        assert_eq!(local_backups(&root).unwrap(), [(101, two_hours_ago)]);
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
            ("01-17T10:02", "10:00", "01_17-10_00_00.vma", false),
            // The clock is ahead for a moment.
            ("06-01T12:00", "10:00", "", true),
            ("01-17T10:03", "10:00", "", false),
            ("01-18T10:01", "10:00", "06_01-12_00_00.vma", true),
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
                problem.first().map(|it| it.state),
                is_missed.then_some(PromiseState::Warning),
                "{now}"
            );
        }
    }
}
