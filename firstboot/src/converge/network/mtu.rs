//! Warns if the bond does not have the site's MTU. The node works all the same, because TCP agrees
//! on the smaller size and the cluster's other frames are never longer than 1500 bytes.

use anyhow::Result;
use cias_host::interfaces::BOND;
use cias_host::system::{Sysroot, System};
use cias_site::Site;

use crate::state::step::{Step, StepFinding};

pub(crate) struct MtuCheckStep {
    wanted: u16,
}

impl MtuCheckStep {
    /// `None` for a site that sets no MTU.
    pub(crate) fn new(site: &Site) -> Option<Self> {
        site.network.mtu.map(|wanted| Self { wanted })
    }
}

impl Step for MtuCheckStep {
    fn name(&self) -> &'static str {
        "check the MTU"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let mut finding = StepFinding::done();
        finding
            .warnings
            .extend(describe_mismatch(&system.root, self.wanted));
        Ok(finding)
    }

    fn apply(&self, _system: &System) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// `None` if the bond has the `wanted` MTU, or does not exist yet.
pub(crate) fn describe_mismatch(root: &Sysroot, wanted: u16) -> Option<String> {
    let found = root.read_trimmed(&format!("/sys/class/net/{BOND}/mtu"))?;
    if found == wanted.to_string() {
        return None;
    }
    Some(format!(
        "network.mtu: found {found} on {BOND}, wanted {wanted}: a changed MTU needs `cias run --stage identity --again` \
         and a reboot; if that was done, a NIC does not support it"
    ))
}
