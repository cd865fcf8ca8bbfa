//! Reads and changes the [`super::set::CertificateSet`] from any machine of the site.

use anyhow::Result;
use cias_host::system::Sysroot;

use super::InstallReport;
use super::set::CertificateChange;
use super::storage::{self, CertificateSnapshot};
use crate::change;
use crate::sealed::Sealed;
use crate::wire::{GatewayRequest, MasterClient};

pub(super) struct CertificateClient<'r> {
    root: &'r Sysroot,
    /// `None` in an appliance that keeps the set itself.
    pub(super) master: Option<MasterClient>,
}

impl<'r> CertificateClient<'r> {
    pub(super) fn new(root: &'r Sysroot) -> Result<Self> {
        let master = change::find_master(root)?;
        Ok(Self { root, master })
    }

    pub(super) fn fetch(&self) -> Result<CertificateSnapshot> {
        let mut snapshot = CertificateSnapshot::default();
        self.refresh(&mut snapshot, None)?;
        Ok(snapshot)
    }

    /// Brings `snapshot` up to date, and tells the Master what the gateway VM has `installed`.
    pub(super) fn refresh(
        &self,
        snapshot: &mut CertificateSnapshot,
        installed: Option<InstallReport>,
    ) -> Result<()> {
        let newer = match &self.master {
            None => storage::read_if_changed(self.root, &snapshot.checksum)?,
            Some(master) => {
                let has = snapshot.checksum.clone();
                let reply: Option<Sealed> =
                    master.request(&GatewayRequest::Certificates { has, installed })?;
                reply.map(|sealed| sealed.open(&master.key)).transpose()?
            }
        };

        if let Some(newer) = newer {
            *snapshot = newer;
        }
        Ok(())
    }

    /// Has the change stored, and returns the set's revision.
    pub(super) fn submit(&self, change: &CertificateChange) -> Result<u64> {
        let Some(master) = &self.master else {
            return storage::change_locally(self.root, change.clone());
        };
        let sealed = Sealed::new(&master.key, change)?;
        master.request(&GatewayRequest::ChangeCertificates(sealed))
    }
}
