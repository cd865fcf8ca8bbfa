//! Removed nodes that may join again by themselves. A member no longer has the join key, so its
//! root's key takes that role until a server has joined with it, or until `cias rotate`.

use anyhow::{Result, ensure};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{IdentityPool, Ledger, LedgerState};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs::cias::{PENDING_REMOVALS, RETURNING_DIR};
use cias_platform::{cluster, pmxcfs};
use cias_site::{HardwareId, NodeIdentity, Site};

use super::keys::PublicKey;

fn key_file(machine: MachineId) -> String {
    format!("{RETURNING_DIR}/{machine}")
}

/// Lets a server ask to join with this key.
pub fn allow(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    pmxcfs::write_shared(&root.path(&key_file(machine)), key)
}

pub fn is_allowed(root: &Sysroot, machine: MachineId) -> Result<bool> {
    root.try_exists(&key_file(machine))
}

/// Withdraws the permission once a server has joined with `key`. The key is compared as well as the
/// machine id, because a server with a new main board has another id than the one that was removed.
pub fn revoke(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    let without_comment = |line: &str| PublicKey::parse(line).ok().map(|key| key.without_comment());
    for name in root.try_list_dir(RETURNING_DIR)? {
        let path = format!("{RETURNING_DIR}/{name}");
        let is_used = path == key_file(machine)
            || without_comment(root.read_text(&path)?.trim()) == without_comment(key);
        if is_used {
            files::remove(&root.path(&path))?;
        }
    }
    Ok(())
}

pub fn revoke_all(root: &Sysroot) -> Result<()> {
    files::remove_dir_all(&root.path(RETURNING_DIR))
}

/// The keys of all servers that may return. A key that cannot be read lets nobody in.
pub(crate) fn allowed_keys(root: &Sysroot) -> Vec<String> {
    root.list_dir(RETURNING_DIR)
        .iter()
        .filter_map(|name| root.read_trimmed(&format!("{RETURNING_DIR}/{name}")))
        .filter_map(|line| PublicKey::parse(&line).ok())
        .map(|key| key.without_comment())
        .collect()
}

