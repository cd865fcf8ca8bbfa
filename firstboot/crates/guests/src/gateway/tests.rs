//! The gateway VM's steps, with a stand-in for Proxmox VE. The step that probes the services needs
//! a network, so only the lab runs it.

use std::fs;

use anyhow::Result;
use cias_gateway::store;
use cias_gateway::vm::SEED_LABEL;
use cias_host::outcome::ErrorClass;
use cias_host::testing::Tree;
use cias_host::testing::cluster::{join, put};
use cias_platform::programs::{Fake, Pve9Fake};
use cias_platform::testing::mark_as_pve9;
use cias_site::Site;
use cias_state::testing::run_step_to_completion;
use cias_storage::moosefs::dialect::ALL_DIALECTS;
use cias_storage::testing::dpkg_status;
use sha2::{Digest, Sha256};

use super::import::ImportGateway;
use super::probe::{GatewayProber, GatewayState};
use super::vm::{GATEWAY_STATE_DIR, GatewayVm, SetupRecord};
use super::{rotation, seed, setup, steps};
use crate::testing::site;

const ARCHIVE: &str = "/var/lib/vz/dump/cias-gateway.vma.gz";
const CONFIG: &str = "/etc/pve/nodes/m/qemu-server/100.conf";
const DISK: &str = "/var/lib/vz/images/100/vm-100-disk-1.raw";

fn master_node() -> Tree {
    let tree = Tree::from_text(&format!(
        "/etc/pve/local -> nodes/m\n/etc/pve/nodes/m/qemu-server/\n/run/cias/\n{ARCHIVE} = x\n/usr/sbin/cias-firstboot = x\n\
         /proc/mounts = mfs#cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n"
    ));
    join(tree.path(), "m", 1, &[("m", 1)]);
    put(&tree.root().path("/etc/pve/.vmlist"), "{}");
    put(
        &tree.root().path("/var/lib/dpkg/status"),
        dpkg_status(ALL_DIALECTS[0], "1.6.27-5"),
    );
    tree
}

/// Creates the VM, from our image or from another.
fn restore_vm(root: &cias_host::system::Sysroot, is_ours: bool) {
    let label = if is_ours { SEED_LABEL } else { &[] };
    put(
        &root.path(DISK),
        [&vec![0; 1 << 20], label, &vec![0; 1 << 15]].concat(),
    );
    put(
        &root.path(CONFIG),
        "onboot: 1\nvirtio0: local:100/vm-100-disk-1.raw,size=4G\n",
    );
}

fn programs(tree: &Tree, is_ours: bool) -> Fake {
    let root = tree.root();
    let key = tree.root().path("/run/cias/gateway-key/key");
    let config = root.path(CONFIG);
    Fake::default()
        .answers("qm set 100", move |line| {
            if let Some((_, args)) = line.split_once("--args=") {
                let args = args.trim_matches('\'');
                let text = fs::read_to_string(&config).unwrap();
                put(&config, format!("args: {args}\n{text}"));
            }
            cias_host::runner::Output::default()
        })
        .does("qmrestore", move || restore_vm(&root, is_ours))
        .does("ssh-keygen", move || {
            put(&key, "private\n");
            put(&key.with_extension("pub"), "public\n");
        })
}

/// Runs the steps as the engine does, and returns their warnings.
fn run_steps(site: &Site, tree: &Tree, fake: &Fake) -> Result<Vec<String>> {
    let system = fake.on(tree.root());
    let mut warnings = Vec::new();
    for step in steps(site)
        .iter()
        .filter(|step| !step.name().starts_with("try"))
    {
        run_step_to_completion(step.as_ref(), &system)?;
        warnings.extend(step.check(&system)?.warnings);
    }
    Ok(warnings)
}

fn count_containing(lines: &[String], part: &str) -> usize {
    lines.iter().filter(|line| line.contains(part)).count()
}

#[test]
fn wherever_the_power_goes_the_next_run_ends_with_one_gateway_and_its_backup() {
    for (kind, call) in [
        ("appliance", "gateway adopt"),
        ("zentyal3", "setup_ip_vm.sh 0 192.0.2.4 255.255.255.0"),
    ] {
        let site = site(kind, "a", "vm_addresses = [\"192.0.2.4\"]\n");
        for cut_point in 0.. {
            let tree = master_node();
            let programs = || programs(&tree, kind == "appliance");
            let first = programs().cut_at(cut_point);
            let second = programs();
            let third = programs();

            let was_not_cut = run_steps(&site, &tree, &first).is_ok();
            assert_eq!(run_steps(&site, &tree, &second).unwrap(), [""; 0]);
            let lines = [first.lines(), second.lines()].concat();

            // At the point 0 the first call is recorded, and has not run.
            assert_eq!(
                count_containing(&lines, "qmrestore"),
                if cut_point == 0 { 2 } else { 1 },
                "{lines:#?}"
            );
            assert!(
                count_containing(&lines, call) > 0
                    && count_containing(&lines, "create_user.sh admin") > 0,
                "{lines:#?}"
            );
            assert!(
                lines.last().unwrap().starts_with("vzdump 100")
                    && count_containing(&lines, "$6$") == 0,
                "{lines:#?}"
            );

            run_steps(&site, &tree, &third).unwrap();
            assert_eq!(third.lines(), [""; 0]);
            if was_not_cut {
                break;
            }
        }
    }
}

