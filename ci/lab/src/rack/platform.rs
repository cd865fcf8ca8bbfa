//! The commands with which a scenario does the same thing on either platform.

use cias_platform::Platform;

/// How an administrator looks at a node, and breaks it.
pub(crate) struct PlatformShell {
    /// Makes pmxcfs fail for good, by a database that is rubbish.
    pub(crate) damage_database: &'static str,
    /// Ends pmxcfs so that the init system does not start it again.
    pub(crate) end_pmxcfs: &'static str,
    /// Makes the node write to an `/etc/pve` of its own.
    pub(crate) run_pmxcfs_alone: &'static str,
    /// Ends corosync so that the agent may start it again.
    pub(crate) end_corosync: &'static str,
    /// Succeeds once pmxcfs has lost its corosync.
    pub(crate) has_pmxcfs_lost_corosync: &'static str,
    /// Gives the node another key for corosync.
    pub(crate) replace_corosync_key: &'static str,
    /// The program with which `pvecm add` fetches that key.
    pub(crate) key_fetcher: &'static str,
    /// Succeeds if a backup of guest 100 is scheduled.
    pub(crate) has_gateway_backup_job: &'static str,
    /// Makes the site's backup job for the guests compress with lzo.
    pub(crate) edit_backup_job: &'static str,
    /// Destroys the stopped VM `$id`.
    pub(crate) destroy_vm: &'static str,
    /// Prints the page whose URL follows.
    pub(crate) print_url: &'static str,
    /// The cluster's configuration in `/etc/pve`.
    pub(crate) cluster_conf: &'static str,
    /// What that file has once for each node.
    node_entry: &'static str,
    /// Each node's own copy of that file.
    pub(crate) local_cluster_conf: &'static str,
    /// The service that runs corosync.
    pub(crate) cluster_service: &'static str,
    /// Prints the process id of corosync.
    pub(crate) print_corosync_pid: &'static str,
    /// Starts pmxcfs, however it has ended.
    pub(crate) restart_pmxcfs: &'static str,
    /// Fails while Proxmox VE is about to start, move or fence something by itself, and prints what.
    pub(crate) check_guests_at_rest: &'static str,
    /// Fails until Proxmox VE has started the guests of this boot. It would start a new guest, too.
    pub(crate) check_boot_finished: &'static str,
    /// Prints a line with the host name for each start of pmxcfs. On 9, where a removed server keeps
    /// its name, the list ends when the server sets its database aside.
    pub(crate) list_pmxcfs_starts: &'static str,
    /// Creates and starts container 110 on `MooseFS`, which also starts at boot.
    pub(crate) start_shared_container: &'static str,
    /// That container's configuration, in the directory of its node.
    pub(crate) container_config: &'static str,
    /// Defines `/mnt/pve/nas` as a storage for backups.
    pub(crate) add_nas_directory: &'static str,
}

impl PlatformShell {
    /// The command by which a node prints `path` of its own status page, with the token. Earlier
    /// releases have none, and ignore it.
    pub(crate) fn print_status_page(&self, path: &str) -> String {
        let token = format!("$(cat {} 2>/dev/null)", cias_status_page::token::TOKEN_FILE);
        format!(
            "{} \"http://127.0.0.1:{}{path}?token={token}\"",
            self.print_url,
            super::STATUS_PAGE_PORT
        )
    }
}

