//! `inspect --site`: the site on an image, without its secrets.

use std::fs::File;

use flate2::read::GzDecoder;
use serde_json::Value;

use crate::bench::{HASH, TestBench, assert_refused};
use crate::mirror_bench::assert_success;
use crate::release;

#[test]
fn the_site_on_an_image_is_printed_with_its_secrets_hidden() {
    let bench = TestBench::new();
    // Secrets in comments must be hidden too.
    crate::customize::change(
        &bench,
        "site.toml",
        "schema = 1\n",
        "schema = 1\n# vrrp_password = \"oldPW123\"\n",
    );
    bench.built();
    let text = assert_success(&bench.run(&["inspect", "--site", "out.iso"]));

    assert_eq!(
        text,
        assert_success(&bench.run(&["inspect", "out.iso", "--site"]))
    );

    let json = assert_success(&bench.run(&["inspect", "--site", "out.iso", "--json"]));
    let printed: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (
            &printed["site_toml"],
            &printed["site"]["site"]["cluster_name"]
        ),
        (&text.as_str().into(), &"DLLL-CIAS".into())
    );
    assert_eq!(printed["build_id"].as_str().unwrap().len(), 16);

    let loaded = cias_site::load(&bench.path().join("site.toml")).unwrap();
    let secrets = &loaded.site.secrets;
    let keys = [&secrets.join_key, &secrets.enrol_host_key];
    let lines = keys
        .into_iter()
        .flat_map(|key| key.lines().filter(|line| !line.starts_with("-----")));

    for secret in lines.chain([&*secrets.key, &secrets.vrrp_password, HASH, "oldPW123"]) {
        assert!(
            !text.contains(secret) && !json.contains(secret),
            "{secret} in {text}"
        );
    }

    // Everything else is printed unchanged.
    let hidden: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("[redacted]"))
        .collect();
    assert!(
        text.contains("mail = \"a@example.com\"\n") && text.contains(&*secrets.join_key_public),
        "{text}"
    );
    assert_eq!(hidden.len(), 12, "{hidden:#?}");
}

#[test]
fn the_site_option_takes_a_file_only_with_verify() {
    let bench = TestBench::new();
    bench.built();
    let before = bench.names();
    for (args, wanted) in [
        (
            &["--site", "site.toml", "out.iso"][..],
            "to check an ISO against a site file, add --verify",
        ),
        (
            &["--verify", "--site", "out.iso"],
            "wants two files: `--verify --site site.toml cluster.iso`",
        ),
        (&["--verify", "out.iso", "--site"], "wants two files"),
        (&["--site"], "no ISO was given"),
        (&[], "required arguments were not provided"),
    ] {
        assert_refused(
            &bench,
            &bench.run(&[&["inspect"], args].concat()),
            2,
            wanted,
            &before,
        );
    }

    assert_refused(
        &bench,
        &bench.run(&["inspect", "--site", "in.iso"]),
        3,
        "the image has no /cias/site.bin",
        &before,
    );

    for args in [
        ["--verify", "--site", "site.toml", "out.iso"],
        ["--verify", "out.iso", "--site", "site.toml"],
    ] {
        assert_success(&bench.run(&[&["inspect"][..], &args].concat()));
    }
}

#[test]
fn the_site_on_an_image_of_the_release_is_read() {
    let bench = TestBench::new();
    let packed = File::open(release::of_first_release("media/cluster.iso.gz")).unwrap();
    let mut image = File::create(bench.path().join("released.iso")).unwrap();
    std::io::copy(&mut GzDecoder::new(packed), &mut image).unwrap();
    let text = assert_success(&bench.run(&["inspect", "--site", "released.iso"]));
    assert!(
        text.contains("schema = 1\n") && text.contains("[redacted]"),
        "{text}"
    );
}
