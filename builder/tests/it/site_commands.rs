//! `cias-builder init` and `check`, as a user runs them.
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use cias_host::needs_root;

const CHECK_IN_BOTH_FORMATS: [&[&str]; 2] =
    [&["check", "site.toml"], &["check", "--json", "site.toml"]];

const HASH: &str = "$6$saltsalt$qFmFH.bQmmtXzyBY0s9v7Oicd2z4XSIecDzlB5KiA2/jctKu9YterLp8wwnSq.qc.eoxqOmSuNp2xS0ktL3nh/";

/// The values of `init` that have no default.
const REQUIRED_OPTIONS: [&str; 5] = [
    "--mail",
    "a@example.com",
    "--password-hash",
    HASH,
    "--accept-eula",
];

fn builder(dir: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn init(dir: &Path) -> Output {
    init_with(dir, "")
}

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
fn the_examples_of_ports_are_read_and_shown_in_the_plan() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let file = dir.path().join("site.toml");
    let site = std::fs::read_to_string(&file).unwrap();
    let plan = || text(&builder(dir.path(), &["check", "site.toml"]).stdout);
    assert!(
        !plan().contains("ports  "),
        "nothing is said of what is as usual"
    );
    std::fs::write(&file, site.replace("#~ ports.", "ports.")).unwrap();
    let wanted = "\nports     as usual, also cdc_ether, but not 0000:04:00.0, 52:54:00:12:34:56\n";
    assert!(plan().contains(wanted), "{}", plan());
}

#[test]
fn the_plan_as_json_carries_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let json = text(&builder(dir.path(), &["check", "--json", "site.toml"]).stdout);
    let site = std::fs::read_to_string(dir.path().join("site.toml")).unwrap();
    let key = site
        .lines()
        .find_map(|line| line.strip_prefix("key = "))
        .unwrap()
        .trim_matches('"');

    for secret in [key, HASH, "PRIVATE KEY"] {
        assert!(
            site.contains(secret) && !json.contains(secret),
            "{secret} in {json}"
        );
    }
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&json).unwrap()["plan"]["pool"]["nodes"],
        495
    );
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
        "wach: found",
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
    let output = builder(dir.path(), &[&args[..], &["--accept-eula"]].concat());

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
        "site.mail",
        "site.root_password_hash",
        "install.accept_eula",
    ];

    for key in missing {
        assert!(
            text(&output.stderr).contains(&format!(": {key}: found")),
            "{key}"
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
    assert_eq!(keys, missing);
    assert_eq!(found["findings"][0]["file"], "new.toml");
}

#[test]
fn the_plan_names_every_server_that_the_site_names() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());
    let path = dir.path().join("site.toml");
    let site = std::fs::read_to_string(&path).unwrap();
    let more = "\n[[nodes.machine]]\nserial = \"F\"\nposition = \"1-1\"\npriority = 90\n\
                [[nodes.machine]]\nmac = \"52:54:00:00:00:07\"\nposition = \"2-7\"\ninstall.disk.model = \"INTEL*\"\n\
                [[nodes.machine]]\nserial = \"X\"\n";
    let site = site.replace("[role]", "[role]\nfounder.serial = \"F\"\npriority = 40") + more;
    std::fs::write(&path, site).unwrap();
    let output = builder(dir.path(), &["check", "site.toml"]);
    let plan = text(&output.stdout);

    for line in [
        "founder   pve-rack-a-1-1.example.com at 10.254.0.1, pinned by serial F",
        "nodes     10.254.1.1 to 10.254.5.99, room for 495",
        "names     pve-rack-a-1-1 to pve-rack-a-5-99",
        "machine   serial F: founder, pve-rack-a-1-1.example.com at 10.254.0.1, priority 90, system on the disk: the smallest that is blank or has an operating system",
        "machine   MAC 52:54:00:00:00:07: pve-rack-a-2-7.example.com at 10.254.2.7, priority 40, system on the disk: model INTEL*",
        "machine   serial X: the next free address and name, priority 40, system on the disk: the smallest that is blank or has an operating system",
    ] {
        assert!(
            plan.lines().any(|found| found == line),
            "{line} in {plan}{}",
            text(&output.stderr)
        );
    }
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
            errors.contains("--out: found no directory") && errors.contains("mkdir -p"),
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
fn a_closed_pipe_is_no_failure() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path());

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
    init(dir.path());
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

/// Runs `check` with these options on a fresh site after `change` to its text.
fn check_changed(dir: &Path, change: impl FnOnce(String) -> String, options: &[&str]) -> Output {
    init(dir);
    let path = dir.join("site.toml");
    std::fs::write(&path, change(std::fs::read_to_string(&path).unwrap())).unwrap();
    builder(dir, &[&["check", "site.toml"], options].concat())
}

