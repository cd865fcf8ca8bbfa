//! The files that `init` writes, and its options.

use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use super::{HASH, REQUIRED_OPTIONS, builder, init, init_with, text};

#[test]
fn a_fresh_site_is_for_its_owner_only_and_passes_the_check() {
    let dir = tempfile::tempdir().unwrap();
    let output = init(dir.path());
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let mode = std::fs::metadata(dir.path().join("site.toml"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let output = builder(dir.path(), &["check", "site.toml"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert!(text(&output.stdout).contains("founder   pve-rack-a-0-1.example.com at 10.254.0.1"));
}

#[test]
fn ssh_reads_the_private_keys_and_gives_the_same_public_ones() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let site: toml_edit::DocumentMut = std::fs::read_to_string(dir.path().join("site.toml"))
        .unwrap()
        .parse()
        .unwrap();

    for name in ["join_key", "enrol_host_key"] {
        let secrets = &site["site"]["secrets"];
        let private = dir.path().join(name);
        std::fs::write(&private, secrets[name].as_str().unwrap()).unwrap();
        std::fs::set_permissions(&private, std::fs::Permissions::from_mode(0o600)).unwrap();
        let output = Command::new("ssh-keygen")
            .arg("-y")
            .arg("-f")
            .arg(&private)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        let wanted = secrets[&format!("{name}_public")].as_str().unwrap();
        assert!(wanted.starts_with(text(&output.stdout).trim()), "{name}");
    }
}

#[test]
fn an_existing_site_is_not_replaced_without_force() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let before = std::fs::read(dir.path().join("site.toml")).unwrap();
    let output = init(dir.path());
    assert_eq!(output.status.code(), Some(5));
    assert!(
        text(&output.stderr).contains("--force"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(std::fs::read(dir.path().join("site.toml")).unwrap(), before);
}

#[test]
fn secrets_in_a_second_file_leave_none_in_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let args = [
        "init",
        "--secrets",
        "keys.toml",
        "--mail",
        "a@example.com",
        "--password-hash",
        HASH,
    ];
    let output = builder(
        dir.path(),
        &[&args[..], &["--accept-eula", "--proxmox-version=9"]].concat(),
    );

    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));

    let mode = |name: &str| {
        std::fs::metadata(dir.path().join(name))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };

    assert_eq!((mode("site.toml"), mode("keys.toml")), (0o644, 0o600));
    let first = std::fs::read_to_string(dir.path().join("site.toml")).unwrap();
    assert!(
        !first.contains("PRIVATE KEY") && !first.contains(HASH),
        "{first}"
    );
    assert_eq!(
        builder(dir.path(), &["check", "site.toml"]).status.code(),
        Some(0)
    );

    // The second file alone is enough to stop a second init.
    std::fs::remove_file(dir.path().join("site.toml")).unwrap();
    let output = builder(dir.path(), &[&args[..], &["--accept-eula"]].concat());
    assert_eq!(output.status.code(), Some(5), "{}", text(&output.stderr));
}

#[test]
fn without_a_terminal_nothing_is_asked_and_missing_values_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let output = builder(dir.path(), &["init", "--out", "new.toml"]);
    assert_eq!(output.status.code(), Some(3), "{}", text(&output.stderr));
    assert!(
        text(&output.stderr).contains("--password-hash-file, --mail, --accept-eula"),
        "{output:?}"
    );

    let missing = [
        ("site.mail", "found"),
        ("site.root_password_hash", "not set"),
        ("install.accept_eula", "found"),
    ];
    for (key, cause) in missing {
        assert!(
            text(&output.stderr).contains(&format!(": {key}: {cause}")),
            "{key}: {output:?}"
        );
    }

    let output = builder(dir.path(), &["check", "--json", "new.toml"]);
    assert_eq!(output.status.code(), Some(3));
    let found: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let keys: Vec<&str> = found["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|finding| finding["key"].as_str().unwrap())
        .collect();
    assert_eq!(keys, missing.map(|(key, _)| key));
    assert_eq!(found["findings"][0]["file"], "new.toml");
}

#[test]
fn a_secrets_file_name_that_check_would_refuse_is_never_written() {
    for name in [
        "sub/keys.toml",
        "/tmp/keys.toml",
        "../keys.toml",
        "./keys.toml",
        "",
        "..",
        "site.toml",
        "a\u{1b}b",
    ] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        let output = builder(dir.path(), &["init", "--secrets", name, "--force"]);
        assert_eq!(output.status.code(), Some(3), "{name:?}");

        let errors = text(&output.stderr);
        assert!(
            errors.contains("--secrets: found") && errors.contains("in this directory"),
            "{errors}"
        );
        assert!(!errors.contains('\u{1b}'), "{errors:?}");
        assert_eq!(
            std::fs::read_dir(dir.path()).unwrap().count(),
            1,
            "{name:?}"
        );
    }
}