#[test]
fn only_the_leftovers_of_an_own_import_are_removed() {
    let site = site("appliance", "a", "");
    let left = DISK.replace("disk-1", "disk-7");
    for is_own in [true, false] {
        let tree = master_node();
        if is_own {
            run_steps(&site, &tree, &programs(&tree, true).cut_at(0)).unwrap_err();
        }
        put(&tree.root().path(&left), "data");
        run_steps(&site, &tree, &programs(&tree, true)).unwrap();
        assert_eq!(tree.root().exists(&left), !is_own);
    }
}

#[test]
fn a_new_password_or_a_new_image_is_set_up_and_backed_up() {
    let tree = master_node();
    run_steps(&site("appliance", "a", ""), &tree, &programs(&tree, true)).unwrap();
    for (is_new, adopted) in [(false, 0), (true, 1)] {
        if is_new {
            restore_vm(&tree.root(), true);
        }
        let fake = programs(&tree, true);
        run_steps(&site("appliance", "b", ""), &tree, &fake).unwrap();
        let counts = ["ssh-keygen", "adopt", "create_user.sh", "vzdump"]
            .map(|part| count_containing(&fake.lines(), part));
        assert_eq!(counts, [0, adopted, 1, 1]);
    }
}

#[test]
fn a_released_record_gets_the_gateways_mac_address_and_a_later_vm_100_is_left_alone() {
    let site = site("zentyal3", "a", "");
    let tree = master_node();
    let root = tree.root();
    let fake = Fake::default();
    run_steps(&site, &tree, &programs(&tree, false)).unwrap();
    let config = root.read_text(CONFIG).unwrap();

    for (mac, wanted) in [
        ("02:00:00:00:00:01", Some(100)),
        ("02:00:00:00:00:02", None),
    ] {
        put(&root.path(CONFIG), format!("{config}net0: virtio={mac}\n"));
        let warnings = run_steps(&site, &tree, &fake).unwrap();
        assert_eq!(super::recorded_vm(&root, &site).unwrap(), wanted);
        assert_eq!(
            warnings.concat().contains("is left alone"),
            wanted.is_none()
        );
        assert_eq!(super::require_free_id(&root).is_ok(), wanted.is_some());
    }
    assert_eq!(fake.lines(), [""; 0]);
}

#[test]
fn a_vm_100_that_was_not_imported_becomes_the_zentyal_only_by_its_name() {
    let site = site("zentyal3", "a", "");
    for has_import_failed in [false, true] {
        let tree = master_node();
        let root = tree.root();
        if has_import_failed {
            let broken = Fake::default().fails("qmrestore", 1, "bad archive");
            run_steps(&site, &tree, &broken).unwrap_err();
        }
        let fake = programs(&tree, false);

        put(&root.path(CONFIG), "name: mail\n");
        let warnings = run_steps(&site, &tree, &fake).unwrap();
        assert!(warnings.concat().contains("is left alone"), "{warnings:?}");
        assert_eq!(fake.lines(), [""; 0]);
        assert_eq!(super::recorded_vm(&root, &site).unwrap(), None);

        put(&root.path(CONFIG), "name: cias-gateway\n");
        run_steps(&site, &tree, &fake).unwrap();
        assert_eq!(super::recorded_vm(&root, &site).unwrap(), Some(100));
    }
}

