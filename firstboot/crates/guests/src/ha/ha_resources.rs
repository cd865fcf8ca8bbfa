//! Where ha-manager restarts the guests of a dead node, each node makes its guests resources of it
//! (docs/concepts/guests.md#ha-resources). What the administrator has set up, changed or removed
//! stays as it is.

use std::fs::File;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::{conf, ha_fencing};
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::ha::{self, HaResource};
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::volume::VolumeRole;
use cias_platform::guests::{GuestKind, local};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::HA_RESOURCES_DIR;
use cias_site::Site;
use cias_state::node::Node;
use cias_storage::backup::stop_mode::StopModeJobs;
use nix::fcntl::Flock;

use crate::outlook::{Obstacle, ObstacleKind};
use crate::{gateway, migrations};

/// With fewer votes, the loss of one node would make the others fence themselves.
pub(crate) const MIN_VOTES: u32 = 3;

const UUID_OPTION: &str = "uuid=";

/// What is known of one guest of this node.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct GuestFacts {
    /// The site, the cluster and the guest's configuration all allow a restart elsewhere.
    is_eligible: bool,
    /// HA would override one of the administrator's settings.
    has_conflict: bool,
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
            (!guest.has_conflict).then_some(ResourceChange::Add)
        }
        Some(resource) if resource.is_ours && !guest.is_eligible => {
            // Nobody else would start a guest that ha-manager has just brought here.
            let is_about_to_start = resource.is_to_run && !guest.is_running;
            (!is_about_to_start).then_some(ResourceChange::Remove)
        }
        // A start or a stop that ha-manager was asked for must not get lost.
        Some(resource) if resource.is_ours && guest.has_conflict => {
            (resource.is_to_run && guest.is_running).then_some(ResourceChange::Remove)
        }
        Some(_) if guest.is_eligible && !guest.was_added => Some(ResourceChange::Record),
        _ => None,
    }
}

/// What a guest needs that only its node has. A start ignores unused disks, and creates a missing
/// cloud-init image (docs/dev/facts-pve-9.md 7).
pub(crate) fn tie_to_node(guest: &GuestConfig) -> Option<Obstacle> {
    let local = |role| guest.volumes_with_role(role).find(|it| it.is_local());
    let keys = [&guest.passthrough_keys[..], &guest.binding_keys].concat();

    let (cause, remedy) = if let Some(disk) = local(VolumeRole::Disk) {
        (
            format!("{} ({}) is only on its node", disk.key, disk.name),
            "move that to shared storage",
        )
    } else if !keys.is_empty() {
        (
            format!(
                "it uses a device or path of its node in {}",
                keys.join(", ")
            ),
            "remove that from the guest",
        )
    } else {
        let cd = local(VolumeRole::Cd)?;
        (
            format!("the CD in {} ({}) is only on its node", cd.key, cd.name),
            "eject it, or use an image on shared storage",
        )
    };
    Some(Obstacle::new(ObstacleKind::Setting, cause, remedy))
}

/// Why a guest's configuration does not qualify for HA.
pub(crate) fn exclusion(guest: &GuestConfig) -> Option<Obstacle> {
    let tie = tie_to_node(guest);
    if tie.is_some() || guest.starts_at_boot {
        return tie;
    }
    Some(Obstacle::new(
        ObstacleKind::Setting,
        "\"Start at boot\" is off",
        "turn that option on",
    ))
}

fn is_eligible(site: &Site, gateway: Option<u32>, votes: u32, guest: &GuestConfig) -> bool {
    let wants_ha = site.guests.restarts_elsewhere() && votes >= MIN_VOTES;
    // The gateway VM follows the Master instead.
    let is_gateway = gateway == Some(guest.id);
    wants_ha && !is_gateway && exclusion(guest).is_none()
}

/// Says which setting of a guest of `node` HA would override, if any.
pub(crate) fn conflict(
    root: &Sysroot,
    jobs: &StopModeJobs,
    node: &str,
    guest: &GuestConfig,
) -> Result<Option<Obstacle>> {
    let &GuestConfig { id, kind, .. } = guest;
    let settings = GuestSettings::read(root, kind, &kind.config_file(node, id))?;
    let effect = if let Some(startup) = settings.get("startup") {
        format!("ignore its `startup: {startup}`")
    } else if let Some(job) = jobs.find(node, id) {
        format!("prevent its backup in stop mode (job {job})")
    } else {
        return Ok(None);
    };
    Ok(Some(Obstacle::new(
        ObstacleKind::Setting,
        format!("it is left out of HA, which would {effect}"),
        format!("remove that setting, or run `ha-manager add {id}` if failover matters more"),
    )))
}

