//! What the agent must remember across restarts: whether this server was elected founder, and the
//! identity (name and address) that a Master offered. The agent saves a decision before acting on
//! it.

use std::io::ErrorKind;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::election::frame::Offer;
use crate::election::rank::Progress;
use crate::facts::Facts;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Runner;
use crate::host::system::Sysroot;
use crate::site::HardwareId;

/// Only root may read this file.
pub const FILE: &str = "/var/lib/cias/agent.json";
const SCHEMA: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentState {
    /// Version of this file's layout.
    schema: u32,
    /// MAC addresses of the server that the file belongs to.
    macs: Vec<String>,
    /// That server's serial number.
    serial: Option<String>,
    /// This server was elected to create the cluster.
    pub elected: bool,
    /// The kernel's id of the boot in which this server was elected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
    /// How far the creation of the cluster got.
    pub progress: Progress,
    /// The identity that a Master gave this server.
    pub offer: Option<Kept>,
    /// The system clock was set, and the hardware clock still has to be.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stepped: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Stopped>,
}

/// The result of the bootstrap election, as `cias agent` has saved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The candidates elected this server as founder.
    Elected,
    /// A Master gave this server an identity.
    Offered {
        /// The node's own address.
        address: Ipv4Addr,
        name: String,
        /// Where the Master is reached.
        master: Ipv4Addr,
    },
}

/// Why a server does nothing more until an administrator steps in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    pub reason: String,
    /// The server was removed from its cluster.
    pub is_retired: bool,
}

/// Why this server has stopped, if it has.
pub fn stopped(root: &Sysroot, runner: &dyn Runner) -> Result<Option<Stopped>> {
    if !root.has(FILE) {
        return Ok(None);
    }

    Ok(match read(root, &Facts::gather(root, runner).who())? {
        Found::Mine(state) => state.stopped,
        Found::Nothing | Found::Unusable(_) => None,
    })
}

/// An identity that a Master offered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The node's own address.
    pub address: Ipv4Addr,
    pub name: String,
    /// Where the Master is reached.
    pub master: Ipv4Addr,
    /// The Master's public host key.
    pub host_key: String,
}

impl From<&Offer> for Kept {
    fn from(offer: &Offer) -> Self {
        Self {
            address: offer.address,
            name: offer.name.clone(),
            master: offer.master,
            host_key: offer.host_key.clone(),
        }
    }
}

/// The result of reading the agent's state file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    /// The file is intact and belongs to this server.
    Mine(AgentState),
    /// The file is ignored, for this reason.
    Unusable(String),
}

impl AgentState {
    /// The state of a server that has nothing to remember yet.
    pub fn of(who: &HardwareId) -> Self {
        Self {
            schema: SCHEMA,
            macs: who.macs.clone(),
            serial: who.serial.clone(),
            elected: false,
            boot: None,
            progress: Progress::Nothing,
            offer: None,
            stepped: false,
            stopped: None,
        }
    }

    /// The decision that the identity stage acts on in this `boot`.
    ///
    /// An election after which nothing was begun is valid only in its own boot: another server may
    /// have been elected since, and `cias run` starts at boot before any other server is heard.
    pub fn decision(&self, boot: Option<&str>) -> Option<Decision> {
        let is_still_valid = self.progress > Progress::Nothing || self.boot.as_deref() == boot;
        match &self.offer {
            Some(offer) => Some(Decision::Offered {
                address: offer.address,
                name: offer.name.clone(),
                master: offer.master,
            }),
            None => (self.elected && is_still_valid).then_some(Decision::Elected),
        }
    }

    /// Saves the state durably.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        let path = root.path(FILE);
        if let Some(directory) = path.parent() {
            files::make_folder(directory, 0o755)?;
        }

        let mut text =
            serde_json::to_vec_pretty(self).context("writing the agent's state as JSON")?;
        text.push(b'\n');
        files::write(&path, text, 0o600)
    }

    /// A server with a new NIC or a new main board is still the same server, as in the journal.
    fn is_of(&self, who: &HardwareId) -> bool {
        self.macs.iter().any(|mac| who.macs.contains(mac))
            || (self.serial.is_some() && self.serial == who.serial)
    }
}

/// Reads the state file. A file of another version is an error, so that it is never overwritten.
pub fn read(root: &Sysroot, who: &HardwareId) -> Result<Found> {
    let bytes = match std::fs::read(root.path(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Found::Nothing),
        result => result.with_context(|| format!("reading {FILE}"))?,
    };
    judge(&bytes, who)
}

fn judge(bytes: &[u8], who: &HardwareId) -> Result<Found> {
    #[derive(Deserialize)]
    struct Head {
        schema: u32,
    }

    if let Ok(Head { schema }) = serde_json::from_slice(bytes)
        && schema != SCHEMA
    {
        return Err(Class::BadInput.error(format!(
            "{FILE}: schema: found {schema}, wanted {SCHEMA}: it is another version's, use that version of cias-firstboot"
        )));
    }

    Ok(match serde_json::from_slice::<AgentState>(bytes) {
        Err(error) => Found::Unusable(format!("{FILE} is damaged ({error})")),
        Ok(state) if !state.is_of(who) => Found::Unusable(format!(
            "{FILE} is another machine's: found {}, wanted one of {}",
            list_hardware_ids(&state.macs, state.serial.as_ref()),
            list_hardware_ids(&who.macs, who.serial.as_ref())
        )),
        Ok(state) => Found::Mine(state),
    })
}

fn list_hardware_ids(macs: &[String], serial: Option<&String>) -> String {
    let ids: Vec<&str> = macs.iter().chain(serial).map(String::as_str).collect();
    ids.join(", ")
}

