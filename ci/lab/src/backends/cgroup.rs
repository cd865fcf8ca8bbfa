//! A control group for a job of CI, or for a container whose systemd needs a tree of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use walkdir::WalkDir;

/// A new group of version 2 below the lab's own. Dropping it removes the whole tree.
pub(crate) struct ControlGroup {
    directory: PathBuf,
}

impl ControlGroup {
    pub(crate) fn new() -> Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let parent = own_group(&mounts, &memberships)
            .context("found no mounted cgroup2, which the lab needs")?;

        // Process ids are not unique: each lab below `ci/in-memory` has a namespace of its own.
        let directory = parent.join(format!("cias-lab-{:016x}", fastrand::u64(..)));
        fs::create_dir(&directory).with_context(|| format!("making {}", directory.display()))?;
        Ok(Self { directory })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The processor time of all processes that have been in the group or below it.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        let file = self.directory.join("cpu.stat");
        let reading = || format!("reading usage_usec in {}", file.display());
        let text = fs::read_to_string(&file).with_context(reading)?;
        let micros = text
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
        Ok(Duration::from_micros(micros.with_context(reading)?))
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let entries = WalkDir::new(&self.directory).contents_first(true);
        for entry in entries.into_iter().flatten() {
            if entry.file_type().is_dir()
                && let Err(error) = fs::remove_dir(entry.path())
            {
                eprintln!("lab: removing {}: {error}", entry.path().display());
                return;
            }
        }
    }
}

/// The directory of a process's group, from its files `mounts` and `cgroup` in `/proc`.
fn own_group(mounts: &str, memberships: &str) -> Option<PathBuf> {
    let mount_point = mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        (fields.get(2) == Some(&"cgroup2")).then(|| fields[1])
    })?;
    let group = memberships
        .lines()
        .find_map(|line| line.strip_prefix("0::/"))?;
    Some(Path::new(mount_point).join(group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_found_beside_those_of_version_1() {
        let mounts = "cgroup /sys/fs/cgroup/cpu cgroup rw 0 0\n\
                      cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        assert_eq!(
            own_group(mounts, "1:cpu:/other\n0::/user.slice\n"),
            Some("/sys/fs/cgroup/unified/user.slice".into())
        );
        assert_eq!(own_group("proc /proc proc rw 0 0\n", "0::/\n"), None);
    }
}
