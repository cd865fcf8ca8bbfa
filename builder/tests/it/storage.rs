//! The MooseFS, keepalived and iptables that `build` adds by default. These tests take the real
//! packages from the user's cache, where the first of them compiles them unless `ci/test` has done
//! so.

use std::fs;
use std::process::{Command, Output};

use cias_builder::formats::deb::read::{DpkgIncompatibility, read_contents};
use cias_builder::formats::iso9660::IsoImage;
use cias_builder::payload::shipped::ShippedPackage;

use crate::bench::{ARGS_WITH_STORAGE, TestBench, assert_refused};
use crate::common;

const OLD_MOOSEFS: [&str; 7] = [
    "mfs-common",
    "mfs-master",
    "mfs-metalogger",
    "mfs-chunkserver",
    "mfs-client",
    "mfs-cgi",
    "mfs-cgiserv",
];

/// The names of the packages that a successful build has added to `out.iso`, besides
/// `cias-firstboot`.
fn added_packages(bench: &TestBench, output: &Output) -> Vec<String> {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let names = |iso: &str| -> Vec<String> {
        let image = IsoImage::open(&bench.path().join(iso)).unwrap();
        let files = image.children("/proxmox/packages");
        files
            .map(|entry| entry.name().split('_').next().unwrap().to_owned())
            .collect()
    };

    let stock = names("in.iso");
    names("out.iso")
        .into_iter()
        .filter(|name| !stock.contains(name) && name != "cias-firstboot")
        .collect()
}

fn give_packages(bench: &TestBench, names: &[&str], version: &str) {
    for name in names {
        common::put(
            bench.path(),
            &format!("debs/{name}_{version}_amd64.deb"),
            0o644,
            &common::deb(name, version),
        );
    }
}

#[test]
fn a_plain_build_has_the_storage_and_gives_the_same_bytes_again() {
    let bench = TestBench::new();
    let output = bench.build_with_storage("out.iso", &[]);

    assert_eq!(
        added_packages(&bench, &output),
        ["cias-iptables", "cias-keepalived", "cias-moosefs"]
    );
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("with cias-keepalived + cias-moosefs")
    );

    let from_built = [
        &["build", "--iso", "out.iso"],
        &ARGS_WITH_STORAGE[3..],
        &["--out", "again.iso"],
    ]
    .concat();
    assert!(bench.run(&from_built).status.success());
    assert!(bench.bytes("again.iso") == bench.bytes("out.iso"));
}

#[test]
fn omitted_packages_are_not_on_the_iso_and_a_warning_says_what_that_means() {
    let bench = TestBench::new();
    for (without, wanted, warning) in [
        (
            "moosefs",
            &["cias-keepalived"][..],
            "warning: without MooseFS the cluster will have no shared storage",
        ),
        (
            "keepalived",
            &[],
            "warning: without keepalived and MooseFS the cluster will have no virtual IP",
        ),
    ] {
        let output = bench.build_with_storage("out.iso", &["--force", "--without", without]);
        assert_eq!(added_packages(&bench, &output), wanted);
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(warning),
            "{output:?}"
        );
    }
}

#[test]
fn the_users_packages_replace_ours_even_on_an_iso_that_had_ours() {
    let bench = TestBench::new();
    assert!(bench.build_with_storage("first.iso", &[]).status.success());
    give_packages(&bench, &OLD_MOOSEFS, "1.6.27-5");
    give_packages(&bench, &["keepalived", "iptables"], "1.2.2-3");

    let more = ["--packages", "debs", "--out", "out.iso"];
    let output = bench.run(
        &[
            &["build", "--iso", "first.iso"],
            &ARGS_WITH_STORAGE[3..],
            &more,
        ]
        .concat(),
    );

    let added = added_packages(&bench, &output);
    assert_eq!(added.len(), OLD_MOOSEFS.len() + 2, "{added:?}");
    assert!(
        added.iter().all(|name| !name.starts_with("cias-")),
        "{added:?}"
    );
}

