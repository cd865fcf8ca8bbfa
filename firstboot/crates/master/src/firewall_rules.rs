//! The rules that the site needs in Proxmox's firewall. The Master adds them while that is still
//! off, so that switching it on breaks nothing (docs/reference/ports.md#proxmoxs-firewall).

use anyhow::Result;
use cias_cluster::voting::FAILOVER_PORT;
use cias_gateway::GATEWAY_SERVICE_PORT;
use cias_host::system::Sysroot;
use cias_platform::ceph::CephConf;
use cias_platform::cluster::liveness;
use cias_platform::network::pve_firewall::Traffic;
use cias_platform::network::pve_firewall_rules::{self, AcceptRule};
use cias_site::{Network, STATUS_PAGE_PORT, Site, installed, networks};
use cias_state::role::MasterRole;
use cias_state::shared_storage::SharedStorage;
use cias_storage::moosefs::web::WEB_VIEW_PORT;
use cias_storage::moosefs::{CHUNKSERVER_PORT, MASTER_METALOGGER_PORT};

const MOOSEFS_TRAFFIC: Traffic = Traffic::Tcp(MASTER_METALOGGER_PORT..=CHUNKSERVER_PORT);

/// SSH, and the ports of migrations without a tunnel. Proxmox VE opens them only to the LAN.
const MIGRATION_TRAFFIC: [Traffic; 2] = [port(22), Traffic::Tcp(60000..=60050)];

/// The two ports of a monitor, and those of the other daemons, as in Proxmox's macro `Ceph`.
const CEPH_TRAFFIC: [Traffic; 3] = [port(3300), port(6789), Traffic::Tcp(6800..=7300)];

/// Does nothing unless this node is the Master, and has quorum.
pub fn update(root: &Sysroot) -> Result<()> {
    if !MasterRole::read(root)?.is_master() || !liveness::is_writable(root) {
        return Ok(());
    }
    let site = installed::load(root)?;
    let mut rules = wanted_rules(root, &site);
    rules.extend(ceph_rules(root, &site)?);
    pve_firewall_rules::update(root, &rules)
}

/// The rules for the site's Ceph, or for one that the administrator has set up.
pub fn ceph_rules(root: &Sysroot, site: &Site) -> Result<Vec<AcceptRule>> {
    let mut networks = match CephConf::read(root)? {
        Some(conf) => conf.networks(),
        None if SharedStorage::of(root, site).has_ceph() => Vec::new(),
        None => return Ok(Vec::new()),
    };
    if networks.is_empty() {
        networks.extend([site.ceph_network(), site.ceph_replication_network()]);
    }
    networks.sort_by_key(|network| (network.base, network.prefix));
    networks.dedup();

    let rules_for = |network| {
        CEPH_TRAFFIC.map(|traffic| AcceptRule {
            traffic,
            source: Some(network),
            purpose: "Ceph",
        })
    };
    Ok(networks.into_iter().flat_map(rules_for).collect())
}

const fn port(number: u16) -> Traffic {
    Traffic::Tcp(number..=number)
}

/// What must pass between the nodes beyond Proxmox's own ports, and what for. The votes and the
/// discovery are not IP, so no rule applies to them.
pub fn needed_traffic(root: &Sysroot, site: &Site) -> Vec<(Traffic, &'static str)> {
    let mut needed = vec![
        (Traffic::Vrrp, "the VIP"),
        (port(FAILOVER_PORT), "failovers"),
        (port(site.enrol.port), "joins"),
    ];
    if SharedStorage::of(root, site).has_moosefs() {
        needed.push((MOOSEFS_TRAFFIC, "MooseFS"));
    }
    if site.status_page.enable {
        needed.push((port(STATUS_PAGE_PORT), "the status page"));
    }
    if site.gateway.is_some() {
        needed.push((port(GATEWAY_SERVICE_PORT), "the gateway's settings"));
    }
    needed
}

