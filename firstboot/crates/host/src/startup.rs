//! Checks what the program itself needs from the machine, before anything else runs.
//!
//! On kernel 2.6.32 the standard library reads its hash keys from `/dev/urandom`, and reopens
//! closed standard streams from `/dev/null`. Without them it would panic with a message that names
//! neither.

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};

use super::outcome::ErrorClass;
use super::proc_link;

const REQUIRED_PATHS: [(&str, &str); 3] = [
    ("/proc/self", "mount it with `mount -t proc proc /proc`"),
    ("/dev/null", "make it with `mknod -m 666 /dev/null c 1 3`"),
    (
        "/dev/urandom",
        "make it with `mknod -m 444 /dev/urandom c 1 9`",
    ),
];

pub fn check_environment() -> Result<()> {
    for (path, remedy) in REQUIRED_PATHS {
        if !Path::new(path).exists() {
            return Err(ErrorClass::Failed.error(format!(
                "{path} is missing and cias-firstboot needs it: {remedy}"
            )));
        }
    }
    Ok(())
}

/// Whether this process's executable has been replaced, as by an upgrade.
pub fn is_executable_replaced() -> bool {
    is_target_deleted(Path::new("/proc/self/exe"))
}

/// Runs the program that has replaced this one, in this process and with these `arguments`. Returns
/// only if that fails.
pub fn execute_replacement(arguments: &[OsString]) -> Result<Infallible> {
    let program = proc_link::target(Path::new("/proc/self/exe")).context("finding this program")?;
    let mut line = vec![CString::new(program.as_os_str().as_bytes())?];
    for argument in arguments {
        line.push(CString::new(argument.as_bytes())?);
    }
    nix::unistd::execv(&line[0], &line).with_context(|| format!("running {}", program.display()))
}

/// Whether the target of this proc(5) link has been deleted or replaced.
pub fn is_target_deleted(link: &Path) -> bool {
    let has_no_name = std::fs::metadata(link).is_ok_and(|file| file.nlink() == 0);
    // A hard link, as some backups make, keeps the count above 0.
    let is_marked = std::fs::read_link(link).ok() != proc_link::target(link);
    has_no_name || is_marked
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::path::PathBuf;
    use std::process::{self, Stdio};

    use super::*;

    #[test]
    fn a_program_that_was_replaced_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("program");
        let new = directory.path().join("new");
        for path in [&old, &new] {
            // Another test's child could inherit a file that we write, and keep it from running.
            let copied = process::Command::new("cp")
                .arg("/bin/sh")
                .arg(path)
                .status();
            assert!(copied.unwrap().success());
        }
        let mut child = process::Command::new(&old)
            .args(["-c", "echo; read line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // `spawn` can return before the link names the new program.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        let link = PathBuf::from(format!("/proc/{}/exe", child.id()));
        let before = is_target_deleted(&link);
        // dpkg replaces a program like this.
        std::fs::rename(&new, &old).unwrap();
        let after = is_target_deleted(&link);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((before, after), (false, true));
    }

    #[test]
    fn a_deleted_file_is_noticed_by_its_link_count_or_by_the_mark_of_openvz() {
        use std::os::fd::AsRawFd;
        let deleted = tempfile::tempfile().unwrap();
        let unmarked = format!("/proc/self/fd/{}", deleted.as_raw_fd());

        for text in [&unmarked, " (deleted)/usr/sbin/cias-firstboot"] {
            let directory = tempfile::tempdir().unwrap();
            let link = directory.path().join("exe");
            crate::files::symlink(&link, text).unwrap();
            assert!(is_target_deleted(&link), "{text:?}");
        }
    }
}
