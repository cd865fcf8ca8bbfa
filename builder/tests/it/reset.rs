//! `reset` recovers the stock ISO from a built one.

use std::fs;

use cias_builder::io::copy::hash_bytes;

use crate::bench::{TestBench, assert_refused};
use crate::mirror_bench::assert_success;

#[test]
fn the_stock_iso_is_restored_to_a_file_to_a_stream_and_in_place() {
    let bench = TestBench::new();
    bench.built();
    let stock = bench.bytes("in.iso");
    let printed = assert_success(&bench.run(&["reset", "out.iso", "--out", "stock.iso", "--json"]));
    let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(
        (&printed["sha256"], &printed["bytes"]),
        (&hash_bytes(&stock).into(), &stock.len().into())
    );
    assert!(bench.bytes("stock.iso") == stock);

    let output = bench.run(&["reset", "out.iso", "--out", "-"]);
    assert!(output.status.success() && output.stdout == stock);
    let before = bench.names();
    assert_refused(
        &bench,
        &bench.run(&["reset", "out.iso", "--out", "stock.iso"]),
        5,
        "exists already",
        &before,
    );
    assert_refused(
        &bench,
        &bench.run(&["reset", "out.iso", "--out", "out.iso", "--force"]),
        5,
        "the same file",
        &before,
    );
    assert_success(&bench.run(&["reset", "out.iso"]));
    assert!(bench.bytes("out.iso") == stock && bench.names() == before);
    assert_refused(
        &bench,
        &bench.run(&["reset", "out.iso"]),
        3,
        "was not made by `cias-builder build`",
        &before,
    );
}

#[test]
fn a_modified_iso_is_refused_and_left_unchanged() {
    let bench = TestBench::new();
    let image = bench.built();
    let mut bytes = bench.bytes("out.iso");
    let entry = image.get("/usr/bin/proxinstall").unwrap();
    bytes[usize::try_from(u64::from(entry.extents[0].block) * 2048 + 20).unwrap()] ^= 1;
    fs::write(bench.path().join("out.iso"), &bytes).unwrap();
    let before = bench.names();

    for more in [&[][..], &["--out", "stock.iso"]] {
        let output = bench.run(&[&["reset", "out.iso"], more].concat());
        assert_refused(
            &bench,
            &output,
            3,
            "out.iso was changed after it was built",
            &before,
        );
    }
    assert!(bench.bytes("out.iso") == bytes);
}