/// Whether this guest of `node` has been a resource, and is not added again.
pub(crate) fn was_removed_by_hand(root: &Sysroot, node: &str, guest: &GuestConfig) -> Result<bool> {
    let Some(recorded) = files::read_editable(&root.path(&record_file(guest.id)))? else {
        return Ok(false);
    };
    // The resources are read after the record, because they are written before it.
    Ok(is_same_guest(&recorded, &read_identity(root, node, guest)?)
        && !ha::resources(root)?.contains_key(&guest.id))
}

fn is_same_guest(recorded: &str, identity: &str) -> bool {
    recorded.is_empty()
        || identity.is_empty()
        || recorded.split(' ').any(|word| identity.contains(word))
}

/// Keeps this node from adding or removing a resource. A guest that became one in the middle of our
/// migration would be started again by ha-manager.
pub fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_blocking(&root.path(LOCK_FILE))
}

/// Migrations share this lock, so that several can run at once.
pub(crate) const LOCK_FILE: &str = "/run/cias/ha-resources.lock";

/// Adds and removes the resources for this node's guests. Needs quorum.
pub fn update(system: &System, node: &Node) -> Result<()> {
    let (root, site, own_name) = (&system.root, &node.site, &node.identity.name);
    let _lock = lock(root)?;
    let gateway = gateway::recorded_vm(root, site)?;
    let votes = conf::read_shared(root)?.total_votes();
    // No votes at all mean that the configuration is missing.
    if votes == 0 || ha_fencing::disarmed_by(root).is_some() {
        return Ok(());
    }
    // A disarmed ha-manager drops each request, so a new resource could not be stopped.
    if HaStatus::read(root).is_disarmed() {
        return Ok(());
    }
    let resources = ha::resources(root)?;
    let jobs = StopModeJobs::read(root)?;

    for kind in GuestKind::ALL {
        let running = local::guests_with_processes(root, kind);
        for id in config::guests_of_node(root, own_name, kind)? {
            let guest = GuestConfig::read(root, &kind.config_file(own_name, id))?;
            if !guest.lock.is_empty() {
                continue;
            }

            let conflict = conflict(root, &jobs, own_name, &guest)?;
            let resource = resources.get(&id).copied();
            let identity = read_identity(root, own_name, &guest)?;
            let was_added = update_record(root, &guest, &identity, resource.is_some())?;
            let change = decide(GuestFacts {
                is_eligible: is_eligible(site, gateway, votes, &guest),
                has_conflict: conflict.is_some(),
                is_running: running.contains(&id),
                resource,
                was_added,
            });
            if let Some(change) = change {
                apply(system, &guest, &identity, change)?;
            }
        }
    }
    if votes < MIN_VOTES {
        release_idle_watchdog(system)?;
    }
    forget_destroyed_guests(root)?;
    migrations::lower_start_attempts(root, own_name, &resources)
}

/// The words that tell a guest from an earlier one with its id: its UUID, or else its MAC addresses.
fn read_identity(root: &Sysroot, node: &str, guest: &GuestConfig) -> Result<String> {
    let settings = GuestSettings::read(root, guest.kind, &guest.kind.config_file(node, guest.id))?;
    let mut smbios = settings.get("smbios1").unwrap_or_default().split(',');
    Ok(
        match smbios.find(|option| option.starts_with(UUID_OPTION)) {
            Some(uuid) => uuid.to_lowercase(),
            None => guest.macs.iter().cloned().collect::<Vec<_>>().join(" "),
        },
    )
}

/// Keeps a guest's record current, or removes that of an earlier guest with its id. Returns whether
/// this guest has one. An empty record, which 0.3.0 writes, fits every guest.
fn update_record(
    root: &Sysroot,
    guest: &GuestConfig,
    identity: &str,
    has_resource: bool,
) -> Result<bool> {
    let record = root.path(&record_file(guest.id));
    let Some(recorded) = files::read_editable(&record)? else {
        return Ok(false);
    };
    if !is_same_guest(&recorded, identity) && !has_resource {
        files::remove(&record)?;
        return Ok(false);
    }

    // A new NIC must not bring back a resource that the administrator has removed.
    let wanted = if has_resource || identity.starts_with(UUID_OPTION) {
        identity
    } else {
        ""
    };
    if recorded != wanted {
        pmxcfs::write_shared(&record, wanted)?;
    }
    Ok(true)
}

