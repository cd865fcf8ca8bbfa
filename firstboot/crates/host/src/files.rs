//! All changes to files go through this module, so that each has its failpoints.
//!
//! A write goes to a temporary file, followed by fsync, rename and an fsync of the directory. A
//! reader, or a boot after a power cut, sees either the old file or the new one.
#![expect(
    clippy::disallowed_methods,
    reason = "the one place for files, and for locks"
)]

mod fsync;
mod pmxcfs;

use std::fs::{File, Metadata, OpenOptions};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::stat::{major, minor};
use nix::unistd::Pid;
use rustix::process::{FlockType, fcntl_getlk};
use serde::Serialize;

pub use self::fsync::sync_file;
pub(crate) use self::pmxcfs::is_only_cached;
pub use self::pmxcfs::{NO_QUORUM_MESSAGE, classify_write_error};
use super::outcome::ErrorClass;
use super::{failpoint, modes};

/// Atomically replaces `path` with a file of `mode`, which is on disk when this returns.
///
/// The mode is set while the file is still empty, so that a secret is never readable by others.
pub fn write(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    replace_with(path, mode, None, content(bytes.as_ref()))
}

/// As [`write()`], for an existing file, which keeps its mode and owner.
pub fn rewrite(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    let metadata =
        std::fs::metadata(path).with_context(|| format!("reading {}", path.display()))?;
    replace_like(path, bytes.as_ref(), &metadata)
}

/// Writes a file with the mode and the owner of `model`.
fn replace_like(path: &Path, bytes: &[u8], model: &Metadata) -> Result<()> {
    let owner = (model.uid(), model.gid());
    replace_with(path, model.mode() & 0o7777, Some(owner), content(bytes))
}

fn content(bytes: &[u8]) -> impl FnOnce(&mut File) -> Result<()> {
    move |file| file.write_all(bytes).context("writing its content")
}

/// As [`write()`], for content that is too large for memory: `fill` writes it.
pub fn write_with(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> Result<()>,
) -> Result<()> {
    replace_with(path, mode, None, fill)
}

/// As [`write()`], with the content of `source`.
pub fn write_from(path: &Path, source: impl Read, mode: u32) -> Result<()> {
    const BUFFER_BYTES: usize = 256 << 10;

    write_with(path, mode, |file| {
        std::io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, source), file)
            .context("copying its content")?;
        Ok(())
    })
}

/// Cuts a file off at `length`, which is on disk when this returns.
pub fn truncate(path: &Path, length: u64) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("truncate {shown} before"));
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.set_len(length).and_then(|()| sync_file(&file)))
        .with_context(|| format!("truncating {shown}"))?;
    failpoint::hit(&format!("truncate {shown} after"));
    Ok(())
}

/// Overwrites part of a file in place, which needs no journal transaction unless the file grows.
/// The bytes are on disk when this returns, but a power cut may tear them.
pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
    use std::os::unix::fs::FileExt;
    let shown = path.display();
    failpoint::hit(&format!("overwrite {shown} before"));
    let write = |file: File| {
        let grows = offset + bytes.len() as u64 > file.metadata()?.len();
        file.write_all_at(bytes, offset)?;
        if grows {
            sync_file(&file)
        } else {
            fsync::sync_overwritten(&file)
        }
    };
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(write)
        .with_context(|| format!("writing {shown}"))?;
    failpoint::hit(&format!("overwrite {shown} after"));
    Ok(())
}

/// Writes `value` to a file in `/proc` or `/sys`.
pub fn write_kernel_file(path: &Path, value: &str) -> Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    file.and_then(|mut file| file.write_all(value.as_bytes()))
        .with_context(|| format!("writing {}", path.display()))
}

/// The directory that holds `path`, which is `.` for a bare name.
pub fn parent_dir(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Reads a file. An error names it.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("reading {}", path.display()))
}

/// Copies a file with its mode and owner. A missing source is not an error.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    let read = || Ok::<_, std::io::Error>((std::fs::read(from)?, std::fs::metadata(from)?));
    match read() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => {
            let (bytes, metadata) =
                result.with_context(|| format!("reading {}", from.display()))?;
            replace_like(to, &bytes, &metadata)
        }
    }
}

