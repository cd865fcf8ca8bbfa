//! The step and `cias export-vms`, with a stand-in of rsync that copies between two trees.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use cias_cluster::testing::founding_master;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Output;
use cias_host::system::{Sysroot, System};
use cias_host::testing::Tree;
use cias_host::testing::cluster::join;
use cias_platform::programs::Fake;
use cias_site::{NodeIdentity, Site};
use cias_state::role::MasterRole;
use cias_state::step::{Step, StepFinding};

use super::export::export;
use super::step::MaintainInventory;
use super::*;

const OTHER_ADDRESS: &str = "10.254.1.1";

/// Simulates rsync with the step's options between `root` and the only other node, as
/// docs/dev/facts.md 16 describes it.
fn fake_rsync(root: Sysroot, other: &Arc<Mutex<Tree>>) -> Fake {
    let other = Arc::clone(other);
    Fake::default()
        .fails("ethtool", 71, "no")
        .answers("rsync", move |line| {
            let other = other.lock().unwrap().root();
            let is_push = line.ends_with(&format!(" root@{OTHER_ADDRESS}:{LOCAL_INVENTORY_DIR}/"));
            assert!(
                is_push
                    || line.contains(&format!(
                        " root@10.254.0.1:{LOCAL_INVENTORY_DIR}/{} ",
                        INVENTORY_FILES[0]
                    )),
                "{line}"
            );
            let (from, to) = if is_push {
                (&root, &other)
            } else {
                (&other, &root)
            };
            let mut output = Vec::new();
            for name in INVENTORY_FILES {
                let path = format!("{LOCAL_INVENTORY_DIR}/{name}");
                let Ok(text) = from.read_text(&path) else {
                    return Output {
                        code: 23,
                        stderr: format!(
                            "rsync: [sender] link_stat \"{path}\" failed: No such file or directory (2)"
                        ),
                        ..Output::default()
                    };
                };
                if to.read_text(&path).ok().as_ref() == Some(&text) {
                    continue;
                }
                output.push(format!(
                    "{}f+++++++++ {name}\n",
                    if is_push { '<' } else { '>' }
                ));
                if !line.contains("--dry-run") {
                    std::fs::create_dir_all(to.path(LOCAL_INVENTORY_DIR)).unwrap();
                    std::fs::write(to.path(&path), text).unwrap();
                }
            }
            Output {
                stdout: output.concat(),
                ..Output::default()
            }
        })
}

/// A Master loses its role when it loses the quorum.
fn is_master_with_quorum(system: &System, site: &Site) -> anyhow::Result<()> {
    let members = cias_platform::cluster::members::Members::read(&system.root)?.unwrap_or_default();
    if members.is_quorate_in(&site.site.cluster_name) {
        Ok(())
    } else {
        Err(ErrorClass::TryLater.error("no quorum"))
    }
}