/// Whether a guest runs, and nobody is stopping it. The tasks are read first, because one ends only
/// after its guest.
fn stays_running(root: &Sysroot, guest: &GuestConfig) -> bool {
    !local::is_being_stopped(root, guest.id)
        && local::guests_with_processes(root, guest.kind).contains(&guest.id)
}

fn apply(
    system: &System,
    guest: &GuestConfig,
    identity: &str,
    change: ResourceChange,
) -> Result<()> {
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
    pmxcfs::write_shared(&record, identity)
}

/// After its last resource is gone, ha-manager keeps the watchdog armed for up to 15 minutes, in
/// which the loss of one of two nodes would reset the other. Its daemons start again idle.
fn release_idle_watchdog(system: &System) -> Result<()> {
    let root = &system.root;
    if !ha::resources(root)?.is_empty() || HaStatus::read(root).has_resources() {
        return Ok(());
    }
    ha_fencing::while_disarmed(system, || Ok(()))
}

/// Proxmox VE gives the id of a destroyed guest to the next new one.
fn forget_destroyed_guests(root: &Sysroot) -> Result<()> {
    let guests = cias_platform::guests::list::GuestList::read(root)?;
    for name in root.try_list_dir(HA_RESOURCES_DIR)? {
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
        has_conflict: false,
        is_running: true,
        resource: None,
        was_added: false,
    };

    #[test]
    fn the_administrators_choices_win() {
        let resource = |is_ours| {
            Some(HaResource {
                max_restart: 10,
                is_ours,
                is_ignored: false,
                is_to_run: true,
                start_attempts: ha::StartAttempts::Ours,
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
            r#"/etc/pve/.members = {"nodename":"n1"}"#.to_owned(),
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

    fn n1() -> Node {
        Node::example(cias_site::testing::example_site()).named("n1", [10, 254, 0, 1])
    }

    fn commands_in_cluster_of(nodes: u32, resources: &str) -> Vec<String> {
        commands_of_two_updates(&node_in_cluster_of(nodes, resources), &Pve9Fake::default())
    }

    fn commands_of_two_updates(tree: &Tree, fake: &Pve9Fake) -> Vec<String> {
        for _ in 0..2 {
            update(&fake.on(tree.root()), &n1()).unwrap();
        }
        fake.lines()
    }

    #[test]
    fn a_shared_guest_is_added_once_and_only_with_three_votes() {
        let added = commands_in_cluster_of(3, "");
        assert_eq!(added.len(), 1, "{added:?}");
        assert!(added[0].starts_with("ha-manager add ct:110 "), "{added:?}");
        assert!(added[0].ends_with(" -max_restart 10"), "{added:?}");
        assert_eq!(commands_in_cluster_of(2, ""), [""; 0]);

        assert_eq!(
            commands_in_cluster_of(2, OUR_RESOURCE)[0],
            "ha-manager remove ct:110"
        );
    }

    #[test]
    fn only_what_a_start_needs_from_the_node_keeps_a_guest_out() {
        for (line, is_added) in [
            ("unused0: local-lvm:vm-110-disk-1", true),
            ("ide2: local-lvm:vm-110-cloudinit,media=cdrom", true),
            ("lxc.cgroup2.devices.allow: c 10:200 rwm", true),
            ("ide2: local:iso/drivers.iso,media=cdrom", false),
            ("mp0: /srv,mp=/srv", false),
            ("dev0: /dev/dri/card0", false),
            ("lxc.mount.entry: /dev/dri dev/dri none bind", false),
        ] {
            let tree = node_in_cluster_of(3, "");
            let file = tree.root().path("/etc/pve/nodes/n1/lxc/110.conf");
            put(
                &file,
                format!("onboot: 1\nrootfs: ceph:vm-110-disk-0\n{line}\n"),
            );
            let commands = commands_of_two_updates(&tree, &Pve9Fake::default());
            assert_eq!(commands.len(), usize::from(is_added), "{line}");
        }
    }

    const OUR_RESOURCE: &str = "ct: 110\\n\\tcomment added by CIAS\\n\\tmax_restart 60";

    #[test]
    fn the_attempts_of_0_5_0_are_lowered_once_and_only_for_the_nodes_own_guests() {
        let old = "\tcomment added by CIAS\n\tmax_restart 60\n";
        let new = "\tmax_restart 10\n\tcomment added by CIAS for failover\n";
        let file = |own: &str| {
            format!("ct: 110\n{own}\tstate stopped\n\nct: 111\n{own}\tfailback 0\n\nct: 120\n{old}")
        };
        let raised_by_hand = file(&new.replace("10", "60"));
        for (before, after) in [(&file(old), &file(new)), (&raised_by_hand, &raised_by_hand)] {
            let tree = node_in_cluster_of(3, "");
            let path = tree.root().path("/etc/pve/ha/resources.cfg");
            put(&path, before);

            assert_eq!(
                commands_of_two_updates(&tree, &Pve9Fake::default()),
                [""; 0]
            );
            assert_eq!(std::fs::read_to_string(path).unwrap(), *after);
        }
    }

    #[test]
    fn no_resource_is_added_while_ha_is_disarmed() {
        let tree = node_in_cluster_of(3, "");
        put(
            &tree.root().path("/etc/pve/ha/manager_status"),
            r#"{"disarm": {"mode": "ignore", "state": "disarming"}}"#,
        );
        assert_eq!(
            commands_of_two_updates(&tree, &Pve9Fake::default()),
            [""; 0]
        );
    }

    /// A file that gives container 110 a conflict, its text, and how the conflict is named.
    const CONFLICTS: [(&str, &str, &str); 2] = [
        (
            "/etc/pve/nodes/n1/lxc/110.conf",
            "onboot: 1\nrootfs: ceph:vm-110-disk-0\nstartup: down=600\n",
            "`startup: down=600`",
        ),
        (
            "/etc/pve/jobs.cfg",
            "vzdump: night\n\tall 1\n\tmode stop\n",
            "stop mode (job night)",
        ),
    ];

    #[test]
    fn a_guest_with_a_start_order_or_a_backup_in_stop_mode_is_left_out_and_named() {
        for (file, text, reason) in CONFLICTS {
            let tree = node_in_cluster_of(3, "");
            put(&tree.root().path(file), text);
            assert_eq!(
                commands_of_two_updates(&tree, &Pve9Fake::default()),
                [""; 0]
            );

            let site = cias_site::testing::example_site();
            let said = crate::outlook::describe_loss(&tree.root(), &site, "n1");
            assert!(said[1].contains(reason), "{said:?}");
        }
    }

    #[test]
    fn a_later_conflict_removes_only_our_unchanged_resource() {
        for (file, text, _) in CONFLICTS {
            let commands_with = |resource: &str| {
                let tree = node_in_cluster_of(3, resource);
                put(&tree.root().path(file), text);
                commands_of_two_updates(&tree, &Pve9Fake::default())
            };

            let commands = commands_with(OUR_RESOURCE);
            assert_eq!(commands[0], "ha-manager remove ct:110");

            assert_eq!(commands_with("ct: 110"), [""; 0]);
            for change in ["max_relocate 3", "state stopped"] {
                assert_eq!(
                    commands_with(&format!("{OUR_RESOURCE}\\n\\t{change}")),
                    [""; 0]
                );
            }
        }
    }

    #[test]
    fn a_resource_stays_while_the_rules_that_may_name_it_are_unreadable() {
        let tree = node_in_cluster_of(2, OUR_RESOURCE);
        files::create_dir(&tree.root().path("/etc/pve/ha/rules.cfg"), 0o755).unwrap();
        let fake = Pve9Fake::default();

        update(&fake.on(tree.root()), &n1()).unwrap_err();
        assert_eq!(fake.lines(), [""; 0]);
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

    #[test]
    fn a_new_guest_under_an_old_id_is_added_and_one_that_was_removed_by_hand_is_not() {
        let nic = "net0: hwaddr=BC:24:11:00:00:01";
        let other_nic = "net0: hwaddr=BC:24:11:00:00:02";
        let uuid = "smbios1: uuid=1";
        // The stand-in adds no resource, so each later update finds it removed.
        for (versions, additions) in [
            (&[nic, other_nic][..], 2),
            (&[nic, &format!("{nic}\nnet1: hwaddr=BC:24:11:00:00:03")], 1),
            (&[nic, nic, other_nic], 1),
            (&[uuid, uuid, "smbios1: uuid=2"], 2),
            (&[uuid, &format!("{uuid},serial=x\n{nic}")], 1),
            (&["", uuid], 1),
            (&["", uuid, "smbios1: uuid=2"], 2),
        ] {
            let tree = node_in_cluster_of(3, "");
            let fake = Pve9Fake::default();
            for version in versions {
                let file = tree.root().path("/etc/pve/nodes/n1/lxc/110.conf");
                put(&file, format!("onboot: 1\n{version}\n"));
                update(&fake.on(tree.root()), &n1()).unwrap();
            }
            assert_eq!(fake.lines().len(), additions, "{versions:?}");
        }
    }
}
