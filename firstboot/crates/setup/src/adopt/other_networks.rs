//! Finds the networks of a server that `cias setup` would break: it writes
//! `/etc/network/interfaces` anew, and puts all NICs that the site uses into one bond.

use cias_host::interfaces::{self, BOND, BRIDGE, INTERFACES_FILE};
use cias_host::system::Sysroot;
use cias_machine::facts::Nic;
use cias_platform::network;
use cias_site::Site;

/// The options that make interfaces a part of another one.
const MEMBER_OPTIONS: [&str; 5] = [
    "bridge-ports",
    "bond-slaves",
    "vlan-raw-device",
    "ovs-ports",
    "ovs-bonds",
];

/// An `iface` line and its options.
struct Stanza {
    name: String,
    /// Whether it has an address, or is made of other interfaces.
    is_network: bool,
    members: Vec<String>,
}

/// The reasons to refuse, each with its remedy. `nics` are those that would join the bond. Where our
/// file includes no others, a network has no place to move to, and the old file is only backed up.
pub(super) fn refusals(root: &Sysroot, site: &Site, nics: &[Nic]) -> Vec<String> {
    let Some(directory) = network::of(root).included_dir else {
        return Vec::new();
    };
    let mut ours = our_interfaces(site);
    ours.extend(network::extra::interface_names(network::of(root), site));
    let is_bonded = |name: &String| {
        nics.iter()
            .any(|nic| name.split(['.', ':']).next() == Some(&nic.name))
    };

    let mut refusals = Vec::new();
    for Stanza {
        name, is_network, ..
    } in read_stanzas(root, INTERFACES_FILE)
    {
        if is_network && !ours.contains(&name) {
            refusals.push(format!(
                "{INTERFACES_FILE}: found {name}, which the new file would not have: move it to a file in {directory} and name its NICs in \
                 network.ports.except, or remove it"
            ));
        }
    }

    for file in root.list_dir(directory) {
        let path = format!("{directory}/{file}");
        for stanza in read_stanzas(root, &path)
            .iter()
            .filter(|stanza| stanza.is_network)
        {
            let name = &stanza.name;
            if ours.contains(name) {
                refusals.push(format!(
                    "{path}: found {name}, which cias defines itself: remove it there"
                ));
            } else if let Some(nic) = stanza
                .members
                .iter()
                .chain([name])
                .find(|nic| is_bonded(nic))
            {
                refusals.push(format!(
                    "{path}: {name} uses {nic}, which {BOND} would take: name that NIC in \
                     network.ports.except"
                ));
            }
        }
    }
    refusals
}

/// The interfaces that the new file defines.
fn our_interfaces(site: &Site) -> Vec<String> {
    let mut names = vec![BOND.to_owned(), BRIDGE.to_owned()];
    names.extend(site.network.vlan.map(interfaces::vlan_interface));
    for &vlan in &site.network.guest_vlans {
        names.extend([
            interfaces::vlan_interface(vlan),
            interfaces::guest_bridge(vlan),
        ]);
    }
    names
}

fn read_stanzas(root: &Sysroot, path: &str) -> Vec<Stanza> {
    let mut stanzas: Vec<Stanza> = Vec::new();
    for line in root.read_trimmed(path).unwrap_or_default().lines() {
        let mut words = line.split_whitespace();
        let keyword = words.next().unwrap_or_default().replace('_', "-");
        if keyword == "iface" {
            stanzas.push(Stanza {
                name: words.next().unwrap_or_default().to_owned(),
                is_network: words.any(|method| method == "dhcp"),
                members: Vec::new(),
            });
        } else if let Some(stanza) = stanzas.last_mut() {
            let has_members = MEMBER_OPTIONS.contains(&keyword.as_str());
            stanza.is_network |= has_members || keyword == "address";
            if has_members {
                stanza.members.extend(words.map(str::to_owned));
            }
        }
    }
    stanzas
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_site::testing::example_site;

    use super::*;

    const STOCK: &str = "iface lo inet loopback\niface nic0 inet manual\niface nic1 inet manual\n\
        iface vmbr0 inet static\n\taddress 10.1.2.3/8\n\tbridge-ports nic0\n";

    #[test]
    fn a_second_network_must_be_in_an_included_file_and_have_its_own_nics() {
        let bridge = |nic: &str| format!("iface vmbr1 inet manual\n\tbridge_ports {nic}\n");
        for (more, included, wanted) in [
            (String::new(), String::new(), None),
            (String::new(), bridge("nic1"), None),
            (
                bridge("none"),
                String::new(),
                Some("found vmbr1, which the new file"),
            ),
            (
                "iface nic1 inet dhcp\n".into(),
                String::new(),
                Some("found nic1, which the new file"),
            ),
            (String::new(), bridge("nic0.7"), Some("vmbr1 uses nic0.7")),
            (
                String::new(),
                STOCK.into(),
                Some("found vmbr0, which cias defines"),
            ),
        ] {
            let tree = Tree::from_text("/etc/\n");
            let root = tree.root();
            cias_platform::testing::mark_as_pve9(&root);
            put(&root.path(INTERFACES_FILE), format!("{STOCK}{more}"));
            put(&root.path("/etc/network/interfaces.d/own"), included);
            let bonded = [Nic {
                name: "nic0".into(),
                ..Nic::default()
            }];

            let found = refusals(&root, &example_site(), &bonded);
            assert_eq!(found.len(), usize::from(wanted.is_some()), "{found:?}");
            assert!(
                found.concat().contains(wanted.unwrap_or_default()),
                "{found:?}"
            );
        }
    }
}
