//! `[gateway]`: the gateway VM (number 100), which the founder sets up.

use std::net::Ipv4Addr;

use cias_host::hex;
use serde::Serialize;

use super::reader::TableReader;
use super::schema::Effect::{self, AtNextUse, AtOnce, Elsewhere};
use super::schema::declare;
use super::{Network, NetworkConfig, values};

/// The file extensions by which Proxmox VE tells how an archive is compressed
/// (docs/dev/facts.md 19).
pub const ARCHIVE_EXTENSIONS: [&str; 3] = [".vma", ".vma.gz", ".vma.lzo"];

/// The VM's archive on the install media, without its extension.
pub const ARCHIVE_ON_MEDIA: &str = "/cias/gateway";

/// The VM's archive on a node, without its extension.
pub const ARCHIVE_ON_NODE: &str = "/var/lib/vz/dump/cias-gateway";

/// The guest numbering scheme has room for this many WAN addresses.
const MAX_VM_ADDRESSES: usize = 251;

const IN_ROUTER_FILE: Effect =
    Elsewhere("only in the first router.toml: change wan.forwarders there");

/// The software in the gateway VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum GatewayKind {
    /// The image that `cias-builder gateway-image` makes.
    Appliance,
    /// The user's own Zentyal 3.0.
    Zentyal3,
}

#[derive(Clone, Debug, Serialize)]
pub struct GatewayConfig {
    pub kind: GatewayKind,
    /// The administrator's account in the VM.
    pub admin: String,
    /// The WAN address that is forwarded to the nodes.
    pub proxmox_address: Ipv4Addr,
    /// The WAN address that is forwarded to the storage servers.
    pub nas_address: Option<Ipv4Addr>,
    /// The WAN addresses that are forwarded to guests, indexed from 0.
    pub vm_addresses: Vec<Ipv4Addr>,
    /// The mask of the upstream network.
    pub netmask: Ipv4Addr,
    /// The upstream router.
    pub gateway: Ipv4Addr,
    /// The resolvers for names outside the site. An empty list means the upstream router.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forwarders: Vec<Ipv4Addr>,
    /// Whether only trusted hosts are connected to the LAN.
    pub isolated: bool,
    /// Where the founder gets the archive if it has none.
    pub download: Option<ArchiveDownload>,
}

/// An archive that is not on the install media.
#[derive(Clone, Debug, Serialize)]
pub struct ArchiveDownload {
    /// Only the host is serialised, because the rest may be a secret.
    #[serde(serialize_with = "values::serialize_host")]
    pub url: String,
    /// In lower case.
    pub sha256: String,
}

/// The extension that fits a file with these first bytes.
pub fn archive_extension(head: &[u8]) -> Option<&'static str> {
    let signatures: [&[u8]; 3] = [b"VMA\0", b"\x1f\x8b", b"\x89LZO"];
    signatures
        .iter()
        .zip(ARCHIVE_EXTENSIONS)
        .find_map(|(signature, extension)| head.starts_with(signature).then_some(extension))
}

impl GatewayConfig {
    /// The upstream network.
    pub fn wan_network(&self) -> Network {
        // Reading the site has validated the mask.
        let prefix = ipnet::ipv4_mask_to_prefix(self.netmask).unwrap_or(32);
        Network::containing(self.proxmox_address, prefix)
    }

    /// The guests' WAN addresses with their indexes.
    pub fn indexed_vm_addresses(&self) -> impl Iterator<Item = (u8, Ipv4Addr)> {
        (0..=u8::MAX).zip(self.vm_addresses.iter().copied())
    }
}

