//! `/etc/pve`, the file system that pmxcfs replicates to all nodes: every path on it, whether it is
//! mounted, and how it is changed (docs/dev/facts.md 15).
#![expect(
    clippy::disallowed_methods,
    reason = "the one place that writes to pmxcfs"
)]

mod probe;
pub mod synthetic;

use std::fs::{File, FileTimes};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cias_host::failpoint;
pub(crate) use cias_host::files::NO_QUORUM_MESSAGE;
use cias_host::files::{classify_write_error, encode_lossless};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;

pub use self::probe::is_responsive;

pub const MOUNT_POINT: &str = "/etc/pve";

/// A link to this node's own directory. It exists only while pmxcfs is mounted.
pub const LOCAL_NODE_LINK: &str = "/etc/pve/local";

/// Holds one directory for each node.
pub(crate) const NODES_DIR: &str = "/etc/pve/nodes";

/// pmxcfs's report of who is online, and of the quorum. Only [`synthetic::read`] may touch it.
pub const MEMBERS_FILE: &str = "/etc/pve/.members";

/// pmxcfs's report of which node owns which guest. Only [`synthetic::read`] may touch it.
pub const GUEST_LIST_FILE: &str = "/etc/pve/.vmlist";

/// Holds one directory for each cluster-wide lock that is taken.
const LOCKS_DIR: &str = "/etc/pve/priv/lock";

/// How long a renewal proves that a lock is this node's. The lock expires after two minutes.
const RENEWAL_VALIDITY: Duration = Duration::from_secs(30);

pub const STORAGE_CFG: &str = "/etc/pve/storage.cfg";

/// The crontab of all backup jobs.
pub const BACKUP_SCHEDULE: &str = "/etc/pve/vzdump.cron";

/// The link through which each node's cron finds [`BACKUP_SCHEDULE`].
pub const BACKUP_SCHEDULE_LINK: &str = "/etc/cron.d/vzdump";

/// The ssh keys that may log in as root on every node.
pub const AUTHORIZED_KEYS: &str = "/etc/pve/priv/authorized_keys";

pub const KNOWN_HOSTS: &str = "/etc/pve/priv/known_hosts";

pub const ROOT_CA_CERTIFICATE: &str = "/etc/pve/pve-root-ca.pem";
pub const ROOT_CA_KEY: &str = "/etc/pve/priv/pve-root-ca.key";

/// Signs the login tickets of the web interface.
pub const TICKET_KEY: &str = "/etc/pve/priv/authkey.key";
pub const TICKET_PUBLIC_KEY: &str = "/etc/pve/authkey.pub";

/// Proxmox VE 9 changes the ticket key daily, and still accepts tickets of this previous one.
pub const PREVIOUS_TICKET_PUBLIC_KEY: &str = "/etc/pve/authkey.pub.old";

/// Signs the web interface's tokens against cross-site requests.
pub const CSRF_KEY: &str = "/etc/pve/pve-www.key";

/// The key of this node's TLS certificate.
pub const LOCAL_TLS_KEY: &str = "/etc/pve/local/pve-ssl.key";

/// What CIAS keeps on pmxcfs. Only root may read below `priv`.
pub mod cias {
    pub const LEDGER_DIR: &str = "/etc/pve/priv/cias/ledger";
    /// Until when the enrolment window is open.
    pub const ENROL_WINDOW: &str = "/etc/pve/priv/cias/enrol/window";
    /// The applications of servers, and the administrator's decisions about them.
    pub const ENROL_SERVERS_DIR: &str = "/etc/pve/priv/cias/enrol/machines";
    /// The key with which each server was admitted.
    pub const ENROL_KEYS_DIR: &str = "/etc/pve/priv/cias/enrol/keys";
    /// The keys of removed nodes that may join again.
    pub const RETURNING_DIR: &str = "/etc/pve/priv/cias/returning";
    /// One marker for each node that is in maintenance.
    pub const MAINTENANCE_DIR: &str = "/etc/pve/priv/cias/maintenance";
    /// For each node, the OSDs on which CIAS has set `noout`.
    pub const CEPH_NOOUT_DIR: &str = "/etc/pve/priv/cias/ceph-noout";
    pub const PENDING_REMOVALS: &str = "/etc/pve/priv/cias/going";
    pub const REMOVED_NODES_DIR: &str = "/etc/pve/priv/cias/removed";
    pub(crate) const LIVENESS_PROBE: &str = "/etc/pve/priv/cias/liveness/probe";

