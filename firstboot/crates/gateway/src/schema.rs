//! `router.toml`, schema 1, with all defaults filled in. docs/gateway/reference.md describes each
//! key.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use cias_site::InterfaceAddress;
use serde::{Deserialize, Serialize};

use super::numbers::{self, Vmid};

/// The gateway's name in the LAN, unless `site.hostname` gives another.
pub const DEFAULT_HOSTNAME: &str = "cias-router";

/// The host name of the Master's VIP.
pub(crate) const MASTER_HOSTNAME: &str = "cias-pve-master";

#[derive(Debug, Serialize)]
pub struct RouterConfig {
    pub site: SiteSection,
    pub lan: LanSection,
    pub wan: WanSection,
    pub external: ExternalAddresses,
    pub lists: AccessLists,
    pub dhcp: DhcpSection,
    pub dns: DnsSection,
    pub proxy: ProxySection,
    /// Present if `proxy.tls` is `acme`.
    pub acme: Option<AcmeSection>,
    pub admin_page: AdminPageSection,
    /// `[master]`: the VIP, as if it were a node.
    #[serde(skip)]
    pub master: MachineRow,
    /// `master.consoles`: whether the ports of SPICE and VNC lead to the Master.
    #[serde(skip)]
    pub(crate) forwards_consoles: bool,
    #[serde(skip)]
    pub(crate) error_page: ErrorPage,
    /// The enabled rows of `[[pve]]`, `[[nas]]` and `[[vm]]`, sorted by kind and address.
    #[serde(skip)]
    pub machines: Vec<MachineRow>,
    /// `[[redirect]]`, sorted by name.
    #[serde(skip)]
    pub(crate) redirects: Vec<RedirectRow>,
}

impl RouterConfig {
    /// The Master's VIP, and then the rows.
    pub fn all_machines(&self) -> impl Iterator<Item = &MachineRow> {
        [&self.master].into_iter().chain(&self.machines)
    }

    /// Whether the proxy serves the site's certificates.
    pub fn uses_certificates(&self) -> bool {
        matches!(self.proxy.tls, TlsMode::Dir | TlsMode::Acme)
    }

    /// Whether `proxy.https_port` is open.
    pub fn listens_for_https(&self) -> bool {
        let is_passed_through =
            |machine: &MachineRow| machine.is_proxied() && self.passes_tls_through(machine);
        self.proxy.tls != TlsMode::Off || self.all_machines().any(is_passed_through)
    }

    /// Whether the proxy hands TLS for the names of `machine` to the machine itself. Without TLS of
    /// its own it also does so for `scheme = "https"`, if the same clients reach that port anyway.
    pub fn passes_tls_through(&self, machine: &MachineRow) -> bool {
        let https_port = self.proxy.https_port;
        // While TLS is off, nothing else checks `proxy.https_port`.
        let is_port_unused = self.proxy.tls == TlsMode::Off
            && https_port != self.proxy.http_port
            && numbers::suits_proxy(https_port)
            && !self.is_port_of_admin_page(https_port);
        let is_open_anyway = |port: &ForwardedPort| {
            port.covers_lan_port(machine.port) && port.level <= machine.level
        };
        let has_own_https = machine.scheme == BackendScheme::Https
            && matches!(machine.kind, MachineKind::Vm(_))
            && machine.ports.iter().any(is_open_anyway);
        machine.scheme == BackendScheme::Passthrough || (is_port_unused && has_own_https)
    }

    /// The port at which a client reaches the name of `machine` by HTTPS: the proxy's, or else
    /// the forwarded one.
    pub fn https_port_of(&self, machine: &MachineRow) -> Option<u16> {
        if self.has_https_at_proxy(machine) {
            return Some(self.proxy.https_port);
        }
        self.forwarded_https_port(machine)?
            .wan_port(machine.port_block())
    }

    /// Who may connect to [`Self::https_port_of`].
    pub(crate) fn https_level_of(&self, machine: &MachineRow) -> Option<AccessLevel> {
        if self.has_https_at_proxy(machine) {
            return Some(machine.level);
        }
        self.https_port_of(machine)?;
        Some(self.forwarded_https_port(machine)?.level)
    }

    fn has_https_at_proxy(&self, machine: &MachineRow) -> bool {
        self.proxy.tls != TlsMode::Off || machine.scheme == BackendScheme::Passthrough
    }

    fn forwarded_https_port<'m>(&self, machine: &'m MachineRow) -> Option<&'m ForwardedPort> {
        machine.wan_address(&self.external)?;
        let is_https =
            |port: &&ForwardedPort| port.row.is_none() && ["https", "web"].contains(&&*port.name);
        machine.ports.iter().find(is_https)
    }

    /// Whether the admin page's own server listens on this port.
    pub(crate) fn is_port_of_admin_page(&self, port: u16) -> bool {
        self.admin_page.enable && port == numbers::ADMIN_PAGE_BACKEND.port()
    }
}

