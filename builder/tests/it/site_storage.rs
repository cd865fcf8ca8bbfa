//! `check` and `inspect` say what the cluster from an ISO will not do, and refuse what `build`
//! would refuse.

use std::fs;

use crate::bench::{TestBench, name_pve3_in};
use crate::common;

/// The commands that forecast a build.
const COMMANDS: [&str; 3] = [
    "check site.toml",
    "check site.toml --iso in.iso",
    "inspect in.iso",
];

fn bench_of_pve3() -> TestBench {
    let bench = TestBench::new();
    name_pve3_in(&bench.path().join("site.toml"));
    bench
}

/// Runs a command line, asserts its exit code, and returns standard output and error together.
#[track_caller]
fn output_of(bench: &TestBench, line: &str, code: i32) -> String {
    let output = bench.run(&line.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

#[test]
fn added_packages_and_missing_features_are_reported() {
    let bench = bench_of_pve3();
    for command in COMMANDS {
        let text = output_of(&bench, command, 0);
        assert!(
            text.contains("cias-keepalived, cias-moosefs") && !text.contains("no shared storage"),
            "{text}"
        );

        for program in ["moosefs", "keepalived"] {
            let text = output_of(&bench, &format!("{command} --without {program}"), 0);
            assert!(
                text.contains("no shared storage") && text.contains("no failover"),
                "{command}: {text}"
            );
            assert!(
                !text.contains("moves with the role") && !text.contains(" to a_mfs"),
                "{command}: {text}"
            );
        }
    }

    let output = bench.run(&["check", "site.toml", "--json", "--without", "moosefs"]);
    assert!(output.status.success());
    let json = String::from_utf8(output.stdout).unwrap();
    let report: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(report["shipped"], serde_json::json!(["cias-keepalived"]));
    assert!(
        report["limitations"][0]
            .as_str()
            .unwrap()
            .contains("no shared storage"),
        "{json}"
    );
}

#[test]
fn an_iso_that_was_built_without_storage_says_so() {
    let bench = bench_of_pve3();
    bench.built();

    let text = output_of(&bench, "inspect out.iso", 0);
    assert!(
        text.contains("this ISO as it was built: without keepalived and MooseFS"),
        "{text}"
    );
    assert!(!output_of(&bench, "inspect in.iso", 0).contains("as it was built"));
}

#[test]
fn a_part_of_moosefs_is_refused() {
    let bench = bench_of_pve3();
    common::put(
        bench.path(),
        "debs/mfs-master_1.6.27_amd64.deb",
        0o644,
        &common::deb("mfs-master", "1.6.27"),
    );

    for command in COMMANDS {
        let text = output_of(&bench, &format!("{command} --packages debs"), 3);
        assert!(
            text.contains("has only a part of MooseFS (mfs-master)"),
            "{command}: {text}"
        );
    }
}

#[test]
fn a_gateway_vm_without_keepalived_is_refused() {
    let bench = bench_of_pve3();
    let mut site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    for key in ["kind", "proxmox_address", "netmask", "gateway"] {
        site = site.replace(&format!("#~ {key} = "), &format!("{key} = "));
    }
    fs::write(bench.path().join("site.toml"), site).unwrap();

    output_of(&bench, "check site.toml --without moosefs", 0);
    let text = output_of(&bench, "check site.toml --without keepalived", 3);
    assert!(text.contains("a gateway VM needs keepalived"), "{text}");
}

#[test]
fn customize_turns_moosefs_on_only_if_the_iso_has_it() {
    let bench = bench_of_pve3();
    let site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    let site = site.replace("\n[moosefs]\n", "\n[moosefs]\nenable = false\n");
    common::put(bench.path(), "off.toml", 0o600, site.as_bytes());
    let build = "build --iso in.iso --firstboot cias-firstboot";

    output_of(&bench, &format!("{build} --site off.toml --out off.iso"), 0);
    let text = output_of(&bench, "customize off.iso --site site.toml", 3);
    assert!(text.contains("off.iso lacks cias-moosefs"), "{text}");

    output_of(&bench, &format!("{build} --site site.toml --out on.iso"), 0);
    output_of(&bench, "customize on.iso --site off.toml", 0);
    output_of(&bench, "customize on.iso --site site.toml", 0);
}
