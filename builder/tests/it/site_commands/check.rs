//! The findings, warnings and exit codes of `check`.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use cias_host::needs_root;

use super::{builder, check_changed, init, init_with, text};

const CHECK_IN_BOTH_FORMATS: [&[&str]; 2] =
    [&["check", "site.toml"], &["check", "--json", "site.toml"]];

#[test]
fn findings_are_listed_and_end_with_bad_input() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let path = dir.path().join("site.toml");
    let site = std::fs::read_to_string(&path).unwrap();
    std::fs::write(
        &path,
        site.replace("mail = \"a@example.com\"", "mail = \"nobody\"") + "\n[wach]\n",
    )
    .unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    let output = builder(dir.path(), &["check", "site.toml"]);

    assert_eq!(output.status.code(), Some(3));
    let errors = text(&output.stderr);
    for wanted in [
        "found mode 0644, wanted 0600",
        "site.mail: found \"nobody\"",
        "wach: unknown key",
        "3 finding(s)",
    ] {
        assert!(errors.contains(wanted), "{wanted} in {errors}");
    }
}

#[test]
fn a_bad_hash_names_the_command_that_makes_a_good_one() {
    let dir = tempfile::tempdir().unwrap();
    let output = builder(
        dir.path(),
        &[
            "init",
            "--mail",
            "a@example.com",
            "--password-hash",
            "$y$j9T$abc$def",
        ],
    );

    assert_eq!(output.status.code(), Some(3));
    assert!(
        text(&output.stderr).contains("openssl passwd -6"),
        "{}",
        text(&output.stderr)
    );
    assert!(!dir.path().join("site.toml").exists());
}

#[test]
fn a_site_that_is_not_there_is_bad_input() {
    let dir = tempfile::tempdir().unwrap();
    let output = builder(dir.path(), &["check", "nowhere.toml"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(
        text(&output.stderr).contains("cias-builder init"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn a_password_where_a_hash_is_wanted_is_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let output = builder(
        dir.path(),
        &[
            "init",
            "--mail",
            "a@example.com",
            "--password-hash",
            "hunter2Kq7",
        ],
    );

    assert_eq!(output.status.code(), Some(3));
    let printed = text(&output.stderr) + &text(&output.stdout);
    assert!(
        printed.contains("--password-hash") && !printed.contains("hunter2"),
        "{printed}"
    );
}

#[test]
fn a_closed_pipe_is_no_failure() {
    let dir = tempfile::tempdir().unwrap();
    init_with(dir.path(), "--proxmox-version 3.2");

    for args in CHECK_IN_BOTH_FORMATS {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
            .args(args)
            .current_dir(dir.path())
            .stdout(writer)
            .output()
            .unwrap();

        assert_eq!(
            (output.status.code(), text(&output.stderr)),
            (Some(0), String::new()),
            "{args:?}"
        );
    }
}

#[test]
fn output_to_a_full_disk_is_a_failure() {
    const WITH_OUTPUT_ON_FULL_DISK: &str = r#"mount -t tmpfs -o size=4k tmpfs disk &&
        fallocate --length 4096 disk/filler && exec "$@" >disk/output"#;

    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    init_with(dir.path(), "--proxmox-version 3.2");
    std::fs::create_dir(dir.path().join("disk")).unwrap();

    for args in CHECK_IN_BOTH_FORMATS {
        let output = Command::new("unshare")
            .args(["--mount", "sh", "-c", WITH_OUTPUT_ON_FULL_DISK, "sh"])
            .arg(env!("CARGO_BIN_EXE_cias-builder"))
            .args(args)
            .current_dir(dir.path())
            .output()
            .unwrap();

        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {errors}");
        assert!(
            errors.starts_with("error: writing to standard output: No space left"),
            "{errors}"
        );
    }
}

#[test]
fn warnings_go_to_standard_error_and_into_the_json() {
    let dir = tempfile::tempdir().unwrap();
    let change =
        |site: String| site.replace("# bond_mode = \"active-backup\"", "bond_mode = \"802.3ad\"");
    let output = check_changed(dir.path(), change, &[]);
    assert_eq!(output.status.code(), Some(0));
    assert!(
        text(&output.stderr).starts_with("warning: site.toml:"),
        "{}",
        text(&output.stderr)
    );
    let json = text(&builder(dir.path(), &["check", "--json", "site.toml"]).stdout);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["warnings"].as_array().unwrap().len(), 1);
}

#[test]
fn without_an_iso_time_zones_keyboards_and_countries_are_those_of_proxmox_ve_3_2() {
    for (key, value, wanted) in [
        ("timezone", "Etc/UTC", None),
        ("timezone", "Asia/Shanghai", None),
        ("timezone", "Europe/Kyiv", Some("did you mean Europe/Kiev?")),
        (
            "timezone",
            "Asia/Berlin",
            Some("did you mean Europe/Berlin?"),
        ),
        ("keyboard", "us", Some("did you mean en-us?")),
        ("keyboard", "fr-ch", None),
        (
            "country",
            "uk",
            Some("one that Proxmox VE 3.2 knows, such as de, gb or us"),
        ),
        ("country", "br", None),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let change =
            |site: String| site.replace("[site]\n", &format!("[site]\n{key} = \"{value}\"\n"));
        let output = check_changed(dir.path(), change, &[]);
        let errors = text(&output.stderr);
        assert_eq!(
            output.status.code(),
            Some(if wanted.is_some() { 3 } else { 0 }),
            "{value}: {errors}"
        );
        assert!(errors.contains(wanted.unwrap_or_default()), "{errors}");
    }
}

#[test]
fn check_refuses_a_site_that_is_too_large_for_the_iso() {
    let dir = tempfile::tempdir().unwrap();
    // The file is small enough, but on the ISO each line end takes two bytes.
    let output = check_changed(dir.path(), |site| site + &"#\n".repeat(100_000), &[]);
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{errors}");
    assert!(
        errors.contains("site.toml:1:1: (file): found a site that takes 3"),
        "{errors}"
    );
}

/// The warnings of `check` for a fresh site after `change`. They must be the same with `--json`.
fn warnings_after(change: impl FnOnce(String) -> String) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let output = check_changed(dir.path(), change, &[]);
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{errors}");
    let warnings: Vec<String> = errors
        .lines()
        .map(|line| line.strip_prefix("warning: ").unwrap().to_owned())
        .collect();

    let json = builder(dir.path(), &["check", "--json", "site.toml"]).stdout;
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&json).unwrap()["warnings"],
        serde_json::json!(warnings)
    );
    warnings
}

