//! `cias backup-gateway`: copies the newest archive of the gateway to this node's own disk.
//!
//! The gateway can be restored from there when its node is dead, even without `MooseFS`. Cron runs this on
//! every node after the scheduled backup; a node that joins later runs it once in the background.

pub mod choose;
pub mod step;

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::moosefs;
use super::storage::schedule::GATEWAY;
use crate::cluster::members::{self, Members};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::host::{command, files};

const LOG: &str = "/var/log/cias/backup-gateway.log";

/// Two runs at once would write the same file.
const LOCK: &str = "/run/cias/backup-gateway.lock";

/// Where vzdump puts the archives.
const FROM: &str = "/mnt/mfs/backup/dump";

/// The copy. Proxmox VE takes its format from the ending (docs/facts.md 19).
pub const KEPT: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// How long reading an archive's own configuration may take.
const LIMIT: Duration = Duration::from_mins(2);

/// How long reading a whole archive may take.
const VERIFY_LIMIT: Duration = Duration::from_hours(6);

/// The copy until it is verified. Proxmox VE does not list a file with this ending.
const UNVERIFIED: &str = "/var/lib/vz/dump/zentyal.tar.vma.part";

/// The name of an archive that has failed verification since the boot, so that the agent does not copy it
/// again every few seconds.
const REJECTED: &str = "/run/cias/backup-gateway.rejected";

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This archive was copied.
    Taken(String),
    /// This archive, the newest one, is there already.
    Same(String),
    /// No archive is finished yet.
    Nothing,
}

/// Runs the command and returns its message. It waits at most `wait` for a backup that is still running.
pub fn run(root: &Sysroot, wait: Duration) -> Result<String> {
    command::logged(root, "cias backup-gateway", LOG, |system| {
        Ok(match taken(system, wait)? {
            Outcome::Taken(name) => format!("{KEPT} is {name} now"),
            Outcome::Same(name) => format!("{KEPT} is {name}, the newest one, already"),
            Outcome::Nothing => {
                format!("{FROM} has no finished archive of the guest {GATEWAY} yet")
            }
        })
    })
}

fn taken(system: &System, wait: Duration) -> Result<Outcome> {
    let _turn = files::lock(&system.root.path(LOCK), || {
        "another `cias backup-gateway` is at work on this node: wait until it has ended".to_owned()
    })?;
    if is_at_work(&system.root) && !wait.is_zero() {
        system.log.say(&format!(
            "backup-gateway: waits for the backup of the guest {GATEWAY} that is being made"
        ));
        let look = || (!is_at_work(&system.root)).then_some(());
        await_until(system.runner, wait, look)?;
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

/// Is there a finished archive that this node has no copy of?
pub fn is_behind(root: &Sysroot) -> bool {
    let is_new = |name: &str| {
        source_of_kept(root).as_deref() != Some(name)
            && root.attribute(REJECTED).as_deref() != Some(name)
    };
    moosefs::steps::mount::mounted(root) == moosefs::steps::mount::Mounted::MooseFs
        && choose::newest(&root.names(FROM)).is_some_and(is_new)
}

/// Copies the newest finished archive, unless it is there already.
fn gateway(system: &System) -> Result<Outcome> {
    let root = &system.root;
    if moosefs::steps::mount::mounted(root) != moosefs::steps::mount::Mounted::MooseFs {
        return Err(Class::TryLater.error(format!(
            "{FROM}: found MooseFS not mounted, wanted the archives of the gateway: `cias status` tells why it is not"
        )));
    }
    if is_at_work(root) {
        return Err(Class::TryLater.error(format!(
            "a backup of the guest {GATEWAY} is being made (its configuration has a lock): it is tried again"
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
    let kept = root.path(KEPT);
    let mark = root.path(&format!("{KEPT}.from"));
    let from = format!("{name} {size}\n");
    if files::is(&mark, &from, 0o644)
        && std::fs::metadata(&kept).is_ok_and(|kept| kept.len() == size)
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

    // From here on the mark may not match the copy.
    files::remove(&mark)?;
    files::rename(&unverified, &kept)?;
    files::write(&mark, from, 0o644)?;
    Ok(Outcome::Taken(name.to_owned()))
}

fn copy(source: &Path, size: u64, target: &Path) -> Result<()> {
    // A power cut may have left one, and the disk need not have space for both.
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

/// Checks all of the copy of the archive `name`. `vma config` reads only the header, which a truncated archive has, too.
fn verify(system: &System, name: &str) -> Result<()> {
    let root = &system.root;
    let call = Command::new("vma")
        .arg("verify")
        .arg(root.path(UNVERIFIED).display().to_string());
    let output = system.runner.output(&call.limit(VERIFY_LIMIT))?;
    if output.code == 0 {
        return Ok(());
    }

    files::write(&root.path(REJECTED), name, 0o644)?;
    Err(Class::Failed.error(format!(
        "{FROM}/{name}: found a truncated or damaged archive ({}), wanted a whole one: the one that is kept stays; `vzdump {GATEWAY}` makes another",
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
        "{shown}: found no archive of a guest ({}), wanted one that vzdump has finished: the one that is kept stays; `vzdump {GATEWAY}` makes another",
        output.failure()
    )))
}

/// Is a backup of the gateway running? vzdump then locks the guest's configuration. A node that dies
/// meanwhile leaves the lock, so that offline nodes do not count.
fn is_at_work(root: &Sysroot) -> bool {
    let members = Members::read(root).ok().flatten().unwrap_or_default();
    let is_there = |node: &&String| members.nodes.is_empty() || members.is_online(node);
    let config = |node: &String| {
        root.text(&format!("/etc/pve/nodes/{node}/qemu-server/{GATEWAY}.conf"))
            .ok()
    };
    members::is_mounted(root)
        && root
            .names("/etc/pve/nodes")
            .iter()
            .filter(is_there)
            .filter_map(config)
            .any(|text| {
                // The sections that follow belong to snapshots.
                text.lines()
                    .take_while(|line| !line.starts_with('['))
                    .any(|line| line.starts_with("lock:"))
            })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runner::fake::Fake;
    use crate::tree::Tree;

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
