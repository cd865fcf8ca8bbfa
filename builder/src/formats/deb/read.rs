//! Reads the control data and the list of files of a .deb, which may be hostile.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use flate2::read::MultiGzDecoder;

use super::compression::extension;
use super::control::{ControlParagraph, parse};
use super::data_tar::PackagedFile;
use super::{ar, compression, data_tar};

/// The largest control archive that is unpacked, in bytes; real ones have a few kilobytes.
const MAX_CONTROL_ARCHIVE_BYTES: u64 = 16 << 20;

/// How much of a package is read to find its control archive, which comes first: each size in turn.
const PREFIX_SIZES: [u64; 3] = [8 << 10, 64 << 10, 4 << 20];

/// A package that was read to its end, so that its checksums were compared.
#[derive(Clone, Debug)]
pub struct DebContents {
    pub control: ControlParagraph,
    /// Empty if the package has no `preinst`.
    pub(crate) preinst: String,
    pub files: Vec<PackagedFile>,
    /// What dpkg 1.16 can't read in the package.
    pub incompatibility: DpkgIncompatibility,
    /// A directive in the list of triggers that dpkg 1.16 does not know.
    pub(crate) unknown_trigger: Option<String>,
}

/// What in a package is newer than dpkg 1.16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DpkgIncompatibility {
    None,
    /// Members with other names, in another order, or with another compression.
    Members,
    /// Tar headers in the data archive, and perhaps the members, too.
    Headers,
}

/// The directives that dpkg 1.16 knows in a list of triggers. Source: its `lib/dpkg/triglib.c`,
/// `trig_parse_ci`.
const KNOWN_TRIGGER_DIRECTIVES: [&str; 4] = [
    "interest",
    "interest-noawait",
    "activate",
    "activate-noawait",
];

const CONTROL_FILE_NAMES: [&str; 5] = ["control", "preinst", "triggers", "conffiles", "md5sums"];

/// The files of a control archive that are needed; a missing one is empty.
struct ControlFiles {
    control: ControlParagraph,
    preinst: String,
    triggers: String,
    conffiles: String,
    md5sums: Option<String>,
}

/// The control paragraph of the package in `deb`; `name` is for errors.
pub fn read_control(name: &str, deb: &[u8]) -> Result<ControlParagraph> {
    Ok(find_control(name, deb, false)?.control)
}

/// The control paragraph of a package that may be large, of which only the start is read.
pub fn read_control_from_start(name: &str, deb: impl Read) -> Result<ControlParagraph> {
    Ok(find_control_from_start(name, deb)?.control)
}

/// A package that may be large, with the files that its control archive lists: all but symbolic
/// links. Only its start is read. `None` if it has no such list.
pub(crate) fn read_listed_contents(name: &str, deb: impl Read) -> Result<Option<DebContents>> {
    let found = find_control_from_start(name, deb)?;
    let Some(md5sums) = &found.md5sums else {
        return Ok(None);
    };

    let summed = md5sums.lines().filter_map(|line| line.split_once("  "));
    let summed = summed.map(|(_, path)| path);
    // A line that begins with a flag names a file of an older version (deb-conffiles(5)).
    let conffiles = found.conffiles.lines().filter(|line| line.starts_with('/'));
    let paths: BTreeSet<String> = summed
        .chain(conffiles)
        .map(data_tar::absolute_path)
        .collect();
    let files = paths.into_iter().map(|path| PackagedFile {
        path,
        is_link: false,
    });
    Ok(Some(DebContents {
        control: found.control,
        preinst: found.preinst,
        files: files.collect(),
        incompatibility: DpkgIncompatibility::None,
        unknown_trigger: None,
    }))
}

/// Whether the members of the package are those that the dpkg of Debian 13 knows, in its order
/// (deb(5)).
pub(crate) fn suits_current_dpkg(name: &str, deb: &[u8]) -> Result<bool> {
    let parts = DebMembers::split(name, deb)?;
    Ok(parts.is_in_order && ["tar", "gz", "xz", "zst"].contains(&extension(parts.control.0)))
}

