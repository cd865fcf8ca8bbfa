//! What probing has found out about each NIC. A node that release 0.2.0 or an earlier one set up has
//! no record, and so keeps its bond.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interfaces::BOND;
use cias_host::system::Sysroot;
use cias_machine::facts::ServerFacts;
use cias_site::Site;
use serde::{Deserialize, Serialize};

const NIC_RECORD_FILE: &str = "/var/lib/cias/nics.json";

/// Lets the agent move each bond to its fastest NIC. Nodes that release 0.4.0 or an earlier one set
/// up lack this file until an administrator creates it.
pub const PREFER_FASTEST_MARKER: &str = "/etc/cias/prefer-fastest-nic";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NicState {
    /// In the bond until probing has a result.
    Unproven,
    /// Reaches the LAN. From now on only an administrator moves it.
    Lan,
    /// On its way out of the bond. After a power cut, this tells the agent's unfinished change from
    /// an administrator's.
    Leaving,
    /// Outside the bond, and not yet probed with a link.
    NoLink,
    /// Outside the bond, because it did not receive what the bond sent.
    OtherNetwork,
}

impl NicState {
    /// Why a NIC in this state is outside the bond, if it is.
    pub fn left_out_reason(self) -> Option<&'static str> {
        match self {
            Self::Unproven | Self::Lan => None,
            Self::NoLink => Some("it had no link, and is probed when it gets one"),
            Self::Leaving | Self::OtherNetwork => Some("it does not reach the LAN"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedNic {
    pub name: String,
    /// The permanent MAC address.
    pub mac: String,
    pub state: NicState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicRecord {
    pub nics: Vec<RecordedNic>,
}

impl NicRecord {
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        root.try_read_json(NIC_RECORD_FILE).context(
            "reading which NICs reach the LAN (to go on without that file, name them in network.ports.only and remove it)",
        )
    }

    fn write(&self, root: &Sysroot) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        files::write_if_changed(&root.path(NIC_RECORD_FILE), text, 0o644)?;
        Ok(())
    }

    /// Brings the stored record in line with the server's NICs. Only a server that `is_new` gets
    /// its first one, and [`PREFER_FASTEST_MARKER`] with it.
    pub fn refresh(root: &Sysroot, site: &Site, facts: &ServerFacts, is_new: bool) -> Result<()> {
        let record = match Self::read(root)? {
            Some(record) => record,
            None if is_new => {
                files::write(&root.path(PREFER_FASTEST_MARKER), "", 0o644)?;
                Self::default()
            }
            None => return Ok(()),
        };
        record.for_present_nics(site, facts).write(root)
    }

    pub fn store_state(root: &Sysroot, name: &str, state: NicState) -> Result<()> {
        let mut record = Self::read(root)?.with_context(|| format!("{NIC_RECORD_FILE} is gone"))?;
        for nic in record.nics.iter_mut().filter(|nic| nic.name == name) {
            nic.state = state;
        }
        record.write(root)
    }

    /// Returns `facts` in which the NICs that probing has left out are not used.
    pub fn apply_to(&self, site: &Site, facts: &ServerFacts) -> ServerFacts {
        let mut narrowed = facts.clone();
        for known in self.for_present_nics(site, facts).nics {
            if let Some(reason) = known.state.left_out_reason()
                && let Some(nic) = narrowed.nics.iter_mut().find(|nic| nic.name == known.name)
            {
                nic.unused_reason = Some(reason.to_owned());
                nic.is_set_aside = true;
            }
        }
        narrowed
    }

    fn for_present_nics(&self, site: &Site, facts: &ServerFacts) -> Self {
        let mut nics = Vec::new();
        for nic in facts.nics.iter().filter(|nic| nic.is_probed(site)) {
            let known = self
                .nics
                .iter()
                .find(|known| known.name == nic.name && known.mac == nic.mac);
            nics.push(RecordedNic {
                name: nic.name.clone(),
                mac: nic.mac.clone(),
                state: known.map_or(NicState::Unproven, |known| known.state),
            });
        }

        // The bond must never be empty.
        if nics.iter().all(|nic| nic.state.left_out_reason().is_some()) {
            for nic in &mut nics {
                nic.state = NicState::Unproven;
            }
        }
        Self { nics }
    }
}

/// Adds the NICs that probing has left out to the journal's `summary` of the NICs.
pub fn complete_summary(root: &Sysroot, summary: Option<&str>) -> Option<String> {
    let mut parts = vec![summary?.to_owned()];
    match NicRecord::read(root) {
        Ok(record) => {
            for nic in record.unwrap_or_default().nics {
                let reason = nic.state.left_out_reason();
                parts.extend(
                    reason.map(|reason| format!("{} is outside {BOND}: {reason}", nic.name)),
                );
            }
        }
        Err(error) => parts.push(format!("{error:#}")),
    }
    Some(parts.join("; "))
}
