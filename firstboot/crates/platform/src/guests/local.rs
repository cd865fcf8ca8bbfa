//! This node's own guests: which start at boot and in what order, and which run
//! (docs/dev/facts.md 8).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use nix::unistd::Pid;

use super::settings::GuestSettings;
use super::{GuestKind, commands, ha};
use crate::pmxcfs::{self, STORAGE_CFG};
use crate::storage::{self, MOOSEFS_MOUNT_POINT, Storage};
use crate::{capabilities, init};

/// How long `list` may take on a busy node.
const LIST_TIMEOUT: Duration = Duration::from_mins(2);

/// How long Proxmox VE waits after starting a VM that does not set a delay itself.
const DEFAULT_STARTUP_DELAY: Duration = Duration::from_secs(3);

/// The name of Proxmox VE's task that starts all guests.
const START_ALL_TASK: &str = "startall";

/// The names of Proxmox VE's tasks that stop one guest.
const STOP_TASKS: [&str; 5] = ["qmshutdown", "qmstop", "qmsuspend", "vzshutdown", "vzstop"];

/// The names of its tasks that create, migrate or restore one guest.
const MOVE_TASKS: [&str; 6] = [
    "qmcreate",
    "qmigrate",
    "qmrestore",
    "vzcreate",
    "vzmigrate",
    "vzrestore",
];

/// What the programs of Proxmox VE print on standard error when they cannot reach pmxcfs.
const PMXCFS_UNREACHABLE: &str = "ipcc_send_rec failed";

/// The directory with the pid file of each VM.
pub const VM_PID_DIR: &str = "/var/run/qemu-server";

/// The kernel's table of running containers, which `pvectl` reads too.
const RUNNING_CONTAINERS: &str = "/proc/vz/vestat";

/// Has a control group for each LXC container that runs.
const LXC_CONTROL_GROUPS: &str = "/sys/fs/cgroup/lxc";

/// vzdump holds a lock on this file while it runs.
pub const VZDUMP_LOCK_FILE: &str = "/var/run/vzdump.lock";

/// A guest of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct LocalGuest {
    pub id: u32,
    pub kind: GuestKind,
    /// Whether Proxmox VE starts the guest at boot. One that HA manages does not count.
    pub starts_at_boot: bool,
    /// Guests with a lower number start first.
    pub(crate) startup_order: u32,
    /// How long to wait after the guest's start.
    pub startup_delay: Duration,
    /// Whether the guest needs a file on `MooseFS`.
    pub is_on_moosefs: bool,
    /// Whether the guest needs the cluster's own Ceph.
    pub is_on_ceph: bool,
    /// Whether a backup has locked the guest.
    pub is_locked_by_backup: bool,
}

/// This node's guests, in the order in which Proxmox VE starts them.
pub fn local_guests(root: &Sysroot) -> Result<Vec<LocalGuest>> {
    let storage_cfg = files::read_editable(&root.path(STORAGE_CFG))?.unwrap_or_default();
    let storages = storage::parse_storage_cfg(&storage_cfg);
    let managed_by_ha = ha::managed_guests(root)?;

    let mut guests = Vec::new();
    for kind in GuestKind::ALL {
        let directory = kind.local_config_dir();
        for name in root.try_list_dir(&directory)? {
            let Some(id) = name.strip_suffix(".conf").and_then(|id| id.parse().ok()) else {
                continue;
            };
            let settings = GuestSettings::read(root, kind, &format!("{directory}/{name}"))?;
            let startup = settings.startup();
            let default_delay = match kind {
                GuestKind::Vm => DEFAULT_STARTUP_DELAY,
                GuestKind::OpenVz | GuestKind::Lxc => Duration::ZERO,
            };
            let uses = |matches: fn(&Storage) -> bool| {
                words_in_use(&settings)
                    .filter_map(|word| storages.get(word.split_once(':')?.0))
                    .any(matches)
            };
            guests.push(LocalGuest {
                id,
                kind,
                starts_at_boot: settings.starts_at_boot() && !managed_by_ha.contains(&id),
                startup_order: startup.order.unwrap_or(u32::MAX),
                startup_delay: startup.delay.unwrap_or(default_delay),
                is_on_moosefs: uses(is_moosefs_storage)
                    || words_in_use(&settings).any(is_below_moosefs),
                is_on_ceph: uses(is_own_ceph_storage),
                is_locked_by_backup: settings.lock() == Some("backup"),
            });
        }
    }

    guests.sort_by_key(|guest| (guest.startup_order, guest.id));
    Ok(guests)
}

