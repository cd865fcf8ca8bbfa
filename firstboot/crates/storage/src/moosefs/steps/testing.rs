//! A fake node that simulates each dialect of `MooseFS` as docs/dev/facts.md 18 describes it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};

use cias_host::runner::Output;
use cias_host::testing::Tree;
use cias_host::testing::cluster::join;
use cias_platform::programs::Fake;
use cias_site::testing::example_site;
use cias_state::role::MasterRole;
use cias_state::testing;
use nix::sys::stat::{major, minor};

use super::super::account::{daemon_account, is_owned_by};
use super::super::config_file::normalized_lines;
use super::super::data_disks::is_read_only;
use super::super::mount_point::MFS_MOUNT_POINT;
use super::super::{MFS_DATA_DIR, metadata, web};
use super::*;

pub(super) const VIP: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 254);

/// The process id of the web view.
const WEB_VIEW_PID: &str = "77";

#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an independent fact of the machine"
)]
pub(super) struct SimulatedState {
    pub(super) running: BTreeSet<&'static str>,
    pub(super) is_immutable: bool,
    pub(super) has_vip: bool,
    /// The VIP leaves while the web view is being started.
    pub(super) loses_vip_at_web_start: bool,
    /// The process behind the mount has ended.
    pub(super) is_mount_dead: bool,
    /// The metadata server refuses this node's chunkserver.
    pub(super) is_refused: bool,
    /// Another node runs the metadata server. For tests of a node that is not the founder.
    pub(super) has_remote_master: bool,
    pub(super) is_remote_restorable: bool,
    pub(super) is_web_view_running: bool,
    pub(super) has_chunks: bool,
    pub(super) changes: u64,
    pub(super) goal: u8,
    /// The storage classes that were added to those of a new file system of version 4.
    pub(super) classes: Vec<String>,
    pub(super) trash_time: u32,
    /// How many more mounts the metadata server refuses.
    pub(super) refusals: u32,
    pub(super) other_chunkservers: Vec<Chunkserver>,
}

pub(super) struct FakeNode {
    pub(super) tree: Tree,
    pub(super) dialect: &'static Dialect,
    pub(super) state: Mutex<SimulatedState>,
}

fn output(code: i32, stdout: &str, stderr: &str) -> Output {
    Output {
        code,
        stdout: stdout.into(),
        stderr: stderr.into(),
    }
}

impl FakeNode {
    fn is_v1_6(&self) -> bool {
        self.dialect.version == "1.6.27"
    }

    fn is_shipped(&self) -> bool {
        self.dialect.version == "4."
    }

