//! `lab --record`: copies what CIAS stores on the servers in containers, so that later releases can
//! prove that they read it.
//!
//! Many records exist only during an operation, and others are empty most of the time. So the
//! recorder polls, and keeps the longest content that each file has had.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use cias_host::files;
use walkdir::WalkDir;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where a server has files of CIAS.
const LOCAL_PATHS: &[&str] = &[
    "etc/cias",
    "var/lib/cias",
    "var/lib/mfs/history.json",
    "data/disk1/cias-recovery",
];
const SHARED_PATHS: &[&str] = &["etc/pve/priv/cias", "etc/pve/nodes"];

/// Runs `work`, and meanwhile copies each server's files below its host name in `directory`, and
/// those on pmxcfs below `cluster`.
pub fn record_during(directory: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    ensure!(
        !directory.exists(),
        "{} exists: record into a new directory",
        directory.display()
    );

    let has_ended = AtomicBool::new(false);
    let recording = std::thread::scope(|scope| {
        let poller = scope.spawn(|| {
            let mut recording = Recording::default();
            while !has_ended.load(Ordering::Relaxed) {
                for root in server_roots() {
                    recording.add_server(&root);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            recording
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        has_ended.store(true, Ordering::Relaxed);
        let recording = poller.join();
        match (outcome, recording) {
            (Ok(outcome), Ok(recording)) => outcome.map(|()| recording),
            _ => Err(anyhow!("the run has panicked, so nothing is recorded")),
        }
    })?;
    recording.write(directory)
}

/// The longest content of each file, by its path on a server and by that server's name.
#[derive(Default)]
struct Recording(BTreeMap<(PathBuf, String), Vec<u8>>);

impl Recording {
    /// A file that cannot be read now, as during a boot, is read at a later poll.
    fn add_server(&mut self, root: &Path) {
        let Ok(host) = fs::read_to_string(root.join("etc/hostname")) else {
            return;
        };
        for (owner, paths) in [(host.trim(), LOCAL_PATHS), ("cluster", SHARED_PATHS)] {
            let entries = paths
                .iter()
                .flat_map(|path| WalkDir::new(root.join(path)))
                .flatten();
            for entry in entries.filter(|entry| entry.file_type().is_file()) {
                if let Ok(path) = entry.path().strip_prefix(root)
                    && is_stored_data(path)
                    && let Ok(content) = fs::read(entry.path())
                {
                    let key = (path.to_owned(), owner.to_owned());
                    let longest = self.0.entry(key).or_default();
                    if content.len() >= longest.len() {
                        *longest = content;
                    }
                }
            }
        }
    }

    /// Writes a file that several servers have alike only for the first of them.
    fn write(&self, directory: &Path) -> Result<()> {
        ensure!(
            !self.0.is_empty(),
            "nothing is recorded: no server in a container has run"
        );
        let mut written = BTreeSet::new();
        for ((path, owner), content) in &self.0 {
            if written.insert((path, content)) {
                let copy = directory.join(owner).join(path);
                files::create_dir(copy.parent().unwrap_or(directory), 0o755)?;
                files::write(&copy, content, 0o644)?;
            }
        }
        Ok(())
    }
}

/// Whether the file at `path` has a format of CIAS, and is complete.
fn is_stored_data(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let has = |parts: &[&str]| parts.iter().any(|part| path.contains(part));

    let is_of_proxmox = has(&["/saved/", "/files-"]) || (has(&["pve/nodes/"]) && !has(&["/cias"]));
    let is_package = has(&[".deb", "/repack/"]);
    let is_lock = ["lock", "/look"].iter().any(|end| path.ends_with(end));
    let is_being_written = has(&[".tmp.", ".cias-new"]);
    let is_beside_bundle = has(&["cias-recovery/"]) && !path.ends_with("/bundle");
    !(is_of_proxmox || is_beside_bundle || is_package || is_lock || is_being_written)
}

/// The root directories of the containers that this process has started.
fn server_roots() -> Vec<PathBuf> {
    let mut roots = Vec::new();
    let mut to_visit = vec![std::process::id().to_string()];
    while let Some(pid) = to_visit.pop() {
        let process = Path::new("/proc").join(pid);
        let name = fs::read_to_string(process.join("comm")).unwrap_or_default();
        if ["init\n", "systemd\n"].contains(&name.as_str()) {
            roots.push(process.join("root"));
            continue;
        }

        let threads = fs::read_dir(process.join("task")).into_iter().flatten();
        for thread in threads.flatten() {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            to_visit.extend(children.split_whitespace().map(str::to_owned));
        }
    }
    roots
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn each_file_of_cias_is_kept_once_with_its_longest_content() {
        let mut recording = Recording::default();
        for server in [
            "/etc/hostname = a\n/etc/cias/site.toml = x\n/var/lib/cias/moves.json = long\n\
             /var/lib/cias/next.deb = x\n/etc/pve/nodes/a/cias.json = x\n/etc/pve/nodes/a/pve-ssl.key = x\n",
            "/etc/hostname = a\n/var/lib/cias/moves.json = {}\n\
             /data/disk1/cias-recovery/1f/bundle = x\n/data/disk1/cias-recovery/1f/bundle.previous = x\n",
            "/etc/hostname = b\n/etc/cias/site.toml = x\n/var/lib/cias/moves.json = other\n",
        ] {
            recording.add_server(Tree::from_text(server).path());
        }

        let out = Tree::from_text("");
        recording.write(out.path()).unwrap();

        let entries = WalkDir::new(out.path()).sort_by_file_name().into_iter();
        let found: Vec<String> = entries
            .filter_map(|entry| {
                let path = entry.unwrap().into_path();
                let text = fs::read_to_string(&path).ok()?;
                let path = path.strip_prefix(out.path()).unwrap();
                Some(format!("{} = {}", path.display(), text.trim()))
            })
            .collect();
        assert_eq!(
            found,
            [
                "a/data/disk1/cias-recovery/1f/bundle = x",
                "a/etc/cias/site.toml = x",
                "a/var/lib/cias/moves.json = long",
                "b/var/lib/cias/moves.json = other",
                "cluster/etc/pve/nodes/a/cias.json = x",
            ]
        );
    }
}
