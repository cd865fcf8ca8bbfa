//! Releases the HA locks that this node held when it lost power or was reset. ha-manager does not
//! recognise them as its own, and would start no guest until they expire, two minutes later
//! (docs/dev/facts-pve-9.md 7).
//!
//! A lock says that its node may still run guests, or manage them. Neither is true of a node that
//! has just booted. But a daemon that loses its lock has its node reset, so this runs only before
//! the daemons' first start.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, logging};
use cias_platform::cluster::ha_fencing;
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha::{self, HaResource};
use cias_platform::guests::{GuestKind, local};
use cias_platform::{command, pmxcfs};

use super::ha_resources::tie_to_node;

/// Exists once the locks may be in use. Each start of an HA daemon creates it, and so does the
/// installation of our package. `/run` lasts as long as the kernel, also through a soft reboot.
const HA_STARTED_MARKER: &str = "/run/cias/ha-started";

/// ha-manager tries every ten seconds, so this many attempts last about as long as a lock.
const ENOUGH_ATTEMPTS: u32 = 10;

/// How long a release is repeated. Writes fail for a moment while further nodes join.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// `cias release-ha-locks`: init starts the HA daemons when it has ended.
pub fn run(root: &Sysroot) -> Result<()> {
    let name = "cias release-ha-locks";
    command::logged(root, name, logging::FIRSTBOOT_LOG, release_once)
}

fn release_once(system: &System) -> Result<()> {
    let root = &system.root;
    if root.try_exists(HA_STARTED_MARKER)? {
        return Ok(());
    }
    files::write(&root.path(HA_STARTED_MARKER), "", 0o644)?;

    let Some(node) = root.link_target_name(pmxcfs::LOCAL_NODE_LINK) else {
        return Ok(());
    };
    let agent_lock = ha_fencing::agent_lock(&node);
    let mut locks = vec![agent_lock.as_str(), ha_fencing::MANAGER_LOCK];
    locks.retain(|lock| pmxcfs::is_locked(root, lock));
    if locks.is_empty() {
        return Ok(());
    }

    // ha-manager has the same test for quorum, and does nothing before it passes.
    Wait::new(system.runner, Duration::MAX)
        .until(|| Ok(pmxcfs::claims_writable(root) || ha_fencing::is_in_demand(root)))?;

    for lock in locks {
        if ha_fencing::is_in_demand(root) || runs_guests(root) {
            log::info!("{lock} is left to expire: the HA manager or a guest has been started");
        } else if lock == agent_lock
            && let Some(id) = guest_with_few_attempts(root)?
        {
            log::info!(
                "{lock} is left to expire: guest {id} could use up its attempts to start before \
                 its storage is back; `ha-manager set {id} --max_restart {ENOUGH_ATTEMPTS}` gives it \
                 enough"
            );
        } else if lock != agent_lock
            && let Some(id) = guest_tied_to_absent_node(root)?
        {
            log::info!("{lock} is left to expire: guest {id} needs its node, which may be booting");
        } else if release(system, lock)? {
            log::info!("released {lock}, which this node held before its boot");
        }
    }
    Ok(())
}

fn runs_guests(root: &Sysroot) -> bool {
    let runs_any = |kind| !local::guests_with_processes(root, kind).is_empty();
    GuestKind::ALL.into_iter().any(runs_any)
}

/// By default ha-manager gives up on a guest within a minute. Waiting for the lock gives the guest's
/// storage two minutes more.
fn guest_with_few_attempts(root: &Sysroot) -> Result<Option<u32>> {
    let resources = ha::resources(root)?;
    let has_few = |it: &HaResource| it.is_to_run && it.max_restart < ENOUGH_ATTEMPTS;
    let mut ids = local::local_guests(root)?.into_iter().map(|guest| guest.id);
    Ok(ids.find(|id| resources.get(id).is_some_and(has_few)))
}

