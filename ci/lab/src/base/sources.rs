//! This machine's own package sources, in the form of a `packages.toml`. The lab's code names no
//! mirror.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

/// One archive that apt knows here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AptSource {
    uri: String,
    suite: String,
    components: Vec<String>,
    /// The file named by `Signed-By`.
    key: Option<String>,
}

/// Reads a source list of apt: deb822 stanzas, or one source a line. Sources without components are
/// left out.
pub(crate) fn parse(text: &str) -> Vec<AptSource> {
    let uncommented: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect();
    if uncommented.iter().any(|line| line.starts_with("URIs:")) {
        return uncommented
            .join("\n")
            .split("\n\n")
            .flat_map(parse_stanza)
            .collect();
    }
    uncommented
        .into_iter()
        .filter_map(parse_one_line_entry)
        .collect()
}

fn parse_stanza(text: &str) -> Vec<AptSource> {
    let fields: BTreeMap<&str, Vec<&str>> = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.trim(), value.split_whitespace().collect()))
        .collect();
    let values_of = |name: &str| fields.get(name).cloned().unwrap_or_default();
    if !values_of("Types").contains(&"deb") || values_of("Enabled") == ["no"] {
        return Vec::new();
    }

    let key = values_of("Signed-By")
        .first()
        .filter(|key| key.starts_with('/'))
        .map(|key| (*key).to_owned());
    let components: Vec<String> = values_of("Components")
        .into_iter()
        .map(str::to_owned)
        .collect();
    let source = |uri: &str, suite: &str| AptSource {
        uri: uri.to_owned(),
        suite: suite.to_owned(),
        components: components.clone(),
        key: key.clone(),
    };

    let uris = values_of("URIs");
    let all = uris.iter().flat_map(|uri| {
        values_of("Suites")
            .into_iter()
            .map(|suite| source(uri, suite))
    });
    all.filter(|source| !source.components.is_empty()).collect()
}

/// `deb [option=value ...] URI SUITE COMPONENT ...`
fn parse_one_line_entry(text: &str) -> Option<AptSource> {
    let rest = text.trim().strip_prefix("deb ")?.trim_start();
    let (options, rest) = match rest.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => ("", rest),
    };
    let key = options
        .split_whitespace()
        .find_map(|option| option.strip_prefix("signed-by="));

    let mut words = rest.split_whitespace().map(str::to_owned);
    let uri = words.next()?;
    let suite = words.next()?;
    let components: Vec<String> = words.collect();
    let key = key.map(str::to_owned);
    if components.is_empty() {
        return None;
    }
    Some(AptSource {
        uri,
        suite,
        components,
        key,
    })
}

/// Deb822 stanzas for the Debian release `wanted`, from the same mirrors as the `sources` of the
/// release `own`.
pub(crate) fn for_release(sources: &[AptSource], own: &str, wanted: &str) -> String {
    let stanza = |source: &AptSource| {
        let pocket = source.suite.strip_prefix(own)?;
        ["", "-updates", "-security"].contains(&pocket).then(|| {
            format!(
                "Types: deb\nURIs: {}\nSuites: {wanted}{pocket}\nComponents: main\n\
                 Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg\n",
                source.uri
            )
        })
    };
    let stanzas: Vec<String> = sources.iter().filter_map(stanza).collect();
    stanzas.join("\n")
}

