//! `customize` replaces the site on an ISO, in place.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use cias_builder::commands::customize::{PendingWrite, plan_writes};
use cias_builder::formats::iso9660::IsoImage;
use cias_builder::image::manifest::Manifest;
use cias_builder::image::site_files::BootScreen;
use cias_host::needs_root;
use cias_site::region;
use flate2::read::GzDecoder;
use rustix::fs::{FlockOperation, flock};

use crate::bench::{HASH, TestBench, assert_refused, read};
use crate::build::leftovers::in_namespace;
use crate::mirror_bench::assert_success;
use crate::{common, release};

/// Writes `new.toml`, a site with secrets of its own and another name.
pub fn another_site(bench: &TestBench) {
    let args = [
        "init",
        "--out",
        "new.toml",
        "--mail",
        "b@example.com",
        "--accept-eula",
        "--password-hash",
        HASH,
    ];

    assert_success(&bench.run(&args));
    change(
        bench,
        "new.toml",
        "# cluster_name = \"DLLL-CIAS\"",
        "cluster_name = \"rack-b\"",
    );
}

/// Replaces a line of a site file.
pub fn change(bench: &TestBench, name: &str, line: &str, by: &str) {
    let text = fs::read_to_string(bench.path().join(name)).unwrap();
    assert!(text.contains(line), "{line} in {text}");
    fs::write(bench.path().join(name), text.replace(line, by)).unwrap();
}

#[test]
fn a_new_image_a_stream_and_a_change_in_place_are_the_same_bytes() {
    let bench = TestBench::new();
    another_site(&bench);
    common::put(
        bench.path(),
        "packages/a_1_amd64.deb",
        0o644,
        &common::deb("a", "1"),
    );
    let more = [
        "--packages",
        "packages",
        "--kernel-arg",
        "console=ttyS1",
        "--without=keepalived",
    ];
    let build = |site: &str, out: &str| {
        let args = [
            "build",
            "--iso",
            "in.iso",
            "--firstboot",
            "cias-firstboot",
            "--site",
            site,
            "--out",
            out,
        ];
        bench.run(&[&args[..], &more].concat())
    };

    assert_success(&build("site.toml", "old.iso"));
    assert_success(&build("new.toml", "new.iso"));
    let streamed = build("new.toml", "-");
    let printed = String::from_utf8(streamed.stderr).unwrap();
    assert!(
        streamed.status.success() && printed.contains("bytes, packages added: 1, build "),
        "{printed}"
    );

    let old = bench.bytes("old.iso");
    let new = bench.bytes("new.iso");
    assert!(streamed.stdout == new, "the stream differs from the file");
    assert!(old != new && old.len() == new.len());

    for (site, wanted) in [("new.toml", &new), ("new.toml", &new), ("site.toml", &old)] {
        let printed =
            assert_success(&bench.run(&["customize", "old.iso", "--site", site, "--json"]));
        let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
        assert!(bench.bytes("old.iso") == *wanted, "{site}: {printed}");
        let payload = region::decode(&read(
            &IsoImage::open(&bench.path().join("old.iso")).unwrap(),
            region::REGION_PATH,
        ));
        assert_eq!(printed["build_id"], payload.unwrap().build_id);
        assert_success(&bench.run(&["inspect", "--verify", "--site", site, "old.iso"]));
    }
}

/// The ISO after `whole` complete writes and the first `torn` bytes of the next.
fn cut_off(image: &[u8], writes: &[PendingWrite], whole: usize, torn: usize) -> Vec<u8> {
    let mut bytes = image.to_vec();
    for (at, write) in writes.iter().enumerate().take(whole + 1) {
        let start = usize::try_from(write.offset).unwrap();
        let length = if at == whole {
            torn.min(write.bytes.len())
        } else {
            write.bytes.len()
        };
        bytes[start..start + length].copy_from_slice(&write.bytes[..length]);
    }
    bytes
}