#[test]
fn on_pve9_an_import_replaces_its_own_placeholder_and_works_under_an_enforced_range_of_ids() {
    const PLACEHOLDER: &str = "meta: rtime=1,uid=abcdefghijklmnopqrst\n\n[PENDING]\nmeta: uid=b\n";
    for kind in ["appliance", "zentyal3"] {
        let tree = master_node();
        let root = tree.root();
        mark_as_pve9(&root);
        let import = ImportGateway(GatewayVm::of(&site(kind, "a", "")).unwrap());
        let run = |fake: &Pve9Fake| run_step_to_completion(&import, &fake.on(root.clone()));

        let broken = Pve9Fake::default().fails("qmrestore", 255, "got timeout");
        run(&broken).unwrap_err();
        assert!(!root.exists(CONFIG));

        // A power cut leaves this.
        SetupRecord::update(&root, |record| record.is_importing = true).unwrap();
        put(&root.path(CONFIG), PLACEHOLDER);
        let written = root.clone();
        let fake = Pve9Fake::default()
            .prints("pvesh get", "[]")
            .does("qmrestore", move || {
                assert_eq!(written.read_text(CONFIG).unwrap(), "");
                restore_vm(&written, kind == "appliance");
            });
        run(&fake).unwrap();

        assert_eq!(count_containing(&fake.lines(), " -force 1"), 1);
        assert!(root.read_text(CONFIG).unwrap().contains("virtio0"));
        assert!(SetupRecord::read(&root).unwrap().is_imported);
    }
}

#[test]
fn unclear_situations_are_left_alone_with_a_warning() {
    type Change = fn(&Tree);
    let cases: [(Change, &str); 3] = [
        (|tree| restore_vm(&tree.root(), false), "is left alone"),
        (
            |tree| fs::remove_file(tree.root().path(ARCHIVE)).unwrap(),
            "found no archive",
        ),
        (
            |tree| SetupRecord::update(&tree.root(), |record| record.is_imported = true).unwrap(),
            "is gone",
        ),
    ];
    for (change, wanted) in cases {
        let tree = master_node();
        let fake = Fake::default();
        change(&tree);
        let warnings = run_steps(&site("appliance", "a", ""), &tree, &fake).unwrap();
        assert!(
            warnings.len() == 1 && warnings[0].contains(wanted),
            "{warnings:?}"
        );
        assert_eq!(fake.lines(), [""; 0]);
    }
}

#[test]
fn a_gateway_that_lets_nobody_in_keeps_no_other_guest_from_starting() {
    for (kind, has_others, wanted) in [
        ("appliance", false, Err("its console may show why")),
        ("appliance", true, Ok("`cias run` tries again")),
        ("zentyal3", false, Ok("add the line `public` to root's")),
    ] {
        let tree = master_node();
        if has_others {
            put(
                &tree.root().path(&CONFIG.replace("100", "101")),
                "onboot: 1\n",
            );
        }
        let fake = programs(&tree, kind == "appliance").fails("ssh -T", 255, "Permission denied");
        match (run_steps(&site(kind, "a", ""), &tree, &fake), wanted) {
            (Ok(warnings), Ok(wanted)) => assert!(warnings[0].contains(wanted), "{warnings:?}"),
            (Err(error), Err(wanted)) => assert!(error.to_string().contains(wanted), "{error}"),
            (found, _) => panic!("{kind}: {found:?}"),
        }
    }
}

#[test]
fn a_download_is_imported_only_with_the_sites_checksum() {
    let good = b"\x89LZO and so on";
    let more = format!(
        "url = \"http://192.0.2.7/hidden\"\nsha256 = \"{}\"\n",
        cias_host::hex::encode(Sha256::digest(good))
    );
    for content in [&good[..], &good[..8]] {
        let tree = master_node();
        fs::remove_file(tree.root().path(ARCHIVE)).unwrap();
        let part = tree.root().path("/var/lib/vz/dump/cias-gateway.part");
        let fake = programs(&tree, false).does("wget", move || put(&part, content));
        let done = run_steps(&site("zentyal3", "a", &more), &tree, &fake)
            .map(drop)
            .map_err(|error| ErrorClass::of(&error));
        let wanted = if content == good {
            (Ok(()), 1)
        } else {
            (Err(ErrorClass::BadInput), 0)
        };
        assert_eq!(
            (
                done,
                count_containing(&fake.lines(), "cias-gateway.vma.lzo 100")
            ),
            wanted
        );
        assert_eq!(
            (
                tree.root().list_dir("/var/lib/vz/dump").len(),
                count_containing(&fake.lines(), "hidden")
            ),
            (wanted.1, 0)
        );
    }
}

