//! The ways in which a site's secrets reach the builder, and `check` without them.

use std::fs;
use std::process::{Command, Output};

use cias_host::needs_root;

use crate::bench::{ARGS, HASH, TestBench, assert_refused};
use crate::build::leftovers::in_namespace;
use crate::mirror_bench::{assert_success, text};

/// A bench whose site has a secrets file. `wanted.iso` was built with that file beside the site;
/// then the file was moved to `vault`.
pub fn bench_with_secrets_elsewhere() -> TestBench {
    let bench = TestBench::new();
    let init = [
        "init",
        "--force",
        "--secrets",
        "secrets.toml",
        "--accept-eula",
        "--proxmox-version=3.2",
    ];
    let answers = ["--mail", "a@example.com", "--password-hash", HASH];
    assert_success(&bench.run(&[&init[..], &answers].concat()));
    assert_success(&bench.build("wanted.iso", &[]));

    fs::rename(
        bench.path().join("secrets.toml"),
        bench.path().join("vault"),
    )
    .unwrap();
    bench
}

/// Runs a line of bash, in which `builder` is the program, and `build` builds `out.iso`.
fn bash(bench: &TestBench, line: &str) -> Output {
    let script = format!(
        "builder() {{ \"$0\" \"$@\"; }}\nbuild() {{ builder {} --force --out out.iso \"$@\"; }}\n{line}",
        ARGS.join(" ")
    );
    Command::new("bash")
        .args(["-c", &script, env!("CARGO_BIN_EXE_cias-builder")])
        .current_dir(bench.path())
        .output()
        .unwrap()
}

fn assert_shows_no_secret(output: &Output) {
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert!(
        !printed.contains(HASH) && !printed.contains("PRIVATE KEY-"),
        "{printed}"
    );
}

#[test]
fn a_variable_a_pipe_and_any_path_give_the_same_iso() {
    let bench = bench_with_secrets_elsewhere();

    for line in [
        "CIAS_SECRETS=$(cat vault) build --verbose",
        "cat vault | build --secrets -",
        "build --secrets <(cat vault)",
        "CIAS_SECRETS='the option wins' build --secrets \"$PWD/vault\"",
    ] {
        let output = bash(&bench, line);

        assert_success(&output);
        assert_shows_no_secret(&output);
        assert!(
            bench.bytes("out.iso") == bench.bytes("wanted.iso"),
            "{line}"
        );
    }
}

#[test]
fn a_read_only_mount_may_be_readable_by_its_group() {
    needs_root!();
    let bench = bench_with_secrets_elsewhere();

    let printed = in_namespace(
        &bench,
        "mkdir run\nmount -t tmpfs none run\ninstall -m 440 vault run/secrets\n\
         mount -o remount,ro run\nbuilder --secrets run/secrets --out named.iso 2>&1\n\
         ln -s run/secrets secrets.toml\nbuilder --out linked.iso 2>&1\n",
    );

    assert!(!printed.contains("0440"), "{printed}");
    assert!(bench.bytes("named.iso") == bench.bytes("wanted.iso"));
    assert!(bench.bytes("linked.iso") == bench.bytes("wanted.iso"));
}

#[test]
fn secrets_that_everybody_can_read_get_a_warning() {
    let bench = bench_with_secrets_elsewhere();

    let output = bash(&bench, "chmod 644 vault && build --secrets vault");

    assert_success(&output);
    assert!(text(&output.stderr).contains("0644"), "{output:?}");
}

#[test]
fn every_command_that_reads_a_site_takes_the_option_and_the_variable() {
    let bench = bench_with_secrets_elsewhere();
    let facts = crate::match_facts::one_disk().to_string();
    fs::write(bench.path().join("facts.json"), facts).unwrap();

    for command in [
        "check site.toml",
        "customize wanted.iso --site site.toml",
        "inspect --verify --site site.toml wanted.iso",
        "match --iso in.iso site.toml facts.json",
    ] {
        assert_success(&bash(
            &bench,
            &format!("builder {command} --secrets - <vault"),
        ));
        assert_success(&bash(
            &bench,
            &format!("CIAS_SECRETS=$(cat vault) builder {command}"),
        ));

        let without = bash(&bench, &format!("builder {command}"));
        assert_eq!(without.status.code(), Some(3), "{command}");
        assert!(
            text(&without.stderr).contains("CIAS_SECRETS"),
            "{without:?}"
        );
    }
}

#[test]
fn unusable_secrets_are_refused_and_not_shown() {
    let bench = bench_with_secrets_elsewhere();
    let before = bench.names();

    for (line, code, wanted) in [
        // A pull request from a fork gets an empty variable.
        ("CIAS_SECRETS= build", 3, "CIAS_SECRETS"),
        ("CIAS_SECRETS=$(head -c 500 vault) build", 3, "CIAS_SECRETS"),
        ("build --secrets nowhere", 3, "nowhere"),
        ("build --secrets=\"$(cat vault)\"", 3, "error: "),
        (
            "head -n 6 vault | build --secrets -",
            3,
            "check --secrets - site.toml",
        ),
        ("yes | build --secrets -", 3, "bytes"),
        (
            "builder match site.toml - --secrets - <vault",
            2,
            "not both",
        ),
        ("builder inspect wanted.iso --secrets vault", 2, "--verify"),
    ] {
        let output = bash(&bench, line);

        assert_refused(&bench, &output, code, wanted, &before);
        assert_shows_no_secret(&output);
    }

    let over_secrets = bench.build("vault", &["--secrets", "vault", "--force"]);
    assert_refused(&bench, &over_secrets, 5, "which is read", &before);
}

#[test]
fn check_validates_the_public_half_without_secrets() {
    let bench = bench_with_secrets_elsewhere();

    let plan = assert_success(&bash(
        &bench,
        "CIAS_SECRETS= builder check --no-secrets site.toml",
    ));
    assert!(plan.contains("\nsecrets   not checked"), "{plan}");

    let json = assert_success(&bench.run(&["check", "--no-secrets", "--json", "site.toml"]));
    let report: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(report["secrets_checked"], false);

    let wrong = bash(
        &bench,
        "sed -i 's/a@example.com/nobody/' site.toml && builder check --no-secrets site.toml",
    );
    let errors = text(&wrong.stderr);
    assert_eq!(wrong.status.code(), Some(3), "{errors}");
    assert!(
        errors.contains("site.mail") && errors.contains("check --no-secrets site.toml"),
        "{errors}"
    );
}

#[test]
fn the_secrets_reach_neither_another_program_nor_a_file_that_others_can_read() {
    let bench = bench_with_secrets_elsewhere();
    // Told of an older processor, the builder has OpenSSL hash the ISO.
    let script = format!(
        r#"set -e
        mkdir bin
        for name in xorriso openssl; do
            printf '#!/bin/sh\nenv >>"%s"\nexec %s "$@"\n' "$PWD/$name.seen" "$(command -v $name)" >bin/$name
            chmod +x bin/$name
        done
        umask 022
        OPENSSL_ia32cap=:0 PATH=$PWD/bin:$PATH CIAS_SECRETS=$(cat vault) builder {} --out - >out.iso
        stat -c %a out.iso"#,
        ARGS.join(" ")
    );

    assert_eq!(assert_success(&bash(&bench, &script)), "600\n");
    for seen in ["xorriso.seen", "openssl.seen"] {
        let environment = text(&bench.bytes(seen));
        assert!(environment.contains("PATH=") && !environment.contains("CIAS_SECRETS"));
    }
}
