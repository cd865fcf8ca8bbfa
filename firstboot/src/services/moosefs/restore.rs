//! Restores metadata after a crash of the metadata server, from its last file and the logs of later
//! changes.
//!
//! The restore runs in a staging directory, because every dialect uses whatever other files it
//! finds. They also silently skip what they cannot read, so the result must be checked to contain
//! every change (docs/facts.md 18). Until the result is in place, the originals lose nothing but a
//! truncated last line.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::changes::number;
use super::dialect::Dialect;
use super::metadata::{self, version_of};
use super::{DATA, USER};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Output};
use crate::host::system::{Sysroot, System};

const STAGE: &str = "/var/lib/mfs/restore";

/// How long the restore tool may take.
const LIMIT: Duration = Duration::from_mins(30);

/// A log of changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Log<'a> {
    /// The log without a truncated last line.
    whole: &'a [u8],
    /// The part of `whole` with the changes that the base file lacks.
    rest: &'a [u8],
    /// The number of the last change.
    last: Option<u64>,
}

/// Splits a log for a base file of version `base`.
///
/// A last line without a newline was truncated by a power failure, and no dialect accepts a log
/// with one. Changes that the base already has are skipped, because with `-f` 1.6.27 applies
/// nothing after such a change.
fn read(bytes: &[u8], base: u64) -> Log<'_> {
    let last_newline = bytes.iter().rposition(|byte| *byte == b'\n');
    let whole = &bytes[..last_newline.map_or(0, |index| index + 1)];
    let lines = || whole.split_inclusive(|byte| *byte == b'\n');

    // A line without a number is kept: the tool decides about it.
    let already_in_base =
        lines().take_while(|line| number(line).is_some_and(|number| number < base));
    let rest = &whole[already_in_base.map(<[u8]>::len).sum()..];
    Log {
        whole,
        rest,
        last: lines().next_back().and_then(number),
    }
}

/// Those of `names` that are the metadata server's own logs.
fn logs<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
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

/// Restores [`metadata::ENDED`] from the server's files, and makes `account` its owner.
pub fn restore(system: &System, dialect: &dyn Dialect, account: (u32, u32)) -> Result<()> {
    let root = &system.root;
    let data_path = |name: &str| root.path(&format!("{DATA}/{name}"));
    let base = version_of(root, metadata::RUNNING)?.unwrap_or_default();
    if !metadata::is_a_base(Some(base)) {
        return Err(refuse(&format!(
            "its version is {base}, wanted more than 1"
        )));
    }

    // An interrupted attempt may have left the staging directory behind.
    let stage = root.path(STAGE);
    files::remove_folder(&stage)?;
    files::make_folder(&stage, 0o750)?;
    files::set_owner(&stage, account)?;
    files::link(
        &data_path(metadata::RUNNING),
        &stage.join(metadata::RUNNING),
    )?;

    let names = metadata::names(root, DATA)?;
    let mut staged_logs = Vec::new();
    let mut wanted = base;
    for name in logs(&names) {
        let bytes = fs::read(data_path(name)).with_context(|| format!("reading {DATA}/{name}"))?;
        let log = read(&bytes, base);
        wanted = wanted.max(log.last.map_or(0, |last| last + 1));

        if log.whole.len() < bytes.len() {
            log::info!(
                "MooseFS: the last {} bytes of {DATA}/{name} are no whole line and are left out",
                bytes.len() - log.whole.len()
            );
            // Otherwise the next change would be appended to the truncated line.
            files::rewrite(&data_path(name), log.whole)?;
        }

        if !log.rest.is_empty() {
            staged_logs.push(name);
            let copy = stage.join(name);
            files::write(&copy, log.rest, 0o640)?;
            files::set_owner(&copy, account)?;
        }
    }
    if wanted == base {
        staged_logs.clear();
    }

    replay(system, dialect, &stage, &staged_logs, wanted)?.map_err(|why| refuse(&why))?;

    let restored = stage.join(metadata::ENDED);
    files::set_owner(&restored, account)?;
    files::rename(&restored, &data_path(metadata::ENDED))?;
    log::info!(
        "MooseFS: the metadata is restored to version {wanted}, {} changes after its last file",
        wanted - base
    );
    files::remove_folder(&stage)
}

