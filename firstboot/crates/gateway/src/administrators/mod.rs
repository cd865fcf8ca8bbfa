//! The gateway VM's administrators. docs/gateway/reference.md#the-admin-page is the manual.
//!
//! They are Unix accounts, so a VM that is restored from a backup or a new image would lose them.
//! The VM therefore exchanges an [`AccountLedger`] of them with the Master, and for each name the
//! later change wins. Both sides keep the whole ledger, so either can restore what the other has
//! lost.

mod ledger;
pub(crate) mod unix_accounts;

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow};
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_platform::pmxcfs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::ledger::AccountLedger;
use crate::certificates::spawn_repeating;
use crate::sealed::Sealed;
use crate::version_store::VersionStore;
use crate::wire::GatewayRequest;
use crate::{appliance, lock};

/// The gateway VM's [`LocalState`].
const LOCAL_STATE_FILE: &str = "/etc/cias-router/administrators.json";

const LOCK_NAME: &str = "administrators";

#[derive(Default, Serialize, Deserialize)]
struct LocalState {
    ledger: AccountLedger,
    /// The accounts that do not match the ledger yet. What an interrupted installation has left of
    /// them must not count as a new change.
    outdated: BTreeSet<String>,
}

impl LocalState {
    fn save(&self, root: &Sysroot) -> Result<()> {
        let path = root.path(LOCAL_STATE_FILE);
        files::write_if_changed(&path, serde_json::to_vec(self)?, 0o600)?;
        Ok(())
    }

    /// Records what programs such as `passwd` and `userdel` have done to the accounts.
    fn record_changes(&mut self, root: &Sysroot) -> Result<()> {
        let accounts = unix_accounts::read(root)?;
        let mut names: BTreeSet<String> = self.ledger.names().cloned().collect();
        names.extend(accounts.keys().cloned());

        for name in names.difference(&self.outdated) {
            let account = accounts.get(name);
            if account != self.ledger.account(name) {
                self.ledger
                    .record(name, account.cloned(), clock::unix_now());
            }
        }
        Ok(())
    }
}

/// Creates an administrator of the appliance, or gives one a new password. The change is recorded
/// at once, so that a backup never has it without its time.
pub(crate) fn create(system: &System, name: &str, password: &str) -> Result<()> {
    // A new VM must know the last change in order to date this one after it. Otherwise the old
    // password would come back if the old VM's clock was ahead.
    if let Err(error) = exchange_with_master(system) {
        log::debug!("gateway: fetching the administrators: {error:#}");
    }

    let root = &system.root;
    let _lock = lock(root, LOCK_NAME)?;
    let mut state: LocalState = read_or_default(root, LOCAL_STATE_FILE)?;

    unix_accounts::set_password(system, name, password)?;
    unix_accounts::grant_rights(system, name)?;

    let account = unix_accounts::read(root)?.remove(name);
    state.ledger.record(name, account, clock::unix_now());
    state.outdated.remove(name);
    state.save(root)
}

/// Starts the gateway VM's thread that keeps its administrators and the Master's ledger alike.
pub(crate) fn spawn_service(root: &Sysroot) -> Result<()> {
    spawn_repeating(root, "administrators", exchange_with_master)
}

fn exchange_with_master(system: &System) -> Result<()> {
    let root = &system.root;
    let Some(master) = appliance::adopting_master(root) else {
        return Ok(());
    };

    // The lock is not held during the request, because the Master may hang.
    let own = {
        let _lock = lock(root, LOCK_NAME)?;
        current_state(root)?.ledger
    };
    let request = GatewayRequest::Administrators(Sealed::new(&master.key, &own)?);
    let reply: Sealed = master.request(&request)?;
    install(system, reply.open(&master.key)?)
}

/// The VM's state with all changes to its accounts. The caller holds the lock.
fn current_state(root: &Sysroot) -> Result<LocalState> {
    let mut state: LocalState = read_or_default(root, LOCAL_STATE_FILE)?;
    state.record_changes(root)?;
    state.save(root)?;
    Ok(state)
}

/// Applies the later changes in `received` to the VM's accounts.
fn install(system: &System, received: AccountLedger) -> Result<()> {
    let root = &system.root;
    let _lock = lock(root, LOCK_NAME)?;
    let mut state = current_state(root)?;
    state.outdated.extend(state.ledger.merge(received));
    state.save(root)?;

    // One account that fails must not hold up the others.
    let mut result = Ok(());
    for name in state.outdated.clone() {
        match unix_accounts::restore(system, &name, state.ledger.account(&name)) {
            Ok(()) => {
                log::info!("gateway: the account {name} is now as the Master has it");
                state.outdated.remove(&name);
            }
            Err(error) => result = Err(error.context(format!("restoring the account {name}"))),
        }
    }
    state.save(root)?;
    result
}

/// Merges the ledger that the gateway VM has `sent` into the cluster's, and returns the result.
pub(crate) fn merge_in_cluster(root: &Sysroot, key: &str, sent: &Sealed) -> Result<Sealed> {
    let _lock = lock(root, LOCK_NAME)?;
    // Fails unless the cluster's file system is mounted.
    VersionStore::shared(root)?;

    let file = format!("{}/administrators.json", pmxcfs::cias::GATEWAY_VERSIONS_DIR);
    let mut ledger: AccountLedger = read_or_default(root, &file)?;
    let changed = ledger.merge(sent.open(key)?);
    if !changed.is_empty() {
        pmxcfs::write_shared(&root.path(&file), serde_json::to_vec(&ledger)?)?;
        log::info!("gateway: stored the accounts of {}", changed.join(", "));
    }
    Sealed::new(key, &ledger)
}

fn read_or_default<T: Default + DeserializeOwned>(root: &Sysroot, file: &str) -> Result<T> {
    if !root.exists(file) {
        return Ok(T::default());
    }

    // The parser's message could quote a password's hash.
    serde_json::from_str(&root.read_text(file)?)
        .map_err(|_| anyhow!("it is damaged: remove it, and it is made again"))
        .with_context(|| format!("reading {file}"))
}
