//! `cias export-vms`: updates the management directories. Cron starts it on every node, and it acts
//! only on the Master.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::{nodes, peers};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::outcome::{self, ErrorClass};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, logging, parallel};
use cias_platform::{command, pmxcfs};
use cias_site::{Site, installed};
use cias_state::{jobs, journal};
use cias_storage::definitions::step::sync_gateway_backup_job;
use cias_storage::moosefs::diskless::is_diskless;
use cias_storage::moosefs::file_health;
use cias_storage::moosefs::full::may_writes_wait;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;

use super::copy::{self, CopyDirection};
use super::guests::{self, GUEST_LIST_NAME};
use super::network::{self, NETWORK_CONF_NAME};
use super::{INVENTORY_FILES, LOCAL_INVENTORY_DIR, SHARED_INVENTORY_DIR, aliases};

/// Keeps two runs from copying the same files.
const LOCK_FILE: &str = "/run/cias/export-vms.lock";

/// Shorter than cron's interval, so that waiting runs do not pile up.
const LOCK_TIMEOUT: Duration = Duration::from_mins(1);

/// How many nodes are copied to at once. A thousand nodes fit into cron's five minutes, and an
/// unreachable node delays few others.
const MAX_PARALLEL_COPIES: usize = 16;

/// How long the metadata server may take to say whether the shared files have their chunks.
const CHUNK_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks that this node is the Master. An error of [`ErrorClass::TryLater`] says why it is not.
pub(crate) type MasterCheck = fn(&System, &Site) -> Result<()>;

/// Runs the command and returns its message.
pub fn run(root: &Sysroot, is_master: MasterCheck) -> Result<String> {
    command::logged(root, "cias export-vms", logging::FIRSTBOOT_LOG, |_| {
        let site = installed::load(root)?;
        // Commands are not logged: they run every few minutes, and mostly find nothing to do.
        let host = cias_platform::programs::quiet_runner();
        let system = System::new(root.clone(), &host);
        jobs::record(root, "export-vms", export(&system, &site, is_master))
    })
}

/// The command's message on a node that is not the Master.
fn reason_to_skip(system: &System, site: &Site, is_master: MasterCheck) -> Result<Option<String>> {
    match is_master(system, site) {
        Ok(()) => Ok(None),
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(Some(format!(
            "this node is not the Master, so there is nothing to do: {error:#}"
        ))),
        Err(error) => Err(error),
    }
}

pub(super) fn export(system: &System, site: &Site, is_master: MasterCheck) -> Result<String> {
    if let Some(reason) = reason_to_skip(system, site, is_master)? {
        return Ok(reason);
    }
    let _lock = Wait::new(system.runner, LOCK_TIMEOUT).for_lock(
        &system.root.path(LOCK_FILE),
        "another `cias export-vms` is at work on this node",
    )?;
    // The Master may have changed during the wait.
    if let Some(reason) = reason_to_skip(system, site, is_master)? {
        return Ok(reason);
    }

    let wanted = InventoryFiles::of(system, site)?;
    // This must precede writing the guest list, so that the next run repeats it after a power cut.
    if wanted.is_gateway_new_or_gone(&system.root) {
        let has_changed = sync_gateway_backup_job(system, site)?;
        if has_changed {
            log::debug!("export-vms: the gateway came or went, and its backup schedule with it");
        }
    }

    for todo in wanted.todo(&system.root) {
        log::debug!("export-vms: {todo}");
    }
    wanted.write(&system.root)?;
    wanted.replace_damaged(&system.root)?;

    let count = copy_to_other_nodes(system)?;
    if is_diskless(&system.root) {
        return Ok(format!(
            "{} are up to date in {LOCAL_INVENTORY_DIR} and on {count} other nodes",
            INVENTORY_FILES.join(" and ")
        ));
    }
    if !wanted.has_shared_dir && is_moosefs_mounted(&system.root) {
        return Err(ErrorClass::TryLater.error(format!(
            "{SHARED_INVENTORY_DIR} is not updated while a data disk is full, /etc/pve is down or \
             MooseFS does not answer: `cias doctor` shows which"
        )));
    }
    if !wanted.has_shared_dir {
        return Err(ErrorClass::TryLater.error(format!(
            "{SHARED_INVENTORY_DIR} was not updated, because MooseFS is not mounted: \
             `cias status` shows why; {LOCAL_INVENTORY_DIR} is up to date on {count} other nodes"
        )));
    }
    Ok(format!(
        "{} are up to date in {LOCAL_INVENTORY_DIR}, {SHARED_INVENTORY_DIR} and on {count} other \
         nodes",
        INVENTORY_FILES.join(" and ")
    ))
}

