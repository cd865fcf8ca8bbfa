//! `gateway-image`, and `build --gateway`. The lab's scenario `gateway` installs the real Debian
//! and boots it.

use std::fs;
use std::io::Read;
use std::process::{Command, Output};

use cias_builder::formats::iso9660::IsoImage;
use cias_builder::formats::vma;
use cias_host::needs_root;
use flate2::read::GzDecoder;

use crate::bench::{HASH, TestBench, assert_refused, read};
use crate::common::put;
use crate::mirror_bench::assert_success;
use crate::program;

/// A stand-in for mmdebstrap, which writes an installation's files next to the tar and logs each
/// run.
const MMDEBSTRAP: &str = r#"#!/bin/sh
[ "$1" != --version ] || exit 0
[ -z "$NO_MIRROR" ] || { echo 'E: apt-get update failed' >&2; exit 25; }
echo run >>bin/runs
printf 'I: %s...\n' 'running apt-get update' 'downloading packages with apt' 'running apt-get update' 'creating tarball' >&2
for last; do :; done
for name in root.tar vmlinuz busybox 10-virtio.ko packages; do echo "the $name" >"${last%/*}/$name"; done
"#;

/// A stand-in for tar2sqfs, which packs nothing.
const TAR2SQFS: &str =
    "#!/bin/sh\n[ \"$1\" != --version ] || exit 0\nfor last; do :; done\ncat >\"$last\"\n";

/// A user's own VM archive. Its last extent has only empty clusters, and so 512 bytes.
pub fn zentyal_archive() -> Vec<u8> {
    let config = "net0: virtio=52:54:00:00:00:01,bridge=vmbr0\n";
    let mut archive = Vec::new();
    vma::write(&mut archive, config, &b"its host keys"[..], 4 << 20, |_| {
        Ok(())
    })
    .unwrap();
    archive
}

fn bench(kind: &str) -> TestBench {
    let bench = TestBench::new();
    program::write(&bench.path().join("bin/mmdebstrap"), MMDEBSTRAP);
    program::write(&bench.path().join("bin/tar2sqfs"), TAR2SQFS);
    program::write(&bench.path().join("bin/newuidmap"), b"#!/bin/sh\n");
    let mut site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    for key in ["proxmox_address", "netmask", "gateway"] {
        site = site.replace(&format!("#~ {key} = "), &format!("{key} = "));
    }
    let secrets = format!("[site.secrets]\ngateway_password_hash = \"{HASH}\"\n");
    let site = site
        .replace("# kind = \"none\"", &format!("kind = \"{kind}\""))
        .replace("[site.secrets]\n", &secrets);
    fs::write(bench.path().join("site.toml"), site).unwrap();
    bench
}

