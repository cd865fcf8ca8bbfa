//! Cuts the power at every point of clearing the system disk, of installing, and of bringing up the
//! data disks, on loop devices; the next start must end as if nothing had happened. Needs root and
//! the feature `failpoints`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cias_host::console::Console;
use cias_host::needs_root;
use cias_host::testing::sweep;
use cias_machine::install::preinstall::disk_lock::DiskLock;
use cias_machine::install::{preinstall, unattended};
use cias_state::step::Step;
use cias_storage::disks::DataDisks;

use crate::data_disks::site_with;
use crate::support::installer::{self, GIB, facts, options};
use crate::support::loop_devices::{self, Machine, put, put_signature};
use crate::support::program;

/// The shell's exit code for a child that SIGKILL ended.
const KILLED: i32 = 128 + 9;
/// The variable that gives a child the machine's root.
const ROOT_VARIABLE: &str = "CIAS_TEST_ROOT";
const FSTAB: &str = "/dev/pve/root / ext3 errors=remount-ro 0 1\n";

/// Runs the ignored test `name` on `machine` in a child, and returns its exit code and output.
///
/// A power cut also ends running commands, so the child runs in a PID namespace that ends with it.
/// A shell is the namespace's first process, because that process cannot be killed from inside.
fn run_child(machine: &Machine, name: &str, point: Option<&str>) -> (Option<i32>, String) {
    let mut command = Command::new("unshare");
    command.args([
        "--pid",
        "--fork",
        "--kill-child",
        "sh",
        "-c",
        "\"$@\"; exit $?",
        "sh",
    ]);
    command.arg(std::env::current_exe().unwrap());
    command
        .args([
            "--exact",
            &format!("power_cut_disks::{name}"),
            "--ignored",
            "--test-threads=1",
        ])
        .env(ROOT_VARIABLE, machine.root());
    match point {
        Some(point) => command.env("CIAS_FAILPOINT", point),
        None => command.env("CIAS_FAILPOINT_LIST", machine.root().join("points")),
    };
    let output = command.output().unwrap();
    machine.unmount_all();
    (
        output.status.code(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    )
}

/// Lists the failpoints of `name` in an undisturbed run. Then cuts the power at each of them and of
/// `stand_in_points`, each time on a new machine, and asserts that the next start gives the same
/// `state`.
fn cut_everywhere(
    name: &str,
    min_points: usize,
    stand_in_points: &[&str],
    make: impl Fn() -> Machine + Sync,
    state: impl Fn(&Machine) -> String + Sync,
) {
    needs_root!();
    let uninterrupted = make();
    let (status, printed) = run_child(&uninterrupted, name, None);
    assert_eq!(status, Some(0), "{printed}");

    let wanted = state(&uninterrupted);
    let text = fs::read_to_string(uninterrupted.root().join("points")).unwrap();
    let count = text.lines().count();
    assert!(count >= min_points, "only {count} points were reached");

    // Cut by name too: disks are formatted in parallel, so a number is not always the same point.
    let names: std::collections::BTreeSet<&str> = text.lines().collect();
    let mut points: Vec<String> = sweep(1..=count)
        .map(|number| format!("#{number}"))
        .collect();
    points.extend(sweep(names).map(str::to_owned));
    points.extend(stand_in_points.iter().copied().map(str::to_owned));
    let dir = uninterrupted.root().to_str().unwrap();

    let next_point = AtomicUsize::new(0);
    let first_missed = AtomicUsize::new(usize::MAX);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while let Some(point) = points.get(next_point.fetch_add(1, Ordering::SeqCst)) {
                    let machine = make();
                    let own_point = point.replace(dir, machine.root().to_str().unwrap());
                    let (cut, printed) = run_child(&machine, name, Some(&own_point));
                    // A busy disk causes retries, so the number of points varies between runs.
                    if cut == Some(0)
                        && let Some(number) = point.strip_prefix('#')
                    {
                        first_missed.fetch_min(number.parse().unwrap(), Ordering::SeqCst);
                        continue;
                    }
                    assert_eq!(
                        cut,
                        Some(KILLED),
                        "the power did not go at point {point}: {printed}"
                    );
                    let (restart, printed) = run_child(&machine, name, None);
                    assert_eq!(
                        restart,
                        Some(0),
                        "the start after point {point} failed: {printed}"
                    );
                    assert_eq!(
                        state(&machine),
                        wanted,
                        "after the power went at point {point}"
                    );
                }
            });
        }
    });
    // A run that ends before one number also ends before all higher ones.
    let missed = (count + 1).saturating_sub(first_missed.into_inner());
    assert!(
        missed * 4 < count,
        "{missed} of {count} numbers were not reached"
    );
}

fn parents_machine() -> Machine {
    Machine::lent(Path::new(
        &std::env::var_os(ROOT_VARIABLE).expect("this is started by another test"),
    ))
}