/// `[site]`
#[derive(Debug, Serialize)]
pub struct SiteSection {
    /// The zone that is served.
    pub domain: String,
    /// Whether the file is for a Zentyal rather than the appliance.
    pub(crate) is_zentyal: bool,
    /// The gateway's name in the LAN.
    pub hostname: String,
}

/// `[lan]`: the NIC that faces the site.
#[derive(Debug, Serialize)]
pub struct LanSection {
    pub device: String,
    pub address: InterfaceAddress,
    /// Whether only trusted hosts are connected to the LAN.
    pub isolated: bool,
    pub(crate) master_vip: Ipv4Addr,
    /// The addresses that may reach port 22.
    pub(crate) mgmt_ssh: Vec<Ipv4Addr>,
    /// If not empty, only these MAC addresses may reach port 22.
    pub(crate) mgmt_macs: Vec<String>,
}

/// `[wan]`: the NIC that faces the upstream network.
#[derive(Debug, Serialize)]
pub struct WanSection {
    pub device: String,
    pub prefix: u8,
    /// The upstream router.
    pub gateway: Ipv4Addr,
    /// The resolvers for names outside our zones.
    pub(crate) forwarders: Vec<Ipv4Addr>,
}

/// `[external]`: the WAN addresses.
#[derive(Debug, Serialize)]
pub struct ExternalAddresses {
    /// For the nodes, and for the gateway itself.
    pub pve: Ipv4Addr,
    pub nas: Option<Ipv4Addr>,
    /// For the guests, by index.
    #[serde(skip)]
    pub vm: BTreeMap<u8, Ipv4Addr>,
}

impl ExternalAddresses {
    /// All WAN addresses, the gateway's own first.
    pub fn all(&self) -> impl Iterator<Item = Ipv4Addr> {
        [self.pve]
            .into_iter()
            .chain(self.nas)
            .chain(self.vm.values().copied())
    }
}

/// `[lists]`: networks such as `192.168.0.0/16`, sorted.
#[derive(Debug, Serialize)]
pub struct AccessLists {
    /// Who reaches everything.
    pub admin: Vec<String>,
    /// Who reaches the level `workplace`.
    pub workplace: Vec<String>,
    /// Who reaches nothing.
    pub blacklist: Vec<String>,
}

/// `[dhcp]`
#[derive(Debug, Serialize)]
pub struct DhcpSection {
    pub enable: bool,
    /// The range for unknown hosts; without one they get no lease.
    pub pool: Option<(Ipv4Addr, Ipv4Addr)>,
    /// The lease time, such as `1h`.
    pub lease: String,
    /// Whether leases from other DHCP servers are revoked.
    pub(crate) authoritative: bool,
}

impl DhcpSection {
    pub(crate) fn is_in_pool(&self, address: Ipv4Addr) -> bool {
        self.pool
            .is_some_and(|(first, last)| (first..=last).contains(&address))
    }
}

/// `[dns]`
#[derive(Debug, Serialize)]
pub struct DnsSection {
    /// Whether the zones are served on the WAN.
    pub(crate) authoritative_on_wan: bool,
    /// Whether names in the zones that no row has are passed to `wan.forwarders`.
    pub(crate) forward_unknown: bool,
    /// The label of the name server.
    pub(crate) nameserver: String,
    /// In seconds.
    pub(crate) ttl: u32,
    /// `site.domain`, then the additional zones.
    pub zones: Vec<String>,
    /// `[[dns.record]]`
    #[serde(skip)]
    pub records: Vec<DnsRecord>,
}

/// The records of one name: an alias, or any of the other kinds.
#[derive(Debug)]
pub struct DnsRecord {
    /// The row's path, such as `dns.record[0]`.
    pub path: String,
    pub domain: String,
    pub ip: Option<Ipv4Addr>,
    pub cname: Option<String>,
    pub mx: Vec<MailExchanger>,
    pub txt: Vec<String>,
}

/// An MX record.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MailExchanger {
    /// Senders try the lowest first.
    pub preference: u16,
    pub host: String,
}

/// `[proxy]`
#[derive(Debug, Serialize)]
pub struct ProxySection {
    pub http_port: u16,
    pub https_port: u16,
    /// Seconds between health checks of the machines that share a name.
    pub(crate) alive: u32,
    /// Seconds that a response may take.
    pub timeout: u32,
    pub tls: TlsMode,
    /// The default of [`MachineRow::redirect_to_https`].
    pub(crate) redirect_to_https: bool,
}

/// `[acme]`. The administrator has agreed to the terms of this certificate authority.
#[derive(Debug, Serialize)]
pub struct AcmeSection {
    /// The URL of the ACME directory.
    pub directory: String,
    /// The account's contact.
    pub email: Option<String>,
    /// The certificates, as PEM, by which the HTTPS of a private ACME server is verified.
    pub ca_certificate: Option<String>,
}

/// `[admin_page]`
#[derive(Debug, Serialize)]
pub struct AdminPageSection {
    pub enable: bool,
}

/// Where the proxy's certificates come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// No HTTPS.
    Off,
    /// The gateway creates a certificate.
    Selfsigned,
    /// The administrator puts certificates in a directory.
    Dir,
    /// The gateway gets certificates from the authority in `[acme]`.
    Acme,
}

