//! A site file for an ISO of Proxmox VE 9: `init`, the findings, and the plan.

use cias_builder::formats::iso9660::IsoImage;

use super::{bench, run, stdout_of};
use crate::bench::{HASH, TestBench, assert_refused};
use crate::common;

/// Writes `changed.toml`: the site file with each of the `lines` in its section.
fn write_changed_site(bench: &TestBench, lines: &[(&str, &str)]) {
    let mut site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    for (section, line) in lines {
        let header = format!("\n[{section}]\n");
        assert!(site.contains(&header), "{section}");
        site = site.replace(&header, &format!("{header}{line}\n"));
    }
    common::put(bench.path(), "changed.toml", 0o600, site.as_bytes());
}

#[test]
fn keys_that_a_node_would_not_follow_are_findings_of_each_command() {
    let bench = bench();
    bench.built();
    write_changed_site(
        &bench,
        &[
            ("site", "timezone = \"Europe/Kiev\""),
            ("master", "watchdog = \"off\""),
            (
                "guests",
                "takeover_seconds = 60\nrestore_minutes = 5\nwatchdog = \"hardware\"",
            ),
            ("install", "hdsize = 9\nswapsize = 5"),
        ],
    );

    let output = run(&bench, "check --json --iso in.iso changed.toml");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap();
    let keys: Vec<_> = findings.iter().map(|finding| &finding["key"]).collect();
    let wanted = [
        "site.timezone",
        "master.watchdog",
        "guests.takeover_seconds",
        "guests.restore_minutes",
        "guests.watchdog",
        "install.swapsize",
    ];
    assert_eq!(keys, wanted);
    assert_eq!(findings[0]["nearest"], "Europe/Kyiv");

    let before = bench.names();
    for line in [
        "customize out.iso --site changed.toml",
        "build --iso in.iso --site changed.toml --firstboot cias-firstboot --out new.iso",
    ] {
        let wanted = "guests.takeover_seconds: 60 is not supported on Proxmox VE 9";
        assert_refused(&bench, &run(&bench, line), 3, wanted, &before);
    }

    // The same site suits Proxmox VE 3.2.
    crate::bench::name_pve3_in(&bench.path().join("changed.toml"));
    stdout_of(run(&bench, "check changed.toml"));
}

#[test]
fn the_file_of_a_template_goes_onto_the_iso() {
    let bench = bench();
    bench.built();
    let template = b"\n[[template]]\nname = 'deb'\nvmid = 9000\nfile = 'cloud.img'\n";
    let site = [&bench.bytes("site.toml")[..], template].concat();
    common::put(bench.path(), "changed.toml", 0o600, &site);
    let build = "build --iso in.iso --site changed.toml --firstboot cias-firstboot --out new.iso";
    let assert_is_refused = |line: &str, wanted: &str| {
        let before = bench.names();
        assert_refused(&bench, &run(&bench, line), 3, wanted, &before);
    };

    assert_is_refused(build, "cloud.img: No such file");
    common::put(bench.path(), "cloud.img", 0o644, b"<html>Not found</html>");
    assert_is_refused(build, "only qcow2 may end with");
    let warnings = run(&bench, "check --iso in.iso changed.toml").stderr;
    assert!(String::from_utf8_lossy(&warnings).contains("only qcow2 may end with"));

    common::put(bench.path(), "cloud.img", 0o644, b"QFI\xfb and a disk");
    assert_is_refused("customize out.iso --site changed.toml", "not on this ISO");
    stdout_of(run(&bench, build));
    stdout_of(run(&bench, "customize new.iso --site changed.toml"));
    stdout_of(run(&bench, "inspect --verify new.iso"));
    let image = IsoImage::open(&bench.path().join("new.iso")).unwrap();
    let found = crate::bench::read(&image, "/cias/cias-image-deb.qcow2");
    assert_eq!(found, bench.bytes("cloud.img"));

    crate::bench::name_pve3_in(&bench.path().join("changed.toml"));
    let output = run(&bench, "check changed.toml");
    assert_eq!(output.status.code(), Some(3));
    assert!(format!("{output:?}").contains("3.2 has no cloud-init"));
}

