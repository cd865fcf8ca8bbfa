//! The tables of Proxmox's installer, which accepts no other countries, keyboards or time zones
//! (docs/dev/facts.md 3.3).

use std::collections::BTreeSet;

use super::LoadedSite;
use super::findings::{Finding, Wording, display_path};
use super::reader::most_similar;
use super::shown::escape_invisible;

/// Where the table of countries and keyboards lies on the ISO.
pub const COUNTRY_TABLE_PATH: &str = "/proxmox/country.dat";

/// Where the table of time zones lies on the ISO.
pub const ZONE_TABLE_PATH: &str = "/usr/share/zoneinfo/zone.tab";

/// This time zone belongs to no country, so no table has it.
pub(super) const UTC: &str = "Etc/UTC";

const MAX_LISTED_NAMES: usize = 30;

/// From this similarity on (Jaro-Winkler), a name is suggested.
const SUGGESTION_THRESHOLD: f64 = 0.9;

/// The host of Debian's mirror for the country `code`, in the text of [`COUNTRY_TABLE_PATH`]. A
/// country without a mirror gets the first one in the table.
pub fn mirror_host<'a>(country_table: &'a str, code: &str) -> Option<&'a str> {
    let mut first = None;
    for line in country_table.lines() {
        match line.split(':').collect::<Vec<_>>()[..] {
            [_, _, _, "", ""] => {}
            [country, _, _, host, ""] if country == code => return Some(host),
            [_, _, _, host, ""] => first = first.or(Some(host)),
            _ => {}
        }
    }
    first
}

/// The installer's tables, as text.
#[derive(Clone, Debug)]
pub struct InstallerTables {
    /// [`COUNTRY_TABLE_PATH`]
    pub country: String,
    /// [`ZONE_TABLE_PATH`]
    pub zones: String,
}

impl InstallerTables {
    /// Name of the country with this code.
    pub fn country_name(&self, code: &str) -> Option<&str> {
        self.countries()
            .find_map(|(other, name)| (other == code).then_some(name))
    }

    /// Description of the keyboard with this id.
    pub fn keyboard(&self, id: &str) -> Option<&str> {
        self.keyboards()
            .find_map(|(other, description)| (other == id).then_some(description))
    }

    /// Whether the installer's system knows this time zone. The installer offers only those of the
    /// chosen country, and our front end types in the others.
    pub fn has_zone(&self, name: &str) -> bool {
        name == UTC || self.zones().any(|zone| zone == name)
    }

    /// The names in these tables.
    pub fn known_names(&self) -> KnownNames {
        KnownNames {
            source: "the image",
            countries: self.countries().map(|(code, _)| code.to_owned()).collect(),
            keyboards: self.keyboards().map(|(id, _)| id.to_owned()).collect(),
            zones: self.zones().map(str::to_owned).collect(),
        }
    }

    fn countries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.country
            .lines()
            .filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
                [code, name, _, _, ""] => Some((code, name)),
                _ => None,
            })
    }

    fn keyboards(&self) -> impl Iterator<Item = (&str, &str)> {
        self.country
            .lines()
            .filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
                ["map", id, description, _, _, _, _, ""] => Some((id, description)),
                _ => None,
            })
    }

    fn zones(&self) -> impl Iterator<Item = &str> {
        let lines = self.zones.lines().filter(|line| !line.starts_with('#'));
        lines.filter_map(|line| line.split_whitespace().nth(2))
    }
}

/// The names that a site may use.
#[derive(Debug)]
pub struct KnownNames {
    /// Whose tables these are, for messages.
    pub source: &'static str,
    pub countries: BTreeSet<String>,
    pub keyboards: BTreeSet<String>,
    /// Without `Etc/UTC`.
    pub zones: BTreeSet<String>,
}

