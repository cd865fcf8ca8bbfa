//! `diff`: two images, file by file.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use crate::bench::{TestBench, assert_refused};
use crate::common;
use crate::customize::{another_site, change};
use crate::mirror_bench::assert_success;

fn lines(bench: &TestBench, before: &str, after: &str) -> Vec<String> {
    assert_success(&bench.run(&["diff", before, after]))
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
fn equal_isos_are_the_same_and_only_exit_code_makes_a_difference_fail() {
    let bench = TestBench::new();
    bench.built();
    fs::copy(bench.path().join("out.iso"), bench.path().join("copy.iso")).unwrap();
    assert_eq!(lines(&bench, "out.iso", "copy.iso"), ["same"]);

    for (after, wanted) in [("copy.iso", 0), ("in.iso", 1)] {
        let output = bench.run(&["diff", "--exit-code", "out.iso", after]);
        assert_eq!(output.status.code(), Some(wanted), "{after}");
    }

    let before = bench.names();
    assert_refused(
        &bench,
        &bench.run(&["diff", "out.iso", "site.toml"]),
        3,
        "site.toml",
        &before,
    );
}

#[test]
fn what_a_build_adds_moves_and_replaces_is_listed() {
    let bench = TestBench::new();
    bench.built();
    let lines = lines(&bench, "in.iso", "out.iso");
    for wanted in [
        "moved    /usr/bin/xinit to /usr/bin/xinit.vendor",
        "moved    /boot/isolinux/isolinux.cfg to /boot/isolinux/isolinux.cfg.vendor",
        "added    /cias, a directory",
        "added    /cias/site.bin, a file of 524288 bytes",
    ] {
        assert!(
            lines.iter().any(|line| line == wanted),
            "{wanted}: {lines:#?}"
        );
    }

    let begins = |start: &str| lines.iter().filter(|line| line.starts_with(start)).count();
    assert_eq!(
        (
            begins("changed  /usr/bin/xinit: "),
            begins("changed  "),
            begins("removed  ")
        ),
        (1, 3, 0),
        "{lines:#?}"
    );
    assert_eq!(begins("boot     length of the image: was "), 1);
    assert_eq!(
        *lines.last().unwrap(),
        format!("{} differences", lines.len() - 1)
    );
}

#[test]
fn each_kind_of_difference_is_named_also_in_compressed_files() {
    let bench = TestBench::new();
    let tree = bench.path().join("tree");
    fs::rename(bench.path().join("in.iso"), bench.path().join("old.iso")).unwrap();
    common::put(
        &tree,
        "usr/share/large",
        0o600,
        &b"a line that compresses WELL\n".repeat(20_000),
    );
    fs::rename(tree.join("proxmox/country.dat"), tree.join("country.dat")).unwrap();
    fs::remove_file(tree.join("sbin/perl")).unwrap();
    symlink("/usr/bin/perl", tree.join("sbin/perl")).unwrap();
    fs::remove_file(tree.join(".cd-info")).unwrap();
    common::put(&tree, "new", 0o644, b"new");
    common::master(bench.path(), &tree);
    let printed: Value = serde_json::from_str(&assert_success(
        &bench.run(&["diff", "--json", "old.iso", "in.iso"]),
    ))
    .unwrap();
    let changed = json!([
        {"path": "/sbin/perl", "what": ["a link to ../usr/bin/perl, now a link to /usr/bin/perl"]},
        {"path": "/usr/share/large", "what": ["mode 0644, now 0600", "another content of the same length"]},
    ]);

    assert_eq!(printed["changed"], changed);
    assert_eq!(
        printed["moved"],
        json!([{"from": "/proxmox/country.dat", "to": "/country.dat"}])
    );
    assert_eq!(
        printed["added"],
        json!([{"path": "/new", "what": "a file of 3 bytes"}])
    );
    assert_eq!(printed["removed"][0]["path"], "/.cd-info");
}

#[test]
fn a_file_that_is_only_compressed_on_one_image_is_the_same() {
    let bench = TestBench::new();
    fs::rename(bench.path().join("in.iso"), bench.path().join("packed.iso")).unwrap();
    let plain = bench.path().join("plain.iso");
    let output = std::process::Command::new("xorriso")
        .args([
            "-report_about",
            "SORRY",
            "-volid",
            "PVE",
            "-joliet",
            "on",
            "-outdev",
        ])
        .arg(&plain)
        .arg("-map")
        .arg(bench.path().join("tree"))
        .arg("/")
        .output()
        .unwrap();

    assert!(output.status.success());
    let lines = lines(&bench, "packed.iso", "plain.iso");
    assert!(
        !lines.iter().any(|line| line.contains(" /usr/")),
        "{lines:#?}"
    );
}

#[test]
fn differing_site_keys_are_listed_without_their_secrets() {
    let bench = TestBench::new();
    another_site(&bench);
    change(
        &bench,
        "new.toml",
        "# dns = [\"10.0.0.254\"]",
        "dns = [\n  \"10.0.0.1\", # the first\n  \"10.0.0.2\"]",
    );
    bench.built();
    fs::copy(bench.path().join("out.iso"), bench.path().join("old.iso")).unwrap();

    assert_success(&bench.run(&["customize", "out.iso", "--site", "new.toml"]));
    let text = assert_success(&bench.run(&["diff", "old.iso", "out.iso"]));
    for wanted in [
        "changed  /cias/site.bin: another content of the same length\n",
        "site     site.cluster_name: was nothing, is \"rack-b\"\n",
        "site     site.mail: was \"a@example.com\", is \"b@example.com\"\n",
        "site     network.dns: was nothing, is [\"10.0.0.1\", \"10.0.0.2\"]\n",
        "site     site.secrets.key: was a secret, is another one\n",
    ] {
        assert!(text.contains(wanted), "{wanted} is not in {text}");
    }

    assert!(!text.contains("boot  "), "{text}");
    let site = cias_site::load(&bench.path().join("new.toml"))
        .unwrap()
        .site;
    let secrets = site.secrets;

    for secret in [
        &secrets.key,
        &secrets.vrrp_password,
        secrets.join_key.lines().nth(1).unwrap(),
    ] {
        assert!(!text.contains(secret), "{text}");
    }
}
