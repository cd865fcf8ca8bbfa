//! A stand-in for the list of guests: which files are guest configurations, and which node owns
//! each VMID.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestKind {
    /// A KVM guest.
    Qemu,
    /// A container of 3.2.
    OpenVz,
    /// A container of 9.
    Lxc,
}

/// The owner of a VMID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmListEntry {
    /// The node in whose directory the file is.
    pub node: String,
    #[serde(rename = "type")]
    pub kind: GuestKind,
    /// The list's version when the entry was made.
    pub version: u64,
}

/// The list, with a counter of its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VmList {
    pub version: u64,
    /// Owners by VMID.
    pub ids: BTreeMap<u32, VmListEntry>,
}

impl VmList {
    /// Whether the VMID belongs to a guest on another node or of another kind.
    pub fn taken_by_another(&self, id: u32, node: &str, kind: GuestKind) -> bool {
        self.ids
            .get(&id)
            .is_some_and(|vm| vm.node != node || vm.kind != kind)
    }

    /// Adds a guest, or changes its owner.
    pub fn register(&mut self, id: u32, node: &str, kind: GuestKind) {
        if self
            .ids
            .get(&id)
            .is_some_and(|vm| vm.node == node && vm.kind == kind)
        {
            return;
        }

        self.version += 1;
        self.ids.insert(
            id,
            VmListEntry {
                node: node.to_owned(),
                kind,
                version: self.version,
            },
        );
    }

    pub fn unregister(&mut self, id: u32) {
        if self.ids.remove(&id).is_some() {
            self.version += 1;
        }
    }
}

/// The VMID in a file name such as `100.conf`.
pub fn vmid_of_file_name(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".conf")?;
    let plain = digits.bytes().all(|byte| byte.is_ascii_digit()) && !digits.starts_with('0');
    if plain { digits.parse().ok() } else { None }
}

/// VMID, node and kind of the guest whose configuration is at `path`.
pub fn guest_of_path(path: &str) -> Option<(u32, &str, GuestKind)> {
    let parts: Vec<&str> = path.split('/').collect();
    let ["nodes", node, directory, name] = parts[..] else {
        return None;
    };
    let kind = match directory {
        "qemu-server" => GuestKind::Qemu,
        "openvz" => GuestKind::OpenVz,
        "lxc" => GuestKind::Lxc,
        _ => return None,
    };
    Some((vmid_of_file_name(name)?, node, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_guest_configurations_have_a_vmid() {
        for (name, wanted) in [
            ("100.conf", Some(100)),
            ("7.conf", Some(7)),
            ("0100.conf", None),
            ("100.conf.dead", None),
            ("100.conf.tmp.77", None),
            (".conf", None),
            ("1a.conf", None),
            ("99999999999.conf", None),
        ] {
            assert_eq!(vmid_of_file_name(name), wanted, "{name}");
        }
        assert_eq!(
            guest_of_path("nodes/a/openvz/101.conf"),
            Some((101, "a", GuestKind::OpenVz))
        );
        for path in [
            "nodes/a/101.conf",
            "101.conf",
            "nodes/a/priv/101.conf",
            "nodes/a/openvz/x/101.conf",
        ] {
            assert_eq!(guest_of_path(path), None, "{path}");
        }
    }
}
