//! Files and output of the last release, in `tests/fixtures/released`. Its INDEX describes them.
#![allow(clippy::unwrap_used, reason = "a test without its fixture must stop")]
#![allow(dead_code, reason = "each test program uses its part")]

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

pub fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../firstboot/tests/fixtures/released")
}

/// What a command of the release printed as JSON.
pub fn printed_json(name: &str) -> Value {
    let path = fixtures_dir().join("said").join(format!("{name}.json"));
    let text =
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap()
}

/// Asserts that today's JSON has each field of the release's, with the same type. It may have more.
#[track_caller]
pub fn has_all_fields(name: &str, today: &str) {
    let mut lost = Vec::new();
    compare(
        &printed_json(name),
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