fn image(bench: &TestBench, more: &[&str], no_mirror: &str) -> Output {
    let path = format!(
        "{}/bin:{}",
        bench.path().display(),
        std::env::var("PATH").unwrap()
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_cias-builder"));
    command
        .args(["gateway-image", "--firstboot", "cias-firstboot"])
        .args(more)
        .current_dir(bench.path());
    command
        .env("PATH", path)
        .env("NO_MIRROR", no_mirror)
        .output()
        .unwrap()
}

#[test]
fn the_same_system_gives_the_same_image_and_is_installed_once() {
    let bench = bench("none");
    for out in ["a.vma.gz", "b.vma.gz"] {
        assert_success(&image(&bench, &["--system", "debian", "--out", out], ""));
    }
    assert!(bench.bytes("a.vma.gz") == bench.bytes("b.vma.gz"));
    assert_eq!(bench.bytes("bin/runs"), b"run\n");
    let mut archive = Vec::new();
    GzDecoder::new(&*bench.bytes("a.vma.gz"))
        .read_to_end(&mut archive)
        .unwrap();
    let text = String::from_utf8_lossy(&archive);
    for part in [
        "memory: 2048\n",
        "net1: virtio=",
        "the vmlinuz",
        "the root.tar",
        "files/opt/cias/create_user.sh",
    ] {
        assert!(text.contains(part), "{part}");
    }
}

#[test]
fn gateway_image_reports_each_step_of_the_installation_once() {
    let bench = bench("none");
    let output = image(&bench, &[], "");
    assert_success(&output);

    let progress = String::from_utf8_lossy(&output.stderr);
    assert_eq!(progress.matches("step 1 of 6: ").count(), 1, "{progress}");
    assert!(progress.contains("step 2 of 6: downloading"), "{progress}");
    assert!(progress.contains("step 6 of 6: packing"), "{progress}");
}

#[test]
fn gateway_image_names_uidmap_to_an_ordinary_user_who_lacks_it() {
    needs_root!();
    let bench = bench("none");
    let bin = bench.path().join("bin");
    fs::remove_file(bin.join("newuidmap")).unwrap();
    std::os::unix::fs::symlink("/usr/bin/grub-mkimage", bin.join("grub-mkimage")).unwrap();
    let before = bench.names();

    let output = Command::new("unshare")
        .args(["--map-user=1000", "env"])
        .arg(format!("PATH={}", bin.display()))
        .arg(env!("CARGO_BIN_EXE_cias-builder"))
        .args(["gateway-image", "--firstboot", "cias-firstboot"])
        .current_dir(bench.path())
        .output()
        .unwrap();

    assert_refused(&bench, &output, 4, "`apt-get install uidmap`", &before);
}

#[test]
fn gateway_image_overwrites_nothing_and_fails_without_a_mirror() {
    let bench = bench("none");
    put(bench.path(), "old.vma.gz", 0o644, b"old");
    let before = bench.names();
    for (args, no_mirror, code, wanted) in [
        (["--out", "gateway.img"], "", 2, "ends in .vma.gz"),
        (["--out", "old.vma.gz"], "", 5, "--force"),
        (["--system", "bin"], "", 5, "a new or empty directory"),
        (["--sources", "missing.list"], "", 3, "a source list of apt"),
        (
            ["--system", "debian"],
            "1",
            1,
            "E: apt-get update failed; mmdebstrap needs a mirror",
        ),
    ] {
        assert_refused(
            &bench,
            &image(&bench, &args, no_mirror),
            code,
            wanted,
            &before,
        );
    }
}

#[test]
fn the_gateway_image_is_added_to_the_iso_and_survives_a_rebuild() {
    let bench = bench("appliance");
    assert_success(&image(&bench, &[], ""));
    assert!(
        assert_success(&bench.run(&["check", "--iso", "in.iso", "site.toml"]))
            .contains("\ngateway   the appliance, behind 192.168.56.1")
    );
    let printed =
        assert_success(&bench.build_with_storage("out.iso", &["--gateway", "gateway.vma.gz"]));
    assert!(
        printed.contains("with the gateway VM, fits on a CD"),
        "{printed}"
    );
    let iso = IsoImage::open(&bench.path().join("out.iso")).unwrap();
    assert!(read(&iso, "/cias/gateway.vma.gz") == bench.bytes("gateway.vma.gz"));
    assert_success(&bench.run(&["inspect", "--verify", "out.iso"]));
    assert_success(&bench.run(&["customize", "out.iso", "--site", "site.toml"]));
    let again = [
        "build",
        "--iso",
        "out.iso",
        "--site",
        "site.toml",
        "--firstboot",
        "cias-firstboot",
    ];
    assert_success(&bench.run(&[&again[..], &["--out", "again.iso"]].concat()));
    assert!(bench.bytes("again.iso") == bench.bytes("out.iso"));
    assert_success(&bench.run(&["reset", "out.iso", "--out", "vendor.iso"]));
    assert!(bench.bytes("vendor.iso") == bench.bytes("in.iso"));
}

#[test]
fn an_archive_gets_the_extension_of_its_content_whatever_its_name() {
    let bench = bench("zentyal3");
    for (content, path) in [
        (&zentyal_archive()[..], "/cias/gateway.vma"),
        (b"\x89LZO\0\r\n\x1a\n", "/cias/gateway.vma.lzo"),
    ] {
        put(bench.path(), "zentyal.tar.gz", 0o644, content);
        assert_success(
            &bench.build_with_storage("out.iso", &["--gateway", "zentyal.tar.gz", "--force"]),
        );
        assert_eq!(
            read(
                &IsoImage::open(&bench.path().join("out.iso")).unwrap(),
                path
            ),
            content
        );
    }
}

#[test]
fn a_build_needs_the_kind_of_gateway_vm_that_the_site_names() {
    let appliance = bench("appliance");
    let zentyal = bench("zentyal3");
    assert_success(&image(&appliance, &[], ""));
    let ours = appliance.bytes("gateway.vma.gz");
    let own = zentyal_archive();
    for (bench, content, wanted) in [
        (&appliance, &own[..], "was not made by `gateway-image`"),
        (&appliance, &ours[..ours.len() - 9], "a damaged archive"),
        (&zentyal, &ours, "use an archive of Zentyal"),
        (&zentyal, &own[..own.len() - 512], "ends before its disks"),
        (&zentyal, &own[..own.len() - 513], "ends inside an extent"),
        (&zentyal, &own[..20], "has no NIC on vmbr0"),
        (&zentyal, b"", "not the archive of a VM"),
    ] {
        put(bench.path(), "given", 0o644, content);
        let before = bench.names();
        assert_refused(
            bench,
            &bench.build_with_storage("out.iso", &["--gateway", "given"]),
            3,
            wanted,
            &before,
        );
    }
    let before = appliance.names();
    assert_refused(
        &appliance,
        &appliance.build_with_storage("out.iso", &[]),
        3,
        "with --gateway FILE, or set gateway.url",
        &before,
    );
}

#[test]
fn a_gateway_without_keepalived_is_refused() {
    let bench = bench("zentyal3");
    put(bench.path(), "given", 0o644, &zentyal_archive());

    let before = bench.names();
    let output = bench.build_with_storage(
        "out.iso",
        &["--gateway", "given", "--without", "keepalived"],
    );
    assert_refused(&bench, &output, 3, "a gateway VM needs keepalived", &before);
}
