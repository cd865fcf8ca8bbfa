//! Who is who on the network: the interface's own address, and the MAC address behind a client's.

use anyhow::{Context, Result};
use cias_firstboot::host::outcome::Class;
use cias_firstboot::host::runner::{Command, Runner};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

/// The kernel's table of neighbours. Source: proc(5).
pub const TABLE: &str = "/proc/net/arp";

/// An interface's first address and its mask.
pub fn address(runner: &dyn Runner, interface: &str) -> Result<(Ipv4Addr, Ipv4Addr)> {
    if interface.contains('/') || !Path::new("/sys/class/net").join(interface).exists() {
        let mut known: Vec<String> = std::fs::read_dir("/sys/class/net")
            .context("listing the network interfaces")?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name != "lo")
            .collect();
        known.sort();
        return Err(Class::BadInput.error(format!(
            "found no network interface {interface:?}, wanted one of: {}",
            known.join(", ")
        )));
    }
    let shown =
        runner.run(&Command::new("ip").args(["-4", "-o", "address", "show", "dev", interface]))?;
    read_address(&shown.stdout).ok_or_else(|| {
        Class::BadInput.error(format!(
            "{interface} has no IPv4 address, wanted one in the servers' network; `ip address add 10.0.0.1/24 dev {interface}` \
             gives it one"
        ))
    })
}

/// Reads what `ip -4 -o address` prints.
fn read_address(shown: &str) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let (address, bits) = shown
        .split_once(" inet ")?
        .1
        .split_whitespace()
        .next()?
        .split_once('/')?;
    let bits: u32 = bits.parse().ok().filter(|bits| *bits <= 32)?;
    Some((
        address.parse().ok()?,
        Ipv4Addr::from(u32::MAX.checked_shl(32 - bits).unwrap_or_default()),
    ))
}

/// The MAC address of a client that talks to us, which the kernel has asked the network for. A client
/// cannot choose it by what it says, only by sending under another server's address. A client of another
/// network has none.
pub fn mac(table: &Path, client: IpAddr) -> Option<String> {
    let table = std::fs::read_to_string(table).ok()?;
    table.lines().skip(1).find_map(|line| {
        let mut words = line.split_whitespace();
        let is_client = words.next()?.parse() == Ok(client);
        is_client.then(|| words.nth(2).map(str::to_owned))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_mask_are_read_as_ip_prints_them() {
        let shown = "4: lan    inet 10.0.0.254/8 scope global lan\\       valid_lft forever preferred_lft forever\n";
        assert_eq!(
            read_address(shown),
            Some(("10.0.0.254".parse().unwrap(), "255.0.0.0".parse().unwrap()))
        );
        assert_eq!(
            read_address(&shown.replace("/8", "/0")).unwrap().1,
            Ipv4Addr::UNSPECIFIED
        );
        assert_eq!(read_address(""), None);
    }

    #[test]
    fn a_client_has_the_mac_address_of_the_kernels_table() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let table = "IP address  HW type  Flags  HW address  Mask  Device\n10.0.1.5  0x1  0x2  52:54:00:ca:00:0a  *  lan\n";
        std::fs::write(file.path(), table).unwrap();
        let of = |client: &str| mac(file.path(), client.parse().unwrap());
        assert_eq!(of("10.0.1.5").as_deref(), Some("52:54:00:ca:00:0a"));
        assert_eq!(of("10.0.1.50"), None);
    }
}
