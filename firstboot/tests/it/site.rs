//! The site files in `tests/site`: each gives exactly its expected findings or its expected site.

mod network;
mod secret_sources;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cias_host::testing::sweep;
use cias_site::schema::SITE_KEYS;
use cias_site::tables::InstallerTables;
use cias_site::{Finding, LoadedSite, Site, changes};
use serde_json::{Value, json};

/// A site file, and how it is read.
struct Case {
    name: String,
    /// `tables`, `mode` or `mode2`; see INDEX and bad.txt.
    flags: String,
    site_file: Vec<u8>,
    secrets_file: Vec<u8>,
}

fn cases_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/site")
}

fn read(name: &str) -> String {
    fs::read_to_string(cases_dir().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Parses a case's line into its name and how it is read. The third field, a description, must
/// exist.
fn fields(line: &str) -> (String, String) {
    let fields: Vec<&str> = line.split('|').map(str::trim).collect();
    assert!(fields.len() == 3 && !fields[2].is_empty(), "{line}");
    (fields[0].to_owned(), fields[1].to_owned())
}

/// The cases that are accepted.
fn good_cases() -> Vec<Case> {
    let index = read("INDEX");
    let case = |line: &str| {
        let (name, flags) = fields(line);
        let own = fs::read(cases_dir().join(format!("{name}.secrets.toml")));
        let secrets_file = own.unwrap_or_else(|_| read("secrets.toml").into_bytes());
        Case {
            site_file: fs::read(cases_dir().join(format!("{name}.toml"))).unwrap(),
            secrets_file,
            name,
            flags,
        }
    };
    index
        .lines()
        .filter(|line| line.starts_with("good/"))
        .map(case)
        .collect()
}

/// The cases of `bad.txt`, each with the range of its expected findings in `text`.
fn bad_cases(text: &str) -> Vec<(Case, Range<usize>)> {
    let starts: Vec<usize> = text.match_indices("\n=== ").map(|(at, _)| at + 1).collect();
    let head: String = text[..starts[0]]
        .lines()
        .filter_map(|line| Some(line.strip_prefix("#     ")?.to_owned() + "\n"))
        .collect();
    let ends = starts.iter().skip(1).copied().chain([text.len()]);
    let case = |(start, end): (usize, usize)| {
        let (title, rest) = text[start + 4..end].split_once('\n').unwrap();
        let (name, flags) = fields(title);
        let (body, findings) = rest
            .split_once("--- findings\n")
            .unwrap_or_else(|| panic!("{name}: no findings"));
        let (site_file, own) = body
            .split_once("--- secrets.toml\n")
            .map_or((body, None), |(site_file, own)| (site_file, Some(own)));
        let site_file = if flags.contains("whole") {
            site_file.to_owned()
        } else {
            head.clone() + site_file
        };
        let site_file = if flags.contains("bytes") {
            unescape_bytes(&site_file)
        } else {
            site_file.into_bytes()
        };
        let secrets_file = own
            .map_or_else(|| read("secrets.toml"), str::to_owned)
            .into_bytes();
        (
            Case {
                name,
                flags,
                site_file,
                secrets_file,
            },
            end - findings.len()..end - findings.len() + findings.trim_end().len(),
        )
    };
    starts.iter().copied().zip(ends).map(case).collect()
}

/// Decodes `\xNN` as that byte; a backslash at the end of a line joins it with the next.
fn unescape_bytes(text: &str) -> Vec<u8> {
    let text = text.replace("\\\n", "");
    let mut parts = text.split("\\x");
    let mut all = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        all.push(u8::from_str_radix(&part[..2], 16).unwrap());
        all.extend(&part.as_bytes()[2..]);
    }
    all
}

/// Writes a case's files to a new directory, with their modes, and loads them as the programs do.
fn load_case(case: &Case) -> Result<LoadedSite, Vec<Finding>> {
    let work = tempfile::tempdir().unwrap();
    let put = |bytes: &[u8], to: &str, is_world_readable: bool| {
        let to = work.path().join(to);
        fs::write(&to, bytes).unwrap();
        fs::set_permissions(
            &to,
            Permissions::from_mode(if is_world_readable { 0o644 } else { 0o600 }),
        )
        .unwrap();
        to
    };
    let has = |word: &str| case.flags.split(' ').any(|found| found == word);
    put(&case.secrets_file, "secrets.toml", has("mode2"));

    // The site file may be world-readable if its secrets are in the secrets file.
    let site_file = put(&case.site_file, "site.toml", has("mode") || has("mode2"));
    let tables = InstallerTables {
        country: fs::read_to_string(cases_dir().join("country.dat")).unwrap(),
        zones: fs::read_to_string(cases_dir().join("zone.tab")).unwrap(),
    };
    let result = cias_site::validate_site(&site_file)
        .unwrap()
        .and_then(|loaded| {
            let findings = if has("tables") {
                loaded.check_known_names(&tables.known_names())
            } else {
                Vec::new()
            };
            if findings.is_empty() {
                Ok(loaded)
            } else {
                Err(findings)
            }
        });
    let strip = |text: String| text.replace(&format!("{}/", work.path().display()), "");
    let result = result.map(|mut loaded| {
        loaded.warnings = loaded.warnings.into_iter().map(strip).collect();
        loaded
    });
    result.map_err(|findings| {
        let strip = |mut finding: Finding| {
            for text in [&mut finding.file, &mut finding.found, &mut finding.wanted] {
                *text = strip(std::mem::take(text));
            }
            finding
        };
        findings.into_iter().map(strip).collect()
    })
}

/// An empty result has no file.
fn assert_matches_fixture(name: &str, found: &str) {
    let file = &cases_dir().join(name);
    if rewrites_fixtures() {
        fs::write(file, found).unwrap();
        if found.is_empty() {
            fs::remove_file(file).unwrap();
        }
    }
    let wanted = fs::read_to_string(file).unwrap_or_default();
    assert_eq!(found, wanted, "{}", file.display());
}

/// Whether the expected results are to be rewritten.
fn rewrites_fixtures() -> bool {
    std::env::var_os("CIAS_WRITE_FIXTURES").is_some()
}

#[test]
fn every_bad_site_gives_exactly_its_findings() {
    let mut text = read("bad.txt");
    // Backwards, so that rewriting one case does not shift the ranges of the remaining ones.
    for (case, range) in bad_cases(&text).into_iter().rev() {
        let findings = load_case(&case)
            .err()
            .unwrap_or_else(|| panic!("{} passes", case.name));
        let found = findings
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n");
        if rewrites_fixtures() {
            text.replace_range(range, &found);
        } else {
            assert_eq!(found, text[range], "{}", case.name);
        }
    }

    if rewrites_fixtures() {
        fs::write(cases_dir().join("bad.txt"), text).unwrap();
    }
}

/// The site that sets only the required keys.
fn least_site() -> Site {
    let least = good_cases()
        .into_iter()
        .find(|case| case.name == "good/least");
    load_case(&least.unwrap()).unwrap().site
}

/// The parts of `value` that differ from `default`. A list counts as one value.
fn difference(default: Option<&Value>, value: &Value) -> Option<Value> {
    match (default, value) {
        _ if default == Some(value) => None,
        (Some(Value::Object(defaults)), Value::Object(fields)) => {
            let lost = defaults.keys().filter(|name| !fields.contains_key(*name));
            let lost = lost.map(|name| (name.clone(), json!("(missing)")));
            let changed = fields.iter().filter_map(|(name, field)| {
                Some((name.clone(), difference(defaults.get(name), field)?))
            });
            Some(changed.chain(lost).collect())
        }
        _ => Some(value.clone()),
    }
}

#[test]
fn every_good_site_is_read_as_it_is_meant() {
    let defaults = json!(least_site());
    assert_matches_fixture("defaults.json", &format!("{defaults:#}\n"));

    for case in good_cases() {
        let name = &case.name;
        let loaded = load_case(&case).unwrap_or_else(|findings| panic!("{name}: {findings:#?}"));
        let changed = difference(Some(&defaults), &json!(loaded.site));
        let json = changed.map_or(String::new(), |changed| format!("{changed:#}\n"));
        assert_matches_fixture(&format!("{name}.json"), &json);

        let warnings: String = loaded
            .warnings
            .into_iter()
            .map(|line| line + "\n")
            .collect();
        assert_matches_fixture(&format!("{name}.warnings"), &warnings);
    }
}

/// A key fails here if no good site sets it, or if `cias site apply` would not notice its change.
#[test]
fn a_change_of_each_declared_key_is_noticed() {
    let least = least_site();
    let mut unnoticed: BTreeSet<&str> = SITE_KEYS.iter().map(|key| key.change_name).collect();
    // No node has a secrets file, and the licence is accepted in every valid site.
    unnoticed.remove("site.secrets_file");
    unnoticed.remove("install.accept_eula");

    for case in good_cases() {
        for change in changes::between(&least, &load_case(&case).unwrap().site).unwrap() {
            unnoticed.remove(change.name.as_str());
        }
    }
    assert_eq!(unnoticed, BTreeSet::new());
}

#[test]
fn a_merged_site_needs_no_second_file_and_has_the_same_values() {
    for case in good_cases() {
        let loaded = load_case(&case).unwrap();
        let merged = cias_site::from_text(&loaded.text).unwrap();
        assert_eq!(
            serde_json::to_string(&merged).unwrap(),
            serde_json::to_string(&loaded.site).unwrap(),
            "{}",
            case.name
        );
        assert_eq!(
            merged.secrets.join_key, loaded.site.secrets.join_key,
            "{}",
            case.name
        );
        assert_eq!(
            merged.site.root_password_hash, loaded.site.site.root_password_hash,
            "{}",
            case.name
        );
    }
}

#[test]
fn no_secret_is_ever_shown() {
    let secrets = read("secrets.toml");
    let values = secrets
        .split(['"', '\n'])
        .filter(|part| part.len() >= 8 && !part.contains([' ', '=', '[']));
    let values: Vec<&str> = values
        .filter(|part| !part.contains("AAAAE2VjZHNh"))
        .collect();
    assert!(values.len() > 6, "{values:?}");

    let mut shown = vec![("defaults.json".to_owned(), read("defaults.json"))];
    for file in fs::read_dir(cases_dir().join("good")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|ending| ending != "toml") {
            shown.push((
                path.display().to_string(),
                fs::read_to_string(&path).unwrap(),
            ));
        }
    }

    let text = read("bad.txt");
    shown.extend(
        bad_cases(&text)
            .into_iter()
            .map(|(case, range)| (case.name, text[range].to_owned())),
    );

    for (name, text) in shown {
        for value in values.iter().chain(&["hunter2", "$y$j9T"]) {
            assert!(!text.contains(value), "{value} in {name}");
        }
    }
}

