//! Where ha-manager restarts the guests of a dead node, each node makes its guests resources of it
//! (docs/guests.md). What the administrator has set up, changed or removed stays as it is.

use std::fs::File;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::{conf, ha_fencing};
use cias_platform::fencing::ha_status::HaStatus;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha::{self, HaResource};
use cias_platform::guests::volume::Volume;
use cias_platform::guests::{GuestKind, local};
use cias_platform::pmxcfs::{self, cias::HA_RESOURCES_DIR};
use cias_site::Site;
use nix::fcntl::Flock;

/// With fewer votes, the loss of one node would make the others fence themselves.
const MIN_VOTES: u32 = 3;

/// What is known of one guest of this node.
#[derive(Clone, Copy, Debug)]
struct GuestFacts {
    /// The site, the cluster and the guest's configuration all allow a restart elsewhere.
    is_eligible: bool,
    is_running: bool,
    resource: Option<HaResource>,
    /// The guest has been a resource before.
    was_added: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResourceChange {
    Add,
    /// Remember the resource, so that it is not added again if the administrator removes it.
    Record,
    Remove,
}

fn decide(guest: GuestFacts) -> Option<ResourceChange> {
    match guest.resource {
        // ha-manager would start a guest that its owner has stopped.
        None if guest.is_eligible && guest.is_running && !guest.was_added => {
            Some(ResourceChange::Add)
        }
        Some(resource) if resource.is_ours && !guest.is_eligible => {
            // Nobody else would start a guest that ha-manager has just brought here.
            let is_about_to_start = resource.is_to_run && !guest.is_running;
            (!is_about_to_start).then_some(ResourceChange::Remove)
        }
        Some(_) if guest.is_eligible && !guest.was_added => Some(ResourceChange::Record),
        _ => None,
    }
}

/// Whether a guest starts at boot, and could start on any node.
fn can_restart_elsewhere(guest: &GuestConfig) -> bool {
    guest.starts_at_boot
        && !guest.is_bound_to_node
        && guest.passthrough_keys.is_empty()
        && !guest.volumes.iter().any(Volume::is_local)
}

/// Keeps this node from adding or removing a resource. A guest that became one in the middle of our
/// migration would be started again by ha-manager.
pub(crate) fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_blocking(&root.path("/run/cias/ha-resources.lock"))
}

/// Adds and removes the resources for the guests of the node `own_name`. Needs quorum.
pub(crate) fn update(system: &System, site: &Site, own_name: &str) -> Result<()> {
    let root = &system.root;
    let _lock = lock(root)?;
    let votes = conf::read_shared(root).total_votes();
    // No votes at all mean that the configuration could not be read.
    if votes == 0 || ha_fencing::disarmed_by(root).is_some() {
        return Ok(());
    }
    let wants_ha = site.guests.restarts_elsewhere() && votes >= MIN_VOTES;
    let resources = ha::resources(root);

    for kind in GuestKind::ALL {
        let running = local::guests_with_processes(root, kind);
        for id in config::guests_of_node(root, own_name, kind)? {
            let guest = GuestConfig::read(root, &kind.config_file(own_name, id))?;
            if !guest.lock.is_empty() {
                continue;
            }

            // The gateway VM follows the Master instead.
            let is_gateway = site.gateway_vm() == Some(id);
            let change = decide(GuestFacts {
                is_eligible: wants_ha && !is_gateway && can_restart_elsewhere(&guest),
                is_running: running.contains(&id),
                resource: resources.get(&id).copied(),
                was_added: root.exists(&record_file(id)),
            });
            if let Some(change) = change {
                apply(system, &guest, change)?;
            }
        }
    }
    if votes < MIN_VOTES {
        release_idle_watchdog(system)?;
    }
    forget_destroyed_guests(root)
}

/// Whether a guest runs, and nobody is stopping it. The tasks are read first, because one ends only
/// after its guest.
fn stays_running(root: &Sysroot, guest: &GuestConfig) -> bool {
    !local::is_being_stopped(root, guest.id)
        && local::guests_with_processes(root, guest.kind).contains(&guest.id)
}

fn apply(system: &System, guest: &GuestConfig, change: ResourceChange) -> Result<()> {
    let &GuestConfig { id, kind, .. } = guest;
    let record = system.root.path(&record_file(id));
    if change == ResourceChange::Remove {
        files::remove(&record)?;
        system.runner.run(&ha::remove_resource(kind, id))?;
        log::info!("guests: {id} is no resource of ha-manager any more");
        return Ok(());
    }

    if change == ResourceChange::Add {
        if !stays_running(&system.root, guest) {
            return Ok(());
        }
        system.runner.run(&ha::add_resource(kind, id))?;
        // From now on a stop goes through ha-manager. One that has begun meanwhile does not, and
        // ha-manager would undo it in one of its next rounds.
        if !stays_running(&system.root, guest) {
            system.runner.run(&ha::remove_resource(kind, id))?;
            return Ok(());
        }
        log::info!("guests: {id} is a resource of ha-manager now");
    }
    pmxcfs::write_shared(&record, "")
}

/// After its last resource is gone, ha-manager keeps the watchdog armed for up to 15 minutes, in
/// which the loss of one of two nodes would reset the other. Its daemons start again idle.
fn release_idle_watchdog(system: &System) -> Result<()> {
    let root = &system.root;
    if !ha::resources(root).is_empty() || HaStatus::read(root).has_resources() {
        return Ok(());
    }
    ha_fencing::while_disarmed(system, || Ok(()))
}

