//! Mounts that were made before an upgrade, or before the storage was closed. Their options and their
//! program can only be changed by mounting again, which is never done under a guest.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{files, mounts, proc_link};
use cias_platform::guests::local::VM_PID_DIR;
use serde::{Deserialize, Serialize};

use super::daemon::write_marker;
use super::detect::{self, FAULTY_VERSION, MooseFsOrigin};
use super::dialect::Dialect;
use super::key_rounds::local::is_named_for_mounts;
use super::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use super::open_mounts;

/// The option that makes a mount wait like a hard NFS mount. Retries are up to 10 s apart, and
/// every dialect counts them in 32 bits (docs/dev/facts.md 18).
pub const RETRY_FOREVER: &str = "mfsioretries=1000000000";

/// This file exists if `MooseFS` was mounted with [`RETRY_FOREVER`] in this boot. The kernel does
/// not list that option, and the mount itself cannot be asked while it waits. It holds the
/// [`program_label`].
const HARD_MOUNT_MARKER: &str = "/run/cias/mount-is-hard";

/// Holds the version of the package whose program serves the mount.
const MOUNT_VERSION_FILE: &str = "/run/cias/mount-version";

/// Written after the [`HARD_MOUNT_MARKER`] if the mount is given the key file.
/// ONLY-FOR-0.5.0: it renews only that marker when it mounts, so this one counts only if it is not older.
const KEYED_MOUNT_MARKER: &str = "/run/cias/mount-has-key-file";

/// This file exists once the kernel has refused to unmount an old mount that seemed unused.
const BUSY_MOUNT_MARKER: &str = "/run/cias/soft-mount-is-busy";

/// ONLY-FOR-0.5.0: what a mount of [`FAULTY_VERSION`] can do to a guest's disk.
pub const LOSS_RISK: &str = "a power cut can lose writes that a guest of QEMU 10 or later has \
    committed to a raw disk, and a VM that is stopped while its writes wait can overwrite its disk \
    after it has started elsewhere";

/// A container's loop device holds its image through a mount that LXC has detached. The kernel then
/// names that file without the mount point, and lets the node unmount `MooseFS` all the same.
const DETACHED_IMAGES_DIR: &str = "/a/images/";

/// What an upgrade of `MooseFS` needs to know about a node's mount.
#[derive(Serialize, Deserialize)]
pub struct MountFacts {
    /// The version of the package whose program serves the mount, if there is a mount.
    pub version: Option<String>,
    pub serves_guests: bool,
}

impl MountFacts {
    pub fn read(root: &Sysroot) -> Self {
        Self {
            version: is_moosefs_mounted(root).then(|| mounted_version(root)),
            serves_guests: mount_users(root).iter().any(MountUser::is_guest),
        }
    }
}

fn program_label(dialect: &Dialect) -> &'static str {
    if dialect.is_durable {
        "patched"
    } else {
        "stock"
    }
}

/// Whether another program than the installed one serves the mount.
pub fn is_outdated(root: &Sysroot) -> bool {
    if !is_moosefs_mounted(root) {
        return false;
    }
    let Ok(Some(dialect)) = detect::installed_dialect(root) else {
        return false;
    };

    let label = root.read_trimmed(HARD_MOUNT_MARKER).unwrap_or_default();
    label != program_label(dialect) || (dialect.is_durable && is_other_version_installed(root))
}

/// Empty if somebody else has mounted `MooseFS`.
fn mounted_version(root: &Sysroot) -> String {
    root.read_trimmed(MOUNT_VERSION_FILE).unwrap_or_default()
}

fn is_other_version_installed(root: &Sysroot) -> bool {
    let mounted = mounted_version(root);
    matches!(detect::origin(root), Ok(MooseFsOrigin::Builder(installed)) if installed != mounted)
}

/// Records that the next mount is of this release. Call this while nothing is mounted.
pub(super) fn mark_current(root: &Sysroot, dialect: &Dialect) -> Result<()> {
    forget_busy(root)?;
    if let Ok(MooseFsOrigin::Builder(version)) = detect::origin(root) {
        write_marker(root, MOUNT_VERSION_FILE, &version)?;
    }
    files::remove(&root.path(KEYED_MOUNT_MARKER))?;
    write_marker(root, HARD_MOUNT_MARKER, program_label(dialect))?;
    if is_named_for_mounts(root)? {
        write_marker(root, KEYED_MOUNT_MARKER, "")?;
    }
    Ok(())
}

/// Whether there is a mount that cannot prove the storage key.
pub(super) fn lacks_key_file(root: &Sysroot) -> bool {
    let written_at = |marker| std::fs::metadata(root.path(marker)).ok()?.modified().ok();
    let times = written_at(KEYED_MOUNT_MARKER).zip(written_at(HARD_MOUNT_MARKER));
    is_moosefs_mounted(root) && times.is_none_or(|(keyed, mounted)| keyed < mounted)
}

