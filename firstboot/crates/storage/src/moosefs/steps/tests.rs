//! The steps on the fake nodes of [`super::testing`].

use std::fs;
use std::sync::Arc;

use cias_host::outcome::ErrorClass;
use cias_host::runner::Output;
use cias_host::testing::assert_fails;
use cias_host::testing::cluster::put;
use cias_platform::pmxcfs::cias::MOOSEFS_CREATED;
use cias_platform::programs::Fake;
use cias_site::testing::example_site;

use super::super::account::is_owned_by;
use super::super::config_file::ConfigFile;
use super::super::dialect::{ALL_DIALECTS, V1_6, V3_0, V4};
use super::super::{MFS_DATA_DIR, metadata};
use super::testing::{
    DATA_DISK_MOUNTS, changing_commands, context, fake_node, fake_runner, provision, reboot,
    run_steps,
};
use super::*;
use crate::moosefs::creation;

const MOUNT_COMMAND_V1_6: &str = "mfsmount /mnt/mfs -o mfsmaster=cias-pve-master,mfsport=9421,mfsbind=10.254.0.1,mfsioretries=1000000000";
/// 3.0 and 4 have an option for when files are written back.
const MOUNT_COMMAND_V3: &str = "mfsmount /mnt/mfs -o mfsmaster=cias-pve-master,mfsport=9421,mfsbind=10.254.0.1,mfsioretries=1000000000,mfsfsyncmintime=0";

#[test]
fn without_moosefs_there_is_one_warning_and_no_action() {
    let world = fake_node(&V1_6);
    fs::write(world.tree.root().path("/var/lib/dpkg/status"), "").unwrap();
    let fake = fake_runner(&world);
    assert_eq!(run_steps(&world, true, &fake).unwrap(), [""; 0]);
    let node = Node::example(example_site()).on(world.tree.root());
    let system = fake.on(world.tree.root());
    let steps = steps(&node, MasterRole::Founder);
    let warnings: Vec<String> = steps
        .iter()
        .flat_map(|step| step.check(&system).unwrap().warnings)
        .collect();
    assert!(
        warnings.len() == 1 && warnings[0].contains("found none of its packages"),
        "{warnings:?}"
    );
}

#[test]
fn a_founder_makes_the_file_system_once_and_a_second_run_does_nothing() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        let commands = provision(&world, true);

        // With one chunkserver only one copy is possible.
        let goal: &[&str] = match dialect.version {
            "4." => &[
                "mfscreatesclass -M /mnt/mfs -K '*' 1CP",
                "mfsxchgsclass -r 2CP 1CP /mnt/mfs",
            ],
            "3.0." => &["mfssetgoal -r 1 /mnt/mfs"],
            _ => &[],
        };
        let web = format!(
            "start-stop-daemon --start --oknodo --chuid mfs:mfs --exec /usr/sbin/mfscgiserv -- -P 9425 -R {} start",
            dialect.web_root
        );
        let disable = dialect
            .init_scripts
            .first()
            .map(|script| format!("update-rc.d {script} disable"));
        let mount = match dialect.version {
            "4." => format!("{MOUNT_COMMAND_V3},mfspreflabels=A"),
            "3.0." => MOUNT_COMMAND_V3.to_owned(),
            _ => MOUNT_COMMAND_V1_6.to_owned(),
        };
        let mut wanted = vec!["chattr +i /mnt/mfs"];
        wanted.extend(disable.as_deref());
        wanted.extend([
            "mfschunkserver start",
            "mfsmetalogger start",
            "mfsmaster start",
            &web,
            &mount,
            "mfssettrashtime -r 86400 /mnt/mfs",
        ]);
        wanted.extend(goal);
        wanted.extend(["mfsmaster stop", "mfsmaster start", "mfsmetalogger restart"]);
        assert_eq!(commands, wanted, "{dialect:?}");

        let root = world.tree.root();
        assert!(root.exists(MOOSEFS_CREATED) && !root.exists(creation::CREATION_MARKER));
        // Both disks are listed. 1.6.27 and 4 have their limit, one for all disks, in another file.
        let disks = root.read_text("/etc/mfs/mfshdd.cfg").unwrap();
        let wanted = if dialect.version == "3.0." {
            ["/data/disk1 -5120MiB", "/data/disk2 -2560MiB"]
        } else {
            ["/data/disk1", "/data/disk2"]
        };
        assert_eq!(
            super::super::config_file::normalized_lines(&disks),
            wanted,
            "{dialect:?}"
        );
        assert_eq!(provision(&world, true), [""; 0], "{dialect:?}");
    }
}

