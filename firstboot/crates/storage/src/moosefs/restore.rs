//! Restores metadata after a crash of the metadata server, from its last file and the logs of later
//! changes.
//!
//! The restore runs in a staging directory, because every dialect uses whatever other files it
//! finds. They also silently skip what they cannot read, so the result must be checked to contain
//! every change (docs/dev/facts.md 18). Until the result is in place, the originals lose nothing
//! but the end that a power cut has torn.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output};
use cias_host::system::{Sysroot, System};

use super::changelog::change_number;
use super::dialect::Dialect;
use super::history::data_path;
use super::log_file::{LineReader, LogSlice};
use super::metadata::{self, file_version};
use super::trial::CURRENT_LOG;
use super::{MFS_DATA_DIR, MFS_USER};

const STAGING_DIR: &str = "/var/lib/mfs/restore";

/// The last log that had changes after a hole.
const TORN_LOG: &str = "/var/lib/mfs/torn-changelog";

/// How long the restore tool may take.
const RESTORE_TIMEOUT: Duration = Duration::from_mins(30);

/// A change log, split where its base file ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SplitLog {
    /// The bytes with the changes that the base file lacks. They end with the last complete line.
    after_base: Range<u64>,
    /// The number of the last change.
    last_change: Option<u64>,
    /// Lines follow behind a hole.
    has_hole: bool,
}

/// Splits a log for a base file of version `base`.
///
/// A last line without a newline was truncated by a power failure, and no dialect accepts a log
/// with one. Changes that the base already has are skipped, because with `-f` 1.6.27 applies
/// nothing after such a change.
///
/// A power cut can also leave a hole of zeros in the log that `is_current`, with later blocks behind
/// it. No sync has covered the hole, so nothing from there on was confirmed. Older logs were synced
/// whole.
fn split_log(log: impl Read, base: u64, is_current: bool) -> io::Result<SplitLog> {
    let mut split = SplitLog::default();
    let mut is_past_zeros = false;
    let mut lines = LineReader::new(log);
    while let Some(line) = lines.next_line()? {
        is_past_zeros |= is_current && line.contains(&0);
        if !line.ends_with(b"\n") {
            continue;
        }
        if is_past_zeros {
            split.has_hole = true;
            break;
        }

        // A line without a number is kept: the tool decides about it.
        split.last_change = change_number(line);
        let is_in_base = split.last_change.is_some_and(|number| number < base);
        if is_in_base && split.after_base.is_empty() {
            split.after_base.start = lines.consumed;
        }
        split.after_base.end = lines.consumed;
    }
    Ok(split)
}

/// Cuts the torn end off the server's log `name`. Returns its changes that a file of version `base`
/// lacks, and the number of the last one.
fn repair_log(root: &Sysroot, name: &str, base: u64) -> Result<(LogSlice, Option<u64>)> {
    let shown = format!("{MFS_DATA_DIR}/{name}");
    let path = root.path(&shown);
    let log = LogSlice::of(open(&path)?)?;
    let is_current = name == CURRENT_LOG;
    if !is_current && log.last_change().is_some_and(|(last, _)| last < base) {
        return Ok((log.at(0..0), None));
    }

    let split =
        split_log(log.clone(), base, is_current).with_context(|| format!("reading {shown}"))?;
    if split.has_hole {
        log::warn!("MooseFS: {shown} has a hole, and is kept as {TORN_LOG}");
        files::write_from(&root.path(TORN_LOG), log.clone(), 0o640)?;
    }
    let torn_bytes = log.len() - split.after_base.end;
    if torn_bytes > 0 {
        log::info!(
            "MooseFS: the last {torn_bytes} bytes of {shown} are no whole line and are left out"
        );
        // Otherwise the next change would be appended to the truncated line.
        files::truncate(&path, split.after_base.end)?;
    }
    Ok((log.at(split.after_base), split.last_change))
}

/// Those of `names` that are the metadata server's own logs.
fn server_log_names<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    let is_log = |name: &&str| {
        let number = name
            .strip_prefix("changelog.")
            .and_then(|rest| rest.strip_suffix(".mfs"));
        number.is_some_and(|number| number.parse::<u16>().is_ok())
    };
    names
        .into_iter()
        .map(String::as_str)
        .filter(is_log)
        .collect()
}