#[test]
fn a_rotation_gives_the_gateway_three_new_keys_wherever_the_power_goes() {
    let site = site("appliance", "a", "");
    for cut_point in 0.. {
        let tree = master_node();
        let root = tree.root();
        run_steps(&site, &tree, &programs(&tree, true)).unwrap();
        let handover = || {
            serde_json::from_slice::<serde_json::Value>(&store::handover(&root).unwrap()).unwrap()
        };
        let before = handover();

        rotation::discard_keys(&root).unwrap();
        assert!(!rotation::are_new_keys_in_use(&root).unwrap());
        let new_keys = || {
            let key = root.path("/run/cias/gateway-key/key");
            Fake::default().does("ssh-keygen", move || {
                put(&key, "new private\n");
                put(&key.with_extension("pub"), "new public\n");
            })
        };
        let first = new_keys().cut_at(cut_point);
        let second = new_keys();
        let was_not_cut = run_steps(&site, &tree, &first).is_ok();
        run_steps(&site, &tree, &second).unwrap();

        assert!(rotation::are_new_keys_in_use(&root).unwrap());
        let seed = String::from_utf8(seed::read(&root.path(DISK)).unwrap().unwrap()).unwrap();
        assert!(
            seed.contains("new private") && seed.contains("new public"),
            "{cut_point}"
        );
        assert_eq!(
            root.read_text(&format!("{GATEWAY_STATE_DIR}/known_hosts"))
                .unwrap(),
            "* new public\n"
        );
        let after = handover();
        assert!(after["key"] != before["key"] && after["version"] == before["version"]);
        let lines = [first.lines(), second.lines()].concat();
        assert!(
            count_containing(&lines, "gateway adopt") > 0
                && lines.last().unwrap().starts_with("vzdump 100"),
            "{lines:#?}"
        );
        if was_not_cut {
            break;
        }
    }
}

#[test]
fn a_rotation_leaves_the_settings_of_a_zentyal_alone() {
    let site = site("zentyal3", "a", "");
    let tree = master_node();
    run_steps(&site, &tree, &programs(&tree, false)).unwrap();
    put(
        &tree.root().path(&format!("{GATEWAY_STATE_DIR}/key")),
        "stolen\n",
    );

    let fake = programs(&tree, false);
    assert_eq!(
        rotation::replace_login_key(&fake.on(tree.root())).unwrap(),
        "public\n"
    );
    run_steps(&site, &tree, &fake).unwrap();

    assert_eq!(
        tree.root()
            .read_text(&format!("{GATEWAY_STATE_DIR}/key"))
            .unwrap(),
        "private\n"
    );
    assert_eq!(fake.lines().len(), 1, "{:?}", fake.lines());
}

#[test]
fn the_probe_tells_why_a_gateway_does_not_run() {
    for kind in ["appliance", "zentyal3"] {
        let site = site(kind, "a", "");
        let tree = master_node();
        let root = tree.root();
        let state = || GatewayProber::default().service(&root, &site).ok();
        assert_eq!(state(), Some(GatewayState::SettingUp));

        run_steps(&site, &tree, &programs(&tree, kind == "appliance")).unwrap();
        for (seen, wanted) in [
            ("watched", GatewayState::Down),
            ("stopped", GatewayState::StoppedByUser),
            ("crashed", GatewayState::Crashed),
        ] {
            put(
                &root.path("/run/cias/gateway-run.json"),
                format!("{seen:?}"),
            );
            assert_eq!(state(), Some(wanted));
        }

        fs::remove_file(root.path(CONFIG)).unwrap();
        assert_eq!(state(), Some(GatewayState::Missing));
        put(
            &root.path("/proc/7/cmdline"),
            ["qmrestore", "a.vma", "100"].join("\0"),
        );
        assert_eq!(state(), Some(GatewayState::Moving));
        fs::remove_dir_all(root.path("/etc/pve")).unwrap();
        assert_eq!(state(), None);
    }
}

#[test]
fn a_failed_login_counts_for_as_long_as_a_task_needs_it() {
    let tree = master_node();
    let root = tree.root();
    for (password, code, wanted) in [
        ("a", 255, true),
        ("a", 0, false),
        ("b", 255, true),
        ("a", 255, false),
    ] {
        let site = site("zentyal3", password, "");
        let fake = programs(&tree, false).fails("ssh -T", code, "Permission denied");
        run_steps(&site, &tree, &fake).unwrap();

        let vm = GatewayVm::of(&site).unwrap();
        let error = setup::login_error(&root, &vm, &SetupRecord::read(&root).unwrap()).unwrap();
        assert_eq!(error.is_some(), wanted, "{password} {code}");
    }
}

#[test]
fn a_monitor_that_the_administrator_has_removed_stays_away() {
    let site = site("zentyal3", "a", "");
    let tree = master_node();
    let args_after_run = || {
        run_steps(&site, &tree, &programs(&tree, false)).unwrap();
        super::vm::args(&tree.root()).unwrap()
    };

    let args = args_after_run();
    assert!(args.starts_with("-qmp unix:"), "{args}");
    assert_eq!(super::monitor::other_args(&format!("-a b {args}")), "-a b");
    let warning = || super::monitor::missing_monitor_warning(&tree.root(), &site).unwrap();
    assert_eq!(warning(), None);

    restore_vm(&tree.root(), false);
    assert_eq!(args_after_run(), "");
    assert!(warning().unwrap().contains(&args));
}