/// Copies the files to every other online node, and returns the number of those nodes. A failure on
/// one node does not stop the others, and the error names all that failed. A node in maintenance may
/// reboot at any moment, so its failure does not count.
fn copy_to_other_nodes(system: &System) -> Result<usize> {
    let own_address = journal::read(&system.root)?
        .and_then(|state| state.identity)
        .map(|identity| identity.address);
    let nodes = nodes::read(&system.root)?;
    let others: Vec<_> = nodes
        .iter()
        .filter(|node| node.online && Some(node.address) != own_address)
        .collect();
    let results = parallel::parallel_map(&others, MAX_PARALLEL_COPIES, |node| {
        copy::copy_files(system, CopyDirection::To(node.address))
    });

    let mut count = others.len();
    let mut failures = Vec::new();
    for (node, result) in others.iter().zip(results) {
        match result {
            Ok(names) if names.is_empty() => {}
            Ok(names) => log::debug!("export-vms: copied {} to {}", names.join(", "), node.name),
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) if system.root.exists(&peers::maintenance_marker(&node.name)) => {
                log::debug!("export-vms: {} is in maintenance: {error:#}", node.name);
                count -= 1;
            }
            Err(error) => {
                let error = error.context(node.name.clone());
                // Only for the log file: the caller shows all failures at the end.
                cias_host::logging::record_warning(&format!("export-vms: {error:#}"));
                failures.push(Err(error));
            }
        }
    }
    outcome::join_errors(failures)?;
    Ok(count)
}

/// The shared files that have no valid copy, as after the loss of two nodes. `None` if the check
/// times out: then none may be read, because reading a damaged one waits until a copy returns.
fn find_damaged_files(system: &System) -> Result<Option<Vec<String>>> {
    let paths: Vec<String> = INVENTORY_FILES
        .iter()
        .map(|name| format!("{SHARED_INVENTORY_DIR}/{name}"))
        .filter(|path| system.root.exists(path))
        .collect();
    if paths.is_empty() {
        return Ok(Some(Vec::new()));
    }

    let began = system.runner.now();
    match file_health::count_missing(system, &paths, CHUNK_CHECK_TIMEOUT) {
        Ok(counts) => Ok(Some(counts.into_iter().map(|(path, _)| path).collect())),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) if system.runner.now() >= began + CHUNK_CHECK_TIMEOUT => {
            log::debug!("{SHARED_INVENTORY_DIR} is skipped: {error:#}");
            Ok(None)
        }
        // A site's own packages of MooseFS may lack the tool.
        Err(error) => {
            log::debug!("{SHARED_INVENTORY_DIR} is read without a check of its chunks: {error:#}");
            Ok(Some(Vec::new()))
        }
    }
}

/// What the Master's management directories should contain.
pub(crate) struct InventoryFiles {
    /// The text of [`NETWORK_CONF_NAME`], as [`files::decode_lossless`] returns it.
    network_conf: String,
    /// The text of [`GUEST_LIST_NAME`].
    guest_list: String,
    /// Whether `MooseFS` is mounted, with a disk and free space, so that the shared directory takes files.
    pub(crate) has_shared_dir: bool,
    /// Closed storage has no links, because root must not run what a writer could replace.
    wants_shared_links: bool,
    /// The paths that must not be read, because that would wait until a lost copy returns.
    damaged: Vec<String>,
}