/// Accepts another server's file, after an administrator confirmed that its system disk moved here
/// for good.
pub fn adopt(root: &Sysroot, who: &HardwareId) -> Result<()> {
    let Ok(bytes) = std::fs::read(root.path(FILE)) else {
        return Ok(());
    };

    match serde_json::from_slice::<AgentState>(&bytes) {
        Ok(state) if state.schema == SCHEMA && !state.is_of(who) => AgentState {
            macs: who.macs.clone(),
            serial: who.serial.clone(),
            ..state
        }
        .write(root),
        _ => Ok(()),
    }
}

/// Reads the state file for the agent. An unusable file is renamed and reported to `warn`, and the
/// server starts afresh. The journal still knows whether it has created a cluster.
pub fn open(root: &Sysroot, who: &HardwareId, warn: impl Fn(&str)) -> Result<AgentState> {
    match read(root, who)? {
        Found::Nothing => {}
        Found::Mine(state) => return Ok(state),
        Found::Unusable(reason) => {
            let damaged_path = format!("{FILE}.damaged");
            files::rename(&root.path(FILE), &root.path(&damaged_path))?;
            warn(&format!(
                "{reason}: it was renamed to {damaged_path}, and this machine listens as a new one"
            ));
        }
    }
    Ok(AgentState::of(who))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::testing::assert_fails;
    use crate::tree::Tree;

    fn who(mac: &str, serial: &str) -> HardwareId {
        HardwareId {
            macs: vec![mac.into()],
            serial: Some(serial.into()),
        }
    }

    fn offered() -> AgentState {
        let offer = Kept {
            address: [10, 254, 1, 1].into(),
            name: "pve-a-1-1".into(),
            master: [10, 254, 0, 254].into(),
            host_key: "k".into(),
        };
        AgentState {
            offer: Some(offer),
            ..AgentState::of(&who("a", "S"))
        }
    }

    #[test]
    fn what_was_written_is_read_again_by_root_alone() {
        use std::os::unix::fs::PermissionsExt;
        let tree = Tree::from_text("");
        let me = who("a", "S");
        assert_eq!(read(&tree.root(), &me).unwrap(), Found::Nothing);
        let state = AgentState {
            elected: true,
            progress: Progress::Settled,
            ..offered()
        };
        state.write(&tree.root()).unwrap();
        assert_eq!(
            open(&tree.root(), &me, |line| panic!("{line}")).unwrap(),
            state
        );
        let mode = std::fs::metadata(tree.root().path(FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn only_what_is_whole_and_of_this_machine_counts() {
        let whole = serde_json::to_string(&offered()).unwrap();
        let me = who("b", "S");
        for (what, bytes, mine) in [
            ("whole, with another NIC", whole.as_bytes(), true),
            ("empty", b"", false),
            ("torn", &whole.as_bytes()[..whole.len() / 2], false),
            ("zeroes", &[0; 512], false),
            ("no text", &[0xff, 0xfe, 0x80], false),
            ("another file's", b"{\"a\": 1}", false),
            (
                "another machine's",
                whole.replace("\"S\"", "\"T\"").as_bytes(),
                false,
            ),
        ] {
            let tree = Tree::from_text("/var/lib/cias/agent.json = x\n");
            std::fs::write(tree.root().path(FILE), bytes).unwrap();
            let said = std::cell::RefCell::new(String::new());
            let state = open(&tree.root(), &me, |line| said.borrow_mut().push_str(line)).unwrap();
            assert_eq!(state.offer.is_some(), mine, "{what}");
            assert_eq!(
                said.borrow().contains("was renamed to"),
                !mine,
                "{what}: {said:?}"
            );
            if !mine {
                let aside =
                    std::fs::read(tree.root().path("/var/lib/cias/agent.json.damaged")).unwrap();
                assert_eq!(aside, bytes, "{what}");
            }
        }
    }

    #[test]
    fn what_another_server_remembered_counts_once_a_person_has_said_so() {
        let tree = Tree::from_text("");
        offered().write(&tree.root()).unwrap();
        let me = who("b", "T");
        assert!(matches!(
            read(&tree.root(), &me).unwrap(),
            Found::Unusable(_)
        ));
        adopt(&tree.root(), &me).unwrap();
        let Found::Mine(state) = read(&tree.root(), &me).unwrap() else {
            panic!("it is still another machine's")
        };
        assert_eq!(state.offer, offered().offer);
    }

    #[test]
    fn another_versions_file_is_refused() {
        let tree = Tree::from_text("/var/lib/cias/agent.json = {\"schema\": 2}\n");
        assert_fails(read(&tree.root(), &who("a", "S")), Class::BadInput, "");
    }

    #[test]
    fn an_offer_counts_before_an_election() {
        assert_eq!(AgentState::of(&who("a", "S")).decision(None), None);
        let elected = AgentState {
            elected: true,
            ..AgentState::of(&who("a", "S"))
        };
        assert_eq!(elected.decision(None), Some(Decision::Elected));
        let both = AgentState {
            elected: true,
            ..offered()
        };
        assert!(matches!(
            both.decision(None),
            Some(Decision::Offered { .. })
        ));
    }

    #[test]
    fn an_election_of_which_nothing_was_begun_counts_in_its_own_boot_only() {
        let elected = AgentState {
            elected: true,
            boot: Some("1".into()),
            ..AgentState::of(&who("a", "S"))
        };
        let begun = AgentState {
            progress: Progress::Settled,
            ..elected.clone()
        };
        for (state, boot, counts) in [
            (&elected, "1", true),
            (&elected, "2", false),
            (&begun, "2", true),
        ] {
            assert_eq!(
                state.decision(Some(boot)).is_some(),
                counts,
                "{state:?} in {boot}"
            );
        }
    }
}