/// Replays `logs` onto [`metadata::RUNNING`] in `stage`, giving [`metadata::ENDED`] of version
/// `wanted`. The inner error says why these files do not yield that; the outer one is an I/O
/// failure.
pub fn replay(
    system: &System,
    dialect: &dyn Dialect,
    stage: &Path,
    logs: &[&str],
    wanted: u64,
) -> Result<Result<(), String>> {
    let restored = stage.join(metadata::ENDED);
    if logs.is_empty() {
        let mut from = open(&stage.join(metadata::RUNNING))?;
        files::write_by(&restored, 0o640, |to| {
            std::io::copy(&mut from, to).context("copying it")?;
            Ok(())
        })?;
    } else {
        let output = run(system, dialect, stage, logs)?;
        if output.code != 0 || !restored.exists() {
            return Ok(Err(format!("it cannot be restored: {}", output.failure())));
        }
    }

    let mut file = open(&restored)?;
    file.sync_all()
        .with_context(|| format!("syncing {}", restored.display()))?;

    let found = match whole_version(&mut file) {
        Ok(found) if found == wanted => return Ok(Ok(())),
        Ok(found) => format!("has version {found}"),
        Err(found) => found,
    };
    Ok(Err(format!(
        "what was restored {found}, wanted {wanted}, one more than the last change in its logs"
    )))
}

/// Renames the files that a server of 3.0 or 4 saved outside its directory when its disk was full.
/// A restore would prefer them to its own base, whichever history they belong to
/// (docs/facts.md 18).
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
        if root.has(&file) {
            files::rename(&root.path(&file), &root.path(&format!("{file}.old")))?;
        }
    }
    Ok(())
}

fn open(path: &Path) -> Result<fs::File> {
    fs::File::open(path).with_context(|| format!("reading {}", path.display()))
}

fn refuse(why: &str) -> anyhow::Error {
    Class::Refused.error(format!(
        "{DATA}/{}: mfsmaster did not end by itself, and {why}; nothing but a cut-off line was \
         changed ({STAGE} has what was tried): restore the metadata of a metalogger as \
         {DATA}/{}, then `cias run` goes on",
        metadata::RUNNING,
        metadata::ENDED
    ))
}

fn run(system: &System, dialect: &dyn Dialect, stage: &Path, logs: &[&str]) -> Result<Output> {
    let path = |name: &str| stage.join(name).display().to_string();
    let command = if dialect.restores_itself() {
        let config = stage.join("restore.cfg");
        let text = format!(
            "WORKING_USER = {USER}\nWORKING_GROUP = {USER}\nDATA_PATH = {}\n",
            stage.display()
        );
        files::write(&config, text, 0o644)?;
        Command::new("mfsmaster").args(["-c", &config.display().to_string(), "-a", "-x", "restore"])
    } else {
        // Without `-f` the tool ignores a log of one line.
        let command = Command::new("mfsmetarestore").args([
            "-f",
            "-x",
            "-m",
            &path(metadata::RUNNING),
            "-o",
            &path(metadata::ENDED),
        ]);
        command.args(logs.iter().map(|name| path(name)))
    };
    system.runner.output(&command.limit(LIMIT))
}

/// The end of a complete metadata file. Format 1.5 has 16 zeros instead.
const END: &[u8; 16] = b"[MFS EOF MARKER]";

