//! Files and output of the releases, in `tests/fixtures/released`. Its INDEX describes them.
#![allow(clippy::unwrap_used, reason = "a test without its fixture must stop")]
#![allow(dead_code, reason = "each test program uses its part")]

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

pub fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../firstboot/tests/fixtures/released")
}

/// The directory of each release, the oldest first.
pub fn directories() -> Vec<PathBuf> {
    let list = include_str!("../../../ci/releases").lines();
    let mut versions: Vec<&str> = list
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split(' ').next())
        .collect();
    versions.dedup();
    versions
        .iter()
        .map(|version| fixtures_dir().join(version))
        .collect()
}

/// A file of the first release, by its path below that release's directory.
pub fn of_first_release(path: &str) -> PathBuf {
    fixtures_dir().join("0.1.0").join(path)
}

pub fn read_json(path: &Path) -> Value {
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap()
}

/// Asserts that today's JSON has each field of the release's, with the same type. It may have more.
/// Under `ci/record-release`, today's JSON becomes the release's.
#[track_caller]
pub fn has_all_fields(name: &str, today: &str) {
    let path = fixtures_dir().join("said").join(format!("{name}.json"));
    if std::env::var_os("CIAS_RECORD_RELEASE").is_some() {
        fs::write(&path, today).unwrap();
    }

    let mut lost = Vec::new();
    compare(
        &read_json(&path),
        &serde_json::from_str(today).unwrap(),
        "",
        &mut lost,
    );
    assert!(lost.is_empty(), "{name}: {lost:?} in {today}");
}

fn compare(released: &Value, today: &Value, at: &str, lost: &mut Vec<String>) {
    match (released, today) {
        // A null says nothing about the field's type.
        (Value::Null, _) => {}
        (Value::Object(old), Value::Object(new)) => {
            for (key, old) in old {
                let at = format!("{at}/{key}");
                match new.get(key) {
                    Some(new) => compare(old, new, &at, lost),
                    None => lost.push(format!("{at} is gone")),
                }
            }
        }
        // The number of entries may differ; only their shape is compared.
        (Value::Array(old), Value::Array(new)) => {
            if let (Some(old), Some(new)) = (merged(old), merged(new)) {
                compare(&old, &new, &format!("{at}/*"), lost);
            }
        }
        _ if std::mem::discriminant(released) == std::mem::discriminant(today) => {}
        _ => lost.push(format!("{at} was {released} and is {today}")),
    }
}

/// Describes each value of `released` that differs in `today`. New keys are allowed.
pub fn changed(released: &Value, today: &Value, at: &str) -> Vec<String> {
    match (released, today) {
        (Value::Object(old), Value::Object(new)) => old
            .iter()
            .flat_map(|(key, old)| {
                changed(
                    old,
                    new.get(key).unwrap_or_default(),
                    &format!("{at}/{key}"),
                )
            })
            .collect(),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .flat_map(|(old, new)| changed(old, new, &format!("{at}/*")))
            .collect(),
        _ if released == today => Vec::new(),
        _ => vec![format!("{at} was {released} and is {today}")],
    }
}

/// Merges the entries of a list into one that has all their fields.
fn merged(entries: &[Value]) -> Option<Value> {
    entries
        .iter()
        .cloned()
        .reduce(|one, other| match (one, other) {
            (Value::Null, other) => other,
            (Value::Array(one), Value::Array(other)) => [one, other].concat().into(),
            (Value::Object(mut one), Value::Object(other)) => {
                for (key, value) in other {
                    let before = one.remove(&key).unwrap_or_default();
                    one.insert(key, merged(&[before, value]).unwrap_or_default());
                }
                Value::Object(Map::from_iter(one))
            }
            (one, _) => one,
        })
}