impl InventoryFiles {
    /// Derives the contents from `/etc/pve` and the site file. Without a cluster there are no
    /// guests.
    pub(crate) fn of(system: &System, site: &Site) -> Result<Self> {
        let root = &system.root;
        let path = format!("{LOCAL_INVENTORY_DIR}/{NETWORK_CONF_NAME}");
        let existing = files::read_editable(&root.path(&path))?;
        let site = super::wan::with_current_gateway(root, site);
        let network_conf = network::corrected(root, existing.as_deref(), &site)
            .or(existing)
            .unwrap_or_default();
        let guest_list = if pmxcfs::is_mounted(root) {
            guests::render(root)?
        } else {
            guests::GUEST_LIST_HEADER.to_owned()
        };
        let takes_files = is_moosefs_mounted(root)
            && pmxcfs::is_mounted(root)
            && !is_diskless(root)
            && !may_writes_wait(root, &site);
        let damaged = if takes_files {
            find_damaged_files(system)?
        } else {
            None
        };
        Ok(Self {
            network_conf,
            guest_list,
            has_shared_dir: damaged.is_some(),
            wants_shared_links: !site.moosefs.is_closed(),
            damaged: damaged.unwrap_or_default(),
        })
    }

    /// Whether the gateway VM has appeared or disappeared since the guest list was last written.
    fn is_gateway_new_or_gone(&self, root: &Sysroot) -> bool {
        let path = format!("{LOCAL_INVENTORY_DIR}/{GUEST_LIST_NAME}");
        let previous = root.read_text(&path).unwrap_or_default();
        guests::lists_guest(&self.guest_list, GATEWAY_VM_ID)
            != guests::lists_guest(&previous, GATEWAY_VM_ID)
    }

    /// The path and text of each file in the directories that are available.
    fn files(&self) -> Vec<(String, &str)> {
        let directories: &[&str] = if self.has_shared_dir {
            &[LOCAL_INVENTORY_DIR, SHARED_INVENTORY_DIR]
        } else {
            &[LOCAL_INVENTORY_DIR]
        };
        let mut files = Vec::new();
        for directory in directories {
            files.push((
                format!("{directory}/{NETWORK_CONF_NAME}"),
                self.network_conf.as_str(),
            ));
            files.push((
                format!("{directory}/{GUEST_LIST_NAME}"),
                self.guest_list.as_str(),
            ));
        }
        files
    }

    fn readable_files(&self) -> Vec<(String, &str)> {
        let mut files = self.files();
        files.retain(|(path, _)| !self.damaged.contains(path));
        files
    }

    /// Writes the damaged files anew. A boot leaves this to cron, because copies are also missing
    /// while the other chunkservers start.
    fn replace_damaged(&self, root: &Sysroot) -> Result<()> {
        for (path, text) in self.files() {
            if self.damaged.contains(&path) {
                log::info!("{path} has no valid copy, and is written again");
                files::write(&root.path(&path), files::encode_lossless(text), 0o644)?;
            }
        }
        Ok(())
    }

    /// Describes what [`Self::write`] would change.
    pub(crate) fn todo(&self, root: &Sysroot) -> Vec<String> {
        let mut todo = Vec::new();
        for (path, text) in self.readable_files() {
            if !files::has_content(&root.path(&path), files::encode_lossless(text), 0o644) {
                todo.push(format!("write {path}"));
            }
        }
        if self.has_shared_dir && self.wants_shared_links {
            for (path, target) in aliases::missing_links(root, SHARED_INVENTORY_DIR) {
                todo.push(format!("link {path} to {target}"));
            }
        } else if self.has_shared_dir {
            for path in aliases::existing_links(root, SHARED_INVENTORY_DIR) {
                todo.push(format!("remove the link {path}"));
            }
        }
        todo
    }

    /// Writes the files and links.
    pub(crate) fn write(&self, root: &Sysroot) -> Result<()> {
        files::create_dir(&root.path(LOCAL_INVENTORY_DIR), 0o755)?;
        if self.has_shared_dir {
            files::create_dir(&root.path(SHARED_INVENTORY_DIR), 0o755)?;
            if self.wants_shared_links {
                aliases::create_links(root, SHARED_INVENTORY_DIR)?;
            } else {
                for path in aliases::existing_links(root, SHARED_INVENTORY_DIR) {
                    files::remove(&root.path(&path))?;
                }
            }
        }
        for (path, text) in self.readable_files() {
            files::write_if_changed(&root.path(&path), files::encode_lossless(text), 0o644)?;
        }
        Ok(())
    }
}
