//! `cias backup-gateway`: copies the newest archive of the gateway VM to this node's own disk.
//!
//! The VM can be restored from that copy when its node is dead, even without `MooseFS`. Cron runs
//! the command on every node after the scheduled backup. A node that joins later runs it once in
//! the background.

pub mod archive_names;
pub mod container_copy;
pub mod from_peer;
pub mod jobs;
pub mod reserve;
pub mod schedule;
pub mod site_storage;
pub mod skipped;
pub mod step;
pub mod stop_mode;

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::members::Members;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{GuestKind, vma};
use cias_platform::{command, pmxcfs};

use crate::moosefs::diskless::is_diskless;
use crate::moosefs::mount_point::is_moosefs_mounted;

const BACKUP_LOG: &str = "/var/log/cias/backup-gateway.log";

/// Keeps two runs from writing the same file.
const LOCK_FILE: &str = "/run/cias/backup-gateway.lock";

/// Where vzdump puts the archives.
const ARCHIVE_DIR: &str = "/mnt/mfs/backup/dump";

/// This node's copy. Proxmox VE infers its format from the extension (docs/dev/facts.md 19).
pub const LOCAL_GATEWAY_ARCHIVE: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// How long reading the guest configuration in an archive's header may take.
const READ_HEADER_TIMEOUT: Duration = Duration::from_mins(2);

/// How long reading a whole archive may take.
const VERIFY_TIMEOUT: Duration = Duration::from_hours(6);

/// The copy's name until it is verified. Proxmox VE does not list a file with this extension.
const UNVERIFIED_COPY: &str = "/var/lib/vz/dump/zentyal.tar.vma.part";

/// Holds the name of an archive that has failed verification since the boot, so that the agent does
/// not copy it again every few seconds.
const REJECTED_ARCHIVE_FILE: &str = "/run/cias/backup-gateway.rejected";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    /// This archive was copied.
    Copied(String),
    /// This archive is the newest one, and has been copied before.
    UpToDate(String),
    /// No archive is finished yet.
    NoArchive,
}

/// Runs the command and returns its message. Another copy and a running backup are each awaited for
/// at most `wait`.
pub fn run(root: &Sysroot, wait: Duration) -> Result<String> {
    command::logged(root, "cias backup-gateway", BACKUP_LOG, |system| {
        let outcome = cias_state::jobs::record(root, "backup-gateway", wait_and_copy(system, wait));
        Ok(match outcome? {
            CopyOutcome::Copied(name) => format!("{LOCAL_GATEWAY_ARCHIVE} is {name} now"),
            CopyOutcome::UpToDate(name) => {
                format!("{LOCAL_GATEWAY_ARCHIVE} is {name}, the newest one, already")
            }
            CopyOutcome::NoArchive if is_diskless(root) => {
                format!("no node has a finished archive of the guest {GATEWAY_VM_ID} yet")
            }
            CopyOutcome::NoArchive => {
                format!("{ARCHIVE_DIR} has no finished archive of the guest {GATEWAY_VM_ID} yet")
            }
        })
    })
}

fn wait_and_copy(system: &System, wait: Duration) -> Result<CopyOutcome> {
    // The agent begins its own copy as soon as it sees a new archive.
    let _lock = Wait::new(system.runner, wait).for_lock(
        &system.root.path(LOCK_FILE),
        "another `cias backup-gateway` is at work on this node",
    )?;

    if is_backup_running(&system.root) && !wait.is_zero() {
        log::info!(
            "backup-gateway: waits for the backup of the guest {GATEWAY_VM_ID} that is being made"
        );
        // If the backup outlasts the wait, the next step reports that.
        Wait::new(system.runner, wait).until(|| Ok(!is_backup_running(&system.root)))?;
    }

    copy_newest_archive(system)
}

/// The name of the archive that this node's copy was made from.
pub fn source_of_local_copy(root: &Sysroot) -> Option<String> {
    root.read_trimmed(&format!("{LOCAL_GATEWAY_ARCHIVE}.from"))?
        .split(' ')
        .next()
        .map(str::to_owned)
}

