//! `cias backup-gateway`: copies the newest archive of the gateway VM to this node's own disk.
//!
//! The VM can be restored from that copy when its node is dead, even without `MooseFS`. Cron runs
//! the command on every node after the scheduled backup. A node that joins later runs it once in
//! the background.

pub mod choose;
pub mod step;

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::guests::Kind;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::{command, pmxcfs};

use super::moosefs::mount_point::is_moosefs_mounted;
use crate::cluster::members::Members;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::Wait;

const LOG: &str = "/var/log/cias/backup-gateway.log";

/// Keeps two runs from writing the same file.
const LOCK: &str = "/run/cias/backup-gateway.lock";

/// Where vzdump puts the archives.
const FROM: &str = "/mnt/mfs/backup/dump";

/// This node's copy. Proxmox VE infers its format from the extension (docs/facts.md 19).
pub const KEPT: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// How long reading the guest configuration in an archive's header may take.
const LIMIT: Duration = Duration::from_mins(2);

/// How long reading a whole archive may take.
const VERIFY_LIMIT: Duration = Duration::from_hours(6);

/// The copy's name until it is verified. Proxmox VE does not list a file with this extension.
const UNVERIFIED: &str = "/var/lib/vz/dump/zentyal.tar.vma.part";

/// Holds the name of an archive that has failed verification since the boot, so that the agent does
/// not copy it again every few seconds.
const REJECTED: &str = "/run/cias/backup-gateway.rejected";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This archive was copied.
    Taken(String),
    /// This archive is the newest one, and has been copied before.
    Same(String),
    /// No archive is finished yet.
    Nothing,
}

/// Runs the command and returns its message. It waits at most `wait` for a backup that is still
/// running.
pub fn run(root: &Sysroot, wait: Duration) -> Result<String> {
    command::logged(root, "cias backup-gateway", LOG, |system| {
        Ok(match taken(system, wait)? {
            Outcome::Taken(name) => format!("{KEPT} is {name} now"),
            Outcome::Same(name) => format!("{KEPT} is {name}, the newest one, already"),
            Outcome::Nothing => {
                format!("{FROM} has no finished archive of the guest {GATEWAY_VM_ID} yet")
            }
        })
    })
}

fn taken(system: &System, wait: Duration) -> Result<Outcome> {
    let _lock = files::lock(&system.root.path(LOCK), || {
        "another `cias backup-gateway` is at work on this node: wait until it has ended".to_owned()
    })?;

    if is_at_work(&system.root) && !wait.is_zero() {
        log::info!(
            "backup-gateway: waits for the backup of the guest {GATEWAY_VM_ID} that is being made"
        );
        // If the backup outlasts the wait, the next step reports that.
        Wait::new(system.runner, wait).until(|| Ok(!is_at_work(&system.root)))?;
    }

    gateway(system)
}

/// The name of the archive that this node's copy was made from.
pub fn source_of_kept(root: &Sysroot) -> Option<String> {
    root.attribute(&format!("{KEPT}.from"))?
        .split(' ')
        .next()
        .map(str::to_owned)
}

/// Whether there is a finished archive that this node has not copied.
pub fn is_behind(root: &Sysroot) -> bool {
    let is_new = |name: &str| {
        source_of_kept(root).as_deref() != Some(name)
            && root.attribute(REJECTED).as_deref() != Some(name)
    };
    is_moosefs_mounted(root) && choose::newest(&root.names(FROM)).is_some_and(is_new)
}

