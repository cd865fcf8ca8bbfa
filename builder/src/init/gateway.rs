//! The questions about the gateway VM, and what their answers change in a new site file.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_firstboot::site::{Interface, Network, values};

use super::given::{ask, ask_password};
use super::terminal::Asking;

/// The answers.
pub struct Gateway {
    kind: String,
    nodes: Interface,
    router: Ipv4Addr,
    guests: Ipv4Addr,
    hash: String,
}

/// Asks whether the site has one, and if so for the rest.
pub fn asked(asking: &Asking) -> Result<Option<Gateway>> {
    let question =
        "A gateway VM with DNS, DHCP, proxy and port forwarding: appliance, zentyal3 or none [none]: ";
    let kind = ask(question, "none", values::word(&["appliance", "zentyal3", "none"]))?;
    if kind == "none" {
        return Ok(None);
    }
    let nodes = ask("Its outside address for the nodes, such as 192.168.56.102/24: ", "", |text| {
        let found = values::interface(text)?;
        if found.network.overlaps(&Network::LAN) {
            Err("an address outside 10.0.0.0/8".into())
        } else {
            Ok(found)
        }
    })?;
    let another = |question, taken: &[Ipv4Addr]| {
        let Network { base, prefix } = nodes.network;
        ask(question, "", |text| {
            let is_free = |address: &Ipv4Addr| nodes.network.holds(*address) && !taken.contains(address);
            Some(values::address(text)?)
                .filter(is_free)
                .ok_or(format!("another address inside {base}/{prefix}"))
        })
    };
    let router = another("The router of that network: ", &[nodes.address])?;
    let guests = another("Its outside address for the guests: ", &[nodes.address, router])?;
    let hash = ask_password(asking, "The password of its account admin: ")?;
    Ok(Some(Gateway { kind, nodes, router, guests, hash }))
}

impl Gateway {
    /// Puts the answers in the place of the examples of `site`.
    pub fn put_into(&self, site: &str) -> String {
        let values = [
            ("kind", format!("\"{}\"", self.kind)),
            ("proxmox_address", format!("\"{}\"", self.nodes.address)),
            ("vm_addresses", format!("[\"{}\"]", self.guests)),
            ("netmask", format!("\"{}\"", self.nodes.network.mask())),
            ("gateway", format!("\"{}\"", self.router)),
        ];
        let line = |line: &str| match values.iter().find(|(key, _)| line.starts_with(&format!("#~ {key} = ")))
        {
            Some((key, value)) => format!("{key} = {value}\n"),
            None => format!("{line}\n"),
        };
        site.lines().filter(|line| !line.starts_with("# kind = ")).map(line).collect()
    }

    /// Its line in `[site.secrets]`.
    pub fn secret(&self) -> String {
        format!("gateway_password_hash = \"{}\"\n", self.hash)
    }
}
