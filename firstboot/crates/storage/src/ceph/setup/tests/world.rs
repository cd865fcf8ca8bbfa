//! What the simulated nodes share: the state of Ceph, the clock and the next power cut.

use super::*;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct World {
    pub(super) monitor_map: BTreeSet<String>,
    pub(super) enabled_units: BTreeSet<String>,
    pub(super) running_units: BTreeSet<String>,
    pub(super) inits: u32,
    pub(super) pools: BTreeSet<String>,
    pub(super) file_systems: BTreeSet<String>,
    /// `pveceph fs create` complains, and exits with 0.
    pub(super) has_too_many_groups: bool,
    /// The words of each `ceph config` about memory.
    pub(super) memory_settings: Vec<String>,
    pub(super) refuses_insecure_clients: bool,
    pub(super) is_repository_down: bool,
    /// The repositories have Ceph with aes256k keys, and the packages of Proxmox VE for it.
    pub(super) has_new_ceph: bool,
    /// Proxmox's repository lags behind that of Ceph.
    pub(super) lacks_new_library: bool,
    /// The power of the node that is at work fails after so many steps.
    pub(super) steps_left: usize,
    pub(super) clock: Duration,
}

impl World {
    pub(super) fn step(&mut self) -> Result<()> {
        ensure!(self.steps_left > 0, "power cut");
        self.steps_left -= 1;
        Ok(())
    }

    pub(super) fn running(&self, prefix: &str) -> Vec<&str> {
        self.running_units
            .iter()
            .filter_map(|unit| unit.strip_prefix(prefix))
            .collect()
    }

    pub(super) fn require_quorum(&self) -> Result<()> {
        ensure!(
            self.running("ceph-mon@").len() * 2 > self.monitor_map.len(),
            "timed out"
        );
        Ok(())
    }

    pub(super) fn systemctl(&mut self, verb: &str, unit: &str) -> Result<()> {
        self.step()?;
        match verb {
            "enable" => self.enabled_units.extend([unit.to_owned()]),
            "disable" => self.enabled_units.retain(|it| it != unit),
            "stop" => self.running_units.retain(|it| it != unit),
            "start" => {
                self.running_units.insert(unit.to_owned());
                self.monitor_map
                    .extend(unit.strip_prefix("ceph-mon@").map(str::to_owned));
            }
            _ => {}
        }
        Ok(())
    }
}
