//! Records a site file and a small ISO for later releases to open.

use std::fs::{self, File};
use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::bench::TestBench;
use crate::mirror_bench::assert_success;
use crate::release;

#[test]
#[ignore = "ci/record-release runs it, with stand-ins for the boot loaders"]
fn record_the_media() {
    let bench = TestBench::new();
    // The first sector of a hybrid ISO has one more boot loader.
    let mut stock = bench.bytes("in.iso");
    stock[..512].fill(0);
    bench.replace_iso(&stock);

    let named = assert_success(&bench.run(&["--version"]));
    let version = named.split_whitespace().nth(1).unwrap();
    let media = release::fixtures_dir().join(version).join("media");
    fs::create_dir_all(&media).unwrap();

    let built = assert_success(&bench.build("out.iso", &["--json"]));
    fs::write(media.join("build.json"), built).unwrap();
    for (name, line) in [
        ("check-site", "check --json --iso in.iso site.toml"),
        ("inspect", "inspect --json out.iso"),
        (
            "inspect-verify",
            "inspect --verify --json --site site.toml out.iso",
        ),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let printed = assert_success(&bench.run(&args));
        fs::write(media.join(format!("{name}.json")), printed).unwrap();
    }

    fs::write(media.join("site.toml"), bench.bytes("site.toml")).unwrap();
    let file = File::create(media.join("cluster.iso.gz")).unwrap();
    let mut packed = GzEncoder::new(file, Compression::best());
    packed.write_all(&bench.bytes("out.iso")).unwrap();
    packed.finish().unwrap();
}