#[test]
fn what_the_daemons_write_to_is_given_to_their_account() {
    cias_host::needs_root!();
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        let root = world.tree.root();
        fs::write(
            root.path("/etc/passwd"),
            "mfs:x:420:421::/var/lib/mfs:/bin/false\n",
        )
        .unwrap();
        provision(&world, true);
        for directory in [MFS_DATA_DIR, "/data/disk1", "/data/disk2"] {
            assert!(is_owned_by(&root, directory, (420, 421)), "{directory}");
        }
    }
}

#[test]
fn a_broken_disk_does_not_keep_the_others_from_serving() {
    for dialect in ALL_DIALECTS {
        for (is_there, wanted, expected_warning) in [
            (
                true,
                &["/data/disk1", "*/data/disk2"][..],
                "disk2 is read-only",
            ),
            (false, &["/data/disk1"], "disk2 is unreadable"),
        ] {
            let world = fake_node(dialect);
            provision(&world, true);
            reboot(&world, true);

            let root = world.tree.root();
            let mounts =
                DATA_DISK_MOUNTS.replace("/data/disk2 ext3 rw", "/data/disk2 ext3 ro,noatime");
            fs::write(root.path("/proc/mounts"), mounts).unwrap();
            if !is_there {
                fs::remove_dir(root.path("/data/disk2")).unwrap();
            }
            assert!(provision(&world, true).contains(&"mfschunkserver start".to_owned()));
            let disks = super::super::config_file::normalized_lines(
                &root.read_text("/etc/mfs/mfshdd.cfg").unwrap(),
            );
            let points: Vec<&str> = disks
                .iter()
                .map(|line| line.split(' ').next().unwrap())
                .collect();
            assert_eq!(points, wanted, "{dialect:?}");

            let fake = fake_runner(&world);
            let system = fake.on(root);
            let node = Node::example(example_site()).on(world.tree.root());
            let steps = steps(&node, MasterRole::Founder);
            let warnings = steps[1].check(&system).unwrap().warnings;
            assert!(
                warnings.len() == 1 && warnings[0].contains(expected_warning),
                "{warnings:?}"
            );
        }
    }
}

#[test]
fn every_later_boot_starts_all_in_the_right_order() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        provision(&world, true);
        reboot(&world, true);
        let commands = provision(&world, true);
        let short: Vec<&str> = commands
            .iter()
            .map(|line| line.split(" -").next().unwrap())
            .collect();
        let wanted = [
            "mfschunkserver start",
            "mfsmetalogger start",
            "mfsmaster start",
            "start-stop-daemon",
            "mfsmount /mnt/mfs",
        ];
        assert_eq!(short, wanted, "{dialect:?}");
    }
}

#[test]
fn a_mount_whose_process_has_ended_is_taken_away_and_mounted_again() {
    let world = fake_node(&V1_6);
    provision(&world, true);
    world.state.lock().unwrap().is_mount_dead = true;
    // What was created in `MooseFS` is not in the directory below the mount.
    let root = world.tree.root();
    for name in root.list_dir("/mnt/mfs") {
        fs::remove_dir(root.path(&format!("/mnt/mfs/{name}"))).unwrap();
    }
    assert_eq!(
        provision(&world, true)[..2],
        ["umount --no-canonicalize -l /mnt/mfs", MOUNT_COMMAND_V1_6]
    );
    assert_eq!(provision(&world, true), [""; 0]);
}