/// A Master with one guest, on which `MooseFS` is mounted.
fn with_guest(cluster: &(Tree, Site)) -> Sysroot {
    let root = cluster.0.root();
    for (path, text) in [
        (
            "/etc/pve/.vmlist",
            "{\"ids\": {\"100\": {\"node\": \"me\", \"type\": \"qemu\"}}}",
        ),
        (
            "/proc/mounts",
            "mfs#cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n",
        ),
        ("/usr/sbin/cias-firstboot", ""),
        ("/etc/cron.d/x", ""),
        ("/mnt/mfs/x", ""),
    ] {
        let path = root.path(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    root
}

/// Adds a second member, which is online.
fn add_other(root: &Sysroot) {
    add_others(root, &[("other".into(), OTHER_ADDRESS.parse().unwrap())]);
}

fn add_others(root: &Sysroot, others: &[(String, Ipv4Addr)]) {
    cias_cluster::ledger_store::update(root, |ledger| {
        for (name, address) in others {
            let identity = NodeIdentity {
                address: *address,
                name: name.clone(),
                fqdn: format!("{name}.example.com"),
            };
            let machine =
                MachineId::from_macs(&[format!("52:54:00:00:01:{:02x}", address.octets()[3])])
                    .unwrap();
            ledger.insert(LedgerEntry {
                machine,
                state: LedgerState::Member,
                identity,
                serial: None,
            })?;
        }
        Ok(())
    })
    .unwrap();
    let others = others.iter().map(|(name, _)| (name.as_str(), 1));
    join(
        &root.path("/"),
        "me",
        1,
        &[("me", 1)].into_iter().chain(others).collect::<Vec<_>>(),
    );
}

fn apply_step(site: &Site, role: MasterRole, system: &System) -> usize {
    let step = MaintainInventory::new(site, role);
    let todo = step.check(system).unwrap().todo;
    assert_ne!(todo, [""; 0]);
    assert_eq!(step.apply(system).unwrap(), [""; 0]);
    let next_run = MaintainInventory::new(site, role);
    assert_eq!(next_run.check(system).unwrap(), StepFinding::done());
    todo.len()
}

#[test]
fn the_founder_writes_both_directories_and_a_node_copies_from_it() {
    let cluster = founding_master();
    let founder = with_guest(&cluster);
    let other = Arc::new(Mutex::new(Tree::from_text("")));
    let fake = fake_rsync(founder.clone(), &other);
    let system = fake.on(founder.clone());
    // Two files in each of two directories, four links in the local one, and the cron job.
    assert_eq!(apply_step(&cluster.1, MasterRole::Founder, &system), 9);
    for directory in [LOCAL_INVENTORY_DIR, SHARED_INVENTORY_DIR] {
        assert!(
            founder
                .read_text(&format!("{directory}/{}", guests::GUEST_LIST_NAME))
                .unwrap()
                .ends_with("\n100 me qemu -\n")
        );
    }

    let node = founding_master();
    let root = with_guest(&node);
    let founders = Arc::new(Mutex::new(cluster.0));
    let fake = fake_rsync(root.clone(), &founders);
    let system = fake.on(root.clone());
    assert_eq!(apply_step(&cluster.1, MasterRole::NotMaster, &system), 7);
    assert_eq!(
        root.read_text("/data/cias/cias-network.conf").unwrap(),
        founder.read_text("/data/cias/cias-network.conf").unwrap()
    );
    assert!(!root.exists(SHARED_INVENTORY_DIR));

    // Our cron line was changed, and an administrator has added another.
    let cron = root.path("/etc/cron.d/cias-export");
    let added = std::fs::read_to_string(&cron).unwrap() + "1 1 * * * root /root/pages\n";
    std::fs::write(&cron, added.replace("*/5", "*/9")).unwrap();
    assert_eq!(apply_step(&cluster.1, MasterRole::NotMaster, &system), 1);
    assert_eq!(std::fs::read_to_string(&cron).unwrap(), added);
}

#[test]
fn without_a_cluster_the_step_is_planned_but_deferred() {
    let tree = Tree::from_text("/etc/pve/\n");
    let fake = Fake::default();
    let system = fake.on(tree.root());
    // Two files, and cron's lines.
    for role in [MasterRole::Founder, MasterRole::NotMaster] {
        let step = MaintainInventory::new(&founding_master().1, role);
        assert_eq!(step.check(&system).unwrap().todo.len(), 3);
        assert_eq!(
            ErrorClass::of(&step.apply(&system).unwrap_err()),
            ErrorClass::TryLater
        );
    }
    assert!(!system.root.exists(LOCAL_INVENTORY_DIR) && fake.lines().is_empty());
}

#[test]
fn a_file_that_the_master_changes_after_the_copy_does_not_fail_the_step() {
    let node = founding_master();
    let root = with_guest(&node);
    let master =
        Tree::from_text("/data/cias/cias-network.conf = a\n/data/cias/pve_master_vmid.conf = b\n");
    let guest_list = master.root().path("/data/cias/pve_master_vmid.conf");
    let fake = fake_rsync(root.clone(), &Arc::new(Mutex::new(master)));
    let system = fake.on(root);
    let new_step = || MaintainInventory::new(&node.1, MasterRole::NotMaster);

    let step = new_step();
    step.apply(&system).unwrap();
    std::fs::write(guest_list, "another guest").unwrap();

    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
    assert_eq!(new_step().check(&system).unwrap().todo.len(), 1);
}

#[test]
fn a_file_that_the_master_changes_during_the_copy_is_only_a_warning() {
    let node = founding_master();
    let fake = Fake::default().answers("rsync", |_| Output {
        stdout: ">fcst...... pve_master_vmid.conf\n".to_owned(),
        ..Output::default()
    });
    let system = fake.on(with_guest(&node));
    let step = MaintainInventory::new(&node.1, MasterRole::NotMaster);

    assert!(step.apply(&system).unwrap()[0].contains("is not copied yet"));
    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
}

#[test]
fn a_guest_that_is_destroyed_meanwhile_does_not_fail_the_masters_step() {
    let master = founding_master();
    let fake = Fake::default().fails("ethtool", 71, "no");
    let system = fake.on(with_guest(&master));
    let new_step = || MaintainInventory::new(&master.1, MasterRole::Founder);

    let step = new_step();
    step.apply(&system).unwrap();
    std::fs::write(system.root.path("/etc/pve/.vmlist"), "{\"ids\": {}}").unwrap();

    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
    assert_eq!(new_step().check(&system).unwrap().todo.len(), 2);
}

#[test]
fn a_node_that_joins_before_the_master_has_its_files_keeps_no_warning() {
    let node = founding_master();
    let root = with_guest(&node);
    let master = Tree::from_text("/data/\n");
    let fake = fake_rsync(root.clone(), &Arc::new(Mutex::new(master)));
    let system = fake.on(root);
    let step = MaintainInventory::new(&node.1, MasterRole::NotMaster);

    assert_eq!(step.check(&system).unwrap().warnings, [""; 0]);
    assert_eq!(step.apply(&system).unwrap(), [""; 0]);
    assert_eq!(step.check(&system).unwrap(), StepFinding::done());
}

#[test]
fn an_unreachable_master_is_only_a_warning() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    let fake = Fake::default().fails(
        "rsync",
        255,
        "ssh: connect to host 10.254.0.1 port 22: No route to host",
    );
    let system = fake.on(root);
    let step = MaintainInventory::new(&cluster.1, MasterRole::NotMaster);
    assert!(step.check(&system).unwrap().warnings[0].contains("No route to host"));
    assert!(step.apply(&system).unwrap()[0].contains("No route to host"));
    let next_run = MaintainInventory::new(&cluster.1, MasterRole::NotMaster);
    let done = next_run.check(&system).unwrap();
    assert_eq!((done.todo.len(), done.warnings.len()), (0, 1));
}

#[test]
fn a_master_that_is_demoted_while_it_waits_for_the_lock_exports_nothing() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    let fake = Fake::default();

    let output = export(&fake.on(root.clone()), &cluster.1, |system, _| {
        if system.root.exists("/run/cias/export-vms.lock") {
            return Err(ErrorClass::TryLater.error("it was demoted"));
        }
        Ok(())
    })
    .unwrap();

    assert!(output.contains("not the Master"), "{output}");
    assert!(!root.exists(LOCAL_INVENTORY_DIR));
}

