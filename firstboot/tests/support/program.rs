//! Writes the programs that a test starts.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Writes an executable file.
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

/// Writes executable files into `dir`, using a child process.
///
/// If this process wrote them, a child that another test forks at that moment would hold them open
/// for writing until its `exec`, and running them would fail with "Text file busy". Each file
/// is renamed into place, because a daemon of the test may run it at any moment.
#[allow(
    clippy::unwrap_used,
    reason = "a test that cannot set its machine up must stop"
)]
pub fn write_all<'p>(dir: &Path, programs: impl IntoIterator<Item = (&'p str, impl AsRef<[u8]>)>) {
    let stage = dir.join(".new");
    let ready = stage.join(".ready");
    fs::create_dir_all(&ready).unwrap();
    let mut install = Command::new("/usr/bin/install");
    install.args(["-m", "755", "-t"]).arg(&ready);
    for (name, content) in programs {
        fs::write(stage.join(name), content).unwrap();
        install.arg(stage.join(name));
    }
    assert!(
        install.status().unwrap().success(),
        "writing into {}",
        dir.display()
    );

    for program in fs::read_dir(ready).unwrap() {
        let program = program.unwrap();
        fs::rename(program.path(), dir.join(program.file_name())).unwrap();
    }
    fs::remove_dir_all(stage).unwrap();
}
