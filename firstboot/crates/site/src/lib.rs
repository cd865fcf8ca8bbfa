//! The schema of `site.toml`, version 1. One run reports everything that is wrong in a file.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own files"))]

mod address;
mod builtin;
pub mod decode;
mod defaults;
pub mod document;
pub mod findings;
pub mod gateway;
mod guests;
pub mod installed;
mod judge;
pub mod keys;
mod load;
mod lookalikes;
mod nas;
pub mod ports;
mod read;
pub mod reader;
pub mod redact;
pub mod region;
mod shown;
mod source;
mod syntax;
pub mod tables;
pub mod values;
pub mod vrid;

use std::net::Ipv4Addr;

use serde::Serialize;

pub use address::{HardwareId, NodeAddress, is_placeholder, web_page};
pub use builtin::{known_keyboard, known_timezone};
pub use defaults::defaults;
pub use findings::Finding;
pub use guests::{Guests, MIN_TAKEOVER_SECONDS, RestoreTime};
pub use load::{
    Loaded, beside, examine, examine_for_setup, from_text, load, load_of_node, refusal,
};
pub use nas::Nas;
pub use ports::{PortMark, PortRules};
pub use shown::{Show, shown_value, visible};
pub use values::{Interface, Network};

/// The most nodes that a cluster can have: Proxmox VE's daemons `fenced` and `dlm_controld` break with more.
pub const MAX_NODES: usize = 128;

/// A whole site. Serialised it carries no secret.
#[derive(Clone, Debug, Serialize)]
pub struct Site {
    /// `[site]`
    pub site: General,
    /// `[site.secrets]`
    #[serde(skip)]
    pub secrets: Secrets,
    /// `[enrol]`
    pub enrol: Enrol,
    /// `[network]`
    pub network: Net,
    /// `[nodes]`
    pub nodes: Nodes,
    /// `[role]`
    pub role: Role,
    /// `[master]`
    pub master: Master,
    /// `[guests]`
    pub guests: Guests,
    /// `[watch]`
    pub watch: Watch,
    /// `[power]`
    pub power: Power,
    /// `[install]`
    pub install: Install,
    /// `[disks]`
    pub disks: Disks,
    /// `[moosefs]`
    pub moosefs: Moosefs,
    /// `[backup]`
    pub backup: Backup,
    /// `[notify]`
    pub notify: Notify,
    /// `[[nas]]`
    pub nas: Vec<Nas>,
    /// `[gateway]`, unless its kind is `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<gateway::Gateway>,
}

/// `[site]`: what all nodes share.
#[derive(Clone, Serialize)]
pub struct General {
    /// Name of the cluster.
    pub cluster_name: String,
    /// DNS domain of the nodes.
    pub domain: String,
    /// Where the nodes stand, if `[[nodes.machine]]` says nothing else; a part of their names.
    pub rack: String,
    /// The administrator.
    pub mail: String,
    /// As `Europe/Berlin`.
    pub timezone: String,
    /// Two-letter code.
    pub country: String,
    /// Id in the image's `country.dat`.
    pub keyboard: String,
    /// `$5$` or `$6$`.
    #[serde(skip)]
    pub root_password_hash: String,
    /// Public keys for root.
    pub ssh_keys: Vec<String>,
}

impl std::fmt::Debug for General {
    /// As it is serialised: without the hash.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// `[site.secrets]`, made by `cias-builder init`.
#[derive(Clone, Default)]
pub struct Secrets {
    /// 64 hexadecimal digits; signs frames and the site's region.
    pub key: String,
    /// Private key, PEM, that a node joins with.
    pub join_key: String,
    /// Its public half.
    pub join_key_public: String,
    /// Private host key, PEM, of the enrolment service.
    pub enrol_host_key: String,
    /// Its public half.
    pub enrol_host_key_public: String,
    /// Eight characters.
    pub vrrp_password: String,
    /// The password of `notify.relay_user`.
    pub relay_password: Option<String>,
    /// That of `gateway.admin`, `$5$` or `$6$`.
    pub gateway_password_hash: Option<String>,
    /// The site key of before the first `cias rotate`, by which the data disks are still known.
    pub disk_key: Option<String>,
}

impl Secrets {
    /// The key by which the site's data disks are known.
    pub fn key_of_disks(&self) -> &str {
        self.disk_key.as_ref().unwrap_or(&self.key)
    }
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Secrets")
    }
}

/// `[enrol]`: who may join, and where.
#[derive(Clone, Debug, Serialize)]
pub struct Enrol {
    /// `open`, `window`, `list` or `approve`.
    pub mode: String,
    /// TCP port of the enrolment service.
    pub port: u16,
}

/// `[network]`
#[derive(Clone, Debug, Serialize)]
pub struct Net {
    /// The segment that all nodes share.
    pub lan: Network,
    /// Default gateway.
    pub gateway: Ipv4Addr,
    /// Resolvers, at most three.
    pub dns: Vec<Ipv4Addr>,
    /// The Master's role address.
    pub vip: Ipv4Addr,
    /// The id that tells the site's VRRP messages from others on the same network; `None` stands for one that
    /// is derived from the site's key.
    pub vrid: Option<u8>,
    /// The founder's own, permanent address (docs/facts.md 12).
    pub founder: Ipv4Addr,
    /// Mode of bond0.
    pub bond_mode: String,
    /// How often bond0 looks for carrier, in milliseconds.
    pub bond_miimon: u16,
    /// Exceptions to the usual choice of its ports.
    #[serde(skip_serializing_if = "PortRules::is_empty")]
    pub ports: PortRules,
    /// The Master's address outside, in the upstream network.
    pub wan_address: Option<Interface>,
    /// The upstream gateway.
    pub wan_gateway: Option<Ipv4Addr>,
    /// Decides in a site of two nodes.
    pub witness: Option<Ipv4Addr>,
}

