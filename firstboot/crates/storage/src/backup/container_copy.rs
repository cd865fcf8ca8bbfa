//! Stops the backup of a container before its temporary copy fills the system disk.
//!
//! If a running container has no snapshots and the archive goes to `MooseFS` or a NAS, vzdump first
//! copies all its files to `/var/tmp`. The copy cannot be on `MooseFS`, where the root of an
//! unprivileged container could not read the files of its other users.

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use nix::unistd::Pid;

use super::reserve::{has_reserve, report_stopped_backup, terminate};

const TEMPORARY_DIR: &str = "/var/tmp";

/// The task's process id follows, and on Proxmox VE 9 the container's id.
const COPY_PREFIX: &str = "vzdumptmp";

/// Ends only `rsync`. vzdump then resumes the container, deletes the copy, and goes on to the job's
/// other guests, which would never get a backup if the whole task were ended.
pub(crate) fn stop_if_space_is_short(root: &Sysroot) -> Result<()> {
    let mut copies = root.try_list_dir(TEMPORARY_DIR)?;
    copies.retain(|name| name.starts_with(COPY_PREFIX));
    if copies.is_empty() || has_reserve(root, TEMPORARY_DIR)? {
        return Ok(());
    }

    for name in copies {
        let copy = format!("{TEMPORARY_DIR}/{name}");
        let writers = writers_of(root, &copy);
        if writers.is_empty() {
            continue;
        }

        for writer in writers {
            // The processes of one rsync end together.
            terminate(writer).with_context(|| format!("stopping the copy to {copy}"))?;
        }
        report_stopped_backup(
            root,
            copy,
            "a container's backup was stopped before its temporary copy filled the system disk",
            "the job's log names the container: set `tmpdir` in /etc/vzdump.conf to a larger local disk, or back it up in stop mode",
        )?;
    }
    Ok(())
}

/// The processes of the `rsync` whose destination is `copy`.
fn writers_of(root: &Sysroot, copy: &str) -> Vec<Pid> {
    root.find_processes(|argv| {
        let destination = argv.iter().rfind(|argument| !argument.is_empty());
        argv[0] == "rsync" && destination.is_some_and(|path| path.trim_end_matches('/') == copy)
    })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::*;

    #[test]
    fn only_the_rsync_that_writes_the_copy_is_stopped() {
        for (command, is_stopped) in [
            ("rsync -aH /proc/9/root/./ /var/tmp/vzdumptmp7_110 ", true),
            ("rsync -aH /proc/9/root/./ /var/tmp/vzdumptmp7_110/ ", true),
            ("rsync -aH /proc/9/root/./ /big/vzdumptmp7_110/ ", false),
            ("rsync -a /var/tmp/vzdumptmp7_110 /mnt/rescue ", false),
            ("tar cpf - --directory /var/tmp/vzdumptmp7_110 ", false),
        ] {
            let tree = Tree::from_text("/proc/\n");
            put(
                &tree.root().path("/proc/8/cmdline"),
                command.replace(' ', "\0"),
            );
            let writers = writers_of(&tree.root(), "/var/tmp/vzdumptmp7_110");
            assert_eq!(writers.len(), usize::from(is_stopped), "{command}");
        }
    }
}
