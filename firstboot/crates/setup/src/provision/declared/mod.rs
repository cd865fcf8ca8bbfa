//! The Master's steps for the entries of `[[storage]]` and `[[api_user]]`.
//!
//! Each entry is created once. A record on `/etc/pve` tells a change of the site file, which is
//! carried out, from one by the administrator, which stays. An entry that Proxmox VE refuses becomes
//! a warning, and stops neither the other entries nor the stage.

pub(crate) mod api_users;
pub(crate) mod storages;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use anyhow::{Result, bail};
use cias_host::hex;
use cias_host::outcome::{ErrorClass, refused};
use cias_host::runner::Command;
use cias_host::signed_channel::site_hmac;
use cias_host::system::{Sysroot, System};
use cias_platform::{access, pmxcfs};
use cias_site::Site;
use cias_state::journal::JournalState;
use cias_state::step::{Step, StepFinding};
use cias_storage::definitions::step::has_outdated_site;
use hmac::Mac;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::api_users::AppliedApiUser;
pub use self::api_users::rotated_token_secret;
use self::storages::AppliedStorage;

/// `pvesm` and `pveum` wait for a cluster lock, and may hold it for a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(2);

/// What the record keeps of one entry of the site file.
trait AppliedEntry: Serialize + DeserializeOwned + PartialEq + 'static {
    const STEP_NAME: &'static str;
    const RECORD: &'static str;
    /// What messages call an entry.
    const NOUN: &'static str;

    /// The names of the site's entries, in their order.
    fn names(site: &Site) -> Vec<String>;

    /// Plans the entry `name`, which may be gone from the `site`.
    fn plan(root: &Sysroot, site: &Site, name: &str, old: Option<&Self>)
    -> Result<EntryPlan<Self>>;
}

/// The actions for one entry, or why they would undo an administrator's work.
type EntryPlan<T> = Result<Vec<EntryAction<T>>, String>;

enum EntryAction<T> {
    Run(Box<Command>),
    SetTokenSecret {
        id: String,
        secret: String,
    },
    /// `None` takes the entry out of the record.
    Record(Option<T>),
}

impl<T: AppliedEntry> EntryAction<T> {
    fn run(command: Command) -> Self {
        Self::Run(Box::new(command.timeout(COMMAND_TIMEOUT)))
    }

    /// `None` for mere bookkeeping.
    fn describe(&self) -> Option<String> {
        match self {
            Self::Run(command) => Some(format!("execute `{}`", command.line())),
            Self::SetTokenSecret { id, .. } => Some(format!("set the secret of the token {id}")),
            Self::Record(_) => None,
        }
    }

    fn apply(self, system: &System, name: &str) -> Result<()> {
        let root = &system.root;
        match self {
            Self::Run(command) => system.runner.run(&command).map(drop),
            Self::SetTokenSecret { id, secret } => access::set_token_secret(root, &id, &secret),
            Self::Record(entry) => {
                let mut record = read_record::<T>(root)?;
                record.remove(name);
                record.extend(entry.map(|entry| (name.to_owned(), entry)));
                pmxcfs::write_shared(&root.path(T::RECORD), serde_json::to_vec(&record)?)
            }
        }
    }
}

fn read_record<T: AppliedEntry>(root: &Sysroot) -> Result<BTreeMap<String, T>> {
    let record = root.try_read_json(T::RECORD)?;
    pmxcfs::require_mounted(root)?;
    Ok(record.unwrap_or_default())
}

fn plan_entry<T: AppliedEntry>(root: &Sysroot, site: &Site, name: &str) -> Result<EntryPlan<T>> {
    let plan = T::plan(root, site, name, read_record(root)?.get(name))?;
    Ok(plan.map_err(|why| format!("the {} {name} is left as it is: {why}", T::NOUN)))
}

/// Shows whether a secret has changed, without revealing it. The key is one that `cias rotate` keeps.
fn secret_checksum(site: &Site, secret: &str) -> Result<String> {
    let mac = site_hmac(site.secrets.data_disk_key(), "declared secret")?;
    Ok(hex::encode(
        mac.chain_update(secret).finalize().into_bytes(),
    ))
}

pub(crate) fn steps(site: &Site, state: &JournalState) -> impl Iterator<Item = Box<dyn Step>> {
    step::<AppliedStorage>(site, state)
        .into_iter()
        .chain(step::<AppliedApiUser>(site, state))
}

/// A step stays once it has run, so that it notices the removal of the last entry.
fn step<T: AppliedEntry>(site: &Site, state: &JournalState) -> Option<Box<dyn Step>> {
    let mut earlier = state.stages.iter().flat_map(|stage| &stage.steps);
    if T::names(site).is_empty() && earlier.all(|step| step.name != T::STEP_NAME) {
        return None;
    }
    Some(Box::new(DeclaredStep::<T> {
        site: site.clone(),
        failures: RefCell::default(),
        entries: PhantomData,
    }))
}