fn find_control_from_start(name: &str, mut deb: impl Read) -> Result<ControlFiles> {
    let mut prefix = Vec::new();
    let mut result = find_control(name, &prefix, true);
    for bytes in PREFIX_SIZES {
        let more = bytes - prefix.len() as u64;
        deb.by_ref()
            .take(more)
            .read_to_end(&mut prefix)
            .with_context(|| format!("reading {name}"))?;
        result = find_control(name, &prefix, true);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// The package in `deb`, without the contents of its files.
pub fn read_contents(name: &str, deb: &[u8]) -> Result<DebContents> {
    let parts = DebMembers::split(name, deb)?;
    let found = unpack_control_files(name, parts.control)?;
    let (member, content) = parts.data;
    let contents = compression::decompress(member, content)
        .and_then(data_tar::list)
        .map_err(|error| damaged_member_error(name, member, &error))?;

    let news = if contents.has_new_headers {
        DpkgIncompatibility::Headers
    } else if parts.suits_old_dpkg {
        DpkgIncompatibility::None
    } else {
        DpkgIncompatibility::Members
    };
    let new_trigger = found
        .triggers
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .find(|directive| {
            !directive.starts_with('#') && !KNOWN_TRIGGER_DIRECTIVES.contains(directive)
        })
        .map(str::to_owned);
    Ok(DebContents {
        control: found.control,
        preinst: found.preinst,
        files: contents.files,
        incompatibility: news,
        unknown_trigger: new_trigger,
    })
}

/// Reads a package to its end, so that its checksums are compared. `deb` is at its start.
pub(crate) fn require_intact(name: &str, deb: impl Read + Clone) -> Result<()> {
    find_control_from_start(name, deb.clone())?;
    let (member, mut content) = ar::skip_to_member(deb, "data.tar")
        .map_err(|error| damaged_deb_error(name, &error.to_string()))?;

    // Only these two kinds can have long runs of zeros and yet be intact, so only they have to be
    // read in little memory.
    let listing = match extension(&member) {
        "tar" => data_tar::list(content),
        "gz" => data_tar::list(MultiGzDecoder::new(content)),
        _ => {
            let mut packed = Vec::new();
            content
                .read_to_end(&mut packed)
                .with_context(|| format!("reading {name}"))?;
            compression::decompress(&member, &packed).and_then(data_tar::list)
        }
    };
    listing.map_err(|error| damaged_member_error(name, &member, &error))?;
    Ok(())
}

/// The two archives in a package, each with the name of its member.
pub(super) struct DebMembers<'a> {
    pub(crate) control: (&'a str, &'a [u8]),
    pub(crate) data: (&'a str, &'a [u8]),
    /// Whether the control archive comes first, and the data archive right after it.
    is_in_order: bool,
    /// Whether the members are those that dpkg 1.16 knows, in its order (its `dpkg-deb/extract.c`).
    pub(crate) suits_old_dpkg: bool,
}

impl<'a> DebMembers<'a> {
    pub(crate) fn split(name: &str, deb: &'a [u8]) -> Result<Self> {
        let members =
            ar::read(deb, false).map_err(|error| damaged_deb_error(name, &error.to_string()))?;
        // Members that a reader may ignore have names that begin with `_` (deb(5)).
        let members: Vec<_> = members
            .into_iter()
            .filter(|(member, _)| !member.starts_with('_'))
            .collect();
        if !members
            .first()
            .is_some_and(|(member, text)| *member == "debian-binary" && text.starts_with(b"2."))
        {
            return Err(damaged_deb_error(
                name,
                "it does not begin with version 2 of the format",
            ));
        }

        let find = |start: &str| {
            let found = members
                .iter()
                .position(|(member, _)| member.starts_with(start));
            found.ok_or_else(|| damaged_deb_error(name, &format!("it has no {start}")))
        };
        let control = find("control.tar")?;
        let data = find("data.tar")?;
        let is_in_order = (control, data) == (1, 2);
        let is_old = is_in_order
            && members[control].0 == "control.tar.gz"
            && compression::DPKG_1_16_EXTENSIONS.contains(&extension(members[data].0));
        Ok(Self {
            control: members[control],
            data: members[data],
            is_in_order,
            suits_old_dpkg: is_old,
        })
    }
}

/// The error for a damaged package `name`.
pub(super) fn damaged_deb_error(name: &str, what: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "{name} is not a valid Debian package ({what}): get it again"
    ))
}

