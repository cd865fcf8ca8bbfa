//! Fits the site's `[[networks]]` to one server's NICs and address. No I/O.

use std::net::Ipv4Addr;

use cias_machine::facts::{Nic, NicKind};
use cias_platform::network::NetworkStack;
use cias_platform::network::extra::{self, ExtraInterface};
use cias_site::Site;

/// The stanzas of those networks for which the server has NICs.
pub(super) fn stanzas(
    stack: &NetworkStack,
    site: &Site,
    nics: &[Nic],
    lan_address: Ipv4Addr,
) -> Vec<ExtraInterface> {
    let mut stanzas = extra::interfaces(stack, site, lan_address);
    let mut empty_bonds = Vec::new();
    for bond in stanzas
        .iter_mut()
        .filter(|stanza| stanza.bond_mode.is_some())
    {
        let members = nics
            .iter()
            .filter(|nic| bond_of(site, nic).as_ref() == Some(&bond.name));
        bond.nics = members.map(|nic| nic.name.clone()).collect();
        if bond.nics.is_empty() {
            empty_bonds.push(bond.name.clone());
        }
    }
    stanzas.retain(|stanza| !empty_bonds.contains(&stanza.bond));
    stanzas
}

/// A NIC belongs to the first network that names it.
fn bond_of(site: &Site, nic: &Nic) -> Option<String> {
    if matches!(nic.kind, NicKind::Other | NicKind::Wireless) {
        return None;
    }
    let mut networks = site.networks.iter();
    let network = networks.find(|network| network.ports.iter().any(|port| nic.matches(port)))?;
    Some(network.bond())
}

/// Returns `text` for a server whose address in the LAN changes from `former` to `new`.
pub(super) fn replace_addresses(
    text: &str,
    site: &Site,
    former: Ipv4Addr,
    new: Ipv4Addr,
) -> String {
    let mut text = text.to_owned();
    for subnet in site.networks.iter().filter_map(|network| network.subnet) {
        for end in ['/', '\n'] {
            let option =
                |lan_address| format!("address {}{end}", site.address_in(subnet, lan_address));
            text = text.replace(&option(former), &option(new));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returning_server_gets_its_new_address_in_each_network() {
        let site = cias_site::testing::example_with(
            "[[networks]]\nname = 'a'\nvlan = 5\nsubnet = '172.16.0.0/16'\n",
        );
        let text = "address 172.16.1.1/16\naddress 172.16.1.1\naddress 172.16.1.10/16\n";
        assert_eq!(
            replace_addresses(text, &site, [10, 254, 1, 1].into(), [10, 254, 1, 7].into()),
            "address 172.16.1.7/16\naddress 172.16.1.7\naddress 172.16.1.10/16\n"
        );
    }
}
