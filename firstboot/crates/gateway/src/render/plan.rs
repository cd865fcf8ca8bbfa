//! The addresses and ports that the appliance sets up and tests.

use std::net::Ipv4Addr;

use cias_site::InterfaceAddress;
use serde::{Deserialize, Serialize};

use crate::forwards::ForwardTable;
use crate::schema::{RouterConfig, TlsMode};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NicPlan {
    pub(crate) device: String,
    pub(crate) prefix: u8,
    /// The gateway's own address comes first.
    pub(crate) addresses: Vec<Ipv4Addr>,
}

impl NicPlan {
    /// The NIC `device` with a single address.
    pub(crate) fn new(device: &str, own: InterfaceAddress) -> Self {
        Self {
            device: device.to_owned(),
            prefix: own.network.prefix,
            addresses: vec![own.address],
        }
    }
}

/// What the appliance needs to know to activate and test the rendered files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NetworkPlan {
    pub(crate) lan: NicPlan,
    pub(crate) wan: NicPlan,
    /// The upstream router.
    pub(crate) gateway: Ipv4Addr,
    /// The Master's VIP.
    pub(crate) master: Ipv4Addr,
    /// The gateway's fully qualified name.
    pub(crate) name: String,
    /// The proxy's port.
    pub(crate) http_port: u16,
    pub(crate) tls: TlsMode,
    #[serde(default)]
    pub(crate) has_admin_page: bool,
}

pub(super) fn network_plan(router: &RouterConfig, table: &ForwardTable) -> NetworkPlan {
    let addresses = router
        .external
        .all()
        .chain(table.direct.iter().map(|direct| direct.outside))
        .collect();
    NetworkPlan {
        lan: NicPlan::new(&router.lan.device, router.lan.address),
        wan: NicPlan {
            device: router.wan.device.clone(),
            prefix: router.wan.prefix,
            addresses,
        },
        gateway: router.wan.gateway,
        master: router.lan.master_vip,
        name: format!("{}.{}", router.site.hostname, router.site.domain),
        http_port: router.proxy.http_port,
        tls: router.proxy.tls,
        has_admin_page: router.admin_page.enable,
    }
}
