//! The copy of `router.toml` that the user edits. Its first line names the version it was made from,
//! so that applying it never silently undoes a newer change.

use anyhow::Result;

use super::shelf::{Shelf, Version};
use super::{FILE, store};
use cias_host::files;
use cias_host::system::Sysroot;

const MARK: &str = "# cias: version ";

/// The version `number`, or the newest, as a working copy that can be edited and applied.
pub fn shown(root: &Sysroot, number: Option<u64>) -> Result<String> {
    let versions = Shelf::best(root);
    match number {
        None => versions
            .newest()?
            .as_ref()
            .map(marked)
            .ok_or_else(store::none),
        Some(number) if versions.numbers().contains(&number) => Ok(marked(&versions.get(number)?)),
        Some(number) => Err(store::unknown(&format!("no version {number}"))),
    }
}

fn marked(version: &Version) -> String {
    format!(
        "{MARK}{}. After an edit run `cias gateway apply`.\n{}",
        version.number, version.text
    )
}

/// Splits a working copy into the version it was made from and the text after the header line.
pub(super) fn unmarked(text: &str) -> (Option<u64>, &str) {
    let split = || {
        let (line, rest) = text.strip_prefix(MARK)?.split_once('\n')?;
        Some((Some(line.split('.').next()?.parse().ok()?), rest))
    };
    split().unwrap_or((None, text))
}

/// Updates the working copy to this machine's newest version, unless the user has edited it.
pub(super) fn refresh(root: &Sysroot) -> Result<()> {
    let versions = Shelf::own(root);
    let Some(newest) = versions.newest()? else {
        return Ok(());
    };

    let path = root.path(FILE);
    if let Some(found) = files::edited(&path)? {
        let found = cias_site::decode::decode(&files::encoded(&found)).text;
        match unmarked(&found) {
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

    files::write_if_changed(&path, marked(&newest), 0o644)?;
    Ok(())
}