#[test]
fn a_site_that_would_stop_on_any_server_with_two_disks_gets_a_warning() {
    let pick = "\npick = \"smallest\"\n";
    assert_eq!(warnings_after(|site| site), [""; 0]);
    assert_eq!(
        warnings_after(|site| site.replace(pick, "\nmax_gib = 500\n")),
        [""; 0]
    );

    let warnings = warnings_after(|site| site.replace(pick, "\n"));
    assert!(
        warnings.len() == 1 && warnings[0].contains(": install.disk: there is no rule"),
        "{warnings:?}"
    );
    assert!(
        warnings[0].contains("two suitable disks") && warnings[0].contains("pick = \"smallest\""),
        "{warnings:?}"
    );

    let warnings =
        warnings_after(|site| site + "[[nodes.machine]]\nserial = \"A\"\ninstall.disk = {}\n");
    assert!(
        warnings.len() == 1 && warnings[0].contains(": nodes.machine.install.disk: "),
        "{warnings:?}"
    );
}

#[test]
fn a_site_that_lists_more_nodes_than_a_cluster_can_have_gets_a_warning() {
    let with_servers = |count: usize| {
        let entries: Vec<String> = (0..count)
            .map(|n| format!("[[nodes.machine]]\nserial = \"CZ{n}\"\n"))
            .collect();
        warnings_after(|site| site + &entries.concat())
    };
    assert_eq!(with_servers(128), [""; 0]);

    let warnings = with_servers(129);
    assert!(
        warnings.len() == 1
            && warnings[0]
                .contains("it lists 129 servers, but a cluster of Proxmox VE 3.2 has at most 128"),
        "{warnings:?}"
    );
}

#[test]
fn a_gateway_archive_that_only_the_gateway_could_fetch_gets_a_warning() {
    for (host, more_keys, is_warned) in [
        ("192.168.56.7:8080", &[][..], true),
        ("files.example.com", &[], true),
        ("10.0.0.7", &[], false),
        ("192.168.56.7", &["wan_address", "wan_gateway"], false),
    ] {
        let warnings = warnings_after(|site| {
            let keys = [
                &[
                    "kind",
                    "proxmox_address",
                    "netmask",
                    "gateway",
                    "url",
                    "sha256",
                ],
                more_keys,
            ]
            .concat();
            let site = site.replace("//192.168.56.7/", &format!("//{host}/"));
            keys.iter().fold(site, |site, key| {
                site.replace(&format!("#~ {key} = "), &format!("{key} = "))
            })
        });

        assert_eq!(
            warnings.iter().any(|line| line.contains(": gateway.url: ")),
            is_warned,
            "{host}: {warnings:?}"
        );
    }
}

#[test]
fn system_volumes_without_an_outside_backup_are_a_warning() {
    let nas = "[[nas]]\nname = 'far'\naddress = '10.253.1.1'\n[backup]\nstorage = 'far'\n";
    for (backup, is_warned) in [("[backup]\n", true), (nas, false)] {
        let dir = tempfile::tempdir().unwrap();
        let change = |site: String| {
            site.replace("#~ system_volume_gib", "system_volume_gib")
                .replace("[backup]\n", backup)
        };
        let output = check_changed(dir.path(), change, &[]);

        let said = text(&output.stderr);
        assert!(output.status.success(), "{said}");
        assert_eq!(said.contains("recovery bundles"), is_warned, "{said}");
    }
}