    pub const MOVES_DIR: &str = "/etc/pve/priv/cias/moves";
    pub const TAKEN_DIR: &str = "/etc/pve/priv/cias/taken";
    pub const NO_TAKEOVER_DIR: &str = "/etc/pve/priv/cias/no-takeover";
    pub const HA_RESOURCES_DIR: &str = "/etc/pve/priv/cias/ha-resources";
    /// The guests that were nodes of the cluster when guests were first kept off the nodes' addresses.
    pub const NODE_GUESTS: &str = "/etc/pve/priv/cias/node-guests.json";
    pub const SET_ASIDE_DIR: &str = "/etc/pve/priv/cias/set-aside";

    pub const GATEWAY_VERSIONS_DIR: &str = "/etc/pve/priv/cias/gateway";
    pub const GATEWAY_VM_DIR: &str = "/etc/pve/priv/cias/gateway-machine";
    pub const GATEWAY_VM_RECORD: &str = "/etc/pve/priv/cias/gateway-machine/record.json";
    /// The rules that CIAS has given to Proxmox's firewall, one on each line.
    pub const FIREWALL_RULES: &str = "/etc/pve/priv/cias/firewall-rules";
    /// The migration network that CIAS has last given to Proxmox VE.
    pub const MIGRATION_NETWORK: &str = "/etc/pve/priv/cias/migration-network";
    /// The HTTP proxy that CIAS has last given to Proxmox VE.
    pub const HTTP_PROXY: &str = "/etc/pve/priv/cias/http-proxy";
    /// Exists in a cluster whose certificates have named the VIP from its start.
    pub const VIP_CERTIFICATE_DEFAULT: &str = "/etc/pve/priv/cias/vip-certificate";
    pub const MAILED_EXPIRIES: &str = "/etc/pve/priv/cias/mailed-expiries";
    pub const MAILED_SITE_PROBLEMS: &str = "/etc/pve/priv/cias/health/mailed.json";
    pub const MORE_SITE_PROBLEMS: &str = "/etc/pve/priv/cias/health/mailed-more.json";
    pub const ACKNOWLEDGED_WARNINGS: &str = "/etc/pve/priv/cias/health/acknowledged";
    pub const OWED_BACKUPS_DIR: &str = "/etc/pve/priv/cias/health/backups";
    pub const CHUNKSERVER_AUTH: &str = "/etc/pve/priv/cias/chunkserver-auth";
    pub const OPEN_MOUNTS_DIR: &str = "/etc/pve/priv/cias/open-mounts";
    pub const MOOSEFS_CREATED: &str = "/etc/pve/priv/cias/moosefs-founded";
    /// The storage key that the nodes are to have. Without this file, they make a new one.
    pub const NEWEST_STORAGE_KEY: &str = "/etc/pve/priv/cias/storage-key/newest";
    /// Which storage keys the nodes send and accept now.
    pub const STORAGE_KEY_ROUND: &str = "/etc/pve/priv/cias/storage-key/round";

    pub const FORMER_KEYS: &str = "/etc/pve/priv/cias/former-keys";
    pub const UNFINISHED_UPDATE: &str = "/etc/pve/priv/cias/update.json";

    /// The guests that would once have survived the loss of their node.
    pub const PROTECTED_GUESTS: &str = "/etc/pve/priv/cias/health/protected.json";

    /// When the last power cut of the site was reported.
    pub const REPORTED_POWER_CUT: &str = "/etc/pve/priv/cias/health/power-cut";
    pub const UNFINISHED_COMMANDS_DIR: &str = "/etc/pve/priv/cias/unfinished";
    pub const LAST_UPGRADE: &str = "/etc/pve/priv/cias/upgrade";

    /// The storages as CIAS has last defined them.
    pub const APPLIED_STORAGES: &str = "/etc/pve/priv/cias/storages.json";

    /// What was last applied of the site's `[[storage]]` entries.
    pub const DECLARED_STORAGES: &str = "/etc/pve/priv/cias/declared-storages.json";

