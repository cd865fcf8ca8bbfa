//! Sets up the runtime directory, the log and the runner for a command that needs root.

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::logging::{self, LogScope};
use cias_host::system::{Sysroot, System};

use crate::programs;

/// Locks and other files that do not survive a reboot.
const RUN_DIR: &str = "/run/cias";

/// Runs `work` as root, logging to `log_file`, which also records the error if it fails. `command`
/// is what the user typed.
pub fn logged<T>(
    root: &Sysroot,
    command: &str,
    log_file: &str,
    work: impl FnOnce(&System) -> Result<T>,
) -> Result<T> {
    root.require_root(command)?;
    files::create_dir(&root.path(RUN_DIR), 0o755)?;

    // Go on without a log: services must stop even if an error has made the disk read-only.
    let _log = open_log(&root.path(log_file)).inspect_err(|error| log::warn!("{error:#}"));

    let result = work(&System::new(root.clone(), &programs::runner()));
    if let Err(error) = &result {
        logging::record_error(&format!("{command}: {error:#}"));
    }
    result
}

/// As [`logging::to_file`], but creates the file's directory first.
pub fn open_log(path: &Path) -> Result<LogScope> {
    files::create_dir(
        path.parent().context("a log file needs a directory")?,
        0o755,
    )?;
    logging::to_file(path)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn an_error_is_recorded_in_the_log() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let root = tree.root();
        let run =
            |result: Result<u8>| logged(&root, "cias test", "/var/log/cias/x.log", |_| result);
        assert_eq!(run(Ok(7)).unwrap(), 7);
        assert!(run(Err(anyhow::anyhow!("no"))).is_err());
        assert!(
            root.read_text("/var/log/cias/x.log")
                .unwrap()
                .ends_with("error: cias test: no\n")
        );
        assert!(root.exists(RUN_DIR));
    }

    #[test]
    fn without_a_log_the_work_is_done_all_the_same() {
        let tree = Tree::from_text("/var/log = no directory\n");
        let done = logged(&tree.root(), "cias test", "/var/log/cias/x.log", |_| Ok(7));
        assert_eq!(done.unwrap(), 7);
    }
}
