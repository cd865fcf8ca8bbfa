//! The guests of the exercise, and Proxmox's commands for them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::node::{Node, find_node, retry};

pub(super) const GUEST_STORAGE: &str = "a_mfs";
pub(super) const BACKUP_STORAGE: &str = "mfs-backup";

/// Has the guests' program, kernel and template. While it exists, the exercise owns its guests' ids.
pub(super) const WORK_DIRECTORY: &str = "/mnt/mfs/a/cias-exercise";

pub(super) const NAME_PREFIX: &str = "cias-exercise-";

pub(super) const RAW_VM: Guest = Guest {
    id: 9101,
    name: "raw-vm",
    disk_format: Some("raw"),
};

pub(super) const QCOW2_VM: Guest = Guest {
    id: 9102,
    name: "qcow2-vm",
    disk_format: Some("qcow2"),
};

pub(super) const CONTAINER: Guest = Guest {
    id: 9103,
    name: "container",
    disk_format: None,
};

pub(super) const ALL_GUESTS: [Guest; 3] = [RAW_VM, QCOW2_VM, CONTAINER];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Guest {
    pub(super) id: u32,
    pub(super) name: &'static str,
    /// `None` for the container.
    disk_format: Option<&'static str>,
}

impl Guest {
    pub(super) fn is_vm(self) -> bool {
        self.disk_format.is_some()
    }

    /// Such as `qm start 9101`.
    pub(super) fn command(self, verb: &str) -> String {
        let program = if self.is_vm() { "qm" } else { "pct" };
        format!("{program} {verb} {}", self.id)
    }

    fn ha_resource(self) -> String {
        let kind = if self.is_vm() { "vm" } else { "ct" };
        format!("{kind}:{}", self.id)
    }

    /// Patterns for all files that the guest can leave on the storages.
    pub(super) fn file_patterns(self) -> String {
        let id = self.id;
        format!("/mnt/mfs/a/images/{id} /mnt/mfs/backup/dump/vzdump-*-{id}-*")
    }

    /// A VM gets the disk settings that the web interface proposes.
    pub(super) fn create_command(self, vm_options: &str) -> String {
        let create = self.command("create");
        let name = format!("{NAME_PREFIX}{}", self.name);
        match self.disk_format {
            Some(format) => format!(
                "{create} --name {name} --memory 256 --ostype l26 --onboot 1 --serial0 socket \
                 --net0 virtio,bridge=vmbr0 --scsihw virtio-scsi-single \
                 --scsi0 {GUEST_STORAGE}:0.0625,format={format},iothread=1 {vm_options}"
            ),
            None => format!(
                "{create} {WORK_DIRECTORY}/template.tar.gz --hostname {name} --memory 128 --onboot 1 \
                 --arch amd64 --ostype unmanaged --unprivileged 1 --net0 name=eth0,bridge=vmbr0 \
                 --rootfs {GUEST_STORAGE}:0.125"
            ),
        }
    }

    pub(super) fn migrate_command(self, target: &Node) -> String {
        let mode = if self.is_vm() { "online" } else { "restart" };
        format!("{} {} --{mode} 1", self.command("migrate"), target.name)
    }

    pub(super) fn restore_command(self, archive: &str) -> String {
        let options = format!("--force 1 --storage {GUEST_STORAGE}");
        if self.is_vm() {
            format!("qmrestore {archive} {} {options}", self.id)
        } else {
            format!("{} {archive} {options}", self.command("restore"))
        }
    }

    /// Connects its streams with the guest's program, and fails on a node that does not run the guest.
    pub(super) fn connect_command(self) -> String {
        let id = self.id;
        if self.is_vm() {
            format!("socat - UNIX-CONNECT:/var/run/qemu-server/{id}.serial0")
        } else {
            format!("lxc-attach -n {id} --clear-env -- /sbin/init serve /blocks")
        }
    }

    /// Whether Proxmox offers snapshots of the guest, which is on `node`.
    pub(super) fn can_take_snapshots(self, node: &Node) -> Result<bool> {
        let kind = if self.is_vm() { "qemu" } else { "lxc" };
        let path = format!("/nodes/{}/{kind}/{}/feature", node.name, self.id);
        let answer: Value = node.get(&format!("{path} --feature snapshot"))?;
        Ok(answer["hasFeature"] == 1 || answer["hasFeature"] == true)
    }

    /// The guest's node, if the guest runs there under ha-manager.
    pub(super) fn running_node(self, nodes: &[Node]) -> Result<&Node> {
        self.node_in_state(nodes, "started", "status: running")
    }

    /// For a guest of ha-manager, Proxmox's commands return before anything has happened.
    pub(super) fn wait_until_running(self, nodes: &[Node]) -> Result<&Node> {
        retry(|| self.running_node(nodes))
    }

    pub(super) fn wait_until_stopped(self, nodes: &[Node]) -> Result<&Node> {
        retry(|| self.node_in_state(nodes, "stopped", "status: stopped"))
    }

    fn node_in_state<'a>(
        self,
        nodes: &'a [Node],
        ha_state: &str,
        status: &str,
    ) -> Result<&'a Node> {
        let resource = self.ha_resource();
        let entries: Vec<Value> = nodes[0].get("/cluster/ha/status/current")?;
        let entry = entries.iter().find(|entry| entry["sid"] == *resource);
        let entry = entry.with_context(|| {
            format!("{resource} is no HA resource: `cias status` says what keeps it out")
        })?;
        ensure!(
            entry["state"] == ha_state,
            "{resource}: found the HA state {}, wanted {ha_state}",
            entry["state"]
        );

        let node = find_node(nodes, entry["node"].as_str().unwrap_or_default())?;
        let found = node.run(&self.command("status"))?;
        ensure!(
            found == status,
            "{resource} on {}: found `{found}`, wanted `{status}`",
            node.name
        );
        Ok(node)
    }

    /// Removes the guest from `node`, in whatever state a failed exercise has left it. The commands
    /// before the last one fail if they have nothing to do.
    pub(super) fn destroy_command(self) -> String {
        let [unlock, stop, destroy] = ["unlock", "stop", "destroy"].map(|verb| self.command(verb));
        let resource = self.ha_resource();
        format!("ha-manager remove {resource}; {unlock}; {stop}; {destroy}")
    }
}
