//! The address and the ports that follow from a VMID, shown while it is typed.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_gateway::load::{self, RouterConfig};
use cias_gateway::numbers::{self, Vmid};
use cias_web::Response;
use minijinja::context;
use minijinja::value::Serde;
use serde::Serialize;

use crate::tables::VMS;
use crate::visit::Visit;

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum VmidPreview {
    Invalid {
        wanted: &'static str,
    },
    Valid {
        index: u8,
        lan_address: Ipv4Addr,
        wan_address: Option<Ipv4Addr>,
        first_port: u16,
        /// Each service with its default WAN port.
        services: Vec<(&'static str, u16)>,
    },
}

impl VmidPreview {
    pub(super) fn of(typed: &str, router: &RouterConfig) -> Self {
        let vmid = typed.parse().ok().and_then(Vmid::new);
        let first_port = vmid.and_then(|vmid| numbers::port_block(vmid.address()));
        let (Some(vmid), Some(first_port)) = (vmid, first_port) else {
            return Self::Invalid {
                wanted: Vmid::WANTED,
            };
        };

        let services = load::service_defaults(VMS.name).iter();
        Self::Valid {
            index: vmid.index(),
            lan_address: vmid.address(),
            wan_address: router.external.vm.get(&vmid.index()).copied(),
            first_port,
            services: services
                .map(|service| (service.name, first_port + service.wan_digits))
                .collect(),
        }
    }
}

/// A fragment for the page's script.
pub(super) fn show(visit: &Visit) -> Result<Response> {
    let preview = VmidPreview::of(&visit.parameter("vmid"), &visit.snapshot.router);
    let values = context! { preview => Serde(&preview) };
    visit.server.render("vmid-preview.html", values)
}