#[test]
fn the_master_brings_every_node_that_is_there_up_to_date() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    add_other(&root);
    let other = Arc::new(Mutex::new(Tree::from_text("")));
    let fake = fake_rsync(root.clone(), &other);
    let system = fake.on(root.clone());
    let output = export(&system, &cluster.1, is_master_with_quorum).unwrap();
    assert!(output.contains("on 1 other nodes"), "{output}");
    assert_eq!(
        fake.lines()
            .iter()
            .filter(|line| line.starts_with("rsync"))
            .count(),
        2,
        "copied, and looked"
    );
    let names = |root: &Sysroot| root.read_text("/data/cias/pve_master_vmid.conf").unwrap();
    assert_eq!(names(&other.lock().unwrap().root()), names(&root));
    export(&system, &cluster.1, is_master_with_quorum).unwrap();
    assert_eq!(
        fake.lines()
            .iter()
            .filter(|line| line.starts_with("rsync"))
            .count(),
        3,
        "nothing differs"
    );

    // The guest is gone, somebody has added a page, and the other node's file was changed by hand.
    std::fs::write(root.path("/etc/pve/.vmlist"), "{\"ids\": {}}").unwrap();
    let own = root.path("/data/cias/cias-network.conf");
    std::fs::write(
        &own,
        std::fs::read_to_string(&own).unwrap() + "PAGE_NAS=\"https://nas.example.com/\"\n",
    )
    .unwrap();
    std::fs::write(
        other
            .lock()
            .unwrap()
            .root()
            .path("/data/cias/cias-network.conf"),
        "x",
    )
    .unwrap();
    export(&system, &cluster.1, is_master_with_quorum).unwrap();
    let copied = other.lock().unwrap().root();
    assert_eq!(names(&copied), names(&root));
    assert!(
        copied
            .read_text("/data/cias/cias-network.conf")
            .unwrap()
            .contains("PAGE_NAS")
    );
    assert!(
        root.read_text("/mnt/mfs/cias/cias-network.conf")
            .unwrap()
            .contains("PAGE_NAS")
    );
}

