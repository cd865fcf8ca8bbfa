//! The defaults that release 0.6.0 has changed.
//!
//! A site file of 0.5.0 does not name these keys, and must not change its meaning on one node after
//! another. So an upgraded node *keeps* the former defaults until the cluster writes the new values
//! into its file, which both releases then read alike.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use toml_edit::{DocumentMut, Item, Value};

use crate::findings::Findings;
use crate::reader::TableReader;
use crate::{RestoreTime, Site, SystemFilesystem, read};

/// A file with this line keeps the former defaults. To 0.5.0 it is a comment.
pub const KEEPING_LINE: &str = "# cias: keys that are left out keep the defaults of release 0.5.0";

/// The only key whose new default can cut off something that is in use.
pub const CLOSED_KEY: &str = "moosefs.closed";

struct FormerDefault {
    key: &'static str,
    /// As TOML.
    value: &'static str,
    restore: fn(&mut Site),
}

const fn former(key: &'static str, value: &'static str, restore: fn(&mut Site)) -> FormerDefault {
    FormerDefault {
        key,
        value,
        restore,
    }
}

#[rustfmt::skip]
const FORMER_DEFAULTS: [FormerDefault; 9] = [
    former("backup.guests", "\"0 2 * * 7\"", |site| site.backup.guests = "0 2 * * 7".into()),
    former("disks.first_setup_only", "false", |site| site.disks.first_setup_only = false),
    former("guests.restore_minutes", "\"auto\"", |site| site.guests.restore_minutes = RestoreTime::Auto),
    former("install.filesystem", "\"ext3\"", |site| site.install.filesystem = SystemFilesystem::Ext3),
    former(CLOSED_KEY, "false", |site| site.moosefs.closed = None),
    former("power.ups_only", "false", |site| site.power.ups_only = false),
    former("role.allow_small_master", "false", |site| site.role.allow_small_master = false),
    former("role.wait_for_lan", "false", |site| site.role.wait_for_lan = false),
    former("watch.minutes", "30", |site| site.watch.minutes = 30),
];

/// A key that a file leaves out, and for which the two releases take different values.
#[derive(Debug)]
pub struct ChangedDefault {
    pub key: &'static str,
    /// Both values are TOML.
    pub former: &'static str,
    pub new: String,
}

/// The package's `preinst` creates this file beside the site file when it replaces 0.5.0. It stands
/// for the [`KEEPING_LINE`], because a change of the site file would restart the old daemons.
pub fn upgrade_marker(site_file: &Path) -> PathBuf {
    site_file.with_extension("toml.from-0.5.0")
}

/// Whether the program of this `version` has the former defaults.
pub fn is_former_release(version: &str) -> bool {
    crate::schema::releases::version_numbers(version).is_some_and(|it| it < vec![0, 6])
}

pub fn has_changed(key: &str) -> bool {
    FORMER_DEFAULTS.iter().any(|former| former.key == key)
}

pub fn are_kept(text: &str) -> bool {
    text.lines().any(|line| line == KEEPING_LINE)
}

/// `text` with the meaning that it has for 0.5.0.
pub fn keep(text: &str) -> String {
    if are_kept(text) || left_out(text).is_empty() {
        return text.to_owned();
    }
    format!("{text}\n{KEEPING_LINE}\n")
}

/// Gives `site` the former defaults, if its file `text` keeps them.
pub(crate) fn restore(site: &mut Site, text: &str, findings: &Findings) {
    if !are_kept(text) {
        return;
    }
    for former in FORMER_DEFAULTS {
        if !findings.is_set(former.key) {
            (former.restore)(site);
        }
    }
}