#[test]
fn a_disk_that_may_be_another_file_systems_is_named_when_its_chunkserver_is_not_known() {
    for (file, is_named) in [(".metaid", true), ("other", false)] {
        let world = fake_node(&V3_0);
        provision(&world, true);
        fs::write(world.tree.root().path(&format!("/data/disk1/{file}")), "x").unwrap();
        // The chunkserver runs but is refused.
        world.state.lock().unwrap().is_refused = true;
        let error = format!(
            "{:#}",
            run_steps(&world, true, &fake_runner(&world)).unwrap_err()
        );
        assert!(
            error.contains("does not know the chunkserver of 10.254.0.1"),
            "{error}"
        );
        assert_eq!(
            error.contains("its .metaid, which is on /data/disk1)"),
            is_named,
            "{error}"
        );
    }
}

#[test]
fn a_metadata_server_does_not_run_without_the_vip() {
    let world = fake_node(&V3_0);
    provision(&world, true);
    world.state.lock().unwrap().has_vip = false;
    let fake = fake_runner(&world);
    assert_fails(run_steps(&world, true, &fake), ErrorClass::TryLater, "");
    assert_eq!(
        changing_commands(&world, &fake),
        ["mfsmaster stop", "kill 77"]
    );

    world.state.lock().unwrap().has_vip = true;
    assert_eq!(provision(&world, true)[0], "mfsmaster start");
    // An address that leaves during the step is no failure.
    {
        let mut state = world.state.lock().unwrap();
        state.loses_vip_at_web_start = true;
        state.is_web_view_running = false;
    }
    assert_fails(run_steps(&world, true, &fake), ErrorClass::TryLater, "");
}

/// When the VIP arrives, the agent may be first to start the server.
#[test]
fn a_metadata_server_that_somebody_else_starts_meanwhile_is_left_alone() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        provision(&world, true);
        reboot(&world, true);
        world.state.lock().unwrap().is_web_view_running = true;
        let agent = Arc::clone(&world);
        let fake = Fake::default().answers("mfsmaster test", move |_| {
            let mut state = agent.state.lock().unwrap();
            if state.running.contains("mfsmaster") {
                return Output {
                    stderr: "mfsmaster pid: 77".into(),
                    ..Output::default()
                };
            }
            agent.run_mfsmaster("start", &mut state);
            Output {
                stderr: "mfsmaster is not running".into(),
                ..Output::default()
            }
        });

        let root = world.tree.root();
        let system = fake.on(root.clone());
        let node = context(&world, MasterRole::Founder);
        (master::RUN_METADATA_SERVER.apply)(&node, dialect, &system).unwrap();
        assert_eq!(
            changing_commands(&world, &fake),
            [""; 0],
            "{}",
            dialect.version
        );
        assert!(
            !root.exists(&format!("{MFS_DATA_DIR}/{}", metadata::SAVED_FILE)),
            "nothing is restored beside it"
        );
    }
}

#[test]
fn a_node_waits_for_its_master_and_restorable_metadata_and_raises_the_goal() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        world.state.lock().unwrap().goal = 1;
        world.state.lock().unwrap().other_chunkservers = vec![Chunkserver {
            address: [10, 254, 1, 1].into(),
            is_connected: true,
        }];
        let wait = |part: &str| {
            assert_fails(
                run_steps(&world, false, &fake_runner(&world)),
                ErrorClass::TryLater,
                part,
            );
        };
        wait("does not answer at cias-pve-master (10.254.0.254) port 9421");

        assert!(
            world
                .state
                .lock()
                .unwrap()
                .running
                .contains("mfsmetalogger")
        );

        // The Master is there, but was not restarted after its first change.
        world.state.lock().unwrap().has_remote_master = true;
        wait("has not fetched a usable");
        assert_eq!(world.state.lock().unwrap().goal, 2);

        world.state.lock().unwrap().is_remote_restorable = true;
        assert_eq!(
            provision(&world, false),
            ["mfsmetalogger restart"],
            "{dialect:?}"
        );
        assert_eq!(provision(&world, false), [""; 0], "{dialect:?}");
        // A chunkserver that is away for a while does not lower the number of copies.
        world.state.lock().unwrap().other_chunkservers.clear();
        assert_eq!(provision(&world, false), [""; 0], "{dialect:?}");
        assert!(
            !world
                .tree
                .root()
                .exists(&format!("{MFS_DATA_DIR}/{}", metadata::SAVED_FILE))
        );
    }
}