/// A `packages.toml` for a profile and extra `packages`. `default_keys` are for sources that name
/// no key. `allow_expired` accepts outdated archives, for a machine whose apt does the same.
pub(crate) fn packages_toml(
    sources: &[AptSource],
    default_keys: &[String],
    (profile, packages): (Option<&str>, &[&str]),
    allow_expired: bool,
) -> Result<String> {
    let mut document = DocumentMut::new();
    document["schema"] = value(1);
    if let Some(profile) = profile {
        document["profile"] = value(profile);
    }
    document["packages"] = value(packages.iter().copied().collect::<Array>());

    let mut array = ArrayOfTables::new();
    for (number, source) in sources.iter().enumerate() {
        let AptSource {
            uri,
            suite,
            components,
            key,
        } = source;
        let mut table = Table::new();
        table["name"] = value(format!("debian-{}", number + 1));
        table["uri"] = value(uri);
        table["suite"] = value(suite);
        table["components"] = value(components.iter().collect::<Array>());
        let keys = key.as_ref().map_or(default_keys, std::slice::from_ref);
        table["keys"] = value(keys.iter().collect::<Array>());
        table["allow_expired"] = value(allow_expired);
        array.push(table);
    }

    array
        .get(0)
        .context("/etc/apt names no package source of Debian")?;
    document["source"] = Item::ArrayOfTables(array);
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(uri: &str, suite: &str, components: &[&str], key: Option<&str>) -> AptSource {
        let components = components.iter().map(|&name| name.to_owned()).collect();
        AptSource {
            uri: uri.into(),
            suite: suite.into(),
            components,
            key: key.map(str::to_owned),
        }
    }

    #[test]
    fn both_forms_of_a_list_are_read() {
        let stanzas = "Types: deb\n# a comment\nURIs: http://mirror.example.com/debian\nSuites: bookworm bookworm-updates\n\
                       Components: main\nSigned-By: /usr/share/keyrings/debian.gpg\n\n\
                       Types: deb-src\nURIs: http://mirror.example.com/debian\nSuites: bookworm\nComponents: main\n\n\
                       Types: deb\nEnabled: no\nURIs: http://other.example.com\nSuites: a\nComponents: b\n";
        let key = Some("/usr/share/keyrings/debian.gpg");
        let uri = "http://mirror.example.com/debian";
        let wanted = [
            source(uri, "bookworm", &["main"], key),
            source(uri, "bookworm-updates", &["main"], key),
        ];
        assert_eq!(parse(stanzas), wanted);
        let lines = "# deb http://mirror.example.com/debian bookworm main\n\
                     deb [arch=amd64 signed-by=/usr/share/keyrings/debian.gpg] http://mirror.example.com/debian bookworm main contrib\n\
                     deb-src http://mirror.example.com/debian bookworm main\ndeb file:///srv ./\n";
        assert_eq!(
            parse(lines),
            [source(uri, "bookworm", &["main", "contrib"], key)]
        );
    }

    #[test]
    fn another_release_comes_from_the_same_mirrors() {
        let uri = "http://mirror.example.com/debian";
        let own = [
            "bookworm",
            "bookworm-backports",
            "bookworm-security",
            "tools",
        ]
        .map(|suite| source(uri, suite, &["main", "contrib"], None));
        let key = Some("/usr/share/keyrings/debian-archive-keyring.gpg");
        assert_eq!(
            parse(&for_release(&own, "bookworm", "trixie")),
            ["trixie", "trixie-security"].map(|suite| source(uri, suite, &["main"], key))
        );
    }

    #[test]
    fn the_builder_accepts_the_generated_file() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key.asc");
        std::fs::write(&key, "-----BEGIN PGP PUBLIC KEY BLOCK-----\n").unwrap();
        let keys = [key.display().to_string()];
        let sources = [
            source(
                "http://mirror.example.com/debian",
                "bookworm",
                &["main"],
                Some(&keys[0]),
            ),
            source(
                "http://mirror.example.com/debian-security",
                "bookworm-security",
                &["main"],
                None,
            ),
        ];
        let path = directory.path().join("packages.toml");
        for profile in [None, Some("lab")] {
            let asked = packages_toml(&sources, &keys, (profile, &["ethtool"]), true).unwrap();
            std::fs::write(&path, asked).unwrap();
            let found = cias_builder::payload::request::load(&path, "x").unwrap();
            assert_eq!((found.sources.len(), found.packages.len()), (2, 1));
            assert_eq!(found.profile.as_deref(), profile);
            assert!(
                found
                    .sources
                    .iter()
                    .all(|source| source.allow_expired && source.keys == [key.clone()])
            );
        }
        assert!(packages_toml(&[], &keys, (None, &["ethtool"]), false).is_err());
    }
}