/// Copies the newest finished archive, unless it is there already.
fn gateway(system: &System) -> Result<Outcome> {
    let root = &system.root;
    if !is_moosefs_mounted(root) {
        return Err(Class::TryLater.error(format!(
            "{FROM}: found MooseFS not mounted, wanted the archives of the gateway: `cias status` \
             tells why it is not"
        )));
    }
    if is_at_work(root) {
        return Err(Class::TryLater.error(format!(
            "a backup of the guest {GATEWAY_VM_ID} is being made (its configuration has a lock): it is \
             tried again"
        )));
    }

    let names = root.names(FROM);
    let Some(name) = choose::newest(&names) else {
        return Ok(Outcome::Nothing);
    };

    let source = root.path(&format!("{FROM}/{name}"));
    let size = std::fs::metadata(&source)
        .with_context(|| format!("reading {}", source.display()))?
        .len();
    let local_copy = root.path(KEPT);
    let origin_file = root.path(&format!("{KEPT}.from"));
    let origin = format!("{name} {size}\n");
    if files::is(&origin_file, &origin, 0o644)
        && std::fs::metadata(&local_copy).is_ok_and(|local_copy| local_copy.len() == size)
    {
        return Ok(Outcome::Same(name.to_owned()));
    }

    is_an_archive(system, &source)?;
    let unverified = root.path(UNVERIFIED);
    copy(&source, size, &unverified)?;
    if let Err(error) = verify(system, name) {
        files::remove(&unverified)?;
        return Err(error);
    }

    // The origin file is absent during the swap, so that it never describes the wrong copy.
    files::remove(&origin_file)?;
    files::rename(&unverified, &local_copy)?;
    files::write(&origin_file, origin, 0o644)?;
    Ok(Outcome::Taken(name.to_owned()))
}

