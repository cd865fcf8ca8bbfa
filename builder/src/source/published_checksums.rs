//! Confirms a stock ISO by a SHA-256 that somebody else has published: one that is built in, or one
//! in a `SHA256SUMS` beside the ISO. Nothing on the ISO itself would reveal each wrong bit.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_site::decode::decode;

use crate::formats::checksum;
use crate::io::copy::read_at_most;

/// docs/dev/media.md names two independent sources for each.
const KNOWN_ISOS: [(&str, &str); 3] = [
    (
        "proxmox-ve_9.0-1.iso",
        "228f948ae696f2448460443f4b619157cab78ee69802acc0d06761ebd4f51c3e",
    ),
    (
        "proxmox-ve_9.1-1.iso",
        "6d8f5afc78c0c66812d7272cde7c8b98be7eb54401ceb045400db05eb5ae6d22",
    ),
    (
        "proxmox-ve_9.2-1.iso",
        "4e88fe416df9b527624a175f24c9aa07c714d3332afb1ee3dbf3879573ef2c6c",
    ),
];

/// Browsers and wget append `.txt`, ` (1)` or `.1` to this name.
const LIST_NAME: &str = "SHA256SUMS";
const LIST_URL: &str = "https://enterprise.proxmox.com/iso/SHA256SUMS";
const MAX_LIST_BYTES: u64 = 1 << 20;

/// Says where `sha256`, which is that of the stock ISO in the file `iso`, is published, or refuses
/// the ISO. The names in a list do not count, because people rename the ISO.
pub(crate) fn require_published(iso: &Path, sha256: &str) -> Result<String> {
    if let Some((name, _)) = KNOWN_ISOS.iter().find(|(_, known)| *known == sha256) {
        return Ok(format!("that of {name}"));
    }

    let mut mismatches = Vec::new();
    for list in lists_beside(iso) {
        let shown = list.display();
        match is_listed(&list, sha256) {
            Ok(true) => return Ok(format!("as in {shown}")),
            Ok(false) => mismatches.push(format!("{shown} does not list it")),
            Err(error) => mismatches.push(format!("{shown} can't be read ({error})")),
        }
    }

    let (cause, remedy) = if mismatches.is_empty() {
        (
            format!("no {LIST_NAME} lies beside it"),
            format!("save {LIST_URL} there"),
        )
    } else {
        (
            mismatches.join(", and "),
            format!("get the ISO and {LIST_URL} again"),
        )
    };
    Err(ErrorClass::BadInput.error(format!(
        "the stock ISO in {} may be damaged: its SHA-256 {sha256} is that of no known release, and \
         {cause}; {remedy}, or give the published checksum with --sha256",
        iso.display()
    )))
}

/// The lists in the directory of `iso`, and if that is a link, also in that of its target.
fn lists_beside(iso: &Path) -> BTreeSet<PathBuf> {
    let target = iso.canonicalize().ok().filter(|_| iso.is_symlink());
    let directories = [Some(iso), target.as_deref()]
        .into_iter()
        .flatten()
        .filter_map(|file| fs::read_dir(files::parent_dir(file)).ok());

    let mut lists = BTreeSet::new();
    for entry in directories.flatten().flatten() {
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if name.starts_with(LIST_NAME) && entry.path().is_file() {
            lists.insert(entry.path());
        }
    }
    lists
}

fn is_listed(list: &Path, sha256: &str) -> std::io::Result<bool> {
    let bytes = read_at_most(File::open(list)?, MAX_LIST_BYTES)?;

    // Windows's editors and PowerShell write a byte order mark, or UTF-16.
    let text = decode(&bytes).text;
    let mut listed = text.lines().filter_map(|line| checksum::parse(line).ok());
    Ok(listed.any(|it| it == sha256))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_release_needs_no_list_and_has_its_sources_in_the_documents() {
        let document = include_str!("../../../docs/dev/media.md");
        for (name, sha256) in KNOWN_ISOS {
            let origin = require_published(Path::new("/nowhere/renamed.iso"), sha256);
            assert_eq!(origin.unwrap(), format!("that of {name}"));

            let row = document.lines().find(|line| line.contains(name)).unwrap();
            assert_eq!(row.matches("](https://").count(), 2, "{row}");
        }
    }

    #[test]
    fn a_list_is_found_and_read_as_people_save_it() {
        let sum = "0123456789abcdef".repeat(4);
        let lines = format!("{}  other.iso\r\n{sum} *proxmox.iso\r\n", "f".repeat(64));
        let utf16 = format!("\u{feff}{lines}");
        let utf16 = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();

        for (name, bytes) in [
            ("SHA256SUMS", lines.into_bytes()),
            ("SHA256SUMS.txt", utf16),
            ("SHA256SUMS.1", format!("\u{feff}{sum}  a.iso").into_bytes()),
            ("sha256sums (1)", format!("SHA256 (a) = {sum}").into_bytes()),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let iso = directory.path().join("renamed.iso");
            let link = directory.path().join("elsewhere/link.iso");
            fs::write(&iso, "").unwrap();
            fs::write(iso.with_file_name(name), bytes).unwrap();
            fs::create_dir(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(&iso, &link).unwrap();

            for path in [&iso, &link] {
                assert!(require_published(path, &sum).unwrap().ends_with(name));
            }
            let refusal = require_published(&iso, &"e".repeat(64)).unwrap_err();
            assert!(refusal.to_string().contains("does not list it"), "{name}");
        }
    }
}
