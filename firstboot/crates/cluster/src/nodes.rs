//! The list of all nodes of the cluster. Any node can compile it from the ledger, from `.members`,
//! and from the status that each node's agent publishes on the cluster file system.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::pmxcfs::{self, LOCAL_NODE_LINK};
use serde::{Deserialize, Serialize};

use crate::{last_cluster, ledger_store, mismatch, peers};

/// How often a node publishes its status. Kept rare, because each write goes to all nodes.
pub const PUBLISH_INTERVAL: Duration = Duration::from_mins(5);

/// What a node publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishedStatus {
    /// Version of the program.
    pub(crate) version: String,
    /// `Master` or `node`.
    pub(crate) role: String,
    /// When this was written, in Unix time.
    pub(crate) at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeRow {
    #[serde(skip)]
    pub machine: MachineId,
    pub name: String,
    /// `Master` or `node`.
    pub role: String,
    /// The node's own address, not the VIP.
    pub address: Ipv4Addr,
    /// `offered`, `member` or `retired`, as the ledger has it.
    #[serde(rename = "place")]
    pub ledger_state: &'static str,
    pub online: bool,
    pub in_maintenance: bool,
    /// The version of the node's program, if it has published one.
    pub version: Option<String>,
    /// When the node last published its status, in Unix time.
    pub(crate) last_contact: Option<u64>,
    /// What the node does without, because its `MooseFS` or keepalived differs from the cluster's.
    pub package_mismatch: Option<&'static str>,
}

impl NodeRow {
    pub fn is_member(&self) -> bool {
        self.ledger_state == LedgerState::Member.name()
    }

    fn state(&self) -> &'static str {
        if self.online {
            "online"
        } else if self.is_member() {
            "unreachable"
        } else {
            self.ledger_state
        }
    }

    fn note(&self) -> String {
        let mut notes = Vec::from_iter(self.package_mismatch);
        if self.in_maintenance {
            notes.push("in maintenance");
        }
        notes.join("; ")
    }
}

pub fn role_name(is_master: bool) -> &'static str {
    if is_master { "Master" } else { "node" }
}

/// Publishes this node's [`PublishedStatus`] for the others.
pub fn publish_status(root: &Sysroot, name: &str, is_master: bool) -> Result<()> {
    let status = PublishedStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: role_name(is_master).to_owned(),
        at: clock::unix_now(),
    };
    let text = serde_json::to_string(&status).context("writing the node's status as JSON")?;
    pmxcfs::write_shared(&root.path(&pmxcfs::cias::node_status(name)), text + "\n")
}

/// All nodes by address, also those that were removed; none on a node that was never in a cluster.
/// An error says why the cluster's list cannot be read.
pub fn read(root: &Sysroot) -> Result<Vec<NodeRow>> {
    let link = std::fs::symlink_metadata(root.path(LOCAL_NODE_LINK));
    if link.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Err(ledger_store::not_root_error());
    }
    if !pmxcfs::is_mounted(root) && last_cluster::read(root).is_none() {
        return Ok(Vec::new());
    }

    let ledger = ledger_store::read(root)?;
    let members = Members::read(root)?.unwrap_or_default();
    let row = |entry: &LedgerEntry| {
        let name = &entry.identity.name;
        // A damaged status counts as none; the node publishes a new one soon.
        let published: Option<PublishedStatus> = root.read_json(&pmxcfs::cias::node_status(name));
        let is_member = entry.state == LedgerState::Member;
        Ok(NodeRow {
            machine: entry.machine,
            name: name.clone(),
            role: published
                .as_ref()
                .map_or_else(|| "node".to_owned(), |published| published.role.clone()),
            address: entry.identity.address,
            ledger_state: entry.state.name(),
            online: is_member && members.is_online(name),
            in_maintenance: is_member && peers::is_in_maintenance(root, name)?,
            version: published
                .as_ref()
                .map(|published| published.version.clone()),
            last_contact: published.map(|published| published.at),
            package_mismatch: mismatch::published(root, name).map(|mismatch| mismatch.summary()),
        })
    };
    ledger.entries().map(row).collect()
}

