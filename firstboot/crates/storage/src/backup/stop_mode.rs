//! Which guests a scheduled backup shuts down. vzdump refuses that for a resource of ha-manager.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::backup_jobs::{self, JobOptions};
use cias_platform::pmxcfs::{self, BACKUP_SCHEDULE};

use super::schedule;

/// The enabled jobs in stop mode, each with its id or its file.
pub struct StopModeJobs(Vec<(String, JobOptions)>);

impl StopModeJobs {
    pub fn read(root: &Sysroot) -> Result<Self> {
        let mut jobs = enabled_jobs(root)?;

        let default_mode = backup_jobs::default_mode(root)?;
        jobs.retain(|(_, job)| {
            let mode = job.get("mode").or(default_mode.as_ref());
            mode.is_some_and(|mode| mode == "stop")
        });
        Ok(Self(jobs))
    }

    /// The first job that backs up the guest `id` while it is on `node`.
    pub fn find(&self, node: &str, id: u32) -> Option<&str> {
        let (name, _) = self.0.iter().find(|(_, job)| covers(job, node, id))?;
        Some(name)
    }
}

/// The cluster's jobs, each with its id or its file.
pub(crate) fn all_jobs(root: &Sysroot) -> Result<Vec<(String, JobOptions)>> {
    let mut jobs = Vec::from_iter(backup_jobs::read(root)?);
    let crontab = pmxcfs::read_or_empty(root, BACKUP_SCHEDULE)?;
    for job in crontab.lines().filter_map(schedule::job_options) {
        jobs.push((format!("in {BACKUP_SCHEDULE}"), job));
    }
    Ok(jobs)
}

/// The enabled jobs. A pool is replaced by its guests.
pub fn enabled_jobs(root: &Sysroot) -> Result<Vec<(String, JobOptions)>> {
    let mut jobs = all_jobs(root)?;
    jobs.retain(|(_, job)| job.get("enabled").is_none_or(|enabled| enabled != "0"));
    for (_, job) in &mut jobs {
        if let Some(pool) = job.remove("pool") {
            job.insert("vmid".to_owned(), backup_jobs::guests_of_pool(root, &pool)?);
        }
    }
    Ok(jobs)
}

/// Whether `job` backs up the guest `id` while it is on `node`.
pub fn covers(job: &JobOptions, node: &str, id: u32) -> bool {
    if job.get("node").is_some_and(|only| only != node) {
        return false;
    }
    let has_guest = |list: &str| {
        list.split([',', ';', ' '])
            .any(|item| item.parse() == Ok(id))
    };
    match (job.get("vmid"), job.get("exclude")) {
        (Some(included), _) => has_guest(included),
        (None, Some(excluded)) => !has_guest(excluded),
        (None, None) => job.get("all").is_some_and(|all| all != "0"),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    fn stops_guest_110(files: &str) -> bool {
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/n1\n/etc/pve/user.cfg = pool:db2::111::\\npool:db:ours:109,110::\n{files}\n"
        ));
        StopModeJobs::read(&tree.root())
            .unwrap()
            .find("n1", 110)
            .is_some()
    }

    fn job(options: &str) -> String {
        format!("/etc/pve/jobs.cfg = vzdump: night; {options}").replace("; ", "\\n\\t")
    }

    #[test]
    fn a_job_selects_its_guests_as_vzdump_does() {
        for (options, is_stopped) in [
            ("vmid 109,110", true),
            ("vmid 1100", false),
            ("all 1", true),
            ("all 1; exclude 100", true),
            ("all 1; exclude 100,110", false),
            ("all 1; enabled 0", false),
            ("all 1; node n1", true),
            ("all 1; node n2", false),
            ("pool db", true),
            ("pool db2", false),
        ] {
            assert_eq!(
                stops_guest_110(&job(&format!("mode stop; {options}"))),
                is_stopped,
                "{options}"
            );
        }
    }

    #[test]
    fn the_mode_may_come_from_the_nodes_defaults_or_from_cron() {
        let default = "\n/etc/vzdump.conf = mode: stop";
        assert!(!stops_guest_110(&job("all 1")));
        assert!(stops_guest_110(&(job("all 1") + default)));
        assert!(!stops_guest_110(&(job("all 1; mode snapshot") + default)));
        assert!(stops_guest_110(
            "/etc/pve/vzdump.cron = 0 2 * * 7 root vzdump 109 110 --mode stop"
        ));
    }
}