/// The rules for the [`needed_traffic`], and for what the cluster could do without.
fn wanted_rules(root: &Sysroot, site: &Site) -> Vec<AcceptRule> {
    let lan = site.network.lan;
    let exceeds_lan =
        |network: &&Network| network.prefix < lan.prefix || !lan.contains(network.base);
    let mut rules = Vec::new();
    let mut accept = |traffic, source, purpose| {
        rules.push(AcceptRule {
            traffic,
            source,
            purpose,
        });
    };

    for (traffic, purpose) in needed_traffic(root, site) {
        accept(traffic, Some(lan), purpose);
    }
    accept(Traffic::Icmp, Some(lan), "the check of the MTU");

    // Proxmox VE opens corosync's links itself, and MooseFS keeps its addresses in the LAN.
    for subnet in site.networks.iter().filter_map(|network| network.subnet) {
        accept(Traffic::Icmp, Some(subnet), "the check of the networks");
    }
    for subnet in site.subnets_carrying(networks::Traffic::Migration) {
        for traffic in MIGRATION_TRAFFIC {
            accept(traffic, Some(subnet), "migrations");
        }
    }

    if SharedStorage::of(root, site).has_moosefs() {
        accept(port(WEB_VIEW_PORT), Some(lan), "the web view of MooseFS");
        for network in site.status_page.admin_networks.iter().filter(exceeds_lan) {
            accept(
                port(WEB_VIEW_PORT),
                Some(*network),
                "status_page.admin_networks",
            );
        }
        let (clients, key) = if site.moosefs.is_closed() {
            (&site.moosefs.clients, "moosefs.clients")
        } else {
            (&site.moosefs.networks, "moosefs.networks")
        };
        for network in clients.iter().filter(exceeds_lan) {
            accept(MOOSEFS_TRAFFIC, Some(*network), key);
        }
    }
    if site.status_page.enable {
        // A server has no address in the LAN while it installs itself. Its messages are signed.
        accept(
            Traffic::Udp(STATUS_PAGE_PORT),
            None,
            "the progress of new servers",
        );
        for network in site.status_page.admin_networks.iter().filter(exceeds_lan) {
            accept(
                port(STATUS_PAGE_PORT),
                Some(*network),
                "status_page.admin_networks",
            );
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn a_migration_network_is_opened_for_pings_and_migrations() {
        let site = cias_cluster::testing::networks::site("carries = ['migration']");
        let mut rules = wanted_rules(&Tree::from_text("").root(), &site);
        rules.retain(|rule| rule.source == site.networks[0].subnet);
        let opened: Vec<_> = rules.iter().map(|rule| rule.traffic.to_string()).collect();
        assert_eq!(opened, ["ICMP", "TCP 22", "TCP 60000:60050"]);
    }

    #[test]
    fn each_network_in_an_administrators_ceph_conf_is_opened_once() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/n\n");
        let opened = || -> Vec<String> {
            let rules = ceph_rules(&tree.root(), &example_with("")).unwrap();
            rules
                .iter()
                .map(|rule| format!("{} {}", rule.source.unwrap(), rule.traffic))
                .collect()
        };
        assert_eq!(opened(), [""; 0]);

        let conf = "[global]\n\tcluster network = 192.0.2.7/24, 10.1.0.0/16\n\tpublic_network = 192.0.2.0/24\n";
        std::fs::write(tree.root().path("/etc/pve/ceph.conf"), conf).unwrap();
        assert_eq!(
            opened().join(", "),
            "10.1.0.0/16 TCP 3300, 10.1.0.0/16 TCP 6789, 10.1.0.0/16 TCP 6800:7300, \
             192.0.2.0/24 TCP 3300, 192.0.2.0/24 TCP 6789, 192.0.2.0/24 TCP 6800:7300"
        );
    }

    #[test]
    fn a_new_cluster_gets_all_rules_and_its_firewall_stays_off() {
        let site =
            example_with("[status_page]\nadmin_networks = [\"192.0.2.7\", \"10.1.0.0/16\"]\n");
        let tree = Tree::from_text("/etc/pve/local -> nodes/n\n");
        pve_firewall_rules::update(&tree.root(), &wanted_rules(&tree.root(), &site)).unwrap();

        assert_eq!(
            tree.root()
                .read_text("/etc/pve/firewall/cluster.fw")
                .unwrap(),
            "[RULES]\n\
             IN ACCEPT -source 10.0.0.0/8 -p vrrp # CIAS: the VIP\n\
             IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 9424 # CIAS: failovers\n\
             IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 7322 # CIAS: joins\n\
             IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 9419:9422 # CIAS: MooseFS\n\
             IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 8007 # CIAS: the status page\n\
             IN ACCEPT -source 10.0.0.0/8 -p icmp # CIAS: the check of the MTU\n\
             IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 9425 # CIAS: the web view of MooseFS\n\
             IN ACCEPT -source 192.0.2.7/32 -p tcp -dport 9425 # CIAS: status_page.admin_networks\n\
             IN ACCEPT -p udp -dport 8007 # CIAS: the progress of new servers\n\
             IN ACCEPT -source 192.0.2.7/32 -p tcp -dport 8007 # CIAS: status_page.admin_networks\n"
        );
    }
}
