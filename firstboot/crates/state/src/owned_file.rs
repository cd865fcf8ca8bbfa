//! Keeps what an administrator has written into a file that CIAS replaces.

use std::path::PathBuf;

use anyhow::Result;
use cias_host::files;
use cias_host::hex;
use cias_host::system::Sysroot;
use sha2::{Digest, Sha256};

/// Holds the checksum of each file as CIAS last wrote it, which tells an edited file from an
/// outdated one.
const CHECKSUM_DIR: &str = "/var/lib/cias/written";

/// Copies `path`, if it exists, to `path.suffix`. An earlier copy that differs gets a number.
pub fn keep_copy(root: &Sysroot, path: &str, suffix: &str) -> Result<()> {
    let Some(text) = files::read_editable(&root.path(path))? else {
        return Ok(());
    };

    let copy = format!("{path}.{suffix}");
    if files::read_editable(&root.path(&copy))?.is_some_and(|earlier| earlier != text) {
        let mut number = 1;
        while root.try_exists(&format!("{copy}.{number}"))? {
            number += 1;
        }
        files::rename(&root.path(&copy), &root.path(&format!("{copy}.{number}")))?;
    }
    files::copy(&root.path(path), &root.path(&copy))
}

/// Moves a file that is not ours to `path.before`.
pub fn set_aside(root: &Sysroot, path: &str) -> Result<()> {
    keep_copy(root, path, "before")?;
    files::remove(&root.path(path))
}

/// Writes a file, and keeps an edited one as `path.last`.
pub fn write(root: &Sysroot, path: &str, text: &str, mode: u32) -> Result<()> {
    keep_edits(root, path)?;

    // A power cut between the two writes costs only a needless copy.
    files::create_dir(&root.path(CHECKSUM_DIR), 0o700)?;
    files::write(&checksum_file(root, path), checksum(text), 0o600)?;
    files::write(&root.path(path), text, mode)
}

/// Removes a file, and keeps an edited one as `path.last`.
pub fn remove(root: &Sysroot, path: &str) -> Result<()> {
    keep_edits(root, path)?;
    files::remove(&root.path(path))
}

/// A file of an earlier release has no checksum, and counts as edited.
fn keep_edits(root: &Sysroot, path: &str) -> Result<()> {
    let Some(text) = files::read_editable(&root.path(path))? else {
        return Ok(());
    };
    if files::read_editable(&checksum_file(root, path))? != Some(checksum(&text)) {
        keep_copy(root, path, "last")?;
        log::info!("{path} follows the site file: any changes of yours are kept in {path}.last");
    }
    Ok(())
}

fn checksum_file(root: &Sysroot, path: &str) -> PathBuf {
    let name = path.trim_start_matches('/').replace('/', "-");
    root.path(CHECKSUM_DIR).join(name)
}

fn checksum(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn every_version_of_the_administrator_is_kept_once_and_none_of_ours() {
        let tree = Tree::from_text("/etc/\n");
        let root = tree.root();
        let edit = |text| files::write(&root.path("/etc/a"), text, 0o600).unwrap();

        for text in ["first", "second", "second", "third"] {
            edit(text);
            set_aside(&root, "/etc/a").unwrap();
        }
        edit("edited");
        for text in ["ours", "ours, newer"] {
            write(&root, "/etc/a", text, 0o644).unwrap();
        }
        edit("edited again");
        remove(&root, "/etc/a").unwrap();

        let wanted = [
            ("a.before", "third"),
            ("a.before.1", "first"),
            ("a.before.2", "second"),
            ("a.last", "edited again"),
            ("a.last.1", "edited"),
        ];
        assert_eq!(root.list_dir("/etc"), wanted.map(|(name, _)| name));
        for (name, text) in wanted {
            assert!(
                files::has_content(&root.path("/etc").join(name), text, 0o600),
                "{name}"
            );
        }
    }
}