#[test]
fn customize_refuses_a_site_that_needs_a_package_which_the_iso_lacks() {
    let bench = bench();
    let init = format!("init --mail a@example.com --accept-eula --password-hash {HASH}");
    stdout_of(run(
        &bench,
        &format!("{init} --shared-storage ceph --out ceph.toml"),
    ));
    let build =
        "build --iso in.iso --site ceph.toml --firstboot cias-firstboot --without keepalived";
    stdout_of(run(&bench, &format!("{build} --out out.iso")));
    let unchanged = bench.bytes("out.iso");

    let without_moosefs = ("moosefs", "enable = false");
    for (lines, missing) in [
        (&[][..], "out.iso lacks cias-moosefs"),
        (
            &[without_moosefs, ("network", "qdevice = '10.0.0.7'")],
            "out.iso lacks corosync-qdevice, which",
        ),
        (
            &[
                without_moosefs,
                ("notify", "relay = 'mail.example.com'\nrelay_user = 'a'"),
                ("site.secrets", "relay_password = 'made-up'"),
            ],
            "out.iso lacks libsasl2-modules, which",
        ),
    ] {
        write_changed_site(&bench, lines);
        let before = bench.names();
        let output = run(&bench, "customize out.iso --site changed.toml");
        let remedy = "build --iso out.iso --site changed.toml --out new.iso`";
        for wanted in [missing, remedy] {
            assert_refused(&bench, &output, 3, wanted, &before);
        }
        assert!(bench.bytes("out.iso") == unchanged, "{missing}");
    }

    write_changed_site(&bench, &[without_moosefs]);
    stdout_of(run(&bench, "customize out.iso --site changed.toml"));
}

#[test]
fn init_takes_the_names_and_the_disks_of_the_iso() {
    let bench = bench();
    let init = |options: &str| {
        let required = format!("--mail a@example.com --accept-eula --password-hash {HASH}");
        run(&bench, &format!("init --force {required} {options}"))
    };

    let output = init("--iso in.iso --timezone Europe/Kyiv --system-disk /dev/nvme0n1");
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && log.contains("check --iso in.iso site.toml"),
        "{log}"
    );
    stdout_of(run(&bench, "check --iso in.iso site.toml"));
    stdout_of(run(&bench, "check site.toml"));

    let before = bench.names();
    for (output, wanted) in [
        (
            init("--iso in.iso --timezone Europe/Kiev"),
            "did you mean Europe/Kyiv?",
        ),
        (init("--iso in.iso --keyboard fr"), "one of: de, en-us"),
    ] {
        assert_refused(&bench, &output, 3, wanted, &before);
    }
}

#[test]
fn a_build_for_proxmox_ve_3_2_refuses_an_nvme_disk() {
    let bench = TestBench::new();
    write_changed_site(&bench, &[("install.disk", "path = \"/dev/nvme0n1\"")]);
    let line = "build --iso in.iso --site changed.toml --firstboot cias-firstboot --out new.iso";
    let before = bench.names();
    assert_refused(
        &bench,
        &run(&bench, line),
        3,
        "install.disk.path: Proxmox VE 3.2 cannot be installed on",
        &before,
    );
}

