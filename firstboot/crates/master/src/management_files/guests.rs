//! `pve_master_vmid.conf`: lists all guests of the cluster and their nodes, and stays readable when
//! the cluster's file system or a guest's node is down.

use std::fmt::Write as _;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::guests::list::{GuestList, ListedGuest};
use cias_platform::guests::settings::GuestSettings;
use cias_site::escape_invisible;

/// The file's name in the management directories.
pub(crate) const GUEST_LIST_NAME: &str = "pve_master_vmid.conf";

/// The first line, and the only one if there are no guests.
pub const GUEST_LIST_HEADER: &str =
    "# The guests of the cluster, written by `cias export-vms`: VMID NODE TYPE NAME\n";

/// The text that the file should have now.
pub(crate) fn render(root: &Sysroot) -> Result<String> {
    let mut text = GUEST_LIST_HEADER.to_owned();
    for (id, guest) in GuestList::read(root)?.ids {
        let node = escape_invisible(&guest.node);
        let type_name = escape_invisible(&guest.type_name);
        let name = guest_name(root, id, &guest).unwrap_or_else(|| "-".to_owned());
        writeln!(text, "{id} {node} {type_name} {name}")?;
    }
    Ok(text)
}

/// Whether the file's `text` lists the guest `id`.
pub(crate) fn lists_guest(text: &str, id: u32) -> bool {
    let id = id.to_string();
    text.lines().any(|line| line.split(' ').next() == Some(&id))
}

/// The guest's name, if it has one that fits into a column of the file.
fn guest_name(root: &Sysroot, id: u32, guest: &ListedGuest) -> Option<String> {
    let kind = guest.kind();
    // The guest may have been removed or migrated since the list was read.
    let settings = GuestSettings::read(root, kind, &kind.config_file(&guest.node, id)).ok()?;
    let name = escape_invisible(settings.name()?);
    (!name.is_empty() && !name.contains(' ')).then_some(name)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn guests_are_listed_by_id_with_node_type_and_name() {
        let list = "{\"version\": 3, \"ids\": {\"1000\": {\"node\": \"a\", \"type\": \"qemu\", \"version\": 1}, \
                    \"101\": {\"node\": \"b\", \"type\": \"openvz\", \"version\": 2}, \"100\": {\"node\": \"a\", \"type\": \"qemu\", \"version\": 3}}}";
        let tree = Tree::from_text(&format!(
            "/etc/pve/.vmlist = {list}\n/etc/pve/nodes/a/qemu-server/100.conf = bootdisk: virtio0\\nname: gateway\\n\\n[before]\\nname: old\n\
             /etc/pve/nodes/b/openvz/101.conf = HOSTNAME=\"web.example.com\"\n/etc/pve/nodes/a/qemu-server/1000.conf = [x]\\nname: no\n"
        ));
        let wanted = format!(
            "{GUEST_LIST_HEADER}100 a qemu gateway\n101 b openvz web.example.com\n1000 a qemu -\n"
        );
        assert_eq!(render(&tree.root()).unwrap(), wanted);
        assert_eq!(
            [100, 1000, 10, 102].map(|id| lists_guest(&wanted, id)),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_cluster_without_guests_has_an_empty_list() {
        for found in ["{\"version\": 1}", "{\"ids\": {}}"] {
            let tree = Tree::from_text(&format!("/etc/pve/.vmlist = {found}\n"));
            assert_eq!(render(&tree.root()).unwrap(), GUEST_LIST_HEADER);
        }
    }

    #[test]
    fn an_invalid_list_is_an_error_and_not_an_empty_cluster() {
        for found in [
            "/etc/pve/\n",
            "/etc/pve/.vmlist = {\n",
            "/etc/pve/.vmlist = {\"ids\": {\"x\": {}}}\n",
        ] {
            assert!(render(&Tree::from_text(found).root()).is_err(), "{found}");
        }
    }
}