/// Restores [`metadata::SAVED_FILE`] from the server's files, and makes `account` its owner.
pub(crate) fn restore_after_crash(
    system: &System,
    dialect: &Dialect,
    account: (u32, u32),
) -> Result<()> {
    let root = &system.root;
    let base = file_version(root, metadata::RUNNING_FILE)?.unwrap_or_default();
    if !metadata::is_restorable(Some(base)) {
        return Err(restore_refused(&format!(
            "its version is {base}, wanted more than 1"
        )));
    }

    // An interrupted attempt may have left the staging directory behind.
    let stage = root.path(STAGING_DIR);
    files::remove_dir_all(&stage)?;
    files::create_dir(&stage, 0o750)?;
    files::set_owner(&stage, account)?;
    files::hard_link(
        &data_path(root, metadata::RUNNING_FILE),
        &stage.join(metadata::RUNNING_FILE),
    )?;

    let names = metadata::list_directory(root, MFS_DATA_DIR)?;
    let mut staged_logs = Vec::new();
    let mut final_version = base;
    for name in server_log_names(&names) {
        let (after_base, last_change) = repair_log(root, name, base)?;
        final_version = final_version.max(last_change.map_or(0, |last| last + 1));
        if !after_base.bytes.is_empty() {
            staged_logs.push(name);
            let copy = stage.join(name);
            files::write_from(&copy, after_base, 0o640)?;
            files::set_owner(&copy, account)?;
        }
    }
    if final_version == base {
        staged_logs.clear();
    }

    replay(system, dialect, &stage, &staged_logs, final_version)?
        .map_err(|why| restore_refused(&why))?;

    let restored = stage.join(metadata::SAVED_FILE);
    files::set_owner(&restored, account)?;
    files::rename(&restored, &data_path(root, metadata::SAVED_FILE))?;
    log::info!(
        "MooseFS: the metadata is restored to version {final_version}, {} changes after its last \
         file",
        final_version - base
    );
    files::remove_dir_all(&stage)
}

/// Replays `logs` onto [`metadata::RUNNING_FILE`] in `stage`, giving [`metadata::SAVED_FILE`] of
/// version `wanted`. The inner error says why these files do not yield that; the outer one is an
/// I/O failure.
pub fn replay(
    system: &System,
    dialect: &Dialect,
    stage: &Path,
    logs: &[&str],
    wanted: u64,
) -> Result<Result<(), String>> {
    let restored = stage.join(metadata::SAVED_FILE);
    if logs.is_empty() {
        let from = open(&stage.join(metadata::RUNNING_FILE))?;
        files::write_from(&restored, from, 0o640)?;
    } else {
        let output = run_restore_tool(system, dialect, stage, logs)?;
        if output.code != 0 || !restored.exists() {
            return Ok(Err(format!("it cannot be restored: {}", output.failure())));
        }
    }

    let mut file = open(&restored)?;
    files::sync_file(&file).with_context(|| format!("syncing {}", restored.display()))?;

    let found = match complete_file_version(&mut file) {
        Ok(found) if found == wanted => return Ok(Ok(())),
        Ok(found) => format!("has version {found}"),
        Err(found) => found,
    };
    Ok(Err(format!(
        "what was restored {found}; its logs should lead to version {wanted}"
    )))
}

/// Renames the files that a server of 3.0 or 4 saved outside its directory when its disk was full.
/// A restore would prefer them to its own base, whichever history they belong to
/// (docs/dev/facts.md 18).
pub fn hide_emergency_files(root: &Sysroot) -> Result<()> {
    for directory in [
        "",
        "/tmp",
        "/var",
        "/usr",
        "/usr/share",
        "/usr/local",
        "/usr/local/var",
        "/usr/local/share",
    ] {
        let file = format!("{directory}/metadata.mfs.emergency");
        if root.exists(&file) {
            files::rename(&root.path(&file), &root.path(&format!("{file}.old")))?;
        }
    }
    Ok(())
}

fn open(path: &Path) -> Result<fs::File> {
    fs::File::open(path).with_context(|| format!("reading {}", path.display()))
}

fn restore_refused(why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "{MFS_DATA_DIR}/{}: mfsmaster did not end by itself, and {why}; nothing but a cut-off \
         line was changed ({STAGING_DIR} has what was tried): run `cias end-services`, \
         restore the metadata of a metalogger as {MFS_DATA_DIR}/{}, then `cias run` goes on",
        metadata::RUNNING_FILE,
        metadata::SAVED_FILE
    ))
}

fn run_restore_tool(
    system: &System,
    dialect: &Dialect,
    stage: &Path,
    logs: &[&str],
) -> Result<Output> {
    let path = |name: &str| stage.join(name).display().to_string();
    let command = if dialect.master_can_restore {
        let config = stage.join("restore.cfg");
        let text = format!(
            "WORKING_USER = {MFS_USER}\nWORKING_GROUP = {MFS_USER}\nDATA_PATH = {}\n",
            stage.display()
        );
        files::write(&config, text, 0o644)?;
        Command::new("mfsmaster").args(["-c", &config.display().to_string(), "-a", "-x", "restore"])
    } else {
        // Without `-f` the tool ignores a log of one line.
        Command::new("mfsmetarestore")
            .args(["-f", "-x"])
            .args(["-m", &path(metadata::RUNNING_FILE)])
            .args(["-o", &path(metadata::SAVED_FILE)])
            .args(logs.iter().map(|name| path(name)))
    };
    system.runner.output(&command.timeout(RESTORE_TIMEOUT))
}

