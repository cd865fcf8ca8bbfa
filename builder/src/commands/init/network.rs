//! The addresses of a new site, which follow from its gateway and the nodes' range. Pure.

use std::net::Ipv4Addr;

use cias_site::values::{self, InterfaceAddress};
use cias_site::{AddressRange, NasConfig, Network};

use super::template::{remove_lines, replace_line, set_unless_default};

/// The gateway of the original plan, whose addresses are the defaults of a site file
/// (docs/dev/facts.md 12).
pub(crate) const DEFAULT_GATEWAY: &str = "10.0.0.254/8";

/// Where the original plan has its nodes.
const DEFAULT_NODE_NETWORK: Network = Network {
    base: Ipv4Addr::new(10, 254, 0, 0),
    prefix: 16,
};

/// The number of addresses for nodes, if the network has that many.
const POOL_SIZE: u8 = 50;

/// The first row of the original plan.
const DEFAULT_RANGE: AddressRange = AddressRange {
    first: Ipv4Addr::new(10, 254, 1, 1),
    last: Ipv4Addr::new(10, 254, 1, 99),
};

/// The addresses of a site.
#[derive(Debug)]
pub(crate) struct SiteAddresses {
    gateway: InterfaceAddress,
    /// The addresses of the servers, if those of the original plan do not fit.
    servers: Option<ServerAddresses>,
    /// The nodes' range and the VIP, which replace `servers`.
    chosen: Option<(AddressRange, Ipv4Addr)>,
}

#[derive(Debug)]
struct ServerAddresses {
    vip: Ipv4Addr,
    founder: Ipv4Addr,
    row: u8,
    positions: (u8, u8),
}

impl SiteAddresses {
    pub(crate) fn router(&self) -> Ipv4Addr {
        self.gateway.address
    }

    /// The addresses for a gateway such as `192.168.1.1/24`. The error says what is wanted.
    pub(crate) fn for_gateway(gateway: &str) -> Result<Self, String> {
        let gateway = values::interface(gateway)?;
        let lan = gateway.network;
        let includes_default_range =
            lan.prefix < DEFAULT_NODE_NETWORK.prefix && lan.overlaps(&DEFAULT_NODE_NETWORK);
        let gateway_is_in_the_way = DEFAULT_NODE_NETWORK.contains(gateway.address)
            || NasConfig::NETWORK.contains(gateway.address);
        if includes_default_range && !gateway_is_in_the_way {
            return Ok(Self {
                gateway,
                servers: None,
                chosen: None,
            });
        }

        let servers = ServerAddresses::near_gateway(&gateway)
            .ok_or("a network with room for servers: a prefix of 8 to 29")?;
        Ok(Self {
            gateway,
            servers: Some(servers),
            chosen: None,
        })
    }

    /// The servers' network.
    pub(crate) fn lan(&self) -> Network {
        self.gateway.network
    }

    /// Whether the LAN has the default addresses, with their rows and positions.
    pub(crate) fn fits_original_plan(&self) -> bool {
        self.servers.is_none()
    }

    pub(crate) fn suggested_range(&self) -> AddressRange {
        let Some(servers) = &self.servers else {
            return DEFAULT_RANGE;
        };
        let [a, b, _, _] = servers.founder.octets();
        AddressRange {
            first: Ipv4Addr::new(a, b, servers.row, servers.positions.0),
            last: Ipv4Addr::new(a, b, servers.row, servers.positions.1),
        }
    }

    /// Parses a range for the nodes. The error says what is wanted.
    pub(crate) fn parse_range(&self, text: &str) -> Result<AddressRange, String> {
        let range = AddressRange::parse(text)?;
        let lan = self.lan();
        let gateway = self.gateway.address;
        if !lan.has_host_address(range.first) || !lan.has_host_address(range.last) {
            return Err(format!("addresses in the gateway's network, {lan}"));
        }
        if (range.first..=range.last).contains(&gateway) {
            return Err(format!("a range without the gateway, {gateway}"));
        }
        if self.suggested_vip(range).is_none() {
            return Err("a range with a free address next to it, for the VIP".to_owned());
        }
        Ok(range)
    }

    /// An address next to `range`. The one before it is better, because a range grows at its end.
    pub(crate) fn suggested_vip(&self, range: AddressRange) -> Option<Ipv4Addr> {
        if let Some(servers) = &self.servers
            && range == self.suggested_range()
        {
            return Some(servers.vip);
        }
        [range.first.to_bits() - 1, range.last.to_bits() + 1]
            .map(Ipv4Addr::from_bits)
            .into_iter()
            .find(|vip| (1..=254).contains(&vip.octets()[3]) && self.is_free(*vip, range))
    }

    /// Whether a host may have `address`, beside the gateway and the nodes in `range`.
    pub(crate) fn is_free(&self, address: Ipv4Addr, range: AddressRange) -> bool {
        self.lan().has_host_address(address)
            && address != self.gateway.address
            && !(range.first..=range.last).contains(&address)
    }

