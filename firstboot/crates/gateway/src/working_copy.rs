//! The copy of `router.toml` that the user edits. Its first line names the version it was made
//! from, so that applying it never silently undoes a newer change.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

use super::version_store::{ConfigVersion, VersionStore};
use super::{ROUTER_TOML_PATH, store};

const HEADER_PREFIX: &str = "# cias: version ";

/// The version `number`, or the newest, as a working copy that can be edited and applied.
pub fn text_for_editing(root: &Sysroot, number: Option<u64>) -> Result<String> {
    let version = match number {
        Some(number) => VersionStore::preferred(root).get_requested(number)?,
        None => store::require_newest(root)?,
    };
    Ok(with_header(&version))
}

fn with_header(version: &ConfigVersion) -> String {
    format!(
        "{HEADER_PREFIX}{}. After an edit run `cias gateway apply`.\n{}",
        version.number, version.text
    )
}

/// Splits a working copy into the version it was made from and the text after the header line.
pub(super) fn split_header(text: &str) -> (Option<u64>, &str) {
    let split = || {
        let (line, rest) = text.strip_prefix(HEADER_PREFIX)?.split_once('\n')?;
        Some((Some(line.split('.').next()?.parse().ok()?), rest))
    };
    split().unwrap_or((None, text))
}

/// Updates the working copy to this machine's newest version, unless the user has edited it.
pub(super) fn refresh(root: &Sysroot) -> Result<()> {
    let versions = VersionStore::local(root);
    let Some(newest) = versions.newest()? else {
        return Ok(());
    };

    let path = root.path(ROUTER_TOML_PATH);
    if let Some(found) = files::read_editable(&path)? {
        let found = cias_site::decode::decode(&files::encode_lossless(&found)).text;
        match split_header(&found) {
            (_, text) if text == newest.text => {}
            (None, _) => return Ok(()),
            (Some(number), text) => match versions.get(number) {
                Ok(origin) if origin.text == text => {}
                Ok(_) => return Ok(()),
                // Its version is gone, so there is no way to tell whether the copy was edited.
                Err(_) => files::rename(&path, &path.with_extension("toml.old"))?,
            },
        }
    }

    files::write_if_changed(&path, with_header(&newest), 0o644)?;
    Ok(())
}