fn copy(source: &Path, size: u64, target: &Path) -> Result<()> {
    // A power cut may have left a partial copy, and the disk may not have space for two.
    files::remove(target)?;
    files::write_by(target, 0o600, |file| {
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
    let command = Command::new("vma")
        .arg("verify")
        .arg(root.path(UNVERIFIED).display().to_string());
    let output = system.runner.output(&command.limit(VERIFY_LIMIT))?;
    if output.code == 0 {
        return Ok(());
    }

    files::write(&root.path(REJECTED), name, 0o644)?;
    Err(Class::Failed.error(format!(
        "{FROM}/{name}: found a truncated or damaged archive ({}), wanted a whole one: the one \
         that is kept stays; `vzdump {GATEWAY_VM_ID}` makes another",
        output.failure().trim_start_matches("; ")
    )))
}

/// Checks that the file begins with the configuration of a guest.
fn is_an_archive(system: &System, path: &Path) -> Result<()> {
    let shown = path.display().to_string();
    let output = system
        .runner
        .output(&Command::new("vma").args(["config", &shown]).limit(LIMIT))?;
    if output.code == 0 && !output.stdout.trim().is_empty() {
        return Ok(());
    }
    Err(Class::Failed.error(format!(
        "{shown}: found no archive of a guest ({}), wanted one that vzdump has finished: the one \
         that is kept stays; `vzdump {GATEWAY_VM_ID}` makes another",
        output.failure()
    )))
}

/// Whether a backup of the gateway VM is running, which vzdump shows by locking its configuration.
/// Offline nodes do not count, because a node that dies during a backup leaves the lock behind.
fn is_at_work(root: &Sysroot) -> bool {
    if !pmxcfs::is_mounted(root) {
        return false;
    }

    // Without a list of members, every node counts as online.
    let members = Members::read(root).ok().flatten().unwrap_or_default();
    let is_online = |node: &str| members.nodes.is_empty() || members.is_online(node);
    // Only the node that owns the VM has a configuration for it.
    let has_lock = |node: &str| {
        GuestSettings::read(
            root,
            Kind::Machine,
            &Kind::Machine.file(node, GATEWAY_VM_ID),
        )
        .is_ok_and(|settings| settings.lock().is_some())
    };
    pmxcfs::node_names(root)
        .iter()
        .any(|node| is_online(node) && has_lock(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

    const NAME: &str = "vzdump-qemu-100-2014_03_10-02_00_01.vma";

    fn node(config: &str) -> Tree {
        Tree::from_text(&format!(
            "/etc/pve/local -> nodes/m\n/run/cias/\n/proc/mounts = mfs#cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n/var/lib/vz/dump/\n\
             /etc/pve/nodes/other/qemu-server/100.conf = {config}\n{FROM}/{NAME} = an archive\n"
        ))
    }

    fn vma() -> Fake {
        Fake::default().prints("vma config", "bootdisk: virtio0\n")
    }

    fn take(tree: &Tree, fake: &Fake) -> Result<Outcome> {
        taken(&fake.on(tree.root()), Duration::from_mins(1))
    }

    #[test]
    fn the_newest_archive_is_taken_once() {
        let tree = node("memory: 512");
        let fake = vma();
        assert_eq!(take(&tree, &fake).unwrap(), Outcome::Taken(NAME.into()));
        assert_eq!(tree.root().text(KEPT).unwrap(), "an archive\n");
        assert_eq!(take(&tree, &fake).unwrap(), Outcome::Same(NAME.into()));
        // A copy that was cut off is replaced.
        std::fs::write(tree.root().path(KEPT), "an").unwrap();
        assert_eq!(take(&tree, &fake).unwrap(), Outcome::Taken(NAME.into()));
        let newer = NAME.replace("2014", "2015");
        std::fs::write(tree.root().path(&format!("{FROM}/{newer}")), "another").unwrap();
        assert_eq!(take(&tree, &fake).unwrap(), Outcome::Taken(newer));
        assert_eq!(tree.root().text(KEPT).unwrap(), "another");
    }

    #[test]
    fn nothing_is_taken_while_a_backup_is_made_or_where_nothing_is_mounted() {
        for (tree, wanted, waited) in [
            (node("memory: 512\\nlock: backup"), "has a lock", 60),
            (
                Tree::from_text("/etc/pve/local -> nodes/m\n/run/cias/\n/proc/mounts = x\n"),
                "not mounted",
                0,
            ),
        ] {
            let fake = vma();
            let error = take(&tree, &fake).unwrap_err();
            assert_eq!(fake.rested().as_secs(), waited);
            assert_eq!(Class::of(&error), Class::TryLater);
            assert!(error.to_string().contains(wanted), "{error}");
        }
        let snapshot = node("memory: 512\\n[before]\\nlock: backup");
        assert!(matches!(
            take(&snapshot, &vma()).unwrap(),
            Outcome::Taken(_)
        ));
    }

    #[test]
    fn the_lock_that_a_dead_owner_left_keeps_nobody_waiting() {
        for (online, is_taken) in [(0, true), (1, false)] {
            let tree = node("memory: 512\\nlock: backup");
            crate::tree::cluster::join(tree.path(), "m", 1, &[("m", 1), ("other", online)]);
            assert_eq!(take(&tree, &vma()).is_ok(), is_taken, "{online}");
        }
    }

    #[test]
    fn a_truncated_archive_does_not_replace_the_one_that_is_kept_and_is_not_copied_for_ever() {
        let tree = node("memory: 512");
        let root = tree.root();
        std::fs::write(root.path(KEPT), "the old one").unwrap();
        let recorded = "\n** (process:2875): ERROR **: 07:00:03.347: verify failed - read short extent (200 bytes)\n";
        assert!(is_behind(&root));

        let error = take(&tree, &vma().fails("vma verify", 133, recorded))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("read short extent") && error.contains(NAME),
            "{error}"
        );
        assert_eq!(root.text(KEPT).unwrap(), "the old one");
        assert_eq!(root.names("/var/lib/vz/dump"), ["zentyal.tar.vma"]);
        assert!(!is_behind(&root));

        std::fs::write(
            root.path(&format!("{FROM}/{}", NAME.replace("2014", "2015"))),
            "another",
        )
        .unwrap();
        assert!(is_behind(&root));
    }

    #[test]
    fn what_is_no_archive_does_not_replace_the_one_that_is_kept() {
        let tree = node("memory: 512");
        std::fs::write(tree.root().path(KEPT), "the old one").unwrap();
        let fake = Fake::default().fails("vma config", 255, "unable to read header");
        let error = take(&tree, &fake).unwrap_err().to_string();
        assert!(
            error.contains("unable to read header") && error.contains(NAME),
            "{error}"
        );
        assert_eq!(tree.root().text(KEPT).unwrap(), "the old one");
        std::fs::remove_file(tree.root().path(&format!("{FROM}/{NAME}"))).unwrap();
        assert_eq!(take(&tree, &fake).unwrap(), Outcome::Nothing);
    }
}
