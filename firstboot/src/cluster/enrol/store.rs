//! The enrolment's files on the cluster file system: the window, and one file for each server, so
//! that two nodes that write at once do not overwrite each other's changes.

use anyhow::{Context, Result};
use cias_platform::pmxcfs::cias::{ENROL_KEYS_DIR, ENROL_SERVERS_DIR, ENROL_WINDOW};
use serde::{Deserialize, Serialize};

use super::policy::{Admissions, Application};
use crate::cluster::{disk, members};
use crate::election::MachineId;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;

#[derive(Default, Serialize, Deserialize)]
struct Window {
    until: u64,
}

/// Reads everything; [`Class::TryLater`] without the cluster's file system.
pub fn read(root: &Sysroot) -> Result<Admissions> {
    if !members::is_mounted(root) {
        return Err(Class::TryLater.error(
            "the cluster's file system is not mounted at /etc/pve, so nobody knows who may join: `service pve-cluster status` tells why",
        ));
    }

    let until = if root.has(ENROL_WINDOW) {
        parse::<Window>(root, ENROL_WINDOW)?.until
    } else {
        0
    };
    let mut admissions = Admissions {
        until,
        ..Admissions::default()
    };

    // A name with a dot is a file that is still being written.
    for name in root
        .names(ENROL_SERVERS_DIR)
        .into_iter()
        .filter(|name| !name.contains('.'))
    {
        let application: Application = parse(root, &format!("{ENROL_SERVERS_DIR}/{name}"))?;
        admissions
            .applications
            .insert(application.machine, application);
    }
    Ok(admissions)
}

fn parse<T: for<'a> Deserialize<'a>>(root: &Sysroot, file: &str) -> Result<T> {
    serde_json::from_str(&root.text(file)?).map_err(|error| {
        Class::BadInput.error(format!(
            "{file}: found what is no entry of enrolment ({error}): remove the file, then decide again with `cias enrol`"
        ))
    })
}

/// Opens the window until `until`, in Unix time; 0 closes it.
pub fn set_window(root: &Sysroot, until: u64) -> Result<()> {
    put(root, ENROL_WINDOW, &Window { until })
}

pub fn set(root: &Sysroot, application: &Application) -> Result<()> {
    put(
        root,
        &format!("{ENROL_SERVERS_DIR}/{}", application.machine),
        application,
    )
}

/// The public key with which a server was admitted.
pub fn key_of(root: &Sysroot, machine: MachineId) -> Result<Option<String>> {
    let file = format!("{ENROL_KEYS_DIR}/{machine}");
    if root.has(&file) {
        parse(root, &file).map(Some)
    } else {
        Ok(None)
    }
}

/// Stores the public key with which a server is admitted.
pub fn set_key(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    put(root, &format!("{ENROL_KEYS_DIR}/{machine}"), &key)
}

fn put(root: &Sysroot, file: &str, value: &impl Serialize) -> Result<()> {
    if !members::is_mounted(root) {
        return Err(Class::TryLater.error(
            "the cluster's file system is not mounted at /etc/pve, so nothing can be kept: `service pve-cluster status` tells why",
        ));
    }

    let text = serde_json::to_string(value).context("writing JSON")? + "\n";
    cias_platform::pmxcfs::write_shared(&root.path(file), text)?;
    // A machine that was denied must stay so after a power cut.
    disk::sync(root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::enrol::policy::Standing;
    use crate::site::HardwareId;
    use crate::tree::Tree;

    #[test]
    fn what_was_kept_is_read_again() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n");
        let root = tree.root();
        assert_eq!(read(&root).unwrap(), Admissions::default());
        let application = Application {
            machine: MachineId([3; 16]),
            standing: Standing::Pending,
            name: "a".into(),
            address: [10, 254, 1, 1].into(),
            who: HardwareId {
                macs: vec!["52:54:00:00:00:01".into()],
                serial: None,
            },
            since: 5,
        };
        set(&root, &application).unwrap();
        set(
            &root,
            &Application {
                standing: Standing::Denied,
                ..application.clone()
            },
        )
        .unwrap();
        set_window(&root, 99).unwrap();
        let admissions = read(&root).unwrap();
        assert_eq!((admissions.until, admissions.applications.len()), (99, 1));
        assert_eq!(
            admissions.applications[&application.machine].standing,
            Standing::Denied
        );
        std::fs::write(root.path("/etc/pve/priv/cias/enrol/window"), "x").unwrap();
        assert_eq!(Class::of(&read(&root).unwrap_err()), Class::BadInput);
    }

    #[test]
    fn without_the_clusters_file_system_nothing_is_known_and_nothing_kept() {
        let tree = Tree::from_text("/etc/pve/\n");
        assert_eq!(Class::of(&read(&tree.root()).unwrap_err()), Class::TryLater);
        assert_eq!(
            Class::of(&set_window(&tree.root(), 1).unwrap_err()),
            Class::TryLater
        );
        assert!(tree.root().names("/etc/pve").is_empty());
    }
}