#[test]
fn an_unreachable_node_delays_no_other_and_failures_are_reported_in_order() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    let others: Vec<_> = (1..=100)
        .map(|last| (format!("n{last}"), Ipv4Addr::new(10, 254, 1, last)))
        .collect();
    add_others(&root, &others);
    let served = Arc::new((Mutex::new(0), Condvar::new()));
    let all = others.len() - 1;
    let fake = Fake::default()
        .fails("ethtool", 71, "no")
        .answers("rsync", move |line| {
            let (count, changed) = &*served;
            let mut count = count.lock().unwrap();
            if line.contains("@10.254.1.1:") {
                let wait =
                    changed.wait_timeout_while(count, Duration::from_mins(1), |count| *count < all);
                let code = if wait.unwrap().1.timed_out() { 1 } else { 255 };
                return Output {
                    code,
                    stderr: "timed out".into(),
                    ..Output::default()
                };
            }
            *count += 1;
            changed.notify_all();
            let code = if line.contains("@10.254.1.50:") {
                12
            } else {
                0
            };
            Output {
                code,
                stderr: "no space".into(),
                ..Output::default()
            }
        });
    let error = export(&fake.on(root), &cluster.1, is_master_with_quorum)
        .unwrap_err()
        .to_string();
    let failures: Vec<&str> = error.split("; ").collect();
    assert_eq!(failures.len(), 2, "{error}");
    assert!(
        failures[0].starts_with("n1: ") && failures[0].contains("exit code 255"),
        "{error}"
    );
    assert!(
        failures[1].starts_with("n50: ") && failures[1].contains("no space"),
        "{error}"
    );
}

#[test]
fn the_gateways_backup_is_scheduled_when_it_is_there_and_a_change_of_it_by_hand_stays() {
    use cias_storage::moosefs::dialect::ALL_DIALECTS;
    use cias_storage::testing::dpkg_status;

    let with_gateway = "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n\
                        [gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n";
    let mut cluster = founding_master();
    cluster.1.gateway = cias_site::testing::example_with(with_gateway).gateway;
    let root = with_guest(&cluster);
    std::fs::create_dir_all(root.path("/var/lib/dpkg")).unwrap();
    std::fs::write(
        root.path("/var/lib/dpkg/status"),
        dpkg_status(ALL_DIALECTS[0], "1.6.27-5"),
    )
    .unwrap();
    let fake = fake_rsync(root.clone(), &Arc::new(Mutex::new(Tree::from_text(""))));
    let system = fake.on(root.clone());
    let list = root.path("/etc/pve/.vmlist");
    let table = root.path("/etc/pve/vzdump.cron");
    let there = std::fs::read_to_string(&list).unwrap();
    let scheduled = |guests: &str| {
        std::fs::write(&list, guests).unwrap();
        export(&system, &cluster.1, is_master_with_quorum).unwrap();
        std::fs::read_to_string(&table).unwrap_or_default()
    };
    assert_eq!(scheduled("{}"), "");
    let text = scheduled(&there);
    assert!(text.contains(" root vzdump 100 "), "{text}");
    let changed = text.replace("0 2 * * 1 ", "0 5 * * 1 ");
    std::fs::write(&table, &changed).unwrap();
    assert_eq!(scheduled(&there), changed);
    std::fs::write(&table, &text).unwrap();
    assert!(!scheduled("{}").contains(" root vzdump 100 "));
}

