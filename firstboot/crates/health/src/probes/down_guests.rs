//! Guests that should run and do not, whatever was predicted. The table of probes gives a restart
//! five minutes. The gateway VM has its own probe.

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_guests::inventory::describe_guest;
use cias_guests::outlook::{self, Fate};
use cias_guests::takeover::site_maintenance;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::guests::{GuestKind, ha, local, power_tasks};
use cias_status_page::problem::Problem;

use super::{ProbedNode, failed, pending};

const HA_STATUS_COMMAND: &str = "ha-manager status";

/// Finds the guests that are still on a node which is gone, even one in maintenance.
pub(super) fn check_lost_nodes(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let members = Members::read(root)?.context("pmxcfs has stopped")?;
    let view = ElectorView::read_fresh(root);
    let is_lost = |name: &str| {
        let is_heard = view.as_ref().is_some_and(|view| view.is_reachable(name));
        name != node.identity.name && !members.is_online(name) && !is_heard
    };
    if !peers::all(root)?.iter().any(|it| is_lost(&it.name)) {
        return Ok(Vec::new());
    }

    let managed = ha::ha_manager_guests(root)?;
    let status = HaStatus::read(root);
    let mut problems = Vec::new();
    for guest in outlook::of_cluster(root, &node.site)? {
        if !is_lost(&guest.node) || guest.fate == Fate::Off || guest.is_gateway {
            continue;
        }
        let (id, lost) = (guest.id, &guest.node);
        let Some((owner, kind)) = config::find_guest(root, id)? else {
            continue;
        };
        let cause = match guest.fate.obstacle() {
            _ if managed.contains(&id) => status.why_down(kind, id),
            Some(obstacle) => obstacle.cause.clone(),
            None => "nothing has restarted it".to_owned(),
        };
        let name = name_of(root, &owner, kind, id)?;
        let message = format!("{name} is down with its node {lost}: {cause}");
        let command = format!("cias dead {lost} --dry-run");
        problems.push(failed(format!("down:{id}"), message).with_command(command));
    }
    Ok(problems)
}

/// Finds the guests that ha-manager does not get to run on this node, as after it has brought them
/// here. The probe `crashed-guests` has those outside HA.
pub(super) fn check_own(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let me = &node.identity.name;
    let resources = ha::resources(root)?;
    // In the site's maintenance, a guest that is shut down remains a resource that is to run.
    let is_excused = node.is_setting_up || site_maintenance::is_active(root);

    let mut problems = Vec::new();
    for kind in [GuestKind::Vm, GuestKind::Lxc] {
        let mut down = config::guests_of_node(root, me, kind)?;
        down.retain(|id| resources.get(id).is_some_and(|it| it.is_to_run));
        for id in &down - &local::guests_with_processes(root, kind) {
            // Copying a stopped guest's volume to another node may take hours.
            let status = HaStatus::read(root);
            let problem = if is_excused || status.is_moving(kind, id) {
                pending
            } else {
                failed
            };
            let task = power_tasks::last_tasks(root)?.remove(&id);
            let cause = task.and_then(|it| it.start_failure);
            let cause = cause.unwrap_or_else(|| status.why_down(kind, id));
            let message = format!(
                "{} does not start on {me}: {cause}",
                name_of(root, me, kind, id)?
            );
            problems.push(problem(format!("down:{id}"), message).with_command(HA_STATUS_COMMAND));
        }
    }
    Ok(problems)
}

fn name_of(root: &Sysroot, node: &str, kind: GuestKind, id: u32) -> Result<String> {
    GuestConfig::read(root, &kind.config_file(node, id)).map(|it| describe_guest(&it))
}

#[cfg(test)]
mod tests {
    use cias_host::clock;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Pve9Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn an_ha_guest_that_does_not_start_is_named_with_the_error_of_its_task() {
        let now = clock::unix_now();
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/lxc/110.conf = hostname: web\n\
             /etc/pve/nodes/a/lxc/111.conf = hostname: off\n/etc/pve/nodes/a/lxc/112.conf = onboot: 1\n\
             /etc/pve/ha/resources.cfg = ct: 110\\n\\nct: 111\\n\\tstate stopped\\n\\nct: 113\\n\n\
             /var/log/pve/tasks/active = UPID:a:0000004D:00000001:{now:08X}:vzstart:110:root@pam: \
             1 {now:08X} hookscript error for 110 on pre-start: script 'local:snippets/a' does not exist\n"
        ));
        cias_platform::testing::mark_as_pve9(&tree.root());
        let fake = Pve9Fake::default();
        let check = || check_own(&fake.on(tree.root()), &example_node());

        assert_eq!(summary(check()), "failed down:110");
        assert_eq!(
            check().unwrap()[0].message,
            "guest 110 (web) does not start on a: hookscript error for 110 on pre-start: \
             script 'local:snippets/a' does not exist"
        );

        put(
            &tree.root().path("/sys/fs/cgroup/lxc/110/cgroup.events"),
            "populated 1",
        );
        assert_eq!(summary(check()), "");
    }
}