    /// The same for its `[[api_user]]` entries.
    pub const DECLARED_API_USERS: &str = "/etc/pve/priv/cias/api-users.json";

    /// Which `[[template]]` entries have been made.
    pub const TEMPLATES: &str = "/etc/pve/priv/cias/templates.json";

    /// Exists while `node` lacks the file of the last `cias site apply`.
    pub fn missed_site_file(node: &str) -> String {
        super::node_file(node, "cias-missed-site-file")
    }

    /// The keys of the site file that `node` follows only after its next boot.
    pub fn pending_network(node: &str) -> String {
        super::node_file(node, "cias-pending-network")
    }

    /// The host on which CIAS has set up a QDevice.
    pub const QDEVICE_RECORD: &str = "/etc/pve/priv/cias/qdevice";

    /// The runs of the hooks that run once per cluster.
    pub const CLUSTER_HOOKS: &str = "/etc/pve/priv/cias/hooks.json";

    /// The runs on `node` of the hooks that run once per node.
    pub fn node_hooks(node: &str) -> String {
        super::node_file(node, "cias-hooks.json")
    }

    /// How far CIAS has set Ceph up.
    pub const CEPH_SETUP: &str = "/etc/pve/priv/cias/ceph.json";

    /// The part of `node` in that setup.
    pub fn node_ceph(node: &str) -> String {
        super::node_file(node, "cias-ceph.json")
    }

    /// The status that `node` publishes.
    pub fn node_status(node: &str) -> String {
        super::node_file(node, "cias.json")
    }

    /// The public keys that `node` publishes.
    pub fn node_keys(node: &str) -> String {
        super::node_file(node, "cias-keys.json")
    }

    /// How far `node` has come with the storage key.
    pub fn node_key_report(node: &str) -> String {
        super::node_file(node, "cias-storage-key.json")
    }

    /// The names of the bridges that `node` has.
    pub fn node_bridges(node: &str) -> String {
        super::node_file(node, "cias-bridges.json")
    }

    /// The volume ids of the snippets on the local storages of `node`.
    pub fn node_snippets(node: &str) -> String {
        super::node_file(node, "cias-snippets.json")
    }

    /// How the packages of `node` differ from the Master's.
    pub fn package_mismatch(node: &str) -> String {
        super::node_file(node, "cias-package-mismatch.json")
    }
}

/// The absolute form of a path that is relative to the mount point.
pub fn path(relative: &str) -> String {
    format!("{MOUNT_POINT}/{relative}")
}

pub fn node_dir(node: &str) -> String {
    format!("{NODES_DIR}/{node}")
}

pub(crate) fn node_file(node: &str, name: &str) -> String {
    format!("{NODES_DIR}/{node}/{name}")
}

pub fn node_tls_certificate(node: &str) -> String {
    node_file(node, "pve-ssl.pem")
}

/// The certificate that an administrator or ACME has given to the web interface of `node`.
pub fn node_custom_certificate(node: &str) -> String {
    node_file(node, "pveproxy-ssl.pem")
}

pub(crate) fn node_tls_key(node: &str) -> String {
    node_file(node, "pve-ssl.key")
}

/// The nodes that have a directory, sorted by name. A removed node may still have one.
pub fn node_names(root: &Sysroot) -> Vec<String> {
    root.list_dir(NODES_DIR)
}

/// Whether pmxcfs is mounted. If it is not, a write below `/etc/pve` would end up on the root file
/// system.
pub fn is_mounted(root: &Sysroot) -> bool {
    root.link_target_name(LOCAL_NODE_LINK).is_some()
}

/// Fails with [`ErrorClass::TryLater`] while pmxcfs is not mounted.
pub fn require_mounted(root: &Sysroot) -> Result<()> {
    if is_mounted(root) {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!(
        "/etc/pve is not mounted: {} shows why",
        status_advice(root)
    )))
}

/// For messages: the command that shows why pmxcfs does not run.
pub fn status_advice(root: &Sysroot) -> String {
    crate::init::command_advice(root, crate::cluster::stack::PMXCFS_SERVICE, "status")
}

