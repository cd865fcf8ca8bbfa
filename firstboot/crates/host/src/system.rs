//! The machine that code acts on: its file system and its command runner.
//!
//! Tests substitute a directory for `/`, and a fake for the runner.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};

use super::files;
use super::outcome::ErrorClass;
use super::runner::Runner;

type FileCache = Mutex<BTreeMap<PathBuf, Vec<u8>>>;

/// The tree that absolute paths are looked up in: `/` on a node, a fixture in a test.
#[derive(Clone, Debug)]
pub struct Sysroot {
    base: PathBuf,
    /// A directory that appears to be missing.
    hidden: Option<&'static str>,
    /// The files that a [caching](Self::caching) view has read.
    cache: Option<Arc<FileCache>>,
}

impl Sysroot {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            base: root.into(),
            hidden: None,
            cache: None,
        }
    }

    /// A view in which the directory `hidden` is missing, for use while its file system hangs.
    #[must_use]
    pub fn hiding(&self, hidden: &'static str) -> Self {
        Self {
            hidden: Some(hidden),
            ..self.clone()
        }
    }

    /// A view that reads each file only once, for a computation that changes nothing and awaits no
    /// change. Directories and missing files are looked up each time.
    #[must_use]
    pub fn caching(&self) -> Self {
        Self {
            cache: Some(Arc::default()),
            ..self.clone()
        }
    }

    /// Undoes [`Self::caching`].
    #[must_use]
    pub fn uncached(&self) -> Self {
        Self {
            cache: None,
            ..self.clone()
        }
    }

    fn read(&self, absolute: &str) -> io::Result<Vec<u8>> {
        let path = self.path(absolute);
        let Some(cache) = &self.cache else {
            return std::fs::read(path);
        };
        let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
        if !cache.contains_key(&path) {
            cache.insert(path.clone(), std::fs::read(&path)?);
        }
        Ok(cache[&path].clone())
    }

    /// Whether this is the real `/` rather than a test's directory.
    pub fn is_real(&self) -> bool {
        self.base == Path::new("/")
    }

    /// Fails for users other than root, unless this is a test's directory.
    pub fn require_root(&self, command: &str) -> Result<()> {
        if self.is_real() && !nix::unistd::geteuid().is_root() {
            return Err(ErrorClass::Failed.error(format!(
                "`{command}` was not started by root, and needs root's rights: use su or sudo"
            )));
        }
        Ok(())
    }

    /// Resolves an absolute path such as `/etc/hosts` in this tree.
    pub fn path(&self, absolute: &str) -> PathBuf {
        let base = match self.hidden {
            // `/dev/null` is not a directory, so nothing exists below it.
            Some(hidden) if Path::new(absolute).starts_with(hidden) => self.base.join("dev/null"),
            _ => self.base.clone(),
        };
        base.join(absolute.trim_start_matches('/'))
    }

    /// The trimmed text of a file, or `None` if it is missing or unreadable, as the sysfs
    /// attributes of a NIC that is down are.
    pub fn read_trimmed(&self, absolute: &str) -> Option<String> {
        let text = self.read(absolute).ok()?;
        Some(String::from_utf8_lossy(&text).trim().to_owned())
    }

    /// Reads a required file through [`files::decode_lossless`], so that a comment in Latin-1 does
    /// no harm.
    pub fn read_text(&self, absolute: &str) -> Result<String> {
        let bytes = self
            .read(absolute)
            .with_context(|| format!("reading {absolute}"))?;
        Ok(files::decode_lossless(&bytes))
    }

    /// Like [`Self::read_text`]; `None` only if the file is missing.
    pub fn try_read_text(&self, absolute: &str) -> Result<Option<String>> {
        let bytes = unless_missing(self.read(absolute), absolute)?;
        Ok(bytes.map(|bytes| files::decode_lossless(&bytes)))
    }

    /// Parses a JSON file; `None` if it is missing, unreadable or does not match `T`.
    pub fn read_json<T: serde::de::DeserializeOwned>(&self, absolute: &str) -> Option<T> {
        serde_json::from_slice(&self.read(absolute).ok()?).ok()
    }

    /// The sorted names in a directory; empty if it is missing or unreadable.
    pub fn list_dir(&self, absolute: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(absolute))
            .into_iter()
            .flatten()
            .flatten();
        sorted_names(entries)
    }

    /// Parses a JSON file; `None` only if it is missing.
    pub fn try_read_json<T: serde::de::DeserializeOwned>(
        &self,
        absolute: &str,
    ) -> Result<Option<T>> {
        let Some(bytes) = unless_missing(self.read(absolute), absolute)? else {
            return Ok(None);
        };
        serde_json::from_slice(&bytes)
            .map(Some)
            .with_context(|| format!("{absolute} is damaged"))
    }

    /// The sorted names in a directory; empty if it is missing, but not if it is unreadable.
    pub fn try_list_dir(&self, absolute: &str) -> Result<Vec<String>> {
        let listing = std::fs::read_dir(self.path(absolute)).and_then(Iterator::collect);
        let entries: Vec<_> = unless_missing(listing, absolute)?.unwrap_or_default();
        Ok(sorted_names(entries))
    }

    /// Like [`Self::exists`], but fails if the file system cannot tell.
    pub fn try_exists(&self, absolute: &str) -> Result<bool> {
        let path = self.path(absolute);
        let metadata = unless_missing(std::fs::symlink_metadata(&path), absolute)?;
        Ok(metadata.is_some() && !files::is_only_cached(&path))
    }

    /// The last component of what a symbolic link points to.
    pub fn link_target_name(&self, absolute: &str) -> Option<String> {
        let target = std::fs::read_link(self.path(absolute)).ok()?;
        target
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
    }

    /// Whether the process in `pid_file` is running outside any container, and is called `name`.
    pub fn is_process_running(&self, pid_file: &str, name: &str) -> bool {
        let pid = self
            .read_trimmed(pid_file)
            .and_then(|text| text.parse::<i32>().ok());
        pid.filter(|pid| !self.is_in_container(*pid))
            .and_then(|pid| self.read_trimmed(&format!("/proc/{pid}/stat")))
            .is_some_and(|stat| stat.contains(&format!(" ({name}) ")))
    }

    /// Whether the process belongs to a container, whose processes the node's `/proc` lists too.
    pub fn is_in_container(&self, pid: i32) -> bool {
        let status = self.read_trimmed(&format!("/proc/{pid}/status"));
        status
            .unwrap_or_default()
            .lines()
            .any(|line| match line.split_once(':') {
                // The process has an id in each PID namespace, from the node's down to its own.
                Some(("NSpid", ids)) => ids.split_ascii_whitespace().count() > 1,
                // Kernel 2.6.32 has no such line, but OpenVZ adds the container's number.
                Some(("envID", container)) => container.trim() != "0",
                _ => false,
            })
    }

    /// The processes whose arguments satisfy `matches`, except those in containers.
    pub fn find_processes(&self, matches: impl Fn(&[&str]) -> bool) -> Vec<nix::unistd::Pid> {
        let matching_pid = |name: &String| {
            let id = name.parse().ok()?;
            let line = self.read_trimmed(&format!("/proc/{name}/cmdline"))?;
            let is_match = matches(&line.split('\0').collect::<Vec<_>>());
            (is_match && !self.is_in_container(id)).then_some(nix::unistd::Pid::from_raw(id))
        };
        self.list_dir("/proc")
            .iter()
            .filter_map(matching_pid)
            .collect()
    }

    /// Whether anything exists at `absolute`, even a dangling link.
    pub fn exists(&self, absolute: &str) -> bool {
        self.try_exists(absolute).unwrap_or(false)
    }
}