/// Refuses a `new` site with an entry that cannot be applied, unless the `current` one has it too.
pub fn require_applicable(root: &Sysroot, current: &Site, new: &Site) -> Result<()> {
    require_no_new_conflict::<AppliedStorage>(root, current, new)?;
    require_no_new_conflict::<AppliedApiUser>(root, current, new)
}

fn require_no_new_conflict<T: AppliedEntry>(
    root: &Sysroot,
    current: &Site,
    new: &Site,
) -> Result<()> {
    for name in T::names(new) {
        if let Err(conflict) = plan_entry::<T>(root, new, &name)?
            && plan_entry::<T>(root, current, &name)?.err().as_ref() != Some(&conflict)
        {
            return Err(refused(conflict));
        }
    }
    Ok(())
}

/// Fails if an entry still needs a command, about which the steps only warn. Returns why other
/// entries are left as they are.
pub fn require_applied(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    let mut conflicts = require_no_pending_command::<AppliedStorage>(root, site)?;
    conflicts.extend(require_api_users_applied(root, site)?);
    Ok(conflicts)
}

/// Like [`require_applied`], for the API users alone.
pub fn require_api_users_applied(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    require_no_pending_command::<AppliedApiUser>(root, site)
}

fn require_no_pending_command<T: AppliedEntry>(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    let mut conflicts = Vec::new();
    for name in entry_names::<T>(root, site)? {
        match plan_entry::<T>(root, site, &name)? {
            Ok(actions) => {
                if let Some(action) = actions.iter().find_map(EntryAction::describe) {
                    bail!(
                        "the {} {name} is not as the site file says, because the Master could not \
                         {action}; `cias run` on the Master tries again and shows why",
                        T::NOUN
                    );
                }
            }
            Err(conflict) => conflicts.push(conflict),
        }
    }
    Ok(conflicts)
}

struct DeclaredStep<T> {
    site: Site,
    /// The warning for each entry that has failed in this run.
    failures: RefCell<BTreeMap<String, String>>,
    entries: PhantomData<T>,
}

/// The entries that have left the site, and then the site's.
fn entry_names<T: AppliedEntry>(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    let declared = T::names(site);
    let mut names: Vec<String> = read_record::<T>(root)?.into_keys().collect();
    names.retain(|name| !declared.contains(name));
    Ok([names, declared].concat())
}

impl<T: AppliedEntry> Step for DeclaredStep<T> {
    fn name(&self) -> &'static str {
        T::STEP_NAME
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let mut finding = StepFinding::done();
        // `cias plan` also asks before there is a cluster.
        if !pmxcfs::is_mounted(root) {
            let describe = |name: &String| format!("define the {} {name}", T::NOUN);
            finding.todo = T::names(&self.site).iter().map(describe).collect();
            return Ok(finding);
        }
        if has_outdated_site(root)? {
            return Ok(finding);
        }

        for name in entry_names::<T>(root, &self.site)? {
            if let Some(failure) = self.failures.borrow().get(&name) {
                finding.warnings.push(failure.clone());
                continue;
            }
            match plan_entry::<T>(root, &self.site, &name)?.as_deref() {
                Ok([EntryAction::Record(_)]) => {
                    finding
                        .todo
                        .push(format!("update the record of the {} {name}", T::NOUN));
                }
                Ok(actions) => finding
                    .todo
                    .extend(actions.iter().filter_map(EntryAction::describe)),
                Err(conflict) => finding.warnings.push(conflict.clone()),
            }
        }
        Ok(finding)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        for name in entry_names::<T>(root, &self.site)? {
            let actions = plan_entry::<T>(root, &self.site, &name)?.unwrap_or_default();
            let applied = actions
                .into_iter()
                .try_for_each(|action| action.apply(system, &name));
            let Err(error) = applied else { continue };
            if is_transient(root, &error) {
                return Err(error);
            }

            let warning = format!(
                "the {} {name} is not as the site file says, and `cias run` tries again: {error:#}",
                T::NOUN
            );
            self.failures.borrow_mut().insert(name, warning);
        }
        Ok(Vec::new())
    }
}

/// Whether the cause is the cluster and not the entry, as while a node joins. The step then fails,
/// so that the agent repeats it.
fn is_transient(root: &Sysroot, error: &anyhow::Error) -> bool {
    let message = format!("{error:#}");
    matches!(
        ErrorClass::of(error),
        ErrorClass::TryLater | ErrorClass::Interrupted
    ) || ["cfs-lock", "ipcc_send_rec"]
        .iter()
        .any(|sign| message.contains(sign))
        || !pmxcfs::claims_writable(root)
}

/// What a test sees of a plan.
#[cfg(test)]
fn summary<T: AppliedEntry>(plan: EntryPlan<T>) -> String {
    let describe =
        |action: &EntryAction<T>| action.describe().unwrap_or_else(|| "record".to_owned());
    match plan {
        Ok(actions) => actions.iter().map(describe).collect::<Vec<_>>().join("; "),
        Err(conflict) => conflict,
    }
}
