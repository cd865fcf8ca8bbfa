//! The work directory of a build. It is next to the output, so that the last step is a rename. Only
//! this user can read it, and it is removed on drop.

use std::fs::{File, OpenOptions, Permissions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::io::{quote, runner, stdout_image};

/// Messages that mean a full disk. Sources: glibc, errno(3); xorriso, before it begins to write.
const DISK_FULL_MESSAGES: [&str; 3] = [
    "No space left on device",
    "Disk quota exceeded",
    "exceeds free space on media",
];

/// Refuses an output that must not be replaced: one of the `inputs`, a device, a link, or any file
/// without `force`. Also refuses one whose directory is missing.
pub(crate) fn require_replaceable<'a>(
    out: &Path,
    force: bool,
    inputs: impl Iterator<Item = &'a PathBuf>,
) -> Result<()> {
    let shown = out.display();
    let Ok(metadata) = out.symlink_metadata() else {
        return require_parent_directory("--out", out);
    };
    if metadata.is_dir() {
        return Err(ErrorClass::Refused.error(format!(
            "{shown} is a directory; give --out a file's name in it"
        )));
    }
    refuse_special_file(out)?;

    if !force {
        return Err(exists_error(out));
    }
    for input in inputs {
        let is_same_file = |input: std::fs::Metadata| {
            (input.dev(), input.ino()) == (metadata.dev(), metadata.ino())
        };
        if input.metadata().is_ok_and(is_same_file) {
            return Err(ErrorClass::Refused.error(format!(
                "{shown} is the same file as {}, which is read; choose another --out",
                input.display()
            )));
        }
    }
    Ok(())
}

/// Refuses an output that is a device, a pipe, a socket or a link. Outputs are renamed into place,
/// which would remove such a file instead of writing to it.
pub(crate) fn refuse_special_file(out: &Path) -> Result<()> {
    let Ok(metadata) = out.symlink_metadata() else {
        return Ok(());
    };
    let description = match metadata.file_type() {
        kind if kind.is_file() || kind.is_dir() => return Ok(()),
        kind if kind.is_symlink() => "a symbolic link",
        kind if kind.is_fifo() => "a pipe",
        kind if kind.is_socket() => "a socket",
        kind if kind.is_block_device() => "a drive (`write` copies an ISO to one)",
        _ => "a device",
    };

    Err(ErrorClass::Refused.error(format!(
        "{} is no plain file but {description}, and is never replaced; choose another name",
        quote::shown(out)
    )))
}

/// Refuses an output whose directory is missing. `option` is the one that names the output.
pub(crate) fn require_parent_directory(option: &str, out: &Path) -> Result<()> {
    let Some(directory) = out.parent() else {
        return Ok(());
    };
    if directory.as_os_str().is_empty() || directory.is_dir() {
        return Ok(());
    }

    Err(ErrorClass::BadInput.error(format!(
        "{option}: there is no directory {}: make it with `mkdir -p {}`, or name another",
        quote::shown(directory),
        quote::path(directory)
    )))
}

/// Creates a file that only this user can read. It must not exist.
pub(crate) fn create_private_file(path: &Path) -> std::io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn exists_error(out: &Path) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "{} exists already; give --force to replace it",
        out.display()
    ))
}

/// Calls `work` with a work directory next to `out`, and removes that directory afterwards.
pub(crate) fn with_workdir<T>(
    out: &Path,
    interrupt: &Interrupt,
    work: impl FnOnce(&WorkDir) -> Result<T>,
) -> Result<T> {
    let workdir = WorkDir::new(out)?;
    let result = work(&workdir).map_err(|error| workdir.disk_full_error(&error).unwrap_or(error));

    if let Err(cleanup_error) = workdir.close() {
        let cleanup_error = format!("{cleanup_error:#}");
        // The error of the work is the root cause, so it comes last in the chain.
        return Err(match result {
            Ok(_) => anyhow!(cleanup_error),
            Err(error) => error.context(cleanup_error),
        });
    }

    runner::blame_interruption(result, interrupt)
}

