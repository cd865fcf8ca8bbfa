//! Writes the programs that a test starts.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Writes one that may be run.
#[allow(
    clippy::unwrap_used,
    reason = "a test that cannot set its machine up must stop"
)]
pub fn write(path: &Path, content: impl AsRef<[u8]>) {
    write_all(
        path.parent().unwrap(),
        [(path.file_name().unwrap().to_str().unwrap(), content)],
    );
}

/// Writes several into `folder`, by a process of its own.
///
/// If this process wrote them, a child that another test starts in the same moment would hold a file open for writing until it has
/// become its program, and the kernel starts no program that is open for writing ("Text file busy").
#[allow(
    clippy::unwrap_used,
    reason = "a test that cannot set its machine up must stop"
)]
pub fn write_all<'p>(
    folder: &Path,
    programs: impl IntoIterator<Item = (&'p str, impl AsRef<[u8]>)>,
) {
    let stage = folder.join(".new");
    fs::create_dir_all(&stage).unwrap();
    let mut install = Command::new("/usr/bin/install");
    install.args(["-m", "755", "-t"]).arg(folder);
    for (name, content) in programs {
        fs::write(stage.join(name), content).unwrap();
        install.arg(stage.join(name));
    }
    assert!(
        install.status().unwrap().success(),
        "writing into {}",
        folder.display()
    );
    fs::remove_dir_all(stage).unwrap();
}
