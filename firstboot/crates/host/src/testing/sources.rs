//! The source text of the node's program, for tests that check a rule over all of it.

use std::path::{Path, PathBuf};

/// A source file without its tests.
pub struct SourceFile {
    /// The path below the directory that was searched.
    pub path: String,
    /// The text up to the inline test module.
    pub text: String,
}

/// The sources of the node's program and its crates, with paths such as `crates/host/src/files.rs`.
pub fn product_sources() -> Vec<SourceFile> {
    sources_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
}

/// Every Rust file below `directory`, except those that only tests use.
pub fn sources_below(directory: &Path) -> Vec<SourceFile> {
    let mut paths = Vec::new();
    collect_rust_files(directory, &mut paths);
    paths.sort();

    let mut files = Vec::new();
    for full_path in paths {
        let path = full_path
            .strip_prefix(directory)
            .unwrap()
            .display()
            .to_string();
        if ["tests", "testing", "fake.rs"]
            .iter()
            .any(|part| path.contains(part))
        {
            continue;
        }
        let text = std::fs::read_to_string(&full_path).unwrap();
        files.push(SourceFile {
            path,
            text: without_inline_tests(&text).to_owned(),
        });
    }
    files
}

fn collect_rust_files(directory: &Path, paths: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_rust_files(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

fn without_inline_tests(text: &str) -> &str {
    let Some(module) = text.find("mod tests {") else {
        return text;
    };
    let attribute = text[..module].rfind("#[cfg(test)]");
    &text[..attribute.unwrap_or(module)]
}
