//! `router.toml`, schema 1, with all defaults filled in. docs/gateway.md describes each key.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::numbers::{self, Vmid};
use cias_site::Interface;

/// The gateway's name in the LAN, unless `site.hostname` gives another.
pub const OWN_NAME: &str = "cias-router";

/// The name of the Master's role address.
pub const MASTER_NAME: &str = "cias-pve-master";

/// A whole file.
#[derive(Debug, Serialize)]
pub struct Router {
    /// `[site]`
    pub site: General,
    /// `[lan]`
    pub lan: Lan,
    /// `[wan]`
    pub wan: Wan,
    /// `[external]`
    pub external: External,
    /// `[lists]`
    pub lists: Lists,
    /// `[dhcp]`
    pub dhcp: Dhcp,
    /// `[dns]`
    pub dns: Dns,
    /// `[proxy]`
    pub proxy: Proxy,
    /// `[error_page]`
    #[serde(skip)]
    pub error_page: ErrorPage,
    /// The rows of `[[pve]]`, `[[nas]]` and `[[vm]]` that are enabled, by kind and address.
    #[serde(skip)]
    pub machines: Vec<Machine>,
    /// `[[redirect]]`, by name.
    #[serde(skip)]
    pub redirects: Vec<Redirect>,
}

/// `[site]`
#[derive(Debug, Serialize)]
pub struct General {
    /// The zone that is served.
    pub domain: String,
    /// The file is for a Zentyal, and not for the appliance.
    pub is_zentyal: bool,
    /// The gateway's name in the LAN.
    pub hostname: String,
}

/// `[lan]`: the card towards the site.
#[derive(Debug, Serialize)]
pub struct Lan {
    /// Its name.
    pub device: String,
    /// The gateway's address there.
    pub address: Interface,
    /// No stranger is on this wire.
    pub isolated: bool,
    /// The Master's role address.
    pub master_vip: Ipv4Addr,
    /// Who may reach port 22.
    pub mgmt_ssh: Vec<Ipv4Addr>,
    /// Unless empty, these cards only may.
    pub mgmt_macs: Vec<String>,
}

/// `[wan]`: the card towards the world.
#[derive(Debug, Serialize)]
pub struct Wan {
    /// Its name.
    pub device: String,
    /// Length of the prefix of the outside network.
    pub prefix: u8,
    /// The upstream router.
    pub gateway: Ipv4Addr,
    /// The resolvers for foreign names.
    pub forwarders: Vec<Ipv4Addr>,
}

/// `[external]`: the addresses outside.
#[derive(Debug, Serialize)]
pub struct External {
    /// That of the nodes, and the gateway's own.
    pub pve: Ipv4Addr,
    /// That of the NAS.
    pub nas: Option<Ipv4Addr>,
    /// Those of the guests, by index.
    #[serde(skip)]
    pub vm: BTreeMap<u8, Ipv4Addr>,
}

impl External {
    /// All of them, the gateway's own first.
    pub fn all(&self) -> impl Iterator<Item = Ipv4Addr> {
        [self.pve]
            .into_iter()
            .chain(self.nas)
            .chain(self.vm.values().copied())
    }
}

/// `[lists]`: networks such as `192.168.0.0/16`, sorted.
#[derive(Debug, Serialize)]
pub struct Lists {
    /// Who reaches everything.
    pub admin: Vec<String>,
    /// Who reaches the level `workplace`.
    pub workplace: Vec<String>,
    /// Who reaches nothing.
    pub blacklist: Vec<String>,
}

/// `[dhcp]`
#[derive(Debug, Serialize)]
pub struct Dhcp {
    /// Leases are given at all.
    pub enable: bool,
    /// The addresses for unknown cards; without it they are ignored.
    pub pool: Option<(Ipv4Addr, Ipv4Addr)>,
    /// How long a lease lasts, as `1h`.
    pub lease: String,
    /// Leases of other servers are revoked.
    pub authoritative: bool,
}

/// `[dns]`
#[derive(Debug, Serialize)]
pub struct Dns {
    /// The zones are served outside.
    pub authoritative_on_wan: bool,
    /// The label of the name server.
    pub nameserver: String,
    /// Seconds for which an answer may be kept.
    pub ttl: u32,
    /// `site.domain`, then the further zones.
    pub zones: Vec<String>,
    /// `[[dns.record]]`
    #[serde(skip)]
    pub records: Vec<Record>,
}