pub fn is_moosefs_storage(storage: &Storage) -> bool {
    storage
        .directory()
        .is_some_and(|directory| directory == MOOSEFS_MOUNT_POINT || is_below_moosefs(directory))
}

/// A storage on another cluster's Ceph names that cluster's monitors.
pub fn is_own_ceph_storage(storage: &Storage) -> bool {
    ["rbd", "cephfs"].contains(&storage.kind.as_str())
        && !storage.properties.contains_key("monhost")
}

/// The words of all settings, `args` included, that may name a file. Detached disks do not count.
fn words_in_use(settings: &GuestSettings) -> impl Iterator<Item = &str> {
    settings
        .entries()
        .filter(|(key, _)| !key.starts_with("unused"))
        .flat_map(|(_, value)| value.split([' ', ',', '=', '"']))
}

fn is_below_moosefs(path: &str) -> bool {
    path.strip_prefix(MOOSEFS_MOUNT_POINT)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// The pid file of VM `id`, on which QEMU holds a lock for as long as it lives.
pub fn vm_pid_file(id: u32) -> String {
    format!("{VM_PID_DIR}/{id}.pid")
}

/// Whether Proxmox VE is starting guests, or about to. It may pause for minutes between two, and
/// nobody else may start the next one meanwhile.
pub fn are_guests_being_started(system: &System) -> Result<bool> {
    let root = &system.root;
    // The word is in the command line of `pvesh` and in the title of its task.
    let tasks = root.find_processes(|words| words.iter().any(|word| word.contains(START_ALL_TASK)));
    let service = capabilities::of(root).guests_service;
    Ok(!tasks.is_empty() || init::of(root).is_start_pending(system, service)?)
}

/// Whether Proxmox VE is stopping a guest, which may take minutes.
pub fn is_being_stopped(root: &Sysroot, id: u32) -> bool {
    has_task(root, &STOP_TASKS, id)
}

/// Whether Proxmox VE is creating, migrating, restoring or stopping a guest on this node. Its programs
/// run on when the one that has called them is killed.
pub fn is_being_moved(root: &Sysroot, id: u32) -> bool {
    let id_argument = id.to_string();
    // The programs are scripts, so their names follow those of Perl and its options.
    let is_call = |pair: &[&str]| match pair[0].rsplit('/').next() {
        Some("qm" | "pct" | "pvectl") => ["migrate", "restore", "shutdown"].contains(&pair[1]),
        Some("qmrestore" | "vzrestore") => true,
        _ => false,
    };
    let is_command = |words: &[&str]| {
        words.windows(2).take(3).any(is_call) && words.contains(&id_argument.as_str())
    };

    !root.find_processes(is_command).is_empty()
        || has_task(root, &MOVE_TASKS, id)
        || is_being_stopped(root, id)
}

fn has_task(root: &Sysroot, names: &[&str], id: u32) -> bool {
    // The title of a task is `task UPID:NODE:PID:START:TIME:NAME:ID:USER:`.
    let markers: Vec<String> = names.iter().map(|task| format!(":{task}:{id}:")).collect();
    let is_task = |words: &[&str]| {
        let title = words.join(" ");
        title.starts_with("task UPID:") && markers.iter().any(|marker| title.contains(marker))
    };
    !root.find_processes(is_task).is_empty()
}

/// The guests of that kind that run on this node.
///
/// `qm list` and `pvectl list` alone cannot be trusted: without pmxcfs they succeed and list
/// nothing, and they leave out a guest whose configuration is on another node.
pub fn running_guests(system: &System, kind: GuestKind) -> Result<BTreeSet<u32>> {
    if kind.is_container() && kind != capabilities::of(&system.root).container_kind {
        return Ok(BTreeSet::new());
    }

    let output = system
        .runner
        .run(&commands::list(kind).timeout(LIST_TIMEOUT))?;
    if output.stderr.contains(PMXCFS_UNREACHABLE) {
        return Err(ErrorClass::TryLater.error(
            "Proxmox VE cannot list the guests, because pmxcfs does not answer: `cias doctor` shows why",
        ));
    }
    pmxcfs::require_mounted(&system.root)?;

    let mut guests = parse_running(&output.stdout, kind);
    guests.extend(guests_with_processes(&system.root, kind));
    Ok(guests)
}

/// The process of each VM, by guest id. It is found by QEMU's lock on its pid file, because the
/// number in that file may belong to another process by now.
pub fn vm_processes(root: &Sysroot) -> BTreeMap<u32, Pid> {
    let mut processes = BTreeMap::new();
    for name in root.list_dir(VM_PID_DIR) {
        if let Some(id) = name.strip_suffix(".pid").and_then(|id| id.parse().ok())
            && let Some(process) = files::lock_holder(&root.path(&format!("{VM_PID_DIR}/{name}")))
        {
            processes.insert(id, process);
        }
    }
    processes
}

/// The guests of that kind that have processes on this node, whoever owns them. This does not read
/// `/etc/pve`.
pub fn guests_with_processes(root: &Sysroot, kind: GuestKind) -> BTreeSet<u32> {
    match kind {
        GuestKind::Vm => vm_processes(root).into_keys().collect(),
        GuestKind::OpenVz => {
            let table = root.read_trimmed(RUNNING_CONTAINERS).unwrap_or_default();
            let ids = table
                .lines()
                .filter_map(|line| line.split_whitespace().next()?.parse().ok());
            // Number 0 is the host.
            ids.filter(|id| *id != 0).collect()
        }
        GuestKind::Lxc => {
            // A container that has crashed or failed to start may leave its group behind.
            let is_empty = |id: &u32| {
                root.read_trimmed(&format!("{LXC_CONTROL_GROUPS}/{id}/cgroup.events"))
                    .is_some_and(|events| events.contains("populated 0"))
            };

            let groups = root.list_dir(LXC_CONTROL_GROUPS);
            let ids = groups.iter().filter_map(|id| id.parse().ok());
            ids.filter(|id| !is_empty(id)).collect()
        }
    }
}

/// Whether a guest that [`guests_with_processes`] leaves out is known to be off. For `OpenVZ` that
/// takes the kernel's table of containers.
pub fn can_see_processes(root: &Sysroot, kind: GuestKind) -> bool {
    kind != GuestKind::OpenVz || root.read_trimmed(RUNNING_CONTAINERS).is_some()
}

/// The containers that have processes on this node, of the kind that the platform has.
pub fn containers_with_processes(root: &Sysroot) -> BTreeSet<u32> {
    guests_with_processes(root, capabilities::of(root).container_kind)
}

fn parse_running(list: &str, kind: GuestKind) -> BTreeSet<u32> {
    let mut running = BTreeSet::new();
    for line in list.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        // Where the name comes first, the status is counted from the end, since a name may be missing.
        let status = match kind {
            GuestKind::Vm => columns.iter().rev().nth(3),
            GuestKind::OpenVz => columns.iter().rev().nth(2),
            GuestKind::Lxc => columns.get(1),
        };
        if status == Some(&"running")
            && let Ok(id) = columns[0].parse()
        {
            running.insert(id);
        }
    }
    running
}

