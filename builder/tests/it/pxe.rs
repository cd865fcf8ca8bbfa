//! `cias-builder pxe`: the directory from which servers install over the network.

mod firmware;
pub mod network;
mod pve9;
mod replace;
mod request_log;
mod serve;
mod startup;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};

use cias_host::system::Sysroot;
use cias_machine::install::netboot;

use crate::bench::TestBench;

/// Runs `pxe` with the stand-in node program.
fn pxe(bench: &TestBench, args: &[&str]) -> Output {
    bench.run(&[&["pxe", "--firstboot", "cias-firstboot"], args].concat())
}

/// A build directory with a built ISO, and the netboot directory `net`.
fn made() -> TestBench {
    let bench = TestBench::new();
    bench.built();
    let output = pxe(&bench, &["out.iso", "--out", "net"]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        printed.contains("512 MiB of memory") && printed.contains("pxe serve net"),
        "{printed}"
    );
    bench
}

#[test]
fn the_files_that_a_server_loads_reassemble_to_the_built_iso() {
    let bench = made();
    let root = bench.path().join("root");
    fs::create_dir(&root).unwrap();
    let archive = fs::File::open(bench.path().join("net/served/image.cpio")).unwrap();
    let unpacked = Command::new("cpio")
        .args([
            "-id",
            "--quiet",
            "--no-absolute-filenames",
            "cias*",
            "proxmox.iso",
        ])
        .current_dir(&root)
        .stdin(Stdio::from(archive))
        .status()
        .unwrap();
    assert!(unpacked.success());
    let blank = fs::read(root.join("proxmox.iso")).unwrap();
    assert!(blank != bench.bytes("out.iso"), "the site was served");
    fs::copy(
        bench.path().join("net/private/site.bin"),
        root.join("cias-site.bin"),
    )
    .unwrap();
    netboot::embed_site_region(&Sysroot::new(&root), 512).unwrap();
    assert!(
        fs::read(root.join("proxmox.iso")).unwrap() == bench.bytes("out.iso"),
        "the image is another one"
    );
}

#[test]
fn nothing_that_is_served_holds_a_secret() {
    let bench = made();
    let site = cias_site::load(&bench.path().join("site.toml"))
        .unwrap()
        .site;
    let key = |text: &str| text.lines().nth(1).unwrap().to_owned();
    let secrets = [
        site.secrets.key.clone(),
        site.site.root_password_hash.clone(),
        key(&site.secrets.join_key),
        key(&site.secrets.enrol_host_key),
    ];
    let dir = bench.path().join("net");
    let mut files_checked = 0;
    for entry in walkdir::WalkDir::new(&dir).into_iter().map(Result::unwrap) {
        let mode = fs::metadata(entry.path()).unwrap().permissions().mode() & 0o777;
        if entry.path().starts_with(dir.join("private")) {
            assert_eq!(
                mode & 0o077,
                0,
                "others may read {}",
                entry.path().display()
            );
        } else if entry.file_type().is_file() {
            let bytes = fs::read(entry.path()).unwrap();
            files_checked += 1;
            for secret in &secrets {
                let found = bytes
                    .windows(secret.len())
                    .any(|part| part == secret.as_bytes());
                assert!(!found, "{} holds a secret", entry.path().display());
            }
        }
    }
    assert!(files_checked >= 7, "{files_checked} files");
    let private = fs::read(dir.join("private/site.bin")).unwrap();
    assert!(
        private
            .windows(64)
            .any(|part| part == secrets[0].as_bytes()),
        "the search finds nothing"
    );
}

#[test]
fn bad_arguments_are_refused_with_a_reason_and_change_nothing() {
    let bench = made();
    let before = bench.names();
    for (args, code, wanted) in [
        (
            &[
                "pxe",
                "in.iso",
                "--out",
                "new",
                "--firstboot=cias-firstboot",
            ][..],
            3,
            "it carries no site: use an ISO that `cias-builder build` made",
        ),
        (
            &["pxe", "out.iso", "--out", "net"],
            5,
            "net exists already; give --force to replace it",
        ),
        (
            &["pxe", "out.iso", "--out", "site.toml", "--force"],
            5,
            "site.toml exists already; choose another --out",
        ),
        (&["pxe", "out.iso"], 2, "--out"),
        (&["pxe", "out.iso", "--out", "dist/net"], 3, "mkdir -p dist"),
        (
            &["pxe", "serve", "tree", "--interface", "lo"],
            3,
            "there is no pxe.json in tree",
        ),
        (
            &["pxe", "serve", "net", "--interface", "none0"],
            3,
            "there is no network interface \"none0\"; use one of: ",
        ),
        (
            &["pxe", "serve", "net", "--interface", "lo", "--allow", "me"],
            2,
            "is not a MAC address such as",
        ),
        (
            &[
                "pxe",
                "serve",
                "net",
                "--interface",
                "lo",
                "--dhcp",
                "10.0.0.9-10.0.0.1",
            ],
            2,
            "wanted two addresses",
        ),
        (&["pxe", "allow", "net"], 2, "<MAC>"),
    ] {
        let output = bench.run(args);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {printed}");
        assert!(printed.contains(wanted), "{args:?}: {printed}");
    }
    assert_eq!(bench.names(), before);
    assert!(
        bench
            .run(&["pxe", "allow", "net", "52-54-00-CA-00-0A"])
            .status
            .success()
    );
    assert!(
        pxe(&bench, &["out.iso", "--out", "net", "--force"])
            .status
            .success()
    );
    assert_eq!(bench.names(), before);
}

#[test]
fn allow_accepts_the_usual_spellings_of_a_mac_address() {
    let bench = made();

    let output = bench.run(&["pxe", "allow", "net", "525400ABCD01", "5254.00ab.cd02"]);
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(
        text.contains("52:54:00:ab:cd:01, 52:54:00:ab:cd:02"),
        "{text}"
    );

    let too_short = bench.run(&["pxe", "allow", "net", "525400abcd0"]);
    assert_eq!(too_short.status.code(), Some(2), "{too_short:?}");
}