/// Reads a file that may have been edited by hand, as [`decode_lossless`] text; `None` if it does
/// not exist. An unreadable file is an error, so that the caller does not overwrite it.
pub fn read_editable(path: &Path) -> Result<Option<String>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        found => found
            .map(|bytes| Some(decode_lossless(&bytes)))
            .with_context(|| format!("reading {}", path.display())),
    }
}

/// Raw bytes are mapped to the last 256 code points of Unicode, which no real text uses.
const RAW_BYTE_BASE: u32 = 0x10_ff00;

/// Decodes a file whose parts may have different encodings. Each byte that is not UTF-8 becomes a
/// character of its own, so that [`encode_lossless`] gives back the file byte for byte.
pub fn decode_lossless(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for part in bytes.utf8_chunks() {
        text.push_str(part.valid());
        text.extend(
            part.invalid()
                .iter()
                .filter_map(|byte| char::from_u32(RAW_BYTE_BASE + u32::from(*byte))),
        );
    }
    text
}

/// The inverse of [`decode_lossless`]. The text may have been edited in between.
pub fn encode_lossless(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match u32::from(c)
            .checked_sub(RAW_BYTE_BASE)
            .and_then(|byte| u8::try_from(byte).ok())
        {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Adds a newline to a text that lacks a final one, so that a line can be appended.
pub fn ensure_final_newline(text: &mut String) {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
}

/// An anonymous file in `directory`, for data that must be measured before it is passed on. The
/// file disappears when it is closed.
pub fn anonymous_file(directory: &Path) -> Result<File> {
    let path = directory.join(format!(".scratch.cias-{}", std::process::id()));
    failpoint::hit("scratch before");
    let file = create_private(&path, OpenOptions::new().read(true))?;
    std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    failpoint::hit("scratch after");
    Ok(file)
}

fn replace_with(
    path: &Path,
    mode: u32,
    owner: Option<(u32, u32)>,
    fill: impl FnOnce(&mut File) -> Result<()>,
) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("write {shown} before"));

    let temporary = temporary_path(path);
    let written = write_temporary(&temporary, mode, fill)
        .and_then(|()| match owner {
            Some((user, group)) => std::os::unix::fs::chown(&temporary, Some(user), Some(group))
                .context("setting its owner"),
            None => Ok(()),
        })
        .and_then(|()| {
            std::fs::rename(&temporary, path).with_context(|| format!("renaming onto {shown}"))
        });
    if written.is_err() {
        // The first error is the one to report; the leftover may not even exist.
        let _ = std::fs::remove_file(&temporary);
    }
    written.with_context(|| format!("writing {shown}"))?;

    sync_parent_dir(path)?;
    failpoint::hit(&format!("write {shown} after"));
    Ok(())
}

/// As [`write()`], but skips a file that already has this content and mode. Returns whether it
/// wrote.
pub fn write_if_changed(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> Result<bool> {
    if has_content(path, bytes.as_ref(), mode) {
        return Ok(false);
    }
    write(path, bytes, mode)?;
    Ok(true)
}

/// Creates or removes an empty file, unless it is as wanted already.
pub fn set_marker(path: &Path, is_set: bool) -> Result<()> {
    match (is_set, path.exists()) {
        (true, false) => write(path, "", 0o644),
        (false, true) => remove(path),
        _ => Ok(()),
    }
}

/// As [`write()`], with `value` as indented JSON, for a file that people read too.
pub fn write_json(path: &Path, value: &impl Serialize, mode: u32) -> Result<()> {
    write(path, serde_json::to_string_pretty(value)? + "\n", mode)
}

/// Whether `path` is a plain file of `mode` that holds `bytes`.
pub fn has_content(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> bool {
    std::fs::read(path).is_ok_and(|found| found == bytes.as_ref())
        && std::fs::symlink_metadata(path)
            .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o7777 == mode)
}

/// Creates the directory `path` and its missing parents. Only `path` itself gets `mode`.
pub fn create_dir(path: &Path, mode: u32) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("mkdir {shown} before"));
    std::fs::create_dir_all(path)
        .map_err(|error| classify_write_error(path, error))
        .with_context(|| format!("making the directory {shown}"))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
        .with_context(|| format!("setting the mode of {shown}"))?;
    failpoint::hit(&format!("mkdir {shown} after"));
    Ok(())
}