/// The version of a complete metadata `file`, which is left rewound. An error describes the defect.
pub(super) fn whole_version(file: &mut fs::File) -> Result<u64, String> {
    let mut header = [0; 24];
    let mut trailer = [0; 16];
    file.read_exact(&mut header)
        .and_then(|()| file.seek(SeekFrom::End(-16)))
        .and_then(|_| file.read_exact(&mut trailer))
        .and_then(|()| file.rewind())
        .map_err(|_| "is shorter than its header")?;

    let version =
        metadata::version(&header).map_err(|error| format!("is no metadata ({error})"))?;
    let is_whole = trailer == *END || (header.starts_with(b"MFSM 1.5") && trailer == [0; 16]);
    if is_whole {
        Ok(version)
    } else {
        Err(format!("has version {version}, and it is not whole"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::dialect::{ALL, V1_6, V3_0, V4};
    use super::*;
    use crate::host::testing::assert_fails;
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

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
    fn go(tree: &Tree, dialect: &dyn Dialect, version: u64) -> (Result<()>, Vec<String>) {
        let at = tree.root().path(STAGE).join(metadata::ENDED);
        let fake = Fake::default().does("mfs", move || fs::write(&at, base(version)).unwrap());
        let system = fake.on(tree.root());
        let account = (
            nix::unistd::getuid().as_raw(),
            nix::unistd::getgid().as_raw(),
        );
        let result = restore(&system, dialect, account);
        let root = tree.path().display().to_string();
        (
            result,
            fake.lines()
                .iter()
                .map(|line| line.replace(&root, ""))
                .collect(),
        )
    }

    fn left(files: &[(&str, &str)]) -> Tree {
        let tree =
            Tree::from_text("/var/lib/mfs/sessions.mfs = x\n/var/lib/mfs/changelog_ml.0.mfs = 1\n");
        fs::write(tree.root().path("/var/lib/mfs/metadata.mfs.back"), base(5)).unwrap();
        for (name, text) in files {
            fs::write(tree.root().path(&format!("{DATA}/{name}")), text).unwrap();
        }
        tree
    }

    fn has_ended(tree: &Tree) -> Option<u64> {
        version_of(&tree.root(), metadata::ENDED).unwrap()
    }

    #[test]
    fn each_dialect_restores_in_a_folder_of_its_own_and_all_changes_must_be_in_it() {
        for (dialect, wanted) in [
            (
                &V1_6 as &dyn Dialect,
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
            let tree = left(&files);
            let (result, lines) = go(&tree, dialect, 9);
            result.unwrap();
            assert_eq!(lines, [wanted]);
            assert_eq!(has_ended(&tree), Some(9));
            assert!(!tree.root().has(STAGE));
            // The cut-off line is gone from the original.
            assert_eq!(
                tree.root().text("/var/lib/mfs/changelog.0.mfs").unwrap(),
                "7: 1|A\n8: 1|B\n"
            );

            // The tool silently skipped a log.
            let tree = left(&files);
            assert_fails(
                go(&tree, dialect, 7).0,
                Class::Refused,
                "version 7, wanted 9",
            );
            assert_eq!(has_ended(&tree), None);
            // The remains of an attempt do not disturb the next one.
            go(&tree, dialect, 9).0.unwrap();
        }
    }

    #[test]
    fn without_a_later_change_the_file_itself_is_the_result() {
        for dialect in ALL {
            for files in [
                &[][..],
                &[("changelog.0.mfs", "")],
                &[("changelog.0.mfs", "3: 1|A\n4: 1|B\n")],
            ] {
                let tree = left(files);
                let (result, lines) = go(&tree, dialect, 0);
                result.unwrap();
                assert_eq!((lines, has_ended(&tree)), (vec![], Some(5)));
            }
        }
    }

    #[test]
    fn what_is_no_base_or_not_whole_is_refused() {
        let tree = left(&[("changelog.0.mfs", "0: 1|A\n1: 1|B\n")]);
        fs::write(tree.root().path("/var/lib/mfs/metadata.mfs.back"), base(0)).unwrap();
        let error = go(&tree, &V1_6, 2).0.unwrap_err();
        assert!(
            error
                .to_string()
                .contains("its version is 0, wanted more than 1"),
            "{error:#}"
        );
        let tree = left(&[]);
        let path = tree.root().path("/var/lib/mfs/metadata.mfs.back");
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 10]).unwrap();
        let error = go(&tree, &V1_6, 0).0.unwrap_err();
        assert!(
            error.to_string().contains("and it is not whole"),
            "{error:#}"
        );
        assert_eq!(has_ended(&tree), None);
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
            let whole = whole.as_bytes();
            let rest = rest.as_bytes();
            assert_eq!(
                read(text.as_bytes(), 5),
                Log { whole, rest, last },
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
        assert_eq!(logs(&names), ["changelog.0.mfs", "changelog.12.mfs"]);
    }
}
