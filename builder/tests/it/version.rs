//! Two releases never have the same version, and everything that names the version agrees.

use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The numbers of a version such as `0.2.0`, which compare as versions do.
fn numbers(version: &str) -> Vec<u32> {
    version
        .split('.')
        .map(|number| number.parse().unwrap())
        .collect()
}

#[test]
fn the_version_is_higher_than_every_released_one() {
    let lines = include_str!("../../../ci/releases")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let releases: Vec<(&str, &str)> = lines.map(|line| line.split_once(' ').unwrap()).collect();
    assert_ne!(releases, []);

    for (released, commit) in releases {
        assert!(
            numbers(VERSION) > numbers(released),
            "{commit} was released as {released}, and the version is {VERSION}: raise it in Cargo.toml"
        );
    }
}

#[test]
fn the_program_and_both_changelogs_name_the_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .arg("--version")
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        format!("cias-builder {VERSION}\n")
    );

    let mut headings = include_str!("../../../CHANGELOG.md")
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    let newest = headings.next().unwrap();
    assert_eq!(
        newest.split(' ').next(),
        Some(VERSION),
        "the newest heading of CHANGELOG.md"
    );

    let package = include_str!("../../../overlay/debian/changelog");
    assert!(
        package.starts_with(&format!("cias-firstboot ({VERSION}) ")),
        "overlay/debian/changelog: {package}"
    );
}
