//! What this node has done so far: one file, replaced as a whole, and changed only under its lock.
//!
//! Anybody may read the journal (`cias status` needs no root), because it holds no secret.

use std::fs::File;
use std::io::ErrorKind;

use anyhow::{Context, Result};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use crate::election::MachineId;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;
use crate::site::NodeAddress;

pub const FILE: &str = "/var/lib/cias/journal.json";
const FOLDER: &str = "/var/lib/cias";
/// A process must hold the lock on this file to change the journal.
pub(crate) const LOCK: &str = "/var/lib/cias/lock";
const SCHEMA: u32 = 1;

/// The stage that gives a server its name and address, in runlevel S.
pub const IDENTITY: &str = "identity";
/// The stage that sets up everything that needs Proxmox VE.
pub const PROVISION: &str = "provision";

/// The content of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Version of this file's layout.
    pub schema: u32,
    /// This node's name and address; `None` until they are settled.
    pub place: Option<NodeAddress>,
    /// This node's role in the cluster; `None` until that is settled.
    pub role: Option<Role>,
    /// The stages that were begun, in the order in which they run.
    pub stages: Vec<Stage>,
    /// The kernel's id of the boot in which a stage last began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
    /// Identifies the server by serial number and MAC addresses. A journal without them fits any
    /// server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machine: Vec<String>,
    /// Identifies the system disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk: Vec<String>,
    /// The server's id in election frames and in the ledger, if it no longer follows from its NICs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<MachineId>,
    /// A sentence that names the NICs in the bond, and says why the others are not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<String>,
}

/// Prefix of the serial number in [`State::machine`].
pub const SERIAL: &str = "serial number ";
/// Prefix of a MAC address in [`State::machine`].
pub const NIC: &str = "NIC ";

/// Where an unfinished stage was resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumed {
    /// The step's number, counted from 1.
    pub step: usize,
    /// How many steps the stage has.
    pub of: usize,
    pub cause: Cause,
}

/// Why a stage was unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The machine stopped: the power failed, or somebody pressed reset.
    PowerLoss,
    /// The process was killed while the server kept running.
    Interruption,
    /// A step failed.
    Failure,
}

impl std::fmt::Display for Resumed {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause = match self.cause {
            Cause::PowerLoss => "power loss",
            Cause::Interruption => "an interruption",
            Cause::Failure => "a failure",
        };
        write!(
            out,
            "resumed at step {} of {} after {cause}",
            self.step, self.of
        )
    }
}

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node creates the cluster.
    Founder,
    /// The node got its name and address from a Master, and joins that Master's cluster.
    Node,
    /// The server has no identity yet and waits for a Master.
    Waiting,
}

impl Role {
    /// The role's name in messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Founder => "founder",
            Self::Node => "node",
            Self::Waiting => "waiting",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// `identity` or `provision`.
    pub name: String,
    pub progress: Progress,
    /// Why the stage failed or waits, in one sentence.
    pub reason: Option<String>,
    pub steps: Vec<Step>,
    /// Where the stage was last resumed; `None` if it was never interrupted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed: Option<Resumed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// See [`super::step::Step::name`].
    pub name: String,
    pub progress: Progress,
    /// Problems that did not stop the step.
    pub warnings: Vec<String>,
}

/// How far a stage or step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Progress {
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

impl Progress {
    /// Is there nothing left to do?
    pub fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::Warning)
    }
}

impl Default for State {
    fn default() -> Self {
        Self {
            schema: SCHEMA,
            place: None,
            role: None,
            stages: Vec::new(),
            boot: None,
            machine: Vec::new(),
            disk: Vec::new(),
            id: None,
            ports: None,
        }
    }
}

impl State {
    /// Does this node have its name and address? A server that waits for a Master has none,
    /// whatever its steps did.
    pub fn is_settled(&self) -> bool {
        self.place.is_some()
            && self
                .stage(IDENTITY)
                .is_some_and(|stage| stage.progress.is_done())
    }

    /// Has this server begun to take the founder's identity? The journal records that before
    /// anything on the server is changed.
    pub fn is_founders(&self) -> bool {
        self.place.is_some() && self.role == Some(Role::Founder)
    }

    /// The MAC addresses that this server had when its identity was settled.
    pub fn macs(&self) -> Vec<String> {
        self.machine
            .iter()
            .filter_map(|id| id.strip_prefix(NIC))
            .map(ToOwned::to_owned)
            .collect()
    }