/// Whether pmxcfs says that it takes writes, which it keeps saying after cman has ended. Every file
/// looks writable to root, so the mode of the link is what tells (docs/dev/facts.md 15).
pub fn claims_writable(root: &Sysroot) -> bool {
    const OWNER_MAY_WRITE: u32 = 0o200;

    let mode = std::fs::symlink_metadata(root.path(LOCAL_NODE_LINK)).map_or(0, |link| link.mode());
    is_mounted(root) && mode & OWNER_MAY_WRITE != 0
}

/// Replaces a file on pmxcfs, which has neither owners nor modes, by renaming a temporary file.
/// Missing directories are created.
///
/// When this returns, the cluster has the file. While pmxcfs has no quorum or no contact with the
/// cluster, the error is [`ErrorClass::TryLater`].
pub fn write_shared(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("write {shown} before"));

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // A process id would not be unique: threads share it, and so may nodes that have booted alike.
    let suffix = u32::from_ne_bytes(cias_host::random::bytes()?);
    let temporary = path.with_file_name(format!("{name}.tmp.{suffix}"));
    let directory_created = path.parent().map_or(Ok(()), create_while_mounted);
    let written = directory_created
        .and_then(|()| std::fs::write(&temporary, bytes))
        .and_then(|()| std::fs::rename(&temporary, path))
        .map_err(|error| classify_write_error(path, error));
    if written.is_err() {
        // The first error is the one to report; the leftover may not even exist.
        let _ = std::fs::remove_file(&temporary);
    }

    written.with_context(|| format!("writing {shown}"))?;
    failpoint::hit(&format!("write {shown} after"));
    Ok(())
}

/// Creates an empty file on pmxcfs. Returns false if it exists, or if it is a guest's configuration
/// and any node has a guest with that id.
pub fn create_new(path: &Path) -> Result<bool> {
    let shown = path.display();
    failpoint::hit(&format!("create {shown} before"));
    let directory_created = path.parent().map_or(Ok(()), create_while_mounted);
    match directory_created.and_then(|()| std::fs::File::create_new(path)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
        created => created
            .map_err(|error| classify_write_error(path, error))
            .with_context(|| format!("creating {shown}"))?,
    };
    failpoint::hit(&format!("create {shown} after"));
    Ok(true)
}

/// The text of a file that Proxmox VE treats as empty while it is missing. Without pmxcfs every file
/// is missing, so it must be mounted before and after.
pub fn read_or_empty(root: &Sysroot, file: &str) -> Result<String> {
    require_mounted(root)?;
    let text = root.try_read_text(file)?;
    require_mounted(root)?;
    Ok(text.unwrap_or_default())
}

/// Replaces a file with a `text` that came from [`read_or_empty`] or a like reader, and so may stand
/// for bytes that are not UTF-8.
pub fn write_text(root: &Sysroot, file: &str, text: &str) -> Result<()> {
    write_shared(&root.path(file), encode_lossless(text))
}

/// Runs `work` under the cluster-wide lock that Proxmox VE calls `name`. While somebody else holds
/// it, the error is [`ErrorClass::TryLater`].
pub fn with_lock(root: &Sysroot, name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let locks = root.path(LOCKS_DIR);
    let lock = locks.join(name);
    failpoint::hit(&format!("lock {name} before"));
    if let Err(error) = create_while_mounted(&locks).and_then(|()| std::fs::create_dir(&lock)) {
        // This time asks pmxcfs to drop a lock that is two minutes old. It refuses for a newer one.
        let _ = set_lock_time(&lock, UNIX_EPOCH);
        return Err(
            ErrorClass::TryLater.error(format!("taking the lock {}: {error}", lock.display()))
        );
    }

    let done = work();
    let released = std::fs::remove_dir(&lock);
    done?;
    released.with_context(|| format!("releasing the lock {}", lock.display()))?;
    failpoint::hit(&format!("lock {name} after"));
    Ok(())
}

/// Whether any node holds the lock `name`. Without quorum the answer may be old.
pub fn is_locked(root: &Sysroot, name: &str) -> bool {
    root.exists(&format!("{LOCKS_DIR}/{name}"))
}

