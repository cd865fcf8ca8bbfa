//! The schema of `site.toml`, version 1. One run reports everything that is wrong in a file.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod address;
mod api_user;
mod builtin;
pub mod ceph;
pub mod changes;
pub mod decode;
pub mod document;
pub mod findings;
pub mod former_defaults;
pub mod gateway;
mod given_secrets;
mod guests;
pub mod hooks;
pub mod installed;
pub mod keys;
mod load;
mod lookalikes;
mod nas;
pub mod networks;
pub mod ports;
mod proxmox;
mod range;
mod read;
pub mod reader;
pub mod redact;
pub mod region;
pub mod schema;
mod secrets;
mod server;
mod shown;
mod source;
mod status_page;
pub mod storage;
mod syntax;
mod system_filesystem;
pub mod tables;
pub mod template;
mod validate;
pub mod values;
pub mod vrid;
pub mod zfs_pool;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

pub use address::{HardwareId, NodeIdentity, is_placeholder, web_console_url};
pub use api_user::ApiUserConfig;
pub use findings::Finding;
pub use given_secrets::GivenSecrets;
pub use guests::{GuestsConfig, MIN_TAKEOVER_SECONDS, RestoreTime};
pub use load::{
    LoadedSite, check_error, from_text, load, load_for_apply, load_on_node, load_with,
    secrets_file_name, validate_for_setup, validate_public_half, validate_site, validate_site_with,
};
pub use nas::NasConfig;
pub use ports::{NicRules, NicSelector, ServerNicRules};
pub use proxmox::{ProxmoxConfig, ProxmoxVersion};
pub use range::AddressRange;
pub use read::defaults;
use serde::Serialize;
pub use server::ServerDisks;
pub use shown::{Disclosure, describe_value, escape_invisible};
pub use status_page::{STATUS_PAGE_PORT, StatusPageConfig};
pub use system_filesystem::{SystemFilesystem, ZfsOptions};
pub use values::{InterfaceAddress, Network};

/// The most nodes that a cluster can have: Proxmox VE's daemons `fenced` and `dlm_controld` break
/// with more.
pub const MAX_NODES: usize = 128;

/// The limit of `watch.minutes` and `guests.restore_minutes`: 30 days.
pub const MAX_OUTAGE_MINUTES: u16 = 43_200;

/// The limit of `power.minutes`: a day.
pub const MAX_POWER_CUT_MINUTES: u16 = 1440;

/// The sizes of a system volume: it must hold the largest journal, and ext3 ends at 16 TiB.
pub const SYSTEM_VOLUME_GIB: RangeInclusive<i64> = 4..=16_000;

/// A whole site. Serialising it leaves out all secrets.
#[derive(Clone, Debug, Serialize)]
pub struct Site {
    pub site: GeneralConfig,
    #[serde(skip)]
    pub secrets: SiteSecrets,
    pub enrol: EnrolConfig,
    pub network: NetworkConfig,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<networks::ExtraNetwork>,
    pub nodes: NodesConfig,
    pub role: RoleConfig,
    pub master: MasterConfig,
    pub guests: GuestsConfig,
    pub watch: WatchConfig,
    pub power: PowerConfig,
    pub install: InstallConfig,
    pub disks: DisksConfig,
    pub moosefs: MoosefsConfig,
    #[serde(skip_serializing_if = "ceph::CephConfig::is_disabled")]
    pub ceph: ceph::CephConfig,
    pub backup: BackupConfig,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub storage: Vec<storage::StorageConfig>,
    #[serde(skip_serializing_if = "ProxmoxConfig::is_default")]
    pub proxmox: ProxmoxConfig,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_user: Vec<ApiUserConfig>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub template: Vec<template::TemplateConfig>,
    pub notify: NotifyConfig,
    #[serde(skip_serializing_if = "StatusPageConfig::is_default")]
    pub status_page: StatusPageConfig,
    pub nas: Vec<NasConfig>,
    /// `None` if there is no `[gateway]`, or its kind is `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<gateway::GatewayConfig>,
    #[serde(rename = "hook", skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<hooks::Hook>,
}