/// Proxmox VE gives the id of a destroyed guest to the next new one.
fn forget_destroyed_guests(root: &Sysroot) -> Result<()> {
    let guests = cias_platform::guests::list::GuestList::read(root)?;
    for name in root.list_dir(HA_RESOURCES_DIR) {
        if let Ok(id) = name.parse()
            && !guests.ids.contains_key(&id)
        {
            files::remove(&root.path(&record_file(id)))?;
        }
    }
    Ok(())
}

fn record_file(id: u32) -> String {
    format!("{HA_RESOURCES_DIR}/{id}")
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;

    use super::*;

    const NEW: GuestFacts = GuestFacts {
        is_eligible: true,
        is_running: true,
        resource: None,
        was_added: false,
    };

    #[test]
    fn the_administrators_choices_win() {
        let resource = |is_ours| {
            Some(HaResource {
                is_ours,
                is_ignored: false,
                is_to_run: true,
            })
        };
        for (what, guest, wanted) in [
            ("a new guest", NEW, Some(ResourceChange::Add)),
            (
                "a stopped guest",
                GuestFacts {
                    is_running: false,
                    ..NEW
                },
                None,
            ),
            (
                "removed by hand",
                GuestFacts {
                    was_added: true,
                    ..NEW
                },
                None,
            ),
            (
                "added by hand",
                GuestFacts {
                    resource: resource(false),
                    ..NEW
                },
                Some(ResourceChange::Record),
            ),
            (
                "added by hand, with a local disk",
                GuestFacts {
                    resource: resource(false),
                    is_eligible: false,
                    ..NEW
                },
                None,
            ),
            (
                "ours, with a local disk",
                GuestFacts {
                    resource: resource(true),
                    is_eligible: false,
                    ..NEW
                },
                Some(ResourceChange::Remove),
            ),
            (
                "ours, just recovered from a node that was then removed",
                GuestFacts {
                    resource: resource(true),
                    is_eligible: false,
                    is_running: false,
                    ..NEW
                },
                None,
            ),
        ] {
            assert_eq!(decide(guest), wanted, "{what}");
        }
    }

    /// A node with three running containers, of which only 110 could start elsewhere.
    fn node_in_cluster_of(nodes: u32, resources: &str) -> Tree {
        let node = |id| format!("node {{\\nname: n{id}\\nnodeid: {id}\\nquorum_votes: 1\\n}}\\n");
        let nodelist: String = (1..=nodes).map(node).collect();
        let mut files = vec![
            format!("/etc/pve/corosync.conf = nodelist {{\\n{nodelist}}}\\n"),
            format!("/etc/pve/ha/resources.cfg = #\\n{resources}"),
            "/etc/pve/storage.cfg = rbd: ceph".to_owned(),
            "/etc/pve/local -> nodes/n1".to_owned(),
            "/run/cias/".to_owned(),
            r#"/etc/pve/.vmlist = {"ids":{"110":{"node":"n1","type":"lxc"}}}"#.to_owned(),
        ];
        for (id, config) in [
            (110, "onboot: 1\\nrootfs: ceph:vm-110-disk-0"),
            (111, "rootfs: ceph:vm-111-disk-0"),
            (112, "onboot: 1\\nrootfs: local-lvm:vm-112-disk-0"),
        ] {
            files.push(format!("/etc/pve/nodes/n1/lxc/{id}.conf = {config}"));
            files.push(format!("/sys/fs/cgroup/lxc/{id}/cgroup.procs = 7"));
        }
        let tree = Tree::from_text(&files.join("\n"));
        mark_as_pve9(&tree.root());
        tree
    }

    fn commands_in_cluster_of(nodes: u32, resources: &str) -> Vec<String> {
        commands_of_two_updates(&node_in_cluster_of(nodes, resources), &Pve9Fake::default())
    }

    fn commands_of_two_updates(tree: &Tree, fake: &Pve9Fake) -> Vec<String> {
        let site = cias_site::testing::example_site();
        for _ in 0..2 {
            update(&fake.on(tree.root()), &site, "n1").unwrap();
        }
        fake.lines()
    }

    #[test]
    fn a_shared_guest_is_added_once_and_only_with_three_votes() {
        let added = commands_in_cluster_of(3, "");
        assert_eq!(added.len(), 1, "{added:?}");
        assert!(added[0].starts_with("ha-manager add ct:110 "), "{added:?}");
        assert_eq!(commands_in_cluster_of(2, ""), [""; 0]);

        let ours = "ct: 110\\n\\tcomment added by CIAS\\n\\tmax_restart 60";
        assert_eq!(
            commands_in_cluster_of(2, ours)[0],
            "ha-manager remove ct:110"
        );
    }

    #[test]
    fn a_guest_that_is_stopped_while_it_is_added_is_taken_out_again_and_not_remembered() {
        for (file, text) in [
            ("/sys/fs/cgroup/lxc/110/cgroup.events", "populated 0"),
            (
                "/proc/7/cmdline",
                "task UPID:n1:07:08:09:vzshutdown:110:root@pam:",
            ),
        ] {
            let tree = node_in_cluster_of(3, "");
            let file = tree.root().path(file);
            let fake = Pve9Fake::default().does("ha-manager add", move || put(&file, text));

            let commands = commands_of_two_updates(&tree, &fake);

            assert_eq!(commands[1..], ["ha-manager remove ct:110"], "{text}");
            assert!(!tree.root().exists(&record_file(110)), "{text}");
        }
    }
}
