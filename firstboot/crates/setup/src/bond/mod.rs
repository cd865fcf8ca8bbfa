//! Reads and changes the members of the LAN's bond, in the running kernel and for the next boot.

pub mod decide;
mod fastest_nic;
pub mod nic_watcher;

use anyhow::{Context, Result, ensure};
use cias_cluster::bond::{attribute, master_of, write_bonding};
use cias_host::files;
use cias_host::interfaces::{self, BOND, INTERFACES_FILE};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::network;

use crate::identity::interfaces::{
    PENDING_INTERFACES_FILE, bond_nics, has_use_for, with_bond_member,
};

/// The NICs that the bond gets at the next boot.
pub fn configured_nics(root: &Sysroot) -> Result<Vec<String>> {
    let text = read_file(root, INTERFACES_FILE)?;
    let names = bond_nics(&text).unwrap_or_default();
    Ok(names.into_iter().map(ToOwned::to_owned).collect())
}

/// The text of all files that the file of interfaces includes.
pub(crate) fn read_included_files(root: &Sysroot) -> Result<String> {
    let mut texts = Vec::new();
    if let Some(directory) = network::of(root).included_dir {
        for name in root.try_list_dir(directory)? {
            let path = format!("{directory}/{name}");
            if !root.path(&path).is_dir() {
                texts.push(read_file(root, &path)?);
            }
        }
    }
    Ok(texts.join("\n"))
}

/// Whether an administrator has given a NIC outside the bond a purpose.
pub fn has_other_use(root: &Sysroot, nic: &str) -> Result<bool> {
    let texts = [
        read_file(root, INTERFACES_FILE)?,
        read_file(root, PENDING_INTERFACES_FILE)?,
        read_included_files(root)?,
    ];
    if texts.iter().any(|text| has_use_for(text, nic)) {
        return Ok(true);
    }

    let is_on_nic = |name: &str| name.split(['.', ':']).next() == Some(nic);
    let has_address = interfaces::local_addresses()
        .iter()
        .any(|own| is_on_nic(&own.interface));
    let links = root.list_dir(&format!("/sys/class/net/{nic}"));
    let has_upper = links.iter().any(|link| link.starts_with("upper_"));
    Ok(has_address || has_upper || master_of(root, nic).is_some())
}

/// Puts `nic` into the bond, now and at each boot.
pub fn add(system: &System, nic: &str) -> Result<()> {
    configure(&system.root, nic, true)?;
    attach(system, nic)
}

/// Puts `nic` into the running bond, unless it is in one.
pub fn attach(system: &System, nic: &str) -> Result<()> {
    if master_of(&system.root, nic).is_some() {
        return Ok(());
    }
    // The bonding driver refuses a NIC that is up.
    set_link(system, nic, "down")?;
    write_bonding(&system.root, "slaves", &format!("+{nic}"))
}

/// Takes `nic` out of the bond, now and at each boot.
pub fn remove(root: &Sysroot, nic: &str) -> Result<()> {
    configure(root, nic, false)?;
    if master_of(root, nic).as_deref() == Some(BOND) {
        write_bonding(root, "slaves", &format!("-{nic}"))?;
    }
    Ok(())
}

/// Brings a NIC outside the bond up, because only then does it show a link. It answers no ARP
/// request for the node's addresses, and takes no address from an IPv6 router.
pub fn bring_up_for_probing(system: &System, nic: &str) -> Result<()> {
    let root = &system.root;
    if attribute(root, nic, "flags").is_none_or(|flags| interfaces::is_up(&flags)) {
        return Ok(());
    }

    for (family, setting, value) in [("ipv4", "arp_ignore", "1"), ("ipv6", "accept_ra", "0")] {
        let path = format!("/proc/sys/net/{family}/conf/{nic}/{setting}");
        if root.exists(&path) {
            files::write_kernel_file(&root.path(&path), value)?;
        }
    }
    set_link(system, nic, "up")
}

fn configure(root: &Sysroot, nic: &str, is_member: bool) -> Result<()> {
    let old = read_file(root, INTERFACES_FILE)?;
    let new = with_bond_member(&old, nic, is_member)
        .with_context(|| format!("{INTERFACES_FILE} has no bond with a NIC other than {nic}"))?;
    if new == old {
        return Ok(());
    }
    ensure!(
        !root.exists(PENDING_INTERFACES_FILE),
        "{PENDING_INTERFACES_FILE} would undo a change of {BOND}: apply or revert the network's changes in the web interface"
    );
    files::rewrite(&root.path(INTERFACES_FILE), files::encode_lossless(&new))
}

fn read_file(root: &Sysroot, path: &str) -> Result<String> {
    Ok(files::read_editable(&root.path(path))?.unwrap_or_default())
}

fn set_link(system: &System, nic: &str, state: &str) -> Result<()> {
    system
        .runner
        .run(&Command::new("ip").args(["link", "set", "dev", nic, state]))?;
    Ok(())
}