/// A name for any address.
#[derive(Debug)]
pub struct Record {
    /// Where the row stands, as `dns.record[0]`.
    pub path: String,
    /// The name.
    pub domain: String,
    /// The address.
    pub ip: Ipv4Addr,
}

/// `[proxy]`
#[derive(Debug, Serialize)]
pub struct Proxy {
    /// Its port for HTTP.
    pub http_port: u16,
    /// Its port for HTTPS.
    pub https_port: u16,
    /// Seconds between two looks at the machines that share a name.
    pub alive: u32,
    /// Seconds that an answer may take.
    pub timeout: u32,
    /// Where certificates come from.
    pub tls: Tls,
}

/// Where the proxy's certificates come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// There is no HTTPS.
    Off,
    /// The gateway makes one.
    Selfsigned,
    /// The administrator's folder.
    Dir,
}

/// `[error_page]`
#[derive(Debug)]
pub struct ErrorPage {
    /// Title and heading.
    pub title: String,
    /// The text below it.
    pub message: String,
    /// The message is HTML, and not plain text.
    pub html: bool,
    /// Label and URL of each link.
    pub links: Vec<(&'static str, String)>,
}

/// Who may come in, from the widest circle to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Everybody.
    Public,
    /// `lists.workplace` and `lists.admin`.
    Workplace,
    /// `lists.admin`.
    Admin,
}

impl Level {
    /// As the file has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Workplace => "workplace",
            Self::Admin => "admin",
        }
    }
}

/// The table in which a machine stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `[[pve]]`
    Pve,
    /// `[[nas]]`
    Nas,
    /// `[[vm]]`
    Vm(Vmid),
}

/// How the proxy speaks to a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plain.
    Http,
    /// By TLS; the certificate is not checked.
    Https,
    /// Not at all: the name is only in the DNS.
    None,
}

/// A node, a NAS or a guest.
#[derive(Debug)]
pub struct Machine {
    /// Where the row stands, as `vm[0]`.
    pub path: String,
    /// Its table.
    pub kind: Kind,
    /// Its address inside.
    pub address: Ipv4Addr,
    /// Its name inside, without the domain.
    pub name: String,
    /// A second such name, which may have dots.
    pub legacy: Option<String>,
    /// Its names outside: `domain` and `aliases`, each with its key.
    pub domains: Vec<(&'static str, String)>,
    /// The card that gets its address by DHCP.
    pub mac: Option<String>,
    /// The port that the proxy asks.
    pub port: u16,
    /// How the proxy speaks to it.
    pub scheme: Scheme,
    /// Who may come by its names and by `direct`.
    pub level: Level,
    /// An outside address of its own.
    pub direct: Option<Ipv4Addr>,
    /// It can be reached from outside.
    pub publish: bool,
    /// Its services that are enabled, and its further ports.
    pub ports: Vec<Port>,
}

impl Machine {
    /// The first of its hundred ports.
    pub fn block(&self) -> Option<u16> {
        if self.kind == Kind::Pve {
            numbers::node_block(self.address)
        } else {
            numbers::block(self.address)
        }
    }

    /// The outside address on which its block lies.
    pub fn outside(&self, external: &External) -> Option<Ipv4Addr> {
        match self.kind {
            Kind::Pve => Some(external.pve),
            Kind::Nas => external.nas,
            Kind::Vm(vmid) => external.vm.get(&vmid.index()).copied(),
        }
    }
}

/// A port of a machine that is forwarded.
#[derive(Debug)]
pub struct Port {
    /// Where it stands in a row of `ports`; a service stands in `services.NAME`.
    pub row: Option<usize>,
    /// What it is for.
    pub name: String,
    /// Below 100 the last two digits of the port outside, else the whole port.
    pub outside: u16,
    /// The port on the machine.
    pub inside: u16,
    /// `tcp`, `udp` or both.
    pub protocols: &'static [&'static str],
    /// Who may come.
    pub level: Level,
    /// New connections are logged.
    pub log: bool,
}

impl Port {
    /// The port outside, for a machine with this `block`.
    pub fn number(&self, block: Option<u16>) -> Option<u16> {
        if self.outside < 100 {
            block.map(|first| first + self.outside)
        } else {
            Some(self.outside)
        }
    }
}

/// A name that the proxy answers with a redirect.
#[derive(Debug)]
pub struct Redirect {
    /// Where the row stands, as `redirect[0]`.
    pub path: String,
    /// The name.
    pub domain: String,
    /// Where it leads.
    pub url: String,
    /// The status.
    pub code: u16,
    /// Path and query of the request are added.
    pub append_path: bool,
}
