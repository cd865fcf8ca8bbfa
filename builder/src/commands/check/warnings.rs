//! Warnings about a valid site that would not fit real servers. No node gives them, because
//! they are about servers that are still to be installed.

use std::net::Ipv4Addr;

use cias_site::{DiskFilter, LoadedSite, Site, values};

use crate::source::family::Family;

pub(crate) const NO_GATEWAY_PASSWORD: &str = "the gateway VM has no password, so nobody can log in to \
    its admin page: set site.secrets.gateway_password_hash to what `openssl passwd -6` prints";

/// The warnings, each with its line and column in the site file.
pub(crate) fn about_servers(
    loaded: &LoadedSite,
    family: &dyn Family,
    has_secrets: bool,
) -> Vec<String> {
    let machines = &loaded.site.nodes.machine;
    let mut warnings = Vec::new();
    let mut warn = |path: &str, key: &str, sentence: &str| {
        warnings.push(located(loaded, path, key, sentence));
    };

    let no_rule = if loaded.site.install.filesystem.is_mirror() {
        "there is no rule for the system disks, so the installation stops on any server with \
         three suitable disks: set pick = \"smallest\", or name the disks"
    } else {
        "there is no rule for the system disk, so the installation stops on any server with two \
         suitable disks: set pick = \"smallest\", or name the disk"
    };
    if loaded.site.install.disk.has_no_rule() {
        warn("install.disk", "install.disk", no_rule);
    }

    for (index, machine) in machines.iter().enumerate() {
        let is_zfs = loaded.site.install.filesystem.is_zfs();
        if machine.filesystem.is_some_and(|own| own.is_zfs() != is_zfs) {
            warn(
                &format!("nodes.machine[{index}].install.filesystem"),
                "nodes.machine.install.filesystem",
                "the cluster gets only its founder's storage on the system disk, local-lvm or \
                 local-zfs: add the other with `pvesm`, and limit each to its nodes",
            );
        }
        if machine.disk.as_ref().is_some_and(DiskFilter::has_no_rule) {
            warn(
                &format!("nodes.machine[{index}].install.disk"),
                "nodes.machine.install.disk",
                no_rule,
            );
        }
    }

    let disks = &loaded.site.disks;
    if disks.enable && disks.wipe != "blank" && !disks.first_setup_only {
        let sentence = "every boot erases unused disks with foreign data, even one that you plug \
                        in years later: set disks.first_setup_only = true";
        warn("disks.wipe", "disks.wipe", sentence);
    }

    if disks.system_volume_gib.is_some()
        && loaded.site.moosefs.enable
        && loaded.site.backup.storage.is_none()
    {
        let key = "disks.system_volume_gib";
        let sentence = "unless the servers have further disks, the guests, their backups and the \
                        recovery bundles are all lost with the system disks, or by reinstalling \
                        them: set backup.storage to a storage outside the cluster";
        warn(key, key, sentence);
    }

    for (key, sentence) in family.risky_keys(&loaded.site) {
        warn(key, key, &sentence);
    }

    let lacks_password = has_secrets && loaded.site.secrets.gateway_password_hash.is_none();
    if loaded.site.gateway.is_some() && lacks_password {
        warn("gateway.kind", "gateway.kind", NO_GATEWAY_PASSWORD);
    }

    if gateway_url_needs_gateway(&loaded.site) {
        let sentence = "the founder can't reach this host before the gateway VM runs: set \
                        network.wan_address and network.wan_gateway, or serve the archive from an \
                        address in the LAN";
        warn("gateway.url", "gateway.url", sentence);
    }
    warnings
}

/// The warnings about a site with Ceph.
pub(crate) fn about_ceph(loaded: &LoadedSite) -> Vec<String> {
    let site = &loaded.site;
    if !site.ceph.enable {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    let is_in_ceph = |name: &String| {
        let storage = site.storage.iter().find(|it| it.name == *name);
        storage.is_some_and(|it| it.kind == "cephfs" && !it.options.contains_key("monhost"))
    };
    if site.backup.storage.as_ref().is_some_and(is_in_ceph) {
        let key = "backup.storage";
        let sentence = "nothing is backed up outside Ceph, which stops working if its monitors' \
                        system disks are lost: name a storage outside the cluster";
        warnings.push(located(loaded, key, key, sentence));
    }
    if site.ceph_repository() == "enterprise" && site.secrets.subscription.is_empty() {
        let key = "proxmox.repository";
        let sentence = "unless Ceph is on the ISO, each node waits for it until you have entered \
                        that node's subscription key";
        warnings.push(located(loaded, key, key, sentence));
    }
    warnings
}

fn located(loaded: &LoadedSite, path: &str, key: &str, sentence: &str) -> String {
    let file = cias_site::escape_invisible(&loaded.file);
    let (line, column) = loaded.locations.of(path);
    format!("{file}:{line}:{column}: {key}: {sentence}")
}

/// Could the founder download the gateway VM's archive only through that very VM?
fn gateway_url_needs_gateway(site: &Site) -> bool {
    let network = &site.network;
    let download = site
        .gateway
        .as_ref()
        .and_then(|gateway| gateway.download.as_ref());
    let Some(download) = download else {
        return false;
    };
    if network.wan_address.is_some() {
        return false;
    }

    // `host_of` gives `SCHEME://HOST[:PORT]/...`.
    let url = values::redacted_url(&download.url);
    let host = url.split(['/', ':']).nth(3).unwrap_or_default();
    match host.parse::<Ipv4Addr>() {
        Ok(address) => !network.lan.contains(address),
        // Another name server may know the name, and its address may be in the LAN.
        Err(_) => network.dns == [network.gateway],
    }
}
