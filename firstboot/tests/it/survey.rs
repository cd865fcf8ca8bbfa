//! A forecast from `cias facts --json` matches the installer's decision on that server, even if its
//! disks were in use when the facts were gathered.

use std::fs;

use cias_host::needs_root;
use cias_machine::install::preinstall::disk_rules::DiskRules;
use cias_machine::install::survey::Survey;
use cias_machine::install::survey::forecast::forecast_install;
use cias_platform::Platform;

use crate::support::installer::{
    self, GIB, PARTITION, decide, installer, named, prepare_boot_partition, put_boot_partition,
    tool,
};
use crate::support::loop_devices::{Machine, put, put_signature, put_table};

/// Gathers the facts of a server, and passes them through JSON as `cias-builder match` gets them.
fn survey(machine: &Machine) -> Survey {
    let survey = Survey::gather(&machine.system(), &machine.source()).unwrap();
    serde_json::from_str(&serde_json::to_string(&survey).unwrap()).unwrap()
}

/// Asserts that forecast and decision agree. Returns the chosen disk's line, or the refusal.
#[track_caller]
fn assert_forecast_matches(machine: &Machine, survey: &Survey, more: &str) -> String {
    let site =
        cias_site::from_text(&format!("{}{more}", include_str!("../support/site.toml"))).unwrap();
    let reinstall = fs::read_to_string(machine.root().join("proc/cmdline"))
        .unwrap()
        .contains("cias.reinstall");
    let rules = DiskRules::new(Platform::Pve3, false, &site);
    let foreseen = forecast_install(survey, &site.install.disk, rules, reinstall);
    match (decide(machine), foreseen.system_disk) {
        (Ok(decided), Ok(chosen)) => {
            assert_eq!(
                (&foreseen.table, &chosen.disks[0].path),
                (&decided.table, &decided.disks[0].path)
            );
            assert_eq!(
                (chosen.contents, chosen.volume_groups),
                (decided.contents, decided.volume_groups)
            );
            foreseen
                .table
                .into_iter()
                .find(|line| line.contains(": chosen"))
                .unwrap()
        }
        (Err(decided), Err(refusal)) => {
            let decided = decided.to_string();
            let refusal = refusal.to_string();
            assert!(
                decided.starts_with(&refusal),
                "foreseen: {refusal}\ndecided: {decided}"
            );
            assert!(
                decided.ends_with(&foreseen.table.join("\n")),
                "foreseen: {:?}\ndecided: {decided}",
                foreseen.table
            );
            refusal
        }
        (decided, foreseen) => panic!("foreseen: {foreseen:?}\ndecided: {decided:?}"),
    }
}

/// Gives a machine its disks.
type Prepare = fn(&mut Machine);

#[test]
fn the_forecast_matches_the_installers_decision() {
    needs_root!();
    let debian = |machine: &mut Machine| {
        machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
        prepare_boot_partition(machine, "eda", |dir| {
            fs::write(dir.join("vmlinuz"), "").unwrap();
        });
        machine.add("edb", 5 * GIB, |file| put_signature(file, "ntfs"));
    };
    let group = |machine: &mut Machine| {
        machine.add("eda", 4 * GIB, |file| put_signature(file, "lvm"));
        machine
            .answers
            .insert(0, ("vgs ".into(), 0, "  pve,/dev/eda\n".into()));
    };
    let cases: [(&str, String, Prepare, &str); 9] = [
        (
            "one blank disk",
            String::new(),
            |machine| machine.add("eda", 4 * GIB, |_| ()),
            "/dev/eda, 4.2 GB: chosen",
        ),
        (
            "two",
            String::new(),
            |machine| {
                machine.add("eda", 4 * GIB, |_| ());
                machine.add("edb", 5 * GIB, |_| ());
            },
            "2 disks are fit for the system",
        ),
        (
            "an old system beside data",
            String::new(),
            debian,
            "/dev/eda, 4.2 GB: chosen, it holds Linux on ext3",
        ),
        (
            "data that is named",
            named("edb"),
            debian,
            "/dev/edb, 5.3 GB: chosen, it holds NTFS",
        ),
        (
            "a group on the named disk",
            named("eda"),
            group,
            "/dev/eda, 4.2 GB: chosen, it holds LVM",
        ),
        (
            "a group that also lies elsewhere",
            named("eda"),
            |machine| {
                machine.add("eda", 4 * GIB, |file| put_signature(file, "lvm"));
                machine.add("edb", 4 * GIB, |file| put_signature(file, "lvm_other"));
            },
            "of pve, which has another member on /dev/edb",
        ),
        (
            "Proxmox's volume group on an array",
            String::new(),
            |machine| {
                machine.add("eda", 4 * GIB, |_| ());
                machine
                    .answers
                    .insert(0, ("vgs ".into(), 0, "  pve,/dev/md0\n".into()));
            },
            "/dev/md0 belongs to a volume group \"pve\"",
        ),
        (
            "a disk that is read-only",
            "[install.disk]\npick = \"first\"\n".into(),
            |machine| {
                machine.add_read_only("eda", 4 * GIB);
                machine.add("edb", 4 * GIB, |_| ());
            },
            "/dev/eda (it is read-only) may be the disk that is meant",
        ),
        (
            "unknown data",
            String::new(),
            |machine| machine.add("eda", 4 * GIB, |file| put(file, 0, b"data")),
            "no disk is fit for the system",
        ),
    ];

    for (what, site, prepare, wanted) in cases {
        let mut machine = installer(&site);
        prepare(&mut machine);
        let found = assert_forecast_matches(&machine, &survey(&machine), &site);
        assert!(found.contains(wanted), "{what}: {found}");
    }
}

#[test]
fn a_mounted_disk_is_forecast_as_the_installer_will_find_it() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = put_boot_partition(&machine, "eda", "cias-installed-ffff");
    let mounted = machine.root().join("boot");
    fs::create_dir(&mounted).unwrap();
    tool("mount", &[&partition, mounted.to_str().unwrap()]);
    let before = survey(&machine);
    assert_eq!(before.report.disks[0].mounts, ["/boot"]);

    machine.unmount_all();
    let refusal = assert_forecast_matches(&machine, &before, "");
    assert!(
        refusal.starts_with("/dev/eda carries the finished installation of the build ffff"),
        "{refusal}"
    );

    fs::write(
        machine.root().join("proc/cmdline"),
        "cias.reinstall cias.countdown=0",
    )
    .unwrap();
    let chosen = assert_forecast_matches(&machine, &before, "");
    assert!(
        chosen.contains("/dev/eda, 4.2 GB: chosen, it holds Proxmox VE"),
        "{chosen}"
    );
}

#[test]
fn gathering_facts_changes_no_byte_on_any_disk() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    put_boot_partition(&machine, "eda", "cias-installed-ffff");
    machine.add("edb", 4 * GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprints();
    let calls = machine.calls.lock().unwrap().len();
    survey(&machine);
    assert_eq!(machine.fingerprints(), before);

    let calls = machine.calls.lock().unwrap().split_off(calls);
    assert!(
        calls
            .iter()
            .all(|line| line.starts_with("udevadm info ") || line.starts_with("vgs ")),
        "{calls:?}"
    );
    assert!(!installer::options(&machine).answers.exists());
}