/// Whether there is a finished archive that this node has not copied.
pub(crate) fn is_local_copy_outdated(root: &Sysroot) -> bool {
    let is_new = |name: &str| {
        source_of_local_copy(root).as_deref() != Some(name)
            && root.read_trimmed(REJECTED_ARCHIVE_FILE).as_deref() != Some(name)
    };
    if is_diskless(root) {
        return from_peer::newer_archive(root).is_some_and(|name| is_new(&name));
    }
    is_moosefs_mounted(root)
        && archive_names::newest_gateway_archive(&root.list_dir(ARCHIVE_DIR)).is_some_and(is_new)
}

/// Copies the newest finished archive, unless it is there already.
fn copy_newest_archive(system: &System) -> Result<CopyOutcome> {
    let root = &system.root;
    if !is_moosefs_mounted(root) {
        return Err(ErrorClass::TryLater.error(format!(
            "the gateway's archives in {ARCHIVE_DIR} cannot be read, because MooseFS is not \
             mounted: `cias status` shows why"
        )));
    }
    if is_backup_running(root) {
        return Err(ErrorClass::TryLater.error(format!(
            "a backup of the guest {GATEWAY_VM_ID} is being made (its configuration has a lock): \
             it is tried again"
        )));
    }

    if is_diskless(root) {
        return from_peer::copy_newest_archive(system);
    }

    let names = root.list_dir(ARCHIVE_DIR);
    let Some(name) = archive_names::newest_gateway_archive(&names) else {
        return Ok(CopyOutcome::NoArchive);
    };

    let source = root.path(&format!("{ARCHIVE_DIR}/{name}"));
    let size = std::fs::metadata(&source)
        .with_context(|| format!("reading {}", source.display()))?
        .len();
    let local_copy = root.path(LOCAL_GATEWAY_ARCHIVE);
    let origin_file = root.path(&format!("{LOCAL_GATEWAY_ARCHIVE}.from"));
    let origin = format!("{name} {size}\n");
    if files::has_content(&origin_file, &origin, 0o644)
        && std::fs::metadata(&local_copy).is_ok_and(|local_copy| local_copy.len() == size)
    {
        return Ok(CopyOutcome::UpToDate(name.to_owned()));
    }

    require_archive_header(system, &source)?;
    copy_archive(&source, size, &root.path(UNVERIFIED_COPY))?;
    replace_local_copy(system, name, size)
}

/// Verifies [`UNVERIFIED_COPY`], which was made from the archive `name`, and puts it in place.
fn replace_local_copy(system: &System, name: &str, size: u64) -> Result<CopyOutcome> {
    let root = &system.root;
    let origin_file = root.path(&format!("{LOCAL_GATEWAY_ARCHIVE}.from"));
    let unverified = root.path(UNVERIFIED_COPY);
    if let Err(error) = verify(system, name) {
        files::remove(&unverified)?;
        return Err(error);
    }

    // The origin file is absent during the swap, so that it never describes the wrong copy.
    files::remove(&origin_file)?;
    files::rename(&unverified, &root.path(LOCAL_GATEWAY_ARCHIVE))?;
    files::write(&origin_file, format!("{name} {size}\n"), 0o644)?;
    Ok(CopyOutcome::Copied(name.to_owned()))
}

fn copy_archive(source: &Path, size: u64, target: &Path) -> Result<()> {
    // A power cut may have left a partial copy, and the disk may not have space for two.
    files::remove(target)?;
    files::write_with(target, 0o600, |file| {
        let mut archive =
            File::open(source).with_context(|| format!("opening {}", source.display()))?;
        let copied = std::io::copy(&mut archive, file).context("copying the archive")?;
        ensure!(
            copied == size && archive.read(&mut [0])? == 0,
            "{}: found {copied} bytes, wanted {size}: it changed meanwhile",
            source.display()
        );
        Ok(())
    })
}

/// Verifies the whole copy of the archive `name`. `vma config` is not enough: it reads only the
/// header, which a truncated archive has too.
fn verify(system: &System, name: &str) -> Result<()> {
    let root = &system.root;
    let command = vma::verify(&root.path(UNVERIFIED_COPY).display().to_string());
    let output = system.runner.output(&command.timeout(VERIFY_TIMEOUT))?;
    let reason = match (output.code, vma::require_all_clusters(&output.stdout)) {
        (0, Ok(())) => return Ok(()),
        (0, Err(error)) => error.to_string(),
        _ => output.failure(),
    };

    files::write(&root.path(REJECTED_ARCHIVE_FILE), name, 0o644)?;
    Err(ErrorClass::Failed.error(format!(
        "{name} is a truncated or damaged archive ({}): the previous copy is kept; \
         `vzdump {GATEWAY_VM_ID}` makes another",
        reason.trim_start_matches("; ")
    )))
}

