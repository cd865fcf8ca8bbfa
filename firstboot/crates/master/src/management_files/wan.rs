//! The addresses at which an administrator reaches the cluster from the WAN.

use std::net::Ipv4Addr;

use cias_gateway::numbers::MASTER_PORT_BLOCK;
use cias_gateway::{load, store};
use cias_host::system::Sysroot;
use cias_site::gateway::GatewayKind;
use cias_site::{Site, escape_invisible, web_console_url};
use cias_state::shared_storage::SharedStorage;
use cias_storage::moosefs::web;
use serde::Serialize;

use super::{LOCAL_INVENTORY_DIR, network};

/// The gateway appliance forwards these ports of its WAN address to the Master.
const FORWARDED_WEB_PORT: u16 = MASTER_PORT_BLOCK + 43;
const FORWARDED_SSH_PORT: u16 = MASTER_PORT_BLOCK + 22;

/// A service that a site may offer to the WAN.
struct WanService {
    /// The service's key in `cias-network.conf`.
    key: &'static str,
    description: &'static str,
    /// The service's URL, if the site offers it.
    url: fn(&Sysroot, &Site) -> Option<String>,
}

const WAN_SERVICES: [WanService; 5] = [
    WanService {
        key: "PAGE_WAN_MASTER",
        description: "Proxmox VE on the Master",
        url: |_, site| {
            site.network
                .wan_address
                .map(|wan| web_console_url(wan.address))
        },
    },
    WanService {
        key: "PAGE_WAN_MOOSEFS",
        description: "web view of MooseFS",
        url: |root, site| {
            if !SharedStorage::of(root, site).has_moosefs() || !site.moosefs.wan_web_view {
                return None;
            }
            let wan = site.network.wan_address?;
            Some(web::url(root, wan.address))
        },
    },
    WanService {
        key: "PAGE_WAN_VIA_GATEWAY",
        description: "Proxmox VE, through the gateway VM",
        url: |_, site| {
            let address = gateway_address(site, GatewayKind::Appliance)?;
            Some(format!("https://{address}:{FORWARDED_WEB_PORT}/"))
        },
    },
    WanService {
        key: "SSH_WAN_VIA_GATEWAY",
        description: "the Master, through the gateway VM",
        url: |_, site| {
            let address = gateway_address(site, GatewayKind::Appliance)?;
            Some(format!("ssh://root@{address}:{FORWARDED_SSH_PORT}"))
        },
    },
    WanService {
        key: "PAGE_WAN_ZENTYAL",
        description: "Zentyal, if it still has its default port",
        url: |_, site| {
            let address = gateway_address(site, GatewayKind::Zentyal3)?;
            Some(format!("https://{address}/"))
        },
    },
];

/// An address that can be reached from the WAN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WanUrl {
    pub url: String,
    /// What answers there.
    pub description: &'static str,
}

impl std::fmt::Display for WanUrl {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "from the WAN: {} ({})", self.url, self.description)
    }
}

/// The WAN address of the site's gateway VM, if that is of this kind.
fn gateway_address(site: &Site, kind: GatewayKind) -> Option<Ipv4Addr> {
    let gateway = site.gateway.as_ref()?;
    (gateway.kind == kind).then_some(gateway.proxmox_address)
}

/// The WAN keys of `cias-network.conf`, each with its value if the site has one.
pub(super) fn conf_values(root: &Sysroot, site: &Site) -> Vec<(&'static str, Option<String>)> {
    let gateway = site.gateway.as_ref();
    let guest_addresses: Vec<String> = gateway
        .iter()
        .flat_map(|gateway| &gateway.vm_addresses)
        .map(ToString::to_string)
        .collect();

    let mut values = vec![
        (
            "GATEWAY_WAN_NODES",
            gateway.map(|gateway| gateway.proxmox_address.to_string()),
        ),
        (
            "GATEWAY_WAN_NAS",
            gateway
                .and_then(|gateway| gateway.nas_address)
                .map(|nas| nas.to_string()),
        ),
        (
            "GATEWAY_WAN_GUESTS",
            (!guest_addresses.is_empty()).then(|| guest_addresses.join(" ")),
        ),
    ];
    values.extend(
        WAN_SERVICES
            .iter()
            .map(|service| (service.key, (service.url)(root, site))),
    );
    values
}

