//! What this node has done so far: one file, replaced as a whole, and changed only under its lock.
//!
//! Anybody may read the journal (`cias status` needs no root), because it holds no secret.

use std::fs::File;
use std::io::ErrorKind;

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::{files, logging};
use cias_site::NodeIdentity;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

pub const JOURNAL_FILE: &str = "/var/lib/cias/journal.json";
const STATE_DIR: &str = "/var/lib/cias";
/// A process must hold the lock on this file to change the journal.
pub const JOURNAL_LOCK_FILE: &str = "/var/lib/cias/lock";
const SCHEMA_VERSION: u32 = 1;

/// The stage that gives a server its name and address, early in the boot.
pub const IDENTITY_STAGE: &str = "identity";
/// The stage that sets up everything that needs Proxmox VE.
pub const PROVISION_STAGE: &str = "provision";

/// The content of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalState {
    /// Version of this file's layout.
    pub schema: u32,
    /// This node's name and address; `None` until they are settled.
    #[serde(rename = "place")]
    pub identity: Option<NodeIdentity>,
    /// This node's role in the cluster; `None` until that is settled.
    pub role: Option<NodeRole>,
    /// The stages that were begun, in the order in which they run.
    pub stages: Vec<StageRecord>,
    /// The kernel's id of the boot in which a stage last began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "boot")]
    pub boot_id: Option<String>,
    /// Identifies the server by serial number and MAC addresses. A journal without them fits any
    /// server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "machine")]
    pub hardware_ids: Vec<String>,
    /// Identifies the system disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "disk")]
    pub system_disk_ids: Vec<String>,
    /// The server's id in election frames and in the ledger, if it no longer follows from its NICs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "id")]
    pub machine_id: Option<MachineId>,
    /// A sentence that names the NICs in the bond, and says why the others are not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "ports")]
    pub nic_summary: Option<String>,
}

/// Prefix of the serial number in [`JournalState::hardware_ids`].
pub const SERIAL_PREFIX: &str = "serial number ";
/// Prefix of a MAC address in [`JournalState::hardware_ids`].
pub const MAC_PREFIX: &str = "NIC ";

/// Where an unfinished stage was resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumePoint {
    /// The step's number, counted from 1.
    pub step: usize,
    /// How many steps the stage has.
    #[serde(rename = "of")]
    pub step_count: usize,
    pub cause: ResumeCause,
}

/// Why a stage was unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResumeCause {
    /// The machine stopped: the power failed, or somebody pressed reset.
    PowerLoss,
    /// The process was killed while the server kept running.
    Interruption,
    /// A step failed.
    Failure,
}

impl std::fmt::Display for ResumePoint {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause = match self.cause {
            ResumeCause::PowerLoss => "power loss",
            ResumeCause::Interruption => "an interruption",
            ResumeCause::Failure => "a failure",
        };
        write!(
            out,
            "resumed at step {} of {} after {cause}",
            self.step, self.step_count
        )
    }
}

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// The node creates the cluster.
    Founder,
    /// The node got its name and address from a Master, and joins that Master's cluster.
    Node,
    /// The server has no identity yet and waits for a Master.
    Waiting,
}

impl NodeRole {
    /// The role's name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Founder => "founder",
            Self::Node => "node",
            Self::Waiting => "waiting",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRecord {
    /// `identity` or `provision`.
    pub name: String,
    pub progress: WorkProgress,
    /// Why the stage failed or waits, in one sentence.
    pub reason: Option<String>,
    pub steps: Vec<StepRecord>,
    /// Where the stage was last resumed; `None` if it was never interrupted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed: Option<ResumePoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRecord {
    /// See [`super::step::Step::name`].
    pub name: String,
    pub progress: WorkProgress,
    /// Problems that did not stop the step.
    pub warnings: Vec<String>,
}

/// How far a stage or step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WorkProgress {
    /// Not begun.
    Pending,
    /// Begun. If no process runs now, it was interrupted.
    Working,
    Done,
    /// Done, with warnings.
    Warning,
    Failed,
    /// Nothing is wrong, but the work cannot continue yet.
    Waiting,
}

impl WorkProgress {
    /// Is there nothing left to do?
    pub fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::Warning)
    }
}

impl Default for JournalState {
    fn default() -> Self {
        Self {
            schema: SCHEMA_VERSION,
            identity: None,
            role: None,
            stages: Vec::new(),
            boot_id: None,
            hardware_ids: Vec::new(),
            system_disk_ids: Vec::new(),
            machine_id: None,
            nic_summary: None,
        }
    }
}

