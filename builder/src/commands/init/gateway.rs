//! The options and questions about the gateway VM, and what their answers change in a new site
//! file.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::{InterfaceAddress, Network, values};
use clap::Args;

use super::questions::{InitQuestion, Prompter, parse_option};

/// The options of `init` for the gateway VM.
#[derive(Args, Default)]
pub(crate) struct GatewayVmArgs {
    /// A gateway VM with DNS, DHCP, proxy and port forwarding: appliance, zentyal3 or none
    /// [default: none]
    ///
    /// Requires the network 10.0.0.0/8 and the next three options.
    #[arg(long = "gateway-vm", value_name = "KIND")]
    pub(crate) kind: Option<String>,
    /// The gateway VM's WAN address for the nodes, such as 192.168.56.102/24
    #[arg(
        long = "gateway-vm-address",
        value_name = "ADDRESS/PREFIX",
        requires = "kind"
    )]
    pub(crate) nodes_address: Option<String>,
    /// The upstream router of the gateway VM
    #[arg(
        long = "gateway-vm-router",
        value_name = "ADDRESS",
        requires = "nodes_address"
    )]
    pub(crate) router: Option<String>,
    /// The gateway VM's WAN address for the guests
    #[arg(
        long = "gateway-vm-guest-address",
        value_name = "ADDRESS",
        requires = "router"
    )]
    pub(crate) guest_address: Option<String>,
    /// The gateway VM's WAN address for NAS devices [default: none]
    #[arg(
        long = "gateway-vm-nas-address",
        value_name = "ADDRESS",
        requires = "guest_address"
    )]
    pub(crate) nas_address: Option<String>,
    /// The Master's own address in the gateway VM's WAN subnet [default: none]
    ///
    /// With it, the Master can be reached and can send alarms while the gateway VM is down.
    #[arg(
        long = "master-wan-address",
        value_name = "ADDRESS",
        requires = "guest_address"
    )]
    pub(crate) master_address: Option<String>,
    /// A file with the password hash of the gateway VM's account admin
    #[arg(
        long = "gateway-vm-password-hash-file",
        value_name = "FILE",
        requires = "kind"
    )]
    pub(crate) admin_hash_file: Option<PathBuf>,
}

/// The answers about the gateway VM.
pub(crate) struct GatewayAnswers {
    kind: String,
    nodes_address: InterfaceAddress,
    router: Ipv4Addr,
    guests_address: Ipv4Addr,
    nas_address: Option<Ipv4Addr>,
    master_address: Option<Ipv4Addr>,
    admin_hash: Option<String>,
}

const KIND_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway-vm",
    prompt: "A gateway VM with DNS, DHCP, proxy and port forwarding: appliance, zentyal3 or none",
    default: Some("none"),
};
const NODES_ADDRESS_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway-vm-address",
    prompt: "Its WAN address for the nodes, such as 192.168.56.102/24",
    default: None,
};
const ROUTER_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway-vm-router",
    prompt: "The router of that network",
    default: None,
};
const GUEST_ADDRESS_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway-vm-guest-address",
    prompt: "Its WAN address for the guests",
    default: None,
};
const NAS_ADDRESS_QUESTION: InitQuestion = InitQuestion {
    option: "--gateway-vm-nas-address",
    prompt: "Its WAN address for NAS devices",
    default: Some("none"),
};
const MASTER_ADDRESS_QUESTION: InitQuestion = InitQuestion {
    option: "--master-wan-address",
    prompt: "The Master's own WAN address, without which alarms wait while the gateway VM is down",
    default: Some("none"),
};

impl GatewayVmArgs {
    pub(crate) fn is_wanted(&self) -> bool {
        self.kind.as_ref().is_some_and(|kind| kind != "none")
    }

    /// Validates the options that were given.
    pub(crate) fn validate(&self) -> Result<()> {
        KIND_QUESTION.validate(self.kind.as_deref(), parse_kind)?;

        // Each of these options requires the one before it.
        let Some(nodes) = &self.nodes_address else {
            return Ok(());
        };
        let nodes = parse_option(NODES_ADDRESS_QUESTION.option, nodes, parse_wan_interface)?;
        let Some(router) = &self.router else {
            return Ok(());
        };
        let router = parse_option(ROUTER_QUESTION.option, router, |text| {
            parse_free_address(text, nodes, &[])
        })?;
        let Some(guests) = &self.guest_address else {
            return Ok(());
        };
        let guests = parse_option(GUEST_ADDRESS_QUESTION.option, guests, |text| {
            parse_free_address(text, nodes, &[router])
        })?;
        self.nas_and_master_addresses(&Prompter::Unattended, nodes, vec![router, guests])?;
        Ok(())
    }

