//! The keys in which two sites differ, each with its declared effect on a running cluster.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::Site;
use crate::schema::{Effect, SITE_KEYS, SiteKey};
use crate::secrets::SecretValues;
use crate::vrid::virtual_router_id;

/// The key of VRRP's virtual router ID.
pub const VRID_KEY: &str = "network.vrid";

/// A changed key. It has no `Debug`, because its values may be secrets.
pub struct KeyChange {
    /// See [`SiteKey::change_name`].
    pub name: String,
    pub effect: Effect,
    /// `None` if a serialised site leaves the key out.
    pub old: Option<String>,
    pub new: Option<String>,
}

/// What `cias-builder apply` sends to a node. Unlike TOML, JSON is invalid if its end is missing.
#[derive(Serialize, Deserialize)]
pub struct ApplyInput {
    /// The site file with its secrets and its hooks' files.
    pub text: String,
    /// The fingerprint of the SSH key with which the administrator has logged in.
    pub login_key: Option<String>,
}

/// What `cias site apply` has done, or would do. `cias-builder apply` of any release reads this.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ApplyReport {
    pub changed: bool,
    /// The work includes rebooting nodes.
    pub reboots: bool,
    /// The nodes whose reboot is left to the administrator.
    pub awaiting_reboot: Vec<String>,
    /// The node that reports is rebooting, and finishes the work afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub goes_on: bool,
    pub steps: Vec<String>,
    /// What the administrator has to see to.
    pub left: Vec<String>,
}

/// The changes from `old` to `new`. A change without a declared effect is an error.
pub fn between(old: &Site, new: &Site) -> Result<Vec<KeyChange>> {
    let old = values_by_key(old)?;
    let new = values_by_key(new)?;
    let added = new.keys().filter(|name| !old.contains_key(*name));

    let mut changes = Vec::new();
    for name in old.keys().chain(added) {
        if old.get(name) == new.get(name) {
            continue;
        }
        let key = SiteKey::find_by_change_name(name)
            .with_context(|| format!("{name} has no declared effect on a running cluster"))?;
        changes.push(KeyChange {
            name: name.clone(),
            effect: key.effect,
            old: old.get(name).cloned(),
            new: new.get(name).cloned(),
        });
    }
    Ok(changes)
}

/// The keys that a running cluster can never change, with their values after defaults. Of
/// `nodes.addresses`, only the start is such a value.
///
/// Servers of different releases compare these texts, so their spelling must never change.
pub fn unchangeable_values(site: &Site) -> Result<Vec<(&'static str, String)>> {
    let mut all = values_by_key(site)?;
    let mut values = Vec::new();
    for key in SITE_KEYS.iter().filter(|key| key.effect == Effect::Never) {
        let value = all.remove(key.path).or(key.default.map(str::to_owned));
        values.push((key.path, value.unwrap_or_default()));
    }

    let range_start = site.nodes.addresses.map(|range| range.first.to_string());
    values.push(("nodes.addresses", range_start.unwrap_or_default()));
    Ok(values)
}

/// The value of each key, secret or not.
fn values_by_key(site: &Site) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    let serialised = serde_json::to_value(site)?;
    for (section, value) in serialised.as_object().context("a site has sections")? {
        let Some(table) = value.as_object() else {
            all.insert(section.clone(), value.to_string());
            continue;
        };
        for (key, value) in table {
            all.insert(format!("{section}.{key}"), value.to_string());
        }
    }

    for (name, text) in SecretValues::of(site).compared {
        all.insert(name.to_owned(), text);
    }
    all.insert(VRID_KEY.to_owned(), virtual_router_id(site)?.to_string());
    Ok(all)
}
