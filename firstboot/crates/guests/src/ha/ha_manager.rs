//! What an evacuation asks of Proxmox VE 9's ha-manager. Its commands only queue a request, so each
//! function waits for the effect.

use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::{durability, ha_fencing};
use cias_platform::guests::ha_status::{ARM_COMMAND, DISARMED_CAUSE, HaStatus};
use cias_platform::guests::{GuestKind, commands, ha, local};
use cias_platform::pmxcfs;

use crate::GuestMove;
use crate::restore::DISK_COPY_TIMEOUT;

/// ha-manager reads its requests every ten seconds. After its active manager has gone, nobody reads
/// them until that one's lock expires, which takes two minutes.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(4);

/// How often a request is made within that time.
const REQUEST_ATTEMPTS: u32 = 4;

/// Waits until ha-manager's status `is_wanted`. `what` is what it has to do, for the error.
fn wait_until(
    system: &System,
    what: &str,
    timeout: Duration,
    is_wanted: impl Fn(&HaStatus) -> bool,
) -> Result<()> {
    let is_done = || Ok(is_wanted(&HaStatus::read(&system.root)));
    if Wait::new(system.runner, timeout).until(is_done)? {
        return Ok(());
    }
    Err(timed_out(what, timeout))
}

pub(super) fn timed_out(what: &str, timeout: Duration) -> anyhow::Error {
    ErrorClass::TryLater.error(format!(
        "waited {} s in vain for ha-manager to {what}: `ha-manager status` may show why",
        timeout.as_secs()
    ))
}

/// Refuses while ha-manager has guests, and would ignore every request for them.
pub fn require_armed(root: &Sysroot) -> Result<()> {
    if !HaStatus::read(root).is_disarmed() || ha::ha_manager_guests(root)?.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "{DISARMED_CAUSE}, so ha-manager starts, stops and moves no guest: run `{ARM_COMMAND}` first"
    )))
}

fn wait_until_settled(system: &System, kind: GuestKind, id: u32) -> Result<()> {
    let what = format!("take a request for guest {id}");
    wait_until(system, &what, REQUEST_TIMEOUT, |status| {
        status.is_settled(kind, id)
    })
}

/// Runs `command` for the guest `id`, and waits until it `has_effect`. ha-manager drops a request
/// that comes at a bad moment, so one that has left its queue without effect is repeated.
fn request(
    system: &System,
    id: u32,
    command: &Command,
    what: &str,
    has_effect: impl Fn() -> Result<bool>,
) -> Result<()> {
    for attempt in 0..REQUEST_ATTEMPTS {
        if attempt == 0 || !is_queued(system, id)? {
            system.runner.run(command)?;
        }
        if Wait::new(system.runner, REQUEST_TIMEOUT / REQUEST_ATTEMPTS).until(&has_effect)? {
            return Ok(());
        }
    }
    Err(timed_out(what, REQUEST_TIMEOUT))
}

/// The queue has lines such as `migrate vm:101 NODE`.
fn is_queued(system: &System, id: u32) -> Result<bool> {
    let queue = files::read_editable(&system.root.path(&pmxcfs::path("ha/crm_commands")))?;
    Ok(queue.unwrap_or_default().contains(&format!(":{id} ")))
}

/// Shuts a guest of this node down. ha-manager keeps it off until [`start`], also after a boot.
pub fn shut_down(system: &System, kind: GuestKind, id: u32) -> Result<()> {
    let what = format!("shut guest {id} down");
    let is_accepted = || {
        let resources = ha::resources(&system.root)?;
        Ok(resources
            .get(&id)
            .is_none_or(|resource| !resource.is_to_run))
    };
    wait_until_settled(system, kind, id)?;
    request(
        system,
        id,
        &commands::shut_down_or_kill(kind, id),
        &what,
        is_accepted,
    )?;
    wait_until(system, &what, REQUEST_TIMEOUT, |status| {
        status.is_settled(kind, id) && !has_process(system, kind, id)
    })
}