#[cfg(test)]
mod tests {
    use cias_host::runner::Output;
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::{Fake, Pve9Fake};

    const STORAGES: &str = "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\ndir: disk\\n\\tpath /mnt/mfs2\n";

    #[test]
    fn guests_count_as_being_started_while_proxmoxs_unit_waits_for_its_turn() {
        let tree = Tree::from_text("/proc/\n");
        crate::testing::mark_as_pve9(&tree.root());
        for (job, wanted) in [
            ("105 pve-guests.service start waiting", true),
            ("105 pve-guests.service stop running", false),
            ("", false),
        ] {
            let fake = Pve9Fake::default().prints("systemctl list-jobs pve-guests.service", job);
            let found = are_guests_being_started(&fake.on(tree.root())).unwrap();
            assert_eq!(found, wanted, "{job}");
        }
    }

    fn read_guest(config: &str, kind: GuestKind) -> LocalGuest {
        let tree = Tree::from_text(&format!(
            "{STORAGES}/etc/pve/local -> nodes/me\n/etc/pve/nodes/me/{}/101.conf = {config}\n",
            kind.dir_name()
        ));
        let [guest] = &local_guests(&tree.root()).unwrap()[..] else {
            panic!("{config}")
        };
        guest.clone()
    }

    #[test]
    fn a_vms_configuration_tells_whether_when_and_from_where_it_starts() {
        let plain = || read_guest("name: web", GuestKind::Vm);
        let seconds = Duration::from_secs;
        assert_eq!(
            (
                plain().starts_at_boot,
                plain().startup_order,
                plain().startup_delay
            ),
            (false, u32::MAX, seconds(3))
        );
        for (config, wanted) in [
            (
                "onboot: 1",
                LocalGuest {
                    starts_at_boot: true,
                    ..plain()
                },
            ),
            ("onboot: 0", plain()),
            ("onboot: 1\\ntemplate: 1", plain()),
            ("#onboot: 1", plain()),
            (
                "name: web\\n\\n[before]\\nonboot: 1\\nlock: backup",
                plain(),
            ),
            (
                "startup: order=2,up=30,down=60",
                LocalGuest {
                    startup_order: 2,
                    startup_delay: seconds(30),
                    ..plain()
                },
            ),
            (
                "startup: 4,up=0",
                LocalGuest {
                    startup_order: 4,
                    startup_delay: seconds(0),
                    ..plain()
                },
            ),
            (
                "lock: backup",
                LocalGuest {
                    is_locked_by_backup: true,
                    ..plain()
                },
            ),
            ("lock: snapshot", plain()),
            (
                "virtio0: a_mfs:101/vm-101-disk-1.qcow2,size=4G",
                LocalGuest {
                    is_on_moosefs: true,
                    ..plain()
                },
            ),
            (
                "ide2: file=a_mfs:iso/x.iso,media=cdrom",
                LocalGuest {
                    is_on_moosefs: true,
                    ..plain()
                },
            ),
            (
                "scsi0: /mnt/mfs/a/x.raw",
                LocalGuest {
                    is_on_moosefs: true,
                    ..plain()
                },
            ),
            ("unused0: a_mfs:101/vm-101-disk-2.qcow2", plain()),
            (
                "virtio0: disk:101/vm-101-disk-1.qcow2\\nide2: none,media=cdrom",
                plain(),
            ),
        ] {
            assert_eq!(read_guest(config, GuestKind::Vm), wanted, "{config}");
        }
    }

