//! A node's periodic work: it refreshes its copies of `/etc/pve`, and runs the watchers. Each task
//! has its own thread, because a file system may block it.

use std::cell::{Cell, RefCell};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_cluster::networks::{migration, moosefs_routes};
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{last_cluster, peers, qdevice, root_keys};
use cias_gateway::serve;
use cias_guests::gateway::{duties, expiry, monitor};
use cias_guests::ha::storage_outage::HaRestarter;
use cias_guests::ha::{dead_mount, ha_resources};
use cias_guests::outlook;
use cias_guests::restore::reused_ids::{REUSED_ID_CHECK_INTERVAL, ReusedIdWatcher};
use cias_health::status::{NodeStatus, OverallState};
use cias_host::files;
use cias_host::runner::{CancelToken, Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::firewall_rules;
use cias_master::keepalived::hidden_vip;
use cias_operations::evacuation::stopped_guests;
use cias_operations::watch::Watcher;
use cias_platform::cluster::database::DATABASE_WAL;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::cluster::{ha_fencing, liveness};
use cias_platform::network::pve_firewall;
use cias_platform::programs::quiet_runner;
use cias_platform::{apt, fencing, pmxcfs, zfs};
use cias_setup::network;
use cias_setup::provision::package_mismatch::ComparePackages;
use cias_setup::site_file::TakeSiteFile;
use cias_site::Site;
use cias_site::gateway::GatewayKind;
use cias_state::backoff::Backoff;
use cias_state::repeated_error::RepeatedError;
use cias_state::role::MasterRole;
use cias_state::shared_storage::SharedStorage;
use cias_state::step::Step;
use cias_state::update::UpdateRecord;
use cias_state::{journal, pause};
use cias_storage::backup;
use cias_storage::backup::reserve::{
    RESERVE_CHECK_INTERVAL, SHARED_RESERVE_CHECK_INTERVAL, keep_reserve_free,
    keep_shared_reserve_free,
};
use cias_storage::ceph::noout::{self, NooutKeeper};
use cias_storage::ceph::removal::cancel_drain_after_maintenance;
use cias_storage::ceph::setup::{self, CephSetup};
use cias_storage::moosefs::{CHUNKSERVER_PORT, key_rounds, open_mounts};
use cias_storage::zfs_root::esp;

use super::disk_watcher::{DISK_CHECK_INTERVAL, DiskWatcher};
use super::gateway_restart::{CRASH_CHECK_INTERVAL, GatewayRestarter};
use super::{corosync_restart, ha_reset};

const PEER_REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// How often the list of members is checked for a node that has just joined.
const NEW_PEER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often this node's guests are compared with the resources of ha-manager.
const HA_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How often the Master checks whether the site needs other rules in Proxmox's firewall.
const FIREWALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often Proxmox VE's migration network is compared with the site's, and with the VIP.
const MIGRATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node without quorum compares the cluster's configuration with the other nodes'.
/// With an outdated one it disturbs them, so this is short.
const CONF_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often this node's copy of `/etc/pve` is synced. A writer syncs only its own node's copy, and
/// after a power cut of the site the others may go on without that node.
const PMXCFS_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node checks whether its own `cias update` has rebooted it.
const UPDATE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// How often a node looks for guests that are still off after its maintenance.
const STOPPED_GUESTS_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// How often the node checks whether a hook is due.
const HOOK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a failure with the QDevice, whose host may ban a node for failed logins.
const QDEVICE_RETRY_DELAY: Duration = Duration::from_mins(5);

/// How often a node tells the cluster whether its mount has the password.
const OPEN_MOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node on ZFS looks for a new system disk, which lacks the installation's marker.
const MARKER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How often `/etc/pve` is copied.
const SNAPSHOT_INTERVAL: Duration = Duration::from_mins(1);

/// How often a node whose packages or site file differ from the cluster's compares them again.
const CATCH_UP_INTERVAL: Duration = Duration::from_mins(1);

/// How often the gateway VM's backup and its list of nodes are checked.
const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often the Master looks for expired entries, for which it parses the whole `router.toml`.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// The pause before the gateway's listener is started, or started again.
const LISTENER_RESTART_DELAY: Duration = Duration::from_secs(2);

/// Starts the threads that every site has. All threads end with the process.
pub(crate) fn start(root: &Sysroot) {
    let wait_for_refresh = |root: &Sysroot| wait_until_peer_refresh_is_due(root, &quiet_runner());
    let last_authorized = RefCell::new(None);
    spawn_repeating(root, wait_for_refresh, move |root| {
        refresh_keys(root, &mut last_authorized.borrow_mut())
    });
    spawn_periodic(root, SNAPSHOT_INTERVAL, |root| {
        if liveness::is_writable(root) {
            PmxcfsSnapshot::take(root)?.save(root)?;
        }
        Ok(())
    });
    let synced_change = Cell::new(None);
    spawn_periodic(root, PMXCFS_SYNC_INTERVAL, move |root| {
        sync_changed_pmxcfs(root, &synced_change)
    });
    let backoff = RefCell::new(Backoff::default());
    spawn_periodic(root, CONF_CHECK_INTERVAL, move |root| {
        let runner = cias_platform::programs::runner();
        let site = cias_site::installed::load(root)?;
        let system = System::new(root.clone(), &runner);
        corosync_restart::regain_quorum(&system, &site, &mut backoff.borrow_mut())
    });
    spawn_periodic(
        root,
        STOPPED_GUESTS_CHECK_INTERVAL,
        stopped_guests::start_overdue,
    );
    spawn_periodic(root, PEER_REFRESH_INTERVAL, publish_running_guests);
    spawn_periodic(root, PEER_REFRESH_INTERVAL, publish_snippets);
    spawn_periodic(root, CATCH_UP_INTERVAL, catch_up_with_cluster);
    spawn_periodic(root, network::CHECK_INTERVAL, network::apply_due_settings);
    spawn_periodic(root, network::CHECK_INTERVAL, network::find_node_guests);
    let guest_filter_facts = RefCell::default();
    spawn_periodic(root, network::ADMISSION_INTERVAL, move |root| {
        network::follow_guest_ports(root, &mut guest_filter_facts.borrow_mut())
    });
    start_for_backups(root);
    let disk_watcher = RefCell::new(DiskWatcher::default());
    spawn_periodic(root, DISK_CHECK_INTERVAL, move |root| {
        disk_watcher.borrow_mut().check(root)
    });

    if !fencing::of(root).fences_guests() {
        spawn_periodic(root, HA_CHECK_INTERVAL, update_ha_resources);
        spawn_periodic(root, HA_CHECK_INTERVAL, mail_ha_reset);
        spawn_periodic(root, HA_CHECK_INTERVAL, |root| {
            ha_fencing::start_after_interruption(&System::new(root.clone(), &quiet_runner()))
        });
        spawn_periodic(
            root,
            HA_CHECK_INTERVAL,
            dead_mount::end_ha_vms_without_disks,
        );
    }
    if root.is_real() && apt::gets_updates(root) {
        spawn_periodic(root, UPDATE_CHECK_INTERVAL, resume_update);
        let restarter = RefCell::new(HaRestarter::default());
        spawn_periodic(root, HA_CHECK_INTERVAL, move |root| {
            restarter.borrow_mut().check(root)
        });
        spawn_periodic(root, noout::CHECK_INTERVAL, |root| {
            let runner = cias_platform::programs::runner();
            cancel_drain_after_maintenance(&System::new(root.clone(), &runner))
        });
        let keeper = RefCell::new(NooutKeeper::default());
        spawn_periodic(root, noout::CHECK_INTERVAL, move |root| {
            keeper.borrow_mut().check(root)
        });
    }
    if zfs::root_dataset(root).is_some() {
        spawn_periodic(root, MARKER_CHECK_INTERVAL, |root| {
            esp::restore_markers(&System::new(root.clone(), &quiet_runner()))
        });
    }
    if pve_firewall::is_available(root) {
        spawn_periodic(root, FIREWALL_CHECK_INTERVAL, firewall_rules::update);
    }

    // The watchers ignore `--root` and act on the real machine, so they do not run in tests.
    if root.is_real() {
        spawn_periodic(root, HOOK_CHECK_INTERVAL, run_due_hooks);
        spawn_repeating(root, wait_for_qdevice_check, watch_qdevice);
        for watcher in Watcher::ALWAYS {
            spawn_periodic(root, watcher.interval(), move |_| {
                run_subcommand(&["watch", watcher.name()])
            });
        }
    }
}

/// Keeps backups from filling a disk, and from pruning a destroyed guest's last archive.
fn start_for_backups(root: &Sysroot) {
    spawn_periodic(root, RESERVE_CHECK_INTERVAL, keep_reserve_free);
    spawn_periodic(
        root,
        RESERVE_CHECK_INTERVAL,
        backup::container_copy::stop_if_space_is_short,
    );
    let was_short = Cell::new(false);
    spawn_periodic(root, SHARED_RESERVE_CHECK_INTERVAL, move |root| {
        keep_shared_reserve_free(root, &was_short)
    });

    if root.is_real() {
        let watcher = RefCell::new(ReusedIdWatcher::default());
        spawn_periodic(root, REUSED_ID_CHECK_INTERVAL, move |root| {
            let runner = quiet_runner();
            let system = System::new(root.clone(), &runner);
            watcher.borrow_mut().check(&system)
        });
    }
}

/// Syncs the database's log unless its last change is the `synced_change`. An idle disk gets no
/// flush.
fn sync_changed_pmxcfs(root: &Sysroot, synced_change: &Cell<Option<SystemTime>>) -> Result<()> {
    // Without a log, all is synced.
    let Ok(log) = std::fs::metadata(root.path(DATABASE_WAL)) else {
        return Ok(());
    };
    let changed = log.modified()?;
    if synced_change.get() == Some(changed) {
        return Ok(());
    }

    // ext3 may keep whole seconds, so another change within this one would not show.
    let is_final = changed.elapsed().is_ok_and(|age| age.as_secs() > 0);
    files::sync(&root.path(DATABASE_WAL))?;
    synced_change.set(is_final.then_some(changed));
    Ok(())
}

/// Waits for [`PEER_REFRESH_INTERVAL`], or only briefly while the election daemon hears a node whose
/// keys are not in the list. Until they are, neither the doctor nor an operation can reach it.
fn wait_until_peer_refresh_is_due(root: &Sysroot, runner: &dyn Runner) -> Result<()> {
    runner.sleep(NEW_PEER_CHECK_INTERVAL)?;
    Wait::new(
        runner,
        PEER_REFRESH_INTERVAL.saturating_sub(NEW_PEER_CHECK_INTERVAL),
    )
    .every(NEW_PEER_CHECK_INTERVAL)
    .until(|| Ok(hears_node_without_keys(root)))?;
    Ok(())
}

fn refresh_keys(root: &Sysroot, last_authorized: &mut Option<String>) -> Result<()> {
    let name = journal::read_identity(root)?.name;
    let is_quorate_member = peers::refresh(root, &name)?;
    if is_quorate_member && let Some(keys) = peers::NodeSshKeys::read_local(root) {
        root_keys::keep_node_authorized(root, &name, &keys, last_authorized)?;
    }
    Ok(())
}

fn hears_node_without_keys(root: &Sysroot) -> bool {
    let Some(view) = ElectorView::read_fresh(root) else {
        return false;
    };
    let Ok(peers) = peers::all(root) else {
        return true;
    };
    let has_keys = |address| {
        peers
            .iter()
            .any(|peer| peer.address == address && peer.keys.is_some())
    };
    !view
        .reachable()
        .filter_map(|(_, status)| status.address)
        .all(has_keys)
}

fn publish_running_guests(root: &Sysroot) -> Result<()> {
    if !pmxcfs::claims_writable(root) {
        return Ok(());
    }
    outlook::running::publish(root, &journal::read_identity(root)?.name)
}

fn publish_snippets(root: &Sysroot) -> Result<()> {
    if !pmxcfs::claims_writable(root) {
        return Ok(());
    }
    cias_guests::inventory::publish_snippets(root, &journal::read_identity(root)?.name)
}

fn update_ha_resources(root: &Sysroot) -> Result<()> {
    if !liveness::is_writable(root) {
        return Ok(());
    }
    let runner = quiet_runner();
    ha_resources::update(
        &System::new(root.clone(), &runner),
        &cias_site::installed::load(root)?,
        &journal::read_identity(root)?.name,
    )
}

fn mail_ha_reset(root: &Sysroot) -> Result<()> {
    let runner = quiet_runner();
    ha_reset::mail_once(
        &System::new(root.clone(), &runner),
        &cias_site::installed::load(root)?,
    )
}

fn resume_update(root: &Sysroot) -> Result<()> {
    if liveness::is_writable(root)
        && let Some(record) = UpdateRecord::read(root)?
        && record.resumes_on(root, &journal::read_identity(root)?.name)
    {
        run_subcommand(&["update", "--after-reboot"])?;
    }
    Ok(())
}

fn run_subcommand(args: &[&str]) -> Result<()> {
    let command = Command::new("cias-firstboot")
        .args(args.iter().copied())
        .timeout(Duration::from_hours(24));
    quiet_runner().run(&command)?;
    Ok(())
}

fn wait_for_qdevice_check(root: &Sysroot) -> Result<()> {
    let runner = quiet_runner();
    runner.sleep(Watcher::Qdevice.interval())?;
    Wait::new(&runner, QDEVICE_RETRY_DELAY)
        .every(Watcher::Qdevice.interval())
        .until(|| Ok(!root.exists(qdevice::QDEVICE_FAILURE_FILE)))?;
    Ok(())
}

fn watch_qdevice(root: &Sysroot) -> Result<()> {
    if qdevice::is_watched(root, &cias_site::installed::load(root)?) {
        run_subcommand(&["watch", Watcher::Qdevice.name()])?;
    }
    Ok(())
}

/// Hooks run in a process of their own, which outlives a restart of the agent.
fn run_due_hooks(root: &Sysroot) -> Result<()> {
    let site = cias_site::installed::load(root)?;
    if cias_hooks::has_work(root, &site)? {
        // Each script has its own time limit, and together they may take days.
        let command = Command::new("cias-firstboot").args(["hook", "run"]);
        quiet_runner().run(&command.timeout(Duration::from_hours(365 * 24)))?;
    }
    Ok(())
}

/// Starts `cias run` when a package mismatch has changed or ended, when the node can take the
/// cluster's site file, or when the VIP belongs on another interface. The agent repeats an unfinished
/// run anyway.
fn catch_up_with_cluster(root: &Sysroot) -> Result<()> {
    let is_done = NodeStatus::from_journal(&journal::read(root)?.unwrap_or_default(), false).state
        == OverallState::Done;
    if !root.is_real() || !is_done || !liveness::is_writable(root) {
        return Ok(());
    }

    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    let _muted = cias_host::logging::mute();
    let identity = journal::read_identity(root)?;
    let packages = ComparePackages::new(&identity).check(&system)?;
    let site_file = TakeSiteFile::new(&identity).check(&system)?;
    if packages.todo.is_empty() && site_file.todo.is_empty() && !hidden_vip::must_move(root) {
        return Ok(());
    }
    run_subcommand(&["run", "--stage", journal::PROVISION_STAGE])
}

/// Keeps closed storage reachable for all nodes.
pub(crate) fn start_for_storage(root: &Sysroot, site: &Site) {
    spawn_periodic(root, OPEN_MOUNT_CHECK_INTERVAL, |root| {
        open_mounts::publish(root, &journal::read_identity(root)?.name)
    });
    if SharedStorage::of(root, site).has_moosefs() {
        spawn_periodic(root, key_rounds::ROUND_INTERVAL, |root| {
            let site = cias_site::installed::load(root)?;
            key_rounds::take_part(root, &site, &journal::read_identity(root)?.name)
        });
    }
    if site.moosefs.is_closed() {
        let known = RefCell::default();
        spawn_periodic(root, network::ADMISSION_INTERVAL, move |root| {
            network::admit_current_nodes(root, &mut known.borrow_mut())
        });
    }
}

/// Makes this node's daemons of Ceph, on a site that asks for it.
pub(crate) fn start_for_ceph(root: &Sysroot, site: &Site) {
    if SharedStorage::of(root, site).has_ceph() && root.is_real() {
        let ceph = RefCell::new(CephSetup::default());
        spawn_periodic(root, setup::BUSY_INTERVAL, move |root| {
            ceph.borrow_mut().advance(root)
        });
    }
}

/// Puts migrations and the data of `MooseFS` into their networks, or back into the LAN.
pub(crate) fn start_for_networks(root: &Sysroot, site: &Site) {
    if !cias_platform::network::of(root).separates_cluster_traffic() {
        return;
    }
    let migration_site = site.clone();
    spawn_periodic(root, MIGRATION_CHECK_INTERVAL, move |root| {
        if !liveness::is_writable(root) {
            return Ok(());
        }
        hidden_vip::record_migration_network(root, migration_site.network.vip)?;

        let role = journal::read(root)?.and_then(|state| state.role);
        if !MasterRole::of(root, role).is_master() {
            return Ok(());
        }
        let runner = quiet_runner();
        migration::update(&System::new(root.clone(), &runner), &migration_site)
    });

    if moosefs_routes::are_in_use(root, site) {
        let site = site.clone();
        spawn_periodic(root, moosefs_routes::ROUTE_CHECK_INTERVAL, move |root| {
            let runner = quiet_runner();
            let system = System::new(root.clone(), &runner);
            let address = journal::read_identity(root)?.address;
            moosefs_routes::update(&system, &site, address, CHUNKSERVER_PORT)
        });
    }
}

/// In a site with a gateway VM, each node keeps a copy of its newest backup, and answers the VM's
/// requests whenever the node holds the VIP.
pub(crate) fn start_for_gateway(root: &Sysroot, site: &Site, time_scale: u32) {
    let Some(gateway) = &site.gateway else {
        return;
    };

    spawn_periodic(root, GATEWAY_CHECK_INTERVAL, |root| {
        if root.is_real() && backup::is_local_copy_outdated(root) {
            run_subcommand(&["backup-gateway"])?;
        }
        Ok(())
    });

    spawn_periodic(root, CRASH_CHECK_INTERVAL, monitor::wait_for_exit);
    let restarter = RefCell::new(GatewayRestarter::default());
    let restart_site = site.clone();
    spawn_periodic(root, CRASH_CHECK_INTERVAL, move |root| {
        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        restarter.borrow_mut().check(&system, &restart_site)
    });

    if gateway.kind == GatewayKind::Appliance {
        let vip = site.network.vip;
        spawn_periodic(root, LISTENER_RESTART_DELAY, move |root| {
            serve::listen_and_serve(root, vip, &CancelToken::default())
        });

        let members_site = site.clone();
        spawn_periodic(root, GATEWAY_CHECK_INTERVAL, move |root| {
            duties::sync_router_members(root, &members_site)
        });

        let expiry_site = site.clone();
        spawn_periodic(root, EXPIRY_CHECK_INTERVAL / time_scale, move |root| {
            let runner = quiet_runner();
            expiry::mail_expired_entries(&System::new(root.clone(), &runner), &expiry_site)
        });
    }
}

/// Repeats `work` in a new thread, whenever this node is in a cluster and not paused.
fn spawn_periodic(
    root: &Sysroot,
    interval: Duration,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    spawn_repeating(root, move |_| quiet_runner().sleep(interval), work);
}

/// Like [`spawn_periodic`], with a `wait` in the place of a fixed interval.
fn spawn_repeating(
    root: &Sysroot,
    wait: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    let root = root.clone();
    std::thread::spawn(move || {
        let mut errors = RepeatedError::default();
        // A wait fails only if its runner was told to stop.
        while wait(&root).is_ok() {
            if last_cluster::read(&root).is_some() && pause::ensure_not_paused(&root).is_ok() {
                errors.observe(&work(&root));
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use cias_cluster::peers::{ClusterPeer, NodeSshKeys};
    use cias_cluster::testing::voting::single_voter_view;
    use cias_cluster::voting::view;
    use cias_election::master::state::ElectorPhase;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_state::role::ELECTOR_VIEW_FILE;

    use super::*;

    #[test]
    fn the_list_of_members_is_refreshed_sooner_while_it_lacks_the_keys_of_a_node() {
        let listed = Ipv4Addr::new(10, 254, 0, 1);
        for (what, heard, has_keys, seconds) in [
            ("a complete list", Some(listed), true, 15),
            ("the witness", None, true, 15),
            ("unpublished keys", Some(listed), false, 2),
            ("a new node", Some(Ipv4Addr::new(10, 254, 1, 1)), true, 2),
        ] {
            let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n/root/\n");
            let root = tree.root();
            let keys = NodeSshKeys {
                root: "ssh-rsa AAAA".to_owned(),
                host: Vec::new(),
            };
            let peer = ClusterPeer {
                name: "a".to_owned(),
                address: listed,
                keys: has_keys.then_some(keys),
                in_maintenance: false,
            };
            peers::save(&root, &[peer]).unwrap();

            let mut view = single_voter_view(ElectorPhase::Voter);
            view.status.address = heard;
            // The view must stay fresh on a busy machine.
            view.written_at += Duration::from_hours(1);
            view::publish(&root, ELECTOR_VIEW_FILE, &view).unwrap();

            let fake = Fake::default();
            wait_until_peer_refresh_is_due(&root, &fake).unwrap();
            assert_eq!(fake.time_slept().as_secs(), seconds, "{what}");
        }
    }
}
