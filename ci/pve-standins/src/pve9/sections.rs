//! A stand-in for the reader and writer of storage.cfg, jobs.cfg and ha/resources.cfg. The order of
//! the properties is that of transcript 03.

use std::fmt::Write as _;

use anyhow::Result;

use crate::etc_pve;
use crate::host::Host;
/// A section has the form of a storage of 3.2: a type, an id, and properties.
pub use crate::pvesm::config::Storage as Section;

/// Written first, in this order, if the section has them. They include all required properties.
const LEADING_PROPERTIES: [&str; 8] = [
    "comment", "disable", "export", "path", "schedule", "server", "thinpool", "vgname",
];

/// The sections of a file, in their order.
pub fn read(host: &Host, path: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for line in super::read_text(host, path).lines() {
        let text = line.trim();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }

        if line.starts_with(char::is_whitespace) {
            let (name, value) = text.split_once(char::is_whitespace).unwrap_or((text, "1"));
            if let Some(section) = sections.last_mut() {
                section.values.insert(name.into(), value.trim().into());
            }
        } else if let Some((kind, id)) = text.split_once(':') {
            sections.push(Section {
                id: id.trim().to_owned(),
                kind: kind.to_owned(),
                values: [].into(),
            });
        }
    }
    sections
}

/// Replaces a file.
pub fn write(host: &Host, path: &str, sections: &[Section]) -> Result<()> {
    let mut text = String::new();
    for section in sections {
        writeln!(text, "{}: {}", section.kind, section.id)?;
        let mut properties: Vec<_> = section.values.iter().collect();
        properties.sort_by_key(|(name, _)| !LEADING_PROPERTIES.contains(&name.as_str()));
        for (name, value) in properties {
            match (name.as_str(), value.as_str()) {
                ("disable", "0") | (_, "") => {}
                ("disable", _) => text.push_str("\tdisable\n"),
                _ => writeln!(text, "\t{name} {value}")?,
            }
        }
        text.push('\n');
    }
    etc_pve::write(&host.path(path), text.as_bytes())
}
