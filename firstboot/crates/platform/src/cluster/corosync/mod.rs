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
use super::{ClusterStack, processes, stack};
use crate::init::{self, ServiceAction};
use crate::pmxcfs;

const SERVICE: &str = "corosync";

/// Casts the vote of a `QDevice`. systemd stops it with corosync, but does not start it again.
const QDEVICE_SERVICE: &str = "corosync-qdevice";

const KEY_FILE: &str = "/etc/corosync/authkey";

/// The size of the key that `corosync-keygen` makes of random bytes.
const KEY_BYTES: usize = 256;

pub(super) struct Corosync;

impl ClusterStack for Corosync {
    fn shared_conf(&self) -> &'static str {
        "/etc/pve/corosync.conf"
    }

    fn local_conf(&self) -> &'static str {
        "/etc/corosync/corosync.conf"
    }

    fn parse_conf(&self, text: &str) -> ClusterConf {
        conf::parse(text)
    }

    /// `pvecm` renames the new file over the old one, so the file never goes missing.
    fn interrupted_edit_files(&self) -> &'static [&'static str] {
        &[]
    }

    fn key_file(&self) -> &'static str {
        KEY_FILE
    }

    fn state_dir(&self) -> Option<&'static str> {
        Some("/var/lib/corosync")
    }

    fn files_naming_nodes(&self) -> &'static [&'static str] {
        &[
            pmxcfs::STORAGE_CFG,
            pmxcfs::BACKUP_SCHEDULE,
            "/etc/pve/jobs.cfg",
            crate::replication::REPLICATION_CFG,
            "/etc/pve/ha/rules.cfg",
        ]
    }

    fn daemon(&self) -> &'static str {
        SERVICE
    }

    fn log_file(&self) -> Option<&'static str> {
        None
    }

    fn log_advice(&self) -> &'static str {
        "`journalctl -u corosync`"
    }

    fn start_advice(&self) -> &'static str {
        "systemctl start corosync"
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

    /// Certificates, HA rules and storages refer to a node by its name.
    fn returning_server_keeps_name(&self) -> bool {
        true
    }

    fn withdrawal_lowers_quorum(&self) -> bool {
        false
    }

    fn can_stay_split(&self) -> bool {
        false
    }

    fn pmxcfs_always_reconnects(&self) -> bool {
        true
    }

    /// The unit of corosync has no `Restart=`, so after a crash it stays in the state `failed`.
    fn was_stopped_cleanly(&self, system: &System) -> Result<bool> {
        let state = Command::new("systemctl").args(["is-active", SERVICE]);
        Ok(system.runner.output(&state)?.stdout.trim() != "failed")
    }

    fn dependent_services(&self) -> &'static [&'static str] {
        &[]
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

    /// A `pve-guests` that has failed would not shut the guests down with the node.
    fn services_failing_without_pmxcfs(&self) -> &'static [&'static str] {
        &[
            "pve-firewall",
            "pve-ha-crm",
            "pve-ha-lrm",
            "pve-guests",
            "pvescheduler",
        ]
    }

    fn multicast_group(&self, _: &str) -> Option<Ipv4Addr> {
        None
    }

    /// Versions of one series work together, and the install media do not follow `apt upgrade`.
    fn accepts_version(&self, own: &str, other: &str) -> bool {
        super::is_same_series(own, other)
    }

    /// Without this, `pvecm add` asks for root's password.
    fn join_options(&self) -> &'static [&'static str] {
        &["--use_ssh", "1"]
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
                self.log_advice()
            )
        })
    }

    fn size_limits(&self) -> SizeLimits {
        SizeLimits {
            warning: "Proxmox states no limit, but corosync needs a faster and quieter network \
                      with each node",
            maximum: None,
        }
    }

    fn known_hosts_file(&self, node: &str) -> String {
        format!("{}/ssh_known_hosts", pmxcfs::node_dir(node))
    }

    fn known_hosts_link(&self) -> Option<&'static str> {
        None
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