/// A node with two blank disks, and two with data that must stay.
fn node() -> Machine {
    let mut machine = Machine::new();
    fs::write(machine.root().join("etc/fstab"), FSTAB).unwrap();
    machine.add("eda", GIB, |_| ());
    machine.add("edb", GIB, |file| put_signature(file, "xfs"));
    machine.add("edc", GIB, |_| ());
    machine.add("edd", GIB, |file| put(file, GIB - 1, &[1]));
    machine
}

#[test]
#[ignore = "runs as a child of the next test"]
fn data_disks() {
    let machine = parents_machine();
    let site = site_with("");
    let step = DataDisks::new(&site).with_extra_devices(machine.names());
    let system = machine.system();
    if !step.check(&system).unwrap().todo.is_empty() {
        step.apply(&system).unwrap();
    }
    let after = step.check(&system).unwrap();
    assert_eq!(
        (after.todo.len(), after.warnings.len()),
        (0, 2),
        "{after:?}"
    );
}

#[test]
fn data_disks_end_up_the_same_wherever_the_power_goes() {
    cut_everywhere("data_disks", 30, &[], node, |machine| {
        let mut state_lines = Vec::new();
        for name in ["eda", "edc"] {
            let device = machine.device(name);
            let check = Command::new("e2fsck")
                .args(["-fn", device])
                .output()
                .unwrap();
            assert!(
                check.status.success(),
                "{name}: {}",
                String::from_utf8_lossy(&check.stdout)
            );
            let disks = machine.source().disks().unwrap();
            let found = disks.into_iter().find(|disk| disk.name == name).unwrap();
            let signatures = found.contents.signatures();
            assert_eq!(signatures.len(), 1, "{name}: {signatures:?}");
            let uuid = signatures[0].uuid.clone().unwrap();
            let fstab = fs::read_to_string(machine.root().join("etc/fstab")).unwrap();
            let line = fstab
                .lines()
                .find(|line| line.contains(&uuid))
                .unwrap()
                .replace(&uuid, "");
            state_lines.push(format!(
                "{name} {} {line} {}",
                signatures[0].label.clone().unwrap(),
                fstab.lines().count()
            ));
        }

        let left = machine.root().join("var/lib/cias/formatting.json").exists();
        format!(
            "{state_lines:?} {left} {} {}",
            machine.fingerprint("edb"),
            machine.fingerprint("edd")
        )
    });
}

/// Sectors of Proxmox's boot partition, which ends at 512 MiB.
const BOOT_SECTORS: u32 = 511 * 2048;

/// A server with a data disk, and a system disk with an empty partition table. The site names
/// neither, so after a power cut the system disk must be recognised by what was left on it.
fn server() -> Machine {
    let mut machine = installer::installer("[install.disk]\npick = \"smallest\"\n");
    machine.add("eda", 5 * GIB, |file| put(file, 0, b"somebody's data"));
    machine.add("edb", 4 * GIB, |file| put(file, 510, &[0x55, 0xaa]));
    machine
}

/// Chooses and clears the disk. `None` if this build is installed already.
fn clear_system_disk(machine: &Machine) -> Option<DiskLock> {
    let system = machine.system();
    let source = machine.source();
    let options = options(machine);

    // Unlike a power cut, a killed process keeps the disk open for a moment.
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let decision = match preinstall::decide(&system, &source, &facts().hardware_id(), &options)
        {
            Err(error)
                if error
                    .to_string()
                    .contains("the finished installation of this very build") =>
            {
                return None;
            }
            decision => decision.unwrap(),
        };
        assert!(decision.disks[0].path.ends_with("edb"));

        let mut console = Console::open(machine.root(), "");
        match preinstall::apply(
            &system,
            &source,
            &facts(),
            &mut console,
            &decision,
            &options,
            None,
        ) {
            Err(error) if error.to_string().contains("can't be had") && Instant::now() < end => {}
            applied => return Some(applied.unwrap()),
        }
    }
}

fn parents_server() -> Machine {
    let mut machine = parents_machine();
    machine.answers.push(("vgs ".into(), 0, String::new()));
    machine
}

#[test]
#[ignore = "runs as a child of the next test"]
fn system_disk() {
    assert!(clear_system_disk(&parents_server()).is_some());
}

#[test]
fn the_system_disk_ends_up_the_same_wherever_the_power_goes() {
    cut_everywhere("system_disk", 10, &[], server, |machine| {
        let answers = fs::read_to_string(machine.root().join("work/answers.json")).unwrap();
        let mut answers: serde_json::Value = serde_json::from_str(&answers).unwrap();
        answers["password"] = "random".into();
        format!(
            "{answers} {} {}",
            machine.fingerprint("eda"),
            machine.fingerprint("edb")
        )
    });
}