    #[test]
    fn a_containers_configuration_tells_whether_when_and_from_where_it_starts() {
        let plain = || read_guest("HOSTNAME=\"web\"", GuestKind::OpenVz);
        assert_eq!(
            (plain().starts_at_boot, plain().startup_delay),
            (false, Duration::ZERO)
        );
        for (config, wanted) in [
            (
                "ONBOOT=\"yes\"\\nBOOTORDER=\"7\"",
                LocalGuest {
                    starts_at_boot: true,
                    startup_order: 7,
                    ..plain()
                },
            ),
            ("ONBOOT=\"no\"", plain()),
            (
                "VE_PRIVATE=\"/mnt/mfs/a/private/101\"",
                LocalGuest {
                    is_on_moosefs: true,
                    ..plain()
                },
            ),
            ("VE_PRIVATE=\"/var/lib/vz/private/101\"", plain()),
        ] {
            assert_eq!(read_guest(config, GuestKind::OpenVz), wanted, "{config}");
        }
    }

    #[test]
    fn guests_come_in_their_order_and_those_of_other_nodes_or_of_rgmanager_do_not_start() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/me\n/etc/pve/nodes/me/qemu-server/101.conf = onboot: 1\n\
             /etc/pve/nodes/me/qemu-server/102.conf = onboot: 1\\nstartup: order=3\n/etc/pve/nodes/me/qemu-server/103.conf.tmp.7 = onboot: 1\n\
             /etc/pve/nodes/me/openvz/100.conf = ONBOOT=\"yes\"\n/etc/pve/nodes/other/qemu-server/104.conf = onboot: 1\n\
             /etc/pve/nodes/me/qemu-server/105.conf = onboot: 1\n\
             /etc/pve/cluster.conf = <rm><pvevm autostart=\"1\" vmid=\"105\"/></rm>\n",
        );
        let all = local_guests(&tree.root()).unwrap();
        let shown: Vec<(u32, bool)> = all
            .iter()
            .map(|guest| (guest.id, guest.starts_at_boot))
            .collect();
        assert_eq!(shown, [(102, true), (100, true), (101, true), (105, false)]);
    }

    #[test]
    fn only_a_command_or_a_task_for_this_guest_counts_as_its_move() {
        for (words, wanted) in [
            ("perl -T /usr/sbin/qm migrate 101 b", true),
            ("qmrestore /a.vma 101", true),
            ("task UPID:a:1:2:3:vzrestore:101:root@pam:", true),
            ("task UPID:a:1:2:3:qmcreate:101:root@pam:", true),
            ("qm migrate 1010 b", false),
            ("kvm -id 101 -name restore", false),
        ] {
            let tree = Tree::from_text("/proc/7/\n");
            std::fs::write(
                tree.root().path("/proc/7/cmdline"),
                words.replace(' ', "\0"),
            )
            .unwrap();
            assert_eq!(is_being_moved(&tree.root(), 101), wanted, "{words}");
        }
    }

    #[test]
    fn an_empty_list_is_not_believed_without_pmxcfs() {
        let warns = |_: &str| Output {
            stderr: format!("{PMXCFS_UNREACHABLE}: Connection refused\n"),
            ..Output::default()
        };
        let stopped = Fake::default()
            .answers("qm", warns)
            .answers("pvectl", warns);
        for (files, fake) in [
            ("/etc/pve/local -> nodes/me\n", &stopped),
            ("/etc/pve/\n", &Fake::default()),
        ] {
            let tree = Tree::from_text(files);
            for kind in [GuestKind::Vm, GuestKind::OpenVz] {
                let error = running_guests(&fake.on(tree.root()), kind).unwrap_err();
                assert_eq!(
                    ErrorClass::of(&error),
                    ErrorClass::TryLater,
                    "{files}: {error:#}"
                );
            }
        }
    }

    #[test]
    fn a_container_that_the_list_leaves_out_still_runs() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/me\n\
             /proc/vz/vestat = Version: 2.2\\n  VEID  user  nice\\n     0  7  0\\n   110  42  0\n",
        );
        let fake = Fake::default().prints("pvectl list", "111 web running 512 4.00\n");
        assert_eq!(
            running_guests(&fake.on(tree.root()), GuestKind::OpenVz).unwrap(),
            BTreeSet::from([110, 111])
        );
    }

    #[test]
    fn lists_are_read_also_with_names_that_are_missing_or_look_like_a_status() {
        let list = "      VMID NAME                 STATUS     MEM(MB)    BOOTDISK(GB) PID       \n\
                    \x20      100 gateway              running    2048              32.00 4711      \n\
                    \x20      101 running              stopped    512                4.00 0         \n";
        assert_eq!(parse_running(list, GuestKind::Vm), BTreeSet::from([100]));
        let list = "      VMID NAME                 STATUS     MEM(MB)    DISK(GB)    \n\
                    \x20      102                      running    512        4.00        \n\
                    \x20      103 running              stopped    512        4.00        \n";
        assert_eq!(
            parse_running(list, GuestKind::OpenVz),
            BTreeSet::from([102])
        );
        assert_eq!(parse_running("", GuestKind::Vm), BTreeSet::new());
    }

    #[test]
    fn no_guest_is_due_while_its_storages_or_its_manager_are_unreadable() {
        for file in [STORAGE_CFG, "/etc/pve/cluster.conf"] {
            let tree = Tree::from_text(&format!("{file}/\n"));
            let error = local_guests(&tree.root()).unwrap_err();
            assert!(error.to_string().contains(file), "{error}");
        }
    }
}