/// `[site]`: what all nodes share.
#[derive(Clone, Serialize)]
pub struct GeneralConfig {
    pub cluster_name: String,
    /// DNS domain of the nodes.
    pub domain: String,
    /// Part of the nodes' names, unless `[[nodes.machine]]` overrides it.
    pub rack: String,
    /// The administrator's mail address.
    pub mail: String,
    /// Such as `Europe/Berlin`.
    pub timezone: String,
    /// Two-letter code.
    pub country: String,
    /// Id in the image's `country.dat`.
    pub keyboard: String,
    /// `$5$`, `$6$` or `$y$`.
    #[serde(skip)]
    pub root_password_hash: String,
    /// Public keys for root.
    pub ssh_keys: Vec<String>,
}

impl std::fmt::Debug for GeneralConfig {
    /// Uses the serialised form, which lacks the password hash.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// `[site.secrets]`, made by `cias-builder init`.
#[derive(Clone, Default)]
pub struct SiteSecrets {
    /// The site key: 64 hexadecimal digits that sign network messages and the site's region on the
    /// ISO.
    pub key: String,
    /// The private key (PEM) with which a node joins.
    pub join_key: String,
    pub join_key_public: String,
    /// The private host key (PEM) of the enrolment service.
    pub enrol_host_key: String,
    pub enrol_host_key_public: String,
    /// Eight characters.
    pub vrrp_password: String,
    /// The password of `notify.relay_user`.
    pub relay_password: Option<String>,
    /// The password hash of `gateway.admin`, `$5$` or `$6$`.
    pub gateway_password_hash: Option<String>,
    /// The site key from before the first `cias rotate`, which still identifies the data disks.
    pub disk_key: Option<String>,
    /// By the name of the storage.
    pub storage: BTreeMap<String, storage::StorageSecret>,
    /// The secrets of the API tokens, by the name of the user.
    pub api_user: BTreeMap<String, String>,
    /// The URL of the proxy for downloads, which may have a password.
    pub http_proxy: Option<String>,
    /// The keys of Proxmox's subscriptions, by the name of the node.
    pub subscription: BTreeMap<String, String>,
    /// Whether the secrets file was not read, so that no secret counts as missing.
    pub(crate) is_placeholder: bool,
}

impl SiteSecrets {
    /// The key that identifies the site's data disks.
    pub fn data_disk_key(&self) -> &str {
        self.disk_key.as_ref().unwrap_or(&self.key)
    }
}

impl std::fmt::Debug for SiteSecrets {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("SiteSecrets")
    }
}

/// `[enrol]`: who may join, and where.
#[derive(Clone, Debug, Serialize)]
pub struct EnrolConfig {
    /// `open`, `window`, `list` or `approve`.
    pub mode: String,
    /// TCP port of the enrolment service.
    pub port: u16,
}

/// `[network]`
#[derive(Clone, Debug, Serialize)]
pub struct NetworkConfig {
    /// The segment that all nodes share.
    pub lan: Network,
    /// Default gateway.
    pub gateway: Ipv4Addr,
    /// Resolvers, at most three.
    pub dns: Vec<Ipv4Addr>,
    /// The VIP, which the current Master holds.
    pub vip: Ipv4Addr,
    /// The VRRP router id. `None` derives it from the site key.
    pub vrid: Option<u8>,
    /// The founder's own, permanent address (docs/dev/facts.md 12).
    pub founder: Ipv4Addr,
    /// Mode of bond0.
    pub bond_mode: String,
    /// How often bond0 checks for carrier, in milliseconds.
    pub bond_miimon: u16,
    /// Exceptions to the default choice of NICs for bond0.
    #[serde(skip_serializing_if = "NicRules::is_empty")]
    pub ports: NicRules,
    /// The Master's address in the upstream network.
    pub wan_address: Option<InterfaceAddress>,
    /// The upstream router.
    pub wan_gateway: Option<Ipv4Addr>,
    /// The tie-breaker for a site of two nodes.
    pub witness: Option<Ipv4Addr>,
    /// The host whose `corosync-qnetd` gives an even number of nodes one more vote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qdevice: Option<Ipv4Addr>,
    /// The LAN's VLAN, if the nodes must tag its frames.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// Further VLANs, each of which gets a bridge for guests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub guest_vlans: Vec<u16>,
    /// Whether the guests get a VLAN-aware bridge.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub vlan_aware: bool,
    /// The MTU of the NICs, the bond and the bridges. `None` leaves it at 1500.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Time servers by address or name. An empty list leaves those of Proxmox VE.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ntp: Vec<String>,
}

