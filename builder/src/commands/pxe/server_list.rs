//! The list of the servers that may install, and of how often they got the site's data. It is kept
//! in a file, which `pxe serve` and `pxe allow` may change at the same time.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use serde::{Deserialize, Serialize};

use super::ownership;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerRecord {
    /// How many more times the server may get the site's data.
    #[serde(rename = "left")]
    pub(crate) attempts_left: u8,
    #[serde(rename = "given")]
    pub(crate) deliveries: Vec<SiteDelivery>,
    /// When its installed system was first seen.
    pub(crate) installed: Option<String>,
    /// Whether the server installs next time although its disk has the installed system.
    #[serde(default)]
    pub(crate) reinstall: bool,
    /// Whether the directory has got another ISO since the server used up its attempts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_new_iso: bool,
}

/// A record that the site's data were sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteDelivery {
    pub(crate) time: String,
    /// The client's IP address.
    pub(crate) address: String,
}

/// By MAC address, in lower case.
pub(crate) type ServerRecords = BTreeMap<String, ServerRecord>;

/// What a server is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootDecision {
    Install,
    /// Run the boot check first, which searches the disks for the installed system.
    CheckDisks,
    /// Do not install, for this reason.
    Refuse(&'static str),
}

impl ServerRecord {
    /// A server that may install once and has not booted yet.
    pub(crate) fn allowed() -> Self {
        Self {
            attempts_left: 1,
            ..Self::default()
        }
    }

    /// Lets the server begin to install this many more `times`, whatever it did before.
    pub(crate) fn allow(&mut self, reinstall: bool, times: u8) {
        self.attempts_left = times;
        self.installed = None;
        self.reinstall = reinstall;
        self.has_new_iso = false;
    }
}

/// Applies `--allow` or `--open` to a server. One that is on the list keeps its state, so that a
/// restart of `serve` lets none install again. But one that never finished may try a new ISO.
pub(crate) fn admit(servers: &mut ServerRecords, mac: &str) {
    let server = servers
        .entry(mac.to_owned())
        .or_insert_with(ServerRecord::allowed);
    if server.has_new_iso && server.installed.is_none() {
        server.allow(false, 1);
    }
}

/// Decides what a server is to do that requests its menu. `disks_checked` says that the boot check
/// has found no installed system.
pub(crate) fn decide_boot(server: Option<&ServerRecord>, disks_checked: bool) -> BootDecision {
    match server {
        None => BootDecision::Refuse("this server is not on the list of those that may install"),
        Some(server) if server.reinstall => BootDecision::Install,
        Some(server)
            if !disks_checked && (!server.deliveries.is_empty() || server.installed.is_some()) =>
        {
            BootDecision::CheckDisks
        }
        Some(server) if server.installed.is_some() => BootDecision::Refuse(
            "this server was installed before, and its disk has that system no more",
        ),
        Some(server) if server.attempts_left == 0 => BootDecision::Refuse(
            "this server has begun to install as often as it may, and never got to the end",
        ),
        Some(_) => BootDecision::Install,
    }
}

/// The file with the list.
#[derive(Clone, Debug)]
pub(crate) struct ServerList {
    pub path: PathBuf,
}

impl ServerList {
    pub(crate) fn read(&self) -> Result<ServerRecords> {
        let shown = self.path.display();
        let Some(text) = files::read_editable(&self.path)? else {
            return Ok(ServerRecords::new());
        };
        serde_json::from_str(&text).map_err(|error| {
            ErrorClass::BadInput.error(format!(
                "{shown}: {error}; fix it, or remove it and name the servers with `pxe allow` again"
            ))
        })
    }

    /// Changes the list under a lock.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut ServerRecords) -> T) -> Result<T> {
        let lock_path = self.path.with_extension("lock");
        let _lock = files::lock_blocking(&lock_path)?;
        ownership::give_to_directory_owner(&lock_path);

        let before = self.read()?;
        let mut servers = before.clone();
        let result = change(&mut servers);

        if servers != before {
            files::write_json(&self.path, &servers, 0o600)?;
        }
        ownership::give_to_directory_owner(&self.path);
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(left: u8, given: usize, installed: bool) -> ServerRecord {
        let one = SiteDelivery {
            time: "t".into(),
            address: "a".into(),
        };
        let installed = installed.then(|| "t".into());
        ServerRecord {
            attempts_left: left,
            deliveries: vec![one; given],
            installed,
            ..ServerRecord::default()
        }
    }

    #[test]
    fn a_server_installs_once_and_one_that_was_interrupted_goes_on() {
        let refused = |verdict| matches!(verdict, BootDecision::Refuse(_));
        assert!(refused(decide_boot(None, false)) && refused(decide_boot(None, true)));
        for (left, given, installed, at_first, after_boot_check) in [
            (
                3,
                0,
                false,
                BootDecision::Install,
                Some(BootDecision::Install),
            ),
            (
                2,
                1,
                false,
                BootDecision::CheckDisks,
                Some(BootDecision::Install),
            ),
            (0, 3, false, BootDecision::CheckDisks, None),
            (2, 1, true, BootDecision::CheckDisks, None),
            // Installed from a CD.
            (3, 0, true, BootDecision::CheckDisks, None),
        ] {
            let server = server(left, given, installed);
            assert_eq!(decide_boot(Some(&server), false), at_first, "{server:?}");
            let then = decide_boot(Some(&server), true);
            assert_eq!(
                (!refused(then.clone())).then_some(then),
                after_boot_check,
                "{server:?}"
            );
        }
    }

    #[test]
    fn the_list_survives_and_damage_is_not_written_over() {
        let directory = tempfile::tempdir().unwrap();
        let list = ServerList {
            path: directory.path().join("machines.json"),
        };
        list.update(|servers| servers.insert("a".into(), ServerRecord::allowed()))
            .unwrap();
        assert_eq!(list.read().unwrap()["a"], ServerRecord::allowed());
        std::fs::write(&list.path, "{").unwrap();
        let error = list.update(ServerRecords::clear).unwrap_err();
        assert_eq!(
            (
                ErrorClass::of(&error),
                std::fs::read_to_string(&list.path).unwrap()
            ),
            (ErrorClass::BadInput, "{".into())
        );
    }
}