/// `[nodes]`
#[derive(Clone, Debug, Serialize)]
pub struct Nodes {
    /// First and last row. Addresses are the founder's first two octets, row and position.
    pub rows: (u8, u8),
    /// First and last position in a row.
    pub positions: (u8, u8),
    /// Host name with `{rack}`, `{row}` and `{pos}`.
    pub name_pattern: String,
    /// `[[nodes.machine]]`
    pub machine: Vec<Machine>,
}

/// `[[nodes.machine]]`: what differs on one server.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Machine {
    /// Matches any NIC's permanent MAC address, in lower case.
    pub mac: Option<String>,
    /// Matches the serial number that the firmware reports.
    pub serial: Option<String>,
    /// Instead of `site.rack`.
    pub rack: Option<String>,
    /// Row and position.
    pub position: Option<(u8, u8)>,
    /// Instead of the address that follows from the position.
    pub address: Option<Ipv4Addr>,
    /// Instead of `role.priority`.
    pub priority: Option<u8>,
    /// Instead of `[install.disk]`.
    pub disk: Option<DiskFilter>,
}

/// `[role]`
#[derive(Clone, Debug, Serialize)]
pub struct Role {
    /// Pins the founder by MAC.
    pub founder_mac: Option<String>,
    /// Pins the founder by serial number.
    pub founder_serial: Option<String>,
    /// 0 (never Master) to 100; `None` stands for `"auto"`: from the hardware.
    pub priority: Option<u8>,
}

/// `[install]`
#[derive(Clone, Debug, Serialize)]
pub struct Install {
    /// The vendor's licence was read and accepted.
    pub accept_eula: bool,
    /// `ext3` or `ext4`.
    pub filesystem: String,
    /// Sizes in GiB, as words of the vendor's kernel line: hdsize, swapsize, maxroot, minfree, maxvz.
    pub sizes: Vec<(String, u32)>,
    /// Which disk becomes the system's.
    pub disk: DiskFilter,
    /// Time in which a person can still stop the installation, in seconds.
    pub countdown: u16,
}

/// `[install.disk]`: filters that the system disk must pass, all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskFilter {
    /// As `/dev/sda`.
    pub path: Option<String>,
    /// The disk's own serial number.
    pub serial: Option<String>,
    /// The disk's world wide name.
    pub wwn: Option<String>,
    /// Model with `*` and `?`.
    pub model: Option<String>,
    /// Least size in GiB.
    pub min_gib: Option<u32>,
    /// Greatest size in GiB.
    pub max_gib: Option<u32>,
    /// `smallest`, `largest` or `first` of those left; without it exactly one must be left.
    pub pick: Option<String>,
}

/// `[disks]`: the data disks.
#[derive(Clone, Debug, Serialize)]
pub struct Disks {
    /// `blank`, `foreign` or `all`.
    pub wipe: String,
    /// Models with `*` and `?` that are data disks; none means all.
    pub models: Vec<String>,
    /// Bytes per inode.
    pub inode_ratio: u32,
    /// Size of the journal in MiB, at most.
    pub journal_mib: u32,
}

/// `[moosefs]`
#[derive(Clone, Debug, Serialize)]
pub struct Moosefs {
    /// Copies of each chunk.
    pub goal: u8,
    /// How long deleted files are kept, in seconds.
    pub trash_time: u32,
    /// Hosts that may mount.
    pub networks: Vec<Network>,
    /// Whether the web view (port 9425), which has no login, may be reached from the WAN.
    pub wan_web_view: bool,
}

/// `[master]`
#[derive(Clone, Debug, Serialize)]
pub struct Master {
    /// `auto` or `off`.
    pub watchdog: String,
}

impl Master {
    /// Is a machine restarted whose guard is dead?
    pub fn wants_watchdog(&self) -> bool {
        self.watchdog == "auto"
    }
}

/// `[backup]`: the two schedules, as cron writes times.
#[derive(Clone, Debug, Serialize)]
pub struct Backup {
    /// Of all guests.
    pub guests: String,
    /// Of the gateway.
    pub gateway: String,
}

/// `[notify]`
#[derive(Clone, Serialize)]
pub struct Notify {
    /// Instead of `site.mail`.
    pub mail: Option<String>,
    /// Host that takes mail.
    pub relay: Option<String>,
    /// Its TCP port.
    pub relay_port: u16,
    /// `none`, `may` or `required`.
    pub relay_tls: String,
    /// User name of the nodes there.
    pub relay_user: Option<String>,
    /// URL that gets a POST. Its path may be a secret, so that only its host is serialised.
    #[serde(serialize_with = "values::serialize_host")]
    pub webhook: Option<String>,
}

impl std::fmt::Debug for Notify {
    /// As it is serialised: without what may be a secret.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// When a silent node is removed.
#[derive(Clone, Debug, Serialize)]
pub struct Watch {
    /// So long after the Master has first found it silent; 0 is never.
    pub minutes: u16,
}

/// How a power cut is recognised.
#[derive(Clone, Debug, Serialize)]
pub struct Power {
    /// Addresses that fall silent with the power.
    pub targets: Vec<Ipv4Addr>,
    /// The UPS units to ask through NUT, each as `upsc` takes it: `NAME[@HOST[:PORT]]`.
    pub ups: Vec<String>,
    /// How long after that the servers shut down; 0 is never.
    pub minutes: u16,
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
