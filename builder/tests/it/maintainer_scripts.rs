//! The package's maintainer scripts, run by dash in a temporary root with stand-ins for commands.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::program;

const HELD: &str = "pve-manager pve-cluster";

/// Copies a script into `root`, with its paths redirected there.
fn install(root: &Path, script: &str) -> PathBuf {
    let text = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../overlay/debian")
            .join(script),
    )
    .unwrap();
    let inside = redirect_paths(root, &text);
    let path = root.join(script);
    fs::write(&path, inside).unwrap();
    path
}

/// The text of a script that works below `root`.
pub fn redirect_paths(root: &Path, script: &str) -> String {
    let shown = root.display();
    let mut inside = script.to_owned();
    for path in [
        "/etc/",
        "/var/",
        "/proc/",
        "/run/",
        "/root/",
        "/proxmox_install_mode",
    ] {
        inside = inside.replace(path, &format!("{shown}{path}"));
    }
    inside
}

/// Runs a script below `root`, and returns its calls of `update-rc.d`.
fn run(root: &Path, script: &str, args: &[&str]) -> String {
    let path = install(root, script);
    let calls = root.join("calls");
    let _ = fs::remove_file(&calls);
    program::write(
        &root.join("bin/update-rc.d"),
        format!("#!/bin/sh\necho \"$*\" >>{}\n", calls.display()),
    );
    let search = format!("{}:/usr/bin:/bin", root.join("bin").display());
    let output = Command::new("dash")
        .arg(&path)
        .args(args)
        .current_dir(root)
        .env("PATH", search)
        .output()
        .unwrap();

    assert!(
        output.status.success(),
        "{script} {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        output.stderr.is_empty(),
        "{script} talks: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    fs::read_to_string(calls).unwrap_or_default()
}

/// The kernel command lines of our boot label and of Proxmox's.
const OUR_LABEL: &str = "initrd=/cias/initrd.img cias.auto console=ttyS0\n";
const STOCK_LABEL: &str = "initrd=/boot/initrd.img splash=verbose console=ttyS0\n";

/// A root directory. With `install`, it is one that the installer with this command line is
/// filling.
pub fn root(install: Option<&str>) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for dir in [
        "etc/init.d",
        "etc/cias",
        "var/lib/cias",
        "var/log/cias",
        "proc",
    ] {
        fs::create_dir_all(root.path().join(dir)).unwrap();
    }

    for service in HELD.split(' ') {
        let path = root.path().join("etc/init.d").join(service);
        program::write(&path, "#!/bin/sh\n");
    }

    if install.is_some() {
        fs::write(root.path().join("proxmox_install_mode"), "").unwrap();
    }
    fs::write(
        root.path().join("proc/cmdline"),
        install.unwrap_or("root=/dev/mapper/pve-root\n"),
    )
    .unwrap();
    root
}

const OURS: &str = "cias-identity defaults\ncias-provision defaults\n";

#[test]
fn an_unattended_installation_disables_the_cluster_services_dependants_first() {
    let root = root(Some(OUR_LABEL));
    let calls = run(root.path(), "postinst", &["configure", ""]);
    assert_eq!(
        calls,
        format!("{OURS}pve-manager disable\npve-cluster disable\n")
    );
}

#[test]
fn an_upgrade_or_an_installation_by_hand_holds_nothing_back() {
    assert_eq!(
        run(
            root(Some(OUR_LABEL)).path(),
            "postinst",
            &["configure", "0.0.9"]
        ),
        OURS
    );
    assert_eq!(run(root(None).path(), "postinst", &["configure", ""]), OURS);
    assert_eq!(
        run(
            root(Some(STOCK_LABEL)).path(),
            "postinst",
            &["configure", ""]
        ),
        OURS
    );
}

/// An earlier version may not have recorded it, and `cias run` would then restart guests that the
/// administrator has shut down since.
#[test]
fn an_upgrade_records_that_guests_were_started_unless_that_is_under_way() {
    for (version, is_under_way, is_noted) in [
        ("0.1.0", false, true),
        ("0.1.0", true, false),
        ("", false, false),
    ] {
        let root = root(None);
        if is_under_way {
            fs::create_dir_all(root.path().join("run/cias")).unwrap();
            fs::write(root.path().join("run/cias/guests.json"), "{}").unwrap();
        }
        run(root.path(), "postinst", &["configure", version]);
        assert_eq!(
            root.path().join("run/cias/guests-started").exists(),
            is_noted,
            "{version:?} {is_under_way}"
        );
    }
}

#[test]
fn removal_enables_the_held_services_in_reverse_order() {
    let root = root(Some(OUR_LABEL));
    run(root.path(), "postinst", &["configure", ""]);
    assert_eq!(
        run(root.path(), "prerm", &["remove"]),
        "pve-cluster enable\npve-manager enable\n"
    );
    assert_eq!(
        run(root.path(), "prerm", &["remove"]),
        "",
        "a second removal has nothing to release"
    );
}

/// Debian 7's inittab, without its comments.
pub const INITTAB: &str = "id:2:initdefault:\nsi::sysinit:/etc/init.d/rcS\nl0:0:wait:/etc/init.d/rc 0\nl2:2:wait:/etc/init.d/rc 2\n\
                       l6:6:wait:/etc/init.d/rc 6\nz6:6:respawn:/sbin/sulogin\n1:2345:respawn:/sbin/getty 38400 tty1\n";

