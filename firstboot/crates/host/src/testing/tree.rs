//! Builds a small file tree from a fixture.
//!
//! Each line is `PATH = CONTENT`, `PATH -> TARGET`, `PATH size BYTES` or `PATH/`. In the content,
//! `\n` and `\t` are escapes, and an indented line continues the content above it.

use std::fmt::Write;
use std::path::Path;

/// A machine's files in a temporary directory.
pub struct Tree(tempfile::TempDir);

impl Tree {
    /// The machine that `firstboot/tests/fixtures/machines/NAME.txt` describes.
    pub fn from_fixture(name: &str) -> Self {
        let path = format!(
            "{}/../../tests/fixtures/machines/{name}.txt",
            env!("CARGO_MANIFEST_DIR")
        );
        Self::from_text(
            &std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}")),
        )
    }

    /// The machine that `text` describes.
    pub fn from_text(text: &str) -> Self {
        Self::within(&std::env::temp_dir(), text)
    }

    /// As [`Tree::from_text`], in a directory below `parent`.
    pub fn within(parent: &Path, text: &str) -> Self {
        let mut joined = String::new();
        for line in text
            .lines()
            .filter(|line| !line.starts_with('#') && !line.trim().is_empty())
        {
            if line.starts_with(' ') {
                write!(joined, "\\n{}", line.trim_start()).unwrap();
            } else {
                write!(joined, "\n{line}").unwrap();
            }
        }

        let directory = tempfile::tempdir_in(parent).unwrap();
        for line in joined.lines().filter(|line| !line.is_empty()) {
            create_entry(directory.path(), line);
        }

        let database = directory.path().join("var/lib/pve-cluster/config.db");
        if directory.path().join("etc/pve/local").is_symlink() && !database.exists() {
            // A mounted pmxcfs always has its database on disk.
            create_entry(directory.path(), "/var/lib/pve-cluster/config.db size 0");
        }
        Self(directory)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

fn create_entry(directory: &Path, line: &str) {
    let prepare = |path: &str| {
        let path = directory.join(path.trim().trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    };

    if let Some((path, content)) = line.split_once(" = ") {
        std::fs::write(
            prepare(path),
            content.replace("\\n", "\n").replace("\\t", "\t") + "\n",
        )
        .unwrap();
    } else if let Some((path, target)) = line.split_once(" -> ") {
        std::os::unix::fs::symlink(target.trim(), prepare(path)).unwrap();
    } else if let Some((path, size)) = line.split_once(" size ") {
        std::fs::File::create(prepare(path))
            .unwrap()
            .set_len(size.parse().unwrap())
            .unwrap();
    } else if let Some(path) = line.strip_suffix('/') {
        std::fs::create_dir_all(prepare(path)).unwrap();
    } else {
        panic!("a line of the fixture is none of the kinds: {line}");
    }
}