/// Records that the old mount is in use by something that has no open file there.
pub(super) fn mark_busy(root: &Sysroot) -> Result<()> {
    write_marker(root, BUSY_MOUNT_MARKER, "")
}

/// Lets the next `cias run` try again to replace a mount that was busy.
pub fn forget_busy(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(BUSY_MOUNT_MARKER))
}

/// Whether the mount is old and can be replaced without disturbing anybody.
pub fn can_be_replaced(root: &Sysroot) -> bool {
    let predates_key_file = lacks_key_file(root) && is_named_for_mounts(root).unwrap_or(false);
    let is_old = is_outdated(root) || open_mounts::predates_password(root) || predates_key_file;
    is_old && !root.exists(BUSY_MOUNT_MARKER) && mount_users(root).is_empty()
}

/// A warning that names the guests at risk, if the mount is old and cannot be replaced now.
pub fn warning(root: &Sysroot) -> Option<String> {
    if !is_outdated(root) || can_be_replaced(root) {
        return None;
    }

    let mut users: Vec<String> = mount_users(root).iter().map(MountUser::describe).collect();
    users.sort();
    users.dedup();
    let remedy = if users.is_empty() || root.exists(BUSY_MOUNT_MARKER) {
        users.push("whatever keeps it busy".to_owned());
        "reboot this node"
    } else {
        "it is mounted again by itself once nothing uses it, so run `cias maintenance on` here, or \
         shut those down and run `cias run`, or reboot this node"
    };
    let risk = if mounted_version(root) == FAULTY_VERSION {
        format!("; until then, {LOSS_RISK}")
    } else {
        String::new()
    };
    Some(format!(
        "{MFS_MOUNT_POINT} was mounted by an earlier release, so the previous mfsmount still serves \
         {}: {remedy}{risk}",
        users.join(", ")
    ))
}

/// Whether the mount runs the patched program.
pub fn is_patched(root: &Sysroot) -> bool {
    root.read_trimmed(HARD_MOUNT_MARKER)
        .is_some_and(|label| label == "patched")
}

/// Whether the mount's program can lose writes. Unlike [`is_outdated`], this reads only small files.
pub fn has_known_faults(root: &Sysroot) -> bool {
    !is_patched(root) || mounted_version(root) == FAULTY_VERSION
}

fn is_on_mount(path: &str) -> bool {
    std::path::Path::new(path).starts_with(MFS_MOUNT_POINT)
}

/// The ids of the processes that use the mount. Only `/proc` is read, because the mount may hang.
pub(super) fn processes_on_mount(root: &Sysroot) -> Vec<String> {
    let points_into_mount = |link: &str| {
        proc_link::target(&root.path(link))
            .is_some_and(|target| is_on_mount(&target.to_string_lossy()))
    };
    let uses_mount = |pid: &str| {
        let descriptors = root.list_dir(&format!("/proc/{pid}/fd"));
        let has_file = |number| points_into_mount(&format!("/proc/{pid}/fd/{number}"));
        descriptors.iter().any(has_file) || points_into_mount(&format!("/proc/{pid}/cwd"))
    };

    root.list_dir("/proc")
        .into_iter()
        .filter(|name| name.parse::<u32>().is_ok() && uses_mount(name))
        .collect()
}

/// The images and directories on the mount that the kernel holds for loop devices and other mounts.
pub(super) fn paths_held_by_kernel(root: &Sysroot) -> Vec<String> {
    let images = root
        .list_dir("/sys/block")
        .into_iter()
        .filter_map(|device| root.read_trimmed(&format!("/sys/block/{device}/loop/backing_file")));
    images
        .chain(mounts::all(root).into_iter().map(|mount| mount.source))
        .filter(|path| is_on_mount(path) || path.starts_with(DETACHED_IMAGES_DIR))
        .collect()
}

enum MountUser {
    Vm(String),
    Container(u32),
    /// A program, or a path that the kernel holds.
    Other(String),
}

impl MountUser {
    fn is_guest(&self) -> bool {
        !matches!(self, Self::Other(_))
    }

    fn describe(&self) -> String {
        match self {
            Self::Vm(id) => format!("VM {id}"),
            Self::Container(id) => format!("container {id}"),
            Self::Other(name) => name.clone(),
        }
    }
}

/// The guests and programs that use the mount.
fn mount_users(root: &Sysroot) -> Vec<MountUser> {
    let mut users: Vec<_> = processes_on_mount(root)
        .iter()
        .map(|pid| user_of(root, pid))
        .collect();

    // A container has its files or its images in a directory that has its number as the name.
    for path in paths_held_by_kernel(root) {
        let container = path.split('/').find_map(|name| name.parse().ok());
        users.push(container.map_or(MountUser::Other(path), MountUser::Container));
    }
    users
}

