//! Checks the gateway VM's addresses against the rest of the site.

use std::collections::BTreeMap;

use super::SiteValidator;
use crate::Network;
use crate::gateway::{GatewayConfig, GatewayKind};

impl SiteValidator<'_> {
    /// The LAN fits the gateway's numbering, and each WAN address has one owner.
    pub(super) fn check_gateway(&self) {
        let Some(gateway) = &self.site.gateway else {
            return;
        };

        let lan = self.site.network.lan;
        if lan != Network::DEFAULT_LAN && !self.findings.has_error("network.lan") {
            self.findings.report_problem(
                "gateway.kind",
                format!("a gateway VM cannot serve the LAN {lan}"),
                "set network.lan = \"10.0.0.0/8\", in which its guests have their addresses, or \
                 set this key to \"none\"",
            );
        }

        if gateway.kind == GatewayKind::Zentyal3
            && self.site.secrets.gateway_password_hash.is_none()
        {
            self.findings.report_problem(
                "gateway.kind",
                "zentyal3 needs site.secrets.gateway_password_hash",
                "set it, because Zentyal's default password is public",
            );
        }

        let domain = &self.site.site.domain;
        if !domain.contains('.') && !self.findings.has_error("site.domain") {
            let wanted =
                "a domain with a dot, such as home.arpa: the gateway VM serves no other zone";
            self.findings
                .report("site.domain", format!("{domain:?}"), wanted);
        }

        self.check_gateway_forwarders(gateway);

        if gateway.wan_network().overlaps(&Network::DEFAULT_LAN) {
            let found = format!("{}, a part of 10.0.0.0/8", gateway.proxmox_address);
            let wanted = "an address of the upstream network";
            self.findings
                .report("gateway.proxmox_address", found, wanted);
        } else if !self.findings.has_error("gateway.netmask") {
            self.check_gateway_wan_addresses(gateway);
        }
    }

    /// A gateway that forwards queries to itself resolves nothing.
    fn check_gateway_forwarders(&self, gateway: &GatewayConfig) {
        let mut own_addresses = vec![self.site.network.gateway, gateway.proxmox_address];
        own_addresses.extend(gateway.nas_address);
        own_addresses.extend(&gateway.vm_addresses);

        for forwarder in &gateway.forwarders {
            if own_addresses.contains(forwarder) {
                self.findings.report(
                    "gateway.forwarders",
                    format!("{forwarder}, which is the gateway VM itself"),
                    "a resolver outside the site, such as the upstream router",
                );
            }
        }
    }

    fn check_gateway_wan_addresses(&self, gateway: &GatewayConfig) {
        let net = &self.site.network;
        let wan_network = gateway.wan_network();
        let wanted_inside = format!("an address inside {wan_network}");

        if !wan_network.has_host_address(gateway.gateway)
            && !self.findings.has_error("gateway.gateway")
        {
            // If the router came from network.wan_gateway, the VM's address is the likelier
            // mistake.
            if !self.findings.is_set("gateway.gateway") {
                let wanted = format!(
                    "an address in the network of {}, or gateway.gateway too",
                    gateway.gateway
                );
                let key = "gateway.proxmox_address";
                return self.findings.report(key, gateway.proxmox_address, wanted);
            }
            self.findings
                .report("gateway.gateway", gateway.gateway, &wanted_inside);
        }

        let mut taken = BTreeMap::from([(gateway.gateway, "the upstream router")]);
        taken.extend(
            net.wan_address
                .map(|wan| (wan.address, "network.wan_address")),
        );
        taken.extend(net.witness.map(|witness| (witness, "network.witness")));
        taken.extend(net.qdevice.map(|qdevice| (qdevice, "network.qdevice")));

        let mut claims = vec![("gateway.proxmox_address", gateway.proxmox_address)];
        claims.extend(gateway.nas_address.map(|nas| ("gateway.nas_address", nas)));
        for address in &gateway.vm_addresses {
            claims.push(("gateway.vm_addresses", *address));
        }

        for (key, address) in claims {
            if !wan_network.has_host_address(address) {
                self.findings.report(key, address, &wanted_inside);
            } else if let Some(other) = taken.insert(address, key) {
                self.findings.report_problem(
                    key,
                    format!("{address} is also used by {other}"),
                    "choose another address",
                );
            }
        }
    }
}