/// Its `mfscheckfile` says nothing for a minute.
static SLOW_MOOSEFS: std::sync::LazyLock<Fake> = std::sync::LazyLock::new(|| {
    use cias_host::runner::Runner;
    Fake::default().speaks(|_| {
        SLOW_MOOSEFS
            .sleep(std::time::Duration::from_mins(1))
            .unwrap();
    })
});

#[test]
fn a_shared_file_without_a_copy_does_not_hold_up_a_boot_and_is_written_again() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    let step = MaintainInventory::new(&cluster.1, MasterRole::Founder);
    apply_step(
        &cluster.1,
        MasterRole::Founder,
        &Fake::default().on(root.clone()),
    );
    let path = "/mnt/mfs/cias/cias-network.conf";
    let whole = root.read_text(path).unwrap();

    std::fs::write(root.path(path), "a step that reads this has work to do").unwrap();
    let unchecked = step.check(&SLOW_MOOSEFS.on(root.clone()));
    assert_eq!(unchecked.unwrap(), StepFinding::done());

    let fake = Fake::default().speaks(move |mut mfscheckfile| {
        writeln!(mfscheckfile, "{path}:\n no copies and EC parts :  1").unwrap();
        writeln!(mfscheckfile, "/mnt/mfs/cias/pve_master_vmid.conf:").unwrap();
    });
    let system = fake.on(root.clone());
    assert_eq!(step.check(&system).unwrap(), StepFinding::done());

    export(&system, &cluster.1, is_master_with_quorum).unwrap();
    assert_eq!(root.read_text(path).unwrap(), whole);
}

#[test]
fn failures_are_reported_and_only_the_master_acts() {
    let cluster = founding_master();
    let root = with_guest(&cluster);
    add_other(&root);
    let fake = Fake::default().fails("ethtool", 71, "no").fails(
        "rsync",
        255,
        "Permission denied (publickey)",
    );
    let system = fake.on(root.clone());
    let error = export(&system, &cluster.1, is_master_with_quorum)
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("other: ") && error.contains("Permission denied"),
        "{error}"
    );
    assert!(
        root.exists("/mnt/mfs/cias/pve_master_vmid.conf"),
        "one node keeps nothing else"
    );

    let marker = root.path(&cias_cluster::peers::maintenance_marker("other"));
    cias_host::testing::cluster::put(&marker, "[]");
    let message = export(&system, &cluster.1, is_master_with_quorum).unwrap();
    assert!(message.ends_with("on 0 other nodes"), "{message}");
    std::fs::remove_file(marker).unwrap();

    let other = Arc::new(Mutex::new(Tree::from_text("")));
    let fake = fake_rsync(root.clone(), &other);
    let system = fake.on(root.clone());
    std::fs::write(root.path("/proc/mounts"), "").unwrap();
    assert_eq!(
        ErrorClass::of(&export(&system, &cluster.1, is_master_with_quorum).unwrap_err()),
        ErrorClass::TryLater
    );
    assert!(
        other
            .lock()
            .unwrap()
            .root()
            .exists("/data/cias/pve_master_vmid.conf"),
        "the nodes have it all the same"
    );

    join(&root.path("/"), "me", 0, &[("me", 1)]);
    std::fs::remove_dir_all(root.path(LOCAL_INVENTORY_DIR)).unwrap();
    assert!(
        export(&system, &cluster.1, is_master_with_quorum)
            .unwrap()
            .contains("not the Master")
    );
    assert!(!root.exists(LOCAL_INVENTORY_DIR));
}