/// A manager that is back early fences a server that only boots slowly two minutes sooner. A guest
/// with a local disk would then start from an old replica, or not at all.
fn guest_tied_to_absent_node(root: &Sysroot) -> Result<Option<u32>> {
    let members = Members::read(root)?.unwrap_or_default();
    for id in ha::ha_manager_guests(root)? {
        if let Some((node, kind)) = config::find_guest(root, id)?
            && !members.is_online(&node)
            && tie_to_node(&GuestConfig::read(root, &kind.config_file(&node, id))?).is_some()
        {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Returns false if the lock is not this node's.
fn release(system: &System, lock: &str) -> Result<bool> {
    let attempt = || pmxcfs::release_own_lock(&system.root, lock);
    let released = Wait::new(system.runner, RELEASE_TIMEOUT).until_some(|| Ok(attempt().ok()))?;
    released.map_or_else(attempt, Ok)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{members, put};
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;

    use super::*;

    const AGENT: &str = "ha_agent_a_lock";
    const OTHER_AGENT: &str = "ha_agent_b_lock";
    const MANAGER: &str = "ha_manager_lock";

    /// The locks that remain on the node `a`, which has just booted and has `more` files.
    fn remaining_locks(more: &str) -> Vec<String> {
        let tree = booted_node(more);
        release_once(&Pve9Fake::default().on(tree.root())).unwrap();
        tree.root().list_dir("/etc/pve/priv/lock")
    }

    fn booted_node(more: &str) -> Tree {
        let tree = Tree::from_text(&format!(
            "/run/cias/\n/etc/pve/local -> nodes/a\n/etc/pve/qemu-server -> nodes/a/qemu-server\n\
             /etc/pve/nodes/a/qemu-server/101.conf = onboot: 1\n/etc/pve/priv/lock/{AGENT}/\n\
             /etc/pve/priv/lock/{OTHER_AGENT}/\n/etc/pve/priv/lock/{MANAGER}/\n{more}"
        ));
        let members = members("a", 1, &[("a", 1), ("b", 1)]);
        put(&tree.root().path(pmxcfs::MEMBERS_FILE), members);
        mark_as_pve9(&tree.root());
        tree
    }

    #[test]
    fn the_locks_are_released_once_in_a_boot() {
        let (tree, fake) = (booted_node(""), Pve9Fake::default());
        let locks = || tree.root().list_dir("/etc/pve/priv/lock");
        release_once(&fake.on(tree.root())).unwrap();
        assert_eq!(locks(), [OTHER_AGENT]);

        std::fs::create_dir(tree.root().path(&format!("/etc/pve/priv/lock/{AGENT}"))).unwrap();
        release_once(&fake.on(tree.root())).unwrap();
        assert_eq!(locks(), [AGENT, OTHER_AGENT]);
    }

    #[test]
    fn nothing_is_released_once_a_daemon_or_a_guest_has_been_started() {
        for trace in [
            "/run/cias/ha-started = x",
            "/run/watchdog-mux.active/",
            "/proc/7/cmdline = pve-ha-lrm",
            "/proc/7/cmdline = /usr/bin/perl\0/usr/sbin/pve-ha-crm\0start\0--debug",
            "/proc/7/cmdline = systemctl\0restart\0pve-ha-lrm.service",
            "/sys/fs/cgroup/lxc/200/cgroup.events = populated 1",
        ] {
            let remaining = remaining_locks(&format!("{trace}\n"));
            assert_eq!(remaining, [AGENT, OTHER_AGENT, MANAGER], "{trace}");
        }

        let reader = "/proc/7/cmdline = journalctl\0-fu\0pve-ha-lrm\n";
        assert_eq!(remaining_locks(reader), [OTHER_AGENT]);
    }

    #[test]
    fn a_guest_with_few_attempts_keeps_its_two_minutes() {
        for (resource, wanted) in [
            ("vm: 101", &[AGENT, OTHER_AGENT][..]),
            ("vm: 101\\n\\tmax_restart 10", &[OTHER_AGENT]),
            ("vm: 101\\n\\tmax_restart 20", &[OTHER_AGENT]),
            ("vm: 101\\n\\tstate stopped", &[OTHER_AGENT]),
            ("vm: 102", &[OTHER_AGENT]),
        ] {
            let remaining = remaining_locks(&format!("/etc/pve/ha/resources.cfg = {resource}\n"));
            assert_eq!(remaining, wanted, "{resource}");
        }
    }

    #[test]
    fn the_manager_waits_for_an_absent_node_whose_guest_has_a_local_disk() {
        for (storage, is_online, wanted) in [
            ("guests", 0, &[OTHER_AGENT, MANAGER][..]),
            ("guests", 1, &[OTHER_AGENT]),
            ("nas", 0, &[OTHER_AGENT]),
        ] {
            let members = members("a", 1, &[("a", 1), ("b", is_online)]);
            let tree = booted_node(&format!(
                "/etc/pve/ha/resources.cfg = vm: 102\n\
                 /etc/pve/storage.cfg = zfspool: guests\\n\\tpool guests\\n\\nnfs: nas\\n\\tpath /mnt/nas\n\
                 /etc/pve/nodes/b/qemu-server/102.conf = scsi0: {storage}:vm-102-disk-0\n"
            ));
            put(&tree.root().path(pmxcfs::MEMBERS_FILE), members);

            release_once(&Pve9Fake::default().on(tree.root())).unwrap();

            let remaining = tree.root().list_dir("/etc/pve/priv/lock");
            assert_eq!(remaining, wanted, "{storage} {is_online}");
        }
    }

    #[test]
    fn the_daemons_and_the_package_create_the_marker() {
        let postinst = include_str!("../../../../../overlay/debian/pve9/postinst");
        assert!(postinst.contains(HA_STARTED_MARKER));

        let files = cias_platform::init::units::files();
        for daemon in ["pve-ha-crm", "pve-ha-lrm"] {
            let mut drop_ins = files.iter().filter(|(path, _)| path.contains(daemon));
            assert!(drop_ins.any(|(_, text)| text.contains(HA_STARTED_MARKER)));
        }
    }
}
