//! The order of the node program's rooms, and the failpoints of whatever writes files or runs commands (firstboot/clippy.toml keeps that in one
//! place each).

use std::path::Path;

/// The text up to its tests.
fn product(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let ends =
        ["mod", "pub(crate) mod"].map(|word| text.find(&format!("#[cfg(test)]\n{word} tests {{")));
    text[..ends.into_iter().flatten().min().unwrap_or(text.len())].to_owned()
}

fn sources() -> Vec<(String, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../firstboot/src");
    let entries = walkdir::WalkDir::new(&folder)
        .into_iter()
        .map(Result::unwrap);
    let files = entries.filter(|entry| {
        entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "rs")
    });
    files
        .map(|entry| {
            let name = entry
                .path()
                .strip_prefix(&folder)
                .unwrap()
                .to_str()
                .unwrap()
                .to_owned();
            (name, product(entry.path()))
        })
        .filter(|(name, _)| !name.contains("tests") && !name.ends_with("testing.rs"))
        .collect()
}

/// Each of them has a point before and one after.
#[test]
fn every_writer_carries_failpoints() {
    for (name, before, after) in [
        ("host/files.rs", 11, 11),
        ("host/files/shared.rs", 1, 1),
        ("host/runner/host.rs", 1, 2),
        ("install/unattended.rs", 1, 1),
        ("install/preinstall/clear.rs", 2, 2),
    ] {
        let text = sources()
            .into_iter()
            .find(|(found, _)| found == name)
            .unwrap()
            .1;
        let hits: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("failpoint::hit("))
            .collect();
        let count = |word: &str| {
            hits.iter()
                .filter(|line| line.contains(&format!("{word}\"")))
                .count()
        };
        assert_eq!(
            (count("before"), count("after")),
            (before, after),
            "{name}: {hits:?}"
        );
    }
}

/// The rooms of `firstboot/src`, from the top to the ground, as `lib.rs` lists them.
fn rooms() -> Vec<String> {
    let (_, index) = sources()
        .into_iter()
        .find(|(name, _)| name == "lib.rs")
        .unwrap();
    let names = index.lines().filter_map(|line| {
        line.trim_start_matches("pub ")
            .strip_prefix("mod ")?
            .split_once(';')
    });
    names.map(|(name, _)| name.to_owned()).collect()
}

#[test]
fn each_room_uses_only_those_below_it() {
    let rooms = rooms();
    let level = |name: &str| rooms.iter().position(|room| room == name);
    let mut upwards = Vec::new();
    for (file, text) in sources() {
        let Some((own, _)) = file.split_once('/') else {
            continue;
        };
        let own = level(own).unwrap_or_else(|| panic!("{file} is in no room of lib.rs"));
        for rest in text.split("crate::").skip(1) {
            // One name, or several in braces.
            let names = rest
                .strip_prefix('{')
                .map_or(rest, |names| names.split('}').next().unwrap_or(names));
            let count = if rest.starts_with('{') { usize::MAX } else { 1 };
            let all = names.split(|c: char| !c.is_alphanumeric() && c != '_');
            for used in all.filter(|name| !name.is_empty()).take(count) {
                let Some(used) = level(used) else {
                    panic!("{file}: crate::{used} names no room of lib.rs")
                };
                if used < own {
                    upwards.push(format!("{file} uses {}", rooms[used]));
                }
            }
        }
    }
    assert_eq!(upwards, [""; 0], "found rooms that use one above them");
}
