//! The cluster stack of Proxmox VE 9: corosync 3 under systemd (docs/dev/facts-pve-9.md 6.2).

mod conf;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, random};

use super::conf::ClusterConf;
use super::members::SizeLimits;
use super::{ClusterDriver, ClusterStack, processes, stack};
use crate::init::{self, ServiceAction};
use crate::pmxcfs;

const SERVICE: &str = "corosync";

/// Casts the vote of a `QDevice`. systemd stops it with corosync, but does not start it again.
const QDEVICE_SERVICE: &str = "corosync-qdevice";

const KEY_FILE: &str = "/etc/corosync/authkey";

/// The size of the key that `corosync-keygen` makes of random bytes.
const KEY_BYTES: usize = 256;

pub(super) const COROSYNC: ClusterStack = ClusterStack {
    shared_conf: "/etc/pve/corosync.conf",
    local_conf: "/etc/corosync/corosync.conf",
    // `pvecm` renames the new file over the old one, so the file never goes missing.
    interrupted_edit_files: &[],
    key_file: KEY_FILE,
    state_dir: Some("/var/lib/corosync"),
    files_naming_nodes: &[
        pmxcfs::STORAGE_CFG,
        pmxcfs::BACKUP_SCHEDULE,
        "/etc/pve/jobs.cfg",
        crate::replication::REPLICATION_CFG,
        "/etc/pve/ha/rules.cfg",
    ],
    known_hosts_link: None,
    daemon: SERVICE,
    log_file: None,
    log_advice: "`journalctl -u corosync`",
    start_advice: "systemctl start corosync",
    can_stay_split: false,
    pmxcfs_always_reconnects: true,
    withdrawal_lowers_quorum: false,
    dependent_services: &[],
    // A `pve-guests` that has failed would not shut the guests down with the node.
    services_failing_without_pmxcfs: &[
        "pve-firewall",
        "pve-ha-crm",
        "pve-ha-lrm",
        "pve-guests",
        "pvescheduler",
    ],
    // Certificates, HA rules and storages refer to a node by its name.
    returning_server_keeps_name: true,
    // Without this, `pvecm add` asks for root's password.
    join_options: &["--use_ssh", "1"],
    size_limits: SizeLimits {
        warning: "Proxmox states no limit, but corosync needs a faster and quieter network \
                  with each node",
        maximum: None,
    },
    driver: &Corosync,
};

struct Corosync;

impl ClusterDriver for Corosync {
    fn parse_conf(&self, text: &str) -> ClusterConf {
        conf::parse(text)
    }

    fn start_daemon(&self, system: &System) -> Result<String> {
        let failure = init::force(system, SERVICE, ServiceAction::Start)?;
        let has_qdevice = super::conf::read_local(&system.root).qdevice_votes > 0;
        if failure.is_empty() && has_qdevice && init::is_enabled(&system.root, QDEVICE_SERVICE) {
            return init::force(system, QDEVICE_SERVICE, ServiceAction::Start);
        }
        Ok(failure)
    }

    fn withdraw(&self, system: &System) -> Result<String> {
        init::force(system, SERVICE, ServiceAction::Stop)
    }

    /// Only corosync 1.4 is known to need the notice.
    fn leave_before_reset(&self, _: &Sysroot) {}

    /// The unit of corosync has no `Restart=`, so after a crash it stays in the state `failed`.
    fn was_stopped_cleanly(&self, system: &System) -> Result<bool> {
        let state = Command::new("systemctl").args(["is-active", SERVICE]);
        Ok(system.runner.output(&state)?.stdout.trim() != "failed")
    }

    /// What would have this node fenced is the HA manager, and [`super::ha_fencing`] disarms that.
    fn require_stoppable(&self, _: &Sysroot) -> Result<()> {
        Ok(())
    }

    fn stop_all(&self, system: &System) -> Result<()> {
        // Through systemd, which would restart a pmxcfs that is killed.
        stack::stop_pmxcfs(system)?;
        // One that was started by hand, as by `pmxcfs -l`, is unknown to systemd.
        stack::kill_pmxcfs(system)?;

        init::force(system, SERVICE, ServiceAction::Stop)?;
        processes::terminate(system, &["corosync"])
    }

    fn start_after_pmxcfs(&self, system: &System) -> Result<()> {
        self.start_daemon(system)?;
        Ok(())
    }

    fn multicast_group(&self, _: &str) -> Option<Ipv4Addr> {
        None
    }

    /// Versions of one series work together, and the install media do not follow `apt upgrade`.
    fn accepts_version(&self, own: &str, other: &str) -> bool {
        super::is_same_series(own, other)
    }

    /// Nothing syncs the new key, so it may be lost although the configuration was kept. It can be
    /// replaced as long as no other node has it.
    fn repair_creation(&self, root: &Sysroot) -> Result<()> {
        let size = std::fs::metadata(root.path(KEY_FILE)).map_or(0, |key| key.len());
        if size >= KEY_BYTES as u64 || super::conf::read_shared(root)?.nodes.len() != 1 {
            return Ok(());
        }

        log::info!("{KEY_FILE} was not written in full, and is made again");
        files::write(&root.path(KEY_FILE), random::bytes::<KEY_BYTES>()?, 0o400)
    }

    /// corosync refuses a number below the votes that it has, which include those of a `QDevice`.
    fn lowest_expected_votes(&self, system: &System) -> Result<u32> {
        // The exit code is 2 without quorum.
        let status = Command::new("corosync-quorumtool").arg("-s");
        let output = system.runner.output(&status)?;
        let votes = output
            .stdout
            .lines()
            .find_map(|line| line.strip_prefix("Total votes:")?.trim().parse().ok());
        votes.with_context(|| {
            format!(
                "`corosync-quorumtool -s` printed no line `Total votes` ({}): {} shows whether \
                 corosync runs",
                output.stderr_summary(),
                COROSYNC.log_advice
            )
        })
    }

    fn known_hosts_file(&self, node: &str) -> String {
        format!("{}/ssh_known_hosts", pmxcfs::node_dir(node))
    }

    fn ssh_options(&self, root: &Sysroot, node: &str) -> Vec<String> {
        let known_hosts = root.path(&self.known_hosts_file(node));
        vec![
            format!("HostKeyAlias={node}"),
            format!("UserKnownHostsFile={}", known_hosts.display()),
            "GlobalKnownHostsFile=/dev/null".to_owned(),
        ]
    }
}