#[test]
fn inittab_starts_the_daemons_before_the_boot_scripts_and_the_banner_before_the_login() {
    let root = root(None);
    let inittab = root.path().join("etc/inittab");
    fs::write(&inittab, INITTAB).unwrap();
    let ids = || {
        let text = fs::read_to_string(&inittab).unwrap();
        text.lines()
            .map(|line| line.split(':').next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };

    for version in ["", "0.1.0"] {
        run(root.path(), "postinst", &["configure", version]);
        assert_eq!(
            ids(),
            [
                "id", "si", "cias", "ciag", "ciaw", "ciac", "ciap", "ciav", "l0", "l2", "l6",
                "ciab", "z6", "1"
            ],
            "{version:?}"
        );
    }

    let whole = fs::read_to_string(&inittab).unwrap();
    assert!(
        whole.contains("\nciab:2345:wait:/usr/sbin/cias-firstboot write-issue\n"),
        "{whole}"
    );

    // An upgrade keeps the administrator's change to one of our lines.
    fs::write(&inittab, whole.replace("ciab:2345:wait", "ciab:2345:off")).unwrap();
    run(root.path(), "postinst", &["configure", "0.1.0"]);
    assert!(
        fs::read_to_string(&inittab)
            .unwrap()
            .contains("\nciab:2345:off:")
    );

    run(root.path(), "prerm", &["remove"]);
    assert_eq!(fs::read_to_string(&inittab).unwrap(), INITTAB);
    // A custom inittab has other ids.
    fs::write(&inittab, "r2:2:wait:/etc/init.d/rc 2\n").unwrap();
    run(root.path(), "postinst", &["configure", "0.1.0"]);
    assert_eq!(
        ids(),
        ["r2", "cias", "ciag", "ciaw", "ciac", "ciap", "ciav", "ciab"]
    );
}

#[test]
fn an_upgrade_adds_the_status_page_to_inittab_and_a_downgrade_removes_it() {
    let root = root(None);
    let inittab = root.path().join("etc/inittab");
    let read_inittab = || fs::read_to_string(&inittab).unwrap();
    fs::write(&inittab, INITTAB).unwrap();
    run(root.path(), "postinst", &["configure", ""]);
    let with_page = read_inittab();

    run(root.path(), "prerm", &["upgrade", "0.1.0"]);
    let without_page = read_inittab();
    assert!(!without_page.contains("status-"), "{without_page}");
    assert!(without_page.contains("\ncias:"), "{without_page}");

    for action in ["configure", "abort-upgrade"] {
        fs::write(&inittab, &without_page).unwrap();
        run(root.path(), "postinst", &[action, "0.1.0"]);
        for line in with_page.lines() {
            assert!(read_inittab().contains(line), "{action}: {line}");
        }
    }
}

#[test]
fn only_a_removal_deletes_the_file_of_the_metadata_quorum() {
    let root = root(None);
    let rule = root.path().join("run/mfsmaster-quorum");
    fs::create_dir_all(root.path().join("run")).unwrap();
    for (action, stays) in [("upgrade", true), ("remove", false)] {
        fs::write(&rule, "").unwrap();
        run(root.path(), "postrm", &[action]);
        assert_eq!(rule.exists(), stays, "{action}");
    }
}

/// The held services' init scripts must be installed and configured before our package is.
#[test]
fn the_package_depends_on_every_package_whose_service_it_holds_back() {
    let control = include_str!("../../../overlay/debian/control");
    let depends = control
        .lines()
        .find_map(|line| line.strip_prefix("Depends: "))
        .unwrap();
    let names: Vec<&str> = depends.split(", ").collect();
    // pve-manager depends on the others: qemu-server, redhat-cluster-pve and (indirectly) clvm.
    for name in ["pve-cluster", "pve-manager", "vzctl"] {
        assert!(names.contains(&name), "{name}: {names:?}");
    }
}

#[test]
fn only_a_purge_removes_the_site_and_what_cron_runs() {
    let root = root(Some(OUR_LABEL));
    let files = [
        "etc/cias/site.toml",
        "etc/cron.d/cias",
        "etc/cron.d/cias-export",
    ]
    .map(|name| root.path().join(name));
    fs::create_dir(root.path().join("etc/cron.d")).unwrap();

    for file in &files {
        fs::write(file, "x").unwrap();
    }

    let keys = root.path().join("root/.ssh/authorized_keys2");
    fs::create_dir_all(keys.parent().unwrap()).unwrap();
    fs::write(
        &keys,
        "ssh-rsa AAAA ann\nfrom=\"10.254.1.1\" ssh-rsa BBBB cias-member\n",
    )
    .unwrap();
    assert_eq!(run(root.path(), "postrm", &["remove"]), "");
    assert!(files.iter().all(|file| file.exists()));
    assert_eq!(
        run(root.path(), "postrm", &["purge"]),
        "cias-identity remove\ncias-provision remove\n"
    );
    assert!(!root.path().join("etc/cias").exists() && !files.iter().any(|file| file.exists()));
    assert_eq!(fs::read_to_string(keys).unwrap(), "ssh-rsa AAAA ann\n");
}