    /// The server's id in election frames and in the ledger. A node with an identity keeps its id
    /// even if its NICs change. `macs` are the MAC addresses that it has now.
    pub fn id(&self, macs: &[String]) -> Option<MachineId> {
        let settled = if self.place.is_some() {
            MachineId::of(&self.macs())
        } else {
            None
        };
        self.id.or(settled).or_else(|| MachineId::of(macs))
    }

    /// Replaces the hardware ids of server and system disk. A node with an identity keeps its
    /// machine id.
    pub fn recognise(&mut self, machine: Vec<String>, disk: Vec<String>) {
        let id = self.id(&[]);
        self.machine = machine;
        self.disk = disk;
        self.id = id.filter(|id| self.place.is_some() && MachineId::of(&self.macs()) != Some(*id));
    }

    pub fn stage(&self, name: &str) -> Option<&Stage> {
        self.stages.iter().find(|stage| stage.name == name)
    }

    /// The stage of that name, added if it is missing.
    pub fn stage_mut(&mut self, name: &str) -> &mut Stage {
        if let Some(index) = self.stages.iter().position(|stage| stage.name == name) {
            return &mut self.stages[index];
        }

        let index = self.stages.len();
        self.stages.push(Stage {
            name: name.to_owned(),
            progress: Progress::Pending,
            reason: None,
            steps: Vec::new(),
            resumed: None,
        });
        &mut self.stages[index]
    }
}

/// Explains a read-only file system, the one error here that an administrator can do something
/// about.
fn read_only(root: &Sysroot, error: anyhow::Error) -> anyhow::Error {
    let is_read_only = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::raw_os_error)
        == Some(nix::errno::Errno::EROFS as i32);
    if !is_read_only {
        return error;
    }

    Class::Failed.error(format!(
        "{} is on a read-only file system, where nothing can be remembered, so nothing was begun: `dmesg` tells whether the disk is failing; \
         after `mount -o remount,rw /` start `cias run` again",
        root.path(FOLDER).display()
    ))
}

/// Reads the journal; `None` if there is none.
pub fn read(root: &Sysroot) -> Result<Option<State>> {
    let bytes = match std::fs::read(root.path(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.with_context(|| format!("reading {FILE}"))?,
    };
    parse(&bytes).map(Some)
}

/// This node's name and address.
pub fn place(root: &Sysroot) -> Result<NodeAddress> {
    let place = read(root)?.and_then(|state| state.place);
    place.ok_or_else(|| {
        Class::TryLater.error("this server is no node of a cluster yet: `cias status` tells why")
    })
}

pub fn parse(bytes: &[u8]) -> Result<State> {
    let state: State = serde_json::from_slice(bytes).with_context(|| format!("reading {FILE}"))?;
    if state.schema != SCHEMA {
        return Err(Class::BadInput.error(format!(
            "{FILE}: schema: found {}, wanted {SCHEMA}: it is another version's, use that version of cias-firstboot",
            state.schema
        )));
    }
    Ok(state)
}

/// The journal, open for changes. Holds the journal's lock until it is dropped.
pub struct Journal {
    root: Sysroot,
    state: State,
    _lock: Flock<File>,
}

impl Journal {
    /// Locks the journal and reads it. If another process has it, the error's class is
    /// [`Class::TryLater`].
    ///
    /// A journal that is not JSON (a damaged file system) is renamed and a new one begun. That is
    /// safe, because every step checks the machine itself before it acts.
    pub fn open(root: &Sysroot) -> Result<Self> {
        files::make_folder(&root.path(FOLDER), 0o755).map_err(|error| read_only(root, error))?;
        let lock = files::lock(&root.path(LOCK), || {
            format!(
                "another cias is at work on this node (it holds {LOCK}): wait until it is done, `cias status` shows how far it is"
            )
        })?;

        let state = match read(root) {
            Ok(state) => state.unwrap_or_default(),
            Err(error) if error.downcast_ref::<serde_json::Error>().is_some() => {
                log::debug!("warning: {error:#}; the file is set aside");
                let damaged_path = format!("{FILE}.damaged");
                files::rename(&root.path(FILE), &root.path(&damaged_path))
                    .with_context(|| format!("putting aside the damaged {FILE}"))?;
                State::default()
            }
            Err(error) => return Err(error),
        };

        Ok(Self {
            root: root.clone(),
            state,
            _lock: lock,
        })
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies a change, and writes the file if anything changed.
    pub fn update(&mut self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut next = self.state.clone();
        change(&mut next);
        if next != self.state {
            let mut text =
                serde_json::to_vec_pretty(&next).context("writing the journal as JSON")?;
            text.push(b'\n');
            files::write(&self.root.path(FILE), text, 0o644)?;
            self.state = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
