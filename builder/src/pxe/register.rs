//! The list of the servers that may install, and of how often they got the site's data. It is kept
//! in a file, which `pxe serve` and `pxe allow` may change at the same time.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::mac::Mac;
use cias_host::outcome::Class;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// How many more times the server may get the site's data.
    pub left: u8,
    pub given: Vec<Given>,
    /// When its installed system was first seen.
    pub installed: Option<String>,
    /// Whether the server installs next time although its disk has the installed system.
    #[serde(default)]
    pub reinstall: bool,
}

/// A record that the site's data were sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given {
    pub time: String,
    /// The client's IP address.
    pub address: String,
}

/// By MAC address, in lower case.
pub type Machines = BTreeMap<String, Machine>;

/// What a server is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Install,
    /// Run the boot check first, which searches the disks for the installed system.
    Look,
    /// Do not install, for this reason.
    Refuse(&'static str),
}

impl Machine {
    /// A server that may install once and has not booted yet.
    pub fn allowed() -> Self {
        Self {
            left: 1,
            ..Self::default()
        }
    }

    /// Lets the server begin to install this many more `times`, whatever it did before.
    pub fn allow(&mut self, reinstall: bool, times: u8) {
        self.left = times;
        self.installed = None;
        self.reinstall = reinstall;
    }
}

/// Decides what a server is to do that requests its menu. `disks_checked` says that the boot check
/// has found no installed system.
pub fn judge(machine: Option<&Machine>, disks_checked: bool) -> Verdict {
    match machine {
        None => Verdict::Refuse("this server is not on the list of those that may install"),
        Some(machine) if machine.reinstall => Verdict::Install,
        Some(machine)
            if !disks_checked && (!machine.given.is_empty() || machine.installed.is_some()) =>
        {
            Verdict::Look
        }
        Some(machine) if machine.installed.is_some() => Verdict::Refuse(
            "this server was installed before, and its disk has that system no more",
        ),
        Some(machine) if machine.left == 0 => Verdict::Refuse(
            "this server has begun to install as often as it may, and never got to the end",
        ),
        Some(_) => Verdict::Install,
    }
}

/// The file with the list.
#[derive(Clone, Debug)]
pub struct Register {
    pub path: PathBuf,
}

impl Register {
    pub fn read(&self) -> Result<Machines> {
        let shown = self.path.display();
        let Some(text) = files::edited(&self.path)? else {
            return Ok(Machines::new());
        };
        serde_json::from_str(&text).map_err(|error| {
            Class::BadInput.error(format!(
                "{shown}: {error}; fix it, or remove it and name the servers with `pxe allow` again"
            ))
        })
    }

    /// Changes the list under a lock.
    pub fn change<T>(&self, change: impl FnOnce(&mut Machines) -> T) -> Result<T> {
        let _lock = files::lock_in_turn(&self.path.with_extension("lock"))?;
        let before = self.read()?;
        let mut machines = before.clone();
        let result = change(&mut machines);
        if machines != before {
            let text =
                serde_json::to_string_pretty(&machines).context("writing the list of servers")?;
            files::write(&self.path, text + "\n", 0o600)?;
        }
        Ok(result)
    }
}

/// Parses a MAC address on the command line.
pub fn mac(text: &str) -> Result<Mac, String> {
    text.trim()
        .parse()
        .map_err(|error| format!("found {text:?}, {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(left: u8, given: usize, installed: bool) -> Machine {
        let one = Given {
            time: "t".into(),
            address: "a".into(),
        };
        let installed = installed.then(|| "t".into());
        Machine {
            left,
            given: vec![one; given],
            installed,
            reinstall: false,
        }
    }

    #[test]
    fn a_server_installs_once_and_one_that_was_interrupted_goes_on() {
        let refused = |verdict| matches!(verdict, Verdict::Refuse(_));
        assert!(refused(judge(None, false)) && refused(judge(None, true)));
        for (left, given, installed, at_first, after_the_look) in [
            (3, 0, false, Verdict::Install, Some(Verdict::Install)),
            (2, 1, false, Verdict::Look, Some(Verdict::Install)),
            (0, 3, false, Verdict::Look, None),
            (2, 1, true, Verdict::Look, None),
            // Installed from a CD.
            (3, 0, true, Verdict::Look, None),
        ] {
            let machine = machine(left, given, installed);
            assert_eq!(judge(Some(&machine), false), at_first, "{machine:?}");
            let then = judge(Some(&machine), true);
            assert_eq!(
                (!refused(then.clone())).then_some(then),
                after_the_look,
                "{machine:?}"
            );
        }
    }

    #[test]
    fn the_list_survives_and_damage_is_not_written_over() {
        let directory = tempfile::tempdir().unwrap();
        let register = Register {
            path: directory.path().join("machines.json"),
        };
        register
            .change(|machines| machines.insert("a".into(), Machine::allowed()))
            .unwrap();
        assert_eq!(register.read().unwrap()["a"], Machine::allowed());
        std::fs::write(&register.path, "{").unwrap();
        let error = register.change(Machines::clear).unwrap_err();
        assert_eq!(
            (
                Class::of(&error),
                std::fs::read_to_string(&register.path).unwrap()
            ),
            (Class::BadInput, "{".into())
        );
    }

    #[test]
    fn mac_addresses_are_told_from_other_words() {
        for spelling in ["52-54-00-AB-cd-01", "525400abcd01"] {
            assert_eq!(mac(spelling).unwrap().to_string(), "52:54:00:ab:cd:01");
        }
        for wrong in [
            "",
            "52:54:00:ab:cd",
            "52:54:00:ab:cd:0g",
            "52:54:00:ab:cd:01:02",
        ] {
            assert!(mac(wrong).is_err(), "{wrong}");
        }
    }
}
