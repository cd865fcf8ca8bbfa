//! The enrolment's files on the cluster file system: the window, and one file for each server, so
//! that two nodes that write at once do not overwrite each other's changes.

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::{ENROL_KEYS_DIR, ENROL_SERVERS_DIR, ENROL_WINDOW};
use serde::{Deserialize, Serialize};

use super::policy::{EnrolmentState, JoinApplication};
use crate::ledger_store::require_mounted;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct WindowFile {
    until: u64,
}

/// Reads everything; [`ErrorClass::TryLater`] without the cluster's file system.
pub fn read(root: &Sysroot) -> Result<EnrolmentState> {
    require_mounted(root, "nobody knows who may join")?;

    let mut enrolment = EnrolmentState::default();
    if root.exists(ENROL_WINDOW) {
        enrolment.window_open_until = read_json::<WindowFile>(root, ENROL_WINDOW)?.until;
    }

    // A name with a dot is a file that is still being written.
    for name in root
        .try_list_dir(ENROL_SERVERS_DIR)?
        .into_iter()
        .filter(|name| !name.contains('.'))
    {
        let application: JoinApplication = read_json(root, &format!("{ENROL_SERVERS_DIR}/{name}"))?;
        enrolment
            .applications
            .insert(application.machine, application);
    }
    Ok(enrolment)
}

fn read_json<T: for<'a> Deserialize<'a>>(root: &Sysroot, file: &str) -> Result<T> {
    serde_json::from_str(&root.read_text(file)?).map_err(|error| {
        ErrorClass::BadInput.error(format!(
            "{file} is damaged ({error}): remove the file, then decide again with `cias enrol`"
        ))
    })
}

/// Opens the window until `until`, in Unix time; 0 closes it.
pub(crate) fn set_window(root: &Sysroot, until: u64) -> Result<()> {
    write_durably(root, ENROL_WINDOW, &WindowFile { until })
}

pub fn save_application(root: &Sysroot, application: &JoinApplication) -> Result<()> {
    let file = format!("{ENROL_SERVERS_DIR}/{}", application.machine);
    write_durably(root, &file, application)
}

/// The public key with which a server was admitted.
pub fn admitted_key(root: &Sysroot, machine: MachineId) -> Result<Option<String>> {
    let file = format!("{ENROL_KEYS_DIR}/{machine}");
    if root.try_exists(&file)? {
        read_json(root, &file).map(Some)
    } else {
        Ok(None)
    }
}

/// Stores the public key with which a server is admitted.
pub fn save_admitted_key(root: &Sysroot, machine: MachineId, key: &str) -> Result<()> {
    write_durably(root, &format!("{ENROL_KEYS_DIR}/{machine}"), &key)
}

fn write_durably(root: &Sysroot, file: &str, value: &impl Serialize) -> Result<()> {
    require_mounted(root, "nothing can be kept")?;

    let text = serde_json::to_string(value).context("writing JSON")? + "\n";
    pmxcfs::write_shared(&root.path(file), text)?;
    // A server that was denied must stay so after a power cut.
    durability::sync_pmxcfs(root)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::HardwareId;

    use super::*;
    use crate::enrol::policy::Approval;

    #[test]
    fn the_enrolment_state_round_trips() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n");
        let root = tree.root();
        assert_eq!(read(&root).unwrap(), EnrolmentState::default());
        let application = JoinApplication {
            machine: MachineId([3; 16]),
            approval: Approval::Pending,
            name: "a".into(),
            address: [10, 254, 1, 1].into(),
            hardware: HardwareId {
                macs: vec!["52:54:00:00:00:01".into()],
                serial: None,
            },
            since: 5,
        };
        save_application(&root, &application).unwrap();
        save_application(
            &root,
            &JoinApplication {
                approval: Approval::Denied,
                ..application.clone()
            },
        )
        .unwrap();
        set_window(&root, 99).unwrap();
        let enrolment = read(&root).unwrap();
        assert_eq!(
            (enrolment.window_open_until, enrolment.applications.len()),
            (99, 1)
        );
        assert_eq!(
            enrolment.applications[&application.machine].approval,
            Approval::Denied
        );
        std::fs::write(root.path("/etc/pve/priv/cias/enrol/window"), "x").unwrap();
        assert_eq!(
            ErrorClass::of(&read(&root).unwrap_err()),
            ErrorClass::BadInput
        );
    }

    #[test]
    fn unreadable_decisions_and_keys_are_errors() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/a\n/dev/null = x\n");
        let root = tree.root();
        let machine = MachineId([3; 16]);
        assert_eq!(admitted_key(&root, machine).unwrap(), None);

        admitted_key(&root.hiding(ENROL_KEYS_DIR), machine).unwrap_err();
        read(&root.hiding(ENROL_SERVERS_DIR)).unwrap_err();
    }

    #[test]
    fn without_the_clusters_file_system_nothing_is_known_and_nothing_kept() {
        let tree = Tree::from_text("/etc/pve/\n");
        assert_eq!(
            ErrorClass::of(&read(&tree.root()).unwrap_err()),
            ErrorClass::TryLater
        );
        assert_eq!(
            ErrorClass::of(&set_window(&tree.root(), 1).unwrap_err()),
            ErrorClass::TryLater
        );
        assert_eq!(tree.root().list_dir("/etc/pve"), [""; 0]);
    }
}
