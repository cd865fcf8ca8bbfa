//! The cluster stack of Proxmox VE 3.2: cman, which runs corosync 1 (docs/dev/facts.md 15 and 16).

mod conf;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};

use super::conf::ClusterConf;
use super::members::SizeLimits;
use super::{ClusterDriver, ClusterStack, processes, stack};
use crate::init::{self, ServiceAction};
use crate::pmxcfs;

const SERVICE: &str = "cman";
const SHARED_CONF: &str = "/etc/pve/cluster.conf";
const LOG_FILE: &str = "/var/log/cluster/corosync.log";

/// How long a reset waits for corosync to leave the cluster.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const CMAN: ClusterStack = ClusterStack {
    shared_conf: SHARED_CONF,
    local_conf: "/etc/cluster/cluster.conf",
    interrupted_edit_files: &["/etc/pve/cluster.conf.old", "/etc/pve/cluster.conf.tmp"],
    key_file: "/var/lib/pve-cluster/corosync.authkey",
    state_dir: None,
    files_naming_nodes: &[pmxcfs::STORAGE_CFG, pmxcfs::BACKUP_SCHEDULE, SHARED_CONF],
    known_hosts_link: Some("/etc/ssh/ssh_known_hosts"),
    daemon: SERVICE,
    log_file: Some(LOG_FILE),
    log_advice: LOG_FILE,
    start_advice: "service cman start",
    // The daemons remind each other of a lost member for ever (docs/dev/facts.md 16).
    can_stay_split: true,
    // The loss of cman can stop the timer by which pmxcfs would try (docs/dev/facts.md 15).
    pmxcfs_always_reconnects: false,
    withdrawal_lowers_quorum: true,
    dependent_services: &["rgmanager", "clvm"],
    services_failing_without_pmxcfs: &[],
    returning_server_keeps_name: false,
    join_options: &[],
    size_limits: SizeLimits {
        warning: "clusters of this version of Proxmox VE were tested with up to 32, and no \
                  more than 128 are let in",
        // These have arrays for so many nodes, and write past their end with more.
        maximum: Some((128, "its daemons fenced and dlm_controld break")),
    },
    driver: &Cman,
};

struct Cman;

impl ClusterDriver for Cman {
    fn parse_conf(&self, text: &str) -> ClusterConf {
        conf::parse(text)
    }

    fn start_daemon(&self, system: &System) -> Result<String> {
        init::force(system, SERVICE, ServiceAction::Start)
    }

    fn withdraw(&self, system: &System) -> Result<String> {
        init::run_script(system, &[SERVICE, "stop", "remove"])
    }

    /// A node that vanishes just before another one starts keeps the others apart until it returns,
    /// which a removed node never does (docs/dev/facts.md 16). cman ignores SIGTERM, and its init
    /// script refuses while clvm or rgmanager runs.
    fn leave_before_reset(&self, root: &Sysroot) {
        if !processes::quit_within(root, "corosync", LEAVE_TIMEOUT) {
            log::warn!("corosync has not left the cluster in time, and the reset goes ahead");
        }
    }

    /// sysvinit does not know why a daemon has ended.
    fn was_stopped_cleanly(&self, _: &System) -> Result<bool> {
        Ok(false)
    }

    fn require_stoppable(&self, root: &Sysroot) -> Result<()> {
        if !processes::is_running(root, "rgmanager") {
            return Ok(());
        }
        Err(ErrorClass::Refused.error(
            "rgmanager runs, which would have this node fenced when cman ends: \
             `service rgmanager stop` moves or ends its guests first",
        ))
    }

    fn stop_all(&self, system: &System) -> Result<()> {
        stack::kill_pmxcfs(system)?;

        // cman does not stop while clvm uses it.
        control_clvm(system, ServiceAction::Stop)?;
        init::force(system, SERVICE, ServiceAction::Stop)?;
        // The script does nothing without cluster.conf, and gives up where a daemon hangs.
        processes::terminate(system, &["corosync", "fenced", "dlm_controld"])
    }

    fn start_after_pmxcfs(&self, system: &System) -> Result<()> {
        self.start_daemon(system)?;
        control_clvm(system, ServiceAction::Start)
    }

    /// The default of a configuration that names no group: `generate_cluster_id` and the default
    /// address in cman/daemon/cman-preconfig.c.
    fn multicast_group(&self, name: &str) -> Option<Ipv4Addr> {
        let id = name.bytes().fold(0_u16, |id, byte| {
            id.wrapping_shl(1).wrapping_add(u16::from(byte))
        });
        let [high, _] = id.to_be_bytes();
        // cman's code has 255 here, not 256.
        let low = u8::try_from(id % 0xFF).unwrap_or_default();
        Some(Ipv4Addr::new(239, 192, high, low))
    }

    fn accepts_version(&self, own: &str, other: &str) -> bool {
        own == other
    }

    fn repair_creation(&self, _: &Sysroot) -> Result<()> {
        Ok(())
    }

    /// cman takes 1 however many nodes are online, and raises the number by itself.
    fn lowest_expected_votes(&self, _: &System) -> Result<u32> {
        Ok(1)
    }

    fn known_hosts_file(&self, _: &str) -> String {
        pmxcfs::KNOWN_HOSTS.to_owned()
    }

    fn ssh_options(&self, _: &Sysroot, _: &str) -> Vec<String> {
        Vec::new()
    }
}

fn control_clvm(system: &System, action: ServiceAction) -> Result<()> {
    if init::is_installed(&system.root, "clvm") {
        init::force(system, "clvm", action)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_multicast_group_follows_from_the_clusters_name() {
        assert_eq!(
            Cman.multicast_group("DLLL-CIAS"),
            Some(Ipv4Addr::new(239, 192, 141, 238))
        );
    }
}