impl KnownNames {
    /// Validates a time zone. `UTC` is short for `Etc/UTC`.
    pub fn timezone(&self, text: &str) -> Result<String, String> {
        if text == UTC || text.eq_ignore_ascii_case("UTC") {
            return Ok(UTC.to_owned());
        }
        let source = self.source;
        let wanted = format!("a time zone that {source} knows, such as America/New_York or UTC");
        one_of(text, &self.zones, wanted)
    }

    /// Validates a keyboard layout.
    pub fn keyboard(&self, text: &str) -> Result<String, String> {
        let wanted = format!("one of: {}", joined(&self.keyboards));
        one_of(text, &self.keyboards, wanted)
    }
}

/// Accepts one of `names`. The error is `wanted`, with a suggestion if there is a close match.
fn one_of(text: &str, names: &BTreeSet<String>, wanted: String) -> Result<String, String> {
    if names.contains(text) {
        return Ok(text.to_owned());
    }

    let wanted = match closest_name(text, names) {
        Some(name) => format!("{wanted}; did you mean {name}?"),
        None => wanted,
    };
    // The names may come from an untrusted image.
    Err(escape_invisible(&wanted))
}

fn joined(names: &BTreeSet<String>) -> String {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.join(", ")
}

impl LoadedSite {
    /// A finding about the key at `path`, such as `nodes.machine[0].mac`.
    pub fn finding(&self, path: &str, found: String, wanted: String) -> Finding {
        let (line, column) = self.locations.of(path);
        let finding = Finding {
            file: self.file.clone(),
            line,
            column,
            key: display_path(path),
            found,
            wanted,
            nearest: None,
            wording: Wording::Comparison,
        };
        finding.escaped()
    }

    /// As [`LoadedSite::finding`], where no values are compared. `problem` and `fix` are clauses.
    pub fn problem(&self, path: &str, problem: String, fix: String) -> Finding {
        Finding {
            wording: Wording::Problem,
            ..self.finding(path, problem, fix)
        }
    }

    /// Returns a finding for each name that is not `known`, in the order of the file.
    pub fn check_known_names(&self, known: &KnownNames) -> Vec<Finding> {
        let general = &self.site.site;
        let mut findings = Vec::new();
        let mut check = |key: &str, found: &str, names: &BTreeSet<String>, examples: &str| {
            if names.contains(found) {
                return;
            }

            let source = known.source;
            let wanted = match names.len() {
                0..=MAX_LISTED_NAMES => format!("one that {source} knows: {}", joined(names)),
                _ => format!("one that {source} knows, such as {examples}"),
            };
            findings.push(Finding {
                // The known names may come from an untrusted image.
                nearest: closest_name(found, names).map(|name| escape_invisible(&name)),
                ..self.finding(key, format!("{found:?}"), wanted)
            });
        };

        check(
            "site.country",
            &general.country,
            &known.countries,
            "de, gb or us",
        );
        check(
            "site.keyboard",
            &general.keyboard,
            &known.keyboards,
            "de, en-gb or en-us",
        );
        if general.timezone != UTC {
            check(
                "site.timezone",
                &general.timezone,
                &known.zones,
                "Europe/Berlin or Etc/UTC",
            );
        }
        findings.sort_by_key(|finding| (finding.line, finding.column));
        findings
    }
}

/// The name that was probably meant: one with the same last part, as Europe/Berlin for Asia/Berlin
/// and en-us for us, or else the most similar one.
fn closest_name(found: &str, names: &BTreeSet<String>) -> Option<String> {
    let last_part = |name: &str| {
        let (_, last) = name.rsplit_once(['/', '-']).unwrap_or(("", name));
        last.to_lowercase()
    };
    let same_last_part = names
        .iter()
        .map(String::as_str)
        .find(|name| last_part(name) == last_part(found));
    let similar = || {
        most_similar(
            found,
            names.iter().map(String::as_str),
            SUGGESTION_THRESHOLD,
        )
    };
    same_last_part.or_else(similar).map(str::to_owned)
}
