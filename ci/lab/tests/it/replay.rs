//! Replays the corpora of the fuzzer (ci/fuzz), and feeds damaged input to the parsers.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::inputs;

type FuzzTarget = fn(&[u8]);

/// Far more than any input needs.
const MAX_TIME_PER_INPUT: Duration = Duration::from_mins(1);

fn corpus_files(target: &str) -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../fuzz-targets/corpus")
        .join(target);
    let mut files: Vec<PathBuf> = std::fs::read_dir(&directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", directory.display());
    files
}

/// Feeds `bytes` to a target, which must neither panic nor be slow.
fn feed(what: &str, bytes: &[u8], target: FuzzTarget) {
    let start = Instant::now();
    target(bytes);
    assert!(
        start.elapsed() < MAX_TIME_PER_INPUT,
        "{what} took {:?}",
        start.elapsed()
    );
}

#[test]
fn no_input_of_the_corpora_causes_a_panic() {
    let targets: [(&str, FuzzTarget); 6] = [
        ("iso", inputs::iso),
        ("deb", inputs::deb),
        ("hello", inputs::hello),
        ("site", inputs::site),
        ("journal", inputs::journal),
        ("channel", inputs::channel::feed),
    ];
    for (name, target) in targets {
        for file in corpus_files(name) {
            feed(
                &file.display().to_string(),
                &std::fs::read(&file).unwrap(),
                target,
            );
        }
    }
}

/// A fuzzer whose seeds are all refused at the first byte would test nothing.
#[test]
fn the_corpora_have_inputs_that_are_accepted() {
    type IsAccepted = fn(&[u8]) -> bool;
    let targets: [(&str, IsAccepted); 4] = [
        ("election", |bytes| inputs::election::feed(bytes) == 8),
        ("router", inputs::router::feed),
        ("ext", |bytes| {
            inputs::disks::read_ext(bytes).is_some_and(|names| names.contains(&"etc".to_owned()))
        }),
        ("ntfs", |bytes| {
            inputs::disks::read_ntfs(bytes)
                .is_some_and(|names| names.contains(&"Windows".to_owned()))
        }),
    ];

    for (name, is_accepted) in targets {
        let accepted = corpus_files(name)
            .into_iter()
            .filter(|file| is_accepted(&std::fs::read(file).unwrap()))
            .count();
        assert!(accepted > 0, "no input of the corpus {name} is accepted");
    }
}

/// Xorshift with a fixed seed, so that a failure can be reproduced.
fn next_random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

/// Feeds the target truncated copies of `intact`, and copies with flipped bits. Most of the flips
/// fall into `metadata`.
fn feed_damaged_copies(intact: &[u8], metadata: std::ops::Range<usize>, target: FuzzTarget) {
    for length in (0..intact.len()).step_by(intact.len() / 64 + 1) {
        feed(&format!("truncated at {length}"), &intact[..length], target);
    }

    let mut state = 0x9e37_79b9_7f4a_7c15;
    for round in 0..400 {
        let mut bytes = intact.to_vec();
        for _ in 0..=next_random(&mut state) % 4 {
            let range = if next_random(&mut state).is_multiple_of(4) {
                0..bytes.len()
            } else {
                metadata.clone()
            };
            let offset =
                range.start + usize::try_from(next_random(&mut state)).unwrap() % range.len();
            bytes[offset] ^= 1 << (next_random(&mut state) % 8);
        }
        feed(&format!("round {round}"), &bytes, target);
    }
}

#[test]
fn a_damaged_image_causes_no_panic() {
    let directory = tempfile::tempdir().unwrap();
    let tree = directory.path().join("tree");
    for name in [
        "boot/isolinux/isolinux.cfg",
        "sbin/unconfigured.sh",
        "proxmox/packages/a_1_all.deb",
        "usr/bin/xinit",
    ] {
        let path = tree.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, name.repeat(200)).unwrap();
    }
    std::os::unix::fs::symlink("../usr/bin/xinit", tree.join("sbin/xinit")).unwrap();

    let image = directory.path().join("image.iso");
    let output = Command::new("xorriso")
        .args(["-padding", "0", "-outdev"])
        .arg(&image)
        .args(["-joliet", "on", "-map"])
        .arg(&tree)
        .args(["/", "-set_filter_r", "--zisofs", "/usr", "--"])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let intact = std::fs::read(&image).unwrap();
    // Descriptors begin at 32 KiB; path tables, directories and System Use entries follow.
    feed_damaged_copies(&intact, (32 << 10)..intact.len(), inputs::iso);
}

#[test]
fn a_damaged_package_causes_no_panic() {
    let fields = [
        ("Package", "a"),
        ("Version", "1"),
        ("Architecture", "all"),
        ("Maintainer", "a"),
        ("Description", "x"),
    ];
    let intact = cias_builder::formats::deb::DebPackage::new(0, &fields)
        .to_bytes()
        .unwrap();
    feed_damaged_copies(&intact, 0..intact.len(), inputs::deb);
}

#[test]
fn a_damaged_frame_causes_no_panic() {
    let key = "5a".repeat(32);
    let codec = cias_election::founder::frame::FrameCodec::new(&key).unwrap();

    let mut valid_frames = 0;
    for file in corpus_files("hello") {
        let bytes = std::fs::read(file).unwrap();
        if codec.decode(&inputs::sign(&key, &bytes).unwrap()).is_ok() {
            valid_frames += 1;
        }
        feed_damaged_copies(&bytes, 0..bytes.len(), inputs::hello);
    }

    assert!(
        valid_frames >= 5,
        "only {valid_frames} frames of the corpus are valid, wanted one of each kind"
    );
}
