//! Keeps the schema, its description and its example the same. The example is a document of
//! version 1: if a field must leave it or change its type, `SNAPSHOT_SCHEMA` must be raised.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;
use crate::assemble::Inputs;
use crate::format::json_name;
use crate::testing::{example_snapshot, read_docs};

/// Adds the path and the type of each value below `value`, such as `nodes[].name: string`.
fn collect_fields(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(members) => {
            for (name, member) in members {
                // All sources have the same fields.
                let name = if path == ".sources" { "*" } else { name };
                collect_fields(&format!("{path}.{name}"), member, fields);
            }
            return;
        }
        Value::Array(items) => {
            for item in items {
                collect_fields(&format!("{path}[]"), item, fields);
            }
            return;
        }
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
    };
    fields.insert(format!("{}: {kind}", &path[1..]));
}

/// Does the same as `collect_fields` for each type that a JSON Schema allows.
fn collect_described_fields(path: &str, schema: &Value, fields: &mut BTreeSet<String>) {
    let kinds = match &schema["type"] {
        Value::Array(kinds) => kinds.as_slice(),
        kind => std::slice::from_ref(kind),
    };
    for kind in kinds {
        match kind.as_str().unwrap() {
            "array" => collect_described_fields(&format!("{path}[]"), &schema["items"], fields),
            "object" if path == ".sources" => {
                collect_described_fields(".sources.*", &schema["additionalProperties"], fields);
            }
            "object" => {
                // Every field is always present.
                let required = schema["required"].as_array().unwrap();
                let properties = schema["properties"].as_object().unwrap();
                assert_eq!(required.len(), properties.len(), "{path}");

                for name in required.iter().filter_map(Value::as_str) {
                    collect_described_fields(&format!("{path}.{name}"), &properties[name], fields);
                }
            }
            kind => {
                fields.insert(format!("{}: {kind}", &path[1..]));
            }
        }
    }
}

#[test]
fn the_example_is_read_and_written_without_a_change() {
    let example: Value = serde_json::from_str(&read_docs("examples/status.json")).unwrap();
    let snapshot = example_snapshot();

    assert_eq!(snapshot.schema, SNAPSHOT_SCHEMA);
    assert_eq!(serde_json::to_value(snapshot).unwrap(), example);
}

#[test]
fn the_json_schema_has_each_field_with_its_type() {
    let mut snapshot = example_snapshot();
    snapshot.election.taking_over = Some(String::new());
    snapshot.election.notes.push(String::new());
    snapshot.promises[0].notes.push(String::new());
    snapshot.guests[0].failover.has_room = Some(true);
    snapshot.events[0].details.push(String::new());
    let mut written = BTreeSet::new();
    for snapshot in [snapshot, Inputs::default().into_snapshot(0)] {
        collect_fields("", &serde_json::to_value(snapshot).unwrap(), &mut written);
    }

    let schema = serde_json::from_str(&read_docs("reference/status.schema.json")).unwrap();
    let mut described = BTreeSet::new();
    collect_described_fields("", &schema, &mut described);
    // These two snapshots do not have a null everywhere that one is allowed.
    described.retain(|field| !field.ends_with(": null") || written.contains(field));

    assert_eq!(described, written);
}

#[test]
fn a_state_has_one_name_in_the_json_the_metrics_and_the_manual() {
    let manual = read_docs("reference/status-page.md");
    let nodes = [
        "online",
        "installing",
        "joining",
        "starting",
        "failed",
        "maintenance",
        "unreachable",
        "absent",
    ];
    let guests = ["running", "stopped", "frozen", "unknown"];

    assert_eq!(serde_json::json!(NodeState::ALL), serde_json::json!(nodes));
    assert_eq!(NodeState::ALL.map(json_name), nodes);
    assert_eq!(
        serde_json::json!(GuestState::ALL),
        serde_json::json!(guests)
    );
    assert_eq!(GuestState::ALL.map(json_name), guests);
    for name in nodes.into_iter().chain(guests) {
        assert!(manual.contains(&format!("`{name}`")), "{name}");
    }
}
