//! The netboot directory after root has served it, and when a new ISO replaces it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output};

use cias_host::needs_root;

use super::network::{CLIENT_MAC, TestNetwork};
use crate::bench::{TestBench, assert_refused};

/// The user and the group `nobody`.
const ORDINARY_USER: u32 = 65534;
const FORCE: [&str; 7] = [
    "pxe",
    "out.iso",
    "--out",
    "net",
    "--force",
    "--firstboot",
    "cias-firstboot",
];

fn chown_recursively(bench: &TestBench, user: u32, name: &str) {
    let mut chown = Command::new("chown");
    chown
        .args(["-R", &format!("{user}:{user}")])
        .arg(bench.path().join(name));
    assert!(chown.status().unwrap().success());
}

/// A build directory that belongs to an ordinary user, with a copy of the builder that this user
/// can reach.
fn made_by_ordinary_user() -> TestBench {
    let bench = super::made();
    // A file that this process wrote could still be open in another test's child, and not start.
    let mut copy = Command::new("cp");
    copy.arg(env!("CARGO_BIN_EXE_cias-builder"))
        .arg(bench.path());
    assert!(copy.status().unwrap().success());
    fs::set_permissions(bench.path(), Permissions::from_mode(0o755)).unwrap();
    chown_recursively(&bench, ORDINARY_USER, ".");
    bench
}

/// Replaces the directory `net` by one of another build.
fn replace_with_new_build(bench: &TestBench) {
    let built = bench.build("out.iso", &["--force", "--kernel-arg", "nomodeset"]);
    assert!(built.status.success(), "{built:?}");
    assert!(bench.run(&FORCE).status.success());
}

/// Replaces the directory `net` by one with another site file, which keeps the build id.
fn replace_with_corrected_site(bench: &TestBench) {
    let site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    let site = site.replace("a@example.com", "b@example.com");
    fs::write(bench.path().join("site.toml"), site).unwrap();

    let customized = bench.run(&["customize", "out.iso", "--site", "site.toml"]);
    assert!(customized.status.success(), "{customized:?}");
    assert!(bench.run(&FORCE).status.success());
}

fn run_as_ordinary_user(bench: &TestBench, args: &[&str]) -> Output {
    Command::new(bench.path().join("cias-builder"))
        .args(args)
        .current_dir(bench.path())
        .uid(ORDINARY_USER)
        .gid(ORDINARY_USER)
        .output()
        .unwrap()
}

#[test]
fn the_owner_can_allow_and_replace_after_root_has_served() {
    needs_root!();
    let bench = made_by_ordinary_user();
    let names = bench.names();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", "52:54:00:00:00:01"]);

    for _ in 0..2 {
        let allowed = run_as_ordinary_user(&bench, &["pxe", "allow", "net", CLIENT_MAC]);
        assert!(allowed.status.success(), "{allowed:?}");
        assert!(lan.http_get("site.cpio").is_some());
    }
    let while_served = run_as_ordinary_user(&bench, &FORCE);
    assert_refused(
        &bench,
        &while_served,
        6,
        "`pxe serve` is serving net",
        &names,
    );
    serve.interrupt();

    let replaced = run_as_ordinary_user(&bench, &FORCE);
    assert!(replaced.status.success(), "{replaced:?}");
    assert_eq!(bench.names(), names);
}

#[test]
fn serve_tells_an_ordinary_user_that_it_needs_root() {
    needs_root!();
    let bench = made_by_ordinary_user();
    let names = bench.names();
    let lan = TestNetwork::new();

    let serve = ["pxe", "serve", "net", "--interface", "lan"];
    let output = lan.server.enter(|| run_as_ordinary_user(&bench, &serve));

    assert_refused(&bench, &output, 1, "run it with sudo or as root", &names);
}

#[test]
fn files_of_root_are_reported_with_the_remedy_and_leave_nothing_behind() {
    needs_root!();
    let bench = made_by_ordinary_user();
    let names = bench.names();
    let allow = ["pxe", "allow", "net", CLIENT_MAC];
    assert!(bench.run(&allow).status.success());
    chown_recursively(&bench, 0, "net/tftp");

    for args in [&allow[..], &FORCE] {
        let output = run_as_ordinary_user(&bench, args);
        assert_refused(&bench, &output, 1, "`sudo chown -R \"$USER\" net`", &names);
    }
}

#[test]
fn a_new_iso_does_not_send_an_installed_server_to_the_installer() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);
    assert!(lan.http_get("site.cpio").is_some() && lan.tftp_get("installed").is_some());
    serve.wait_for("starts its installed system");
    serve.interrupt();

    replace_with_new_build(&bench);
    let _serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);

    assert!(lan.http_text("boot.ipxe?memory=").contains("/cias.0"));
    for menu in [
        "boot.ipxe?memory=",
        "looked.ipxe?memory=",
        "pxelinux.cfg/default",
        "grub.cfg",
    ] {
        assert!(!lan.http_text(menu).contains("image.cpio"), "{menu}");
    }
    assert!(lan.http_get("site.cpio").is_none());
}

#[test]
fn a_server_that_never_finished_may_try_a_new_build_once_if_it_is_named_again() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let gets_site = |more: &[&str]| {
        let mut serve = lan.server.serve(&bench, more);
        let site = lan.http_get("site.cpio");
        serve.interrupt();
        site.is_some()
    };
    let named = ["--allow", CLIENT_MAC];
    assert!(gets_site(&named));

    assert!(bench.run(&FORCE).status.success());
    assert!(!gets_site(&named), "the ISO is the same");

    replace_with_corrected_site(&bench);
    assert!(!gets_site(&[]), "the server is not named");
    assert!(gets_site(&named), "the site is another");
    assert!(!gets_site(&named), "the new attempt is used up");

    replace_with_new_build(&bench);
    assert!(gets_site(&named), "the build is another");
}