#[test]
fn only_a_regular_file_is_replaced_even_with_force() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    std::fs::create_dir(at("directory")).unwrap();
    std::fs::write(at("kept.toml"), "kept").unwrap();
    std::os::unix::fs::symlink("kept.toml", at("link")).unwrap();
    std::os::unix::fs::symlink("nowhere", at("dangling")).unwrap();
    drop(std::os::unix::net::UnixListener::bind(at("socket")).unwrap());
    let kind = |name: &str| at(name).symlink_metadata().unwrap().file_type();

    for name in ["directory", "link", "dangling", "socket"] {
        let before = kind(name);
        for args in [["--out", name, "--force"], ["--secrets", name, "--force"]] {
            let output = builder(dir.path(), &[&["init"], &args[..]].concat());
            let errors = text(&output.stderr);
            assert_eq!(output.status.code(), Some(5), "{args:?}: {errors}");
            assert!(
                errors.contains("is no plain file") && !errors.contains("give --force"),
                "{errors}"
            );
            assert_eq!(kind(name), before, "{args:?}");
        }
    }
    assert_eq!(std::fs::read(at("kept.toml")).unwrap(), b"kept");
    assert!(!at("site.toml").exists());
}

#[test]
fn a_missing_directory_is_named_before_anything_is_asked_or_written() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("plain"), "").unwrap();
    for out in ["no/such/site.toml", "plain/site.toml"] {
        let output = builder(dir.path(), &["init", "--out", out]);
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{errors}");
        assert!(
            errors.contains("--out: there is no directory") && errors.contains("mkdir -p"),
            "{errors}"
        );
        assert!(!errors.contains(".cias-new"), "{errors}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn no_umask_opens_secrets_to_others() {
    let dir = tempfile::tempdir().unwrap();
    let mode = |name: &str| {
        std::fs::metadata(dir.path().join(name))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };

    for (args, file, wanted) in [
        ("--out one.toml", "one.toml", 0o600),
        ("--out two.toml --secrets keys.toml", "keys.toml", 0o600),
        ("--out two.toml --secrets keys.toml", "two.toml", 0o644),
    ] {
        for umask in ["000", "077"] {
            let line = format!("umask {umask}; exec \"$0\" init --force {args} \"$@\"");
            let status = Command::new("sh")
                .args(["-c", &line, env!("CARGO_BIN_EXE_cias-builder")])
                .args(REQUIRED_OPTIONS)
                .current_dir(dir.path())
                .output()
                .unwrap()
                .status;
            assert_eq!(
                (status.code(), mode(file)),
                (Some(0), wanted),
                "umask {umask}, {args}"
            );
        }
    }
}

#[test]
fn a_suggested_command_can_be_pasted_whatever_the_file_is_called() {
    for name in [
        "rack a.toml",
        "it's.toml",
        "-rf.toml",
        "$(id).toml",
        "a\u{1b}b.toml",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let out = format!("--out={name}");
        let output = builder(
            dir.path(),
            &[
                &["init", &out, "--proxmox-version=9"],
                &REQUIRED_OPTIONS[..],
            ]
            .concat(),
        );
        let errors = text(&output.stderr);
        let next = errors
            .lines()
            .find_map(|line| line.strip_prefix("next: "))
            .unwrap();

        let site = std::fs::read_to_string(dir.path().join(name)).unwrap();
        std::fs::write(
            dir.path().join(name),
            site.replace("a@example.com", "nobody"),
        )
        .unwrap();
        let pasted = Command::new("bash")
            .args(["-c", next])
            .current_dir(dir.path())
            .output()
            .unwrap();
        let errors = text(&pasted.stderr);

        assert_eq!(pasted.status.code(), Some(3), "{next}: {errors}");
        // The findings end with the same command.
        assert!(
            errors.contains("site.mail") && errors.contains(&format!("run `{next}` again")),
            "{errors}"
        );
    }
}

#[test]
fn files_with_secrets_are_created_with_mode_0600() {
    let dir = tempfile::tempdir().unwrap();
    let trace = dir.path().join("trace");
    let status = Command::new("strace")
        .args(["-f", "-e", "trace=open,openat,creat", "-o"])
        .arg(&trace)
        .arg(env!("CARGO_BIN_EXE_cias-builder"))
        .args(["init", "--out", "new.toml", "--secrets", "keys.toml"])
        .args(REQUIRED_OPTIONS)
        .current_dir(dir.path())
        .output()
        .unwrap()
        .status;

    assert_eq!(status.code(), Some(0));
    let calls = std::fs::read_to_string(&trace).unwrap();
    let made: Vec<&str> = calls
        .lines()
        .filter(|line| line.contains("O_CREAT"))
        .collect();
    assert_eq!(made.len(), 2, "{calls}");

    for (call, name) in made.iter().zip(["keys", "new"]) {
        // The temporary file is in the same directory as the file that it replaces.
        assert!(
            call.contains(&format!("\".{name}.toml.")) && call.contains("O_EXCL"),
            "{call}"
        );
        assert!(call.contains(", 0600)"), "{call}");
    }
}

#[test]
fn a_password_hash_comes_from_a_file_or_from_standard_input_too() {
    let dir = tempfile::tempdir().unwrap();
    let file = |text: &str| std::fs::write(dir.path().join("hash"), text).unwrap();
    let run = |option: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cias-builder"));
        command
            .args(["init", "--force", "--password-hash-file", option])
            .args(["--mail", "a@example.com", "--accept-eula"])
            .current_dir(dir.path());
        let hash = std::fs::File::open(dir.path().join("hash")).unwrap();
        command.stdin(hash).output().unwrap()
    };

    file(&format!("{HASH}\n"));
    for option in ["hash", "-"] {
        let output = run(option);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        assert!(
            std::fs::read_to_string(dir.path().join("site.toml"))
                .unwrap()
                .contains(HASH)
        );
    }

    file("hunter2Kq7\n");
    let invalid = "the value (not shown) is invalid";
    for (option, cause) in [
        ("hash", invalid),
        ("-", invalid),
        ("nowhere", "cannot read"),
    ] {
        let output = run(option);
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{errors}");
        assert!(
            errors.contains(&format!("--password-hash-file: {cause}"))
                && !errors.contains("hunter2"),
            "{errors}"
        );
    }
}

