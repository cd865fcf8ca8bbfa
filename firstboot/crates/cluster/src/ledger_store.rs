//! The ledger on the cluster's file system: one file for each row of addresses, so that all of them
//! stay below its limit of 128 KiB a file (docs/dev/facts.md 15).

use std::io::ErrorKind;

use anyhow::{Context, Result};
use cias_election::founder::ledger::Ledger;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::cluster::snapshot::{PmxcfsSnapshot, SAVED_SNAPSHOT_FILE};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::LEDGER_DIR;
use cias_state::runtime;

/// Reads the whole ledger, which is empty until an identity was assigned. Without the cluster file
/// system this is [`ErrorClass::TryLater`]: a ledger that cannot be seen is not an empty one.
pub fn read(root: &Sysroot) -> Result<Ledger> {
    require_mounted(root, "the ledger cannot be read")?;

    let mut ledger = Ledger::default();
    // A missing directory is an empty ledger; an unreadable one is an error.
    let mut rows = match std::fs::read_dir(root.path(LEDGER_DIR)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(ledger),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(not_root_error()),
        entries => entries
            .and_then(|entries| {
                entries
                    .map(|entry| Ok(entry?.file_name()))
                    .collect::<std::io::Result<Vec<_>>>()
            })
            .with_context(|| format!("reading {LEDGER_DIR}"))?,
    };
    rows.sort();

    for name in rows
        .iter()
        .filter_map(|name| name.to_str())
        .filter(|name| name.parse::<u8>().is_ok())
    {
        let file = format!("{LEDGER_DIR}/{name}");
        let text =
            std::fs::read_to_string(root.path(&file)).with_context(|| format!("reading {file}"))?;
        ledger.load_file(&file, &text)?;
    }
    Ok(ledger)
}

/// The ledger in this node's saved copy of `/etc/pve`; `None` if that is missing or damaged.
pub fn read_saved(root: &Sysroot) -> Option<Ledger> {
    of_snapshot(&SAVED_SNAPSHOT_FILE.read(root)?)
}

/// The ledger in a copy of `/etc/pve`; `None` if it is damaged.
pub fn of_snapshot(snapshot: &PmxcfsSnapshot) -> Option<Ledger> {
    let mut ledger = Ledger::default();
    for (path, file) in &snapshot.0 {
        let path = pmxcfs::path(path);
        if let Some((LEDGER_DIR, row)) = path.rsplit_once('/')
            && row.parse::<u8>().is_ok()
        {
            ledger.load_file(&path, &file.text).ok()?;
        }
    }
    Some(ledger)
}

/// Fails with [`ErrorClass::TryLater`] and this `consequence` while `/etc/pve` is not mounted.
pub(crate) fn require_mounted(root: &Sysroot, consequence: &str) -> Result<()> {
    if pmxcfs::is_mounted(root) {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!(
        "the cluster's file system is not mounted at /etc/pve, so {consequence}: {} shows why",
        pmxcfs::status_advice(root)
    )))
}

/// The error for a user who is not root.
pub(crate) fn not_root_error() -> anyhow::Error {
    ErrorClass::Failed
        .error("only root may read the ledger, which says who is in the cluster: use su or sudo")
}

/// Writes the rows that changed since `before`. When this returns, the cluster has them. Without
/// quorum the error is [`ErrorClass::TryLater`].
fn write_changed_rows(root: &Sysroot, before: &Ledger, after: &Ledger) -> Result<()> {
    let old = before.to_files()?;
    let new = after.to_files()?;
    for (row, text) in new.iter().filter(|(row, text)| old.get(row) != Some(text)) {
        pmxcfs::write_shared(&root.path(&format!("{LEDGER_DIR}/{row}")), text)?;
    }
    Ok(())
}

/// Serializes changes of the ledger on this node. Only the Master changes it, so a local lock is
/// enough.
const LEDGER_LOCK_FILE: &str = "/run/cias/ledger.lock";

