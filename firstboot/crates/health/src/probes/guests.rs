//! Guests that cannot write although their node can. No storage is touched.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_guests::local::processes;
use cias_host::system::{Sysroot, System};
use cias_host::{mounts, proc_link};
use cias_status_page::problem::{FindingKind, Problem};
use nix::unistd::Pid;

use super::{Check, Outcome, ProbedNode, failed, pending};

/// The threads that wait, each with its count of context switches, which rises with every wait.
type ThreadWaits = BTreeSet<(String, String)>;

/// Finds VMs with a thread that stays in one wait for storage, as for a locked chunk.
#[derive(Default)]
pub(super) struct WaitingGuests {
    last_waits: BTreeMap<Pid, ThreadWaits>,
}

impl Check for WaitingGuests {
    fn run(&mut self, system: &System, _: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let waits_before = std::mem::take(&mut self.last_waits);
        let vms = processes::running(root);
        if vms.is_empty() {
            return Ok(None);
        }
        let frozen = ElectorView::read_last(root).map(|view| view.fencing.frozen);

        let mut problems = Vec::new();
        for (vm, process) in vms {
            let id = format!("waits:{vm}");
            // Fencing has its own finding and mail.
            if frozen.as_ref().is_some_and(|frozen| frozen.contains(&vm)) {
                problems.push(pending(id, format!("VM {vm} is frozen")));
                continue;
            }

            let waits = thread_waits(root, process);
            // A VM that has just started or thawed has not shown yet that its waits end.
            let before = waits_before.get(&process).unwrap_or(&waits);
            if !waits.is_disjoint(before) {
                let message = format!(
                    "VM {vm} cannot write: its process is stopped, or waits for a disk without progress"
                );
                problems.push(
                    failed(id, message).with_command(format!("ps -Lo stat,wchan:30 {process}")),
                );
            }
            self.last_waits.insert(process, waits);
        }
        Ok(Some(problems))
    }
}

fn thread_waits(root: &Sysroot, process: Pid) -> ThreadWaits {
    let mut waits = ThreadWaits::new();
    for thread in root.list_dir(&format!("/proc/{process}/task")) {
        // A thread may end at any moment.
        let read = |file| {
            root.read_trimmed(&format!("/proc/{process}/task/{thread}/{file}"))
                .unwrap_or_default()
        };
        let status = read("status");
        let field = |name| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            value.unwrap_or_default().trim()
        };

        // A signal can interrupt the wait for FUSE, so that has the state of any other sleep.
        let is_fuse =
            |function: &str| function.contains("fuse") || function.contains("wait_answer");
        if field("State:").starts_with(['D', 'T']) || is_fuse(&read("wchan")) {
            waits.insert((thread, field("voluntary_ctxt_switches:").to_owned()));
        }
    }
    waits
}

/// Finds guests that still have their disks on a mount that was replaced.
pub(super) fn check_lost_mounts(system: &System, _: &ProbedNode) -> Outcome {
    let root = &system.root;
    let paths = files_of_guests(root);
    if paths.is_empty() {
        return None;
    }

    let guests: BTreeSet<u32> = paths
        .iter()
        .filter_map(|path| guest_of_lost_file(root, path))
        .collect();
    let problem = |id| {
        let message = format!(
            "guest {id} needs a restart: it has lost its disk when the storage was remounted, so stop and start it"
        );
        failed(format!("restart:{id}"), message)
    };
    Some(guests.into_iter().map(problem).collect())
}

/// The open files of VMs, the images of LXC containers, and the directories of OpenVZ containers.
fn files_of_guests(root: &Sysroot) -> Vec<String> {
    let mut paths = Vec::new();
    for process in processes::running(root).into_values() {
        let directory = format!("/proc/{process}/fd");
        for descriptor in root.list_dir(&directory) {
            let target = proc_link::target(&root.path(&directory).join(descriptor));
            paths.extend(target.map(|path| path.display().to_string()));
        }
    }
    for device in root.list_dir("/sys/block") {
        paths.extend(root.read_trimmed(&format!("/sys/block/{device}/loop/backing_file")));
    }
    let containers = mounts::all(root)
        .into_iter()
        .filter(|it| it.fs_type == "simfs");
    paths.extend(containers.map(|mount| mount.source));
    paths
}

/// The kernel names a file on a detached mount without the mount point, as `/a/images/101/disk`.
fn guest_of_lost_file(root: &Sysroot, path: &str) -> Option<u32> {
    let names: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    let owner = names
        .windows(2)
        .find(|pair| ["images", "private"].contains(&pair[0]))?;
    let is_attached = root.exists(&format!("/{}", names[0]));
    owner[1].parse().ok().filter(|_| !is_attached)
}

/// Names the guests that fencing has frozen on this node, and why.
pub(super) fn check_frozen(system: &System, _: &ProbedNode) -> Option<Problem> {
    let view = ElectorView::read_last(&system.root)?;
    let ids: Vec<String> = view.fencing.frozen.iter().map(u32::to_string).collect();
    let subject = match &ids[..] {
        [] => return None,
        [id] => format!("guest {id} is"),
        _ => format!("guests {} are", ids.join(", ")),
    };
    let reason = if view.is_fresh() {
        FailoverReport::read_last(&system.root)
            .stays_frozen
            .unwrap_or_else(|| "the Master is being asked".to_owned())
    } else {
        "its election daemon has stopped".to_owned()
    };
    let message = format!("{subject} FROZEN: {reason}");
    Some(Problem::of_kind(FindingKind::Frozen, "frozen", message))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_a_guests_file_without_its_mount_point_is_lost() {
        let tree = Tree::from_text("/mnt/\n");
        for (path, wanted) in [
            ("/mnt/mfs/a/images/101/vm-101-disk-1.raw", None),
            ("/a/images/101/vm-101-disk-1.raw", Some(101)),
            ("/images/102/vm-102-disk-0.raw", Some(102)),
            ("a/private/103", Some(103)),
            ("/memfd:pc.ram", None),
        ] {
            assert_eq!(guest_of_lost_file(&tree.root(), path), wanted, "{path}");
        }
    }
}