#[test]
fn files_in_the_bare_mount_point_are_not_mounted_over() {
    let world = fake_node(&V3_0);
    let root = world.tree.root();
    fs::create_dir_all(root.path("/mnt/mfs/dump")).unwrap();
    assert_fails(
        run_steps(&world, true, &fake_runner(&world)),
        ErrorClass::Refused,
        "contains dump,",
    );
    fs::remove_dir(root.path("/mnt/mfs/dump")).unwrap();
    let mounts = root.read_text("/proc/mounts").unwrap();
    fs::write(
        root.path("/proc/mounts"),
        format!("{mounts}nas:/x /mnt/mfs nfs rw 0 0\n"),
    )
    .unwrap();
    assert_fails(
        run_steps(&world, true, &fake_runner(&world)),
        ErrorClass::Refused,
        "type nfs",
    );
}

#[test]
fn a_storage_class_that_a_person_has_set_stays() {
    for (dialect, tool) in [(&V3_0, "mfsgetgoal"), (&V4, "mfsgetsclass")] {
        let world = fake_node(dialect);
        provision(&world, true);
        world.state.lock().unwrap().other_chunkservers = vec![Chunkserver {
            address: [10, 254, 1, 1].into(),
            is_connected: true,
        }];
        let fake = fake_runner(&world).prints(tool, "/mnt/mfs: threefold\n");
        assert_eq!(run_steps(&world, true, &fake).unwrap(), [""; 0]);
    }
}

#[test]
fn only_the_shipped_version_on_openvz_is_mounted_with_direct_enable() {
    for dialect in ALL_DIALECTS {
        for kernel in ["/proc/vz", "/proc/sys"] {
            let world = fake_node(dialect);
            fs::create_dir(world.tree.root().path(kernel)).unwrap();

            let has_option = provision(&world, true)
                .iter()
                .any(|line| line.ends_with(",direct_enable"));

            assert_eq!(
                has_option,
                kernel == "/proc/vz" && dialect.version == "4.",
                "{dialect:?} {kernel}"
            );
        }
    }
}

#[test]
fn a_master_without_python_warns_and_goes_on_without_the_web_view() {
    let world = fake_node(&V4);
    let root = world.tree.root();
    put(&root.path("/usr/lib/cias-moosefs/python"), "x");
    let starts_web_view = || {
        provision(&world, true)
            .iter()
            .any(|line| line.contains("mfscgiserv"))
    };
    let node = context(&world, MasterRole::Founder);

    assert!(!starts_web_view());
    let finding =
        (master::RUN_METADATA_SERVER.check)(&node, &V4, &fake_runner(&world).on(root.clone()))
            .unwrap();
    assert!(
        finding.todo.is_empty() && finding.warnings[0].contains("found no Python"),
        "{finding:?}"
    );

    put(&root.path("/usr/bin/python2.7"), "x");
    assert!(starts_web_view());
}

#[test]
fn a_metadata_server_that_has_just_started_is_asked_again() {
    let world = fake_node(&V1_6);
    world.state.lock().unwrap().refusals = 12;
    let mounts = provision(&world, true)
        .iter()
        .filter(|line| *line == MOUNT_COMMAND_V1_6)
        .count();
    assert_eq!(mounts, 13);
    reboot(&world, true);
    world.state.lock().unwrap().refusals = u32::MAX;
    assert_fails(
        run_steps(&world, true, &fake_runner(&world)),
        ErrorClass::TryLater,
        "error receiving data",
    );
}