    /// The line of `/proc/mounts` on kernel 2.6.32.
    fn mount_line(&self) -> &'static str {
        if self.is_v1_6() {
            "cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n"
        } else {
            "mfs#cias-pve-master:9421 /mnt/mfs fuse rw 0 0\n"
        }
    }

    /// Simulates the tools of version 4 whose output differs from 3.0.
    fn answer_of_version_4(words: &[&str], state: &mut SimulatedState) -> Option<Output> {
        let last = *words.last().unwrap();
        let mut classes = vec!["2CP", "3CP", "EC4+1", "EC8+1"];
        classes.extend(state.classes.iter().map(String::as_str));

        let printed = match words[0] {
            "mfsgetsclass" => format!("{last}: {}CP\n", state.goal),
            "mfslistsclass" => classes.join("\n"),
            "mfsgettrashtime" if words[1] != "-r" => format!(
                "mfsgettrashtime is deprecated, use mfsgettrashretention instead\n{last}: {}\n",
                state.trash_time
            ),
            "mfscreatesclass" => {
                state.classes.push(last.to_owned());
                format!("storage class make {last}: ok\n")
            }
            "mfsxchgsclass" | "mfssetgoal" if !classes.contains(&words[words.len() - 2]) => {
                return Some(output(1, &format!("{last}: No such class\n"), ""));
            }
            "mfsxchgsclass" if words[2] == format!("{}CP", state.goal) => {
                state.goal = words[3].trim_end_matches("CP").parse().unwrap();
                state.changes += 1;
                String::new()
            }
            _ => return None,
        };
        Some(output(0, &printed, ""))
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(
            self.tree.root().path(&format!("{MFS_DATA_DIR}/{name}")),
            bytes,
        )
        .unwrap();
    }

    fn metadata_file(&self, version: u64) -> Vec<u8> {
        match (self.is_v1_6(), version) {
            (true, _) => [b"MFSM 1.5\0\0\0\x01", &version.to_be_bytes()[..], &[0; 75]].concat(),
            (false, 0) => metadata::EMPTY_METADATA.to_vec(),
            (false, _) => [
                b"MFSM 2.0",
                &version.to_be_bytes()[..],
                &[0; 59],
                b"[MFS EOF MARKER]",
            ]
            .concat(),
        }
    }

    /// The output of a daemon that exits at once. Each needs a data directory that its account
    /// owns, and 1.6.27's chunkserver fails on a read-only disk without `*`.
    fn start_failure(&self, name: &str) -> Option<Output> {
        let root = self.tree.root();
        if !is_owned_by(&root, MFS_DATA_DIR, daemon_account(&root).unwrap()) {
            return Some(output(
                1,
                "",
                "can't create lockfile in working directory: EACCES (Permission denied)",
            ));
        }
        let disks = root.read_text("/etc/mfs/mfshdd.cfg").unwrap_or_default();
        let has_read_only_disk = normalized_lines(&disks)
            .iter()
            .any(|disk| is_read_only(&root, disk));
        if self.is_v1_6() && name == "mfschunkserver" && has_read_only_disk {
            return Some(output(
                1,
                "",
                "hdd space manager: can't create lock file: EROFS (Read-only file system)",
            ));
        }
        None
    }

    pub(super) fn run_mfsmaster(&self, action: &str, state: &mut SimulatedState) -> Output {
        let data_path = |name: &str| self.tree.root().path(&format!("{MFS_DATA_DIR}/{name}"));
        match action {
            "start" if !data_path(metadata::SAVED_FILE).exists() => {
                return output(1, "", "can't find metadata.mfs - try using option '-a'");
            }
            "start" => {
                fs::rename(
                    data_path(metadata::SAVED_FILE),
                    data_path(metadata::RUNNING_FILE),
                )
                .unwrap();
                if state.changes == 0 {
                    self.write(metadata::RUNNING_FILE, &self.metadata_file(0));
                }
                state.running.insert("mfsmaster");
            }
            "stop" => {
                state.running.remove("mfsmaster");
                let directories = self.tree.root().list_dir("/mnt/mfs").len();
                state.changes += u64::try_from(directories).unwrap();
                self.write(metadata::SAVED_FILE, &self.metadata_file(state.changes));
            }
            _ => {}
        }
        Output::default()
    }

    /// Starts the metalogger, which fetches the metadata. 3.0 does not keep an empty file system.
    fn start_metalogger(&self, state: &mut SimulatedState) {
        state.running.insert("mfsmetalogger");
        let running = self
            .tree
            .root()
            .path(&format!("{MFS_DATA_DIR}/{}", metadata::RUNNING_FILE));
        let is_here = state.running.contains("mfsmaster");
        let base = if is_here {
            fs::read(running).ok()
        } else {
            None
        };
        let base = base.or_else(|| state.is_remote_restorable.then(|| self.metadata_file(7)));
        if let Some(base) = base.filter(|base| self.is_v1_6() || base != metadata::EMPTY_METADATA) {
            self.write(metadata::METALOGGER_FILE, &base);
        }
    }

    fn answer(&self, line: &str) -> Output {
        let mut state = self.state.lock().unwrap();
        let state = &mut *state;
        let words: Vec<&str> = line.split(' ').collect();
        let last = *words.last().unwrap();

        if let ("mfsmaster" | "mfsmetalogger" | "mfschunkserver", "start" | "restart") =
            (words[0], last)
            && let Some(refusal) = self.start_failure(words[0])
        {
            return refusal;
        }
        if self.is_shipped()
            && let Some(answer) = Self::answer_of_version_4(&words, state)
        {
            return answer;
        }

        match (words[0], last) {
            (name @ ("mfsmaster" | "mfsmetalogger" | "mfschunkserver"), "test") => {
                let is_running = state.running.contains(name);
                let message = if is_running {
                    format!("{name} pid: 77")
                } else {
                    format!("{name} is not running")
                };
                return output(i32::from(is_running == self.is_v1_6()), "", &message);
            }
            ("mfsmaster", action) => return self.run_mfsmaster(action, state),
            ("mfsmetalogger", "start" | "restart") => self.start_metalogger(state),
            ("mfschunkserver", "start") => {
                state.running.insert("mfschunkserver");
            }
            ("chattr", _) => state.is_immutable = true,
            ("lsattr", path) => {
                let flags = if state.is_immutable {
                    "----i--------e--"
                } else {
                    "-------------e--"
                };
                return output(0, &format!("{flags} {path}\n"), "");
            }
            ("mfsmount", _) if state.refusals > 0 => {
                state.refusals -= 1;
                return output(1, "", "error receiving data from mfsmaster: Unknown error");
            }
            ("mfsmount", _) => {
                assert!(state.is_immutable, "{line}");
                let mounts = self.tree.root().read_text("/proc/mounts").unwrap();
                let new = mounts + self.mount_line();
                fs::write(self.tree.root().path("/proc/mounts"), new).unwrap();
            }
            ("mfsgetgoal", path) => return output(0, &format!("{path}: {}\n", state.goal), ""),
            ("mfsgettrashtime", path) if words[1] == "-r" => {
                let row = format!(" directories with trashtime {} : 1", state.trash_time);
                return output(0, &format!("{path}:\n{row}\n"), "");
            }
            ("mfsgettrashtime", path) => {
                return output(0, &format!("{path}: {}\n", state.trash_time), "");
            }
            ("mfssetgoal", _) => {
                state.goal = words[2].trim_end_matches('+').parse().unwrap();
                state.changes += 1;
            }
            ("mfssettrashtime", _) => {
                state.trash_time = words[2].parse().unwrap();
                state.changes += 1;
            }
            ("umount", _) => {
                state.is_mount_dead = false;
                let mounts = self.tree.root().read_text("/proc/mounts").unwrap();
                let left: String = mounts
                    .split_inclusive('\n')
                    .filter(|line| !line.contains(" /mnt/mfs "))
                    .collect();
                fs::write(self.tree.root().path("/proc/mounts"), left).unwrap();
            }
            ("kill", WEB_VIEW_PID) => {
                state.is_web_view_running = false;
                set_web_view_lock_holder(&self.tree.root(), None);
            }
            ("start-stop-daemon", _) => {
                state.is_web_view_running = true;
                set_web_view_lock_holder(&self.tree.root(), WEB_VIEW_PID.parse().ok());
                state.has_vip &= !state.loses_vip_at_web_start;
            }
            _ => {}
        }
        Output::default()
    }
}