/// The VM that has the process `pid`, or else the name of its program.
fn user_of(root: &Sysroot, pid: &str) -> MountUser {
    for file in root.list_dir(VM_PID_DIR) {
        let found = root.read_trimmed(&format!("{VM_PID_DIR}/{file}"));
        if found.as_deref() == Some(pid)
            && let Some(id) = file.strip_suffix(".pid")
        {
            return MountUser::Vm(id.to_owned());
        }
    }
    let program = root.read_trimmed(&format!("/proc/{pid}/comm"));
    MountUser::Other(program.unwrap_or_else(|| format!("process {pid}")))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::super::dialect::{DEBIAN_V4, V4};
    use super::*;
    use crate::testing;

    const MOUNTED: &str = "mfs#cias-pve-master:9421 /mnt/mfs fuse rw 0 0\n";

    const CURRENT_VERSION: &str = "4.57.5-1+cias5";

    fn install(root: &Sysroot, version: &str) {
        let status = testing::dpkg_status(&V4, version);
        put(&root.path("/var/lib/dpkg/status"), status);
    }

    /// Mounts with the package of `version`, and then installs [`CURRENT_VERSION`].
    fn mount_before_upgrade(root: &Sysroot, version: &str) {
        install(root, version);
        mark_current(root, &V4).unwrap();
        put(&root.path("/proc/mounts"), MOUNTED);
        assert!(!is_outdated(root));
        install(root, CURRENT_VERSION);
    }

    #[test]
    fn an_old_mount_is_replaced_only_while_nothing_uses_it_and_its_users_are_named() {
        let tree = Tree::from_text(
            "/proc/7/fd/\n/proc/8/comm = bash\n/proc/9/fd/\n/var/run/qemu-server/101.pid = 7\n/var/run/qemu-server/102.pid = 9\n",
        );
        let root = tree.root();
        mount_before_upgrade(&root, FAULTY_VERSION);
        files::symlink(&root.path("/proc/9/fd/4"), "/mnt/mfs2/vm-102-disk-1.raw").unwrap();
        assert_eq!((can_be_replaced(&root), warning(&root)), (true, None));

        files::symlink(
            &root.path("/proc/7/fd/4"),
            "/mnt/mfs/a/images/101/vm-101-disk-1.raw",
        )
        .unwrap();
        files::symlink(&root.path("/proc/8/cwd"), "/mnt/mfs").unwrap();
        files::symlink(&root.path("/proc/9/fd/5"), " (deleted)/mnt/mfs/a/x").unwrap();
        let container = "/mnt/mfs/a/private/103 /var/lib/vz/root/103 simfs rw 0 0\n";
        put(&root.path("/proc/mounts"), format!("{MOUNTED}{container}"));
        assert!(!can_be_replaced(&root));
        let message = warning(&root).unwrap();
        assert!(
            message.contains("still serves VM 101, VM 102, bash, container 103: "),
            "{message}"
        );

        mark_current(&root, &DEBIAN_V4).unwrap();
        assert!(warning(&root).is_some());
        mark_current(&root, &V4).unwrap();
        assert_eq!((can_be_replaced(&root), warning(&root)), (false, None));
    }

    #[test]
    fn a_loop_device_uses_the_mount_also_from_another_mount_namespace() {
        for (image, is_user, serves_guests) in [
            ("/mnt/mfs/a/images/110/vm-110-disk-0.raw", true, true),
            ("/a/images/110/vm-110-disk-0.raw", true, true),
            ("/mnt/mfs/a/template/iso/tools.iso", true, false),
            ("/var/lib/vz/images/110/vm-110-disk-0.raw", false, false),
        ] {
            let tree = Tree::from_text(&format!("/sys/block/loop0/loop/backing_file = {image}\n"));
            let root = tree.root();
            mount_before_upgrade(&root, FAULTY_VERSION);

            assert_eq!(can_be_replaced(&root), !is_user, "{image}");
            let facts = MountFacts::read(&root);
            assert_eq!(facts.serves_guests, serves_guests, "{image}");
            assert_eq!(facts.version.as_deref(), Some(FAULTY_VERSION));
        }
    }

    #[test]
    fn the_warning_names_the_risk_only_of_the_faulty_version() {
        for (mounted, wanted) in [(FAULTY_VERSION, true), ("4.57.5-1+cias6", false)] {
            let tree = Tree::from_text("");
            let root = tree.root();
            mount_before_upgrade(&root, mounted);
            mark_busy(&root).unwrap();

            let warning = warning(&root).unwrap();
            assert_eq!(warning.contains(LOSS_RISK), wanted, "{warning}");
            assert_eq!(has_known_faults(&root), wanted);
        }
    }

    #[test]
    fn a_mount_that_the_kernel_found_busy_is_left_alone_until_that_is_forgotten() {
        let tree = Tree::from_text("");
        let root = tree.root();
        mount_before_upgrade(&root, FAULTY_VERSION);
        mark_busy(&root).unwrap();
        assert!(!can_be_replaced(&root));
        let warning = warning(&root).unwrap();
        assert!(warning.contains("whatever keeps it busy: reboot this node"));

        forget_busy(&root).unwrap();
        assert!(can_be_replaced(&root));
    }
}
