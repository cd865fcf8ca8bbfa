//! The answer file for Proxmox's automated installer (docs/dev/facts-pve-9.md 3.3).

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_site::{InstallConfig, Site};
use serde_json::Value;

use crate::facts::disks::Disk;
use crate::install::preinstall::Answers;
use crate::install::system_volume::installer_sizes;

/// The name of a time zone as the installer knows it.
pub(super) fn zone_name(zone: &str) -> &str {
    if zone == "Etc/UTC" { "UTC" } else { zone }
}

/// The text of the file. `nic` gets the address until the first boot makes the bond.
///
/// The installer logs its answers, so root gets the hash `*`, which postinstall replaces. The disk
/// is named by its whole path, because the installer takes any disk whose path ends with the name.
pub(super) fn render(
    answers: &Answers,
    disks: &[Disk],
    site: &Site,
    nic: &str,
    pin_nic_names: bool,
) -> Result<String> {
    let netmask: Ipv4Addr = answers.netmask.parse().context("reading the netmask")?;
    let cidr = format!("{}/{}", answers.address, netmask.to_bits().count_ones());

    let mut lines = vec![
        "[global]".to_owned(),
        text_line("keyboard", &answers.keymap),
        text_line("country", &answers.country),
        text_line("fqdn", &answers.fqdn),
        text_line("mailto", &answers.mail),
        text_line("timezone", zone_name(&answers.timezone)),
        text_line("root-password-hashed", "*"),
    ];
    if site.install.power_off {
        lines.push(text_line("reboot-mode", "power-off"));
    }

    lines.extend([
        "[network]".to_owned(),
        text_line("source", "from-answer"),
        text_line("cidr", &cidr),
        text_line("dns", &answers.dns),
        text_line("gateway", &answers.gateway),
        text_line("filter.INTERFACE", nic),
    ]);
    if pin_nic_names {
        lines.push("[network.interface-name-pinning]".to_owned());
        lines.push("enabled = true".to_owned());
    }

    lines.push("[disk-setup]".to_owned());
    let is_zfs = site.install.filesystem.is_zfs();
    lines.push(text_line("filesystem", if is_zfs { "zfs" } else { "ext4" }));
    let paths: Vec<_> = disks
        .iter()
        .map(|disk| quote(&disk.path.to_string_lossy()))
        .collect();
    lines.push(format!("disk-list = [{}]", paths.join(", ")));
    if is_zfs {
        lines.extend(zfs_lines(&site.install));
    } else {
        for (name, gib) in installer_sizes(site) {
            lines.push(format!("lvm.{name} = {gib}"));
        }
    }
    Ok(lines.join("\n") + "\n")
}

fn zfs_lines(install: &InstallConfig) -> Vec<String> {
    let zfs = &install.zfs;
    let level = if install.filesystem.is_mirror() {
        "raid1"
    } else {
        "raid0"
    };

    let mut lines = vec![text_line("zfs.raid", level)];
    for (key, number) in [
        ("zfs.hdsize", install.size_gib("hdsize")),
        ("zfs.ashift", zfs.ashift),
        ("zfs.copies", zfs.copies),
        ("zfs.arc-max", zfs.arc_max_mib),
    ] {
        lines.extend(number.map(|number| format!("{key} = {number}")));
    }
    for (key, text) in [
        ("zfs.compress", &zfs.compress),
        ("zfs.checksum", &zfs.checksum),
    ] {
        lines.extend(text.as_ref().map(|text| text_line(key, text)));
    }
    lines
}

fn text_line(key: &str, value: &str) -> String {
    format!("{key} = {}", quote(value))
}

/// A string of JSON is also one of TOML.
fn quote(text: &str) -> String {
    Value::from(text).to_string()
}
