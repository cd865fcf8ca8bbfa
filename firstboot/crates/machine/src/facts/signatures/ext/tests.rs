//! Tests with file systems that mkfs made, and with damaged ones.

use std::fs;
use std::io::Cursor;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use super::super::tests::count_failures_when_damaged;
use super::*;

/// An image that `mkfs.KIND` made with these options and the files below `content`.
fn make_image(kind: &str, options: &[&str], content: &Path) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("image");
    fs::File::create(&path).unwrap().set_len(32 << 20).unwrap();
    let mut mkfs = Command::new(format!("mkfs.{kind}"));
    assert!(
        mkfs.args(["-q", "-F", "-d"])
            .arg(content)
            .args(options)
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    fs::read(path).unwrap()
}

fn sample_files(files: usize) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let at = |path: &str| directory.path().join(path);
    fs::create_dir_all(at("usr/lib")).unwrap();
    fs::write(at("usr/lib/os-release"), "NAME=\"Debian\"\n").unwrap();
    fs::create_dir(at("many")).unwrap();
    for number in 0..files {
        fs::write(at(&format!("many/{number:0100}")), "").unwrap();
    }
    symlink("usr", at("link")).unwrap();
    directory
}

#[test]
fn directories_and_files_of_every_ext_version_are_read() {
    let content = sample_files(3000);
    for (kind, options) in [
        ("ext2", &["-b", "1024", "-I", "128"][..]),
        ("ext2", &["-b", "4096"]),
        ("ext3", &["-b", "1024"]),
        ("ext3", &["-b", "4096"]),
        ("ext4", &["-b", "1024", "-O", "^64bit"]),
        ("ext4", &["-b", "4096", "-O", "64bit,metadata_csum"]),
    ] {
        let mut found = ExtReader::open(Cursor::new(make_image(kind, options, content.path())))
            .unwrap()
            .unwrap();
        let mut top = found.list_directory("").unwrap().unwrap();
        top.sort();
        assert_eq!(
            top,
            ["link", "lost+found", "many", "usr"],
            "{kind} {options:?}"
        );
        assert_eq!(
            found.list_directory("many").unwrap().unwrap().len(),
            3000,
            "{kind} {options:?}"
        );
        assert_eq!(
            found.read_file("usr/lib/os-release", 4).unwrap().unwrap(),
            b"NAME",
            "{kind} {options:?}"
        );
        for absent in ["link/lib", "usr/lib/os-release/x", "nothing", "usr/lib/os"] {
            assert_eq!(
                found.list_directory(absent).unwrap(),
                None,
                "{kind} {options:?}: {absent}"
            );
        }
        assert_eq!(
            found.read_file("link", 4).unwrap(),
            None,
            "{kind} {options:?}: a link is no file"
        );
    }
}

#[test]
fn unsupported_superblocks_are_errors_and_an_external_journal_holds_nothing() {
    let content = sample_files(0);
    let whole = make_image("ext3", &["-b", "4096"], content.path());
    let open = |at: usize, bytes: &[u8]| {
        let mut image = whole.clone();
        image[1024 + at..1024 + at + bytes.len()].copy_from_slice(bytes);
        ExtReader::open(Cursor::new(image))
            .and_then(|found| found.map(|mut found| found.list_directory("")).transpose())
    };
    assert!(open(0x78, b"label").unwrap().is_some());
    assert!(open(0x60, &[8, 0, 0, 0]).unwrap().is_none(), "a journal");
    for (what, at, bytes) in [
        ("no magic", 0x38, &[0, 0][..]),
        ("a feature of the future", 0x60, &[0, 0, 0, 0x40]),
        ("no inodes in a group", 0x28, &[0; 4]),
        ("huge blocks", 0x18, &[0xff; 4]),
        ("tiny inodes", 0x58, &[1, 0]),
        ("no inode at all", 0, &[0; 4]),
    ] {
        assert!(open(at, bytes).is_err(), "{what}");
    }
    let mut cut = whole.clone();
    cut[4096..8192].fill(0);
    let found = ExtReader::open(Cursor::new(cut))
        .unwrap()
        .unwrap()
        .list_directory("");
    assert!(
        found.is_err(),
        "without descriptors there is no root directory: {found:?}"
    );
}

/// However it is damaged, reading it ends, and never in a panic.
#[test]
fn damaged_file_systems_are_read_to_an_end() {
    let content = sample_files(300);
    for kind in ["ext3", "ext4"] {
        let mut whole = make_image(kind, &["-b", "1024", "-N", "512"], content.path());
        let failed = count_failures_when_damaged(&mut whole, 300, |image| {
            let read = || -> io::Result<()> {
                if let Some(mut found) = ExtReader::open(Cursor::new(image))? {
                    found.list_directory("many")?;
                    found.read_file("usr/lib/os-release", 4096)?;
                }
                Ok(())
            };
            read().is_err()
        });
        assert!(failed > 0, "{kind}: nothing was damaged");
    }
}