fn sorted_names(entries: impl IntoIterator<Item = DirEntry>) -> Vec<String> {
    let mut names: Vec<String> = entries
        .into_iter()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

fn unless_missing<T>(read: io::Result<T>, absolute: &str) -> Result<Option<T>> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("reading {absolute}")),
    }
}

impl Default for Sysroot {
    fn default() -> Self {
        Self::new(Path::new("/"))
    }
}

/// The machine that code acts on: its files and its commands.
pub struct System<'a> {
    pub root: Sysroot,
    pub runner: &'a dyn Runner,
}

impl<'a> System<'a> {
    pub fn new(root: Sysroot, runner: &'a dyn Runner) -> Self {
        Self { root, runner }
    }
}

#[cfg(any(test, feature = "testing"))]
impl crate::testing::Tree {
    pub fn root(&self) -> Sysroot {
        Sysroot::new(self.path())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Tree;

    #[test]
    fn a_file_with_a_comment_in_latin_1_is_read() {
        let tree = Tree::from_text("/etc/\n");
        std::fs::write(
            tree.root().path("/etc/hosts"),
            b"10.1.1.1 nas # M\xfcller\n",
        )
        .unwrap();
        assert!(
            tree.root()
                .read_text("/etc/hosts")
                .unwrap()
                .starts_with("10.1.1.1 nas # M")
        );
        assert!(tree.root().read_text("/etc/other").is_err());
    }

    #[test]
    fn unreadable_is_not_absent() {
        let tree = Tree::from_text("/loop -> loop\n/cut.json = [1,\n");
        let root = tree.root();

        assert!(!root.try_exists("/missing").unwrap());
        assert_eq!(root.try_list_dir("/missing").unwrap(), [""; 0]);
        assert_eq!(root.try_read_json::<u8>("/missing").unwrap(), None);

        assert!(root.try_exists("/loop/file").is_err());
        assert!(root.try_list_dir("/loop").is_err());
        assert!(root.try_read_json::<u8>("/loop").is_err());
        assert!(root.try_read_json::<Vec<u8>>("/cut.json").is_err());
    }

    #[test]
    fn a_hidden_directory_appears_empty() {
        let tree = Tree::from_text("/etc/pve/.members = x\n/etc/pve-manager = y\n");
        let whole = tree.root();
        let part = tree.root().hiding("/etc/pve");
        assert_eq!(
            whole.read_trimmed("/etc/pve/.members").as_deref(),
            Some("x")
        );
        assert!(
            !part.exists("/etc/pve/.members")
                && !part.exists("/etc/pve")
                && part.list_dir("/etc/pve").is_empty()
        );
        assert_eq!(part.read_trimmed("/etc/pve-manager").as_deref(), Some("y"));
    }

    #[test]
    fn a_process_in_a_container_is_not_the_nodes() {
        let tree = Tree::from_text(
            "/proc/7/cmdline = corosync\n/proc/7/stat = 7 (corosync) S\n/run/pid = 7\n",
        );
        let root = tree.root();
        for (status, is_own) in [
            ("Pid:\t7\nNSpid:\t7\n", true),
            ("Pid:\t7\nNSpid:\t7\t2\n", false),
            ("Pid:\t7\nenvID:\t0\nVPid:\t7\n", true),
            ("Pid:\t7\nenvID:\t110\nVPid:\t2\n", false),
            ("Pid:\t7\n", true),
        ] {
            std::fs::write(root.path("/proc/7/status"), status).unwrap();
            let found = root.find_processes(|args| args[0] == "corosync");
            assert_eq!(!found.is_empty(), is_own, "{status}");
            assert_eq!(root.is_process_running("/run/pid", "corosync"), is_own);
        }
    }
}