/// The steps of the stand-in for Proxmox's installer. A failpoint follows each.
const INSTALLER_STEPS: [(&str, &str); 6] = [
    (
        "table",
        "dd if=$ROOT/table of=$DISK conv=notrunc 2>&1; addpart $DISK 1 2048 1046528",
    ),
    (
        "file system",
        "mkfs.ext3 -q -F -U 01234567-89ab-cdef-0123-456789abcdef ${DISK}p1",
    ),
    (
        "mount",
        "mkdir -p $ROOT/target; mount ${DISK}p1 $ROOT/target; mkdir $ROOT/target/boot",
    ),
    (
        "system",
        "echo system >$ROOT/target/boot/vmlinuz; sync $ROOT/target/boot/vmlinuz",
    ),
    (
        "marker",
        // Not `sync -f`: the suite runs once more without syncfs, which the target's kernel lacks.
        "marker=$ROOT/target/boot/cias-installed-0123456789abcdef; echo '{\"site\": \"X\"}' >$marker; sync $marker $ROOT/target/boot",
    ),
    ("unmount", "umount $ROOT/target"),
];

/// A server with a stand-in installer, which checks for a cleared disk and private answers.
fn server_with_installer() -> Machine {
    let machine = server();
    let mut table = vec![0; 512];
    table[446] = 0x80;
    table[446 + 4] = 0x83;
    table[446 + 8..446 + 12].copy_from_slice(&2048_u32.to_le_bytes());
    table[446 + 12..446 + 16].copy_from_slice(&BOOT_SECTORS.to_le_bytes());
    table[510..].copy_from_slice(&[0x55, 0xaa]);
    fs::write(machine.root().join("table"), table).unwrap();
    let mut script = format!(
        "#!/bin/sh -e\n# A stand-in of Proxmox's installer.\nROOT={}\nDISK={}\n",
        machine.root().display(),
        machine.device("edb")
    );
    script += "echo 'cias: this is a stand-in of proxinstall' >&2\n\
        fail() { echo \"cias: installation failed: $1\" >&2; exit 1; }\n\
        test \"$(stat -c %a $CIAS_ANSWERS)\" = 600 || fail 'others can read the answers'\n\
        grep -q '\"password\":\"[a-p]\\{16\\}\"' $CIAS_ANSWERS || fail 'no password'\n\
        cmp -s -n 1048576 $DISK /dev/zero || fail 'the disk is not cleared'\n";
    let step = |(name, command)| {
        format!("{command}\ntest \"$CIAS_FAILPOINT\" != 'proxinstall {name}' || kill -9 $PPID $$\n")
    };
    script.extend(INSTALLER_STEPS.map(step));
    let path = machine.root().join("proxinstall");
    program::write(&path, script);
    machine
}

#[test]
#[ignore = "runs as a child of the next test"]
fn installation() {
    let machine = parents_server();
    // The installer's root is in memory, and so is empty at each start.
    let work = machine.root().join("work");
    if work.exists() {
        fs::remove_dir_all(&work).unwrap();
    }
    let Some(disk_lock) = clear_system_disk(&machine) else {
        // The run before had completed the installation.
        return;
    };
    unattended::run_installer(
        &|_| (),
        &machine.root().join("proxinstall"),
        &options(&machine).answers,
    )
    .unwrap();
    drop(disk_lock);
}

/// Before the marker is written, the next start installs again; after that it changes nothing.
#[test]
fn an_installation_ends_up_the_same_wherever_the_power_goes() {
    let points: Vec<String> = INSTALLER_STEPS
        .iter()
        .map(|(name, _)| format!("proxinstall {name}"))
        .collect();
    let points: Vec<&str> = points.iter().map(String::as_str).collect();
    cut_everywhere(
        "installation",
        20,
        &points,
        server_with_installer,
        |machine| {
            assert!(
                !machine.root().join("work/answers.json").exists(),
                "the password is still there"
            );
            let dir = machine.root().join("installed");
            fs::create_dir_all(&dir).unwrap();
            let partition = format!("{}p1", machine.device("edb"));
            loop_devices::mount_read_only(&partition, &dir);
            let mut state_lines: Vec<(String, String)> = fs::read_dir(dir.join("boot"))
                .unwrap()
                .map(|entry| entry.unwrap().path())
                .map(|path| {
                    (
                        path.file_name().unwrap().to_str().unwrap().to_owned(),
                        fs::read_to_string(path).unwrap(),
                    )
                })
                .collect();
            state_lines.sort();
            machine.unmount_all();
            assert_eq!(state_lines.len(), 2, "{state_lines:?}");
            format!("{state_lines:?} {}", machine.fingerprint("eda"))
        },
    );
}

#[test]
fn the_answers_file_is_removed_even_if_the_installer_fails_or_cannot_start() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("proxinstall");
    let answers = dir.path().join("answers.json");
    fs::write(&answers, "secret").unwrap();
    let error = unattended::run_installer(&|_| (), &program, &answers).unwrap_err();
    assert!(format!("{error:#}").starts_with("starting "), "{error:#}");
    assert!(!answers.exists());

    fs::write(&answers, "secret").unwrap();
    program::write(
        &program,
        "#!/bin/sh\n# A stand-in.\necho 'cias: installation failed: no disk' >&2; exit 7\n",
    );
    let error = unattended::run_installer(&|_| (), &program, &answers).unwrap_err();
    assert_eq!(error.to_string(), "no disk (exit status: 7)");
    assert!(!answers.exists());
}