#[test]
fn after_a_power_cut_the_old_or_the_new_site_is_valid_and_a_second_run_completes() {
    let bench = TestBench::new();
    another_site(&bench);
    let image = bench.built();
    let old = bench.bytes("out.iso");
    let text = read(&image, "/cias/manifest.json");
    let screen = BootScreen::of_built_iso(&image, &Manifest::from_bytes(&text).unwrap())
        .unwrap()
        .unwrap();
    let loaded = cias_site::load(&bench.path().join("new.toml")).unwrap();
    let (_, files) = screen
        .site_files(&loaded.site, &loaded.text, &text)
        .unwrap();
    let steps = plan_writes(&image, files.clone(), 0).unwrap();
    let new = cut_off(&old, &steps, steps.len(), 0);
    let name = |bytes: &[u8]| {
        let image = IsoImage::from_source(Box::new(bytes.to_vec())).unwrap();
        region::decode(&read(&image, region::REGION_PATH))
            .unwrap()
            .site()
            .unwrap()
            .site
            .cluster_name
    };

    let mut names = Vec::new();
    for whole in 0..steps.len() {
        for torn in [0, 512, 8192, region::COPY_SIZE - 512] {
            let left = cut_off(&old, &steps, whole, torn);
            names.push(name(&left));
            // The second run may find one torn copy, and is interrupted too.
            let image = IsoImage::from_source(Box::new(left.clone())).unwrap();
            let (current, _) =
                region::decode_with_index(&read(&image, region::REGION_PATH)).unwrap();
            let again = plan_writes(&image, files.clone(), current).unwrap();

            for whole in 0..again.len() {
                name(&cut_off(&left, &again, whole, 512));
            }
            assert!(
                cut_off(&left, &again, again.len(), 0) == new,
                "after {whole} writes and {torn} bytes"
            );
        }
    }

    assert!(
        names.first().unwrap() == "DLLL-CIAS" && names.last().unwrap() == "rack-b",
        "{names:?}"
    );
    assert!(
        names.is_sorted(),
        "from the old site to the new one, and not back: {names:?}"
    );

    fs::write(bench.path().join("out.iso"), cut_off(&old, &steps, 0, 8192)).unwrap();
    assert_success(&bench.run(&["customize", "out.iso", "--site", "new.toml"]));
    assert!(bench.bytes("out.iso") == new);
}

#[test]
fn an_iso_that_cannot_be_customized_is_refused_before_a_byte_is_written() {
    let bench = TestBench::new();
    bench.built();
    fs::copy(
        bench.path().join("site.toml"),
        bench.path().join("wrong.toml"),
    )
    .unwrap();
    change(
        &bench,
        "wrong.toml",
        "# keyboard = \"en-us\"",
        "keyboard = \"fr\"",
    );
    let packed = File::open(release::of_first_release("media/cluster.iso.gz")).unwrap();
    std::io::copy(
        &mut GzDecoder::new(packed),
        &mut File::create(bench.path().join("released.iso")).unwrap(),
    )
    .unwrap();
    let mut changed = bench.bytes("out.iso");
    let at = changed
        .windows(12)
        .rposition(|window| window == b"\"builder\": \"")
        .unwrap();
    changed[at + 12] ^= 1;
    fs::write(bench.path().join("changed.iso"), changed).unwrap();
    let before = bench.names();

    for (iso, site, code, wanted) in [
        ("in.iso", "site.toml", 3, "the image has no /cias/site.bin"),
        (
            "out.iso",
            "wrong.toml",
            3,
            "site.keyboard: found \"fr\", wanted one that the image knows",
        ),
        ("out.iso", "none.toml", 3, "none.toml does not exist"),
        (
            "released.iso",
            "site.toml",
            3,
            "build --iso released.iso --site site.toml --out new.iso`",
        ),
        (
            "released.iso",
            "site.toml",
            3,
            "built by cias-builder 0.1.0, and only images of 0.5.0 or later can be customized",
        ),
        (
            "changed.iso",
            "site.toml",
            3,
            "/cias/manifest.json was changed after the build",
        ),
        (
            "site.toml",
            "site.toml",
            3,
            "the image is damaged or no ISO 9660 image",
        ),
    ] {
        let bytes = bench.bytes(iso);
        assert_refused(
            &bench,
            &bench.run(&["customize", iso, "--site", site]),
            code,
            wanted,
            &before,
        );
        assert!(bench.bytes(iso) == bytes, "{iso} was written to");
    }

    let file = File::open(bench.path().join("out.iso")).unwrap();
    flock(&file, FlockOperation::LockExclusive).unwrap();
    let output = bench.run(&["customize", "out.iso", "--site", "site.toml"]);
    assert_refused(
        &bench,
        &output,
        6,
        "another program is changing out.iso",
        &before,
    );
}