/// The changed defaults on which `text` relies; none if it is not TOML.
pub fn left_out(text: &str) -> Vec<ChangedDefault> {
    let findings = Findings::new("", text);
    let Some(document) = findings.parse() else {
        return Vec::new();
    };
    let site = read::site(&TableReader::root(document.as_table(), &findings), None);
    let values = serde_json::to_value(site).unwrap_or_default();

    let change = |former: &FormerDefault| {
        let (section, name) = former.key.split_once('.')?;
        // JSON spells these flags, numbers and words as TOML does.
        let new = values[section].get(name)?.to_string();
        (new != former.value && !findings.is_set(former.key)).then_some(ChangedDefault {
            key: former.key,
            former: former.value,
            new,
        })
    };
    FORMER_DEFAULTS.iter().filter_map(change).collect()
}

/// `text` with the new values of the `changes` written out. The [`KEEPING_LINE`] goes with the last.
pub fn write_out(text: &str, changes: &[ChangedDefault]) -> Result<String> {
    // The parser's error would quote the line, which may hold a secret.
    let mut document: DocumentMut = text.parse().ok().context("the site file is not TOML")?;
    for change in changes {
        let (section, name) = change.key.split_once('.').context("a key has a section")?;
        let table = document.entry(section).or_insert_with(toml_edit::table);
        table[name] = Item::Value(change.new.parse::<Value>()?);
    }

    let text = document.to_string();
    if !left_out(&text).is_empty() {
        return Ok(text);
    }
    let lines = text.split_inclusive('\n');
    Ok(lines.filter(|it| it.trim_end() != KEEPING_LINE).collect())
}

/// ONLY-FOR-0.5.0: `text` in a form that means the same to that release.
pub fn for_both_releases(text: &str) -> Result<String> {
    if are_kept(text) {
        return Ok(text.to_owned());
    }
    write_out(text, &left_out(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::example;
    use crate::{changes, from_text};

    /// A site for which each of the defaults has changed.
    fn behind_a_router() -> String {
        example() + "[network]\ngateway = '10.0.0.1'\n"
    }

    fn differing_keys(old: &str, new: &str) -> Vec<String> {
        let changes = changes::between(&from_text(old).unwrap(), &from_text(new).unwrap());
        changes.unwrap().into_iter().map(|it| it.name).collect()
    }

    #[test]
    fn a_file_that_keeps_the_former_defaults_means_what_their_values_say() {
        let text = behind_a_router();
        let mut changes = left_out(&text);
        assert_eq!(changes.len(), FORMER_DEFAULTS.len());
        for change in &mut changes {
            change.new = change.former.to_owned();
        }

        let explicit = write_out(&text, &changes).unwrap();
        // Only the doctor tells storage that is still open from one that is open on purpose.
        assert_eq!(differing_keys(&keep(&text), &explicit), [CLOSED_KEY]);
        assert!(!from_text(&keep(&text)).unwrap().moosefs.is_closed());
        assert_eq!(keep(&explicit), explicit);
    }

    #[test]
    fn the_new_values_are_written_out_in_steps_and_spare_the_keys_that_are_set() {
        let text = format!(
            "power = {{ ups_only = false }}\nwatch = {{}}\nrole.priority = 7\n{}",
            behind_a_router()
        );
        let kept = keep(&text);
        let mut harmless = left_out(&kept);
        harmless.retain(|change| change.key != CLOSED_KEY);

        let half = write_out(&kept, &harmless).unwrap();
        assert_eq!(differing_keys(&half, &text), [CLOSED_KEY]);
        assert_eq!(for_both_releases(&half).unwrap(), half);

        let whole = write_out(&half, &left_out(&half)).unwrap();
        assert!(!are_kept(&whole) && differing_keys(&whole, &text).is_empty());
        assert!(!from_text(&whole).unwrap().power.ups_only);
    }

    #[test]
    fn a_new_file_means_the_same_to_both_releases_once_it_is_written_out() {
        for more in [
            "",
            "[proxmox]\nversion = '3.2'\n",
            "[moosefs]\nenable = false\n",
        ] {
            let text = behind_a_router() + more;
            let as_former = format!("{}{KEEPING_LINE}\n", for_both_releases(&text).unwrap());
            assert_eq!(differing_keys(&text, &as_former), [""; 0], "{more}");
        }
    }
}
