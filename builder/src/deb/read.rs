//! Reads the control data and the list of files of a .deb, which may be hostile.

use std::collections::BTreeMap;
use std::io::{self, Read};

use anyhow::{Context, Result};
use cias_host::outcome::Class;

use super::ar;
use super::control::{Paragraph, parse};
use super::packing::{self, ending};
use super::tape::{self, Brought};

/// The largest control archive that is unpacked, in bytes; real ones have a few kilobytes.
const LIMIT: u64 = 16 << 20;

/// How much of a package is read to find its control archive, which comes first: each size in turn.
const STARTS: [u64; 3] = [8 << 10, 64 << 10, 4 << 20];

/// A package that was read to its end, so that its checksums were compared.
#[derive(Clone, Debug)]
pub struct Whole {
    pub control: Paragraph,
    /// Empty if the package has no `preinst`.
    pub preinst: String,
    pub files: Vec<Brought>,
    /// What dpkg 1.16 can't read in the package.
    pub news: News,
    /// A directive in the list of triggers that dpkg 1.16 does not know.
    pub new_trigger: Option<String>,
}

/// What in a package is newer than dpkg 1.16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    None,
    /// Members with other names, in another order, or with another compression.
    Members,
    /// Tar headers in the data archive, and perhaps the members, too.
    Headers,
}

/// The directives that dpkg 1.16 knows in a list of triggers. Source: its `lib/dpkg/triglib.c`,
/// `trig_parse_ci`.
const TRIGGERS: [&str; 4] = [
    "interest",
    "interest-noawait",
    "activate",
    "activate-noawait",
];

/// The files of a control archive that are needed; a missing one is empty.
struct Scripts {
    control: Paragraph,
    preinst: String,
    triggers: String,
}

/// The control paragraph of the package in `deb`; `name` is for errors.
pub fn control(name: &str, deb: &[u8]) -> Result<Paragraph> {
    find(name, deb, false)
}

