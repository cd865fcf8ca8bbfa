//! A stand-in for the gateway VM, which the Master imports like the real one.

use anyhow::Result;
use toml_edit::value;

use super::{GuestDisks, Rack};
use crate::harness::cluster::VIP;
use crate::net::LAB_ADDRESS;

pub(crate) const GATEWAY: u32 = 100;

/// Turns guest 199 into the archive of a gateway VM.
const MAKE_ARCHIVE: &str = "qm stop 199 && vzdump 199 -storage local -compress gzip \
    && rm -r /etc/pve/local/qemu-server/199.conf /var/lib/vz/images/199 \
    && mv /var/lib/vz/dump/vzdump-qemu-199-*.vma.gz /var/lib/vz/dump/cias-gateway.vma.gz";

const IS_WATCHED: &str = "grep watched /run/cias/gateway-run.json";

impl Rack<'_> {
    /// Kills the gateway VM's process on the `master`, and waits until another one runs.
    pub(crate) fn crash_gateway(&self, master: usize) -> Result<()> {
        self.wait_on(master, IS_WATCHED)?;
        let pid = self.servers[master].run("cat /run/qemu-server/100.pid")?;
        self.servers[master].run(&format!("kill -KILL {pid}"))?;
        self.wait_on(
            master,
            &format!("grep -vx {pid} /run/qemu-server/100.pid && {IS_WATCHED}"),
        )?;
        self.note("the gateway VM was restarted after a crash");
        Ok(())
    }

    /// Stops the gateway VM as a user does, checks that the `master` sees no crash, and starts it.
    pub(crate) fn stop_and_start_gateway(&self, master: usize) -> Result<()> {
        self.wait_on(master, IS_WATCHED)?;
        self.servers[master].run("qm stop 100")?;
        self.wait_on(master, "grep stopped /run/cias/gateway-run.json")?;
        self.servers[master].run("qm start 100")?;
        self.note("`qm stop` of the gateway VM was not taken for a crash");
        Ok(())
    }

    /// Gives the site a gateway VM, and waits until that runs and has its backup job.
    pub(crate) fn import_gateway(&self) -> Result<()> {
        self.create_guest(0, 199, GuestDisks::Local)?;
        self.servers[0].run(MAKE_ARCHIVE)?;

        // The Master's own sshd stands in for that of a Zentyal whose host key nobody has confirmed.
        self.wait_on_each(&format!(
        "printf '%s\\n' 'Host {LAB_ADDRESS}' 'HostName {VIP}' 'HostKeyAlias gateway' >>/root/.ssh/config"
    ))?;
        let mut site = self.site.clone();
        site["site"]["secrets"]["gateway_password_hash"] =
            site["site"]["root_password_hash"].clone();
        site["gateway"]["kind"] = value("zentyal3");
        site["gateway"]["proxmox_address"] = value("192.168.56.102");
        self.servers[0].write_file("/root/new.toml", 0o600, site.to_string())?;
        self.run_and_show(0, "cias site apply /root/new.toml --yes", &[])?;

        self.wait_for_guest_writes(0, GATEWAY)?;
        self.wait_on(0, self.shell().has_gateway_backup_job)
    }

    /// The same, and waits until each node has the archive of the gateway VM.
    pub(crate) fn import_and_back_up_gateway(&self) -> Result<()> {
        self.import_gateway()?;
        self.wait_on_each(
            "cmp /var/lib/vz/dump/zentyal.tar.vma /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma",
        )?;
        self.wait_until_joined(self.servers.len())?;
        self.note("the gateway VM runs, and each node has its backup");
        Ok(())
    }
}