    /// The two WAN addresses that a site can do without.
    fn nas_and_master_addresses(
        &self,
        questions: &Prompter,
        nodes: InterfaceAddress,
        mut taken: Vec<Ipv4Addr>,
    ) -> Result<(Option<Ipv4Addr>, Option<Ipv4Addr>)> {
        let answer = |question, given, taken: &[Ipv4Addr]| {
            questions.answer(question, given, |text| match text {
                "none" => Ok(None),
                _ => parse_free_address(text, nodes, taken).map(Some),
            })
        };
        let nas = answer(&NAS_ADDRESS_QUESTION, self.nas_address.as_deref(), &taken)?;
        taken.extend(nas);
        let master = answer(
            &MASTER_ADDRESS_QUESTION,
            self.master_address.as_deref(),
            &taken,
        )?;
        Ok((nas, master))
    }

    /// The gateway VM of a site with this `lan`, if it has one. `hash` comes from
    /// `admin_hash_file`.
    pub(crate) fn resolve(
        &self,
        questions: &Prompter,
        lan: Network,
        hash: Option<String>,
    ) -> Result<Option<GatewayAnswers>> {
        if lan != Network::DEFAULT_LAN {
            if !self.is_wanted() {
                return Ok(None);
            }
            return Err(ErrorClass::BadInput.error(format!(
                "--gateway-vm: found the network {}/{}, wanted 10.0.0.0/8, the only one that a \
                 gateway VM serves: leave out --gateway or --gateway-vm",
                lan.base, lan.prefix
            )));
        }

        let kind = questions.answer(&KIND_QUESTION, self.kind.as_deref(), parse_kind)?;
        if kind == "none" {
            return Ok(None);
        }

        let nodes = questions.answer(
            &NODES_ADDRESS_QUESTION,
            self.nodes_address.as_deref(),
            parse_wan_interface,
        )?;
        let router = questions.answer(&ROUTER_QUESTION, self.router.as_deref(), |text| {
            parse_free_address(text, nodes, &[])
        })?;
        let guests = questions.answer(
            &GUEST_ADDRESS_QUESTION,
            self.guest_address.as_deref(),
            |text| parse_free_address(text, nodes, &[router]),
        )?;
        let (nas_address, master_address) =
            self.nas_and_master_addresses(questions, nodes, vec![router, guests])?;
        let hash = questions.password_hash("The password of its account admin: ", hash)?;
        Ok(Some(GatewayAnswers {
            kind,
            nodes_address: nodes,
            router,
            guests_address: guests,
            nas_address,
            master_address,
            admin_hash: hash,
        }))
    }
}

fn parse_kind(text: &str) -> Result<String, String> {
    values::one_of(&["appliance", "zentyal3", "none"])(text)
}

fn parse_wan_interface(text: &str) -> Result<InterfaceAddress, String> {
    let interface = values::interface(text)?;
    if interface.network.overlaps(&Network::DEFAULT_LAN) {
        return Err("an address outside 10.0.0.0/8".into());
    }
    Ok(interface)
}

/// An address in the network of `nodes` that is neither theirs nor `taken`.
fn parse_free_address(
    text: &str,
    nodes: InterfaceAddress,
    taken: &[Ipv4Addr],
) -> Result<Ipv4Addr, String> {
    let address = values::address(text)?;
    if !nodes.network.has_host_address(address)
        || address == nodes.address
        || taken.contains(&address)
    {
        return Err(format!(
            "another address inside {}/{}",
            nodes.network.base, nodes.network.prefix
        ));
    }
    Ok(address)
}

impl GatewayAnswers {
    /// Replaces the examples in the site file `site` with the answers.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let quoted = |value: &dyn Display| format!("\"{value}\"");
        let mut values = vec![
            ("kind", quoted(&self.kind)),
            ("proxmox_address", quoted(&self.nodes_address.address)),
            (
                "vm_addresses",
                format!("[{}]", quoted(&self.guests_address)),
            ),
            ("netmask", quoted(&self.nodes_address.network.mask())),
            ("gateway", quoted(&self.router)),
        ];
        if let Some(nas) = self.nas_address {
            values.push(("nas_address", quoted(&nas)));
        }
        if let Some(master) = self.master_address {
            let prefix = self.nodes_address.network.prefix;
            values.push(("wan_address", format!("\"{master}/{prefix}\"")));
            values.push(("wan_gateway", quoted(&self.router)));
        }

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
    pub(crate) fn secret_line(&self) -> Option<String> {
        self.admin_hash
            .as_ref()
            .map(|hash| format!("gateway_password_hash = \"{hash}\"\n"))
    }
}
