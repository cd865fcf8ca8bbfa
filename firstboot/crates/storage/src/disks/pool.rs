//! The data disks of a site with `disks.zfs_pool`. A node makes its pool once, or takes back the one
//! that it had before a reinstallation. From then on the pool is the administrator's.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_machine::data_disks::pool::{find_label, members};
use cias_machine::data_disks::site_uuid::{self, POOL_COMMENT_PREFIX};
use cias_machine::data_disks::{DiskVerdict, PlannedDisk};
use cias_machine::facts::Hardware;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::zfs::ZfsLabel;
use cias_machine::install::preinstall::clear::{self, WipeOrder};
use cias_platform::zfs;
use cias_site::is_placeholder;
use cias_site::zfs_pool::ZFS_POOL;
use cias_state::step::StepFinding;

use super::record::DiskRecord;
use super::{DataDisks, read_unfinished_formats, write_unfinished_formats};

/// All boards whose maker has not changed AMI's firmware have one UUID. Before SMBIOS 2.6, its bytes
/// have another order.
const DEFAULT_UUIDS: [&str; 2] = [
    "03000200-0400-0500-0006-000700080009",
    "00020003-0004-0005-0006-000700080009",
];

enum PoolTask<'a> {
    Create(Vec<&'a PlannedDisk>),
    /// The GUID of this server's own pool.
    Import(String),
    /// The pool is imported, because the administrator or an interrupted run has made it.
    Keep,
}

impl PoolTask<'_> {
    fn describe(&self) -> String {
        match self {
            Self::Create(members) => {
                let disks: Vec<String> = members.iter().map(|it| it.disk.describe()).collect();
                format!("make the ZFS pool {ZFS_POOL} of {}", disks.join(" and "))
            }
            Self::Import(_) => format!("import the ZFS pool {ZFS_POOL}, which is this server's"),
            Self::Keep => format!("record that this server has the ZFS pool {ZFS_POOL}"),
        }
    }
}

/// Whether the pool of this node is in use.
pub(crate) fn is_imported(root: &Sysroot) -> Result<bool> {
    Ok(zfs::pools(root)?.iter().any(|name| name == ZFS_POOL))
}

/// Whether `disk` belongs to the pool that is in use, and not only to one of the same name.
pub(super) fn is_member(root: &Sysroot, disk: &Disk) -> bool {
    let guid = zfs::pool_guid(root, ZFS_POOL);
    guid.is_some() && find_label(disk).is_some_and(|(_, label)| label.uuid == guid)
}

/// The pool's comment, as each of its disks has it.
fn read_comments(root: &Sysroot, disks: &[&Disk]) -> Result<Vec<String>> {
    let mut comments = Vec::new();
    for (path, found) in disks.iter().copied().filter_map(find_label) {
        let label = File::open(root.path(&path.to_string_lossy()))
            .and_then(|mut device| ZfsLabel::read(&mut device, found))
            .with_context(|| format!("reading the ZFS label of {}", path.display()))?;
        comments.extend(label.comment());
    }
    Ok(comments)
}

impl DataDisks {
    /// Refuses `cias disk add` and `cias disk remove`, if the site has ZFS pools.
    pub(super) fn ensure_no_pool(&self) -> Result<()> {
        if self.site.disks.zfs_pool.is_none() {
            return Ok(());
        }
        Err(ErrorClass::Refused.error(format!(
            "refused: this site keeps its guests in ZFS pools: change a pool with `zpool`, or make \
             one named {ZFS_POOL} under Disks > ZFS in Proxmox VE's web interface, without \"Add Storage\""
        )))
    }

    /// `None` if the firmware does not tell this server from others.
    fn own_comment(&self, root: &Sysroot) -> Result<Option<String>> {
        let uuid = root
            .read_trimmed("/sys/class/dmi/id/product_uuid")
            .filter(|it| !is_placeholder(it) && !DEFAULT_UUIDS.contains(&it.as_str()));
        let key = self.site.secrets.data_disk_key();
        let server = Hardware::read(root).serial.or(uuid);
        server
            .map(|id| site_uuid::pool_comment(key, &id))
            .transpose()
    }