#[test]
fn every_site_is_listed_once_and_no_file_is_left_over() {
    let text = read("bad.txt");
    let refused: Vec<String> = bad_cases(&text)
        .into_iter()
        .map(|(case, _)| case.name)
        .collect();
    let accepted: Vec<String> = good_cases().into_iter().map(|case| case.name).collect();

    for listed in [&refused, &accepted] {
        assert!(
            listed.is_sorted_by(|a, b| a < b),
            "in order, and each name once: {listed:?}"
        );
    }
    let present: BTreeSet<String> = fs::read_dir(cases_dir().join("good"))
        .unwrap()
        .map(|file| format!("good/{}", file.unwrap().file_name().into_string().unwrap()))
        .collect();
    let mut wanted: BTreeSet<String> = accepted.iter().map(|name| format!("{name}.toml")).collect();

    // The other files are optional, but they belong to a site.
    for ending in ["json", "secrets.toml", "warnings"] {
        let names = accepted.iter().map(|name| format!("{name}.{ending}"));
        wanted.extend(names.filter(|name| present.contains(name)));
    }
    assert_eq!(present, wanted);
    assert!(
        refused.len() >= 120 && accepted.len() >= 20,
        "{} bad, {} good",
        refused.len(),
        accepted.len()
    );
}

#[test]
fn no_two_bad_sites_give_the_same_findings() {
    let text = read("bad.txt");
    let mut seen = BTreeMap::new();
    for (case, range) in bad_cases(&text) {
        if let Some(other) = seen.insert(text[range].to_owned(), case.name.clone()) {
            panic!("{} and {other} give the same findings", case.name);
        }
    }
}

#[test]
fn damaged_text_gives_findings_and_never_a_panic() {
    let text = fs::read_to_string(cases_dir().join("good/one-file-rsa.toml")).unwrap();
    let extra = fs::read_to_string(cases_dir().join("good/everything.toml")).unwrap();
    for text in [text, extra] {
        for (at, character) in sweep(text.char_indices().step_by(31)) {
            // Truncate the text here, or replace this character.
            let rest = &text[at + character.len_utf8()..];
            let damaged = ["", "\"", "[", "=", "\n", "\u{20ac}", "\0"]
                .map(|other| format!("{}{other}{rest}", &text[..at]));
            for damaged in damaged.iter().map(String::as_str).chain([&text[..at]]) {
                let lines = damaged.matches('\n').count() + 1;
                for finding in cias_site::from_text(damaged).err().unwrap_or_default() {
                    assert!(
                        (1..=lines).contains(&finding.line),
                        "{finding} in {lines} lines"
                    );
                }
            }
        }
    }
}
