//! The source text of the node's program, for tests that check a rule over all of it.

use std::path::{Path, PathBuf};

/// A source file without its tests.
pub struct SourceFile {
    /// The path below `firstboot/`, such as `crates/host/src/files.rs`.
    pub path: String,
    /// The text up to the inline test module.
    pub text: String,
}

/// Every source file of the node's program and its crates, except those that only tests use.
pub fn product_sources() -> Vec<SourceFile> {
    let firstboot = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = Vec::new();
    collect_rust_files(&firstboot.join("src"), &mut paths);
    collect_rust_files(&firstboot.join("crates"), &mut paths);
    paths.sort();

    let mut files = Vec::new();
    for full_path in paths {
        let path = full_path
            .strip_prefix(&firstboot)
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
