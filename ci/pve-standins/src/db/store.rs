//! A stand-in's config.db: a header line, then the whole database as JSON. The real one is
//! `SQLite`; only the stand-ins read this format.
//!
//! As in the real one, a change goes into a journal, config.db-wal, which is not synced: a power
//! cut loses whatever the kernel had not written yet, unless somebody synced the file. The journal
//! is checkpointed into the database when it grows long, and when the daemon exits cleanly.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context, Result};

use super::FileTree;

const HEADER_LINE: &str = "pve-standins pmxcfs database 1\n";

/// The journal size that triggers a checkpoint: 1000 pages of 4 KiB, as in `SQLite`.
const CHECKPOINT_SIZE: u64 = 4_096_000;

fn journal_path(path: &Path) -> std::path::PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push("-wal");
    name.into()
}

/// Reads the database and replays its journal. `None` if there is no database.
pub fn load(path: &Path) -> Result<Option<FileTree>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("reading {}", path.display()))?,
    };

    let body = text.strip_prefix(HEADER_LINE).with_context(|| {
        format!(
            "{}: found no line {:?} at its beginning",
            path.display(),
            HEADER_LINE.trim()
        )
    })?;
    let tree: FileTree =
        serde_json::from_str(body).with_context(|| format!("parsing {}", path.display()))?;
    Ok(Some(recover_journal(path)?.unwrap_or(tree)))
}

/// Returns the last complete entry of the journal. A torn entry after it is cut off, so that the
/// next entry follows a complete one.
fn recover_journal(path: &Path) -> Result<Option<FileTree>> {
    let journal = journal_path(path);
    let shown = journal.display();
    let bytes = match std::fs::read(&journal) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("reading {shown}"))?,
    };

    let mut last = None;
    let mut valid_length = 0;
    for line in bytes
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| line.ends_with(b"\n"))
    {
        let Ok(tree) = serde_json::from_slice::<FileTree>(line) else {
            break;
        };
        last = Some(tree);
        valid_length += line.len() as u64;
    }

    let file = std::fs::OpenOptions::new().write(true).open(&journal);
    file.and_then(|file| file.set_len(valid_length))
        .with_context(|| format!("cutting {shown}"))?;
    Ok(last)
}

/// Appends a change to the journal. It is not synced to the disk when this returns.
pub fn append_to_journal(path: &Path, tree: &FileTree) -> Result<()> {
    let journal = journal_path(path);
    let mut entry = serde_json::to_vec(tree).context("writing the database as JSON")?;
    entry.push(b'\n');

    let write = || -> std::io::Result<u64> {
        let mut file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&journal)?;
        file.write_all(&entry)?;
        Ok(file.metadata()?.len())
    };
    let length = write().with_context(|| format!("writing {}", journal.display()))?;

    if length > CHECKPOINT_SIZE {
        save(path, tree)
    } else {
        Ok(())
    }
}

/// Replaces the database, synced to the disk, and removes its journal.
pub fn save(path: &Path, tree: &FileTree) -> Result<()> {
    let body = serde_json::to_string(tree).context("writing the database as JSON")?;
    write_atomically(
        path,
        &[HEADER_LINE.as_bytes(), body.as_bytes()].concat(),
        0o600,
    )?;

    let journal = journal_path(path);
    match std::fs::remove_file(&journal) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", journal.display()))
        }
        _ => Ok(()),
    }
}

/// Replaces any file atomically: writes a temporary file, syncs it, and renames it.
pub fn write_atomically(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.{}", std::process::id()));
    let write = || -> std::io::Result<()> {
        // A crash of an earlier process with this id may have left the file behind.
        let _ = std::fs::remove_file(&temporary);
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        std::fs::File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::super::{Operation, WriteStamp};
    use super::*;

    /// A tree with `count` directories.
    fn tree_with_directories(count: u64) -> FileTree {
        let mut tree = FileTree::default();
        for number in 0..count {
            tree.apply(
                &Operation::Mkdir(number.to_string()),
                WriteStamp {
                    writer: 1,
                    time: number,
                },
            )
            .unwrap();
        }
        tree
    }

    #[test]
    fn a_power_cut_loses_only_the_unsynced_end_of_the_journal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.db");
        save(&path, &tree_with_directories(1)).unwrap();
        for count in [2, 3] {
            append_to_journal(&path, &tree_with_directories(count)).unwrap();
        }
        let count = || load(&path).unwrap().unwrap().entry_count();
        assert_eq!(count(), 3, "the daemon alone was killed");

        // The end of the journal did not reach the disk: it may be missing there, or zeroes.
        let whole = std::fs::read(journal_path(&path)).unwrap();
        let first = whole.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        for (left, wanted) in [
            (&whole[..whole.len() - 1], 2),
            (&[&whole[..first], &vec![0; 50][..], b"\n"].concat(), 2),
            (&whole[..first - 1], 1),
            (b"", 1),
        ] {
            std::fs::write(journal_path(&path), left).unwrap();
            assert_eq!(count(), wanted);
            append_to_journal(&path, &tree_with_directories(5)).unwrap();
            assert_eq!(count(), 5, "what comes later is found");
        }

        save(&path, &tree_with_directories(6)).unwrap();
        assert!(!journal_path(&path).exists() && count() == 6);
    }

    #[test]
    fn a_long_journal_is_folded_into_the_database() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.db");
        let mut tree = tree_with_directories(1);

        save(&path, &tree).unwrap();
        tree.apply(
            &Operation::Create("big".into()),
            WriteStamp { writer: 1, time: 1 },
        )
        .unwrap();
        tree.apply(
            &Operation::Write("big".into(), 0, vec![b'x'; 128 * 1024]),
            WriteStamp { writer: 1, time: 1 },
        )
        .unwrap();

        let lengths = (0..60).map(|_| {
            append_to_journal(&path, &tree).unwrap();
            journal_path(&path).metadata().map_or(0, |file| file.len())
        });
        let lengths: Vec<u64> = lengths.collect();
        assert!(
            lengths.contains(&0) && lengths.iter().all(|length| *length <= CHECKPOINT_SIZE),
            "{lengths:?}"
        );
    }

    #[test]
    fn what_is_saved_is_loaded_with_its_guests() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.db");
        assert!(load(&path).unwrap().is_none());

        let mut tree = FileTree::default();
        let stamp = WriteStamp { writer: 1, time: 5 };
        for name in ["nodes", "nodes/a", "nodes/a/qemu-server"] {
            tree.apply(&Operation::Mkdir(name.into()), stamp).unwrap();
        }
        let file = "nodes/a/qemu-server/100.conf";
        tree.apply(&Operation::Create(file.into()), stamp).unwrap();
        tree.apply(&Operation::Write(file.into(), 0, vec![0, 255, b'x']), stamp)
            .unwrap();

        save(&path, &tree).unwrap();
        let again = load(&path).unwrap().unwrap();
        assert_eq!(again.revision(), tree.revision());
        assert_eq!(again.read(file).unwrap(), [0, 255, b'x']);
        assert_eq!(again.vms.ids[&100].node, "a");

        std::fs::write(&path, "something else").unwrap();
        assert!(
            load(&path).is_err(),
            "another file is not taken for an empty database"
        );
    }
}