    /// The error says why this node gets no pool.
    fn choose_pool_task<'a>(
        &self,
        system: &System,
        plan: &'a [PlannedDisk],
    ) -> Result<PoolTask<'a>> {
        let root = &system.root;
        if is_imported(root)? {
            return Ok(PoolTask::Keep);
        }

        let mut disks = Vec::new();
        let mut guids = BTreeSet::new();
        for planned in plan {
            if let Some((_, label)) = find_label(&planned.disk) {
                disks.push(&planned.disk);
                guids.insert(label.uuid.as_ref());
            }
        }
        if guids.is_empty() {
            let members = members(plan);
            ensure!(
                !members.is_empty(),
                "no disks are fit for it: make it under Disks > ZFS in Proxmox VE's web interface, \
                 without \"Add Storage\""
            );
            return Ok(PoolTask::Create(members));
        }

        let comments = read_comments(root, &disks)?;
        let is_own = if comments.is_empty() {
            // A power cut may have come between the pool and its comment.
            let begun = read_unfinished_formats(system)?;
            let was_begun = |disk: &&Disk| begun.iter().any(|record| record.matches(disk));
            disks.iter().all(was_begun)
        } else {
            self.own_comment(root)?
                .is_some_and(|own| comments.contains(&own))
        };
        // A forced import destroys a pool that another server is using.
        let may_be_shared = disks.iter().any(|disk| disk.networked);
        match guids.first() {
            Some(Some(guid)) if is_own && guids.len() == 1 && !may_be_shared => {
                Ok(PoolTask::Import((*guid).clone()))
            }
            _ => bail!(
                "its disks have a pool of that name which may be another server's or another \
                 site's: `zpool import` shows it; import it with -f if no other server uses it, \
                 or wipe its disks"
            ),
        }
    }

    pub(super) fn check_pool(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let mut finding = StepFinding::done();
        if self.must_record_first_setup(root)? {
            let todo = "record that the first setup has chosen its disks";
            finding.todo.push(todo.to_owned());
        }

        let plan = self.inspect(system, &Self::lock_disks(system)?)?;
        if zfs::pool_guid(root, ZFS_POOL).is_some() {
            let is_stray = |disk: &Disk| find_label(disk).is_some() && !is_member(root, disk);
            for planned in plan.iter().filter(|planned| is_stray(&planned.disk)) {
                finding.warnings.push(format!(
                    "{} has another ZFS pool named {ZFS_POOL} than the one in use, and may hold \
                     guests' disks: `zpool import` shows it",
                    planned.disk.describe()
                ));
            }
        }
        if DiskRecord::read(root)?.has_had_pool {
            return Ok(finding);
        }

        let task = match self.failures().values().next() {
            Some(failure) => Err(anyhow::anyhow!("{failure}")),
            None => self.choose_pool_task(system, &plan),
        };
        match task {
            Ok(task) => finding.todo.push(task.describe()),
            Err(why) => {
                let warning = format!("this node has no ZFS pool {ZFS_POOL}: {why:#}");
                finding.warnings.push(warning);
            }
        }
        for planned in plan
            .iter()
            .filter(|it| it.is_for_pool && find_label(&it.disk).is_none())
        {
            if let DiskVerdict::Refuse(reason) = &planned.verdict {
                let warning = format!("{} is not used: {reason}", planned.disk.describe());
                finding.warnings.push(warning);
            }
        }
        Ok(finding)
    }

    /// A failure is only a warning of the check that follows, and the next run tries again.
    pub(super) fn bring_up_pool(&self, system: &System) -> Result<()> {
        let root = &system.root;
        if !DiskRecord::read(root)?.has_had_pool {
            let lock = Self::lock_disks(system)?;
            let plan = self.inspect(system, &lock)?;
            let task = self.choose_pool_task(system, &plan);
            match task.and_then(|task| self.run_pool_task(system, &task, &plan)) {
                Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => {
                    return Err(error);
                }
                Err(error) => {
                    let failure = format!("{error:#}");
                    self.failures().insert(PathBuf::from(ZFS_POOL), failure);
                }
                Ok(()) => {}
            }
        }
        Ok(())
    }

    fn run_pool_task(&self, system: &System, task: &PoolTask, plan: &[PlannedDisk]) -> Result<()> {
        let root = &system.root;
        let mut output = String::new();
        match task {
            PoolTask::Create(members) => {
                let disks: Vec<Disk> = members.iter().map(|it| it.disk.clone()).collect();
                let begun_earlier = read_unfinished_formats(system)?;
                write_unfinished_formats(system, members, &[])?;
                if let Err(error) = clear::clear_disks(system, &disks, WipeOrder::PartitionsFirst) {
                    if ErrorClass::of(&error) == ErrorClass::Refused {
                        write_unfinished_formats(system, &[], &begun_earlier)?;
                    }
                    return Err(error);
                }
                // Proxmox opens the disks by their names, which may refer to others by now.
                for planned in members {
                    clear::ensure_cleared(system, &planned.disk)?;
                }
                let paths: Vec<_> = members.iter().map(|it| it.disk.path.as_path()).collect();
                let answer = system.runner.run(&zfs::create_pool(ZFS_POOL, &paths))?;
                output = answer.stdout + &answer.stderr;
            }
            PoolTask::Import(guid) => drop(system.runner.run(&zfs::force_import(guid))?),
            PoolTask::Keep => {}
        }
        // The exit code of pvesh does not say whether its task has succeeded.
        ensure!(is_imported(root)?, "it has not appeared: {}", output.trim());

        // A comment that the administrator has written stays, and so does one that cannot be read.
        let mut disks: Vec<&Disk> = plan.iter().map(|planned| &planned.disk).collect();
        disks.retain(|disk| is_member(root, disk));
        let comments = read_comments(root, &disks)?;
        let is_comment_known = !disks.is_empty() || matches!(task, PoolTask::Create(_));
        if is_comment_known
            && let Some(comment) = self.own_comment(root)?
            && comments
                .iter()
                .all(|it| it.starts_with(POOL_COMMENT_PREFIX) && *it != comment)
        {
            system.runner.run(&zfs::set_comment(ZFS_POOL, &comment))?;
        }
        write_unfinished_formats(system, &[], &[])?;
        DiskRecord::update(root, |record| record.has_had_pool = true)
    }
}