/// `[nodes]`
#[derive(Clone, Debug, Serialize)]
pub struct NodesConfig {
    /// If set, `rows`, `positions` and `network.founder` follow from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addresses: Option<AddressRange>,
    /// The number in the name of the range's first address. `None` stands for 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_number: Option<u16>,
    /// First and last row. Addresses are the founder's first two octets, row and position.
    pub rows: (u8, u8),
    /// First and last position in a row.
    pub positions: (u8, u8),
    /// Host name with `{rack}`, `{row}` and `{pos}`.
    pub(crate) name_pattern: String,
    /// `[[nodes.machine]]`
    pub machine: Vec<MachineEntry>,
}

/// `[[nodes.machine]]`: what differs on one server.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MachineEntry {
    /// Matches any NIC's permanent MAC address, in lower case.
    pub mac: Option<String>,
    /// Matches the serial number that the firmware reports.
    pub serial: Option<String>,
    /// Overrides the host name that follows from `nodes.name_pattern`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Overrides `site.rack`.
    pub rack: Option<String>,
    /// Row and position.
    pub position: Option<(u8, u8)>,
    /// Overrides the address that follows from the position.
    pub address: Option<Ipv4Addr>,
    /// Overrides `role.priority`.
    pub priority: Option<u8>,
    /// Overrides `[install.disk]`.
    pub disk: Option<DiskFilter>,
    /// Overrides `install.filesystem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filesystem: Option<SystemFilesystem>,
    /// Overrides keys of `[disks]`.
    #[serde(skip_serializing_if = "ServerDisks::is_empty")]
    pub disks: ServerDisks,
    /// The server's addresses in further networks. Each network has its own copy, and serialises it.
    #[serde(skip)]
    pub other_addresses: Vec<Ipv4Addr>,
    /// This server's own choice of NICs for bond0.
    #[serde(skip_serializing_if = "ServerNicRules::is_empty")]
    pub ports: ServerNicRules,
}

/// `[role]`
#[derive(Clone, Debug, Serialize)]
pub struct RoleConfig {
    /// Pins the founder by MAC.
    pub founder_mac: Option<String>,
    /// Pins the founder by serial number.
    pub founder_serial: Option<String>,
    /// Whether a server must hear the router or another server before it creates a cluster.
    pub wait_for_lan: bool,
    /// 0 (never Master) to 100; `None` stands for `"auto"`: from the hardware.
    pub priority: Option<u8>,
    /// Whether a Master's hardware minimum is a preference, and no requirement.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_small_master: bool,
}

/// `[install]`
#[derive(Clone, Debug, Serialize)]
pub struct InstallConfig {
    /// Whether the user has accepted Proxmox's licence.
    pub accept_eula: bool,
    pub filesystem: SystemFilesystem,
    #[serde(skip_serializing_if = "ZfsOptions::is_empty")]
    pub zfs: ZfsOptions,
    /// Sizes in GiB for the installer's kernel command line: hdsize, swapsize, maxroot, minfree,
    /// maxvz.
    pub sizes: Vec<(String, u32)>,
    /// Selects the system disk.
    pub disk: DiskFilter,
    /// How many seconds the user has to cancel the installation.
    pub countdown: u16,
    /// Whether a server powers off after its installation, instead of rebooting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub power_off: bool,
}

