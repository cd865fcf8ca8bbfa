//! A temporary directory with everything that a build needs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cias_builder::formats::iso9660::IsoImage;

use crate::common;

pub const HASH: &str = "$6$saltsalt$qFmFH.bQmmtXzyBY0s9v7Oicd2z4XSIecDzlB5KiA2/jctKu9YterLp8wwnSq.qc.eoxqOmSuNp2xS0ktL3nh/";

/// The arguments that build from the files of [`TestBench::new`], without `--out`.
pub const ARGS_WITH_STORAGE: [&str; 7] = [
    "build",
    "--iso",
    "in.iso",
    "--site",
    "site.toml",
    "--firstboot",
    "cias-firstboot",
];

/// The arguments for a build without the shipped packages, which is several times faster.
pub const ARGS: [&str; 8] = [
    "build",
    "--iso",
    "in.iso",
    "--site",
    "site.toml",
    "--firstboot",
    "cias-firstboot",
    "--without=keepalived",
];

/// Names Proxmox VE 3.2 in a site file, so that `check` needs no ISO.
pub fn name_pve3_in(site: &Path) {
    let mut document: toml_edit::DocumentMut = fs::read_to_string(site).unwrap().parse().unwrap();
    document["proxmox"]["version"] = toml_edit::value("3.2");
    fs::write(site, document.to_string()).unwrap();
}

pub struct TestBench {
    pub dir: tempfile::TempDir,
}

impl TestBench {
    /// Creates a stand-in ISO, a site file, and a node program that is only an ELF header.
    pub fn new() -> Self {
        Self::with_iso(common::live_root)
    }

    /// Like [`Self::new`], with the `in.iso` that `make_iso` makes in the directory.
    pub fn with_iso(make_iso: impl FnOnce(&Path) -> PathBuf) -> Self {
        let bench = Self {
            dir: tempfile::tempdir().unwrap(),
        };
        make_iso(bench.path());
        let mut program = b"\x7fELF\x02\x01\x01".to_vec();
        program.resize(4096, 0);
        (program[16], program[18], program[32], program[54]) = (2, 62, 64, 56);
        fs::write(bench.path().join("cias-firstboot"), program).unwrap();
        let output = bench.run(&[
            "init",
            "--mail",
            "a@example.com",
            "--accept-eula",
            "--password-hash",
            HASH,
        ]);
        assert!(output.status.success());
        bench
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn run(&self, args: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_cias-builder"))
            .args(args)
            .current_dir(self.path())
            .output()
            .unwrap()
    }

    pub fn build(&self, out: &str, more: &[&str]) -> Output {
        self.run(&[&ARGS[..], &["--out", out], more].concat())
    }

    pub fn build_with_storage(&self, out: &str, more: &[&str]) -> Output {
        self.run(&[&ARGS_WITH_STORAGE[..], &["--out", out], more].concat())
    }

    pub fn built(&self) -> IsoImage {
        let output = self.build("out.iso", &[]);
        assert_eq!(
            output.status.code(),
            Some(0),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        IsoImage::open(&self.path().join("out.iso")).unwrap()
    }

    /// Replaces `in.iso` by another intact ISO.
    pub fn replace_iso(&self, bytes: &[u8]) {
        let iso = self.path().join("in.iso");
        fs::write(&iso, bytes).unwrap();
        common::publish_checksum(&iso);
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = entries.collect();
        names.sort();
        names
    }

    pub fn bytes(&self, name: &str) -> Vec<u8> {
        fs::read(self.path().join(name)).unwrap()
    }
}

pub fn read(image: &IsoImage, path: &str) -> Vec<u8> {
    image
        .read(
            image.get(path).unwrap_or_else(|| panic!("no {path}")),
            1 << 24,
        )
        .unwrap()
}

/// Asserts the exit code and the message, and that the directory still has only the files `before`.
pub fn assert_refused(
    bench: &TestBench,
    output: &Output,
    code: i32,
    wanted: &str,
    before: &[String],
) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{error}");
    assert!(error.contains(wanted), "wanted {wanted:?} in {error}");
    assert_eq!(bench.names(), before, "something was left behind");
}