/// The control paragraph of a package that may be large, of which only the start is read.
pub fn control_of(name: &str, mut deb: impl Read) -> Result<Paragraph> {
    let mut prefix = Vec::new();
    let mut result = find(name, &prefix, true);
    for bytes in STARTS {
        let more = bytes - prefix.len() as u64;
        deb.by_ref()
            .take(more)
            .read_to_end(&mut prefix)
            .with_context(|| format!("reading {name}"))?;
        result = find(name, &prefix, true);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// The package in `deb`, without the contents of its files.
pub fn whole(name: &str, deb: &[u8]) -> Result<Whole> {
    let parts = Parts::of(name, deb)?;
    let Scripts {
        control,
        preinst,
        triggers,
    } = scripts(name, parts.control)?;
    let (member, content) = parts.data;
    let contents = packing::open(member, content)
        .and_then(tape::contents)
        .map_err(|error| bad(name, &format!("its {member} is damaged ({error:#})")))?;

    let news = if contents.is_new {
        News::Headers
    } else if parts.is_old {
        News::None
    } else {
        News::Members
    };
    let new_trigger = triggers
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .find(|directive| !directive.starts_with('#') && !TRIGGERS.contains(directive))
        .map(str::to_owned);
    Ok(Whole {
        control,
        preinst,
        files: contents.files,
        news,
        new_trigger,
    })
}

/// The two archives in a package, each with the name of its member.
pub(super) struct Parts<'a> {
    pub control: (&'a str, &'a [u8]),
    pub data: (&'a str, &'a [u8]),
    /// Whether the members are those that dpkg 1.16 knows, in its order (its `dpkg-deb/extract.c`).
    pub is_old: bool,
}

impl<'a> Parts<'a> {
    pub fn of(name: &str, deb: &'a [u8]) -> Result<Self> {
        let members = ar::read(deb, false).map_err(|error| bad(name, &error.to_string()))?;
        // Members that a reader may ignore have names that begin with `_` (deb(5)).
        let members: Vec<_> = members
            .into_iter()
            .filter(|(member, _)| !member.starts_with('_'))
            .collect();
        if !members
            .first()
            .is_some_and(|(member, text)| *member == "debian-binary" && text.starts_with(b"2."))
        {
            return Err(bad(name, "found no version 2 of the format at its start"));
        }

        let find = |start: &str| {
            let found = members
                .iter()
                .position(|(member, _)| member.starts_with(start));
            found.ok_or_else(|| bad(name, &format!("found no {start} in it")))
        };
        let control = find("control.tar")?;
        let data = find("data.tar")?;
        let is_old = (control, data) == (1, 2)
            && members[control].0 == "control.tar.gz"
            && packing::OLD.contains(&ending(members[data].0));
        Ok(Self {
            control: members[control],
            data: members[data],
            is_old,
        })
    }
}

/// The error for a damaged package `name`.
pub(super) fn bad(name: &str, what: &str) -> anyhow::Error {
    Class::BadInput.error(format!(
        "{name}: {what}, wanted a whole Debian package: get it again"
    ))
}

fn find(name: &str, deb: &[u8], is_prefix: bool) -> Result<Paragraph> {
    let members = ar::read(deb, is_prefix).map_err(|error| bad(name, &error.to_string()))?;
    let control = members
        .into_iter()
        .find(|(member, _)| member.starts_with("control.tar"));
    let control = control.ok_or_else(|| bad(name, "found no control archive"))?;
    Ok(scripts(name, control)?.control)
}

fn scripts(name: &str, (member, content): (&str, &[u8])) -> Result<Scripts> {
    packing::open(member, content)
        .and_then(|archive| read_scripts(archive.take(LIMIT)))
        .map_err(|error| bad(name, &format!("its {member} is damaged ({error:#})")))
}

fn read_scripts(mut archive: impl Read) -> Result<Scripts> {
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
        if path.components().count() > 2 || !["control", "preinst", "triggers"].contains(&name) {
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
    let control = text("control").context("found no control file")?;
    let control = parse(&control)
        .into_iter()
        .next()
        .context("found an empty control file")?;
    let preinst = text("preinst").unwrap_or_default();
    let triggers = text("triggers").unwrap_or_default();
    Ok(Scripts {
        control,
        preinst,
        triggers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deb::{Content, Package};

    fn package() -> Package {
        let fields = [
            ("Package", "demo"),
            ("Version", "1:2.0-1"),
            ("Architecture", "all"),
            ("Depends", "a, b (>= 2)"),
        ];
        let mut package = Package::new(1_400_000_000, &fields);
        package.add("/etc/demo", 0o600, Content::Bytes(b"x".to_vec()));
        package
    }

    #[test]
    fn what_was_written_is_read() {
        let control = control("demo.deb", &package().write().unwrap()).unwrap();
        assert_eq!(control.field("depends"), "a, b (>= 2)");
        assert_eq!(control.field("Installed-Size"), "1");
        assert_eq!(package().file_name(), "demo_2.0-1_all.deb");
    }

    #[test]
    fn damaged_packages_are_refused_and_never_panic() {
        let deb = package().write().unwrap();
        for length in 0..deb.len().min(700) {
            let _ = control("cut", &deb[..length]);
        }
        for at in 0..deb.len() {
            let mut changed = deb.clone();
            changed[at] ^= 0x55;
            let _ = control("changed", &changed);
        }
        let error = control("cut.deb", &deb[..80]).unwrap_err();
        assert_eq!(Class::of(&error), Class::BadInput);
        assert!(error.to_string().starts_with("cut.deb: "), "{error}");
    }

    #[test]
    fn a_packing_that_the_target_does_not_know_is_named() {
        let mut deb = package().write().unwrap();
        let at = deb
            .windows(14)
            .position(|window| window == b"control.tar.gz")
            .unwrap();
        deb[at..at + 15].copy_from_slice(b"control.tar.zst");
        assert!(
            control("new.deb", &deb)
                .unwrap_err()
                .to_string()
                .contains("control.tar.zst")
        );
    }
}
