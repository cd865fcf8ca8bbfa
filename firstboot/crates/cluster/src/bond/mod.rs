//! The LAN's bond in the running kernel.

mod bridge_listener;
pub mod nic_record;
pub mod probe;
pub mod speeds;

use anyhow::Result;
use cias_host::files;
use cias_host::interfaces::BOND;
use cias_host::system::Sysroot;

use crate::site_file::pending_network;

/// What sysfs shows about an interface.
pub fn attribute(root: &Sysroot, interface: &str, name: &str) -> Option<String> {
    root.read_trimmed(&format!("/sys/class/net/{interface}/{name}"))
}

pub fn has_link(root: &Sysroot, nic: &str) -> bool {
    attribute(root, nic, "carrier").as_deref() == Some("1")
}

/// The bond or bridge that `nic` is in.
pub fn master_of(root: &Sysroot, nic: &str) -> Option<String> {
    // Kernel 2.6.32 has the first link only for bonds.
    ["master", "brport/bridge"]
        .iter()
        .find_map(|link| root.link_target_name(&format!("/sys/class/net/{nic}/{link}")))
}

pub fn is_active_backup(root: &Sysroot) -> bool {
    attribute(root, BOND, "bonding/mode").is_some_and(|mode| mode.starts_with("active-backup"))
}

/// The NIC that carries the traffic of an active-backup bond.
pub fn active_nic(root: &Sysroot) -> Option<String> {
    attribute(root, BOND, "bonding/active_slave").filter(|name| !name.is_empty())
}

pub fn activate(root: &Sysroot, nic: &str) -> Result<()> {
    activate_in(root, BOND, nic)
}

pub fn activate_in(root: &Sysroot, bond: &str, nic: &str) -> Result<()> {
    let path = format!("/sys/class/net/{bond}/bonding/active_slave");
    files::write_kernel_file(&root.path(&path), nic)
}

pub fn write_bonding(root: &Sysroot, name: &str, value: &str) -> Result<()> {
    files::write_kernel_file(
        &root.path(&format!("/sys/class/net/{BOND}/bonding/{name}")),
        value,
    )
}

/// `None` if the bond has the `wanted` MTU, does not exist yet, or changes at the next boot.
pub fn describe_mtu_mismatch(root: &Sysroot, wanted: u16) -> Option<String> {
    let found = attribute(root, BOND, "mtu")?;
    if found == wanted.to_string() || pending_network::is_pending(root, "network.mtu") {
        return None;
    }
    Some(format!(
        "network.mtu: found {found} on {BOND}, wanted {wanted}: a NIC does not support it, or /etc/network/interfaces \
         lacks it, which `cias run --stage identity --again` writes anew for the next boot"
    ))
}