impl NodeProbe for FakeNode {
    fn has_chunks(&self, _: &Sysroot, _: &Site) -> Result<bool> {
        Ok(self.state.lock().unwrap().has_chunks)
    }

    fn has_address(&self, address: Ipv4Addr) -> Result<bool> {
        Ok(address == VIP && self.state.lock().unwrap().has_vip)
    }

    fn is_port_open(&self, address: Ipv4Addr, port: u16) -> bool {
        let state = self.state.lock().unwrap();
        match port {
            9425 => address == Ipv4Addr::LOCALHOST && state.is_web_view_running,
            9421 => {
                address == VIP && (state.running.contains("mfsmaster") || state.has_remote_master)
            }
            _ => false,
        }
    }

    fn is_mount_dead(&self, path: &Path) -> bool {
        assert_eq!(path, self.tree.root().path(MFS_MOUNT_POINT));
        self.state.lock().unwrap().is_mount_dead
    }

    fn chunkservers(&self, dialect: &Dialect, address: Ipv4Addr) -> Result<Vec<Chunkserver>> {
        assert_eq!((dialect.version, address), (self.dialect.version, VIP));
        let state = self.state.lock().unwrap();
        let mut all = state.other_chunkservers.clone();
        if state.running.contains("mfschunkserver") && !state.is_refused {
            all.push(Chunkserver {
                address: [10, 254, 0, 1].into(),
                is_connected: true,
            });
        }
        Ok(all)
    }
}