#[test]
fn a_changed_file_causes_a_reload_and_foreign_files_are_kept() {
    let world = fake_node(&V1_6);
    let root = world.tree.root();
    fs::create_dir_all(root.path("/etc/mfs")).unwrap();
    fs::write(root.path("/etc/mfs/mfsexports.cfg"), "* / rw\n").unwrap();
    provision(&world, true);
    assert_eq!(
        root.read_text("/etc/mfs/mfsexports.cfg.before").unwrap(),
        "* / rw\n"
    );

    // Changed blanks do not matter, changed words do.
    let path = root.path("/etc/mfs/mfsexports.cfg");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace(" / ", "   / ")).unwrap();
    assert_eq!(provision(&world, true), [""; 0]);
    fs::write(&path, text.replace(" ro,", " rw,")).unwrap();
    assert_eq!(provision(&world, true), ["mfsmaster reload"]);
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
    assert_eq!(
        root.read_text("/etc/mfs/mfsexports.cfg.last").unwrap(),
        text.replace(" ro,", " rw,")
    );

    // A change of the disks concerns only the chunkserver.
    let disks = root.path("/etc/mfs/mfshdd.cfg");
    fs::write(
        &disks,
        fs::read_to_string(&disks)
            .unwrap()
            .replace("/data/disk1", "/data/disk7"),
    )
    .unwrap();
    assert_eq!(provision(&world, true), ["mfschunkserver reload"]);
}

#[test]
fn a_master_that_is_known_by_another_address_is_not_served() {
    let world = fake_node(&V1_6);
    fs::write(
        world.tree.root().path("/etc/hosts"),
        "10.254.0.9 cias-pve-master\n",
    )
    .unwrap();
    let fake = fake_runner(&world);
    let error = run_steps(&world, false, &fake).unwrap_err();
    assert!(
        format!("{error:#}").contains("found 10.254.0.9, wanted 10.254.0.254"),
        "{error:#}"
    );
    assert!(!fake.lines().iter().any(|line| line.ends_with(" start")));
}

#[test]
fn stopped_services_are_reported_unless_stopped_on_purpose() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        provision(&world, true);
        let node = context(&world, MasterRole::Founder);
        let lost = || {
            let fake = fake_runner(&world);
            stopped::repairs_for(&node, &fake.on(world.tree.root())).unwrap()
        };

        assert_eq!(lost(), [""; 0], "{}", dialect.version);
        world.state.lock().unwrap().is_mount_dead = true;
        let mount = "unmount /mnt/mfs, whose mfsmount has ended, and mount MooseFS there again";
        assert_eq!(lost(), [mount]);

        reboot(&world, true);
        let daemons = ["start mfschunkserver", "start mfsmetalogger"];
        assert_eq!(
            lost(),
            [&daemons[..], &["start mfsmaster"]].concat(),
            "a mount waits for its server"
        );

        world.state.lock().unwrap().has_vip = false;
        assert_eq!(
            lost(),
            daemons,
            "the metadata server belongs to the address"
        );

        let root = world.tree.root();
        fs::create_dir_all(root.path("/run/cias")).unwrap();
        fs::write(root.path("/run/cias/services-ended"), "").unwrap();
        assert_eq!(lost(), [""; 0]);

        world.state.lock().unwrap().has_vip = true;
        provision(&world, true);
        assert_eq!(lost(), [""; 0]);
        assert!(
            !root.exists("/run/cias/services-ended"),
            "what was started again is watched again"
        );
    }
}

#[test]
fn files_with_an_earlier_releases_comment_are_neither_rewritten_nor_reloaded() {
    const HEADER: &str = "# Written by cias from /etc/cias/site.toml, and anew by `cias run`.";
    let world = fake_node(&V4);
    provision(&world, true);
    for file in ConfigFile::ALL {
        let path = world.tree.root().path(&file.path());
        let text = fs::read_to_string(&path).unwrap();
        let earlier = format!("{HEADER}\n{}", text.split_once('\n').unwrap().1);
        fs::write(&path, &earlier).unwrap();

        assert_eq!(provision(&world, true), [""; 0], "{file:?}");
        assert_eq!(fs::read_to_string(&path).unwrap(), earlier);
    }
}
