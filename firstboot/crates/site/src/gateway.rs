//! `[gateway]`: the virtual machine 100, which the founder sets up.

use std::net::Ipv4Addr;

use serde::Serialize;

use super::reader::Section;
use super::shown::Show;
use super::values as judge;
use super::{Net, Network};

/// The endings by which Proxmox VE tells how an archive is packed (docs/facts.md 19).
pub const ENDINGS: [&str; 3] = [".vma", ".vma.gz", ".vma.lzo"];

/// The archive of the machine on the medium, without its ending.
pub const ON_MEDIUM: &str = "/cias/gateway";

/// The same on a node.
pub const ON_NODE: &str = "/var/lib/vz/dump/cias-gateway";

/// The guests' numbers have room for so many outside addresses.
const INDEXES: usize = 251;

/// What runs in the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The image that `cias-builder gateway-image` makes.
    Appliance,
    /// A Zentyal 3.0 of the user's.
    Zentyal3,
}

/// The gateway of a site that has one.
#[derive(Clone, Debug, Serialize)]
pub struct Gateway {
    /// What runs in it.
    pub kind: Kind,
    /// The administrator's account in it.
    pub admin: String,
    /// The outside address for the nodes.
    pub proxmox_address: Ipv4Addr,
    /// The outside address for the storage servers.
    pub nas_address: Option<Ipv4Addr>,
    /// The outside addresses for the guests, from the index 0 on.
    pub vm_addresses: Vec<Ipv4Addr>,
    /// The mask of the upstream network.
    pub netmask: Ipv4Addr,
    /// The router there.
    pub gateway: Ipv4Addr,
    /// No stranger is on the wire of the LAN.
    pub isolated: bool,
    /// Where the founder gets the archive if it has none.
    pub download: Option<Download>,
}

/// An archive that is not on the medium.
#[derive(Clone, Debug, Serialize)]
pub struct Download {
    /// Where it is. Only the host is serialised, as the rest may be a secret.
    #[serde(serialize_with = "serialize_host")]
    pub url: String,
    /// What it must be, in lower case.
    pub sha256: String,
}

fn serialize_host<S: serde::Serializer>(url: &str, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&judge::host_of(url))
}

/// The one of [`ENDINGS`] that belongs to a file with these first bytes.
pub fn ending(head: &[u8]) -> Option<&'static str> {
    let marks: [&[u8]; 3] = [b"VMA\0", b"\x1f\x8b", b"\x89LZO"];
    marks
        .iter()
        .zip(ENDINGS)
        .find_map(|(mark, ending)| head.starts_with(mark).then_some(ending))
}

impl Gateway {
    /// The upstream network.
    pub fn outside(&self) -> Network {
        let base = self.proxmox_address & self.netmask;
        Network {
            base,
            prefix: self.netmask.octets().map(ones).iter().sum(),
        }
    }

    /// The guests' outside addresses with their indexes.
    pub fn indexed(&self) -> impl Iterator<Item = (u8, Ipv4Addr)> {
        (0..=u8::MAX).zip(self.vm_addresses.iter().copied())
    }
}

fn ones(byte: u8) -> u8 {
    (0..8).map(|bit| byte >> bit & 1).sum()
}

/// Reads the section. With the kind `none` its other keys may stay in the file.
pub(super) fn read(section: &Section, net: &Net) -> Option<Gateway> {
    let kind = section.text("kind", judge::word(&["appliance", "zentyal3", "none"]));
    let admin = section
        .text("admin", account)
        .unwrap_or_else(|| "admin".to_owned());
    let proxmox_address = section.text("proxmox_address", judge::address);
    let nas_address = section.text("nas_address", judge::address);
    let vm_addresses = section
        .texts("vm_addresses", Show::Value, judge::address)
        .unwrap_or_default();
    let netmask = section
        .text("netmask", netmask)
        .or(net.wan_address.map(|wan| wan.network.mask()));
    let gateway = section.text("gateway", judge::address).or(net.wan_gateway);
    let isolated = section.flag("isolated").unwrap_or(false);
    let url = section.shown_text("url", Show::Nothing, judge::url);
    let sha256 = section.text("sha256", sum);
    section.finish();
    if vm_addresses.len() > INDEXES {
        section.note(
            "vm_addresses",
            format!("a list of {}", vm_addresses.len()),
            format!("at most {INDEXES}"),
        );
    }
    let need = |key, wanted| {
        if !section.has(key) {
            section.note_missing(key, wanted);
        }
    };
    if section.has("proxmox_address") {
        need("kind", "appliance, zentyal3 or none");
    }
    let kind = match kind?.as_str() {
        "appliance" => Kind::Appliance,
        "zentyal3" => Kind::Zentyal3,
        _ => return None,
    };
    need(
        "proxmox_address",
        "the gateway VM's first address in the upstream network",
    );
    if netmask.is_none() {
        need(
            "netmask",
            "the mask of the upstream network, or network.wan_address",
        );
    }
    if gateway.is_none() {
        need(
            "gateway",
            "the router of the upstream network, or network.wan_gateway",
        );
    }
    if section.has("url") {
        need(
            "sha256",
            "the SHA-256 of the file at gateway.url, as `sha256sum` prints it",
        );
    }
    Some(Gateway {
        kind,
        admin,
        proxmox_address: proxmox_address?,
        nas_address,
        vm_addresses,
        netmask: netmask?,
        gateway: gateway?,
        isolated,
        download: url
            .zip(sha256)
            .map(|(url, sha256)| Download { url, sha256 }),
    })
}

fn account(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    let is_good =
        text.len() <= 32 && text.starts_with(|c: char| c.is_ascii_lowercase()) && text != "root";
    (is_good && text.chars().all(is_allowed)).then(|| text.to_owned()).ok_or_else(|| {
        "an account other than root: a small letter, and up to 31 more, digits, hyphens or underscores".into()
    })
}

fn netmask(text: &str) -> Result<Ipv4Addr, String> {
    let is_mask = |mask: &Ipv4Addr| {
        let bits = mask.to_bits();
        (8..=30).contains(&bits.leading_ones()) && bits.leading_ones() == bits.count_ones()
    };
    text.parse()
        .ok()
        .filter(is_mask)
        .ok_or_else(|| "a mask of 8 to 30 bits, such as 255.255.255.0".into())
}

fn sum(text: &str) -> Result<String, String> {
    let is_good = text.len() == 64 && text.chars().all(|c| c.is_ascii_hexdigit());
    is_good
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| "64 hexadecimal digits".into())
}
