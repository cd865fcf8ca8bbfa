//! `build` and `inspect` take only a stock ISO whose checksum somebody has confirmed.

use std::fs;

use cias_builder::formats::iso9660::IsoImage;
use cias_builder::io::copy::hash_bytes;

use crate::bench::{TestBench, assert_refused};

fn assert_unconfirmed(bench: &TestBench, cause: &str) {
    let before = bench.names();
    assert_refused(bench, &bench.build("new.iso", &[]), 3, cause, &before);

    let inspected = bench.run(&["inspect", "in.iso"]);
    let report = String::from_utf8_lossy(&inspected.stdout);
    assert_eq!(inspected.status.code(), Some(3), "{report}");
    assert!(report.contains(cause), "{report}");
}

#[test]
fn one_wrong_bit_is_refused_unless_the_option_names_its_checksum() {
    let bench = TestBench::new();
    let mut bytes = bench.bytes("in.iso");
    let image = IsoImage::from_source(Box::new(bytes.clone())).unwrap();
    let block = image.get("/boot/isolinux/linux26").unwrap().extents[0].block;
    bytes[block as usize * 2048 + 4000] ^= 1;
    fs::write(bench.path().join("in.iso"), &bytes).unwrap();

    assert_unconfirmed(&bench, "SHA256SUMS does not list it");

    let built = bench.build("out.iso", &["--sha256", &hash_bytes(&bytes)]);
    assert!(built.status.success(), "{built:?}");
}

#[test]
fn an_iso_without_a_list_is_refused_unless_this_release_has_built_it() {
    let bench = TestBench::new();
    bench.built();
    fs::remove_file(bench.path().join("SHA256SUMS")).unwrap();
    assert_unconfirmed(&bench, "no SHA256SUMS lies beside it");

    let mut built = bench.bytes("out.iso");
    fs::write(bench.path().join("in.iso"), &built).unwrap();
    assert!(bench.build("again.iso", &[]).status.success());

    let name = concat!("\"builder\": \"cias-builder ", env!("CARGO_PKG_VERSION"));
    let mut windows = built.windows(name.len());
    let end = windows.position(|it| it == name.as_bytes()).unwrap() + name.len();
    built[end - 5..end].copy_from_slice(b"0.5.0");
    fs::write(bench.path().join("in.iso"), &built).unwrap();
    assert_unconfirmed(&bench, "no SHA256SUMS lies beside it");
}