/// Removes a file, so that a power cut does not bring it back. A missing one is not an error.
pub fn remove(path: &Path) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("remove {shown} before"));
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(classify_write_error(path, error))
                .with_context(|| format!("removing {shown}"));
        }
        Err(_) => {}
        Ok(()) => sync_removal(path),
    }
    failpoint::hit(&format!("remove {shown} after"));
    Ok(())
}

/// Renames a file within its file system, replacing any file at `to`.
pub fn rename(from: &Path, to: &Path) -> Result<()> {
    rename_unsynced(from, to)?;
    sync_parent_dir(to)
}

/// Moves the files with these `names` from one directory to another, with one sync for all. A power
/// cut may leave any of them unmoved.
pub fn move_all(names: &[String], from: &Path, to: &Path) -> Result<()> {
    for name in names {
        rename_unsynced(&from.join(name), &to.join(name))?;
    }
    match names.last() {
        Some(name) => sync_parent_dir(&to.join(name)),
        None => Ok(()),
    }
}

fn rename_unsynced(from: &Path, to: &Path) -> Result<()> {
    let shown = from.display();
    failpoint::hit(&format!("rename {shown} before"));
    std::fs::rename(from, to)
        .map_err(|error| classify_write_error(from, error))
        .with_context(|| format!("renaming {shown} to {}", to.display()))?;
    failpoint::hit(&format!("rename {shown} after"));
    Ok(())
}

/// Removes a directory recursively. A missing one is not an error.
pub fn remove_dir_all(path: &Path) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("remove {shown} before"));
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(classify_write_error(path, error))
                .with_context(|| format!("removing {shown}"));
        }
        Err(_) => {}
        Ok(()) => sync_removal(path),
    }
    failpoint::hit(&format!("remove {shown} after"));
    Ok(())
}

/// Removes a directory if it is empty. Anything else at `path`, or nothing, is fine.
pub fn remove_dir_if_empty(path: &Path) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("remove {shown} before"));
    if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
        std::fs::remove_dir(path).with_context(|| format!("removing {shown}"))?;
    }
    failpoint::hit(&format!("remove {shown} after"));
    Ok(())
}

pub fn set_owner(path: &Path, (user, group): (u32, u32)) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("give {shown} before"));
    std::os::unix::fs::chown(path, Some(user), Some(group))
        .with_context(|| format!("giving {shown} to the account {user}:{group}"))?;
    failpoint::hit(&format!("give {shown} after"));
    Ok(())
}

/// Makes `to` a hard link to the file at `from`, in the same file system.
pub fn hard_link(from: &Path, to: &Path) -> Result<()> {
    let shown = from.display();
    failpoint::hit(&format!("link {shown} before"));
    std::fs::hard_link(from, to).with_context(|| format!("linking {shown} to {}", to.display()))?;
    failpoint::hit(&format!("link {shown} after"));
    Ok(())
}

/// Creates `path` as a symbolic link to `target`.
pub fn symlink(path: &Path, target: &str) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("lead {shown} before"));
    std::os::unix::fs::symlink(target, path)
        .with_context(|| format!("linking {shown} to {target}"))?;
    failpoint::hit(&format!("lead {shown} after"));
    Ok(())
}

/// Takes an exclusive lock on `path` until the guard is dropped. If another process holds it, the
/// error is [`ErrorClass::TryLater`] with the message from `busy`.
pub fn try_lock(path: &Path, busy: impl FnOnce() -> String) -> Result<Flock<File>> {
    flock(path, FlockArg::LockExclusiveNonblock).map_err(|error| match error.downcast_ref() {
        Some(&Errno::EWOULDBLOCK) => ErrorClass::TryLater.error(busy()),
        _ => error,
    })
}

/// As [`try_lock()`], but waits for the other process. Use it only for locks that are held briefly.
pub fn lock_blocking(path: &Path) -> Result<Flock<File>> {
    flock(path, FlockArg::LockExclusive)
}

/// As [`lock_blocking()`], but several holders of this kind may have the lock together.
pub fn lock_shared(path: &Path) -> Result<Flock<File>> {
    flock(path, FlockArg::LockShared)
}

fn flock(path: &Path, how: FlockArg) -> Result<Flock<File>> {
    let shown = path.display();
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .with_context(|| format!("opening {shown}"))?;
    Flock::lock(file, how)
        .map_err(|(_, error)| error)
        .with_context(|| format!("locking {shown}"))
}