/// The end of a complete metadata file. Format 1.5 has 16 zeros instead.
const EOF_MARKER: &[u8; 16] = b"[MFS EOF MARKER]";

/// The version of a complete metadata `file`, which is left rewound. An error describes the defect.
pub(super) fn complete_file_version(file: &mut fs::File) -> Result<u64, String> {
    let mut header = [0; 24];
    let mut trailer = [0; 16];
    file.read_exact(&mut header)
        .and_then(|()| file.seek(SeekFrom::End(-16)))
        .and_then(|_| file.read_exact(&mut trailer))
        .and_then(|()| file.rewind())
        .map_err(|_| "is shorter than its header")?;

    let version =
        metadata::parse_version(&header).map_err(|error| format!("is no metadata ({error})"))?;
    let is_complete =
        trailer == *EOF_MARKER || (header.starts_with(b"MFSM 1.5") && trailer == [0; 16]);
    if is_complete {
        Ok(version)
    } else {
        Err(format!("has version {version}, and it is not whole"))
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::programs::Fake;

    use super::super::dialect::{ALL_DIALECTS, V1_6, V3_0, V4};
    use super::*;

    fn base(version: u64) -> Vec<u8> {
        [
            b"MFSM 1.5\0\0\0\x01",
            &version.to_be_bytes()[..],
            &[1; 8],
            &[0; 16],
        ]
        .concat()
    }

    /// Restores with a fake tool that makes a file of `version`. Returns the result and the
    /// commands.
    fn restore_with_fake_tool(
        tree: &Tree,
        dialect: &Dialect,
        version: u64,
    ) -> (Result<()>, Vec<String>) {
        let at = tree.root().path(STAGING_DIR).join(metadata::SAVED_FILE);
        let fake = Fake::default().does("mfs", move || fs::write(&at, base(version)).unwrap());
        let system = fake.on(tree.root());
        let account = (
            nix::unistd::getuid().as_raw(),
            nix::unistd::getgid().as_raw(),
        );
        let result = restore_after_crash(&system, dialect, account);
        let root = tree.path().display().to_string();
        (
            result,
            fake.lines()
                .iter()
                .map(|line| line.replace(&root, ""))
                .collect(),
        )
    }

    fn crashed_node(files: &[(&str, &str)]) -> Tree {
        let tree =
            Tree::from_text("/var/lib/mfs/sessions.mfs = x\n/var/lib/mfs/changelog_ml.0.mfs = 1\n");
        fs::write(tree.root().path("/var/lib/mfs/metadata.mfs.back"), base(5)).unwrap();
        for (name, text) in files {
            fs::write(tree.root().path(&format!("{MFS_DATA_DIR}/{name}")), text).unwrap();
        }
        tree
    }

    fn saved_version(tree: &Tree) -> Option<u64> {
        file_version(&tree.root(), metadata::SAVED_FILE).unwrap()
    }

    #[test]
    fn each_dialect_restores_in_a_staging_directory_and_must_apply_all_changes() {
        for (dialect, wanted) in [
            (
                &V1_6,
                "mfsmetarestore -f -x -m /var/lib/mfs/restore/metadata.mfs.back -o /var/lib/mfs/restore/metadata.mfs /var/lib/mfs/restore/changelog.0.mfs /var/lib/mfs/restore/changelog.1.mfs",
            ),
            (
                &V3_0,
                "mfsmaster -c /var/lib/mfs/restore/restore.cfg -a -x restore",
            ),
            (
                &V4,
                "mfsmaster -c /var/lib/mfs/restore/restore.cfg -a -x restore",
            ),
        ] {
            let files = [
                ("changelog.0.mfs", "7: 1|A\n8: 1|B\n9: 1|CUT"),
                ("changelog.1.mfs", "4: 1|A\n5: 1|A\n6: 1|B\n"),
                ("changelog.2.mfs", "0: 1|A\n3: 1|B\n"),
            ];
            let tree = crashed_node(&files);
            let (result, lines) = restore_with_fake_tool(&tree, dialect, 9);
            result.unwrap();
            assert_eq!(lines, [wanted]);
            assert_eq!(saved_version(&tree), Some(9));
            assert!(!tree.root().exists(STAGING_DIR));
            // The cut-off line is gone from the original.
            assert_eq!(
                tree.root()
                    .read_text("/var/lib/mfs/changelog.0.mfs")
                    .unwrap(),
                "7: 1|A\n8: 1|B\n"
            );

            // The tool silently skipped a log.
            let tree = crashed_node(&files);
            assert_fails(
                restore_with_fake_tool(&tree, dialect, 7).0,
                ErrorClass::Refused,
                "version 7; its logs should lead to version 9",
            );
            assert_eq!(saved_version(&tree), None);
            // The remains of an attempt do not disturb the next one.
            restore_with_fake_tool(&tree, dialect, 9).0.unwrap();
        }
    }

    #[test]
    fn the_current_log_ends_at_a_hole_and_is_kept() {
        let log = "5: 1|A\n6: 1|\0\0\0B\n9: 1|C\n\0\0";
        let tree = crashed_node(&[("changelog.0.mfs", log)]);
        restore_with_fake_tool(&tree, &V4, 6).0.unwrap();
        let read = |path| tree.root().read_text(path).unwrap();
        assert_eq!(read("/var/lib/mfs/changelog.0.mfs"), "5: 1|A\n");
        assert_eq!(read(TORN_LOG), log);

        let tree = crashed_node(&[("changelog.1.mfs", log)]);
        restore_with_fake_tool(&tree, &V4, 6).0.unwrap_err();
    }

    #[test]
    fn zeros_at_the_end_of_the_current_log_cost_no_change() {
        for zeros in [1, 4096, 600_000] {
            let log = "5: 1|A\n6: 1|B\n".to_owned() + &"\0".repeat(zeros);
            let tree = crashed_node(&[("changelog.0.mfs", &log)]);
            restore_with_fake_tool(&tree, &V4, 7).0.unwrap();
            let kept = tree.root().read_text("/var/lib/mfs/changelog.0.mfs");
            assert_eq!(kept.unwrap(), "5: 1|A\n6: 1|B\n");
            assert!(!tree.root().exists(TORN_LOG));
        }
    }

    #[test]
    fn without_a_later_change_the_file_itself_is_the_result() {
        for dialect in ALL_DIALECTS {
            for files in [
                &[][..],
                &[("changelog.0.mfs", "")],
                &[("changelog.0.mfs", "3: 1|A\n4: 1|B\n")],
            ] {
                let tree = crashed_node(files);
                let (result, lines) = restore_with_fake_tool(&tree, dialect, 0);
                result.unwrap();
                assert_eq!((lines, saved_version(&tree)), (vec![], Some(5)));
            }
        }
    }

    #[test]
    fn an_unrestorable_or_truncated_base_is_refused() {
        let tree = crashed_node(&[("changelog.0.mfs", "0: 1|A\n1: 1|B\n")]);
        fs::write(tree.root().path("/var/lib/mfs/metadata.mfs.back"), base(0)).unwrap();
        let error = restore_with_fake_tool(&tree, &V1_6, 2).0.unwrap_err();
        assert!(
            error
                .to_string()
                .contains("its version is 0, wanted more than 1"),
            "{error:#}"
        );
        let tree = crashed_node(&[]);
        let path = tree.root().path("/var/lib/mfs/metadata.mfs.back");
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 10]).unwrap();
        let error = restore_with_fake_tool(&tree, &V1_6, 0).0.unwrap_err();
        assert!(
            error.to_string().contains("and it is not whole"),
            "{error:#}"
        );
        assert_eq!(saved_version(&tree), None);
    }

    #[test]
    fn a_log_begins_where_its_base_ends_and_ends_with_a_whole_line() {
        for (text, whole, rest, last) in [
            ("", "", "", None),
            ("7: 1|A", "", "", None),
            ("7: 1|A\n", "7: 1|A\n", "7: 1|A\n", Some(7)),
            (
                "7: 1|A\n8: 1|B\n9: 1|",
                "7: 1|A\n8: 1|B\n",
                "7: 1|A\n8: 1|B\n",
                Some(8),
            ),
            (
                "0: 1|A\n4: 1|A\n5: 1|B\n6: 1|C\n",
                "0: 1|A\n4: 1|A\n5: 1|B\n6: 1|C\n",
                "5: 1|B\n6: 1|C\n",
                Some(6),
            ),
            ("0: 1|A\n4: 1|A\n", "0: 1|A\n4: 1|A\n", "", Some(4)),
        ] {
            let split = split_log(text.as_bytes(), 5, true).unwrap();
            let wanted = (whole.len() - rest.len()) as u64..whole.len() as u64;
            assert_eq!(
                (split.after_base, split.last_change),
                (wanted, last),
                "{text:?}"
            );
        }
        let names = [
            "changelog.0.mfs",
            "changelog.12.mfs",
            "changelog_ml.0.mfs",
            "changelog.x.mfs",
        ]
        .map(String::from);
        assert_eq!(
            server_log_names(&names),
            ["changelog.0.mfs", "changelog.12.mfs"]
        );
    }
}
