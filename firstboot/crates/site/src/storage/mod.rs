//! `[[storage]]`: storages of any type that `pvesm` knows, with its own options.

mod options;
mod types;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use options::retention;
use serde::Serialize;
pub use types::{PVE3_STORAGE_TYPES, PVE9_STORAGE_TYPES, StorageType};

use crate::reader::TableReader;
use crate::schema::Effect::AtOnce;
use crate::schema::declare;
use crate::values::{self, Validated, accept_if};

const STORAGE_CAVEAT: &str =
    "unless `cias status` on the Master warns of it, and a removed entry's storage stays defined";

#[derive(Clone, Debug, Serialize)]
pub struct StorageConfig {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// The values as `pvesm` takes them.
    pub options: BTreeMap<String, String>,
}

impl StorageConfig {
    /// The option that takes this storage's secret, if its type has one.
    pub fn secret_option(&self) -> Option<&'static str> {
        match self.kind.as_str() {
            "cifs" | "esxi" | "pbs" => Some("password"),
            "cephfs" | "rbd" => Some("keyring"),
            _ => None,
        }
    }

    /// The options that say where the data is. With other values it would be another storage.
    pub fn location_options(&self) -> impl Iterator<Item = &'static str> {
        let kind = types::all_types().find(|it| it.name == self.kind);
        let required = kind.into_iter().flat_map(StorageType::required_options);
        required.filter(|name| *name != "username").chain([
            "pool",
            "namespace",
            "subdir",
            "fs-name",
        ])
    }

    pub(crate) fn takes_backups(&self) -> bool {
        match self.options.get("content") {
            Some(content) => content.split(',').any(|it| it == "backup"),
            None => ["pbs", "cephfs"].contains(&self.kind.as_str()),
        }
    }
}

/// An entry of `[[site.secrets.storage]]`.
#[derive(Clone, Serialize)]
pub struct StorageSecret {
    /// `password` or `keyring`.
    pub option: &'static str,
    pub value: String,
}

pub(crate) fn read(section: &TableReader) -> StorageConfig {
    let name = declare(section, "name", AtOnce)
        .means("the storage's name in Proxmox VE")
        .with_caveat(STORAGE_CAVEAT)
        .required("the storage's name in Proxmox VE", storage_name);
    let kind = declare(section, "type", AtOnce)
        .means(
            "its type. All other keys of the table are [options of \
             `pvesm`](../how-to/add-external-storage.md)",
        )
        .with_caveat(STORAGE_CAVEAT)
        .required("a type such as nfs, cifs or pbs", storage_type);
    let mut storage = StorageConfig {
        name: name.unwrap_or_default(),
        kind: kind.map_or("", |kind| kind.name).to_owned(),
        options: BTreeMap::new(),
    };
    let Some(kind) = kind else {
        // The options of a misspelt type would all be reported as unknown.
        if !section.has("type") {
            section.finish();
        }
        return storage;
    };

    let wanted = format!("a value, which the type {} needs", kind.name);
    for name in kind.required_options() {
        section.require(name, &wanted);
    }
    let names: BTreeSet<&str> = types::all_types()
        .filter(|it| it.name == kind.name)
        .flat_map(StorageType::options)
        .collect();
    for name in names {
        if let Some(value) = options::read(section, kind, name) {
            storage.options.insert(name.to_owned(), value);
        }
    }

    if let Some(option) = storage.secret_option().filter(|name| section.has(name)) {
        section.report_problem(
            option,
            "this is a secret",
            "move it to a table [[site.secrets.storage]] with this storage's name",
        );
    }
    section.finish();
    storage
}

/// The secrets by the name of their storage. `secrets` is `[site.secrets]`.
pub(crate) fn read_secrets(secrets: &TableReader) -> BTreeMap<String, StorageSecret> {
    let mut all = BTreeMap::new();
    for section in secrets.rows("storage") {
        let name = declare(&section, "name", AtOnce)
            .means("the `[[storage]]` that this secret belongs to")
            .required("the name of a [[storage]]", storage_name);
        let wanted = "the storage's password, or a keyring for Ceph";
        if section.has("password") && section.has("keyring") {
            section.report_problem(
                "keyring",
                "both password and keyring are set",
                "remove one of them",
            );
        }
        let keyring = declare(&section, "keyring", AtOnce)
            .means("key for an external Ceph cluster")
            .optional_secret(wanted, keyring);
        let option = if keyring.is_some() {
            "keyring"
        } else {
            "password"
        };
        let value = keyring.unwrap_or_else(|| {
            declare(&section, "password", AtOnce)
                .means("password of a storage of type cifs, pbs or esxi")
                .secret(wanted, password)
        });
        section.finish();

        let Some(name) = name else { continue };
        if all.contains_key(&name) {
            section.report_problem(
                "name",
                format!("this is a second entry for {name}"),
                "remove one of them",
            );
        }
        all.insert(name, StorageSecret { option, value });
    }
    all
}

pub(crate) fn storage_name(text: &str) -> Validated<String> {
    accept_if(
        values::is_proxmox_id(text) && text.ends_with(|c: char| c.is_ascii_alphanumeric()),
        text,
        "a name such as nas-1: 2 to 60 letters, digits, dashes, dots and underscores, from a letter to a letter or digit",
    )
}

fn storage_type(text: &str) -> Validated<&'static StorageType> {
    types::all_types()
        .find(|it| it.name == text)
        .ok_or_else(|| {
            let names: BTreeSet<&str> = types::all_types().map(|it| it.name).collect();
            format!("one of: {} (cifs is SMB)", Vec::from_iter(names).join(", "))
        })
}

/// `pvesm` changes the encoding of other characters.
fn password(text: &str) -> Validated<String> {
    accept_if(
        text.is_ascii() && values::single_line(text).is_ok(),
        text,
        "ASCII characters on one line, without blanks at its ends",
    )
}

fn keyring(text: &str) -> Validated<String> {
    let is_key = values::is_made_of(text.trim_end(), "+/=");
    accept_if(
        is_key || text.starts_with("[client."),
        text,
        "what `ceph auth get` prints for rbd, or `ceph auth get-key` for cephfs",
    )
}
