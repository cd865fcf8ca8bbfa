//! The Master restarts a gateway VM that has crashed. A VM that is off for any other reason, or for
//! an unknown one, stays off.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::liveness;
use cias_platform::guests::{ha, local};
use cias_platform::{init, pmxcfs};
use cias_site::Site;
use cias_state::backoff::Backoff;
use cias_state::role::MasterRole;
use cias_storage::moosefs::daemon::services_were_stopped;

use crate::gateway::monitor::LastRun;
use crate::gateway::vm;
use crate::moves;
use crate::takeover::site_maintenance;

pub(crate) const CRASH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pauses begin again with the shortest once no restart was needed for this long.
const STABLE_TIME: Duration = Duration::from_mins(30);

const QUORUM_PROOF_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct GatewayRestarter {
    backoff: Backoff,
    /// By the runner's clock.
    next_attempt: Duration,
}

impl GatewayRestarter {
    /// Starts the VM if it has crashed, and nothing else has a claim on it.
    pub(crate) fn check(&mut self, system: &System, site: &Site) -> Result<()> {
        let root = &system.root;
        let last_run = LastRun::read(root)?;
        if last_run == LastRun::Stopped && has_left_this_node(root)? {
            return LastRun::Unknown.write(root);
        }
        if last_run != LastRun::Crashed || vm::is_running(root) {
            return Ok(());
        }
        if is_taken_over(root, site)? {
            return LastRun::Unknown.write(root);
        }

        let now = system.runner.now();
        if now < self.next_attempt || must_wait(root)? || !is_unfenced_master(root)? {
            return Ok(());
        }
        // Without a live quorum, another node may have the VM by now.
        liveness::prove(root, QUORUM_PROOF_TIMEOUT)?;
        if is_taken_over(root, site)? {
            return Ok(());
        }

        if now > self.next_attempt + STABLE_TIME {
            self.backoff = Backoff::default();
        }
        // This crash must not be taken for the end of the next process, which a user may stop at once.
        LastRun::Unknown.write(root)?;
        let started = vm::start(system);
        if started.is_err() && !vm::is_running(root) {
            LastRun::Crashed.write(root)?;
        }
        self.next_attempt = system.runner.now() + self.backoff.next_delay("crash");
        cias_notify::send_event_rate_limited(system, site, crash_event(root, site, &started));
        started
    }
}

fn has_left_this_node(root: &Sysroot) -> Result<bool> {
    pmxcfs::require_mounted(root)?;
    Ok(!root.try_exists(&vm::config_file())?)
}

/// Whether a move, ha-manager or another node has become responsible for the VM.
fn is_taken_over(root: &Sysroot, site: &Site) -> Result<bool> {
    Ok(has_left_this_node(root)?
        || vm::recorded_vm(root, site)?.is_none()
        || moves::find_open(root, GATEWAY_VM_ID)?.is_some()
        || local::is_being_moved(root, GATEWAY_VM_ID)
        || ha::managed_guests(root)?.contains(&GATEWAY_VM_ID))
}

fn must_wait(root: &Sysroot) -> Result<bool> {
    let settings = vm::read_settings(root)?;
    Ok(settings.lock().is_some()
        || !settings.starts_at_boot()
        || site_maintenance::is_active(root)
        || services_were_stopped(root)
        || init::is_shutting_down(root))
}

fn is_unfenced_master(root: &Sysroot) -> Result<bool> {
    Ok(match MasterRole::read(root)? {
        MasterRole::NotMaster => false,
        MasterRole::Founder => true,
        MasterRole::Elected => ElectorView::read_fresh(root)
            .is_some_and(|view| view.fencing.heartbeat.has_lease && !view.status.is_leaving),
    })
}