/// Starts a guest of this node.
pub fn start(system: &System, own_name: &str, kind: GuestKind, id: u32) -> Result<()> {
    require_armed(&system.root)?;
    let local_config = kind.config_file(own_name, id);
    let runs = || {
        // The command has asked for the state `started`, so repeating it would undo a later change.
        let resource = ha::resources(&system.root)?.remove(&id);
        ensure!(
            resource.is_none_or(|it| it.is_to_run),
            "its HA resource was given another state meanwhile"
        );
        Ok(has_process(system, kind, id) || !system.root.try_exists(&local_config)?)
    };
    request(
        system,
        id,
        &commands::start(kind, id),
        &format!("start guest {id}"),
        runs,
    )?;
    ensure!(
        has_process(system, kind, id),
        "ha-manager has taken it to another node: see that it runs there"
    );
    Ok(())
}

fn has_process(system: &System, kind: GuestKind, id: u32) -> bool {
    local::guests_with_processes(&system.root, kind).contains(&id)
}

/// Asks for a migration, and waits for its end. ha-manager itself stops and starts the guest where
/// that is needed, also after a failure.
pub(crate) fn migrate(system: &System, planned: &GuestMove) -> Result<()> {
    let &GuestMove {
        id, kind, ref to, ..
    } = planned;
    let has_arrived = || system.root.exists(&planned.new_config());

    let has_begun = || Ok(HaStatus::read(&system.root).is_moving(kind, id) || has_arrived());
    wait_until_settled(system, kind, id)?;
    request(
        system,
        id,
        &ha::migrate(kind, id, to),
        &format!("move guest {id}"),
        has_begun,
    )?;
    wait_while_moving(system, planned)?;

    ensure!(
        has_arrived(),
        "guest {id} has not gone to {to}: the tasks in the web interface and `ha-manager status` show why"
    );
    durability::sync_pmxcfs(&system.root)
}

/// Waits for the end of a migration that a killed command may have asked for. Returns at once for a
/// guest that is not ha-manager's.
pub(crate) fn wait_for_earlier_request(system: &System, planned: &GuestMove) -> Result<()> {
    Wait::new(system.runner, REQUEST_TIMEOUT).until(|| Ok(!is_queued(system, planned.id)?))?;
    wait_while_moving(system, planned)
}

fn wait_while_moving(system: &System, planned: &GuestMove) -> Result<()> {
    let what = format!("move guest {}", planned.id);
    wait_until(system, &what, DISK_COPY_TIMEOUT, |status| {
        !status.is_moving(planned.kind, planned.id)
    })
}

/// Whether ha-manager has guests, and reads its requests.
pub(super) fn is_at_work(system: &System) -> Result<bool> {
    Ok(!ha::ha_manager_guests(&system.root)?.is_empty()
        && ha_fencing::disarmed_by(&system.root).is_none())
}

/// Keeps ha-manager from bringing guests to `node`, after a failure or for the sake of a rule.
pub fn begin_maintenance(system: &System, node: &str) -> Result<()> {
    if !is_at_work(system)? {
        return Ok(());
    }
    require_armed(&system.root)?;
    system.runner.run(&ha::set_node_maintenance(node, true))?;
    let what = format!("keep its guests off {node}");
    wait_until(system, &what, REQUEST_TIMEOUT, |status| {
        status.is_maintenance_requested(node)
    })
}

