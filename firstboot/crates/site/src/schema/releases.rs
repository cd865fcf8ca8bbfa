//! Tells whether an earlier release can read a site file.

use anyhow::{Context, Result};
use toml_edit::{DocumentMut, Item};

use super::SiteKey;

/// Which keys and values the releases before this one refuse is not recorded, so none of them may
/// be given a site file.
pub const OLDEST_RELEASE: &str = "0.5.0";

/// Whether `release` came before [`OLDEST_RELEASE`].
pub fn is_too_old(release: &[u32]) -> bool {
    Some(release) < version_numbers(OLDEST_RELEASE).as_deref()
}

/// The parts of a version such as 0.2.0, for comparisons.
pub fn version_numbers(version: &str) -> Option<Vec<u32>> {
    version.split('.').map(|part| part.parse().ok()).collect()
}

/// The keys of `site_toml` that `release` does not know, unless it [`is_too_old`].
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
    let first_release = SiteKey::find(path).and_then(|key| key.first_release);
    if first_release.and_then(version_numbers).as_deref() > Some(release) {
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