impl JournalState {
    /// Does this node have its name and address? A server that waits for a Master has none,
    /// whatever its steps did.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some() && self.is_stage_done(IDENTITY_STAGE)
    }

    /// Has this server begun to take the founder's identity? The journal records that before
    /// anything on the server is changed.
    pub fn has_founder_identity(&self) -> bool {
        self.identity.is_some() && self.role == Some(NodeRole::Founder)
    }

    /// The MAC addresses that this server had when its identity was settled.
    pub fn macs(&self) -> Vec<String> {
        self.hardware_ids
            .iter()
            .filter_map(|id| id.strip_prefix(MAC_PREFIX))
            .map(ToOwned::to_owned)
            .collect()
    }

    /// The server's id in election frames and in the ledger. A node with an identity keeps its id
    /// even if its NICs change. `macs` are the MAC addresses that it has now.
    pub fn effective_machine_id(&self, macs: &[String]) -> Option<MachineId> {
        let settled = if self.identity.is_some() {
            MachineId::from_macs(&self.macs())
        } else {
            None
        };
        self.machine_id
            .or(settled)
            .or_else(|| MachineId::from_macs(macs))
    }

    /// Replaces the hardware ids of server and system disk. A node with an identity keeps its
    /// machine id.
    pub fn set_hardware_ids(&mut self, hardware_ids: Vec<String>, system_disk_ids: Vec<String>) {
        let id = self.effective_machine_id(&[]);
        self.hardware_ids = hardware_ids;
        self.system_disk_ids = system_disk_ids;
        self.machine_id = id.filter(|id| {
            self.identity.is_some() && MachineId::from_macs(&self.macs()) != Some(*id)
        });
    }

    pub fn stage(&self, name: &str) -> Option<&StageRecord> {
        self.stages.iter().find(|stage| stage.name == name)
    }

    pub fn is_stage_done(&self, name: &str) -> bool {
        self.stage(name)
            .is_some_and(|stage| stage.progress.is_done())
    }

    /// The stage of that name, added if it is missing.
    pub fn stage_mut(&mut self, name: &str) -> &mut StageRecord {
        if let Some(index) = self.stages.iter().position(|stage| stage.name == name) {
            return &mut self.stages[index];
        }

        self.stages.push_mut(StageRecord {
            name: name.to_owned(),
            progress: WorkProgress::Pending,
            reason: None,
            steps: Vec::new(),
            resumed: None,
        })
    }
}

/// Explains a read-only file system, the one error here that an administrator can do something
/// about.
fn explain_read_only_error(root: &Sysroot, error: anyhow::Error) -> anyhow::Error {
    let is_read_only =
        error.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::ReadOnlyFilesystem);
    if !is_read_only {
        return error;
    }

    ErrorClass::Failed.error(format!(
        "{} is on a read-only file system, where nothing can be remembered, so nothing was begun: `dmesg` shows whether the disk is failing; \
         after `mount -o remount,rw /` start `cias run` again",
        root.path(STATE_DIR).display()
    ))
}

/// Reads the journal; `None` if there is none.
pub fn read(root: &Sysroot) -> Result<Option<JournalState>> {
    let bytes = match std::fs::read(root.path(JOURNAL_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.with_context(|| format!("reading {JOURNAL_FILE}"))?,
    };
    parse(&bytes).map(Some)
}

/// This node's name and address.
pub fn read_identity(root: &Sysroot) -> Result<NodeIdentity> {
    let identity = read(root)?.and_then(|state| state.identity);
    identity.ok_or_else(|| {
        ErrorClass::TryLater
            .error("this server is no node of a cluster yet: `cias status` shows why")
    })
}

pub fn parse(bytes: &[u8]) -> Result<JournalState> {
    let state: JournalState = serde_json::from_slice(bytes)
        .with_context(|| format!("{JOURNAL_FILE} is damaged, and `cias run` rebuilds it"))?;
    if state.schema != SCHEMA_VERSION {
        return Err(ErrorClass::BadInput.error(format!(
            "{JOURNAL_FILE}: schema: found {}, wanted {SCHEMA_VERSION}: it is another version's, use that version of cias-firstboot",
            state.schema
        )));
    }
    Ok(state)
}

/// The journal, open for changes. Holds the journal's lock until it is dropped.
pub struct Journal {
    root: Sysroot,
    state: JournalState,
    _lock: Flock<File>,
}

impl Journal {
    /// Locks the journal and reads it. If another process has it, the error's class is
    /// [`ErrorClass::TryLater`].
    ///
    /// A journal that is not JSON (a damaged file system) is renamed and a new one begun. That is
    /// safe, because every step checks the machine itself before it acts.
    pub fn open(root: &Sysroot) -> Result<Self> {
        files::create_dir(&root.path(STATE_DIR), 0o755)
            .map_err(|error| explain_read_only_error(root, error))?;
        let lock = files::try_lock(&root.path(JOURNAL_LOCK_FILE), || {
            format!(
                "another cias is at work on this node (it holds {JOURNAL_LOCK_FILE}): wait until it is done, `cias status` shows how far it is"
            )
        })?;

        let state = match read(root) {
            Ok(state) => state.unwrap_or_default(),
            Err(error) if error.downcast_ref::<serde_json::Error>().is_some() => {
                logging::record_warning(&format!("{error:#}; the file is set aside"));
                let damaged_path = format!("{JOURNAL_FILE}.damaged");
                files::rename(&root.path(JOURNAL_FILE), &root.path(&damaged_path))
                    .with_context(|| format!("putting aside the damaged {JOURNAL_FILE}"))?;
                JournalState::default()
            }
            Err(error) => return Err(error),
        };

        Ok(Self {
            root: root.clone(),
            state,
            _lock: lock,
        })
    }

    pub fn state(&self) -> &JournalState {
        &self.state
    }

    /// Applies a change, and writes the file if anything changed.
    pub fn update(&mut self, change: impl FnOnce(&mut JournalState)) -> Result<()> {
        let mut next = self.state.clone();
        change(&mut next);
        if next != self.state {
            files::write_json(&self.root.path(JOURNAL_FILE), &next, 0o644)?;
            self.state = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
