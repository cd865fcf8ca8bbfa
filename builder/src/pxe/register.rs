//! Which servers may install, and how often they were given the site's data. `pxe serve` and `pxe allow`
//! may work on it at the same time, and it survives both.

use anyhow::{Context, Result};
use cias_firstboot::host::files;
use cias_firstboot::host::outcome::Class;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// One server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// How often it may still get the site's data.
    pub left: u8,
    /// When it got them, and at which address.
    pub given: Vec<Given>,
    /// When its installed system was first seen.
    pub installed: Option<String>,
    /// Whether it installs next time although its disk has the installed system.
    #[serde(default)]
    pub reinstall: bool,
}

/// One time that the site's data were given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given {
    /// When.
    pub time: String,
    /// To which address.
    pub address: String,
}

/// By MAC address, in lower case.
pub type Machines = BTreeMap<String, Machine>;

/// What a server is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Install.
    Install,
    /// Look whether its disk has the installed system.
    Look,
    /// Nothing of ours.
    Refuse(&'static str),
}

impl Machine {
    /// One that was allowed and has not come yet.
    pub fn allowed() -> Self {
        Self {
            left: 1,
            ..Self::default()
        }
    }

    /// Lets it begin to install so many `times` more, whatever it did before.
    pub fn allow(&mut self, reinstall: bool, times: u8) {
        (self.left, self.installed, self.reinstall) = (times, None, reinstall);
    }
}

/// What a server is to do that asks for its menu. `looked`: the guard found no installed system on its
/// disks.
pub fn judge(machine: Option<&Machine>, looked: bool) -> Verdict {
    match machine {
        None => Verdict::Refuse("this server is not on the list of those that may install"),
        Some(machine) if machine.reinstall => Verdict::Install,
        Some(machine) if !looked && (!machine.given.is_empty() || machine.installed.is_some()) => {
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

/// The list on the disk.
#[derive(Clone, Debug)]
pub struct Register {
    /// The file.
    pub path: PathBuf,
}

impl Register {
    /// Reads the list.
    pub fn read(&self) -> Result<Machines> {
        let shown = self.path.display();
        let Some(text) = files::edited(&self.path)? else {
            return Ok(Machines::new());
        };
        serde_json::from_str(&text).map_err(|error| {
            Class::BadInput.error(format!(
                "{shown}: {error}; put it right, or remove it and name the servers with `pxe allow` again"
            ))
        })
    }

    /// Changes the list. Others wait meanwhile.
    pub fn change<T>(&self, change: impl FnOnce(&mut Machines) -> T) -> Result<T> {
        let _turn = files::lock_in_turn(&self.path.with_extension("lock"))?;
        let before = self.read()?;
        let mut machines = before.clone();
        let done = change(&mut machines);
        if machines != before {
            let text =
                serde_json::to_string_pretty(&machines).context("writing the list of servers")?;
            files::write(&self.path, text + "\n", 0o600)?;
        }
        Ok(done)
    }
}

/// A MAC address with colons, in lower case.
pub fn mac(text: &str) -> Result<String, String> {
    let mac = text.trim().to_ascii_lowercase().replace('-', ":");
    let parts: Vec<&str> = mac.split(':').collect();
    let is_byte =
        |part: &&str| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    if parts.len() == 6 && parts.iter().all(is_byte) {
        return Ok(mac);
    }
    Err(format!(
        "found {text:?}, wanted a MAC address such as 52:54:00:12:34:56"
    ))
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
        let folder = tempfile::tempdir().unwrap();
        let register = Register {
            path: folder.path().join("machines.json"),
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
        assert_eq!(mac("52-54-00-AB-cd-01").unwrap(), "52:54:00:ab:cd:01");
        for wrong in [
            "",
            "52:54:00:ab:cd",
            "52:54:00:ab:cd:0g",
            "525400abcd01",
            "52:54:00:ab:cd:01:02",
        ] {
            assert!(mac(wrong).is_err(), "{wrong}");
        }
    }
}