fn damaged_member_error(name: &str, member: &str, error: &anyhow::Error) -> anyhow::Error {
    damaged_deb_error(name, &format!("its {member} is damaged ({error:#})"))
}

fn find_control(name: &str, deb: &[u8], is_prefix: bool) -> Result<ControlFiles> {
    let members =
        ar::read(deb, is_prefix).map_err(|error| damaged_deb_error(name, &error.to_string()))?;
    let control = members
        .into_iter()
        .find(|(member, _)| member.starts_with("control.tar"));
    let control = control.ok_or_else(|| damaged_deb_error(name, "it has no control archive"))?;
    unpack_control_files(name, control)
}

fn unpack_control_files(name: &str, (member, content): (&str, &[u8])) -> Result<ControlFiles> {
    compression::decompress(member, content)
        .and_then(|archive| read_control_files(archive.take(MAX_CONTROL_ARCHIVE_BYTES)))
        .map_err(|error| damaged_member_error(name, member, &error))
}

fn read_control_files(mut archive: impl Read) -> Result<ControlFiles> {
    let mut texts = BTreeMap::new();
    for entry in tar::Archive::new(&mut archive)
        .entries()
        .context("listing it")?
    {
        let mut entry = entry.context("listing it")?;
        let path = entry.path().context("reading a name")?.to_path_buf();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        if path.components().count() > 2 || !CONTROL_FILE_NAMES.contains(&name) {
            continue;
        }
        let mut bytes = Vec::new();
        entry
            .read_to_end(&mut bytes)
            .with_context(|| format!("reading {name}"))?;
        texts.insert(
            name.to_owned(),
            String::from_utf8_lossy(&bytes).into_owned(),
        );
    }
    io::copy(&mut archive, &mut io::sink()).context("reading its end")?;

    let mut text = |name| texts.remove(name);
    let control = text("control").context("it has no control file")?;
    let control = parse(&control)
        .into_iter()
        .next()
        .context("its control file is empty")?;
    Ok(ControlFiles {
        control,
        preinst: text("preinst").unwrap_or_default(),
        triggers: text("triggers").unwrap_or_default(),
        conffiles: text("conffiles").unwrap_or_default(),
        md5sums: text("md5sums"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::deb::{DebPackage, FileContent};

    fn package() -> DebPackage {
        let fields = [
            ("Package", "demo"),
            ("Version", "1:2.0-1"),
            ("Architecture", "all"),
            ("Depends", "a, b (>= 2)"),
        ];
        let mut package = DebPackage::new(1_400_000_000, &fields);
        package.add("/etc/demo", 0o600, FileContent::Bytes(b"x".to_vec()));
        package
    }

    #[test]
    fn what_was_written_is_read() {
        let control = read_control("demo.deb", &package().to_bytes().unwrap()).unwrap();
        assert_eq!(control.field("depends"), "a, b (>= 2)");
        assert_eq!(control.field("Installed-Size"), "1");
        assert_eq!(package().file_name(), "demo_2.0-1_all.deb");
    }

    #[test]
    fn damaged_packages_are_refused_and_never_panic() {
        let deb = package().to_bytes().unwrap();
        for length in 0..deb.len().min(700) {
            let _ = read_control("cut", &deb[..length]);
        }
        for at in 0..deb.len() {
            let mut changed = deb.clone();
            changed[at] ^= 0x55;
            let _ = read_control("changed", &changed);
        }
        let error = read_control("cut.deb", &deb[..80]).unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
        assert!(
            error.to_string().starts_with("cut.deb is not a valid"),
            "{error}"
        );
    }

    #[test]
    fn a_packing_that_the_target_does_not_know_is_named() {
        let mut deb = package().to_bytes().unwrap();
        let at = deb
            .windows(14)
            .position(|window| window == b"control.tar.gz")
            .unwrap();
        deb[at..at + 15].copy_from_slice(b"control.tar.zst");
        assert!(
            read_control("new.deb", &deb)
                .unwrap_err()
                .to_string()
                .contains("control.tar.zst")
        );
    }
}
