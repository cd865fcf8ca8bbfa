//! Today's builder reads the site files, packages and ISOs of all releases.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use cias_builder::formats::iso9660::IsoImage;
use cias_site::region;
use flate2::read::GzDecoder;
use serde_json::Value;

use crate::bench::read;
use crate::mirror_bench::{MirrorBench, assert_success};
use crate::release::{self, changed, read_json};

fn builder(dir: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap()
}

/// Copies a release's site files and ISO to a new directory, with mode 0600.
fn copy_media(release: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for file in fs::read_dir(release.join("media"))
        .unwrap()
        .map(Result::unwrap)
    {
        let copy = dir.path().join(file.file_name());
        fs::copy(file.path(), &copy).unwrap();
        fs::set_permissions(copy, Permissions::from_mode(0o600)).unwrap();
    }
    dir
}

#[test]
fn site_files_of_each_release_mean_what_they_meant_until_the_new_defaults_count() {
    let first = release::of_first_release("");
    let written_by_hand = [(first.clone(), "every-key"), (first, "founder-by-mac")];
    let written_by_init = release::directories().into_iter().map(|dir| (dir, "site"));

    for (release, name) in written_by_init.chain(written_by_hand) {
        let dir = copy_media(&release);
        let file = dir.path().join(format!("{name}.toml"));
        let kept = cias_site::former_defaults::keep(&fs::read_to_string(&file).unwrap());
        fs::write(&file, kept).unwrap();
        // The releases assumed this version, and the changelog asks the user to name it.
        crate::bench::name_pve3_in(&file);

        let json = assert_success(&builder(
            dir.path(),
            &["check", "--json", &format!("{name}.toml")],
        ));
        let mut released = read_json(&dir.path().join(format!("check-{name}.json")));
        released["platform_assumed"] = false.into();
        released["site"]["proxmox"]["version"] = "3.2".into();
        let today = serde_json::from_str(&json).unwrap();
        assert!(
            released["site"]["network"]["vip"].is_string()
                && released["plan"]["pool"]["nodes"].is_u64()
        );
        let at = format!("{}: {name}", release.display());
        assert_eq!(changed(&released, &today, ""), [""; 0], "{at}");
    }
}

#[test]
fn the_lock_of_the_release_still_belongs_to_its_packages_file_and_is_fetched() {
    let dir = tempfile::tempdir().unwrap();
    let own = release::of_first_release("packages");
    for name in ["packages.toml", "packages.lock", "mirror.asc"] {
        fs::copy(own.join(name), dir.path().join(name)).unwrap();
    }

    fs::create_dir(dir.path().join("cache")).unwrap();
    for file in fs::read_dir(own.join("cache")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), dir.path().join("cache").join(file.file_name())).unwrap();
    }

    // Everything is in the cache, so the mirror, which no longer exists, is not contacted.
    let args = [
        "packages",
        "fetch",
        "--json",
        "--cache",
        "cache",
        "packages.toml",
    ];
    let printed: Value =
        serde_json::from_str(&assert_success(&builder(dir.path(), &args))).unwrap();
    let numbers = ["packages", "downloaded", "bytes"].map(|key| printed[key].as_u64().unwrap());

    assert_eq!(
        numbers,
        [
            10,
            0,
            read_json(&own.join("packages-fetch.json"))["bytes"]
                .as_u64()
                .unwrap()
        ]
    );

    for package in read_json(&own.join("packages-resolve.json"))["packages"]
        .as_array()
        .unwrap()
    {
        let file = dir
            .path()
            .join("packages")
            .join(package["file"].as_str().unwrap());
        assert_eq!(
            file.metadata().unwrap().len(),
            package["size"].as_u64().unwrap(),
            "{}",
            file.display()
        );
    }
}

#[test]
fn an_iso_of_each_release_verifies_and_its_site_is_read() {
    for release in release::directories() {
        println!("{}", release.display());
        check_iso(&release);
    }
}

