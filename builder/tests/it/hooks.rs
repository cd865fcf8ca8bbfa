//! Hooks on the ISO of each platform, and the example of release 0.4.0, which sites have copied.

use std::fs;
use std::path::Path;
use std::process::Command;

use cias_builder::formats::iso9660::IsoImage;
use cias_site::region;

use crate::bench::{TestBench, assert_refused, read};
use crate::common;
use crate::mirror_bench::assert_success;

/// Adds an example to the bench's site, as the guide of release 0.4.0 said.
fn add_example(bench: &TestBench, name: &str) {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hooks");
    let mut copy = Command::new("cp");
    assert_success(
        &copy
            .arg("-r")
            .arg(examples)
            .arg(bench.path())
            .output()
            .unwrap(),
    );
    let site = [
        bench.bytes("site.toml"),
        bench.bytes(&format!("hooks/{name}.toml")),
    ];
    fs::write(bench.path().join("site.toml"), site.concat()).unwrap();
}

fn file_on_iso(bench: &TestBench, path: &str) -> Vec<u8> {
    let image = IsoImage::open(&bench.path().join("out.iso")).unwrap();
    let payload = region::decode(&read(&image, region::REGION_PATH)).unwrap();
    payload.site().unwrap().hooks[0]
        .embedded
        .get(path)
        .unwrap()
        .to_vec()
}

#[test]
fn build_and_customize_put_the_files_on_the_iso_and_inspect_shows_their_checksums() {
    for bench in [TestBench::new(), TestBench::with_iso(common::pve9::iso)] {
        add_example(&bench, "zfs-pool");
        bench.built();
        let script = bench.bytes("hooks/zfs-pool.sh");
        assert_eq!(file_on_iso(&bench, "hooks/zfs-pool.sh"), script);

        // All that the limit allows must also fit on the ISO.
        let customize = || bench.run(&["customize", "out.iso", "--site", "site.toml"]);
        for content in [vec![0xff; (128 << 10) - script.len()], b"abc".to_vec()] {
            fs::write(bench.path().join("hooks/disks"), &content).unwrap();
            assert_success(&customize());
            assert_eq!(file_on_iso(&bench, "hooks/disks"), content);
        }

        assert_success(&bench.run(&["inspect", "--verify", "out.iso"]));
        let shown = assert_success(&bench.run(&["inspect", "--site", "out.iso"]));
        assert!(shown.contains("embedded = \"[redacted]\"\n"), "{shown}");
        assert!(shown.contains("\n# hook zfs-pool: ba7816bf8f01"), "{shown}");

        fs::remove_file(bench.path().join("hooks/disks")).unwrap();
        let before = bench.names();
        assert_refused(
            &bench,
            &customize(),
            3,
            "hook.files: \"hooks/disks\"",
            &before,
        );
    }
}

const STAND_INS: &str = r#"# Stand-ins, which record each change in the file `made`, and refuse to make it twice.
make() { ! grep -sqxF -- "$*" made && echo "$*" >>made; }
pvesh() { make "$@"; }
zpool() { grep -sq disks/zfs made; }
pvesm() { case $1 in add) make "$@" ;; *) grep -q "$2" made ;; esac; }
. "./$0"
"#;

/// Runs each hook of an example twice on the node `pve1`, and returns the changes.
fn changes_of_example(name: &str) -> String {
    let bench = TestBench::new();
    add_example(&bench, name);
    let plan = assert_success(&bench.run(&["check", "--iso", "in.iso", "site.toml"]));
    let site = cias_site::load(&bench.path().join("site.toml"))
        .unwrap()
        .site;

    for hook in site.hooks.iter().chain(&site.hooks) {
        assert!(
            plan.contains(&format!("hook      {}: once per", hook.name)),
            "{plan}"
        );
        let mut shell = Command::new("sh");
        shell
            .args(["-c", STAND_INS, &hook.script])
            .current_dir(bench.path());
        shell.envs([("CIAS_HOOK", &*hook.name), ("CIAS_NODE", "pve1")]);
        assert_success(&shell.output().unwrap());
    }
    let changes = String::from_utf8(bench.bytes("made")).unwrap();
    changes.replace("/dev/disk/by-id/ata-MODEL_", "")
}

#[test]
fn the_example_takes_only_its_nodes_disks_and_can_be_repeated() {
    assert_eq!(
        changes_of_example("zfs-pool"),
        "create /nodes/pve1/disks/zfs --name tank --raidlevel mirror --devices SERIAL1,SERIAL2\n\
         add zfspool tank --pool tank --content images,rootdir\n"
    );
}