/// The site with the gateway VM's current WAN addresses. The site file has only the initial ones;
/// later changes are made in `router.toml`. Dedicated addresses follow the guests' shared ones.
pub(super) fn with_current_gateway(root: &Sysroot, site: &Site) -> Site {
    let mut site = site.clone();
    let Some(gateway) = site.gateway.as_mut() else {
        return site;
    };
    let loaded = match current_router(root) {
        Ok(Some(loaded)) => loaded,
        Ok(None) => return site,
        Err(error) => {
            log::debug!("the gateway's WAN addresses are taken from the site file: {error:#}");
            return site;
        }
    };

    let external = loaded.router.external;
    gateway.proxmox_address = external.pve;
    gateway.nas_address = external.nas;
    gateway.vm_addresses = external.vm.into_values().collect();
    let machines = loaded.router.machines.iter();
    gateway
        .vm_addresses
        .extend(machines.filter_map(|machine| machine.direct));
    site
}

fn current_router(root: &Sysroot) -> anyhow::Result<Option<load::LoadedRouter>> {
    let Some(newest) = store::newest(root)? else {
        return Ok(None);
    };
    load::load(cias_gateway::ROUTER_TOML_PATH, &newest.text).map(Some)
}

fn read_network_conf(root: &Sysroot) -> String {
    let path = format!("{LOCAL_INVENTORY_DIR}/{}", network::NETWORK_CONF_NAME);
    root.read_text(&path).unwrap_or_default()
}

/// The gateway VM's WAN addresses, from which guests reach the Master's WAN address. They come from
/// `cias-network.conf`, because `/etc/pve` may hang, or else from `site`.
pub fn read_nat_addresses(root: &Sysroot, site: &Site) -> Vec<Ipv4Addr> {
    let Some(gateway) = &site.gateway else {
        return Vec::new();
    };
    let conf = read_network_conf(root);
    let mut addresses: Vec<Ipv4Addr> =
        ["GATEWAY_WAN_NODES", "GATEWAY_WAN_NAS", "GATEWAY_WAN_GUESTS"]
            .iter()
            .filter_map(|key| network::value_of(&conf, key))
            .flat_map(str::split_whitespace)
            .filter_map(|address| address.parse().ok())
            .collect();

    if addresses.is_empty() {
        addresses.push(gateway.proxmox_address);
        addresses.extend(gateway.nas_address);
        addresses.extend(&gateway.vm_addresses);
    }
    addresses
}

/// The addresses in this node's `cias-network.conf`, which every user may read. Until that file has
/// any, they come from `site`, which only root can read.
pub fn read_wan_urls(root: &Sysroot, site: Option<&Site>) -> Vec<WanUrl> {
    let conf = read_network_conf(root);
    let from_conf =
        collect_urls(|service| network::value_of(&conf, service.key).map(escape_invisible));
    if !from_conf.is_empty() {
        return from_conf;
    }

    collect_urls(|service| (service.url)(root, site?))
}

fn collect_urls(url_of: impl Fn(&WanService) -> Option<String>) -> Vec<WanUrl> {
    let wan_url = |service| {
        Some(WanUrl {
            url: url_of(service)?,
            description: service.description,
        })
    };
    WAN_SERVICES.iter().filter_map(wan_url).collect()
}

#[cfg(test)]
mod tests {
    use cias_gateway::forwards::ForwardTable;
    use cias_host::testing::Tree;
    use cias_site::testing::example_with;
    use cias_storage::moosefs::dialect::DEBIAN_V4;
    use cias_storage::testing::dpkg_status;

    use super::*;

