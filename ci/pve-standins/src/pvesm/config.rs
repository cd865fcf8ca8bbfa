//! The stand-in's storage.cfg (after PVE/SectionConfig.pm and PVE/Storage/Plugin.pm of March 2014;
//! docs/dev/facts.md 15). Invalid lines are skipped with a warning, and the file is always written
//! as a whole.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Result, bail};

use super::schema::{self, BOOLEAN_PROPERTIES, StorageType};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    pub id: String,
    /// `dir` or `nfs`.
    pub kind: String,
    /// The properties. A boolean that is on has the value `1`.
    pub values: BTreeMap<String, String>,
}

/// All storages in their order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StorageConfig(pub Vec<Storage>);

impl Storage {
    /// The value of a property; empty if it is not set.
    pub fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// Whether the property is set, and not to 0.
    pub fn is_set(&self, name: &str) -> bool {
        !matches!(self.value(name), "" | "0")
    }

    /// Whether all nodes can reach the storage.
    pub fn is_shared(&self) -> bool {
        ["cifs", "nfs", "pbs", "rbd"].contains(&self.kind.as_str()) || self.is_set("shared")
    }

    /// A new storage with `values`, which the caller has validated.
    pub fn new(id: &str, kind: &StorageType, mut values: BTreeMap<String, String>) -> Result<Self> {
        if kind.name == "nfs" {
            values
                .entry("path".into())
                .or_insert_with(|| format!("/mnt/pve/{id}"));
        }
        let mut storage = Self {
            id: id.to_owned(),
            kind: kind.name.to_owned(),
            values: BTreeMap::new(),
        };
        for (name, value) in &values {
            storage
                .values
                .insert(name.clone(), kind.decode_property(name, value)?);
        }
        if let Some(name) = kind.fixed.iter().find(|name| !values.contains_key(**name)) {
            bail!("missing value for required option '{name}'");
        }
        Ok(storage)
    }
}

impl StorageConfig {
    pub fn get(&self, id: &str) -> Option<&Storage> {
        self.0.iter().find(|storage| storage.id == id)
    }

    /// Parses the file, and returns the warnings with it.
    pub fn parse(text: &str) -> (Self, Vec<String>) {
        let mut config = Self::default();
        let mut warnings = Vec::new();
        let mut lines = text
            .lines()
            .zip(1..)
            .filter(|(line, _)| !line.starts_with('#'));
        while let Some((line, number)) = lines.next() {
            if line.trim().is_empty() {
                continue;
            }

            let location = format!("file storage.cfg line {number}");
            let Some((kind, id)) = parse_section_header(line) else {
                warnings.push(format!("{location} - ignore config line: {line}"));
                continue;
            };
            let section: Vec<_> = lines
                .by_ref()
                .take_while(|(line, _)| !line.trim().is_empty())
                .collect();
            let skipped = |why: &str| format!("{location} (skip section '{id}'): {why}");
            if !schema::is_valid_storage_id(id) {
                warnings.push(skipped(&format!(
                    "storage ID '{id}' contains illegal characters"
                )));
                continue;
            }
            let Some(kind) = schema::find_storage_type(&kind) else {
                warnings.push(skipped(&format!("unsupported type '{kind}'")));
                continue;
            };

            let mut values = BTreeMap::new();
            for (line, number) in section {
                let location = format!("file storage.cfg line {number} (section '{id}')");
                match parse_property(kind, line, &values) {
                    None => warnings.push(format!("{location} - ignore config line: {line}")),
                    Some((name, Err(why))) => {
                        warnings.push(format!(
                            "{location} - unable to parse value of '{name}': {why}"
                        ));
                    }
                    Some((name, Ok(value))) => {
                        values.insert(name, value);
                    }
                }
            }

            match Storage::new(id, kind, values) {
                Ok(storage) => {
                    config.0.retain(|other| other.id != id);
                    config.0.push(storage);
                }
                Err(error) => warnings.push(skipped(&error.to_string())),
            }
        }

        config.ensure_local();
        (config, warnings)
    }

    /// Makes sure that there is a usable `local`, and that it comes first.
    fn ensure_local(&mut self) {
        let path = "/var/lib/vz";
        let found = self.0.iter().position(|storage| storage.id == "local");
        let found = found.map(|at| self.0.remove(at));
        let mut local = found
            .filter(|local| local.kind == "dir" && local.value("path") == path)
            .unwrap_or_else(|| {
                let values = [
                    ("path", path),
                    ("maxfiles", "0"),
                    ("content", "vztmpl,rootdir,iso,images"),
                ];
                let values = values.map(|(name, value)| (name.to_owned(), value.to_owned()));
                Storage {
                    id: "local".into(),
                    kind: "dir".into(),
                    values: values.into(),
                }
            });

        let mut content = schema::split_list(local.value("content"));
        for needed in ["rootdir", "vztmpl"] {
            if !content.iter().any(|word| word == needed) {
                content.push(needed.to_owned());
            }
        }
        local.values.insert("content".into(), content.join(","));
        local
            .values
            .retain(|name, _| name != "disable" && name != "nodes");
        self.0.insert(0, local);
    }

