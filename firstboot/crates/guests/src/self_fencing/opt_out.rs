//! The nodes whose site file does not let a Master take their guests, because it says
//! `guests.takeover = "leave"` or turns the watchdog off.
//!
//! Their heartbeats say so, too. But a node that was cut off during the change has only an old
//! heartbeat, and may become the Master before it hears a new one. It learns of the change from
//! `/etc/pve`.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::pmxcfs::cias::NO_TAKEOVER_DIR;
use cias_site::Site;

/// Records whether this node's `site` file opts out. Needs quorum.
pub fn publish(root: &Sysroot, site: &Site, own_name: &str) -> Result<()> {
    let has_opted_out = !site.guests.restarts_elsewhere() || !site.master.wants_watchdog();
    if has_opted_out == root.exists(&record_file(own_name)) {
        return Ok(());
    }

    let file = root.path(&record_file(own_name));
    if has_opted_out {
        cias_platform::pmxcfs::write_shared(&file, "")
    } else {
        files::remove(&file)
    }
}

/// The members that have opted out.
pub fn nodes(root: &Sysroot, members: &Members) -> BTreeSet<String> {
    members
        .nodes
        .keys()
        .filter(|name| may_have_opted_out(root, name))
        .cloned()
        .collect()
}

/// An unreadable record counts, because that node may still be running its guests.
pub(crate) fn may_have_opted_out(root: &Sysroot, node: &str) -> bool {
    root.try_exists(&record_file(node)).unwrap_or(true)
}

fn record_file(node: &str) -> String {
    format!("{NO_TAKEOVER_DIR}/{node}")
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn an_unreadable_record_counts_as_opting_out() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n/dev/null = x\n");
        let root = tree.root();
        assert!(!may_have_opted_out(&root, "b"));
        assert!(may_have_opted_out(&root.hiding(NO_TAKEOVER_DIR), "b"));
    }
}
