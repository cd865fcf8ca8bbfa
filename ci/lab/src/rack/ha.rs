//! Proxmox's HA manager, which resets a node that has HA guests and no quorum.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use super::Rack;
use crate::node_shell::IS_REACHABLE_BY_SSH;

impl Rack<'_> {
    /// Whether the servers have an HA manager. Otherwise CIAS freezes and restarts guests itself.
    pub(crate) fn has_ha_manager(&self) -> bool {
        self.platform == Platform::Pve9
    }

    /// Gives the HA manager's stand-in the real times, so that a busy machine gets no node reset.
    /// A watchdog that is armed already keeps its shorter time.
    pub(crate) fn slow_ha_manager_down(&self) -> Result<()> {
        self.wait_on_each("rm -f /etc/pve-standins-speed && sync")
    }

    /// Also gives it the real rounds of 10 s, for measurements.
    pub(crate) fn use_real_ha_rounds(&self) -> Result<()> {
        self.wait_on_each("touch /etc/pve-standins-real-rounds")?;
        self.slow_ha_manager_down()
    }

    /// Waits until the HA manager on this server runs the guest, and has armed its watchdog.
    pub(crate) fn wait_until_watchdog_armed(&self, index: usize, id: u32) -> Result<()> {
        self.wait_until_guest_protected(id)?;
        self.wait_on(index, "[ -e /run/watchdog-mux.active ]")
    }

    /// Runs `fault`, and waits until this server has been reset and offers a login again.
    pub(crate) fn expect_reset(
        &self,
        index: usize,
        fault: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let server = &self.servers[index];
        let boots = server.boot_count();
        server.sync_disks()?;
        fault()?;
        self.retry(|| {
            ensure!(server.boot_count() > boots, "server {index} was not reset");
            server.run(IS_REACHABLE_BY_SSH)
        })?;
        self.note(&format!("server {index} was reset"));
        Ok(())
    }

    /// Runs `work`, and fails if any server is reset meanwhile.
    pub(crate) fn expect_no_reset(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let before = self.boot_counts();
        work()?;

        self.wait_on_each("true")?;
        let after = self.boot_counts();
        ensure!(
            after == before,
            "found {after:?} boots of the servers, wanted {before:?}"
        );
        Ok(())
    }
}