/// The lines of the list as a table; none if it is empty. `now` is in Unix time.
pub fn table(rows: &[NodeRow], is_verbose: bool, now: u64) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }

    let mut table = vec![Vec::new(); rows.len() + 1];
    let mut add_column = |title: &str, cell: &dyn Fn(&NodeRow) -> String| {
        table[0].push(title.to_owned());
        for (cells, row) in table[1..].iter_mut().zip(rows) {
            cells.push(cell(row));
        }
    };

    add_column("NODE", &|row| row.name.clone());
    add_column("ADDRESS", &|row| row.address.to_string());
    add_column("ROLE", &|row| row.role.clone());
    add_column("STATE", &|row| row.state().to_owned());
    add_column("VERSION", &|row| {
        row.version.as_deref().unwrap_or("-").to_owned()
    });
    if is_verbose {
        add_column("REPORTED", &|row| match row.last_contact {
            Some(at) => format!("{} min ago", now.saturating_sub(at) / 60),
            None => "never".to_owned(),
        });
        add_column("MACHINE ID", &|row| row.machine.to_string());
    }
    if rows.iter().any(|row| !row.note().is_empty()) {
        add_column("NOTE", &NodeRow::note);
    }
    cias_host::text::aligned_lines(&table, usize::MAX)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::NodeIdentity;

    use super::*;

    #[test]
    fn the_list_has_all_that_the_ledger_has() {
        let tree = Tree::from_text(
            "/run/cias/\n\
             /etc/pve/nodes/m/cias.json = {\"version\": \"0.1.0\", \"role\": \"Master\", \"at\": 880}\n\
             /etc/pve/nodes/n/cias.json = torn\n",
        );
        cias_host::testing::cluster::join(tree.path(), "m", 1, &[("m", 1), ("n", 0)]);
        let root = tree.root();
        assert_eq!(read(&Tree::from_text("").root()).unwrap(), []);
        ledger_store::update(&root, |ledger| {
            for (byte, name, state) in [
                (1, "m", LedgerState::Member),
                (2, "n", LedgerState::Member),
                (3, "o", LedgerState::Offered),
                (4, "p", LedgerState::Retired),
            ] {
                let identity = NodeIdentity {
                    address: [10, 254, 1, byte].into(),
                    name: name.into(),
                    fqdn: name.into(),
                };
                ledger.insert(LedgerEntry {
                    machine: MachineId([byte; 16]),
                    state,
                    identity,
                    serial: None,
                })?;
            }
            Ok(())
        })
        .unwrap();
        let rows = read(&root).unwrap();
        assert_eq!(
            table(&rows, false, 1000),
            [
                "NODE  ADDRESS     ROLE    STATE        VERSION",
                "m     10.254.1.1  Master  online       0.1.0",
                "n     10.254.1.2  node    unreachable  -",
                "o     10.254.1.3  node    offered      -",
                "p     10.254.1.4  node    retired      -",
            ]
        );
        let verbose = table(&rows, true, 1000);
        assert!(verbose[1].contains(" 2 min ago  0101"), "{verbose:?}");
        assert!(verbose[2].contains(" never "), "{verbose:?}");
    }

    #[test]
    fn a_member_whose_cluster_is_not_there_says_so() {
        let error =
            read(&Tree::from_text("/var/lib/cias/member-of = DLLL-CIAS\n").root()).unwrap_err();
        assert!(
            error.to_string().contains("is not mounted at /etc/pve"),
            "{error}"
        );
    }

    #[test]
    fn a_user_who_may_not_read_the_ledger_is_told_to_be_root() {
        use std::os::unix::fs::PermissionsExt;
        let ledger = "/etc/pve/priv/cias/ledger/1 = x\n";
        for (text, closed) in [
            (ledger, "/etc/pve"),
            (ledger, "/etc/pve/priv"),
            ("/etc/pve/priv/\n", "/etc/pve/priv"),
        ] {
            let tree = Tree::from_text(&format!(
                "/etc/pve/local -> nodes/m\n/etc/pve/.members = {{}}\n{text}"
            ));
            let root = tree.root();
            let mode = |path: &str, mode| {
                std::fs::set_permissions(root.path(path), PermissionsExt::from_mode(mode)).unwrap();
            };
            mode("/", 0o755);
            mode(closed, 0o700);
            // This changes only this thread, which loses root's rights over files. Without root,
            // mode 0 has the same effect.
            nix::unistd::setfsuid(65534.into());
            if !nix::unistd::geteuid().is_root() {
                mode(closed, 0);
            }
            let found = read(&root);
            nix::unistd::setfsuid(nix::unistd::geteuid());
            mode(closed, 0o700);
            let error = found.unwrap_err().to_string();
            assert!(
                error.contains("only root may read the ledger"),
                "{closed}: {error}"
            );
        }
    }
}