    pub(crate) fn choose(&mut self, range: AddressRange, vip: Ipv4Addr) {
        self.chosen = Some((range, vip));
    }

    /// Puts the addresses into `site`, a site file in which the default addresses are comments.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let mut site = site.to_owned();
        let InterfaceAddress {
            address,
            network: lan,
        } = self.gateway;
        let mut lines = vec![
            ("lan", format!("lan = \"{}/{}\"", lan.base, lan.prefix)),
            ("gateway", format!("gateway = \"{address}\"")),
            ("dns", format!("# dns = [\"{address}\"]")),
        ];
        if let Some((range, vip)) = self.chosen {
            lines.extend([
                ("vip", format!("vip = \"{vip}\"")),
                ("rows", format!("addresses = \"{range}\"")),
                ("name_pattern", "# name_pattern = \"pve{pos}\"".to_owned()),
            ]);
            let advice = "# Keep these addresses and network.vip out of the router's DHCP pool";
            site = replace_line(&site, "# Nodes get ", advice);
            site = replace_line(&site, "#~ position = ", "#~ name = \"oak\"");
            site = remove_lines(
                &site,
                &["# The founder's ", "# founder = ", "# positions = "],
            );
        } else if let Some(ServerAddresses {
            vip: master,
            founder,
            row,
            positions: (first, last),
        }) = &self.servers
        {
            let [a, b, _, _] = founder.octets();
            lines.extend([
                ("vip", format!("vip = \"{master}\"")),
                ("founder", format!("founder = \"{founder}\"")),
                ("rows", format!("rows = \"{row}..{row}\"")),
                ("positions", format!("positions = \"{first}..{last}\"")),
            ]);
            site = site.replace("10.254.ROW.POSITION", &format!("{a}.{b}.ROW.POSITION"));
        }

        for (key, line) in lines {
            site = set_unless_default(&site, key, &line);
        }
        site
    }
}

impl ServerAddresses {
    /// The highest addresses that differ from the gateway's only in the last octet, because most
    /// routers use lower ones for DHCP.
    fn near_gateway(gateway: &InterfaceAddress) -> Option<Self> {
        let [a, b, row, gateway_octet] = gateway.address.octets();
        let address = |pos| Ipv4Addr::new(a, b, row, pos);
        let mut free = (1..=254)
            .rev()
            .filter(|pos| *pos != gateway_octet && gateway.network.has_host_address(address(*pos)));
        let master = free.next()?;
        let founder = free.next()?;
        let last = free.next()?;
        // The pool is one range without a gap, and the gateway must not be in it.
        let first = free
            .take(usize::from(POOL_SIZE) - 1)
            .take_while(|pos| gateway_octet > last || *pos > gateway_octet)
            .last();
        Some(Self {
            vip: address(master),
            founder: address(founder),
            row,
            positions: (first.unwrap_or(last), last),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_get_the_last_addresses_of_the_gateways_network() {
        for (gateway, master, founder, row, positions) in [
            (
                "192.168.1.1/24",
                "192.168.1.254",
                "192.168.1.253",
                1,
                (203, 252),
            ),
            (
                "192.168.1.254/24",
                "192.168.1.253",
                "192.168.1.252",
                1,
                (202, 251),
            ),
            (
                "192.168.1.230/24",
                "192.168.1.254",
                "192.168.1.253",
                1,
                (231, 252),
            ),
            (
                "172.16.4.1/12",
                "172.16.4.254",
                "172.16.4.253",
                4,
                (203, 252),
            ),
            (
                "10.254.0.1/16",
                "10.254.0.254",
                "10.254.0.253",
                0,
                (203, 252),
            ),
            ("10.0.5.9/29", "10.0.5.14", "10.0.5.13", 5, (10, 12)),
        ] {
            let ServerAddresses {
                vip: found,
                founder: own,
                row: at,
                positions: pool,
            } = SiteAddresses::for_gateway(gateway)
                .unwrap()
                .servers
                .unwrap();
            let found = (found.to_string(), own.to_string(), at, pool);
            assert_eq!(
                found,
                (master.to_owned(), founder.to_owned(), row, positions),
                "{gateway}"
            );
        }
    }

    #[test]
    fn a_network_that_has_the_plans_addresses_keeps_them() {
        for gateway in [DEFAULT_GATEWAY, "10.0.0.1/8", "10.128.0.1/9"] {
            assert!(
                SiteAddresses::for_gateway(gateway)
                    .unwrap()
                    .servers
                    .is_none(),
                "{gateway}"
            );
        }
    }

    #[test]
    fn what_is_no_gateway_with_room_beside_it_is_refused_with_what_is_wanted() {
        for (text, wanted) in [
            ("192.168.1.1", "with its prefix"),
            ("192.168.1.0/24", "with its prefix"),
            ("192.168.1.1/30", "room for servers"),
        ] {
            let found = SiteAddresses::for_gateway(text).unwrap_err();
            assert!(found.contains(wanted), "{text}: {found}");
        }
    }
}
