//! An ISO of another version of Proxmox VE gets one sentence that names the version, from every
//! command.

use std::fs;

use crate::bench::TestBench;
use crate::common;

/// A build directory whose `in.iso` has these files, plus those of Proxmox VE 3.2 if `live_root`.
fn bench_with(live_root: bool, files: &[(&str, &str)]) -> TestBench {
    let bench = TestBench::new();
    let tree = bench.path().join(if live_root { "tree" } else { "other" });
    for (path, text) in files {
        common::put(&tree, path, 0o644, text.as_bytes());
    }
    fs::remove_file(bench.path().join("in.iso")).unwrap();
    common::master(bench.path(), &tree);
    bench
}

/// The exit code, standard output and standard error of a command line.
fn run(bench: &TestBench, line: &str) -> (i32, String, String) {
    let output = bench.run(&line.split(' ').collect::<Vec<_>>());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap(),
        text(output.stdout),
        text(output.stderr),
    )
}

fn sentence(name: &str) -> String {
    format!("in.iso is {name}, but cias-builder needs the ISO of Proxmox VE 3.2 or 9")
}

#[test]
fn every_command_that_takes_an_iso_names_its_version() {
    let info = "RELEASE='8.4'\nISORELEASE='1'\nPRODUCT='pve'\n";
    let bench = bench_with(
        false,
        &[
            (".disk/info", info),
            ("auto-installer-capable", ""),
            ("pve-base.squashfs", "x"),
        ],
    );
    let sentence = sentence("Proxmox VE 8.4");
    let before = bench.names();

    for line in [
        "init --iso in.iso --out other.toml",
        "check --iso in.iso site.toml",
        "build --iso in.iso --site site.toml --out out.iso",
        "inspect in.iso",
        "inspect --verify in.iso",
        "inspect --site in.iso",
        "packages resolve --iso in.iso packages.toml",
        "customize in.iso --site site.toml",
        "reset in.iso --out out.iso",
        "pxe in.iso --out netboot",
    ] {
        assert_eq!(
            run(&bench, line),
            (3, String::new(), format!("error: {sentence}\n")),
            "{line}"
        );
        assert_eq!(bench.names(), before, "{line}");
    }

    // These two work with any ISO.
    for line in ["diff in.iso in.iso", "write in.iso"] {
        let (_, _, errors) = run(&bench, line);
        assert!(
            errors.starts_with(&format!("note: {sentence}\n")),
            "{line}: {errors}"
        );
    }
    assert_eq!(run(&bench, "diff in.iso in.iso").0, 0);

    let (code, json, errors) = run(&bench, "inspect --json in.iso");
    assert!(
        code == 3 && errors.ends_with(&format!("error: {sentence}\n")),
        "{errors}"
    );

    let report: serde_json::Value = serde_json::from_str(&json).unwrap();
    let probes = report["probes"].as_array().unwrap();
    let fatal: Vec<_> = probes
        .iter()
        .filter(|probe| probe["level"] == "fatal")
        .map(|probe| &probe["found"])
        .collect();
    assert_eq!(fatal, [&sentence]);
    assert!(
        report["family"] == "auto" && report["usable"] == false,
        "{report}"
    );
}

#[test]
fn the_version_is_found_in_each_layout() {
    let squashfs = ("pve-base.squashfs", "x");
    let automatic = ("auto-installer-capable", "");
    let manager = ("proxmox/packages/pve-manager_5.4-3_amd64.deb", "x");
    for (live_root, files, name) in [
        (
            false,
            &[squashfs, (".cd-info", "RELEASE='6.4'\n")][..],
            "Proxmox VE 6.4",
        ),
        (false, &[squashfs, manager], "Proxmox VE 5.4"),
        (
            false,
            &[squashfs, (".cd-info", "RELEASE='\u{1b}[2J'\n")],
            "Proxmox VE 4.3 to 8.1",
        ),
        (
            false,
            &[squashfs, (".cd-info", "PRODUCT='pbs'\nRELEASE='3.2'\n")],
            "Proxmox Backup Server 3.2",
        ),
        (
            false,
            &[squashfs, automatic, (".cd-info", "RELEASE='10.0'\n")],
            "Proxmox VE 10.0",
        ),
        (false, &[squashfs, automatic], "Proxmox VE 8.2 or later"),
        (true, &[(".cd-info", "RELEASE='4.1'\n")], "Proxmox VE 4.1"),
        (
            true,
            &[(".cd-info", "RELEASE='3.4'\n"), ("usr/bin/perl", "")],
            "Proxmox VE 3.4",
        ),
    ] {
        let (code, _, errors) = run(&bench_with(live_root, files), "inspect in.iso");
        assert_eq!((code, errors), (3, format!("error: {}\n", sentence(name))));
    }
}

#[test]
fn another_release_of_version_3_that_passes_the_probes_is_named_and_still_usable() {
    let (code, _, errors) = run(
        &bench_with(true, &[(".cd-info", "RELEASE='3.1'\n")]),
        "inspect in.iso",
    );
    assert!(
        code == 0 && errors.starts_with("note: in.iso is Proxmox VE 3.1, "),
        "{errors}"
    );

    let (code, _, errors) = run(&TestBench::new(), "inspect in.iso");
    assert!(code == 0 && !errors.contains("in.iso is"), "{errors}");
}
