//! dnsmasq's DHCP leases: lists them, and keeps them from contradicting `router.toml`.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;
use std::net::Ipv4Addr;
use std::time::SystemTime;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{clock, files};

use crate::schema::RouterConfig;

const LEASE_DIR: &str = "/var/lib/cias-router";
const LEASE_FILE: &str = "/var/lib/cias-router/leases";

/// The expiry, in the year 2100, of a lease that was written for an entry rather than asked for.
const RESERVATION_EXPIRY: u64 = 4_102_444_800;

/// The time that dnsmasq takes to start grows with the square of its leases: 0.4 s for this many.
const MAX_RESERVATIONS: usize = 5000;

/// An address that a machine has got by DHCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub address: Ipv4Addr,
    pub mac: String,
    pub expires: SystemTime,
}

/// A line of dnsmasq's file: expiry, MAC address, IP address, host name and client identifier.
struct LeaseLine<'t> {
    text: &'t str,
    /// In seconds since 1970.
    expiry: u64,
    mac: &'t str,
    address: Ipv4Addr,
}

impl<'t> LeaseLine<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        let fields: Vec<&str> = text.split(' ').collect();
        let [expiry, mac, address, _, _] = fields[..] else {
            return None;
        };
        Some(Self {
            text,
            expiry: expiry.parse().ok()?,
            mac,
            address: address.parse().ok()?,
        })
    }

    /// The lease, unless it is only a reservation.
    fn granted(&self) -> Option<Lease> {
        (self.expiry < RESERVATION_EXPIRY).then(|| Lease {
            address: self.address,
            mac: self.mac.to_owned(),
            expires: clock::from_unix(self.expiry),
        })
    }
}

/// The leases that machines have asked for, sorted by address.
pub fn list(root: &Sysroot) -> Result<Vec<Lease>> {
    let mut leases: Vec<Lease> = read_lease_file(root)?
        .lines()
        .filter_map(|line| LeaseLine::parse(line)?.granted())
        .collect();
    leases.sort_by_key(|lease| lease.address);
    Ok(leases)
}

fn read_lease_file(root: &Sysroot) -> Result<String> {
    Ok(files::read_editable(&root.path(LEASE_FILE))?.unwrap_or_default())
}

/// Makes the lease file agree with `router`. dnsmasq must not be running. Unless it has just been
/// stopped, which `is_file_current` says, the file may be as old as the last backup.
pub(super) fn reconcile(
    root: &Sysroot,
    router: &RouterConfig,
    is_file_current: bool,
) -> Result<()> {
    let text = reconciled(&read_lease_file(root)?, router, is_file_current)?;
    files::create_dir(&root.path(LEASE_DIR), 0o755)?;
    files::write_if_changed(&root.path(LEASE_FILE), text, 0o644)?;
    Ok(())
}

/// Drops the leases that `router` would not grant: dnsmasq would keep their addresses from the
/// rightful owners until they expire.
fn reconciled(old_text: &str, router: &RouterConfig, is_file_current: bool) -> Result<String> {
    let mut text = String::new();
    if !router.dhcp.enable {
        return Ok(text);
    }

    let mut fixed_addresses = BTreeMap::new();
    for machine in &router.machines {
        if let Some(mac) = &machine.mac {
            fixed_addresses.insert(&**mac, machine.address);
        }
    }
    let taken: HashSet<Ipv4Addr> = router.machines.iter().map(|row| row.address).collect();

    // Unless dnsmasq is authoritative, it tells a guest whose lease it has lost to drop its
    // address. So each entry then gets a lease in advance.
    let reserves = !router.dhcp.authoritative;
    let mut leased_macs = HashSet::new();
    for lease in old_text.lines().filter_map(LeaseLine::parse) {
        let is_kept = match fixed_addresses.get(lease.mac) {
            // An old lease may end before its guest renews it, so a reservation replaces it.
            Some(_) if reserves && !is_file_current => false,
            Some(address) => *address == lease.address,
            None => router.dhcp.is_in_pool(lease.address) && !taken.contains(&lease.address),
        };
        if is_kept {
            writeln!(text, "{}", lease.text)?;
            leased_macs.insert(lease.mac);
        }
    }

    if reserves {
        for (mac, address) in fixed_addresses.iter().take(MAX_RESERVATIONS) {
            if !leased_macs.contains(mac) {
                writeln!(text, "{RESERVATION_EXPIRY} {mac} {address} * *")?;
            }
        }
    }
    Ok(text)
}