fn check_iso(release: &Path) {
    let dir = copy_media(release);
    let printed_json = |name: &str| read_json(&dir.path().join(format!("{name}.json")));
    let path = dir.path().join("cluster.iso");
    let packed = File::open(dir.path().join("cluster.iso.gz")).unwrap();
    std::io::copy(
        &mut GzDecoder::new(packed),
        &mut File::create(&path).unwrap(),
    )
    .unwrap();
    let verify = [
        "inspect",
        "--verify",
        "--json",
        "--site",
        "site.toml",
        "cluster.iso",
    ];
    let printed: Value =
        serde_json::from_str(&assert_success(&builder(dir.path(), &verify))).unwrap();

    assert_eq!(
        changed(&printed_json("inspect-verify"), &printed, ""),
        [""; 0]
    );

    // The stand-in of Proxmox's ISO is no known release.
    let stock_sha256 = printed_json("build")["source_sha256"].clone();
    let list = dir.path().join("SHA256SUMS");
    fs::write(list, stock_sha256.as_str().unwrap()).unwrap();

    let output = builder(dir.path(), &["inspect", "--json", "cluster.iso"]);
    let (released, printed): (_, Value) = (
        printed_json("inspect"),
        serde_json::from_slice(&output.stdout).unwrap(),
    );

    for key in ["family", "sha256"] {
        assert_eq!(printed[key], released[key], "{key}");
    }

    // Release 0.1.0 did not check for missing packages, and its stand-in ISO lacks one.
    let probes = printed["probes"].as_array().unwrap().iter();
    let fatal: Vec<_> = probes.filter(|probe| probe["level"] == "fatal").collect();
    assert!(
        fatal.len() == usize::from(release.ends_with("0.1.0"))
            && fatal
                .iter()
                .all(|probe| probe["found"].to_string().contains("needs vzctl;")),
        "{fatal:?}"
    );

    let image = IsoImage::open(&path).unwrap();
    let payload = region::decode(&read(&image, region::REGION_PATH)).unwrap();
    assert_eq!(
        payload.build_id,
        printed_json("build")["build_id"].as_str().unwrap()
    );
    assert_eq!(
        payload.site_toml,
        fs::read_to_string(dir.path().join("site.toml")).unwrap()
    );

    let site = payload.site().unwrap();
    assert_eq!(
        (site.site.domain.as_str(), site.site.mail.as_str()),
        ("example.com", "a@example.com")
    );

    // A flipped bit is detected, which shows that the check is real.
    let mut bytes = fs::read(&path).unwrap();
    let at = image.get("/cias/cias-firstboot").unwrap().extents[0].block as usize * 2048 + 100;
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(builder(dir.path(), &verify).status.code(), Some(3));
}

#[test]
fn each_json_field_that_the_release_printed_is_still_there() {
    let fixture = MirrorBench::new();
    // The release's `init` proposed a network, and a section that has only defaults is not printed.
    let site = fixture.bench.path().join("site.toml");
    let text = fs::read_to_string(&site).unwrap();
    let text = text.replace("admin_networks = []", "admin_networks = ['10.0.0.0/24']");
    fs::write(&site, text).unwrap();

    let resolve = ["resolve", "--json", "--iso", "in.iso", "packages.toml"];
    let has = release::has_all_fields;
    has(
        "packages-resolve",
        &assert_success(&fixture.command(&resolve).output().unwrap()),
    );
    has(
        "packages-fetch",
        &assert_success(&fixture.fetch(&["--json"])),
    );
    has(
        "build",
        &assert_success(
            &fixture
                .bench
                .build("out.iso", &["--json", "--packages", "packages"]),
        ),
    );

    for (name, args) in [
        (
            "check-site",
            &["check", "--json", "--iso", "in.iso", "site.toml"][..],
        ),
        ("inspect", &["inspect", "--json", "out.iso"]),
        (
            "inspect-verify",
            &["inspect", "--verify", "--json", "out.iso"],
        ),
    ] {
        has(name, &assert_success(&fixture.bench.run(args)));
    }
}

#[test]
fn a_netboot_directory_of_a_release_opens_and_keeps_its_servers() {
    for version in ["0.1.0", "0.5.0"] {
        let dir = copy_media(&release::fixtures_dir().join(version));
        let packed = File::open(dir.path().join("netboot.tar.gz")).unwrap();
        let netboot = dir.path().join("netboot");
        let mut archive = tar::Archive::new(GzDecoder::new(packed));
        archive.unpack(&netboot).unwrap();
        let list = netboot.join("private/machines.json");
        let released = read_json(&list);

        let allow = ["pxe", "allow", "netboot", "52:54:00:00:00:02"];
        assert_success(&builder(dir.path(), &allow));

        let today = read_json(&list);
        assert_eq!(changed(&released, &today, ""), [""; 0], "{version}");
        assert_eq!(today.as_object().unwrap().len(), 2, "{version}");
        let site = fs::read(netboot.join("private/site.bin")).unwrap();
        assert_eq!(
            region::decode(&site).unwrap().site_toml,
            fs::read_to_string(dir.path().join("site.toml")).unwrap()
        );
    }
}