#[test]
fn the_plan_says_how_the_founder_is_chosen() {
    let entry = "\n[[nodes.machine]]\nserial = \"X\"\npriority = ";
    for (role, more, wanted, elected) in [
        (
            "",
            String::new(),
            "elected: the highest priority wins\npriority  50, or 0 (never Master) without 8 GB of memory",
            true,
        ),
        (
            "priority = 40",
            String::new(),
            "elected: the highest priority wins\npriority  ",
            true,
        ),
        (
            "priority = 0",
            String::new(),
            "but nobody becomes it: every priority is 0",
            false,
        ),
        (
            "priority = 0",
            format!("{entry}0\n"),
            "but nobody becomes it: every priority is 0",
            false,
        ),
        (
            "priority = 0",
            format!("{entry}7\n"),
            "elected: the highest priority wins\npriority  ",
            true,
        ),
        (
            "founder.serial = \"F\"",
            String::new(),
            "pinned by serial F\n",
            false,
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let change = |site: String| site.replace("[role]", &format!("[role]\n{role}")) + &more;
        let output = check_changed(dir.path(), change, &[]);
        let plan = text(&output.stdout);
        assert!(
            plan.contains(wanted),
            "{role}: {plan}{}",
            text(&output.stderr)
        );
        let json = text(&builder(dir.path(), &["check", "--json", "site.toml"]).stdout);
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(json["plan"]["founder"]["elected"], elected, "{role}");
    }
}

#[test]
fn the_plan_has_the_gateway_vm_and_each_nas() {
    let dir = tempfile::tempdir().unwrap();
    let nas = "\n[[nas]]\nrack = \"rack-c\"\nposition = \"1-1\"\ncontent = [\"backup\", \"iso\"]\n";
    let output = check_changed(dir.path(), |site| site + nas, &[]);
    let plan = text(&output.stdout);
    assert!(
        plan.contains("\nguests    backed up at 0 2 * * 7\n") && !plan.contains("gateway VM"),
        "{plan}"
    );

    let gateway = |site: String| {
        let keys = ["kind", "proxmox_address", "netmask", "gateway"];
        keys.iter().fold(site, |site, key| {
            site.replace(&format!("#~ {key} = "), &format!("{key} = "))
        })
    };

    let output = check_changed(dir.path(), gateway, &[]);
    let plan = text(&output.stdout);
    for line in [
        "guests    backed up at 0 2 * * 7; number 100 is the gateway VM, backed up at 0 2 * * 1",
        "NAS       nas-rack-c-1-1 at 10.253.1.1, its export /nas-rack-c-1-1: backup, iso",
    ] {
        assert!(
            plan.lines().any(|found| found == line),
            "{line} in {plan}{}",
            text(&output.stderr)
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
            &[&["init", &out], &REQUIRED_OPTIONS[..]].concat(),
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
    for option in ["hash", "-", "nowhere"] {
        let output = run(option);
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{errors}");
        assert!(
            errors.contains("--password-hash-file: found") && !errors.contains("hunter2"),
            "{errors}"
        );
    }
}

/// Runs `init` without a terminal, with the values that have no default and with `options`.
fn init_with(dir: &Path, options: &str) -> Output {
    let mut args = vec!["init"];
    args.extend(REQUIRED_OPTIONS);
    args.extend(options.split_whitespace());
    builder(dir, &args)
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
            "--system-disk /dev/nvme0n1",
            "--system-disk: found \"/dev/nvme0n1\"",
        ),
        ("--system-disk model=", "--system-disk: found \"model=\""),
        ("--timezone Europe/Kyiv", "did you mean Europe/Kiev?"),
        (
            "--founder 52:54:00:12:34:56",
            "wanted mac=ADDRESS or serial=NUMBER",
        ),
        ("--founder mac=ff:ff:ff:ff:ff:ff", "--founder: found"),
        ("--keyboard us", "did you mean en-us?"),
        (
            "--gateway-vm appliance",
            "--gateway-vm-address: found nothing",
        ),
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
        warnings.len() == 1 && warnings[0].contains(": install.disk: found no rule"),
        "{warnings:?}"
    );
    assert!(
        warnings[0].contains("two disks") && warnings[0].contains("pick = \"smallest\""),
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
            && warnings[0].contains("found 129 servers, but a cluster has at most 128"),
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
        let output = init_with(dir.path(), &format!("--founder {founder}"));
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

#[test]
fn the_plan_shows_the_vlan_the_mtu_and_the_ntp_servers() {
    let dir = tempfile::tempdir().unwrap();
    let keys = "\n[network]\nvlan = 42\nguest_vlans = [7]\nmtu = 9000\nntp = [\"10.0.0.1\", \"ntp.example.com\"]\n";
    let change = |site: String| {
        site.replace("\n[network]\n", keys)
            .replace("\n[site]\n", "\n[site]\ntimezone = \"UTC\"\n")
    };

    let output = check_changed(dir.path(), change, &[]);

    let wanted = "\nVLAN      42, tagged\nVLAN      7, for guests\nMTU       9000\nNTP       10.0.0.1, ntp.example.com\n";
    assert!(text(&output.stdout).contains(wanted), "{output:?}");
}
