//! Limits a server to a share of one processor, with the kernel's control groups.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Where control groups are mounted.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The period of the quota, in microseconds.
const QUOTA_PERIOD_MICROS: u32 = 100_000;

/// A control group that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct CpuLimit(PathBuf);

impl CpuLimit {
    /// Limits a process and its threads to so many percent of one processor.
    pub(crate) fn apply(pid: u32, percent: u8) -> Result<Self> {
        let quota = QUOTA_PERIOD_MICROS / 100 * u32::from(percent);
        let cgroup_v1_cpu = Path::new(CGROUP_ROOT).join("cpu");
        let (parent, settings) = if cgroup_v1_cpu.join("cpu.cfs_quota_us").exists() {
            let settings = [
                ("cpu.cfs_period_us", QUOTA_PERIOD_MICROS.to_string()),
                ("cpu.cfs_quota_us", quota.to_string()),
            ];
            (cgroup_v1_cpu, settings.to_vec())
        } else {
            let parent = PathBuf::from(CGROUP_ROOT);
            write(&parent.join("cgroup.subtree_control"), "+cpu")?;
            (
                parent,
                vec![("cpu.max", format!("{quota} {QUOTA_PERIOD_MICROS}"))],
            )
        };

        let group = parent.join(format!("lab-{pid}"));
        std::fs::create_dir(&group)
            .with_context(|| format!("making the control group {}", group.display()))?;
        let limit = Self(group);

        for (file, value) in settings {
            write(&limit.0.join(file), &value)?;
        }
        write(&limit.0.join("cgroup.procs"), &pid.to_string())?;
        Ok(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir(&self.0) {
            eprintln!(
                "lab: removing the control group {}: {error}",
                self.0.display()
            );
        }
    }
}

fn write(file: &Path, text: &str) -> Result<()> {
    std::fs::write(file, text).with_context(|| format!("writing {text:?} to {}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_gets_no_more_than_its_share() {
        cias_host::needs_root!();
        let busy_loop = "read start; i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done; times";
        let mut child = Command::new("sh")
            .args(["-c", busy_loop])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();

        let limit = CpuLimit::apply(child.id(), 10).unwrap();
        // The shell begins to count when its input ends.
        drop(child.stdin.take());
        child.wait().unwrap();

        let statistics = std::fs::read_to_string(limit.0.join("cpu.stat")).unwrap();
        let throttled = statistics
            .lines()
            .find_map(|line| line.strip_prefix("nr_throttled "))
            .unwrap();
        assert_ne!(throttled, "0", "{statistics}");

        let group = limit.0.clone();
        drop(limit);
        assert!(!group.exists());
    }
}