#[test]
fn the_plan_is_that_of_the_platform() {
    let bench = bench();
    let site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    let site = site.replace("\n# filesystem = \"ext4\"", "\nfilesystem = \"ext3\"");
    common::put(bench.path(), "site.toml", 0o600, site.as_bytes());

    let plan = stdout_of(run(&bench, "check --iso in.iso site.toml"));
    for wanted in [
        "\nsystem    ext4 on the disk: ",
        "\nHA        with three votes, ha-manager restarts ",
        "\npackages  `build` adds cias-moosefs, keepalived",
    ] {
        assert!(plan.contains(wanted), "{wanted} is not in {plan}");
    }
    common::put(bench.path(), "of-3.2.toml", 0o600, site.as_bytes());
    crate::bench::name_pve3_in(&bench.path().join("of-3.2.toml"));
    let plan = stdout_of(run(&bench, "check of-3.2.toml"));
    assert!(
        plan.contains("\nsystem    ext3") && !plan.contains("\nHA "),
        "{plan}"
    );
    let json = stdout_of(run(&bench, "check --json --iso in.iso site.toml"));
    assert!(json.contains("\"platform\": \"Proxmox VE 9\""), "{json}");

    write_changed_site(
        &bench,
        &[
            ("network", "bond_mode = \"balance-alb\""),
            ("guests", "takeover = \"leave\""),
            ("disks", "enable = false"),
            ("moosefs", "enable = false"),
        ],
    );
    let output = run(&bench, "check --iso in.iso changed.toml");
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        warnings.contains("advises against balance-alb"),
        "{warnings}"
    );
    let plan = stdout_of(output);
    for wanted in [
        "(moves with the role)",
        "\ndata      no other disk is touched\n",
        "\nstorage   neither MooseFS nor Ceph\nguests    backed up on Sundays at 04:00 to cias-backup",
        "\nHA        no guest is added",
        "\npackages  `build` adds keepalived\n",
    ] {
        assert!(plan.contains(wanted), "{wanted} is not in {plan}");
    }
}

#[test]
fn values_of_today_pass_on_proxmox_ve_9_and_are_refused_on_3_2() {
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ8qyvZ2VqzRrTHQQFzQ9dTzJYxUIcLzF7W8pKkrZ0c1";
    let salt = "abcdefghijklmnop";
    let site = cias_site::testing::example()
        .replace("\"example.com\"", &format!("'lan'\nssh_keys = ['{key}']"))
        .replace(
            &format!("$6$salt${}", "a".repeat(43)),
            &format!("$y$j9T${salt}$"),
        )
        + "swapsize = 0\nmaxvz = 0\n";
    let (pve9, pve3) = (bench(), TestBench::new());
    for bench in [&pve9, &pve3] {
        common::put(bench.path(), "changed.toml", 0o600, site.as_bytes());
    }

    for line in [
        "check --iso in.iso changed.toml",
        "build --iso in.iso --site changed.toml --firstboot cias-firstboot --out new.iso",
    ] {
        stdout_of(run(&pve9, line));

        let before = pve3.names();
        let output = run(&pve3, line);
        for wanted in [
            "changed.toml:3:10: site.domain: Proxmox VE 3.2 does not support the single label \
             \"lan\"",
            "site.ssh_keys: Proxmox VE 3.2 does not support ed25519 keys",
            "site.root_password_hash: Proxmox VE 3.2 cannot verify a yescrypt hash",
            "install.swapsize: the installer of Proxmox VE 3.2 always creates",
            "install.maxvz: the installer of Proxmox VE 3.2 always creates",
        ] {
            assert_refused(&pve3, &output, 3, wanted, &before);
        }
        assert!(!String::from_utf8_lossy(&output.stderr).contains(salt));
    }
}

#[test]
fn a_qdevice_brings_its_package_and_needs_proxmox_ve_9() {
    let check = |bench: TestBench| {
        write_changed_site(&bench, &[("network", "qdevice = \"10.0.0.7\"")]);
        run(&bench, "check --iso in.iso changed.toml")
    };

    let output = check(bench());
    assert!(String::from_utf8_lossy(&output.stderr).contains("also set network.witness"));
    assert!(stdout_of(output).contains("corosync-qdevice"));

    let output = check(TestBench::new());
    assert_eq!(output.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&output.stderr).contains("3.2 has no QDevice"));
}