/// Reads the ledger, applies `change` and writes the result, all under the ledger's lock. Nothing
/// is written if `change` fails. When this returns, both the cluster and this node's disk have the
/// change: only then may an identity be handed out.
pub fn update<T>(root: &Sysroot, change: impl FnOnce(&mut Ledger) -> Result<T>) -> Result<T> {
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    let _lock = files::lock_blocking(&root.path(LEDGER_LOCK_FILE))?;

    let before = read(root)?;
    let mut after = before.clone();
    let value = change(&mut after)?;
    write_changed_rows(root, &before, &after)?;
    // Also if nothing changed: what was read may come from a process that ended between its write
    // and its sync.
    durability::sync_pmxcfs(root)?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use cias_election::founder::MachineId;
    use cias_election::founder::ledger::LedgerState;
    use cias_host::testing::{Tree, assert_fails};
    use cias_site::HardwareId;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn what_was_given_is_read_again_and_only_changed_rows_are_written() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n");
        let root = tree.root();
        let site = example_site();
        let empty = read(&root).unwrap();
        assert_eq!(empty, Ledger::default());
        let mut ledger = empty.clone();
        let hardware = HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: None,
        };
        let (identity, _) = ledger.assign(MachineId([1; 16]), &hardware, &site).unwrap();
        write_changed_rows(&root, &empty, &ledger).unwrap();
        assert_eq!(read(&root).unwrap(), ledger);
        let untouched = root.path("/etc/pve/priv/cias/ledger/1");
        let text = std::fs::read_to_string(&untouched).unwrap();
        std::fs::remove_file(&untouched).unwrap();
        write_changed_rows(&root, &ledger, &ledger).unwrap();
        assert!(!untouched.exists());
        std::fs::write(&untouched, text).unwrap();
        let mut retired = ledger.clone();
        retired.set_state(identity.address, LedgerState::Retired);
        write_changed_rows(&root, &ledger, &retired).unwrap();
        assert!(read(&root).unwrap().is_retired(identity.address));
    }

    #[test]
    fn changes_at_once_lose_nothing_and_one_that_fails_writes_nothing() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n");
        let root = tree.root();
        let site = example_site();
        std::thread::scope(|scope| {
            for byte in 1..=8 {
                let root = &root;
                let site = &site;
                scope.spawn(move || {
                    let hardware = HardwareId {
                        macs: vec![format!("52:54:00:00:00:{byte:02x}")],
                        serial: None,
                    };
                    update(root, |ledger| {
                        ledger.assign(MachineId([byte; 16]), &hardware, site)
                    })
                    .unwrap();
                });
            }
        });
        assert_eq!(read(&root).unwrap().entries().count(), 8);
        let failed = update(&root, |ledger| {
            ledger.set_state(site.address_of((1, 1)), LedgerState::Retired);
            anyhow::bail!("no") as Result<()>
        });
        assert!(failed.is_err() && !read(&root).unwrap().is_retired(site.address_of((1, 1))));
    }

    #[test]
    fn an_identity_is_assigned_only_once_it_is_durable() {
        // A sync of /dev/null fails.
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/var/lib/pve-cluster/config.db-wal -> /dev/null\n",
        );
        let root = tree.root();
        let site = example_site();
        let hardware = HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: None,
        };
        let grant = || {
            update(&root, |ledger| {
                ledger.assign(MachineId([1; 16]), &hardware, &site)
            })
        };
        for _ in 0..2 {
            let error = grant().unwrap_err().to_string();
            assert!(
                error.contains("syncing /var/lib/pve-cluster/config.db"),
                "{error}"
            );
            // The entry was written before the sync failed. The second try finds it, and syncs
            // again.
            assert_eq!(read(&root).unwrap().entries().count(), 1);
        }
        std::fs::remove_file(root.path("/var/lib/pve-cluster/config.db-wal")).unwrap();
        grant().unwrap();
        std::fs::remove_file(root.path("/var/lib/pve-cluster/config.db")).unwrap();
        assert!(grant().is_err(), "no database at all keeps nothing");
    }

    #[test]
    fn an_unreadable_directory_is_not_an_empty_ledger() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/priv/cias/ledger = no directory\n",
        );
        let error = read(&tree.root()).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("reading /etc/pve/priv/cias/ledger"),
            "{error}"
        );
    }

    #[test]
    fn an_unmounted_file_system_is_no_empty_ledger() {
        let tree = Tree::from_text("/etc/pve/\n");
        assert_fails(read(&tree.root()), ErrorClass::TryLater, "");
    }
}
