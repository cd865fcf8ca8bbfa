//! What the agent must remember across restarts: whether this server was elected founder, and the
//! identity (name and address) that a Master offered. The agent saves a decision before acting on
//! it.

use std::io::ErrorKind;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_election::founder::frame::IdentityOffer;
use cias_election::founder::rank::FounderProgress;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_site::HardwareId;
use serde::{Deserialize, Serialize};

/// Only root may read this file.
pub const AGENT_STATE_FILE: &str = "/var/lib/cias/agent.json";
const SCHEMA_VERSION: u32 = 1;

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
    #[serde(rename = "boot")]
    pub election_boot_id: Option<String>,
    /// How far the creation of the cluster got.
    pub progress: FounderProgress,
    /// The identity that a Master gave this server.
    pub offer: Option<SavedOffer>,
    /// The system clock was set, and the hardware clock still has to be.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "stepped")]
    pub hardware_clock_pending: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<StopReason>,
}

/// The result of the bootstrap election, as `cias agent` has saved it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapDecision {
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
pub struct StopReason {
    pub reason: String,
    /// The server was removed from its cluster.
    pub is_retired: bool,
}

/// An identity that a Master offered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedOffer {
    /// The node's own address.
    pub address: Ipv4Addr,
    pub name: String,
    /// Where the Master is reached.
    pub master: Ipv4Addr,
    /// The Master's public host key.
    pub host_key: String,
}

