//! Finds an interface's own address, and the MAC address of a client.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};

/// The kernel's ARP table. Source: proc(5).
pub(crate) const ARP_TABLE: &str = "/proc/net/arp";

/// An interface's first address and its mask.
pub(crate) fn interface_address(
    runner: &dyn Runner,
    interface: &str,
) -> Result<(Ipv4Addr, Ipv4Addr)> {
    if interface.contains('/') || !Path::new("/sys/class/net").join(interface).exists() {
        let mut known: Vec<String> = std::fs::read_dir("/sys/class/net")
            .context("listing the network interfaces")?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name != "lo")
            .collect();
        known.sort();
        return Err(ErrorClass::BadInput.error(format!(
            "found no network interface {interface:?}, wanted one of: {}",
            known.join(", ")
        )));
    }

    let output =
        runner.run(&Command::new("ip").args(["-4", "-o", "address", "show", "dev", interface]))?;
    parse_address(&output.stdout).ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "{interface} has no IPv4 address, wanted one in the servers' network; `ip address \
             add 10.0.0.1/24 dev {interface}` gives it one"
        ))
    })
}

/// Parses the output of `ip -4 -o address`.
fn parse_address(output: &str) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let cidr = output.split_once(" inet ")?.1.split_whitespace().next()?;
    let network: ipnet::Ipv4Net = cidr.parse().ok()?;
    Some((network.addr(), network.netmask()))
}

/// The MAC address of a client, from the kernel's ARP table. A client cannot choose it in its
/// request, only by sending frames with another server's address. A client in another network has
/// none.
pub(crate) fn client_mac(table: &Path, client: IpAddr) -> Option<String> {
    let table = std::fs::read_to_string(table)
        .inspect_err(|error| log::warn!("can't read {}: {error}", table.display()))
        .ok()?;

    for line in table.lines().skip(1) {
        let columns: Vec<&str> = line.split_whitespace().collect();
        if let [address, _type, _flags, mac, ..] = columns[..]
            && address.parse() == Ok(client)
        {
            return Some(mac.to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_mask_are_read_as_ip_prints_them() {
        let shown = "4: lan    inet 10.0.0.254/8 scope global lan\\       valid_lft forever preferred_lft forever\n";
        assert_eq!(
            parse_address(shown),
            Some(("10.0.0.254".parse().unwrap(), "255.0.0.0".parse().unwrap()))
        );
        assert_eq!(
            parse_address(&shown.replace("/8", "/0")).unwrap().1,
            Ipv4Addr::UNSPECIFIED
        );
        assert_eq!(parse_address(""), None);
    }

    #[test]
    fn a_client_has_the_mac_address_of_the_kernels_table() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let table = "IP address  HW type  Flags  HW address  Mask  Device\n10.0.1.5  0x1  0x2  52:54:00:ca:00:0a  *  lan\n";
        std::fs::write(file.path(), table).unwrap();
        let of = |client: &str| client_mac(file.path(), client.parse().unwrap());
        assert_eq!(of("10.0.1.5").as_deref(), Some("52:54:00:ca:00:0a"));
        assert_eq!(of("10.0.1.50"), None);
    }
}