#[test]
fn a_part_of_moosefs_is_refused() {
    let bench = TestBench::new();
    give_packages(
        &bench,
        &["mfs-common", "mfs-master", "mfs-client"],
        "1.6.27-5",
    );

    let before = bench.names();
    let output = bench.build_with_storage("out.iso", &["--packages", "debs"]);
    assert_refused(
        &bench,
        &output,
        3,
        "and lacks mfs-metalogger, mfs-chunkserver, mfs-cgi, mfs-cgiserv",
        &before,
    );
}

#[test]
fn each_package_suits_dpkg_1_16_and_carries_its_licences_and_its_source() {
    let bench = TestBench::new();
    assert!(
        bench
            .run(&["packages", "storage", "--out", "storage"])
            .status
            .success()
    );

    for (package, program, sources) in [
        (
            ShippedPackage::MooseFs,
            "usr/sbin/mfsmaster",
            &["moosefs", "fuse3", "zlib"][..],
        ),
        (
            ShippedPackage::Keepalived,
            "usr/sbin/keepalived",
            &["keepalived"],
        ),
        (
            ShippedPackage::Iptables,
            "sbin/xtables-legacy-multi",
            &["iptables"],
        ),
    ] {
        let file = format!("storage/{}", package.file_name());
        assert_eq!(
            read_contents(&file, &bench.bytes(&file))
                .unwrap()
                .incompatibility,
            DpkgIncompatibility::None,
            "{file}"
        );

        let unpacked = Command::new("dpkg-deb")
            .args(["--extract", &file, "tree"])
            .current_dir(bench.path())
            .status();
        assert!(unpacked.unwrap().success());

        let headers = Command::new("readelf")
            .arg("--program-headers")
            .arg(bench.path().join("tree").join(program))
            .output();
        let headers = String::from_utf8(headers.unwrap().stdout).unwrap();
        assert!(
            headers.contains("LOAD") && !headers.contains("INTERP"),
            "{program} is not static: {headers}"
        );

        let documents = bench.path().join("tree/usr/share/doc").join(package.name());
        let licences = fs::read_to_string(documents.join("copyright")).unwrap();
        assert!(
            licences.contains("==== musl") && licences.contains("Version 2, June 1991"),
            "{file}"
        );

        let archives = documents.join("source").read_dir().unwrap();
        let archives: Vec<String> = archives
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();

        // A point release of Debian removes such a file from the mirrors.
        assert!(
            !archives.iter().any(|name| name.contains(".debian.")),
            "{archives:?}"
        );

        for source in sources {
            assert!(licences.contains(&format!("==== {source}\n")), "{source}");
            assert!(
                archives
                    .iter()
                    .any(|name| name.starts_with(source) && name.contains(".orig.tar.")),
                "{archives:?}"
            );
            assert!(
                documents
                    .join(format!("source/recipes/{source}.sh"))
                    .exists(),
                "{source}"
            );
        }
    }
}

#[test]
fn a_source_that_is_missing_or_changed_on_the_mirror_is_never_compiled() {
    let bench = TestBench::new();
    let mirror = format!("copy://{}/mirror", bench.path().display());
    let build_with_empty_cache = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cias-builder"));
        command
            .args(ARGS_WITH_STORAGE)
            .args(["--out", "out.iso", "--mirror", &mirror]);
        command
            .env("XDG_CACHE_HOME", bench.path().join("cache"))
            .current_dir(bench.path())
            .output()
            .unwrap()
    };

    fs::create_dir(bench.path().join("cache")).unwrap();
    fs::create_dir(bench.path().join("mirror")).unwrap();
    let before = bench.names();

    assert_refused(
        &bench,
        &build_with_empty_cache(),
        1,
        "could not download",
        &before,
    );

    common::put(
        bench.path(),
        "mirror/pool/main/k/keepalived/keepalived_2.2.7.orig.tar.gz",
        0o644,
        b"changed",
    );
    assert_refused(
        &bench,
        &build_with_empty_cache(),
        3,
        "this is not Debian's file",
        &before,
    );
}