    const WAN: &str =
        "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";
    const GATEWAY: &str = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
                           vm_addresses = [\"192.168.56.104\", \"192.168.56.105\"]\n";
    const ROUTER: &str = "schema = 1\n[site]\ndomain = \"example.com\"\n\
                          [lan]\naddress = \"10.0.0.254/8\"\nmaster_vip = \"10.254.0.254\"\n\
                          [wan]\nnetmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n\
                          [external]\npve = \"192.168.56.202\"\n";

    fn urls(site: &Site) -> Vec<String> {
        let tree = Tree::from_text("");
        collect_urls(|service| (service.url)(&tree.root(), site))
            .into_iter()
            .map(|wan| wan.url)
            .collect()
    }

    #[test]
    fn only_what_the_site_opens_to_the_wan_is_shown() {
        assert_eq!(urls(&example_with("")), [""; 0]);
        assert_eq!(urls(&example_with(WAN)), ["https://192.168.56.101:8006/"]);

        let web_view = example_with(&format!("{WAN}[moosefs]\nwan_web_view = true\n"));
        assert_eq!(urls(&web_view)[1..], ["http://192.168.56.101:9425/"]);

        let mut site = example_with(&format!("{WAN}{GATEWAY}"));
        assert_eq!(
            urls(&site)[1..],
            [
                "https://192.168.56.102:60043/",
                "ssh://root@192.168.56.102:60022"
            ]
        );

        site.gateway.as_mut().unwrap().kind = GatewayKind::Zentyal3;
        assert_eq!(urls(&site)[1..], ["https://192.168.56.102/"]);
    }

    #[test]
    fn the_ports_are_those_that_the_gateway_forwards_to_the_master() {
        let router = load::load(cias_gateway::ROUTER_TOML_PATH, ROUTER)
            .unwrap()
            .router;
        let table = ForwardTable::of(&router);
        for (wan_port, lan_port) in [(FORWARDED_WEB_PORT, 8006), (FORWARDED_SSH_PORT, 22)] {
            let forward = table
                .forwards
                .iter()
                .find(|forward| forward.outside.port() == wan_port)
                .unwrap();
            assert_eq!(
                forward.inside.to_string(),
                format!("10.254.0.254:{lan_port}")
            );
        }
    }

    #[test]
    fn the_conf_file_has_the_gateway_and_follows_router_toml() {
        let tree = Tree::from_text("/data/cias/\n/run/cias/\n/etc/pve/priv/\n");
        cias_host::testing::cluster::join(tree.path(), "m", 1, &[("m", 1)]);
        let root = tree.root();
        let site = example_with(&format!("{WAN}{GATEWAY}"));
        let conf = || network::corrected(&root, None, &with_current_gateway(&root, &site)).unwrap();
        for line in [
            "GATEWAY_WAN_NODES=\"192.168.56.102\"",
            "GATEWAY_WAN_GUESTS=\"192.168.56.104 192.168.56.105\"",
        ] {
            assert!(
                conf().lines().any(|found| found == line),
                "{line} in {}",
                conf()
            );
        }

        let router = format!(
            "{ROUTER}\n[external.vm]\n0 = '192.168.56.204'\n[[vm]]\nvmid = 101\ndirect = '192.168.56.210'\n"
        );
        store::initialise(&root, &router).unwrap();
        std::fs::write(root.path("/data/cias/cias-network.conf"), conf()).unwrap();
        assert_eq!(
            read_nat_addresses(&root, &site),
            [202, 204, 210].map(|host| Ipv4Addr::new(192, 168, 56, host))
        );
        assert_eq!(
            read_wan_urls(&root, None)[1].to_string(),
            "from the WAN: https://192.168.56.202:60043/ (Proxmox VE, through the gateway VM)"
        );
    }

    #[test]
    fn debians_web_view_is_told_the_name_of_the_metadata_server() {
        let tree = Tree::from_text("/var/lib/dpkg/\n");
        let root = tree.root();
        let status = dpkg_status(&DEBIAN_V4, "4.57.5-1");
        std::fs::write(root.path("/var/lib/dpkg/status"), status).unwrap();

        let site = example_with(&format!("{WAN}[moosefs]\nwan_web_view = true\n"));
        assert_eq!(
            read_wan_urls(&root, Some(&site))[1].url,
            "http://192.168.56.101:9425/mfs.cgi?masterhost=cias-pve-master"
        );
    }
}