/// The process that holds a POSIX lock on this file, as daemons do while they run.
pub fn lock_holder(path: &Path) -> Option<Pid> {
    let holder = fcntl_getlk(File::open(path).ok()?, &FlockType::WriteLock.into())
        .ok()??
        .pid?;
    Some(Pid::from_raw(holder.as_raw_nonzero().get()))
}

/// Finds the holder of `file`'s lock in the text of `/proc/locks`, whose lines are
/// `1: FLOCK  ADVISORY  WRITE PID MAJOR:MINOR:INODE 0 EOF`. Waiters have `->` after the number.
pub fn parse_flock_holder(locks: &str, file: &Metadata) -> Option<u32> {
    let file_id = format!(
        "{:02x}:{:02x}:{}",
        major(file.dev()),
        minor(file.dev()),
        file.ino()
    );

    locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, locked_file, ..] = fields[..] else {
            return None;
        };
        if locked_file != file_id {
            return None;
        }
        // If the process has exited but a child still holds the lock, the kernel shows PID 0, and
        // `kill 0` would signal ourselves.
        pid.parse().ok().filter(|pid| *pid > 1)
    })
}

/// A failure is only logged: the file is gone, so the caller could not repeat the removal. Another
/// process may also have removed the directory by now.
fn sync_removal(path: &Path) {
    if let Err(error) = sync_parent_dir(path) {
        log::debug!("{error:#}");
    }
}

/// Makes a file durable that another program has written, with its name.
pub fn sync(path: &Path) -> Result<()> {
    File::open(path)
        .and_then(|file| sync_file(&file))
        .with_context(|| format!("syncing {}", path.display()))?;
    sync_parent_dir(path)
}

/// Makes the entries of the directory that contains `path` durable.
pub fn sync_parent_dir(path: &Path) -> Result<()> {
    let directory = parent_dir(path);
    match File::open(directory).and_then(|opened| sync_file(&opened)) {
        // Some file systems, such as VirtualBox's shared folders, cannot sync a directory.
        Err(error) if error.raw_os_error() == Some(Errno::EINVAL as i32) => Ok(()),
        synced => synced.with_context(|| format!("syncing the directory {}", directory.display())),
    }
}

/// The name is always the same, so that the next write removes what a power cut left behind.
fn temporary_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(
        ".{}.cias-new",
        path.file_name().unwrap_or_default().to_string_lossy()
    ))
}

fn write_temporary(
    temporary: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> Result<()>,
) -> Result<()> {
    let mut new = create_private(temporary, &mut OpenOptions::new())?;
    modes::set_mode(&new, mode)?;
    fill(&mut new)?;
    sync_file(&new).context("syncing it")
}

/// Creates a file that only its owner can read.
fn create_private(path: &Path, options: &mut OpenOptions) -> Result<File> {
    // Remove what a power cut may have left. If that fails, `create_new` reports it.
    let _ = std::fs::remove_file(path);
    options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("creating {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_replaces_content_and_mode_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        std::fs::write(&path, "old").unwrap();
        write(&path, "new", 0o600).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o7777,
            0o600
        );
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_in_mixed_encodings_round_trips_and_an_unreadable_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        assert_eq!(read_editable(&path).unwrap(), None);
        let mixed = [
            b"a M\xfcller\n",
            "b Müller\r\n".as_bytes(),
            b"\x80\xff\xe2\x82",
        ]
        .concat();
        std::fs::write(&path, &mixed).unwrap();
        let text = read_editable(&path).unwrap().unwrap();
        assert!(
            text.starts_with("a M") && text.contains("\nb Müller\r\n"),
            "{text}"
        );
        assert_eq!(encode_lossless(&text), mixed);
        assert_eq!(
            encode_lossless(&text.replace("ller\n", "ller c\n"))[..12],
            *b"a M\xfcller c\nb"
        );
        assert!(read_editable(directory.path()).is_err());
    }

    #[test]
    fn an_unchanged_file_is_not_written_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hosts");
        assert!(write_if_changed(&path, "a", 0o644).unwrap());
        assert!(!write_if_changed(&path, "a", 0o644).unwrap());
        assert!(write_if_changed(&path, "a", 0o600).unwrap());
    }

    #[test]
    fn a_failed_write_names_the_file_and_leaves_the_old_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        std::fs::create_dir(&path).unwrap();
        let error = write(&path, "x", 0o644).unwrap_err();
        assert!(format!("{error:#}").contains("taken"), "{error:#}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