const PVE3_SHELL: PlatformShell = PlatformShell {
    damage_database: "service pve-cluster stop && echo rubbish >/var/lib/pve-cluster/config.db && sync \
        && ! service pve-cluster start",
    end_pmxcfs: "kill -KILL $(cat /run/pve-cluster.pid)",
    run_pmxcfs_alone: "service cman stop; service pve-cluster stop; pmxcfs -l",
    end_corosync: "service cman stop",
    has_pmxcfs_lost_corosync: "flock -w 30 /run/cias/pmxcfs.lock grep '\"quorate\": 1' /etc/pve/.members \
        && touch /etc/pve/x 2>&1 | grep busy",
    replace_corosync_key: "pvecm keygen /var/lib/pve-cluster/corosync.authkey",
    key_fetcher: "rsync",
    has_gateway_backup_job: "grep '^[^#].*vzdump 100 ' /etc/pve/vzdump.cron",
    edit_backup_job: "sed -i 's/--compress gzip/--compress lzo/' /etc/pve/vzdump.cron",
    // The stand-in for `qm` has no `destroy` here.
    destroy_vm: "rm -f {/var/lib/vz,/mnt/mfs/a}/images/$id/*.raw /etc/pve/local/qemu-server/$id.conf",
    print_url: "busybox wget -qO-",
    cluster_conf: "/etc/pve/cluster.conf",
    node_entry: "<clusternode ",
    local_cluster_conf: "/etc/cluster/cluster.conf",
    cluster_service: "cman",
    print_corosync_pid: "cat /run/corosync.pid",
    restart_pmxcfs: "service pve-cluster restart",
    check_guests_at_rest: "true",
    check_boot_finished: "true",
    list_pmxcfs_starts: "cat /var/lib/pve-cluster/started-as",
    start_shared_container: "printf '%s\\n' 'VE_PRIVATE=\"/mnt/mfs/a/private/$VEID\"' 'ONBOOT=\"yes\"' \
        >/etc/pve/local/openvz/110.conf && pvectl start 110",
    container_config: "openvz/110.conf",
    add_nas_directory: "pvesm add nas -type dir -path /mnt/pve/nas -content backup",
};

const PVE9_SHELL: PlatformShell = PlatformShell {
    damage_database: "systemctl stop pve-cluster && echo rubbish >/var/lib/pve-cluster/config.db && sync \
        && ! systemctl start pve-cluster && until systemctl is-failed pve-cluster; do sleep 0.2; done",
    end_pmxcfs: "systemctl stop pve-cluster",
    // An HA manager would take all other nodes for dead, and start their guests a second time.
    run_pmxcfs_alone: "systemctl stop pve-ha-lrm pve-ha-crm corosync pve-cluster && pmxcfs -l",
    end_corosync: "systemctl kill --signal KILL corosync",
    has_pmxcfs_lost_corosync: "grep '\"quorate\": 0' /etc/pve/.members",
    replace_corosync_key: "corosync-keygen",
    key_fetcher: "ssh",
    has_gateway_backup_job: "grep 'vmid 100$' /etc/pve/jobs.cfg",
    edit_backup_job: "pvesh set /cluster/backup/cias-guests --compress lzo",
    destroy_vm: "qm destroy $id",
    print_url: "wget -qO-",
    cluster_conf: "/etc/pve/corosync.conf",
    node_entry: "ring0_addr:",
    local_cluster_conf: "/etc/corosync/corosync.conf",
    cluster_service: "corosync",
    print_corosync_pid: "pgrep -x corosync",
    restart_pmxcfs: "systemctl reset-failed pve-cluster; systemctl restart pve-cluster",
    check_guests_at_rest: "! grep -s . /etc/pve/ha/crm_commands && status=$(ha-manager status) \
        && ! grep ^service <<<\"$status\" | grep -v 'started)$'",
    check_boot_finished: "! systemctl list-jobs | grep pve-guests",
    list_pmxcfs_starts: "journalctl -u pve-cluster -g Starting \
        --until @$(stat -c %Y /var/lib/cias/saved/*-removed 2>/dev/null || date +%s)",
    start_shared_container: "pct create 110 none -rootfs a_mfs:0.001 -onboot 1 && pct start 110",
    container_config: "lxc/110.conf",
    add_nas_directory: "pvesm add dir nas -path /mnt/pve/nas -content backup",
};

impl PlatformShell {
    pub(crate) fn of(platform: Platform) -> &'static Self {
        match platform {
            Platform::Pve3 => &PVE3_SHELL,
            Platform::Pve9 => &PVE9_SHELL,
        }
    }

    /// Expands to the number of nodes in the cluster's configuration.
    pub(crate) fn configured_nodes(&self) -> String {
        format!(
            "$(grep -o '{}' {} | wc -l)",
            self.node_entry, self.cluster_conf
        )
    }
}
