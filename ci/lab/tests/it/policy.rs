//! Checks the licence and the source of every dependency against ci/deny.toml.

use std::process::Command;

use serde_json::Value;

fn all_packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn policy() -> toml_edit::DocumentMut {
    let text =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deny.toml")).unwrap();
    text.parse().unwrap()
}

fn policy_list(key: &str) -> Vec<String> {
    strings(&policy()[key])
}

fn strings(list: &toml_edit::Item) -> Vec<String> {
    list.as_array()
        .unwrap()
        .iter()
        .map(|value| value.as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn every_licence_is_one_that_we_may_ship() {
    let allowed: Vec<spdx::Licensee> = policy_list("licences")
        .iter()
        .map(|text| spdx::Licensee::parse(text).unwrap())
        .collect();

    for package in all_packages() {
        let name = package["name"].as_str().unwrap();
        let licence = package["license"].as_str().unwrap_or("");
        let expression = spdx::Expression::parse_mode(licence, spdx::ParseMode::LAX)
            .unwrap_or_else(|error| panic!("{name}: {licence:?}: {error}"));
        let is_allowed =
            expression.evaluate(|needed| allowed.iter().any(|licensee| licensee.satisfies(needed)));
        assert!(
            is_allowed,
            "{name}: found the licence {licence}, wanted one of ci/deny.toml"
        );
    }
}

#[test]
fn every_package_comes_from_the_registry_or_the_workspace() {
    for package in all_packages() {
        // The packages of this workspace have no source.
        let source = package["source"].as_str().unwrap_or("workspace");
        assert!(
            source == "workspace" || source.starts_with("registry+"),
            "{}: found the source {source}",
            package["name"]
        );
    }
}

#[test]
fn nothing_banned_is_built() {
    let bans = policy_list("bans");
    for package in all_packages() {
        let name = package["name"].as_str().unwrap();
        assert!(
            !bans.iter().any(|ban| ban == name),
            "{name} is banned in ci/deny.toml"
        );
    }
}

#[test]
fn a_confined_crate_has_only_the_users_that_the_policy_names() {
    for (confined, allowed_users) in policy()["confined"].as_table().unwrap() {
        let output = Command::new(env!("CARGO"))
            .args(["tree", "--locked", "--workspace", "--all-features"])
            .args(["--invert", confined, "--depth", "1", "--prefix", "none"])
            .output()
            .unwrap();
        let tree = String::from_utf8(output.stdout).unwrap();

        // The first line is the crate itself, and each line begins with a name.
        let users: Vec<&str> = tree
            .lines()
            .skip(1)
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(
            users,
            strings(allowed_users),
            "the users of {confined} differ from ci/deny.toml: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
