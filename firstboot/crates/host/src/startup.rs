//! Checks what the program itself needs from the machine, before anything else runs.
//!
//! On kernel 2.6.32 the standard library reads its hash keys from `/dev/urandom`, and reopens
//! closed standard streams from `/dev/null`. Without them it would panic with a message that names
//! neither.

use std::path::Path;

use anyhow::Result;

use super::outcome::ErrorClass;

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

/// Whether the target of this proc(5) link has been deleted or replaced.
fn is_target_deleted(link: &Path) -> bool {
    use std::os::unix::ffi::OsStrExt;
    std::fs::read_link(link)
        .is_ok_and(|target| target.as_os_str().as_bytes().ends_with(b" (deleted)"))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn a_program_that_was_replaced_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("program");
        let new = directory.path().join("new");
        for path in [&old, &new] {
            std::fs::copy("/bin/sleep", path).unwrap();
        }
        let mut child = std::process::Command::new(&old).arg("60").spawn().unwrap();
        let link = PathBuf::from(format!("/proc/{}/exe", child.id()));
        let before = is_target_deleted(&link);
        // dpkg replaces a program like this.
        std::fs::rename(&new, &old).unwrap();
        let after = is_target_deleted(&link);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((before, after), (false, true));
    }
}
