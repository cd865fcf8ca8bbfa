//! The jobs with which Proxmox VE 9 replicates a guest's ZFS volumes to another node (`pvesr`), and how
//! they have fared (docs/dev/facts-pve-9.md 6.4).

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use serde_json::Value;

use crate::cluster::snapshot::PmxcfsSnapshot;
use crate::guests::config;
use crate::pmxcfs;
use crate::storage::parse_storage_cfg;

pub(crate) const REPLICATION_CFG: &str = "/etc/pve/replication.cfg";

/// Whether a job in `files` replicates the guest `id`.
pub fn has_job(files: &PmxcfsSnapshot, id: u32) -> bool {
    let file = files.0.get("replication.cfg");
    file.is_some_and(|file| first_job(&file.text, id).is_some())
}

/// The id of a job that replicates the guest `id`.
pub fn job_of_guest(root: &Sysroot, id: u32) -> Result<Option<String>> {
    let text = root.try_read_text(REPLICATION_CFG)?;
    Ok(text.and_then(|text| first_job(&text, id)))
}

/// The nodes on which the guest `id` of the node `owner` has a replica; `None` if it has no job.
pub fn replicas_of_guest(root: &Sysroot, id: u32, owner: &str) -> Result<Option<BTreeSet<String>>> {
    let text = files::read_editable(&root.path(REPLICATION_CFG))?;
    let mut jobs = parse_storage_cfg(&text.unwrap_or_default());
    jobs.retain(|job, _| job.starts_with(&format!("{id}-")));

    // After a failover, the job's `source` becomes its target.
    let kept = jobs
        .values()
        .filter(|job| !job.properties.contains_key("remove_job"));
    let targets = kept.filter_map(|job| {
        let target = job.properties.get("target").filter(|it| *it != owner);
        target.or(job.properties.get("source")).cloned()
    });
    Ok((!jobs.is_empty()).then(|| targets.collect()))
}

fn first_job(config: &str, guest: u32) -> Option<String> {
    let mut jobs = parse_storage_cfg(config).into_keys();
    jobs.find(|job| job.starts_with(&format!("{guest}-")))
}

/// The ids, such as `101-0`, of the jobs that replicate from or to `node`, even disabled ones.
pub fn jobs_of_node(root: &Sysroot, node: &str) -> Result<Vec<String>> {
    pmxcfs::require_mounted(root)?;
    let Some(text) = files::read_editable(&root.path(REPLICATION_CFG))? else {
        return Ok(Vec::new());
    };
    let mut guests = config::vms_of_node(root, node)?;
    guests.extend(config::containers_of_node(root, node)?);

    // The file has the syntax of `storage.cfg`. After a failover, `source` still names the old node,
    // which becomes the target.
    let mut jobs = parse_storage_cfg(&text);
    jobs.retain(|id, job| {
        let names_node = |key: &str| job.property(key) == Some(node);
        let guest = id.split('-').next().and_then(|guest| guest.parse().ok());
        names_node("source")
            || names_node("target")
            || guest.is_some_and(|guest| guests.contains(&guest))
    });
    Ok(jobs.into_keys().collect())
}

/// By VMID, and then by `local/TARGET`.
const STATE_FILE: &str = "/var/lib/pve-manager/pve-replication-state.json";

const DEFAULT_SCHEDULE: &str = "*/15";

pub struct JobState {
    /// Such as `101-0`.
    pub id: String,
    pub guest: u32,
    pub target: String,
    pub schedule: String,
    /// The Unix time at which the last successful run began, or 0.
    pub last_sync: u64,
    /// The failures since then, and the last one's error.
    pub fail_count: u64,
    pub error: Option<String>,
    pub is_running: bool,
}

/// The jobs that this node, `me`, is to run.
pub fn job_states(root: &Sysroot, me: &str) -> Result<Vec<JobState>> {
    let Some(text) = files::read_editable(&root.path(REPLICATION_CFG))? else {
        return Ok(Vec::new());
    };
    let guests = &config::vms_of_node(root, me)? | &config::containers_of_node(root, me)?;
    let states = files::read_editable(&root.path(STATE_FILE))?.filter(|it| !it.is_empty());
    let states: Value = serde_json::from_str(states.as_deref().unwrap_or("{}"))?;

    let mut jobs = Vec::new();
    for (id, mut job) in parse_storage_cfg(&text) {
        let guest = id.split('-').next().and_then(|guest| guest.parse().ok());
        let is_off = job.has_flag("disable") || job.has_flag("remove_job");
        let Some(guest) = guest.filter(|it| guests.contains(it) && !is_off) else {
            continue;
        };
        let mut take = |key| job.properties.remove(key);
        let target = take("target").unwrap_or_default();
        let state = &states[guest.to_string()][format!("local/{target}")];
        jobs.push(JobState {
            schedule: take("schedule").unwrap_or_else(|| DEFAULT_SCHEDULE.to_owned()),
            last_sync: state["last_sync"].as_u64().unwrap_or(0),
            fail_count: state["fail_count"].as_u64().unwrap_or(0),
            error: state["error"].as_str().map(str::to_owned),
            is_running: root.exists(&format!("/proc/{}", state["pid"].as_u64().unwrap_or(0))),
            id,
            guest,
            target,
        });
    }
    Ok(jobs)
}
