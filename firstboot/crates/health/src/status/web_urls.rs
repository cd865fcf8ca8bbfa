//! The URLs of Proxmox VE's web interface. Every node serves one, and each shows the whole cluster.

use std::net::Ipv4Addr;

use cias_cluster::nodes::NodeRow;
use cias_host::system::Sysroot;
use cias_master::management_files::{LOCAL_INVENTORY_DIR, network};
use cias_site::{Site, web_console_url};

/// The URLs of the nodes that are online, followed by those in `cias-network.conf`.
///
/// If no node is known to be online, an administrator needs a URL all the more, so the addresses in
/// the site file and this node's own are used. `vip` is given for users who may not read the site
/// file.
pub(crate) fn read(
    root: &Sysroot,
    site: Option<&Site>,
    nodes: &[NodeRow],
    vip: Option<Ipv4Addr>,
    own: Option<Ipv4Addr>,
) -> Vec<String> {
    let online: Vec<Ipv4Addr> = nodes
        .iter()
        .filter(|row| row.online)
        .map(|row| row.address)
        .collect();
    let addresses = if online.is_empty() {
        fallback_addresses(site, vip, own)
    } else {
        online
    };

    let mut urls: Vec<String> = addresses.into_iter().map(web_console_url).collect();
    let text = root.read_text(&network_conf_path()).unwrap_or_default();
    for url in network::management_pages(&text) {
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}

pub(super) fn network_conf_path() -> String {
    format!("{LOCAL_INVENTORY_DIR}/{}", network::NETWORK_CONF_NAME)
}

/// The founder's address, the VIP and this node's address, without duplicates.
fn fallback_addresses(
    site: Option<&Site>,
    vip: Option<Ipv4Addr>,
    own: Option<Ipv4Addr>,
) -> Vec<Ipv4Addr> {
    let founder = site.map(|site| site.network.founder);
    let vip = site.map(|site| site.network.vip).or(vip);
    let mut addresses = Vec::new();
    for address in [founder, vip, own].into_iter().flatten() {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn what_cias_network_conf_names_comes_last_and_once() {
        let tree = Tree::from_text(
            "/data/cias/cias-network.conf = PAGE_MASTER=\"https://10.254.0.254:8006/\"\\nPAGE_GATEWAY=\"https://192.168.56.102/\"\n",
        );
        let found = read(
            &tree.root(),
            None,
            &[],
            Some([10, 254, 0, 254].into()),
            None,
        );
        assert_eq!(
            found,
            ["https://10.254.0.254:8006/", "https://192.168.56.102/"]
        );
    }

    #[test]
    fn fallback_addresses_omit_duplicates_and_unknowns() {
        let site = example_site();
        let founder = [10, 254, 0, 1].into();
        let vip = [10, 254, 0, 254].into();
        let own = [10, 254, 1, 1].into();
        for (site, known_vip, own, wanted) in [
            (Some(&site), None, None, vec![founder, vip]),
            (Some(&site), Some(vip), Some(founder), vec![founder, vip]),
            (Some(&site), None, Some(own), vec![founder, vip, own]),
            (None, Some(vip), Some(own), vec![vip, own]),
            (None, None, None, vec![]),
        ] {
            assert_eq!(fallback_addresses(site, known_vip, own), wanted);
        }
    }
}
