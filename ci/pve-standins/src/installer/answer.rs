//! The answer file (docs/dev/facts-pve-9.md 3.3).

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::zfs::ZfsOptions;

/// Patterns by the name of a property of udev.
pub type UdevFilter = BTreeMap<String, String>;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Answer {
    pub global: GlobalSection,
    pub network: NetworkSection,
    pub disk_setup: DiskSection,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct GlobalSection {
    pub keyboard: String,
    pub country: String,
    pub fqdn: String,
    pub mailto: String,
    pub timezone: String,
    pub root_password: Option<String>,
    pub root_password_hashed: Option<String>,
    #[serde(default)]
    pub root_ssh_keys: Vec<String>,
    #[serde(default)]
    pub reboot_on_error: bool,
    pub reboot_mode: Option<RebootMode>,
}

#[derive(Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
pub enum RebootMode {
    Reboot,
    PowerOff,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct NetworkSection {
    source: NetworkSource,
    pub cidr: String,
    pub dns: IpAddr,
    pub gateway: IpAddr,
    #[serde(default)]
    pub filter: UdevFilter,
    pub interface_name_pinning: Option<NamePinning>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum NetworkSource {
    FromAnswer,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NamePinning {
    pub enabled: bool,
    /// Names by MAC address.
    #[serde(default)]
    pub mapping: BTreeMap<String, String>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DiskSection {
    filesystem: Filesystem,
    #[serde(default)]
    pub disk_list: Vec<String>,
    #[serde(default)]
    pub filter: UdevFilter,
    /// Accepted, and without effect on ext4.
    filter_match: Option<String>,
    pub lvm: Option<LvmSizes>,
    pub zfs: Option<ZfsOptions>,
}

#[derive(Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Filesystem {
    Ext4,
    Xfs,
    Zfs,
    Btrfs,
}

/// Sizes in GiB.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LvmSizes {
    pub hdsize: Option<f64>,
    pub swapsize: Option<f64>,
    pub maxroot: Option<f64>,
    pub maxvz: Option<f64>,
    pub minfree: Option<f64>,
}

pub fn read_from_stdin() -> Result<Answer> {
    let document: toml_edit::DocumentMut = std::io::read_to_string(std::io::stdin())?.parse()?;
    Ok(serde_json::from_value(table_to_json(document.as_table()))?)
}

fn table_to_json(table: &dyn toml_edit::TableLike) -> Value {
    let to_json = |item: &toml_edit::Item| match item.as_table_like() {
        Some(table) => table_to_json(table),
        None => item.as_value().map_or(Value::Null, value_to_json),
    };
    table
        .iter()
        .map(|(key, item)| (key, to_json(item)))
        .collect()
}

fn value_to_json(value: &toml_edit::Value) -> Value {
    match value {
        toml_edit::Value::String(text) => text.value().as_str().into(),
        toml_edit::Value::Integer(number) => (*number.value()).into(),
        toml_edit::Value::Float(number) => (*number.value()).into(),
        toml_edit::Value::Boolean(truth) => (*truth.value()).into(),
        toml_edit::Value::Array(items) => items.iter().map(value_to_json).collect(),
        toml_edit::Value::InlineTable(table) => table_to_json(table),
        toml_edit::Value::Datetime(_) => Value::Null,
    }
}

impl Answer {
    /// Checks what the types do not. `locales` is the installer's `locale-info.json`.
    pub fn validate(&self, locales: &Value) -> Result<()> {
        let global = &self.global;
        for (what, table, key) in [
            ("country code", "country", &global.country),
            ("keyboard layout", "kmap", &global.keyboard),
            ("timezone", "zones", &global.timezone),
        ] {
            ensure!(
                !locales[table][key].is_null(),
                "{what} '{key}' is not valid"
            );
        }

        let is_label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
            !label.is_empty() && label.chars().all(is_allowed) && label.trim_matches('-') == label
        };
        ensure!(
            global.fqdn.contains('.') && global.fqdn.split('.').all(is_label),
            "either a fully-qualified domain name or extendend configuration for usage with DHCP must be specified"
        );
        let mail_domain = global
            .mailto
            .split_once('@')
            .map_or("", |(_, domain)| domain);
        ensure!(
            mail_domain.split('.').all(is_label),
            "Email does not look like a valid address (user@domain.tld)"
        );
        match (&global.root_password, &global.root_password_hashed) {
            (Some(plain), None) => ensure!(
                plain.len() >= 8,
                "`global.root-password` must be at least 8 characters long"
            ),
            (None, Some(_)) => {}
            _ => {
                bail!("One of `global.root-password` or `global.root-password-hashed` must be set")
            }
        }
        self.network.address()?;

        let disks = &self.disk_setup;
        match disks.filesystem {
            Filesystem::Ext4 => {
                ensure!(disks.zfs.is_none(), "make sure only 'lvm' options are set");
            }
            Filesystem::Zfs => {
                ensure!(disks.lvm.is_none(), "make sure only 'zfs' options are set");
                ensure!(disks.zfs.is_some(), "ZFS raid level 'zfs.raid' must be set");
            }
            _ => bail!("this stand-in installs only on ext4 and ZFS"),
        }
        ensure!(
            disks.disk_list.is_empty() != disks.filter.is_empty(),
            "Need either 'disk-list' or 'filter' set"
        );
        ensure!(
            disks.zfs.is_some() || disks.disk_list.len() <= 1,
            "make sure to define only one disk for ext4 and xfs"
        );
        Ok(())
    }
}

impl NetworkSection {
    /// The address without the length of its prefix.
    pub fn address(&self) -> Result<IpAddr> {
        let (address, prefix) = self.cidr.split_once('/').context("invalid netmask")?;
        prefix.parse::<u8>().context("invalid netmask")?;
        Ok(address.parse()?)
    }
}