#[test]
fn every_question_has_an_option() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("admin.hash"), HASH).unwrap();
    let output = init_with(
        dir.path(),
        "--system-disk model=INTEL* --timezone UTC --keyboard fr-ch --gateway-vm zentyal3 \
         --gateway-vm-address 192.0.2.10/25 --gateway-vm-router 192.0.2.1 --gateway-vm-guest-address 192.0.2.11 \
         --gateway-vm-password-hash-file admin.hash",
    );
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));

    let site = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
    assert_eq!(
        (site.install.disk.model.as_deref(), site.install.disk.pick),
        (Some("INTEL*"), None)
    );
    assert_eq!(
        (&*site.site.timezone, &*site.site.keyboard),
        ("Etc/UTC", "fr-ch")
    );
    assert_eq!(site.secrets.gateway_password_hash.as_deref(), Some(HASH));

    let gateway = site.gateway.unwrap();
    let addresses = [
        gateway.proxmox_address,
        gateway.gateway,
        gateway.vm_addresses[0],
    ];
    assert_eq!(
        addresses.map(|address| address.to_string()),
        ["192.0.2.10", "192.0.2.1", "192.0.2.11"]
    );
}

#[test]
fn a_wrong_option_is_named_and_nothing_is_written() {
    for (options, wanted) in [
        (
            "--system-disk ssd",
            "--system-disk: found \"ssd\", wanted smallest, largest",
        ),
        (
            "--system-disk /dev/mmcblk0",
            "--system-disk: found \"/dev/mmcblk0\"",
        ),
        ("--system-disk model=", "--system-disk: found \"model=\""),
        ("--timezone Europe/Kyiv", "did you mean Europe/Kiev?"),
        (
            "--founder 52:54:00:12:34:56",
            "wanted mac=ADDRESS or serial=NUMBER",
        ),
        ("--founder mac=ff:ff:ff:ff:ff:ff", "--founder: found"),
        ("--keyboard us", "did you mean en-us?"),
        ("--gateway-vm appliance", "--gateway-vm-address is required"),
        (
            "--gateway-vm appliance --gateway 192.168.1.1/24",
            "found the network 192.168.1.0/24",
        ),
        (
            "--gateway-vm appliance --gateway-vm-address 192.0.2.10/25 --gateway-vm-router 192.0.2.200",
            "--gateway-vm-router: found \"192.0.2.200\", wanted another address inside 192.0.2.0/25",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = init_with(dir.path(), options);
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{options}: {errors}");
        assert!(errors.contains(wanted), "{options}: {errors}");
        assert!(!dir.path().join("site.toml").exists(), "{options}");
    }
}

#[test]
fn init_prints_its_files_and_findings_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let json =
        |output: &Output| serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap();

    let complete = init_with(dir.path(), "--json --secrets keys.toml");
    assert_eq!(complete.status.code(), Some(0), "{complete:?}");
    assert_eq!(
        json(&complete),
        serde_json::json!({"site": "site.toml", "secrets": "keys.toml", "findings": []})
    );

    let unfinished = builder(dir.path(), &["init", "--json", "--out", "new.toml"]);
    assert_eq!(unfinished.status.code(), Some(3), "{unfinished:?}");
    assert_eq!(json(&unfinished)["findings"][0]["key"], "site.mail");
}

#[test]
fn init_pins_the_founder_by_mac_address_or_serial_number() {
    for (founder, wanted) in [
        ("mac=5254.0012.3456", "pinned by MAC 52:54:00:12:34:56\n"),
        ("serial=CZ\"@mail@", "pinned by serial CZ\"@mail@\n"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = init_with(
            dir.path(),
            &format!("--proxmox-version 9 --founder {founder}"),
        );
        assert_eq!(output.status.code(), Some(0), "{output:?}");

        let plan = text(&builder(dir.path(), &["check", "site.toml"]).stdout);
        assert!(plan.contains(wanted), "{plan}");
    }
}

#[test]
fn init_fails_if_valid_options_make_a_site_that_check_refuses() {
    let dir = tempfile::tempdir().unwrap();
    // Firmware writes this where it knows no serial number.
    let output = init_with(dir.path(), "--founder serial=0123456789");

    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(
        text(&output.stderr).contains("role.founder.serial"),
        "{output:?}"
    );
}