/// Undoes [`begin_maintenance`]. If `node` `is_reachable`, waits until guests may move there.
pub fn end_maintenance(system: &System, node: &str, is_reachable: bool) -> Result<()> {
    if !HaStatus::read(&system.root).is_maintenance_requested(node) {
        return Ok(());
    }
    system.runner.run(&ha::set_node_maintenance(node, false))?;
    if !is_reachable || !is_at_work(system)? {
        return Ok(());
    }
    let what = format!("use {node} again");
    wait_until(system, &what, REQUEST_TIMEOUT, |status| {
        // A status that still has the request is old, and its "online" may predate the maintenance.
        !status.is_maintenance_requested(node) && status.is_online(node)
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Mutex;

    use cias_host::runner::{Output, Runner};
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::guests::config;
    use cias_platform::programs::Pve9Fake;

    use super::*;

    /// A stand-in for ha-manager: at each pause, VM 101 takes the next of its states and nodes.
    struct ScriptedManager {
        root: Sysroot,
        script: Mutex<Vec<(&'static str, &'static str)>>,
        /// How many steps of the script were left at each command.
        asked_with: Mutex<Vec<usize>>,
        fake: Pve9Fake,
    }

    impl Runner for ScriptedManager {
        fn output(&self, command: &Command) -> Result<Output> {
            let steps_left = self.script.lock().unwrap().len();
            self.asked_with.lock().unwrap().push(steps_left);
            self.fake.output(command)
        }

        fn now(&self) -> Duration {
            self.fake.now()
        }

        fn sleep(&self, pause: Duration) -> Result<()> {
            let mut script = self.script.lock().unwrap();
            if !script.is_empty() {
                let (state, node) = script.remove(0);
                let status = serde_json::json!({"service_status": {"vm:101": {"state": state, "node": node}}});
                put(
                    &self.root.path("/etc/pve/ha/manager_status"),
                    status.to_string(),
                );
                put(&self.root.path(&config::vm_config_file(node, 101)), "");
            }
            self.fake.sleep(pause)
        }
    }

    /// Migrates VM 101, which has just become a resource, from a to b.
    fn migrate_with(later_steps: &[(&'static str, &'static str)]) -> Result<()> {
        let tree = Tree::from_text("/var/lib/pve-cluster/config.db = x\n");
        let first_steps = [("request_start", "a"), ("started", "a")];
        let manager = ScriptedManager {
            root: tree.root(),
            script: [&first_steps[..], later_steps].concat().into(),
            asked_with: Mutex::default(),
            fake: Pve9Fake::default(),
        };
        let planned = GuestMove::new(101, "a", "b", crate::MoveMethod::MigrateLive);

        let result = migrate(&System::new(tree.root(), &manager), &planned);

        assert_eq!(manager.fake.lines(), ["ha-manager migrate vm:101 b"]);
        assert_eq!(*manager.asked_with.lock().unwrap(), [later_steps.len()]);
        assert_eq!(*manager.script.lock().unwrap(), []);
        result
    }

    #[test]
    fn a_migration_is_requested_once_the_guest_is_settled_and_is_awaited_to_its_end() {
        migrate_with(&[
            ("started", "a"),
            ("migrate", "a"),
            ("migrate", "b"),
            ("started", "b"),
        ])
        .unwrap();
    }

    #[test]
    fn a_migration_that_fails_is_an_error() {
        let failed = migrate_with(&[("migrate", "a"), ("started", "a")]);
        assert_fails(failed, ErrorClass::Failed, "has not gone to b");
    }

    #[test]
    fn a_request_is_repeated_if_it_was_dropped_and_not_while_it_is_queued() {
        let status = r#"{"service_status": {"vm:101": {"state": "started", "node": "a"}}}"#;
        for (queue, requests) in [
            ("", 4),
            ("migrate vm:1010 b\n", 4),
            ("migrate vm:102 b\nmigrate vm:101 b\n", 1),
        ] {
            let tree = Tree::from_text(&format!("/etc/pve/ha/manager_status = {status}\n"));
            put(&tree.root().path("/etc/pve/ha/crm_commands"), queue);
            let fake = Pve9Fake::default();
            let planned = GuestMove::new(101, "a", "b", crate::MoveMethod::MigrateLive);

            let result = migrate(&fake.on(tree.root()), &planned);

            assert_fails(result, ErrorClass::TryLater, "to move guest 101");
            assert_eq!(fake.lines(), vec!["ha-manager migrate vm:101 b"; requests]);
        }
    }

    #[test]
    fn an_interrupted_migration_is_awaited_while_its_request_is_queued() {
        for (queue, waited) in [("101", REQUEST_TIMEOUT), ("102", Duration::ZERO)] {
            let tree = Tree::from_text(&format!(
                "/etc/pve/ha/crm_commands = migrate vm:{queue} b\n"
            ));
            let fake = Pve9Fake::default();
            let planned = GuestMove::new(101, "a", "b", crate::MoveMethod::MigrateLive);

            wait_for_earlier_request(&fake.on(tree.root()), &planned).unwrap();

            assert_eq!(fake.time_slept(), waited);
        }
    }

    #[test]
    fn a_start_is_not_repeated_once_the_administrator_has_disabled_the_guest() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/qemu-server/101.conf = name: web\n",
        );
        let resources = tree.root().path("/etc/pve/ha/resources.cfg");
        let fake = Pve9Fake::default().does("qm start", move || {
            put(&resources, "vm: 101\n\tstate disabled\n");
        });

        let result = start(&fake.on(tree.root()), "a", GuestKind::Vm, 101);

        assert_eq!(fake.lines(), ["qm start 101"]);
        assert_fails(result, ErrorClass::Failed, "meanwhile");
    }

    #[test]
    fn a_disarmed_manager_is_asked_for_no_start_and_no_maintenance() {
        let tree = Tree::from_text(
            "/etc/pve/ha/resources.cfg = vm: 101\n\
             /etc/pve/ha/manager_status = {\"disarm\": {\"mode\": \"freeze\"}}\n",
        );
        let fake = Pve9Fake::default();
        let system = fake.on(tree.root());

        assert_fails(
            start(&system, "a", GuestKind::Vm, 101),
            ErrorClass::Refused,
            "arm-ha",
        );
        assert_fails(
            begin_maintenance(&system, "a"),
            ErrorClass::Refused,
            "arm-ha",
        );
        assert_eq!(fake.lines(), [""; 0]);
    }

    /// A stand-in for an ha-manager that reads no requests before `active_from`.
    struct LateManager {
        status_file: PathBuf,
        active_from: Duration,
        fake: Pve9Fake,
    }

    impl Runner for LateManager {
        fn output(&self, command: &Command) -> Result<Output> {
            self.fake.output(command)
        }

        fn now(&self) -> Duration {
            self.fake.now()
        }

        fn sleep(&self, pause: Duration) -> Result<()> {
            if self.now() >= self.active_from {
                put(&self.status_file, r#"{"node_status": {"a": "online"}}"#);
            }
            self.fake.sleep(pause)
        }
    }

    /// Ends the maintenance of a node while ha-manager's status stands still for `stall`.
    fn end_maintenance_after(stall: Duration) -> Result<()> {
        let tree = Tree::from_text("/etc/pve/ha/resources.cfg = vm: 101\n");
        let fake = Pve9Fake::default();
        let manager = LateManager {
            status_file: tree.root().path("/etc/pve/ha/manager_status"),
            active_from: fake.now() + stall,
            fake,
        };
        let old_status = serde_json::json!({
            "node_status": {"a": "online"},
            "node_request": {"a": {"maintenance": 1}},
        });
        put(&manager.status_file, old_status.to_string());

        end_maintenance(&System::new(tree.root(), &manager), "a", true)
    }

    #[test]
    fn the_end_of_a_maintenance_outwaits_the_lock_of_a_dead_manager() {
        end_maintenance_after(Duration::from_secs(150)).unwrap();
    }

    #[test]
    fn the_end_of_a_maintenance_distrusts_an_old_status() {
        let result = end_maintenance_after(Duration::from_hours(1));
        assert_fails(result, ErrorClass::TryLater, "to use a again");
    }
}
