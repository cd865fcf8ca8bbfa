//! The copy of `router.toml` that a person edits. Its first line says from which version it was made, so that
//! an edit never undoes a newer change unseen.

use anyhow::Result;

use super::shelf::{Shelf, Version};
use super::{FILE, store};
use cias_host::files;
use cias_host::system::Sysroot;

const MARK: &str = "# cias: version ";

/// The text of the version `number`, or of the newest, as a person may edit and apply it.
pub fn shown(root: &Sysroot, number: Option<u64>) -> Result<String> {
    let shelf = Shelf::best(root);
    match number {
        None => shelf.newest()?.as_ref().map(marked).ok_or_else(store::none),
        Some(number) if shelf.numbers().contains(&number) => Ok(marked(&shelf.get(number)?)),
        Some(number) => Err(store::unknown(&format!("no version {number}"))),
    }
}

/// The version's text behind that first line.
fn marked(version: &Version) -> String {
    format!(
        "{MARK}{}. After an edit run `cias gateway apply`.\n{}",
        version.number, version.text
    )
}

/// The version that a text was made from, and the text without that line.
pub(super) fn unmarked(text: &str) -> (Option<u64>, &str) {
    let split = || {
        let (line, rest) = text.strip_prefix(MARK)?.split_once('\n')?;
        Some((Some(line.split('.').next()?.parse().ok()?), rest))
    };
    split().unwrap_or((None, text))
}

/// Makes the copy that of the machine's newest version, unless a person has edited it.
pub(super) fn refresh(root: &Sysroot) -> Result<()> {
    let shelf = Shelf::own(root);
    let Some(newest) = shelf.newest()? else {
        return Ok(());
    };
    let path = root.path(FILE);
    if let Some(found) = files::edited(&path)? {
        let found = cias_site::decode::decode(&files::encoded(&found)).text;
        match unmarked(&found) {
            (_, text) if text == newest.text => {}
            (None, _) => return Ok(()),
            (Some(number), text) => match shelf.get(number) {
                Ok(origin) if origin.text == text => {}
                Ok(_) => return Ok(()),
                // Nobody can tell any more whether it was edited.
                Err(_) => files::rename(&path, &path.with_extension("toml.old"))?,
            },
        }
    }
    files::write_if_changed(&path, marked(&newest), 0o644).map(drop)
}