/// Offers a removed server its former identity again, if it is to keep that. The server must have
/// asked without an identity, which shows that it has set its old database aside.
pub fn offer_former_identity(
    root: &Sysroot,
    site: &Site,
    ledger: &mut Ledger,
    machine: MachineId,
    hardware: &HardwareId,
) -> Result<()> {
    if ledger.entry_of(machine).is_some() {
        return Ok(());
    }

    let keeps_name = cluster::of(root).returning_server_keeps_name;
    let site_entry = site.matching_entry(hardware)?;
    let fixed = site.fixed_identity(hardware)?;
    let own_name = site.own_name(hardware)?;
    let is_kept = |former: &NodeIdentity| {
        let was_founder = Some(former.address) == site.reserved_founder_address();
        let keeps_name = keeps_name || own_name.as_ref() == Some(&former.name);
        match &fixed {
            // A founder has `network.founder`, even if its entry gives it a position.
            Some(fixed) => {
                fixed.address == former.address
                    || (was_founder && (keeps_name || fixed.name == former.name))
            }
            None => {
                site_entry.is_some_and(|entry| entry.address == Some(former.address))
                    || (keeps_name && (was_founder || !site.is_taken(former.address)))
            }
        }
    };
    let former = ledger
        .entries()
        .filter(|entry| entry.machine == machine && is_kept(&entry.identity))
        .last();
    let Some(mut entry) = former.cloned() else {
        return Ok(());
    };
    let name = &entry.identity.name;

    // The rest of that removal would hit the new node.
    ensure!(
        !root.try_exists(&format!("{PENDING_REMOVALS}/{name}"))?,
        "the removal of {name} has not ended yet: the Master finishes it, and this server then joins by itself"
    );

    let address = entry.identity.address;
    if let Some(new_name) = own_name.filter(|own| own != name) {
        entry.identity.fqdn = format!("{new_name}.{}", site.site.domain);
        entry.identity.name = new_name;
        ledger.insert(entry)?;
    }
    ledger.set_state(address, LedgerState::Offered);
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_election::founder::ledger::LedgerEntry;
    use cias_host::testing::Tree;
    use cias_platform::testing::mark_as_pve9;
    use cias_site::testing::example_with;

    use super::*;

    const REMOVED: MachineId = MachineId([1; 16]);
    const FIXED: &str = "[[nodes.machine]]\nserial = 'A'\naddress = '10.254.2.7'\n";

    /// The address that `machine` gets, after [`REMOVED`] was removed from this row and position.
    fn address_of(
        root: &Sysroot,
        site: &str,
        former: (u8, u8),
        machine: MachineId,
    ) -> Result<String> {
        let site = example_with(site);
        let hardware = HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: Some("A".into()),
        };
        let mut ledger = Ledger::default();
        ledger.insert(LedgerEntry {
            machine: REMOVED,
            state: LedgerState::Retired,
            identity: site.pool_identity(None, former),
            serial: None,
        })?;

        offer_former_identity(root, &site, &mut ledger, machine, &hardware)?;
        let (identity, _) = ledger.assign(machine, &hardware, &site)?;
        Ok(identity.address.to_string())
    }

    #[test]
    fn a_returning_server_gets_the_name_of_its_entry_at_its_former_address() {
        let tree = Tree::from_text("");
        let hardware = HardwareId {
            macs: Vec::new(),
            serial: Some("A".into()),
        };
        let site_with = |keys| example_with(&format!("[[nodes.machine]]\nserial = 'A'\n{keys}"));
        for (keys, wanted) in [
            ("name = 'ash'", "ash.example.com"),
            ("name = 'oak'\naddress = '10.254.1.1'", "oak.example.com"),
        ] {
            let mut ledger = Ledger::default();
            let (former, _) = ledger
                .assign(REMOVED, &hardware, &site_with("name = 'ash'"))
                .unwrap();
            ledger.set_state(former.address, LedgerState::Retired);

            let site = site_with(keys);
            offer_former_identity(&tree.root(), &site, &mut ledger, REMOVED, &hardware).unwrap();
            let (identity, _) = ledger.assign(REMOVED, &hardware, &site).unwrap();
            assert_eq!(
                (identity.address, &*identity.fqdn),
                (former.address, wanted)
            );
        }
    }

    #[test]
    fn a_server_keeps_a_fixed_address_and_on_9_any_that_the_site_file_leaves_to_it() {
        let given_away = FIXED.replace("'A'", "'B'");
        for (site, former, on_3, on_9) in [
            ("", (2, 7), "10.254.1.1", "10.254.2.7"),
            ("", (0, 1), "10.254.1.1", "10.254.0.1"),
            (FIXED, (2, 7), "10.254.2.7", "10.254.2.7"),
            (FIXED, (2, 6), "10.254.2.7", "10.254.2.7"),
            (&given_away, (2, 7), "10.254.1.1", "10.254.1.1"),
        ] {
            let tree = Tree::from_text("/etc/\n");
            let address = || address_of(&tree.root(), site, former, REMOVED).unwrap();
            assert_eq!(address(), on_3, "{site}");
            mark_as_pve9(&tree.root());
            assert_eq!(address(), on_9, "{site}");
        }
    }

    #[test]
    fn an_identity_goes_to_no_other_server_and_to_its_own_only_after_the_removal() {
        let name = example_with("").pool_identity(None, (2, 7)).name;
        let tree = Tree::from_text(&format!("{PENDING_REMOVALS}/{name} = x\n"));
        mark_as_pve9(&tree.root());
        let address = |site, machine| address_of(&tree.root(), site, (2, 7), machine);
        let error = |site, machine| address(site, machine).unwrap_err().to_string();

        let other = MachineId([2; 16]);
        assert_eq!(address("", other).unwrap(), "10.254.1.1");
        assert!(error(FIXED, other).contains("has it as retired"));
        assert!(error("", REMOVED).contains("has not ended yet"));
    }
}
