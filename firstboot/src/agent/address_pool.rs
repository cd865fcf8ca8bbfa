//! The site's addresses without those that other devices hold, such as clients of a DHCP server.
//! Nothing is stored, so a skipped address is assigned later if its device has left by then.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::address_conflict::AddressHolders;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{IdentityPool, Ledger};
use cias_election::founder::refusal::ADDRESS_IN_USE_REMEDY;
use cias_host::outcome::ErrorClass;
use cias_site::{HardwareId, NodeIdentity, Site};

pub(super) struct ProbedPool<'a> {
    site: &'a Site,
    holders: AddressHolders,
}

impl<'a> ProbedPool<'a> {
    /// Probes the addresses that these new `servers` would get, until none of those is held.
    pub(super) fn probe(
        site: &'a Site,
        ledger: &Ledger,
        servers: &[(MachineId, &HardwareId)],
        find_holders: impl Fn(&[Ipv4Addr]) -> Result<AddressHolders>,
    ) -> Result<Self> {
        let mut pool = Self {
            site,
            holders: AddressHolders::new(),
        };
        let mut probed = BTreeSet::new();
        loop {
            let mut dry_run = ledger.clone();
            let mut unprobed = Vec::new();
            for (machine, hardware) in servers {
                let assigned = dry_run.assign(*machine, hardware, &pool);
                if let Ok((identity, true)) = assigned
                    && !probed.contains(&identity.address)
                {
                    unprobed.push(identity.address);
                }
            }
            if unprobed.is_empty() {
                return Ok(pool);
            }

            for (address, holder) in find_holders(&unprobed)? {
                log::info!("agent: skips {address}, for which the device {holder} answers");
                pool.holders.insert(address, holder);
            }
            probed.extend(unprobed);
        }
    }
}

impl IdentityPool for ProbedPool<'_> {
    fn fixed_identity(&self, hardware: &HardwareId) -> Result<Option<NodeIdentity>> {
        let fixed = self.site.fixed_identity(hardware)?;
        if let Some(NodeIdentity { address, .. }) = &fixed
            && let Some(holder) = self.holders.get(address)
        {
            return Err(ErrorClass::Refused.error(format!(
                "site.toml fixes {address} for this server, and the device {holder} answers for it: {ADDRESS_IN_USE_REMEDY}"
            )));
        }
        Ok(fixed)
    }

    fn positions(&self) -> Vec<(u8, u8)> {
        self.site.positions()
    }

    fn identity_at(&self, hardware: &HardwareId, position: (u8, u8)) -> Result<NodeIdentity> {
        IdentityPool::identity_at(self.site, hardware, position)
    }

    fn is_taken(&self, address: Ipv4Addr) -> bool {
        self.holders.contains_key(&address) || self.site.is_taken(address)
    }

    fn is_reserved(&self, hardware: &HardwareId, position: (u8, u8), name: &str) -> bool {
        self.site.is_reserved(hardware, position, name)
    }

    fn own_name(&self, hardware: &HardwareId) -> Result<Option<String>> {
        self.site.own_name(hardware)
    }

    fn is_range(&self) -> bool {
        self.site.is_range()
    }
}
