//! Reads dpkg's records in the base system. Its tar may be packed with gzip.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Read, Seek};
use std::ops::ControlFlow;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use tar::{Archive, Entries};

use crate::formats::deb::control::{ControlParagraph, parse};
use crate::io::copy::read_at_most;

/// The largest of dpkg's files that is read, in bytes.
const MAX_DPKG_FILE_BYTES: u64 = 64 << 20;
/// The first bytes of a gzip file: RFC 1952.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const READING_CONTEXT: &str = "reading the base system";

/// Called for each tar entry with its absolute path, whether it is a directory, and its content.
/// The visitor may end the walk.
pub(crate) type EntryVisitor<'a> =
    dyn FnMut(&str, bool, &mut dyn Read) -> Result<ControlFlow<()>> + 'a;

/// The owners of those files of the base system that were asked for.
#[derive(Debug, Default)]
pub(crate) struct BaseFileOwners {
    /// By absolute path, the packages that have the file, in no order.
    pub(crate) owners: BTreeMap<String, Vec<String>>,
    /// Paths that are directories.
    pub(crate) directories: BTreeSet<String>,
    /// By path, the package that has diverted it.
    pub(crate) diverted: BTreeMap<String, String>,
}

/// The installed packages, from the dpkg status file that `walk` comes across.
pub(crate) fn collect_status(
    walk: impl FnOnce(&mut EntryVisitor<'_>) -> Result<()>,
) -> Result<Vec<ControlParagraph>> {
    let mut status = None;
    walk(&mut |path, _, content| {
        if path != "/var/lib/dpkg/status" {
            return Ok(ControlFlow::Continue(()));
        }
        status = Some(read_text(content)?);
        Ok(ControlFlow::Break(()))
    })?;

    Ok(installed_in_status(&status.ok_or_else(no_status_error)?))
}

/// The installed packages in the text of dpkg's status file.
pub(crate) fn installed_in_status(status: &str) -> Vec<ControlParagraph> {
    let installed = |package: &ControlParagraph| package.field("Status").ends_with(" installed");
    parse(status).into_iter().filter(installed).collect()
}

/// The owners of the `wanted` paths in the base system through whose files `walk` leads.
pub(crate) fn collect_owners(
    wanted: &BTreeSet<&str>,
    walk: impl FnOnce(&mut EntryVisitor<'_>) -> Result<()>,
) -> Result<BaseFileOwners> {
    let mut files = BaseFileOwners::default();
    walk(&mut |path, is_directory, content| {
        if is_directory && wanted.contains(path) {
            files.directories.insert(path.to_owned());
        }
        let Some(name) = path.strip_prefix("/var/lib/dpkg/") else {
            return Ok(ControlFlow::Continue(()));
        };
        // `NAME.list`, or `NAME:amd64.list`.
        if let Some(package) = name
            .strip_prefix("info/")
            .and_then(|name| name.strip_suffix(".list"))
        {
            let package = package.split(':').next().unwrap_or_default();
            let text = read_text(content)?;
            for path in text.lines().filter(|path| wanted.contains(path)) {
                let owners = files.owners.entry(path.to_owned()).or_default();
                owners.push(package.to_owned());
            }
        }
        if name == "diversions" {
            // Three lines for each diversion: the path, the new path, and the package that diverts
            // it.
            let text = read_text(content)?;
            let lines: Vec<&str> = text.lines().collect();
            for record in lines.as_chunks::<3>().0 {
                files.diverted.insert(record[0].into(), record[2].into());
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(files)
}

/// Visits the entries of a plain or gzip tar archive.
pub(crate) fn walk(mut tar: impl Read, visit: &mut EntryVisitor<'_>) -> Result<()> {
    let mut magic = [0; 2];
    tar.read_exact(&mut magic).context(READING_CONTEXT)?;
    let archive = Cursor::new(magic).chain(tar);
    if magic == GZIP_MAGIC {
        let unpacked = flate2::read::MultiGzDecoder::new(archive);
        return visit_entries(Archive::new(unpacked).entries(), visit);
    }
    visit_entries(Archive::new(archive).entries(), visit)
}

/// Like [`walk`], but seeks past the content that `visit` does not read.
pub(crate) fn walk_seeking(mut tar: impl Read + Seek, visit: &mut EntryVisitor<'_>) -> Result<()> {
    let mut magic = [0; 2];
    tar.read_exact(&mut magic)
        .and_then(|()| tar.rewind())
        .context(READING_CONTEXT)?;
    if magic == GZIP_MAGIC {
        return walk(tar, visit);
    }
    visit_entries(Archive::new(tar).entries_with_seek(), visit)
}

fn visit_entries<R: Read>(
    entries: std::io::Result<Entries<'_, R>>,
    visit: &mut EntryVisitor<'_>,
) -> Result<()> {
    for entry in entries.context(READING_CONTEXT)? {
        let Ok(mut entry) = entry else {
            return Err(no_status_error());
        };
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let relative = path.strip_prefix("./").unwrap_or(&path);
        let path = format!("/{}", relative.trim_end_matches('/'));
        let is_directory = entry.header().entry_type().is_dir();
        if visit(&path, is_directory, &mut entry)?.is_break() {
            break;
        }
    }
    Ok(())
}

fn no_status_error() -> anyhow::Error {
    ErrorClass::BadInput.error(
        "the base system (/proxmox/pve-base.tar) has no dpkg status file, or is not a \
                plain or gzip tar archive: use the unchanged stock ISO",
    )
}

fn read_text(content: &mut dyn Read) -> Result<String> {
    let text = read_at_most(content, MAX_DPKG_FILE_BYTES)
        .context("reading dpkg's records in the base system")?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = "Package: libc6\nStatus: install ok installed\n\nPackage: gone\nStatus: deinstall ok config-files\n\n\
                          Package: exim4\nStatus: install ok installed\n";

    #[test]
    fn the_records_are_found_in_a_plain_and_in_a_packed_tar() {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, text) in [
            (
                "./var/lib/dpkg/info/libc6:amd64.list",
                "/.\n/lib\n/lib/libc.so.6\n",
            ),
            ("var/lib/dpkg/info/exim4.list", "/.\n/lib\n/bin/sendmail\n"),
            ("var/lib/dpkg/info/exim4.postinst", "exit 0\n"),
            (
                "var/lib/dpkg/diversions",
                "/bin/sh\n/bin/sh.distrib\ndash\n",
            ),
            ("var/lib/dpkg/status", STATUS),
        ] {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            builder
                .append_data(&mut header, path, text.as_bytes())
                .unwrap();
        }

        let mut directory = tar::Header::new_gnu();
        directory.set_entry_type(tar::EntryType::Directory);
        directory.set_size(0);
        builder
            .append_data(&mut directory, "./lib/", &[][..])
            .unwrap();
        let plain = builder.into_inner().unwrap();
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut packed, &plain).unwrap();
        let wanted = BTreeSet::from(["/lib", "/bin/sendmail", "/bin/sh"]);
        for bytes in [plain, packed.finish().unwrap()] {
            assert_eq!(
                collect_status(|visit| walk(&bytes[..], visit))
                    .unwrap()
                    .len(),
                2
            );
            assert_eq!(
                collect_status(|visit| walk_seeking(Cursor::new(&bytes), visit))
                    .unwrap()
                    .len(),
                2
            );
            for files in [
                collect_owners(&wanted, |visit| walk(&bytes[..], visit)),
                collect_owners(&wanted, |visit| walk_seeking(Cursor::new(&bytes), visit)),
            ] {
                let files = files.unwrap();
                assert_eq!(files.owners["/lib"], ["libc6", "exim4"]);
                assert_eq!(files.owners["/bin/sendmail"], ["exim4"]);
                assert_eq!(files.owners.len(), 2);
                assert!(
                    files.directories.iter().eq(["/lib"]) && files.diverted["/bin/sh"] == "dash"
                );
            }
        }

        assert_eq!(
            ErrorClass::of(&collect_status(|visit| walk(&[0; 2048][..], visit)).unwrap_err()),
            ErrorClass::BadInput
        );
        assert_eq!(
            ErrorClass::of(
                &collect_status(|visit| walk_seeking(Cursor::new([0; 2048]), visit)).unwrap_err()
            ),
            ErrorClass::BadInput
        );
    }
}
