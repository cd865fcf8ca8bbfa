//! `inspect --site`: the site on an image, without its secrets.

use std::fs::File;

use flate2::read::GzDecoder;
use serde_json::Value;

use crate::bench::{Bench, HASH, refused};
use crate::release;
use crate::shop::succeeded;

#[test]
fn the_site_on_an_image_is_printed_with_its_secrets_hidden() {
    let bench = Bench::new();
    // Secrets in comments must be hidden too.
    crate::customize::change(
        &bench,
        "site.toml",
        "schema = 1\n",
        "schema = 1\n# vrrp_password = \"oldPW123\"\n",
    );
    bench.built();
    let text = succeeded(&bench.run(&["inspect", "--site", "out.iso"]));
    assert_eq!(
        text,
        succeeded(&bench.run(&["inspect", "out.iso", "--site"]))
    );
    let json = succeeded(&bench.run(&["inspect", "--site", "out.iso", "--json"]));
    let told: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&told["site_toml"], &told["site"]["site"]["cluster_name"]),
        (&text.as_str().into(), &"DLLL-CIAS".into())
    );
    assert_eq!(told["build_id"].as_str().unwrap().len(), 16);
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
    assert_eq!(hidden.len(), 11, "{hidden:#?}");
}

#[test]
fn the_site_option_takes_a_file_only_with_verify() {
    let bench = Bench::new();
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
        (&["--site"], "found no ISO"),
        (&[], "required arguments were not provided"),
    ] {
        refused(
            &bench,
            &bench.run(&[&["inspect"], args].concat()),
            2,
            wanted,
            &before,
        );
    }
    refused(
        &bench,
        &bench.run(&["inspect", "--site", "in.iso"]),
        3,
        "found no /cias/site.bin",
        &before,
    );
    for args in [
        ["--verify", "--site", "site.toml", "out.iso"],
        ["--verify", "out.iso", "--site", "site.toml"],
    ] {
        succeeded(&bench.run(&[&["inspect"][..], &args].concat()));
    }
}

#[test]
fn the_site_on_an_image_of_the_release_is_read() {
    let bench = Bench::new();
    let packed = File::open(release::folder().join("cluster.iso.gz")).unwrap();
    let mut image = File::create(bench.path().join("released.iso")).unwrap();
    std::io::copy(&mut GzDecoder::new(packed), &mut image).unwrap();
    let text = succeeded(&bench.run(&["inspect", "--site", "released.iso"]));
    assert!(
        text.contains("schema = 1\n") && text.contains("[redacted]"),
        "{text}"
    );
}
