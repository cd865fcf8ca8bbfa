//! The workstation's own settings, which `init` proposes to a person. A script never gets them.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use cias_site::tables::KnownNames;

use super::network::SiteAddresses;
use super::spellings::respell;

/// The workstation's time zone if the installer knows it, or else UTC.
pub(super) fn timezone(names: &KnownNames) -> String {
    let link = fs::read_link("/etc/localtime").map(|path| path.display().to_string());
    let settings = [std::env::var("TZ").ok(), link.ok(), read("/etc/timezone")];
    let known = settings.iter().flatten().find_map(|setting| {
        let name = setting.rsplit("zoneinfo/").next()?;
        names.timezone(name.trim().trim_start_matches(':')).ok()
    });
    known.unwrap_or_else(|| "UTC".to_owned())
}

/// The workstation's keyboard if the installer knows it, or else the American one.
pub(super) fn keyboard(names: &KnownNames) -> String {
    let files = ["/etc/default/keyboard", "/etc/vconsole.conf"].map(read);
    let mut settings = files.iter().flatten();
    let known = settings.find_map(|text| names.keyboard(&layout_in(text)?).ok());
    known.unwrap_or_else(|| "en-us".to_owned())
}

/// The workstation's router with the prefix of its network, if that has room for servers.
pub(super) fn gateway() -> Option<String> {
    gateway_in(&read("/proc/net/route")?).filter(|it| SiteAddresses::for_gateway(it).is_ok())
}

/// The address from which the workstation would reach `router`.
pub(super) fn address_towards(router: Ipv4Addr) -> Option<IpAddr> {
    // Connecting a UDP socket only looks up the route, and sends nothing.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((router, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The first layout in a line such as `XKBLAYOUT="de,us"` or `KEYMAP=de-latin1`.
fn layout_in(settings: &str) -> Option<String> {
    let value = |key| settings.lines().find_map(|line| line.strip_prefix(key));
    let layouts = value("XKBLAYOUT=").or(value("KEYMAP="))?;
    let layout = layouts.trim_matches('"').split([',', '-']).next()?;
    Some(respell("--keyboard", layout))
}

/// `table` is the kernel's main routing table, which has preferred routes first.
fn gateway_in(table: &str) -> Option<String> {
    let parse = |hex| Some(u32::from_be(u32::from_str_radix(hex, 16).ok()?));
    let mut entries = Vec::new();
    for line in table.lines().skip(1) {
        if let [_, network, via, _, _, _, _, mask, ..] = line.split('\t').collect::<Vec<_>>()[..] {
            entries.push((parse(network)?, parse(mask)?, parse(via)?));
        }
    }

    let (_, _, router) = *entries
        .iter()
        .find(|(_, mask, via)| *mask == 0 && *via != 0)?;
    // A DHCP client may add a route to the router alone.
    let (_, mask, _) = entries.iter().find(|(network, mask, via)| {
        *via == 0 && (1..u32::MAX).contains(mask) && router & mask == *network
    })?;
    Some(format!("{}/{}", Ipv4Addr::from(router), mask.count_ones()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_layout_of_x11_or_the_console_gets_proxmoxs_name() {
        for (settings, wanted) in [
            ("XKBMODEL=\"pc105\"\nXKBLAYOUT=\"gb,de\"\n", Some("en-gb")),
            ("KEYMAP=de-latin1-nodeadkeys\n", Some("de")),
            ("KEYMAP=sv-latin1\nXKBLAYOUT=se\n", Some("se")),
            ("# XKBLAYOUT=fr\n", None),
        ] {
            assert_eq!(layout_in(settings).as_deref(), wanted);
        }
    }

    #[test]
    fn the_own_address_is_the_source_of_the_route() {
        let own = address_towards(Ipv4Addr::new(127, 0, 0, 9));
        assert_eq!(own, Some(Ipv4Addr::LOCALHOST.into()));
    }

    #[test]
    fn the_gateway_is_the_first_default_router_with_the_prefix_of_its_network() {
        let table = |routes: &[(&str, &str, &str)]| {
            let lines = routes.iter().map(|(network, via, mask)| {
                format!("eth0\t{network}\t{via}\t0001\t0\t0\t100\t{mask}\t0\t0\t0   \n")
            });
            "Iface\tDestination\tGateway \n".to_owned() + &lines.collect::<Vec<_>>().concat()
        };
        let none = "00000000";
        let tunnel = (none, none, none);
        let routes = [
            tunnel,
            (none, "0104A8C0", none),
            (none, "010200C0", none),
            ("000200C0", none, "00FFFFFF"),
            ("0104A8C0", none, "FFFFFFFF"),
            ("0004A8C0", none, "00FCFFFF"),
        ];
        assert_eq!(gateway_in(&table(&routes)).unwrap(), "192.168.4.1/22");
        assert_eq!(gateway_in(&table(&routes[..5])), None);
        assert_eq!(gateway_in(&table(&[tunnel])), None);
    }
}