#[derive(Debug)]
pub(crate) struct WorkDir {
    /// Removes everything when dropped.
    temp_dir: TempDir,
    /// The path of the image that is being written.
    pub(crate) image_path: PathBuf,
    /// That image, open for reading and writing.
    pub(crate) image_file: File,
    /// A directory for the files to be added.
    pub(crate) staging_dir: PathBuf,
    /// Advice on how to make the build use another file system.
    relocation_hint: &'static str,
}

impl WorkDir {
    /// Creates a work directory next to `out`, or among the temporary files if `out` is standard
    /// output.
    fn new(out: &Path) -> Result<Self> {
        let (parent, elsewhere) = if stdout_image::is_stdout(out) {
            let hint = "name another directory in the variable TMPDIR";
            (stdout_image::temp_dir(), hint)
        } else {
            (files::parent_dir(out).to_owned(), "choose another --out")
        };

        let making = || format!("making a temporary directory in {}", parent.display());
        let parent = parent.canonicalize().with_context(making)?;
        let directory = tempfile::Builder::new()
            .prefix(".cias-build-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .with_context(making)?;

        let image = directory.path().join("image.iso");
        let stage = directory.path().join("stage");
        let file = create_private_file(&image).with_context(making)?;
        files::create_dir(&stage, 0o700)?;
        Ok(Self {
            temp_dir: directory,
            image_path: image,
            image_file: file,
            staging_dir: stage,
            relocation_hint: elsewhere,
        })
    }

    /// Syncs the image and moves it to `out`, or sends it to standard output. Without `force` an
    /// existing `out` is an error, even one that was created during the build.
    pub(crate) fn publish(&self, out: &Path, force: bool, interrupt: &Interrupt) -> Result<()> {
        if stdout_image::is_stdout(out) {
            return stdout_image::send(&self.image_file, interrupt);
        }
        self.image_file
            .sync_all()
            .with_context(|| format!("syncing {}", self.image_path.display()))?;

        // The last chance to stop: after the rename the new image is in place.
        interrupt.check()?;
        refuse_special_file(out)?;
        let moved = if force {
            std::fs::rename(&self.image_path, out)
        } else {
            self.rename_if_free(out)?
        };
        moved.with_context(|| format!("renaming the image to {}", out.display()))?;
        files::sync_parent_dir(out)
    }

    /// Renames the image unless `out` exists. The inner result is that of the rename itself.
    fn rename_if_free(&self, out: &Path) -> Result<std::io::Result<()>> {
        match rustix::fs::renameat_with(CWD, &self.image_path, CWD, out, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => Err(exists_error(out)),
            // This file system or kernel can't check and rename in one step, so do it in two.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => match out.symlink_metadata() {
                Ok(_) => Err(exists_error(out)),
                Err(_) => Ok(std::fs::rename(&self.image_path, out)),
            },
            moved => Ok(moved.map_err(Into::into)),
        }
    }

    /// A clearer error for `error`, if that means that the disk is full.
    fn disk_full_error(&self, error: &anyhow::Error) -> Option<anyhow::Error> {
        let text = format!("{error:#}");
        if !DISK_FULL_MESSAGES
            .iter()
            .any(|message| text.contains(message))
        {
            return None;
        }

        let parent = self
            .temp_dir
            .path()
            .parent()
            .unwrap_or(Path::new("/"))
            .display();
        Some(ErrorClass::Failed.error(format!(
            "{error}: {parent}: the disk is full; free some space there or {}",
            self.relocation_hint
        )))
    }

    /// Removes the work directory. Dropping does so, too, but can't report a failure.
    fn close(self) -> Result<()> {
        // On NFS and FUSE a deleted file that is still open stays in its directory under another
        // name.
        drop(self.image_file);
        let path = self.temp_dir.path().to_owned();
        self.temp_dir.close().with_context(|| {
            format!(
                "removing {}, which may hold secrets: remove it yourself",
                path.display()
            )
        })
    }
}