    /// The text of the file.
    pub fn render(&self) -> String {
        let mut out = String::new();
        for storage in &self.0 {
            let Some(kind) = schema::find_storage_type(&storage.kind) else {
                continue;
            };
            let _ = writeln!(out, "{}: {}", storage.kind, storage.id);
            if storage.is_set("disable") {
                out.push_str("\tdisable\n");
            }
            let optional = kind
                .optional
                .iter()
                .rev()
                .filter(|name| **name != "disable");
            for name in kind.fixed.iter().rev().chain(optional) {
                match storage.values.get(*name).map(String::as_str) {
                    None | Some("") => {}
                    Some("0") if BOOLEAN_PROPERTIES.contains(name) => {}
                    Some(_) if BOOLEAN_PROPERTIES.contains(name) => _ = writeln!(out, "\t{name}"),
                    Some(value) => _ = writeln!(out, "\t{name} {value}"),
                }
            }
            out.push('\n');
        }
        out
    }
}

/// Parses `TYPE: ID`, and returns the type in lower case.
fn parse_section_header(line: &str) -> Option<(String, &str)> {
    let (kind, id) = line.split_once(':')?;
    let id = id.trim();
    let is_word = |text: &str| !text.is_empty() && !text.contains(char::is_whitespace);
    (is_word(kind) && is_word(id)).then(|| (kind.to_lowercase(), id))
}

/// Parses a property's line: its name, and its value or what is wrong with it.
fn parse_property(
    kind: &StorageType,
    line: &str,
    earlier_values: &BTreeMap<String, String>,
) -> Option<(String, Result<String, String>)> {
    let inside = line.strip_prefix([' ', '\t'])?.trim();
    let (name, value) = inside
        .split_once(char::is_whitespace)
        .unwrap_or((inside, ""));
    let value = value.trim();
    let validated = if earlier_values.contains_key(name) {
        Err("duplicate attribute".to_owned())
    } else if !kind.fixed.contains(&name) && !kind.optional.contains(&name) {
        Err(format!("unexpected property '{name}'"))
    } else if BOOLEAN_PROPERTIES.contains(&name) {
        match value {
            "" | "1" => Ok("1".to_owned()),
            "0" => Ok("0".to_owned()),
            _ => Err(format!("type check ('boolean') failed - got '{value}'")),
        }
    } else if value.is_empty() {
        Err("got undefined value".to_owned())
    } else {
        schema::validation_error(name, value).map_or_else(|| Ok(value.to_owned()), Err)
    };
    Some((name.to_owned(), validated))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_lines_are_skipped_with_a_warning() {
        let text = "# a comment\ndir: a_mfs\n\tpath /mnt/mfs/a\n\tcontent iso,images\n\tshared\n\tshared\n\tserver x\nno property\n\
                    \nlvm: x1\n\tvgname y\n\nrubbish\ndir: y-\n\tpath /y\n\nnfs: z1\n\tserver 10.1.1.1\n\nnfs: n1\n\tserver 10.1.1.1\n\texport /n\n\tmaxfiles -1\n";
        let (config, warnings) = StorageConfig::parse(text);
        let ids: Vec<&str> = config.0.iter().map(|storage| storage.id.as_str()).collect();
        assert_eq!(ids, ["local", "a_mfs", "n1"]);
        let a = config.get("a_mfs").unwrap();
        assert!(
            a.is_set("shared") && a.value("content") == "iso,images" && !a.is_set("server"),
            "{a:?}"
        );
        assert_eq!(config.get("n1").unwrap().value("path"), "/mnt/pve/n1");
        let wanted = [
            "file storage.cfg line 6 (section 'a_mfs') - unable to parse value of 'shared': duplicate attribute",
            "file storage.cfg line 7 (section 'a_mfs') - unable to parse value of 'server': unexpected property 'server'",
            "file storage.cfg line 8 (section 'a_mfs') - ignore config line: no property",
            "file storage.cfg line 10 (skip section 'x1'): unsupported type 'lvm'",
            "file storage.cfg line 13 - ignore config line: rubbish",
            "file storage.cfg line 14 (skip section 'y-'): storage ID 'y-' contains illegal characters",
            "file storage.cfg line 17 (skip section 'z1'): missing value for required option 'export'",
            "file storage.cfg line 23 (section 'n1') - unable to parse value of 'maxfiles': value must have a minimum value of 0",
        ];
        assert_eq!(warnings, wanted);
    }

    #[test]
    fn the_file_is_written_in_proxmox_format_and_read_back() {
        let text = "nfs: n1\n\tdisable 1\n\tserver 10.1.1.1\n\texport /n\n\tcontent backup,iso\n\ndir: b1\n\tpath /b\n\tshared 0\n";
        let (config, _) = StorageConfig::parse(text);
        let wanted = "dir: local\n\tpath /var/lib/vz\n\tcontent vztmpl,rootdir,iso,images\n\tmaxfiles 0\n\n\
                      nfs: n1\n\tdisable\n\texport /n\n\tserver 10.1.1.1\n\tpath /mnt/pve/n1\n\tcontent iso,backup\n\n\
                      dir: b1\n\tpath /b\n\n";
        assert_eq!(config.render(), wanted);
        let (again, warnings) = StorageConfig::parse(&config.render());
        assert_eq!((again.render(), warnings), (wanted.to_owned(), Vec::new()));
    }

    #[test]
    fn the_storage_local_always_exists_and_is_enabled() {
        for text in [
            "",
            "dir: local\n\tpath /elsewhere\n",
            "dir: local\n\tpath /var/lib/vz\n\tdisable\n\tnodes a\n",
        ] {
            let (config, _) = StorageConfig::parse(text);
            let local = config.get("local").unwrap();
            assert!(
                !local.is_set("disable")
                    && !local.is_set("nodes")
                    && local.value("path") == "/var/lib/vz"
            );
            assert!(local.value("content").contains("rootdir"), "{local:?}");
        }
    }
}