/// The mounts before `MooseFS` is mounted: the data disks.
pub(super) const DATA_DISK_MOUNTS: &str =
    "/dev/vdb /data/disk1 ext3 rw 0 0\n/dev/vdc /data/disk2 ext3 rw 0 0\n";

/// A cluster node with the packages of a dialect and two data disks.
pub(super) fn fake_node(dialect: &'static Dialect) -> Arc<FakeNode> {
    let user = nix::unistd::getuid();
    let group = nix::unistd::getgid();
    let boot_script = dialect
        .init_scripts
        .first()
        .map_or_else(String::new, |script| {
            format!("/etc/init.d/{script} = x\n/etc/rc2.d/S20{script} -> ../init.d/{script}\n")
        });
    let tree = Tree::from_text(&format!(
        "/etc/passwd = root:x:0:0:::\\nmfs:x:{user}:{group}::/var/lib/mfs:/bin/false\n\
         /etc/hosts = 127.0.0.1 localhost\\n10.254.0.254 cias-pve-master\n\
         /proc/self/mountinfo = 15 1 253:1 / / rw - ext3 /dev/vda1 rw\\n16 15 253:16 / /data/disk1 rw - ext3 /dev/vdb rw\\n17 15 253:32 / /data/disk2 rw - ext3 /dev/vdc rw\n\
         /etc/fstab = UUID=1 /data/disk1 ext3 noatime 0 0\\nUUID=2 /data/disk2 ext3 noatime 0 0\n\
         /proc/swaps = Filename\n\
         /sys/block/vdb/device -> ../../devices/pci0000:00/0000:00:05.0/virtio2\n/sys/devices/pci0000:00/0000:00:05.0/virtio2/\n\
         /sys/block/vdb/dev = 253:16\n/sys/block/vdb/size = 209715200\n\
         /sys/block/vdc/device -> ../../devices/pci0000:00/0000:00:06.0/virtio3\n/sys/devices/pci0000:00/0000:00:06.0/virtio3/\n\
         /sys/block/vdc/dev = 253:32\n/sys/block/vdc/size = 104857600\n\
         /dev/\n/data/disk1/\n/data/disk2/\n/var/lib/cias/\n\
         /var/lib/mfs/metadata.mfs.empty = MFSM NEW\n/usr/sbin/mfsmaster = x\n/usr/sbin/mfscgiserv = x\n{boot_script}"
    ));
    join(tree.path(), "pve-rack-a-0-1", 1, &[("pve-rack-a-0-1", 1)]);

    let version = match dialect.version {
        "4." => "4.57.5-1+cias5",
        "3.0." => "3.0.117-1",
        _ => "1.6.27-5",
    };
    let status = crate::testing::dpkg_status(dialect, version);
    fs::create_dir_all(tree.root().path("/var/lib/dpkg")).unwrap();
    fs::write(tree.root().path("/var/lib/dpkg/status"), status).unwrap();
    fs::write(tree.root().path("/proc/mounts"), DATA_DISK_MOUNTS).unwrap();

    // The goal of a new file system. The trash time differs from the site's, so that the step must
    // set it.
    let goal = if dialect.version == "1.6.27" { 1 } else { 2 };
    let state = SimulatedState {
        goal,
        trash_time: 604_800,
        has_vip: true,
        ..SimulatedState::default()
    };
    Arc::new(FakeNode {
        tree,
        dialect,
        state: Mutex::new(state),
    })
}

