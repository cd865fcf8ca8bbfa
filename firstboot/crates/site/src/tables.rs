//! The tables of Proxmox's installer, which accepts no other countries, keyboards or time zones
//! (docs/facts.md 3.3).

use std::collections::BTreeSet;

use super::LoadedSite;
use super::findings::Finding;

/// Where the table of countries and keyboards lies on the ISO.
pub const COUNTRY_TABLE_PATH: &str = "/proxmox/country.dat";

/// Where the table of time zones lies on the ISO.
pub const ZONE_TABLE_PATH: &str = "/usr/share/zoneinfo/zone.tab";

/// This time zone belongs to no country, so no table has it.
pub(super) const UTC: &str = "Etc/UTC";

const MAX_LISTED_NAMES: usize = 30;

/// From this similarity on (Jaro-Winkler), a name is suggested.
const SUGGESTION_THRESHOLD: f64 = 0.9;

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
pub struct KnownNames<'t> {
    /// Whose tables these are, for messages.
    pub source: &'static str,
    pub countries: BTreeSet<&'t str>,
    pub keyboards: BTreeSet<&'t str>,
    /// Without `Etc/UTC`.
    pub zones: BTreeSet<&'t str>,
}

impl LoadedSite {
    /// Returns a finding for each name that an installer with these tables would refuse.
    pub fn check_tables(&self, tables: &InstallerTables) -> Vec<Finding> {
        self.check_known_names(&KnownNames {
            source: "the image",
            countries: tables.countries().map(|(code, _)| code).collect(),
            keyboards: tables.keyboards().map(|(id, _)| id).collect(),
            zones: tables.zones().collect(),
        })
    }

    /// Returns a finding for each name that is not `known`, in the order of the file.
    pub fn check_known_names(&self, known: &KnownNames) -> Vec<Finding> {
        let general = &self.site.site;
        let mut findings = Vec::new();
        let mut check = |key: &str, found: &str, names: &BTreeSet<&str>, examples: &str| {
            if names.contains(found) {
                return;
            }

            let (line, column) = self.locations.of(key);
            let listed = || names.iter().copied().collect::<Vec<_>>().join(", ");
            let wanted = match names.len() {
                0..=MAX_LISTED_NAMES => format!("one that {} knows: {}", known.source, listed()),
                _ => format!("one that {} knows, such as {examples}", known.source),
            };
            let finding = Finding {
                file: self.file.clone(),
                line,
                column,
                key: key.to_owned(),
                found: format!("{found:?}"),
                wanted,
                nearest: closest_name(found, names),
            };
            // The known names may come from an untrusted image.
            findings.push(finding.escaped());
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
pub(super) fn closest_name(found: &str, names: &BTreeSet<&str>) -> Option<String> {
    let last_part = |name: &str| {
        name.rsplit(['/', '-'])
            .next()
            .unwrap_or_default()
            .to_lowercase()
    };
    let mut same_last_part = names
        .iter()
        .filter(|name| last_part(name) == last_part(found));
    let similarity = |name: &str| strsim::jaro_winkler(found, name);
    let similar = || {
        let best = names
            .iter()
            .max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
        best.filter(|name| similarity(name) >= SUGGESTION_THRESHOLD)
    };
    same_last_part
        .next()
        .or_else(similar)
        .map(|name| (*name).to_owned())
}
