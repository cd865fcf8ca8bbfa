//! Compares the table with the paths in the source text. The lab's scenarios `maintenance` and
//! `update` compare it with the files on running nodes.

use std::collections::BTreeSet;

use cias_host::testing::sources::product_sources;

use super::*;

/// The state files that the string literals in `source` name.
fn paths_in(source: &str) -> Vec<String> {
    let published = Published.path("a") + "/cias";
    let beginnings = [
        ("\"/etc/cias/", Config.path("") + "/"),
        ("\"/var/lib/cias/", Node.path("") + "/"),
        ("\"{STATE_DIR}/", Node.path("") + "/"),
        ("\"/etc/pve/priv/cias/", Cluster.path("") + "/"),
        ("\"priv/cias/", Cluster.path("") + "/"),
        ("node_file(node, \"cias", published.clone()),
        ("nodes/{node}/cias", published.clone()),
        ("format!(\"{}/cias", published),
    ];

    let mut paths = Vec::new();
    for (beginning, path) in beginnings {
        for rest in source.split(beginning).skip(1) {
            let name = rest.split(['"', ' ', ':']).next().unwrap();
            paths.push(format!("{path}{name}"));
        }
    }
    paths
}

fn paths_in_product() -> BTreeSet<String> {
    let sources = product_sources();
    let mut paths: BTreeSet<_> = sources.iter().flat_map(|it| paths_in(&it.text)).collect();
    // These names are derived from those of peers.json and site.toml.
    paths.insert("/var/lib/cias/peers.lock".to_owned());
    paths.insert("/etc/cias/site.toml.from-0.5.0".to_owned());
    // Nothing writes this any more, but recorded nodes have it, and each of their files needs a row.
    paths.insert("/var/lib/cias/trip.json".to_owned());
    paths
}

#[test]
fn every_state_file_in_the_source_has_a_row() {
    let mut paths = paths_in_product();
    paths.retain(|path| find(path).is_none());
    assert!(paths.is_empty(), "declare these in catalog.rs: {paths:#?}");
}

#[test]
fn every_row_is_unique_and_names_a_file_that_the_source_has() {
    let paths = paths_in_product();
    for file in STATE_FILES {
        let own = file.path("a");
        assert!(
            std::ptr::eq(find(&own).unwrap(), file),
            "{own} has two rows"
        );
        let is_related =
            |path: &String| path.starts_with(&own) || own.starts_with(&format!("{path}/"));
        assert!(paths.iter().any(is_related), "nothing uses {own}");
    }
}

#[test]
fn a_new_file_is_not_covered_by_a_row_with_a_similar_name() {
    let source =
        r#"["/var/lib/cias/votes-2", "priv/cias/health/new", node_file(node, "cias-new")]"#;
    let paths = paths_in(source);
    assert_eq!(paths.len(), 3);
    assert!(paths.iter().all(|path| find(path).is_none()), "{paths:?}");
}

#[test]
fn each_row_has_only_fates_that_are_carried_out_in_its_directory() {
    for file in STATE_FILES {
        let is_possible = match file.directory {
            Config | Node => matches!((file.recovery, file.rebuild), (Lost | Saved, Carried)),
            Cluster => file.recovery != Lost && matches!(file.removal, Kept | Deleted),
            Published => (file.secrecy, file.recovery, file.removal) == (Plain, Saved, Deleted),
        };
        assert!(is_possible, "{file:?}");
    }
}