/// Releases the lock `name` if this node has taken it, and returns whether it had.
///
/// pmxcfs lets any node remove a lock, but only its holder renew it (docs/dev/facts-pve-9.md 6.2).
pub fn release_own_lock(root: &Sysroot, name: &str) -> Result<bool> {
    let lock = root.path(LOCKS_DIR).join(name);
    let context = || format!("releasing the lock {}", lock.display());
    failpoint::hit(&format!("unlock {name} before"));

    let began = Instant::now();
    match renew_lock(&lock) {
        Err(error)
            if [ErrorKind::PermissionDenied, ErrorKind::NotFound].contains(&error.kind()) =>
        {
            return Ok(false);
        }
        renewed => renewed.with_context(context)?,
    }
    let is_still_ours = began.elapsed() < RENEWAL_VALIDITY;
    ensure!(is_still_ours, "{}: pmxcfs answers too slowly", context());

    std::fs::remove_dir(&lock).with_context(context)?;
    failpoint::hit(&format!("unlock {name} after"));
    Ok(true)
}

fn renew_lock(lock: &Path) -> io::Result<()> {
    // pmxcfs refuses an earlier time than the lock's, and a power cut may have set the clock back.
    let time = lock.metadata()?.modified()?.max(SystemTime::now());
    set_lock_time(lock, time)
}

/// Unless both times are given, libfuse reports success without asking pmxcfs.
fn set_lock_time(lock: &Path, time: SystemTime) -> io::Result<()> {
    File::open(lock)?.set_times(FileTimes::new().set_accessed(time).set_modified(time))
}

/// Sends a change through the cluster that changes nothing: the removal of `directory`, which is
/// not empty.
///
/// pmxcfs passes every change through corosync before it looks at it, so "not empty" is the
/// cluster's answer. A real write would cost a disk write on every node, and would raise the
/// version by which pmxcfs decides whose database survives when two sides meet.
pub(crate) fn probe_shared(directory: &Path) -> io::Result<()> {
    let answer = match std::fs::remove_dir(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        // The first probe in a cluster creates the directory, which is a write, too.
        _ => create_while_mounted(&directory.join("keep")),
    };

    match answer {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DirectoryNotEmpty | ErrorKind::StorageFull
            ) =>
        {
            Ok(())
        }
        other => other,
    }
}

/// Creates `directory` and its parents, but nothing on the bare mount point: pmxcfs may have been
/// stopped just now, and would not mount again over a directory that is not empty.
fn create_while_mounted(directory: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = directory
        .ancestors()
        .take_while(|ancestor| !ancestor.exists())
        .collect();
    for ancestor in missing.into_iter().rev() {
        let mount_point = ancestor
            .parent()
            .filter(|parent| parent.ends_with("etc/pve"));
        if mount_point.is_some_and(|mount_point| !mount_point.join("local").is_symlink()) {
            return Err(ErrorKind::NotConnected.into());
        }

        match std::fs::create_dir(ancestor) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_leaves_nothing_on_the_bare_mount_point() {
        let root = tempfile::tempdir().unwrap();
        let mount_point = root.path().join("etc/pve");
        std::fs::create_dir_all(&mount_point).unwrap();
        assert!(probe_shared(&mount_point.join("priv/cias/liveness/probe")).is_err());
        assert_eq!(std::fs::read_dir(mount_point).unwrap().count(), 0);
    }

    #[test]
    fn a_write_creates_no_directory_on_the_bare_mount_point() {
        let root = tempfile::tempdir().unwrap();
        let mount_point = root.path().join("etc/pve");
        std::fs::create_dir_all(&mount_point).unwrap();

        let error = write_shared(&mount_point.join("nodes/a/cias.json"), "{}").unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
        assert_eq!(std::fs::read_dir(mount_point).unwrap().count(), 0);
    }

    #[test]
    fn a_write_spares_the_temporary_file_of_a_node_with_the_same_process_id() {
        let directory = tempfile::tempdir().unwrap();
        let others = directory
            .path()
            .join(format!("file.tmp.{}", std::process::id()));
        std::fs::write(&others, "theirs").unwrap();

        write_shared(&directory.path().join("file"), "ours").unwrap();
        assert_eq!(std::fs::read_to_string(others).unwrap(), "theirs");
    }

    #[test]
    fn only_the_first_probe_changes_anything() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("liveness/probe");
        probe_shared(&directory).unwrap();
        let modified = || std::fs::metadata(&directory).unwrap().modified().unwrap();
        std::fs::File::open(&directory)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();

        probe_shared(&directory).unwrap();
        assert_eq!(modified(), std::time::UNIX_EPOCH);
    }
}
