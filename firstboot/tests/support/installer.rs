//! A server as the installer sees it, with loop devices for disks.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use cias_host::console::Console;
use cias_host::outcome::ErrorClass;
use cias_machine::facts::{Nic, ServerFacts};
use cias_machine::install::preinstall;
use cias_machine::install::preinstall::{InstallDecision, PreinstallOptions};
use cias_site::region;
use cias_site::region::RegionPayload;

use super::loop_devices::{Machine, wwn};

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
/// Sectors of the partition that the tests make, 100 MiB.
pub const PARTITION: u32 = 100 * 2048;
pub const BUILD: &str = "0123456789abcdef";

/// A server that has booted the installer; `site` is appended to the test site.
pub fn installer(site: &str) -> Machine {
    let mut machine = Machine::new();
    let write = |path: &str, text: &[u8]| {
        let path = machine.root().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    write("proc/cmdline", b"cias.auto cias.countdown=0\n");
    write(
        "proxmox/country.dat",
        b"map:en-us:U.S. English:en-us:us.kmap:us::\nmap:de:German:de:de.kmap:de::\nde:Germany:de::\n",
    );
    write(
        "usr/share/zoneinfo/zone.tab",
        b"DE\t+5230+01322\tEurope/Berlin\n",
    );
    let site_toml = format!("{}{site}", include_str!("site.toml"));
    let payload = RegionPayload {
        build_id: BUILD.into(),
        manifest_sha256: String::new(),
        site_toml,
    };
    write("site.bin", &region::encode(&payload).unwrap());

    // The real `vgs` would scan the disks of the machine that runs the tests.
    machine.answers.push(("vgs ".into(), 0, String::new()));
    machine
}

/// Site file lines that name the system disk by its WWN, which allows erasing data on it.
pub fn named(disk: &str) -> String {
    format!("[install.disk]\nwwn = \"{}\"\n", wwn(disk))
}

/// The facts of a server with one NIC.
pub fn facts() -> ServerFacts {
    ServerFacts {
        nics: vec![Nic {
            mac: "52:54:00:00:00:01".into(),
            ..Nic::default()
        }],
        ..ServerFacts::default()
    }
}

pub fn options(machine: &Machine) -> PreinstallOptions {
    let at = |name: &str| machine.root().join(name);
    PreinstallOptions {
        region: at("site.bin"),
        answers: at("work/answers.json"),
        lock_path: at("work/look"),
        dry_run: false,
    }
}

pub fn preinstall(machine: &Machine, terminals: &Path) -> Result<()> {
    apply(machine, terminals, &decide(machine)?)
}

pub fn decide(machine: &Machine) -> Result<InstallDecision> {
    preinstall::decide(
        &machine.system(),
        &machine.source(),
        &facts().hardware_id(),
        &options(machine),
    )
}

pub fn apply(machine: &Machine, terminals: &Path, decision: &InstallDecision) -> Result<()> {
    let system = machine.system();
    let source = machine.source();
    let options = options(machine);
    let mut console = Console::open(terminals, "");
    preinstall::apply(
        &system,
        &source,
        &facts(),
        &mut console,
        decision,
        &options,
        None,
    )?;
    Ok(())
}

/// Asserts that the installer refuses with `wanted` in its message, and changes no disk.
pub fn assert_refused(machine: &Machine, wanted: &str) {
    let before = machine.fingerprints();
    assert_is_refusal(
        machine,
        preinstall(machine, machine.root()),
        &before,
        wanted,
    );
}

/// Like [`assert_refused`], but `change` happens between a successful decision and its execution.
pub fn assert_refused_after(
    machine: &mut Machine,
    change: impl FnOnce(&mut Machine),
    wanted: &str,
) {
    let decision = decide(machine).unwrap();
    change(machine);
    let before = machine.fingerprints();
    assert_is_refusal(
        machine,
        apply(machine, machine.root(), &decision),
        &before,
        wanted,
    );
}

fn assert_is_refusal(machine: &Machine, result: Result<()>, before: &[String], wanted: &str) {
    let error = result.expect_err(wanted);
    assert_eq!(ErrorClass::of(&error), ErrorClass::Refused, "{error:#}");
    assert!(format!("{error:#}").contains(wanted), "{error:#}");
    assert_eq!(machine.fingerprints(), before, "{wanted}");
    assert!(!options(machine).answers.exists());
}

/// Creates an ext3 partition with the file `marker` in it.
pub fn put_boot_partition(machine: &Machine, disk: &str, marker: &str) -> String {
    prepare_boot_partition(machine, disk, |dir| {
        fs::write(dir.join(marker), "{\"site\": \"elsewhere\"}").unwrap();
    })
}

/// Creates an ext3 partition, and has `prepare` fill it while it is mounted.
pub fn prepare_boot_partition(
    machine: &Machine,
    disk: &str,
    prepare: impl FnOnce(&Path),
) -> String {
    let partition = machine.add_partition(disk, PARTITION);
    let dir = machine.root().join("prepare");
    fs::create_dir_all(&dir).unwrap();
    tool("mkfs.ext3", &["-q", "-F", &partition]);
    tool("mount", &[&partition, dir.to_str().unwrap()]);
    prepare(&dir);
    machine.unmount_all();
    partition
}

/// Runs a program that must succeed.
pub fn tool(program: &str, args: &[&str]) {
    assert!(
        Command::new(program).args(args).status().unwrap().success(),
        "{program} {args:?}"
    );
}
