//! Containers on a node's own disk: those of `OpenVZ` on 3.2, and of LXC on 9.

use anyhow::Result;
use cias_platform::Platform;

use super::Rack;

impl Rack<'_> {
    /// The program that lists and starts containers.
    pub(crate) fn container_tool(&self) -> &'static str {
        match self.platform {
            Platform::Pve3 => "pvectl",
            Platform::Pve9 => "pct",
        }
    }

    /// The directory or the image of a local container, and what follows it in the path of the file
    /// that stands for the container's data.
    pub(crate) fn container_storage(&self, id: u32) -> (String, &'static str) {
        match self.platform {
            Platform::Pve3 => (format!("/var/lib/vz/private/{id}"), "/data"),
            Platform::Pve9 => (format!("/var/lib/vz/images/{id}/vm-{id}-disk-0.raw"), ""),
        }
    }

    /// The file that stands for the data of a local container.
    pub(crate) fn container_data(&self, id: u32) -> String {
        let (storage, file) = self.container_storage(id);
        storage + file
    }

    /// Defines a container that starts at boot, and whose data are what the command `data` prints.
    pub(crate) fn define_local_container(&self, index: usize, id: u32, data: &str) -> Result<()> {
        let define = match self.platform {
            Platform::Pve3 => format!(
                "printf '%s\\n' 'HOSTNAME=\"ct\"' 'ONBOOT=\"yes\"' 'VE_PRIVATE=\"/var/lib/vz/private/$VEID\"' \
                 >/etc/pve/local/openvz/{id}.conf"
            ),
            Platform::Pve9 => format!(
                "pvesm set local -content backup,images,import,iso,rootdir,vztmpl \
                 && printf '%s\\n' 'hostname: ct' 'onboot: 1' 'rootfs: local:{id}/vm-{id}-disk-0.raw,size=3M' \
                 >/etc/pve/local/lxc/{id}.conf"
            ),
        };
        let file = self.container_data(id);
        self.servers[index].run(&format!(
            "mkdir -p $(dirname {file}) && {data} >{file} && {define}"
        ))?;
        Ok(())
    }

    /// A line that succeeds if this container runs on the server.
    pub(crate) fn container_runs(&self, id: u32) -> String {
        format!("{} list | grep '{id} .* running'", self.container_tool())
    }
}
