//! The rules of docs/dev/architecture.md that the compiler cannot enforce.

use std::collections::BTreeMap;
use std::path::Path;

use cias_host::testing::sources::{SourceFile, product_sources, sources_below};

/// The crates of a chain are compiled one after the other.
const MAX_CHAIN_LENGTH: usize = 10;

/// The modules of a crate from top to bottom, as its `lib.rs` lists them.
fn layers(lib: &SourceFile) -> Vec<&str> {
    lib.text
        .lines()
        .filter_map(|line| {
            line.trim_start_matches("pub ")
                .strip_prefix("mod ")?
                .split_once(';')
        })
        .map(|(name, _)| name)
        .collect()
}

/// The top-level modules that `text` names through `crate::`.
fn modules_used_by(text: &str) -> Vec<&str> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut modules = Vec::new();

    for rest in text.split("crate::").skip(1) {
        if let Some(list) = rest.strip_prefix('{') {
            let list = list.split(';').next().unwrap();
            modules.extend(list.split(is_separator).filter(|name| !name.is_empty()));
        } else {
            modules.extend(rest.split(is_separator).next());
        }
    }
    modules
}

#[test]
fn each_layer_uses_only_those_below_it() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut violations = Vec::new();

    for directory in [
        "firstboot/crates/operations/src",
        "builder/src",
        "ci/lab/src",
    ] {
        let files = sources_below(&repository.join(directory));
        let layers = layers(files.iter().find(|file| file.path == "lib.rs").unwrap());
        let depth_of = |name: &str| layers.iter().position(|layer| *layer == name);
        assert!(layers.len() > 5, "{directory}/lib.rs lists only {layers:?}");

        for file in &files {
            let top_module = file.path.split(['/', '.']).next().unwrap();
            let Some(own_depth) = depth_of(top_module) else {
                assert!(
                    ["lib", "main", "bin"].contains(&top_module),
                    "{} is in no layer",
                    file.path
                );
                continue;
            };
            for used in modules_used_by(&file.text) {
                if depth_of(used).is_some_and(|depth| depth < own_depth) {
                    violations.push(format!("{directory}/{} uses {used}", file.path));
                }
            }
        }
    }

    assert!(
        violations.is_empty(),
        "found imports from a higher layer: {violations:#?}"
    );
}

/// The directories in `firstboot/crates` of the crates that the one in `directory` is built from.
fn crates_used_by(directory: &Path) -> Vec<String> {
    let manifest = std::fs::read_to_string(directory.join("Cargo.toml")).unwrap();
    let manifest: toml_edit::DocumentMut = manifest.parse().unwrap();
    let dependencies = manifest["dependencies"].as_table().unwrap();
    dependencies
        .iter()
        .filter_map(|(name, _)| name.strip_prefix("cias-"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_crates_are_in_the_order_of_the_documented_tree_and_no_chain_is_too_long() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let page = std::fs::read_to_string(repository.join("docs/dev/architecture.md")).unwrap();
    let (_, tree) = page.split_once("\nfirstboot/crates/ ").unwrap();
    let (tree, _) = tree.split_once("\n\n").unwrap();
    let crates = tree
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split_once('/'))
        .filter(|(name, _)| !name.contains(' '))
        .map(|(name, _)| (name, format!("firstboot/crates/{name}")));
    let programs = ["builder", "firstboot"].map(|name| (name, name.to_owned()));

    // The longest chain that begins at each crate.
    let mut chains: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, directory) in crates.rev().chain(programs) {
        let mut longest: &[&str] = &[];
        for used in crates_used_by(&repository.join(directory)) {
            let Some(chain) = chains.get(used.as_str()) else {
                panic!("{name} uses {used}, which the tree does not list under it");
            };
            if chain.len() > longest.len() {
                longest = chain;
            }
        }
        let chain = [&[name], longest].concat();
        assert!(chain.len() <= MAX_CHAIN_LENGTH, "too long: {chain:?}");
        chains.insert(name, chain);
    }
}

#[test]
fn only_the_platform_names_its_programs_and_paths() {
    // Each is the start of a string literal, so advice in a message may still name a command.
    const PLATFORM_LITERALS: [&str; 18] = [
        "\"systemctl\"",
        "\"journalctl\"",
        "\"pvesh\"",
        "\"pct\"",
        "\"ha-manager\"",
        "\"/etc/pve/",
        "\"/etc/pve\"",
        "\"/etc/init.d/",
        "\"update-rc.d\"",
        "\"invoke-rc.d\"",
        "\"cman_tool\"",
        "\"pvecm\"",
        "\"qm\"",
        "\"qmrestore\"",
        "\"pvectl\"",
        "\"vzctl\"",
        "\"vzdump\"",
        "\"pvesm\"",
    ];

    let mut violations = Vec::new();
    for file in product_sources() {
        if file.path.starts_with("crates/platform/") {
            continue;
        }
        for line in file
            .text
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"))
        {
            if PLATFORM_LITERALS
                .iter()
                .any(|literal| names_literal(line, literal))
            {
                violations.push(format!("{}: {}", file.path, line.trim()));
            }
        }
    }

    assert!(
        violations.is_empty(),
        "move these to cias-platform: {violations:#?}"
    );
}

#[test]
fn only_the_platform_tells_the_versions_apart() {
    let mut violations = Vec::new();
    for file in product_sources() {
        if !file.path.starts_with("crates/platform/") && file.text.contains("Platform::Pve") {
            violations.push(file.path);
        }
    }
    assert!(
        violations.is_empty(),
        "ask a trait of cias-platform instead: {violations:#?}"
    );
}

#[test]
fn only_one_function_reads_which_storage_the_site_asks_for() {
    let mut readers = Vec::new();
    for file in product_sources() {
        // These crates read and validate the site file itself.
        let is_about_the_file = ["crates/site/", "crates/machine/src/install/"]
            .iter()
            .any(|directory| file.path.starts_with(directory));
        let code: String = file.text.split_whitespace().collect();
        let reads_key = code.contains(".moosefs.enable") || code.contains(".ceph.enable");
        if reads_key && !is_about_the_file {
            readers.push(file.path);
        }
    }
    assert_eq!(
        readers,
        ["crates/state/src/shared_storage.rs"],
        "ask `SharedStorage` instead"
    );
}

/// Whether `line` has a string that begins with `literal` and is not a sentence.
fn names_literal(line: &str, literal: &str) -> bool {
    let Some(start) = line.find(literal) else {
        return false;
    };
    let content = line[start + 1..].split('"').next().unwrap();
    !content.contains(' ')
}