/// `[error_page]`
#[derive(Debug)]
pub(crate) struct ErrorPage {
    /// Title and heading.
    pub(crate) title: String,
    /// The text below it.
    pub(crate) message: String,
    /// Whether the message is HTML rather than plain text.
    pub(crate) html: bool,
    /// Label and URL of each link.
    pub(crate) links: Vec<(&'static str, String)>,
}

/// Who may connect, from the widest audience to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessLevel {
    /// Everybody.
    Public,
    /// `lists.workplace` and `lists.admin`.
    Workplace,
    /// `lists.admin`.
    Admin,
}

impl AccessLevel {
    /// The spelling in the file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Workplace => "workplace",
            Self::Admin => "admin",
        }
    }
}

/// The table that a machine's row is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineKind {
    /// `[[pve]]`
    Pve,
    /// `[[nas]]`
    Nas,
    /// `[[vm]]`
    Vm(Vmid),
}

/// How the proxy speaks to a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendScheme {
    Http,
    /// The machine's certificate is not checked.
    Https,
    /// The proxy passes TLS through, so clients see the machine's own certificate.
    Passthrough,
    /// Not proxied: the name is only in the DNS.
    None,
}

/// A node, a NAS or a guest.
#[derive(Debug)]
pub struct MachineRow {
    /// The row's path, such as `vm[0]`.
    pub path: String,
    pub kind: MachineKind,
    /// The LAN address.
    pub address: Ipv4Addr,
    /// The LAN name, without the domain.
    pub name: String,
    /// A second LAN name, which may contain dots.
    pub(crate) legacy: Option<String>,
    /// The public names from `domain` and `aliases`, each with its key. A wildcard starts with
    /// `*.`.
    pub domains: Vec<(&'static str, String)>,
    /// The NIC that gets the address by DHCP.
    pub mac: Option<String>,
    /// The port that the proxy connects to.
    pub port: u16,
    pub scheme: BackendScheme,
    /// Whether the proxy answers plain HTTP with a redirect to [`RouterConfig::https_port_of`].
    pub redirect_to_https: bool,
    /// Who may connect by name or through `direct`.
    pub level: AccessLevel,
    /// A WAN address of its own.
    pub direct: Option<Ipv4Addr>,
    /// Whether the machine can be reached from the WAN.
    pub publish: bool,
    /// The enabled services and the extra ports.
    pub ports: Vec<ForwardedPort>,
}

impl MachineRow {
    /// Whether the proxy serves a name of this machine.
    pub fn is_proxied(&self) -> bool {
        self.publish && self.scheme != BackendScheme::None && !self.domains.is_empty()
    }

    /// The first of the machine's hundred WAN ports.
    pub fn port_block(&self) -> Option<u16> {
        if self.kind == MachineKind::Pve {
            numbers::node_port_block(self.address)
        } else {
            numbers::port_block(self.address)
        }
    }

    /// The WAN address on which the machine's block of ports lies.
    pub fn wan_address(&self, external: &ExternalAddresses) -> Option<Ipv4Addr> {
        match self.kind {
            MachineKind::Pve => Some(external.pve),
            MachineKind::Nas => external.nas,
            MachineKind::Vm(vmid) => external.vm.get(&vmid.index()).copied(),
        }
    }
}

/// A forwarded port of a machine.
#[derive(Debug)]
pub struct ForwardedPort {
    /// The index in `ports`; `None` for an entry of `services`.
    pub row: Option<usize>,
    pub name: String,
    /// Below 100, the last two digits of the WAN port; otherwise the WAN port itself.
    pub external: u16,
    /// The port on the machine.
    pub(crate) internal: u16,
    /// How many consecutive ports are forwarded, from `external` and `internal` on.
    pub count: u16,
    /// `tcp`, `udp` or both.
    pub(crate) protocols: &'static [&'static str],
    /// Who may connect.
    pub level: AccessLevel,
    /// Whether new connections are logged.
    pub log: bool,
}

impl ForwardedPort {
    /// Whether this port or range leads to TCP port `lan_port` of its machine.
    pub(crate) fn covers_lan_port(&self, lan_port: u16) -> bool {
        let offset = lan_port.checked_sub(self.internal);
        self.protocols.contains(&"tcp") && offset.is_some_and(|offset| offset < self.count)
    }

    /// The WAN port, for a machine with this `block`.
    pub fn wan_port(&self, block: Option<u16>) -> Option<u16> {
        if self.external < 100 {
            block.map(|first| first + self.external)
        } else {
            Some(self.external)
        }
    }
}

/// A name that the proxy answers with a redirect.
#[derive(Debug)]
pub(crate) struct RedirectRow {
    /// The row's path, such as `redirect[0]`.
    pub path: String,
    pub(crate) domain: String,
    pub(crate) url: String,
    /// The HTTP status.
    pub(crate) code: u16,
    /// Whether the request's path and query are appended to the URL.
    pub(crate) append_path: bool,
}
