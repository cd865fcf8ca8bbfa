//! The cluster's record of templates, and the end of an import that has finished or was cut off.
//!
//! A node records an import before it calls `qm create`, and only for a VMID without a guest or a
//! disk. So the placeholder and the disks that an interrupted import leaves are known to be ours.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::{self, ConfigFile};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{local, template};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::{pmxcfs, storage};
use serde::{Deserialize, Serialize};

use crate::restore::placeholder::remove_placeholder;

/// By the template's name.
pub const TEMPLATE_RECORD: JsonFile<BTreeMap<String, TemplateState>, Strict> =
    JsonFile::shared(pmxcfs::cias::TEMPLATES);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TemplateState {
    Importing {
        node: String,
        vmid: u32,
        storage: String,
    },
    /// From here on the template is the administrator's, who may change or delete it.
    Made,
}

pub(super) fn state_of(root: &Sysroot, name: &str) -> Result<Option<TemplateState>> {
    let mut record = TEMPLATE_RECORD.read_or_default(root)?;
    pmxcfs::require_mounted(root)?;
    Ok(record.remove(name))
}

/// Replaces the state `old` with what `decide` returns. The cluster's lock keeps a former Master
/// from cleaning up under the next one's import.
pub(super) fn change(
    root: &Sysroot,
    name: &str,
    old: Option<&TemplateState>,
    decide: impl FnOnce() -> Result<Option<TemplateState>>,
) -> Result<()> {
    pmxcfs::with_lock(root, "cias-templates", || {
        let is_unchanged = state_of(root, name)?.as_ref() == old;
        ensure!(
            is_unchanged,
            ErrorClass::TryLater.error("another node is at work on it")
        );
        let new = decide()?;
        TEMPLATE_RECORD.update(root, |record| {
            record.remove(name);
            record.extend(new.map(|state| (name.to_owned(), state)));
        })
    })
}

pub(super) fn is_template_named(guest: &ConfigFile, name: &str) -> bool {
    let settings = GuestSettings::parse(guest.kind, &guest.text);
    settings.is_template() && settings.name() == Some(name)
}

/// Records the result of an import that no longer runs, and removes what a failed one has left.
/// The Master also does that for a node that is offline.
pub(super) fn settle(system: &System, name: &str, me: &str, is_master: bool) -> Result<()> {
    let root = &system.root;
    let state = state_of(root, name)?;
    let Some(TemplateState::Importing {
        node,
        vmid,
        storage,
    }) = &state
    else {
        return Ok(());
    };
    let may_be_running = if node == me {
        local::is_being_moved(root, *vmid)
    } else if is_master {
        Members::read(root)?.is_none_or(|members| members.is_online(node))
    } else {
        return Ok(());
    };
    ensure!(
        !may_be_running,
        ErrorClass::TryLater.error(format!("{node} is importing it"))
    );

    change(root, name, state.as_ref(), || {
        let placeholder = config::vm_config_file(node, *vmid);
        if let Some(guest) = config::read_anywhere(root, *vmid)?
            && !(guest.path == placeholder && config::is_placeholder(guest.kind, &guest.text))
        {
            return Ok(is_template_named(&guest, name).then_some(TemplateState::Made));
        }
        // The placeholder goes last, because it keeps others from taking the VMID.
        for disk in template::disks_of(system.runner, storage, *vmid)? {
            system.runner.run(&storage::free_volume(&disk))?;
        }
        remove_placeholder(root, &placeholder, *vmid)?;
        Ok(None)
    })
}
