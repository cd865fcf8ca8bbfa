//! Guards against file systems without Unix modes, such as that of a USB drive: `chmod` has no
//! effect there, so everybody could read the secrets.

use std::fs::{File, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result};
use rustix::fs::{StatFs, fstatfs, statfs};

use super::outcome::ErrorClass;
use super::quote;

/// File systems by their statfs(2) magic. Sources: Linux `include/uapi/linux/magic.h`,
/// `fs/ntfs3/super.c`, `fs/smb/client/cifsglob.h` and `fs/vboxsf/super.c`. ntfs-3g shows up as
/// FUSE.
const MODELESS_FILE_SYSTEMS: [(u32, &str); 10] = [
    (0x0000_4d44, "FAT"),
    (0x2011_bab0, "exFAT"),
    (0x5346_544e, "NTFS"),
    (0x7366_746e, "NTFS"),
    (0x6573_5546, "FUSE (as NTFS by ntfs-3g)"),
    (0x0102_1997, "9p (as a drive of Windows)"),
    (0x0000_517b, "an SMB share"),
    (0xff53_4d42, "an SMB share"),
    (0xfe53_4d42, "an SMB share"),
    (0x786f_4256, "a shared folder of VirtualBox"),
];

/// The name of the file system, if it is one that may lack modes.
fn modeless_name(number: u32) -> Option<&'static str> {
    MODELESS_FILE_SYSTEMS
        .iter()
        .find(|(known, _)| *known == number)
        .map(|(_, name)| *name)
}

fn modeless_name_of(found: &StatFs) -> Option<&'static str> {
    modeless_name(u32::try_from(found.f_type & 0xffff_ffff).ok()?)
}

/// Advice on making the file at `path` readable by its owner only.
pub fn privacy_advice(path: &Path) -> String {
    advice_for(
        path,
        statfs(path).ok().and_then(|found| modeless_name_of(&found)),
    )
}

fn advice_for(path: &Path, file_system: Option<&str>) -> String {
    match file_system {
        None => format!("run `chmod 600 {}`", quote::path(path)),
        Some(file_system) => format!(
            "it lies on {file_system}, where `chmod` may change nothing; copy it to a file system of Linux, such as your home \
             directory, and run `chmod 600` there"
        ),
    }
}

/// Sets the mode of a new file. Refuses if the mode is private but others could still read the
/// file.
pub fn set_mode(file: &File, mode: u32) -> Result<()> {
    let chmod_result = file.set_permissions(Permissions::from_mode(mode));
    let actual_mode = file.metadata().context("reading its mode")?.mode() & 0o777;
    let file_system = fstatfs(file.as_fd())
        .ok()
        .and_then(|stat| modeless_name_of(&stat));
    check_privacy(mode, actual_mode, file_system)?;

    // On a file system without modes a failed `chmod` does not matter, since the result is
    // acceptable.
    if file_system.is_some() {
        return Ok(());
    }
    chmod_result.context("setting its mode")
}

/// Lets only its owner read a file that is about to get secrets, or refuses. A drive or a pipe stays
/// as it is.
pub fn make_private(file: &File) -> Result<()> {
    let metadata = file.metadata().context("reading its mode")?;
    let is_shared = metadata.mode() & 0o077 != 0;
    if !metadata.is_file() || !is_shared {
        return Ok(());
    }

    match set_mode(file, 0o600) {
        Err(error) if ErrorClass::of(&error) != ErrorClass::Refused => {
            Err(ErrorClass::Refused.error(format!(
                "it would hold secrets, and others could read it ({error:#}); use a file that you own"
            )))
        }
        result => result,
    }
}

/// `found` is the mode that a file has after `wanted` was set.
fn check_privacy(wanted: u32, found: u32, file_system: Option<&str>) -> Result<()> {
    let Some(file_system) = file_system else {
        return Ok(());
    };
    let is_shared = |mode: u32| mode & 0o077 != 0;
    if is_shared(wanted) || !is_shared(found) {
        return Ok(());
    }

    Err(ErrorClass::Refused.error(format!(
        "it holds secrets, and others could read it: {file_system} keeps no modes (found {found:04o}, wanted {wanted:04o}); choose a \
         place on a file system of Linux, or mount this one for yourself alone (umask=077)"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_that_others_could_read_are_refused_and_the_file_system_is_named() {
        for (wanted, found, kind, refused) in [
            (0o600, 0o755, Some("FAT"), true),
            (0o600, 0o777, Some("an SMB share"), true),
            // Mounted with umask=077.
            (0o600, 0o700, Some("FAT"), false),
            (0o644, 0o755, Some("FAT"), false),
            (0o600, 0o600, None, false),
        ] {
            let result = check_privacy(wanted, found, kind);
            assert_eq!(result.is_err(), refused, "{wanted:o} {found:o} {kind:?}");
            if let Err(error) = result {
                assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
                assert!(error.to_string().contains(kind.unwrap()), "{error}");
            }
        }
    }

    #[test]
    fn chmod_is_the_advice_where_it_helps() {
        let path = Path::new("/media/my stick/site.toml");
        assert_eq!(
            advice_for(path, None),
            "run `chmod 600 '/media/my stick/site.toml'`"
        );
        for (number, name) in [
            (0x4d44, "FAT"),
            (0x6573_5546, "ntfs-3g"),
            (0x0102_1997, "9p"),
            (0xfe53_4d42, "SMB"),
        ] {
            let text = advice_for(path, modeless_name(number));
            assert!(
                text.contains(name) && text.contains("home directory"),
                "{text}"
            );
        }
        // ext4, tmpfs, btrfs.
        assert!(
            [0xef53, 0x0102_1994, 0x9123_683e]
                .into_iter()
                .all(|number| modeless_name(number).is_none())
        );
    }
}
