//! The cluster's record of the templates that have been made. From then on they are the
//! administrator's, who may change or delete them.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::guests::config;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

/// By the template's name. `None` for a template that the Master has found in place.
pub(super) const MADE_TEMPLATES: JsonFile<BTreeMap<String, Option<ImportedTemplate>>, Strict> =
    JsonFile::shared(pmxcfs::cias::TEMPLATES);

/// A template as its import has left it.
#[derive(Serialize, Deserialize)]
pub struct ImportedTemplate {
    pub vmid: u32,
    pub(super) config: String,
    /// The ids of its chunks, if it is on `MooseFS`.
    pub chunks: Vec<u64>,
}

pub(super) fn is_made(root: &Sysroot, name: &str) -> Result<bool> {
    let is_made = MADE_TEMPLATES.read_or_default(root)?.contains_key(name);
    pmxcfs::require_mounted(root)?;
    Ok(is_made)
}

/// The templates that nobody has changed, by the path of their configuration. They come from the
/// site file alone, so a cluster that has no other guest is still unused.
pub fn untouched(root: &Sysroot) -> Result<BTreeMap<String, ImportedTemplate>> {
    let mut untouched = BTreeMap::new();
    for template in MADE_TEMPLATES
        .read_or_default(root)?
        .into_values()
        .flatten()
    {
        if let Some(guest) = config::read_anywhere(root, template.vmid)?
            && guest.text == template.config
        {
            untouched.insert(guest.path, template);
        }
    }
    Ok(untouched)
}

/// Frees the VMIDs and names of the [`untouched`] templates for those of a site that is being
/// recovered. The recovery sets their chunks aside.
pub fn forget_untouched(root: &Sysroot) -> Result<()> {
    for path in untouched(root)?.keys() {
        files::remove(&root.path(path))?;
    }
    MADE_TEMPLATES.remove(root)
}
