//! Copies the hooks' files into the text of the site file. They then travel wherever that text
//! does: onto the ISO, through PXE and `cias site apply`, and to a server that joins.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use toml_edit::Item;

use super::Hook;
use crate::document::parse_for_editing;
use crate::findings::Findings;
use crate::source;
use crate::values::Validated;

/// The limit for the files of all hooks. In base64 they fill two thirds of a site file's space.
const MAX_EMBEDDED_BYTES: usize = 128 << 10;

/// Those of UTF-8, and of UTF-16 in both orders.
const BYTE_ORDER_MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// The content of a hook's files, by path.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EmbeddedFiles(BTreeMap<String, Vec<u8>>);

impl fmt::Debug for EmbeddedFiles {
    /// Leaves out the content, which may be secret.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.0.keys()).finish()
    }
}

impl EmbeddedFiles {
    pub fn get(&self, path: &str) -> Option<&[u8]> {
        self.0.get(path).map(Vec::as_slice)
    }

    /// The value of `hook.embedded`: `PATH:BASE64` for each file, with spaces between them.
    pub(crate) fn encode(&self) -> String {
        let mut words = Vec::new();
        for (path, bytes) in &self.0 {
            words.push(format!("{path}:{}", STANDARD.encode(bytes)));
        }
        words.join(" ")
    }

    pub(super) fn decode(text: &str) -> Validated<Self> {
        let decode_file = |word: &str| {
            let (path, encoded) = word.split_once(':')?;
            Some((path.to_owned(), STANDARD.decode(encoded).ok()?))
        };
        let files: Option<_> = text.split(' ').map(decode_file).collect();
        files
            .map(Self)
            .ok_or_else(|| "what `build` has written here, or no such key".to_owned())
    }
}

/// Reads the files of `hooks` from the directory of the site file. If a file is not there, its
/// embedded copy stays, so that a node's site file can be edited and applied without the scripts.
pub(crate) fn read_files(site_path: &Path, hooks: &mut [Hook], findings: &Findings) {
    let mut total_bytes = 0;
    for (index, hook) in hooks.iter_mut().enumerate() {
        let mut files = BTreeMap::new();
        // A path that already has a finding is empty.
        for path in hook.paths().filter(|path| !path.is_empty()) {
            let is_script = *path == hook.script;
            let name = if is_script { "script" } else { "files" };
            let key = format!("hook[{index}].{name}");
            let report = |problem: &str, fix: &str| {
                findings.report_problem(&key, format!("{path:?} {problem}"), fix);
            };

            let bytes = match read_file(&site_path.with_file_name(path), hook.embedded.get(path)) {
                Ok(bytes) => bytes,
                Err(problem) => {
                    let fix = format!(
                        "name a regular file of at most {MAX_EMBEDDED_BYTES} bytes below the \
                         site file's directory"
                    );
                    report(&problem, &fix);
                    continue;
                }
            };

            total_bytes += bytes.len();
            if total_bytes > MAX_EMBEDDED_BYTES {
                let problem = format!("brings the files of all hooks to {total_bytes} bytes");
                let fix =
                    format!("the limit is {MAX_EMBEDDED_BYTES}, so put large files into a package");
                report(&problem, &fix);
            } else if is_script && let Err((problem, fix)) = check_script(&bytes) {
                report(problem, fix);
            } else if is_script && let Some(line) = first_windows_line(&bytes) {
                // Only a warning, because a script may carry data with such line ends.
                let sentence = format!(
                    "line {line} of {path:?} has a Windows line end, which a shell takes for a \
                     part of the command: run dos2unix on the file"
                );
                findings.warn(&key, &sentence);
            }
            files.insert(path.clone(), bytes);
        }
        hook.embedded = EmbeddedFiles(files);
    }
}

fn read_file(path: &Path, embedded: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let is_absent = path
        .symlink_metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound);
    match embedded {
        Some(bytes) if is_absent => Ok(bytes.to_vec()),
        _ => source::read_bytes(path, MAX_EMBEDDED_BYTES).map(|(_, bytes)| bytes),
    }
}

/// Checks that the kernel could start the script. The error is the problem and its fix.
fn check_script(bytes: &[u8]) -> Result<(), (&'static str, &'static str)> {
    if BYTE_ORDER_MARKS.iter().any(|mark| bytes.starts_with(mark)) {
        Err((
            "begins with an invisible byte order mark",
            "save it as UTF-8 without one, or run dos2unix on it",
        ))
    } else if !bytes.starts_with(b"#!") {
        Err(("names no interpreter", "add a first line such as #!/bin/sh"))
    } else if first_windows_line(bytes) == Some(1) {
        Err(("has Windows line ends", "run dos2unix on it"))
    } else {
        Ok(())
    }
}

/// The number of the first line that ends with a carriage return.
fn first_windows_line(bytes: &[u8]) -> Option<usize> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    Some(lines.position(|line| line.ends_with(b"\r"))? + 1)
}

/// The site file `text`, with the files of its `hooks` in it.
pub(crate) fn into_text(text: String, hooks: &[Hook]) -> Result<String> {
    if hooks.is_empty() {
        return Ok(text);
    }

    let mut document = parse_for_editing(&text).context("embedding the hooks' files")?;
    let tables = document
        .get_mut("hook")
        .and_then(Item::as_array_of_tables_mut)
        .context("embedding the hooks' files")?;
    for (table, hook) in tables.iter_mut().zip(hooks) {
        table.insert("embedded", toml_edit::value(hook.embedded.encode()));
    }
    Ok(document.to_string())
}