impl InstallConfig {
    /// The size `name` of [`Self::sizes`], if the site sets it.
    pub fn size_gib(&self, name: &str) -> Option<u32> {
        let (_, gib) = self.sizes.iter().find(|(key, _)| key == name)?;
        Some(*gib)
    }
}

/// `[install.disk]`: the system disk must pass all of these filters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskFilter {
    /// Such as `/dev/sda`.
    pub path: Option<String>,
    /// The disk's own serial number.
    pub serial: Option<String>,
    /// The disk's world wide name.
    pub wwn: Option<String>,
    /// What the other disk of a mirror has instead of `path`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_path: Option<String>,
    /// What the other disk of a mirror has instead of `serial`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_serial: Option<String>,
    /// What the other disk of a mirror has instead of `wwn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_wwn: Option<String>,
    /// A pattern with `*` and `?`.
    pub model: Option<String>,
    /// Such a pattern for udev's `ID_SERIAL`, which is mostly the model and the serial number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_serial: Option<String>,
    pub min_gib: Option<u32>,
    pub max_gib: Option<u32>,
    /// `smallest`, `largest` or `first` of the matching disks. Without it, exactly one must match.
    pub pick: Option<String>,
    /// The user's consent to erase a disk with data, or with a system that is not recognized.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub erase_data: bool,
}

impl DiskFilter {
    /// The paths of which a system disk must have one, unless there are none.
    pub fn paths(&self) -> Vec<&str> {
        given_values([&self.path, &self.second_path])
    }

    /// The serial numbers of which a system disk must have one, unless there are none.
    pub fn serials(&self) -> Vec<&str> {
        given_values([&self.serial, &self.second_serial])
    }

    /// The world wide names of which a system disk must have one, unless there are none.
    pub fn wwns(&self) -> Vec<&str> {
        given_values([&self.wwn, &self.second_wwn])
    }

    /// Whether nothing says which of several disks is meant.
    pub fn has_no_rule(&self) -> bool {
        let without_rule = Self {
            erase_data: self.erase_data,
            ..Self::default()
        };
        *self == without_rule
    }
}

fn given_values(keys: [&Option<String>; 2]) -> Vec<&str> {
    keys.into_iter().flatten().map(String::as_str).collect()
}

/// `[disks]`: the data disks.
#[derive(Clone, Debug, Serialize)]
pub struct DisksConfig {
    /// Whether nodes format and mount data disks at all.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub enable: bool,
    /// The file system of new data disks.
    #[serde(skip_serializing_if = "DataFilesystem::is_default")]
    pub filesystem: DataFilesystem,
    /// Whether a disk that comes after a server's first setup waits for `cias disk add`.
    pub first_setup_only: bool,
    /// `blank`, `foreign` or `all`.
    pub wipe: String,
    /// The selectors of `disks.match`; an empty list matches all.
    pub models: Vec<String>,
    /// The disks of the ZFS pool. Empty unless the site has both Ceph and a pool.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zfs_match: Vec<String>,
    /// Set by [`Site::for_server`] if other servers' entries choose data disks, and this one has none.
    #[serde(skip)]
    pub lacks_entry: bool,
    /// Bytes per inode.
    pub inode_ratio: u32,
    /// Size of the journal in MiB, at most.
    pub journal_mib: u32,
    /// The size of a volume on each system disk that serves as a data disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system_volume_gib: Option<u32>,
    /// `None` unless the data disks become a ZFS pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zfs_pool: Option<zfs_pool::PoolLayout>,
}

/// The file system of a data disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DataFilesystem {
    #[default]
    Ext3,
    Ext4,
}

