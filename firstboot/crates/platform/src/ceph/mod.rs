//! The commands and answers of the cluster's own Ceph, whoever has set it up. Every call has a
//! deadline, and a Ceph that does not answer is an error.

pub mod cephfs;
mod conf;
mod crush;
mod daemons;
pub mod forming;
mod memory;
mod monitors;
pub mod needs;
mod osds;
pub(crate) mod packages;
mod status;

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::System;
use serde::de::DeserializeOwned;

pub use self::conf::{CEPH_CONF, CephConf, is_linked, is_set_up};
pub use self::crush::{CrushMap, Spread, set_crush_weight};
pub use self::daemons::CephDaemons;
pub use self::memory::{daemon_memory, set_metadata_cache, set_osd_memory};
pub use self::monitors::{
    Monitor, delete_key, destroy_own_manager, destroy_own_monitor, monitors, remove_monitor,
    running_managers,
};
pub use self::osds::{
    Osd, OsdChange, OsdId, OsdMap, OsdSpace, Pool, change_osds, destroy_own_osd, has_local_osds,
    objection_to_destroy, osd_space, purge_osd, remove_host,
};
pub use self::status::{CephStatus, availability_complaint, health_complaint, usable_bytes};

/// Without a quorum of monitors `ceph` waits for minutes, and without a manager it may never end.
const CEPH_TIMEOUT: Duration = Duration::from_secs(30);

/// A node without daemons may lack the link `/etc/ceph/ceph.conf`.
fn ceph(words: &[&str]) -> Command {
    Command::new("ceph")
        .args(["--conf", CEPH_CONF])
        .args(words.iter().copied())
        .timeout(CEPH_TIMEOUT)
}

/// Proxmox's commands wipe disks, and wait for daemons.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);

fn pveceph(words: &[&str]) -> Command {
    Command::new("pveceph")
        .args(words.iter().copied())
        .timeout(COMMAND_TIMEOUT)
}

fn run_pveceph(system: &System, words: &[&str]) -> Result<()> {
    system.runner.run(&pveceph(words))?;
    Ok(())
}

fn daemon_dir(kind: &str, name: &str) -> String {
    format!("/var/lib/ceph/{kind}/ceph-{name}")
}

fn run(system: &System, words: &[&str]) -> Result<()> {
    system.runner.run(&ceph(words))?;
    Ok(())
}

fn query<T: DeserializeOwned>(system: &System, words: &[&str]) -> Result<T> {
    read_json_output(system, &ceph(words).args(["--format", "json"]))
}

fn read_json_output<T: DeserializeOwned>(system: &System, command: &Command) -> Result<T> {
    serde_json::from_str(&system.runner.run(command)?.stdout)
        .with_context(|| format!("reading the output of `{}`", command.line()))
}

/// The reason, if Ceph answers the `question` with no. It is asked without `--format json`, with
/// which `safe-to-destroy` exits with 0 either way.
fn objection(system: &System, question: &Command) -> Result<Option<String>> {
    let output = system.runner.output(question)?;
    Ok((output.code != 0).then(|| question.failure(&output)))
}
