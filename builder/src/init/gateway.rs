//! The options and questions about the gateway VM, and what their answers change in a new site
//! file.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Result;
use cias_host::outcome::Class;
use cias_site::{Interface, Network, values};
use clap::Args;

use super::questions::{Question, Questions, judged};

/// The options of `init` for the gateway VM.
#[derive(Args, Default)]
pub struct GatewayVmArgs {
    /// A gateway VM with DNS, DHCP, proxy and port forwarding: appliance, zentyal3 or none
    /// [default: none]
    ///
    /// Requires the network 10.0.0.0/8 and the next three options.
    #[arg(long = "gateway-vm", value_name = "KIND")]
    pub kind: Option<String>,
    /// The gateway VM's WAN address for the nodes, such as 192.168.56.102/24
    #[arg(
        long = "gateway-vm-address",
        value_name = "ADDRESS/PREFIX",
        requires = "kind"
    )]
    pub nodes_address: Option<String>,
    /// The upstream router of the gateway VM
    #[arg(
        long = "gateway-vm-router",
        value_name = "ADDRESS",
        requires = "nodes_address"
    )]
    pub router: Option<String>,
    /// The gateway VM's WAN address for the guests
    #[arg(
        long = "gateway-vm-guest-address",
        value_name = "ADDRESS",
        requires = "router"
    )]
    pub guest_address: Option<String>,
    /// A file with the password hash of the gateway VM's account admin
    #[arg(
        long = "gateway-vm-password-hash-file",
        value_name = "FILE",
        requires = "kind"
    )]
    pub admin_hash_file: Option<PathBuf>,
}

/// The answers about the gateway VM.
pub struct Gateway {
    kind: String,
    nodes: Interface,
    router: Ipv4Addr,
    guests: Ipv4Addr,
    hash: Option<String>,
}

const KIND: Question = Question {
    option: "--gateway-vm",
    prompt: "A gateway VM with DNS, DHCP, proxy and port forwarding: appliance, zentyal3 or none",
    default: Some("none"),
};
const NODES_ADDRESS: Question = Question {
    option: "--gateway-vm-address",
    prompt: "Its WAN address for the nodes, such as 192.168.56.102/24",
    default: None,
};
const ROUTER: Question = Question {
    option: "--gateway-vm-router",
    prompt: "The router of that network",
    default: None,
};
const GUEST_ADDRESS: Question = Question {
    option: "--gateway-vm-guest-address",
    prompt: "Its WAN address for the guests",
    default: None,
};

impl GatewayVmArgs {
    /// Validates the options that were given.
    pub fn validate(&self) -> Result<()> {
        KIND.validate(self.kind.as_deref(), kind)?;

        // Each of these options requires the one before it.
        let Some(nodes) = &self.nodes_address else {
            return Ok(());
        };
        let nodes = judged(NODES_ADDRESS.option, nodes, wan_interface)?;
        let Some(router) = &self.router else {
            return Ok(());
        };
        let router = judged(ROUTER.option, router, |text| {
            free_address(text, nodes, None)
        })?;
        GUEST_ADDRESS.validate(self.guest_address.as_deref(), |text| {
            free_address(text, nodes, Some(router))
        })
    }

    /// The gateway VM of a site with this `lan`, if it has one. `hash` comes from
    /// `admin_hash_file`.
    pub fn resolve(
        &self,
        questions: &Questions,
        lan: Network,
        hash: Option<String>,
    ) -> Result<Option<Gateway>> {
        if lan != Network::LAN {
            if self.kind.as_ref().is_none_or(|kind| kind == "none") {
                return Ok(None);
            }
            return Err(Class::BadInput.error(format!(
                "--gateway-vm: found the network {}/{}, wanted 10.0.0.0/8, the only one that a \
                 gateway VM serves: leave out --gateway or --gateway-vm",
                lan.base, lan.prefix
            )));
        }

        let kind = questions.answer(&KIND, self.kind.as_deref(), kind)?;
        if kind == "none" {
            return Ok(None);
        }

        let nodes =
            questions.answer(&NODES_ADDRESS, self.nodes_address.as_deref(), wan_interface)?;
        let router = questions.answer(&ROUTER, self.router.as_deref(), |text| {
            free_address(text, nodes, None)
        })?;
        let guests = questions.answer(&GUEST_ADDRESS, self.guest_address.as_deref(), |text| {
            free_address(text, nodes, Some(router))
        })?;
        let hash = questions.password_hash("The password of its account admin: ", hash)?;
        Ok(Some(Gateway {
            kind,
            nodes,
            router,
            guests,
            hash,
        }))
    }
}

fn kind(text: &str) -> Result<String, String> {
    values::word(&["appliance", "zentyal3", "none"])(text)
}

fn wan_interface(text: &str) -> Result<Interface, String> {
    let interface = values::interface(text)?;
    if interface.network.overlaps(&Network::LAN) {
        return Err("an address outside 10.0.0.0/8".into());
    }
    Ok(interface)
}

/// An address in the network of `nodes` that neither the nodes nor the router have.
fn free_address(
    text: &str,
    nodes: Interface,
    router: Option<Ipv4Addr>,
) -> Result<Ipv4Addr, String> {
    let address = values::address(text)?;
    if !nodes.network.holds(address) || address == nodes.address || Some(address) == router {
        return Err(format!(
            "another address inside {}/{}",
            nodes.network.base, nodes.network.prefix
        ));
    }
    Ok(address)
}

impl Gateway {
    /// Replaces the examples in the site file `site` with the answers.
    pub fn put_into(&self, site: &str) -> String {
        let values = [
            ("kind", format!("\"{}\"", self.kind)),
            ("proxmox_address", format!("\"{}\"", self.nodes.address)),
            ("vm_addresses", format!("[\"{}\"]", self.guests)),
            ("netmask", format!("\"{}\"", self.nodes.network.mask())),
            ("gateway", format!("\"{}\"", self.router)),
        ];
        let line = |line: &str| match values
            .iter()
            .find(|(key, _)| line.starts_with(&format!("#~ {key} = ")))
        {
            Some((key, value)) => format!("{key} = {value}\n"),
            None => format!("{line}\n"),
        };
        site.lines()
            .filter(|line| !line.starts_with("# kind = "))
            .map(line)
            .collect()
    }

    /// The line for `[site.secrets]`, if the VM's administrator has a password.
    pub fn secret(&self) -> Option<String> {
        self.hash
            .as_ref()
            .map(|hash| format!("gateway_password_hash = \"{hash}\"\n"))
    }
}
