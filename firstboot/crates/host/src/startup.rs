//! What the program itself needs from the machine, looked at before anything else.
//!
//! On 2.6.32 the standard library takes its hash keys from `/dev/urandom` and closed standard streams from
//! `/dev/null`; without them it would end in a panic that names neither.

use std::path::Path;

use anyhow::Result;

use super::outcome::Class;

const NEEDED: [(&str, &str); 3] = [
    ("/proc/self", "mount it with `mount -t proc proc /proc`"),
    ("/dev/null", "make it with `mknod -m 666 /dev/null c 1 3`"),
    (
        "/dev/urandom",
        "make it with `mknod -m 444 /dev/urandom c 1 9`",
    ),
];

/// Is everything there that the program needs?
pub fn check() -> Result<()> {
    for (path, way_out) in NEEDED {
        if !Path::new(path).exists() {
            return Err(Class::Failed.error(format!(
                "{path} is missing and cias-firstboot needs it: {way_out}"
            )));
        }
    }
    Ok(())
}

/// Was the program of this process replaced, as by an upgrade?
pub fn is_replaced() -> bool {
    is_gone(Path::new("/proc/self/exe"))
}

/// Was the file that this link of proc(5) leads to deleted or replaced?
fn is_gone(link: &Path) -> bool {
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
        let folder = tempfile::tempdir().unwrap();
        let old = folder.path().join("program");
        let new = folder.path().join("new");
        for path in [&old, &new] {
            std::fs::copy("/bin/sleep", path).unwrap();
        }
        let mut child = std::process::Command::new(&old).arg("60").spawn().unwrap();
        let link = PathBuf::from(format!("/proc/{}/exe", child.id()));
        let before = is_gone(&link);
        // dpkg replaces a program like this.
        std::fs::rename(&new, &old).unwrap();
        let after = is_gone(&link);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((before, after), (false, true));
    }
}