pub(super) fn fake_runner(world: &Arc<FakeNode>) -> Fake {
    let all = world.clone();
    let root = world.tree.root();
    let script = world
        .dialect
        .init_scripts
        .first()
        .copied()
        .unwrap_or_default();
    Fake::default()
        .does("update-rc.d", move || {
            let at = |name: &str| root.path(&format!("/etc/rc2.d/{name}{script}"));
            let _ = fs::rename(at("S20"), at("K80"));
        })
        .answers("", move |line| all.answer(line))
}

/// Runs all steps as the engine does, [`ProtectMountPoint`] first. Returns the commands, leaving
/// out queries.
pub(super) fn run_steps(
    world: &Arc<FakeNode>,
    is_master: bool,
    fake: &Fake,
) -> Result<Vec<String>> {
    let role = if is_master {
        MasterRole::Founder
    } else {
        MasterRole::NotMaster
    };
    let node = context(world, role);

    let system = fake.on(world.tree.root());
    let protect: Box<dyn Step> = Box::new(ProtectMountPoint);
    for step in [protect].into_iter().chain(steps_for(&node)) {
        testing::run_step_to_completion(step.as_ref(), &system)?;
    }
    Ok(changing_commands(world, fake))
}

pub(super) fn is_query(line: &str) -> bool {
    line.ends_with(" test")
        || ["lsattr", "mfsget", "mfslist", "udevadm"]
            .iter()
            .any(|action| line.starts_with(action))
}

pub(super) fn changing_commands(world: &FakeNode, fake: &Fake) -> Vec<String> {
    let root = world.tree.path().display().to_string();
    let lines = fake.lines().into_iter().filter(|line| !is_query(line));
    lines.map(|line| line.replace(&root, "")).collect()
}

pub(super) fn provision(world: &Arc<FakeNode>, is_master: bool) -> Vec<String> {
    run_steps(world, is_master, &fake_runner(world)).unwrap()
}

/// Reboots the node: nothing runs, and only the data disks are mounted.
pub(super) fn reboot(world: &FakeNode, is_clean: bool) {
    let mut state = world.state.lock().unwrap();
    if is_clean && state.running.contains("mfsmaster") {
        world.run_mfsmaster("stop", &mut state);
    }
    state.running.clear();
    state.is_web_view_running = false;
    state.is_mount_dead = false;
    let root = world.tree.root();
    set_web_view_lock_holder(&root, None);
    fs::write(root.path("/proc/mounts"), DATA_DISK_MOUNTS).unwrap();
    let _ = fs::remove_dir_all(root.path("/run/cias"));
    // What was created in `MooseFS` is not in the directory below the mount.
    for name in root.list_dir("/mnt/mfs") {
        fs::remove_dir(root.path(&format!("/mnt/mfs/{name}"))).unwrap();
    }
}

/// Makes the kernel's list say that `process`, or nobody, holds the lock. Creates the locked file
/// if necessary.
pub(crate) fn set_web_view_lock_holder(root: &Sysroot, process: Option<u32>) {
    let line = process.map(|process| {
        let path = root.path(web::LOCK_FILE);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(&path)
            .unwrap();
        let file = fs::metadata(path).unwrap();
        let major = major(file.dev());
        let minor = minor(file.dev());
        format!(
            "1: FLOCK  ADVISORY  WRITE {process} {major:02x}:{minor:02x}:{} 0 EOF\n",
            file.ino()
        )
    });
    fs::write(root.path("/proc/locks"), line.unwrap_or_default()).unwrap();
}

/// The founder of the example's site, in `world`.
pub(super) fn context(world: &Arc<FakeNode>, role: MasterRole) -> MooseFsNode {
    MooseFsNode {
        node: Node::example(example_site()).on(world.tree.root()),
        role,
        probe: world.clone(),
    }
}