impl DataFilesystem {
    /// The name in the site file, in fstab and for `mount`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext3 => "ext3",
            Self::Ext4 => "ext4",
        }
    }

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// `[moosefs]`
#[derive(Clone, Debug, Serialize)]
pub struct MoosefsConfig {
    /// Whether the site uses `MooseFS`. The Master's role moves without it, too.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub enable: bool,
    /// Copies of each chunk.
    pub goal: u8,
    /// How long deleted files are kept, in seconds.
    pub trash_time: u32,
    /// `None` means open: in a site without `MooseFS`, and one that keeps its [`former_defaults`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed: Option<bool>,
    /// The machines besides the nodes that may reach closed storage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<Network>,
    /// Hosts that may mount open storage.
    pub networks: Vec<Network>,
    /// Whether the web view (port 9425), which has no login, may be reached from the WAN.
    pub wan_web_view: bool,
}

impl MoosefsConfig {
    /// Whether only the nodes and the `clients` may reach the storage, and only with a password.
    pub fn is_closed(&self) -> bool {
        self.closed == Some(true)
    }
}

/// `[master]`
#[derive(Clone, Debug, Serialize)]
pub struct MasterConfig {
    /// `auto` or `off`.
    pub watchdog: String,
}

impl MasterConfig {
    /// Whether to reset a node whose election daemon has died.
    pub fn wants_watchdog(&self) -> bool {
        self.watchdog == "auto"
    }
}

/// `[backup]`. The schedules are as [`values::schedule`] returns them.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BackupConfig {
    /// When all guests are backed up.
    pub guests: String,
    /// When the gateway VM is backed up.
    pub gateway: String,
    /// Where the job for all guests writes, instead of the cluster's own storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<String>,
    /// Which backups that job keeps, such as `keep-last=3`. `None` leaves that to the storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<String>,
}

impl BackupConfig {
    /// The retention as a number of backups, if it has no other rule than `keep-last`.
    pub fn kept_count(&self) -> Option<u32> {
        self.retention
            .as_ref()?
            .strip_prefix("keep-last=")?
            .parse()
            .ok()
    }
}

/// `[notify]`
#[derive(Clone, Serialize)]
pub struct NotifyConfig {
    /// Overrides `site.mail`.
    pub mail: Option<String>,
    /// The SMTP relay.
    pub relay: Option<String>,
    pub relay_port: u16,
    /// `none`, `may` or `required`.
    pub relay_tls: String,
    pub relay_user: Option<String>,
    /// SHA-256 of the relay's certificate, as postfix spells it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_fingerprint: Option<String>,
    /// The sender of all mail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// A URL that gets a POST. Only its host is serialised, because the path may be a secret.
    #[serde(serialize_with = "values::serialize_host")]
    pub webhook: Option<String>,
    /// `json`, `discord`, `slack`, `gotify` or `ntfy`. `None` leaves that to the URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook_format: Option<String>,
}

impl std::fmt::Debug for NotifyConfig {
    /// Uses the serialised form, which lacks the webhook's path.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// `[watch]`: when an unreachable node is removed.
#[derive(Clone, Debug, Serialize)]
pub struct WatchConfig {
    /// Counted from when the Master first finds it unreachable; 0 means never.
    pub minutes: u16,
}

impl WatchConfig {
    /// The original plan removes nodes. Administrators of Proxmox VE 9 set much up on single nodes,
    /// and a site without a `version` may be theirs.
    pub fn default_minutes(version: Option<ProxmoxVersion>) -> u16 {
        match version {
            Some(ProxmoxVersion::Pve3) => 30,
            Some(ProxmoxVersion::Pve9) | None => 0,
        }
    }
}

/// `[power]`: how a power cut is recognised.
#[derive(Clone, Debug, Serialize)]
pub struct PowerConfig {
    /// Addresses that become unreachable in a power cut.
    pub targets: Vec<Ipv4Addr>,
    /// The UPS units to ask through NUT, each as `upsc` takes it: `NAME[@HOST[:PORT]]`.
    pub ups: Vec<String>,
    /// How long into a power cut the nodes shut down; 0 means never.
    pub minutes: u16,
    /// Whether a power cut counts only if a UPS reports it.
    pub ups_only: bool,
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