/// Reads the section. With `kind = "none"` the other keys may stay in the file.
pub(super) fn read(section: &TableReader, net: &NetworkConfig) -> Option<GatewayConfig> {
    let kind = declare(section, "kind", AtOnce)
        .means(
            "what runs in the [gateway VM](../gateway/add-the-gateway.md): the image \
             as `cias-builder gateway-image` makes it, or your own Zentyal 3.0",
        )
        .text_or("none", values::one_of(&["appliance", "zentyal3", "none"]));
    let admin = declare(section, "admin", AtOnce)
        .means("the administrator's account in the gateway VM")
        .text_or("admin", admin_account);
    let proxmox_address = declare(section, "proxmox_address", AtNextUse)
        .means("the gateway VM's WAN address for the nodes; required with a gateway VM")
        .with_example("192.168.56.102")
        .text(values::address);
    let nas_address = declare(section, "nas_address", AtNextUse)
        .means("the gateway VM's WAN address for the NAS servers")
        .with_example("192.168.56.103")
        .text(values::address);
    let vm_addresses = vm_addresses(section);
    let netmask = declare(section, "netmask", AtNextUse)
        .means("netmask of the WAN; by default that of `network.wan_address`")
        .text(netmask)
        .or(net.wan_address.map(|wan| wan.network.mask()));
    let gateway = declare(section, "gateway", AtNextUse)
        .means("the upstream router; by default `network.wan_gateway`")
        .with_example("192.168.56.1")
        .text(values::address)
        .or(net.wan_gateway);
    let forwarders = declare(section, "forwarders", IN_ROUTER_FILE)
        .means(
            "resolvers that the appliance asks for names outside the site; by default the upstream \
             router",
        )
        .with_example("192.168.56.53")
        .list(values::address);
    let isolated = declare(section, "isolated", AtNextUse)
        .means(
            "whether the LAN has its own switch or VLAN, so that DHCP may give an address to any \
             client",
        )
        .flag_or(false);
    let download = download(section);

    if section.has("proxmox_address") {
        section.require("kind", "appliance, zentyal3 or none");
    }
    let kind = match kind.as_str() {
        "appliance" => GatewayKind::Appliance,
        "zentyal3" => GatewayKind::Zentyal3,
        _ => return None,
    };

    section.require(
        "proxmox_address",
        "the gateway VM's first address in the upstream network",
    );
    if netmask.is_none() {
        section.require(
            "netmask",
            "the mask of the upstream network, or network.wan_address",
        );
    }
    if gateway.is_none() {
        section.require(
            "gateway",
            "the router of the upstream network, or network.wan_gateway",
        );
    }
    if section.has("url") {
        section.require(
            "sha256",
            "the SHA-256 of the file at gateway.url, as `sha256sum` prints it",
        );
    }

    Some(GatewayConfig {
        kind,
        admin,
        proxmox_address: proxmox_address?,
        nas_address,
        vm_addresses,
        netmask: netmask?,
        gateway: gateway?,
        forwarders,
        isolated,
        download,
    })
}

fn vm_addresses(section: &TableReader) -> Vec<Ipv4Addr> {
    let vm_addresses = declare(section, "vm_addresses", AtNextUse)
        .means(
            "the gateway VM's WAN addresses for the guests: the first for VMIDs 101 to 599, the \
             second for 1101 to 1599, and so on",
        )
        .with_example("192.168.56.104")
        .list(values::address);
    if vm_addresses.len() > MAX_VM_ADDRESSES {
        let found = format!("a list of {}", vm_addresses.len());
        section.report("vm_addresses", found, format!("at most {MAX_VM_ADDRESSES}"));
    }
    vm_addresses
}

fn download(section: &TableReader) -> Option<ArchiveDownload> {
    let url = declare(section, "url", AtNextUse)
        .means(
            "where the founder downloads the VM's archive if it is not on the ISO. A host outside \
             the LAN needs `network.wan_address`, and `network.wan_gateway` resolves its name",
        )
        .with_example("http://192.168.56.7/zentyal.vma.lzo")
        .reported_as("gateway.download")
        .confidential_text(values::url);
    let sha256 = declare(section, "sha256", AtNextUse)
        .means("SHA-256 of that archive; required with `url`")
        .reported_as("gateway.download")
        .text(sha256_checksum);

    Some(ArchiveDownload {
        url: url?,
        sha256: sha256?,
    })
}

fn admin_account(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= 32
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && text != "root"
        && values::is_lower_case_of(text, "-_");
    values::accept_if(
        is_valid,
        text,
        "an account other than root: a small letter, and up to 31 more, digits, hyphens or underscores",
    )
}

fn netmask(text: &str) -> Result<Ipv4Addr, String> {
    let is_mask = |mask: &Ipv4Addr| {
        ipnet::ipv4_mask_to_prefix(*mask)
            .is_ok_and(|prefix| values::PREFIX_LENGTHS.contains(&prefix))
    };
    text.parse()
        .ok()
        .filter(is_mask)
        .ok_or_else(|| "a mask of 8 to 30 bits, such as 255.255.255.0".into())
}

fn sha256_checksum(text: &str) -> Result<String, String> {
    let is_valid = hex::decode::<32>(text).is_some();
    values::accept_if(
        is_valid,
        &text.to_ascii_lowercase(),
        "64 hexadecimal digits",
    )
}
