//! Tells whether an earlier release can read a site file.

use anyhow::{Context, Result};
use toml_edit::{DocumentMut, Item};

use super::{SiteKey, widened};

/// The parts of a version such as 0.2.0, for comparisons.
pub fn version_numbers(version: &str) -> Option<Vec<u32>> {
    version.split('.').map(|part| part.parse().ok()).collect()
}

/// The keys of `site_toml` that `release` does not know, or whose value it refuses.
pub fn keys_newer_than(site_toml: &str, release: &[u32]) -> Result<Vec<String>> {
    // The parser's error would quote the line, which may hold a secret.
    let site: DocumentMut = site_toml
        .parse()
        .ok()
        .context("the site file is not TOML")?;
    let mut keys = newer_keys(site.as_item(), "", release);
    keys.dedup();
    Ok(keys)
}

/// The same for `item`, which is at the dotted `path`.
fn newer_keys(item: &Item, path: &str, release: &[u32]) -> Vec<String> {
    let is_newer = |first: Option<&str>| first.and_then(version_numbers).as_deref() > Some(release);
    let value = item
        .as_value()
        .filter(|value| !value.is_array() && !value.is_inline_table());
    if is_newer(SiteKey::find(path).and_then(|key| key.first_release))
        || is_newer(value.and_then(|value| widened::first_release_of_value(path, value)))
    {
        return vec![path.to_owned()];
    }

    let mut keys = Vec::new();
    if let Some(table) = item.as_table_like() {
        for (name, inner) in table.iter() {
            let path = format!("{path}.{name}");
            keys.extend(newer_keys(inner, path.trim_start_matches('.'), release));
        }
    }
    for inner in (0..usize::MAX).map_while(|index| item.get(index)) {
        keys.extend(newer_keys(inner, path, release));
    }
    keys
}
