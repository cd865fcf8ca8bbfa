//! How a command of root begins on a node: its folders, its log and its runner.

use std::path::Path;

use anyhow::{Context, Result};

use super::files;
use super::log::Log;
use super::runner::Host;
use super::system::{Sysroot, System};

/// The folder of locks and other files that end with the boot.
const RUN: &str = "/run/cias";

/// Does `work` as root, with a log in `file`, which also gets the error if there is one. `command` is what a
/// person types.
pub fn logged<T>(
    root: &Sysroot,
    command: &str,
    file: &str,
    work: impl FnOnce(&System) -> Result<T>,
) -> Result<T> {
    root.needs_root(command)?;
    files::make_folder(&root.path(RUN), 0o755)?;
    // Services must end also where the disk is read-only after an error.
    let log = open(&root.path(file)).unwrap_or_else(|error| {
        let log = Log::stderr();
        log.say(&format!("warning: {error:#}"));
        log
    });
    let host = Host::new(|line| log.note(line));
    let result = work(&System {
        root: root.clone(),
        runner: &host,
        log: &log,
    });
    if let Err(error) = &result {
        log.note(&format!("error: {command}: {error:#}"));
    }
    result
}

fn open(path: &Path) -> Result<Log> {
    files::make_folder(path.parent().context("a log has a folder")?, 0o755)?;
    Log::to_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn what_went_wrong_stands_in_the_log() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let root = tree.root();
        let run =
            |result: Result<u8>| logged(&root, "cias test", "/var/log/cias/x.log", |_| result);
        assert_eq!(run(Ok(7)).unwrap(), 7);
        assert!(run(Err(anyhow::anyhow!("no"))).is_err());
        assert!(
            root.text("/var/log/cias/x.log")
                .unwrap()
                .ends_with("error: cias test: no\n")
        );
        assert!(root.has(RUN));
    }

    #[test]
    fn without_a_log_the_work_is_done_all_the_same() {
        let tree = Tree::from_text("/var/log = no folder\n");
        let done = logged(&tree.root(), "cias test", "/var/log/cias/x.log", |_| Ok(7));
        assert_eq!(done.unwrap(), 7);
    }
}