#[test]
fn a_new_site_key_and_a_world_readable_iso_are_reported() {
    let bench = TestBench::new();
    another_site(&bench);
    bench.built();
    let notes = |site: &str| {
        let output = bench.run(&["customize", "out.iso", "--site", site]);
        assert!(output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };

    change(
        &bench,
        "site.toml",
        "# timezone = \"Europe/Berlin\"",
        "timezone = \"Etc/UTC\"",
    );
    assert_eq!(notes("site.toml"), "");
    assert!(notes("new.toml").contains("note: the site key is another one"));
    fs::set_permissions(bench.path().join("out.iso"), Permissions::from_mode(0o644)).unwrap();
    notes("site.toml");
    let metadata = bench.path().join("out.iso").metadata().unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_usb_drive_is_customized_like_a_file_unless_it_is_in_use() {
    needs_root!();
    let bench = TestBench::new();
    another_site(&bench);
    bench.built();
    let builder = env!("CARGO_BIN_EXE_cias-builder");

    // The drive is larger than the ISO. Not every kernel can mount an ISO, so perl opens the drive
    // exclusively, as `mount` does.
    let text = in_namespace(
        &bench,
        &format!(
            "cp out.iso usb.img\ntruncate -s 100M usb.img\ndrive=$(losetup --find --show usb.img)\n\
             trap 'losetup --detach \"$drive\"' EXIT\n\
             perl -e 'use Fcntl; sysopen(my $held, shift, O_RDONLY | O_EXCL) or die $!; system(@ARGV); print $? >> 8, \"\\n\"' \
             \"$drive\" {builder} customize \"$drive\" --site new.toml 2>&1\n\
             {builder} customize \"$drive\" --site new.toml >report 2>&1\n{builder} customize out.iso --site new.toml >report 2>&1\n\
             cmp --bytes=$(stat -c %s out.iso) \"$drive\" out.iso && echo same\n"
        ),
    );

    assert!(
        text.contains("can't be changed (") && text.contains("unmount it first\n5\n"),
        "{text}"
    );
    assert!(text.ends_with("same\n"), "{text}");
}

#[test]
fn a_stream_whose_reader_ends_or_stops_leaves_nothing_behind() {
    let bench = TestBench::new();
    let temporary = bench.path().join("temporary");
    fs::create_dir(&temporary).unwrap();
    let start = || {
        Command::new(env!("CARGO_BIN_EXE_cias-builder"))
            .args(crate::bench::ARGS)
            .args(["--out", "-"])
            .env("TMPDIR", &temporary)
            .current_dir(bench.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };

    let mut child = start();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(1) && error.contains("its reader ended before"),
        "{error}"
    );
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);

    // This reader takes one byte and no more, so the builder blocks.
    let mut child = start();
    let mut pipe = child.stdout.take().unwrap();
    std::io::Read::read_exact(&mut pipe, &mut [0]).unwrap();
    assert!(
        Command::new("sh")
            .args(["-c", &format!("kill -INT {}", child.id())])
            .status()
            .unwrap()
            .success()
    );

    let output = child.wait_with_output().unwrap();
    assert_eq!(
        output.status.code(),
        Some(130),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);

    let before = bench.names();
    assert_refused(
        &bench,
        &bench.build("-", &["--json"]),
        2,
        "where the result of --json would go",
        &before,
    );
}