/// Checks that the file begins with the configuration of a guest.
fn require_archive_header(system: &System, path: &Path) -> Result<()> {
    let shown = path.display().to_string();
    let output = system
        .runner
        .output(&vma::print_config(&shown).timeout(READ_HEADER_TIMEOUT))?;
    if output.code == 0 && !output.stdout.trim().is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Failed.error(format!(
        "{shown} is not a complete archive of a guest ({}): the previous copy is kept; \
         `vzdump {GATEWAY_VM_ID}` makes another",
        output.failure()
    )))
}

/// Whether a backup of the gateway VM is running, which vzdump shows by locking its configuration.
/// Offline nodes do not count, because a node that dies during a backup leaves the lock behind.
fn is_backup_running(root: &Sysroot) -> bool {
    if !pmxcfs::is_mounted(root) {
        return false;
    }

    // Without a list of members, every node counts as online.
    let members = Members::read(root).ok().flatten().unwrap_or_default();
    let is_online = |node: &str| members.nodes.is_empty() || members.is_online(node);
    // Only the node that owns the VM has a configuration for it.
    let has_lock = |node: &str| {
        let config_file = GuestKind::Vm.config_file(node, GATEWAY_VM_ID);
        GuestSettings::read(root, GuestKind::Vm, &config_file)
            .is_ok_and(|settings| settings.lock().is_some())
    };

    pmxcfs::node_names(root)
        .iter()
        .any(|node| is_online(node) && has_lock(node))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    const NAME: &str = "vzdump-qemu-100-2014_03_10-02_00_01.vma";

    fn node(config: &str) -> Tree {
        Tree::from_text(&format!(
            "/etc/pve/local -> nodes/m\n/run/cias/\n/proc/mounts = mfs#cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n/var/lib/vz/dump/\n\
             /etc/pve/nodes/other/qemu-server/100.conf = {config}\n{ARCHIVE_DIR}/{NAME} = an archive\n"
        ))
    }

    fn vma() -> Fake {
        Fake::default().prints("vma config", "bootdisk: virtio0\n")
    }

    fn run_copy(tree: &Tree, fake: &Fake) -> Result<CopyOutcome> {
        wait_and_copy(&fake.on(tree.root()), Duration::from_mins(1))
    }

    #[test]
    fn the_newest_archive_is_copied_once() {
        let tree = node("memory: 512");
        let fake = vma();
        assert_eq!(
            run_copy(&tree, &fake).unwrap(),
            CopyOutcome::Copied(NAME.into())
        );
        assert_eq!(
            tree.root().read_text(LOCAL_GATEWAY_ARCHIVE).unwrap(),
            "an archive\n"
        );
        assert_eq!(
            run_copy(&tree, &fake).unwrap(),
            CopyOutcome::UpToDate(NAME.into())
        );
        // A copy that was cut off is replaced.
        std::fs::write(tree.root().path(LOCAL_GATEWAY_ARCHIVE), "an").unwrap();
        assert_eq!(
            run_copy(&tree, &fake).unwrap(),
            CopyOutcome::Copied(NAME.into())
        );
        let newer = NAME.replace("2014", "2015");
        std::fs::write(
            tree.root().path(&format!("{ARCHIVE_DIR}/{newer}")),
            "another",
        )
        .unwrap();
        assert_eq!(run_copy(&tree, &fake).unwrap(), CopyOutcome::Copied(newer));
        assert_eq!(
            tree.root().read_text(LOCAL_GATEWAY_ARCHIVE).unwrap(),
            "another"
        );
    }

    #[test]
    fn nothing_is_copied_during_a_backup_or_without_the_mount() {
        for (tree, wanted, waited) in [
            (node("memory: 512\\nlock: backup"), "has a lock", 60),
            (
                Tree::from_text("/etc/pve/local -> nodes/m\n/run/cias/\n/proc/mounts = x\n"),
                "not mounted",
                0,
            ),
        ] {
            let fake = vma();
            let error = run_copy(&tree, &fake).unwrap_err();
            assert_eq!(fake.time_slept().as_secs(), waited);
            assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
            assert!(error.to_string().contains(wanted), "{error}");
        }
        let snapshot = node("memory: 512\\n[before]\\nlock: backup");
        assert!(matches!(
            run_copy(&snapshot, &vma()).unwrap(),
            CopyOutcome::Copied(_)
        ));
    }

    #[test]
    fn a_copy_waits_for_another_that_is_under_way() {
        let tree = node("memory: 512");
        let _other_copy = files::lock_blocking(&tree.root().path(LOCK_FILE)).unwrap();
        let fake = vma();

        let error = run_copy(&tree, &fake).unwrap_err();

        assert_eq!(fake.time_slept(), Duration::from_mins(1));
        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
        assert!(!tree.root().exists(LOCAL_GATEWAY_ARCHIVE));
    }

    #[test]
    fn the_lock_that_a_dead_owner_left_keeps_nobody_waiting() {
        for (online, is_taken) in [(0, true), (1, false)] {
            let tree = node("memory: 512\\nlock: backup");
            cias_host::testing::cluster::join(tree.path(), "m", 1, &[("m", 1), ("other", online)]);
            assert_eq!(run_copy(&tree, &vma()).is_ok(), is_taken, "{online}");
        }
    }

    #[test]
    fn a_truncated_archive_keeps_the_local_copy_and_is_not_copied_again() {
        let tree = node("memory: 512");
        let root = tree.root();
        std::fs::write(root.path(LOCAL_GATEWAY_ARCHIVE), "the old one").unwrap();
        let recorded = "\n** (process:2875): ERROR **: 07:00:03.347: verify failed - read short extent (200 bytes)\n";
        assert!(is_local_copy_outdated(&root));

        let error = run_copy(&tree, &vma().fails("vma verify", 133, recorded))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("read short extent") && error.contains(NAME),
            "{error}"
        );
        assert_eq!(
            root.read_text(LOCAL_GATEWAY_ARCHIVE).unwrap(),
            "the old one"
        );
        assert_eq!(root.list_dir("/var/lib/vz/dump"), ["zentyal.tar.vma"]);
        assert!(!is_local_copy_outdated(&root));

        std::fs::write(
            root.path(&format!("{ARCHIVE_DIR}/{}", NAME.replace("2014", "2015"))),
            "another",
        )
        .unwrap();
        assert!(is_local_copy_outdated(&root));
    }

    #[test]
    fn an_invalid_archive_does_not_replace_the_local_copy() {
        let tree = node("memory: 512");
        std::fs::write(tree.root().path(LOCAL_GATEWAY_ARCHIVE), "the old one").unwrap();
        let fake = Fake::default().fails("vma config", 255, "unable to read header");
        let error = run_copy(&tree, &fake).unwrap_err().to_string();
        assert!(
            error.contains("unable to read header") && error.contains(NAME),
            "{error}"
        );
        assert_eq!(
            tree.root().read_text(LOCAL_GATEWAY_ARCHIVE).unwrap(),
            "the old one"
        );
        std::fs::remove_file(tree.root().path(&format!("{ARCHIVE_DIR}/{NAME}"))).unwrap();
        assert_eq!(run_copy(&tree, &fake).unwrap(), CopyOutcome::NoArchive);
    }

    #[test]
    fn an_archive_that_ends_between_two_extents_does_not_replace_the_local_copy() {
        let tree = node("memory: 512");
        let root = tree.root();
        std::fs::write(root.path(LOCAL_GATEWAY_ARCHIVE), "the old one").unwrap();
        let printed = "DEV: dev_id=1 size: 8388608 devname: drive-virtio0\ntotal bytes read 3866624, sparse bytes 0 (0%)\n";

        let error = run_copy(&tree, &vma().prints("vma verify -v", printed)).unwrap_err();
        assert!(error.to_string().contains("ends after 3866624"), "{error}");
        assert_eq!(
            root.read_text(LOCAL_GATEWAY_ARCHIVE).unwrap(),
            "the old one"
        );
    }
}