impl From<&IdentityOffer> for SavedOffer {
    fn from(offer: &IdentityOffer) -> Self {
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
pub enum AgentStateFile {
    Missing,
    /// The file is intact and belongs to this server.
    Valid(AgentState),
    /// The file is ignored, for this reason.
    Unusable(String),
}

impl AgentState {
    /// The state of a server that has nothing to remember yet.
    pub fn new(hardware: &HardwareId) -> Self {
        Self {
            schema: SCHEMA_VERSION,
            macs: hardware.macs.clone(),
            serial: hardware.serial.clone(),
            elected: false,
            election_boot_id: None,
            progress: FounderProgress::Nothing,
            offer: None,
            hardware_clock_pending: false,
            stopped: None,
        }
    }

    /// The decision that the identity stage acts on in this `boot`.
    ///
    /// An election after which nothing was begun is valid only in its own boot: another server may
    /// have been elected since, and `cias run` starts at boot before any other server is heard.
    pub fn decision(&self, boot: Option<&str>) -> Option<BootstrapDecision> {
        let is_still_valid =
            self.progress > FounderProgress::Nothing || self.election_boot_id.as_deref() == boot;
        match &self.offer {
            Some(offer) => Some(BootstrapDecision::Offered {
                address: offer.address,
                name: offer.name.clone(),
                master: offer.master,
            }),
            None => (self.elected && is_still_valid).then_some(BootstrapDecision::Elected),
        }
    }

    /// Saves the state durably.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        let path = root.path(AGENT_STATE_FILE);
        if let Some(directory) = path.parent() {
            files::create_dir(directory, 0o755)?;
        }

        files::write_json(&path, self, 0o600)
    }

    /// The server that the file was begun on.
    pub fn hardware_id(&self) -> HardwareId {
        HardwareId {
            macs: self.macs.clone(),
            serial: self.serial.clone(),
        }
    }

    /// A server with a new NIC or a new main board is still the same server, as in the journal.
    fn belongs_to(&self, hardware: &HardwareId) -> bool {
        self.macs.iter().any(|mac| hardware.macs.contains(mac))
            || (self.serial.is_some() && self.serial == hardware.serial)
    }
}

/// Reads the state file. A file of another version is an error, so that it is never overwritten.
pub fn read(root: &Sysroot, hardware: &HardwareId) -> Result<AgentStateFile> {
    let bytes = match std::fs::read(root.path(AGENT_STATE_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(AgentStateFile::Missing),
        result => result.with_context(|| format!("reading {AGENT_STATE_FILE}"))?,
    };
    parse_and_validate(&bytes, hardware)
}

/// Has this server been the founder of a cluster only since its last boot?
pub fn was_elected_in_this_boot(root: &Sysroot) -> bool {
    let state = root.read_json::<AgentState>(AGENT_STATE_FILE);
    let election_boot = state.and_then(|state| state.election_boot_id);
    election_boot.is_some() && election_boot == crate::engine::current_boot_id(root)
}

fn parse_and_validate(bytes: &[u8], hardware: &HardwareId) -> Result<AgentStateFile> {
    #[derive(Deserialize)]
    struct SchemaHeader {
        schema: u32,
    }

    if let Ok(SchemaHeader { schema }) = serde_json::from_slice(bytes)
        && schema != SCHEMA_VERSION
    {
        return Err(ErrorClass::BadInput.error(format!(
            "{AGENT_STATE_FILE}: schema: found {schema}, wanted {SCHEMA_VERSION}: it is another version's, use that version of cias-firstboot"
        )));
    }

    Ok(match serde_json::from_slice::<AgentState>(bytes) {
        Err(error) => AgentStateFile::Unusable(format!("{AGENT_STATE_FILE} is damaged ({error})")),
        Ok(state) if !state.belongs_to(hardware) => AgentStateFile::Unusable(format!(
            "{AGENT_STATE_FILE} is another machine's: found {}, wanted one of {}",
            list_hardware_ids(&state.hardware_id()),
            list_hardware_ids(hardware)
        )),
        Ok(state) => AgentStateFile::Valid(state),
    })
}

/// The server's MAC addresses and serial number, for a message.
pub fn list_hardware_ids(hardware: &HardwareId) -> String {
    let ids: Vec<&str> = hardware
        .macs
        .iter()
        .chain(&hardware.serial)
        .map(String::as_str)
        .collect();
    ids.join(", ")
}

/// Accepts another server's file, after an administrator confirmed that its system disk moved here
/// for good.
pub fn rebind_to_this_server(root: &Sysroot, hardware: &HardwareId) -> Result<()> {
    let Ok(bytes) = std::fs::read(root.path(AGENT_STATE_FILE)) else {
        return Ok(());
    };

    match serde_json::from_slice::<AgentState>(&bytes) {
        Ok(state) if state.schema == SCHEMA_VERSION && !state.belongs_to(hardware) => AgentState {
            macs: hardware.macs.clone(),
            serial: hardware.serial.clone(),
            ..state
        }
        .write(root),
        _ => Ok(()),
    }
}

/// Reads the state file for the agent. An unusable file is renamed and reported to `warn`, and the
/// server starts afresh. The journal still knows whether it has created a cluster.
pub fn load_or_reset(
    root: &Sysroot,
    hardware: &HardwareId,
    warn: impl Fn(&str),
) -> Result<AgentState> {
    match read(root, hardware)? {
        AgentStateFile::Missing => {}
        AgentStateFile::Valid(state) => return Ok(state),
        AgentStateFile::Unusable(reason) => {
            let damaged_path = format!("{AGENT_STATE_FILE}.damaged");
            files::rename(&root.path(AGENT_STATE_FILE), &root.path(&damaged_path))?;
            warn(&format!(
                "{reason}: it was renamed to {damaged_path}, and this machine listens as a new one"
            ));
        }
    }
    Ok(AgentState::new(hardware))
}

/// Tells the administrator how a server that has stopped can continue.
pub fn stop_remedy() -> String {
    format!(
        "if you have checked the cause and want this server to continue as it is, remove {AGENT_STATE_FILE} and reboot"
    )
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, assert_fails};

    use super::*;

    fn hardware_id(mac: &str, serial: &str) -> HardwareId {
        HardwareId {
            macs: vec![mac.into()],
            serial: Some(serial.into()),
        }
    }

    fn offered() -> AgentState {
        let offer = SavedOffer {
            address: [10, 254, 1, 1].into(),
            name: "pve-a-1-1".into(),
            master: [10, 254, 0, 254].into(),
            host_key: "k".into(),
        };
        AgentState {
            offer: Some(offer),
            ..AgentState::new(&hardware_id("a", "S"))
        }
    }

    #[test]
    fn state_round_trips_and_only_root_may_read_it() {
        use std::os::unix::fs::PermissionsExt;
        let tree = Tree::from_text("");
        let me = hardware_id("a", "S");
        assert_eq!(read(&tree.root(), &me).unwrap(), AgentStateFile::Missing);
        let state = AgentState {
            elected: true,
            progress: FounderProgress::Settled,
            ..offered()
        };
        state.write(&tree.root()).unwrap();
        assert_eq!(
            load_or_reset(&tree.root(), &me, |line| panic!("{line}")).unwrap(),
            state
        );
        let mode = std::fs::metadata(tree.root().path(AGENT_STATE_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn damaged_or_foreign_state_is_set_aside() {
        let whole = serde_json::to_string(&offered()).unwrap();
        let me = hardware_id("b", "S");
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
            std::fs::write(tree.root().path(AGENT_STATE_FILE), bytes).unwrap();
            let said = std::cell::RefCell::new(String::new());
            let state =
                load_or_reset(&tree.root(), &me, |line| said.borrow_mut().push_str(line)).unwrap();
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
    fn another_servers_state_is_accepted_after_rebinding() {
        let tree = Tree::from_text("");
        offered().write(&tree.root()).unwrap();
        let me = hardware_id("b", "T");
        assert!(matches!(
            read(&tree.root(), &me).unwrap(),
            AgentStateFile::Unusable(_)
        ));
        rebind_to_this_server(&tree.root(), &me).unwrap();
        let AgentStateFile::Valid(state) = read(&tree.root(), &me).unwrap() else {
            panic!("it is still another machine's")
        };
        assert_eq!(state.offer, offered().offer);
    }

    #[test]
    fn another_versions_file_is_refused() {
        let tree = Tree::from_text("/var/lib/cias/agent.json = {\"schema\": 2}\n");
        assert_fails(
            read(&tree.root(), &hardware_id("a", "S")),
            ErrorClass::BadInput,
            "",
        );
    }

    #[test]
    fn an_offer_takes_precedence_over_an_election() {
        assert_eq!(AgentState::new(&hardware_id("a", "S")).decision(None), None);
        let elected = AgentState {
            elected: true,
            ..AgentState::new(&hardware_id("a", "S"))
        };
        assert_eq!(elected.decision(None), Some(BootstrapDecision::Elected));
        let both = AgentState {
            elected: true,
            ..offered()
        };
        assert!(matches!(
            both.decision(None),
            Some(BootstrapDecision::Offered { .. })
        ));
    }

    #[test]
    fn an_election_without_progress_expires_with_its_boot() {
        let elected = AgentState {
            elected: true,
            election_boot_id: Some("1".into()),
            ..AgentState::new(&hardware_id("a", "S"))
        };
        let begun = AgentState {
            progress: FounderProgress::Settled,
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