fn crash_event(root: &Sysroot, site: &Site, started: &Result<()>) -> Event {
    let (subject, line) = match started {
        Ok(()) => (
            "the gateway VM has crashed, and was restarted",
            format!("The process of the guest {GATEWAY_VM_ID} ended without a shutdown."),
        ),
        Err(error) => (
            "the gateway VM has crashed, and does not start",
            format!("{error:#}"),
        ),
    };
    let remedy = format!(
        "`dmesg` on this node may show the cause; `qm set {GATEWAY_VM_ID} -onboot 0` ends the restarts"
    );
    let here = cias_notify::local_node(root);
    Event::report(
        EventKind::GuestsMoved,
        site,
        &here,
        subject,
        &remedy,
        &[line],
    )
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_cluster::voting::view;
    use cias_election::master::state::ElectorPhase;
    use cias_host::runner::Runner;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{join, put};
    use cias_platform::programs::Fake;
    use cias_state::journal::{Journal, NodeRole};
    use cias_state::role::{ELECTOR_VIEW_FILE, VOTES_FILE};

    use super::*;
    use crate::testing::site;

    const CONFIG: &str = "/etc/pve/nodes/m/qemu-server/100.conf";
    const LAST_RUN: &str = "/run/cias/gateway-run.json";

    fn master_with_crashed_gateway() -> Tree {
        let tree = Tree::from_text(&format!(
            "/run/cias/\n/etc/pve/local -> nodes/m\n{CONFIG} = onboot: 1\n"
        ));
        let root = tree.root();
        join(tree.path(), "m", 1, &[("m", 1)]);
        let mut journal = Journal::open(&root).unwrap();
        journal
            .update(|state| state.role = Some(NodeRole::Founder))
            .unwrap();
        vm::SetupRecord::update(&root, |record| record.is_imported = true).unwrap();
        LastRun::Crashed.write(&root).unwrap();
        tree
    }

    fn count(fake: &Fake, command: &str) -> usize {
        fake.lines()
            .iter()
            .filter(|line| line.contains(command))
            .count()
    }

    fn is_restarted(tree: &Tree) -> bool {
        let fake = Fake::default();
        GatewayRestarter::default()
            .check(&fake.on(tree.root()), &site("zentyal3", "a", ""))
            .unwrap();
        count(&fake, "qm start 100") > 0
    }

    #[test]
    fn only_a_crashed_vm_that_nothing_else_claims_is_restarted() {
        let tree = master_with_crashed_gateway();
        assert!(is_restarted(&tree));
        assert!(!is_restarted(&tree), "one crash allows one start");

        for (file, text) in [
            (LAST_RUN, "\"stopped\""),
            (LAST_RUN, "\"watched\""),
            (CONFIG, "onboot: 0\n"),
            (CONFIG, "onboot: 1\nlock: backup\n"),
            ("/etc/pve/cluster.conf", "<rm><pvevm vmid=\"100\"/></rm>"),
            ("/etc/pve/ha/resources.cfg", "vm: 100\n"),
            (
                "/etc/pve/priv/cias/moves/100",
                r#"{"id":100,"from":"m","to":"b","way":"migrate"}"#,
            ),
            (
                "/proc/7/cmdline",
                "task UPID:a:1:2:3:qmigrate:100:root@pam:",
            ),
            ("/var/lib/cias/site-maintenance", ""),
            ("/run/cias/services-ended", ""),
            (VOTES_FILE, ""),
        ] {
            let tree = master_with_crashed_gateway();
            put(&tree.root().path(file), text);
            assert!(!is_restarted(&tree), "{file}: {text}");
        }
    }

    #[test]
    fn an_elected_master_needs_its_guest_lease() {
        for has_lease in [false, true] {
            let tree = master_with_crashed_gateway();
            put(&tree.root().path(VOTES_FILE), "");
            let mut view = single_voter_view(ElectorPhase::Voter);
            view.is_master = true;
            view.fencing.heartbeat.has_lease = has_lease;
            // The view must stay fresh on a busy machine.
            view.written_at += Duration::from_hours(1);
            view::publish(&tree.root(), ELECTOR_VIEW_FILE, &view).unwrap();
            assert_eq!(is_restarted(&tree), has_lease);
        }
    }

    #[test]
    fn a_crash_or_a_stop_is_forgotten_once_the_vm_has_left_this_node() {
        for last_run in [LastRun::Crashed, LastRun::Stopped] {
            let tree = master_with_crashed_gateway();
            last_run.write(&tree.root()).unwrap();
            std::fs::remove_file(tree.root().path(CONFIG)).unwrap();
            assert!(!is_restarted(&tree));
            assert_eq!(LastRun::read(&tree.root()).unwrap(), LastRun::Unknown);
        }
    }

    #[test]
    fn a_vm_that_does_not_start_waits_ever_longer_and_is_mailed_once() {
        let tree = master_with_crashed_gateway();
        let site = site("zentyal3", "a", "");
        let fake = Fake::default().fails("qm start", 255, "no memory");
        let mut restarter = GatewayRestarter::default();

        let starts = [0, 29, 1, 59, 1, 3600, 30].map(|seconds| {
            fake.sleep(Duration::from_secs(seconds)).unwrap();
            restarter.check(&fake.on(tree.root()), &site).is_err()
        });
        assert_eq!(starts, [true, false, true, false, true, true, true]);
        assert_eq!(count(&fake, "sendmail"), 1);
    }
}
