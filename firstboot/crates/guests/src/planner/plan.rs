//! What is asked of the planner, and what it answers.

use cias_platform::guests::GuestKind;
use serde::{Deserialize, Serialize};

/// What is to become of the guests of an inventory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Their node is fenced or was declared dead, and those that are down start elsewhere.
    FailOver,
    /// Their dead node is removed, so the stopped ones move too.
    Remove,
    /// They migrate to the best other nodes.
    Evacuate,
    /// They migrate to this node.
    MigrateTo(String),
    /// They stay on their node, which restores missing disks and starts those that are down.
    Recover,
    /// The guest goes back to the `copy` that `node` has set aside.
    Revert { copy: String, node: String },
}

/// How a guest gets to its new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveMethod {
    /// The new node reaches the guest's disks, so at most the configuration moves.
    Shared,
    /// The guest is restored from this archive.
    Restore(String),
    /// The old node is alive, shuts the guest down and migrates it.
    Migrate,
    /// The old node migrates the guest while it runs.
    MigrateLive,
    /// The old node sets the guest aside, and the new one reinstates the copy of this name.
    Revert(String),
}

impl MoveMethod {
    pub fn is_migration(&self) -> bool {
        matches!(self, Self::Migrate | Self::MigrateLive)
    }

    pub fn is_restore(&self) -> bool {
        matches!(self, Self::Restore(_))
    }
}

/// One guest's move. The journal stores it in this form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestMove {
    pub id: u32,
    /// The name of the old node.
    pub from: String,
    /// The name of the new node, which may be the same.
    pub to: String,
    #[serde(rename = "way")]
    pub method: MoveMethod,
    /// Release 0.1.0 moves only VMs, and does not write this field.
    #[serde(default = "vm")]
    pub kind: GuestKind,
    /// The guest is not started afterwards.
    #[serde(default)]
    pub stays_off: bool,
    /// What a restore on the guest's own node replaces. On another node, all local volumes are lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_disks: Vec<String>,
}

const fn vm() -> GuestKind {
    GuestKind::Vm
}

impl GuestMove {
    /// The move of a VM that runs afterwards.
    pub fn new(id: u32, from: &str, to: &str, method: MoveMethod) -> Self {
        Self {
            id,
            from: from.to_owned(),
            to: to.to_owned(),
            method,
            kind: vm(),
            stays_off: false,
            lost_disks: Vec::new(),
        }
    }

    pub fn is_in_place(&self) -> bool {
        self.from == self.to
    }

    /// The guest's configuration while it belongs to the old node.
    pub(crate) fn old_config(&self) -> String {
        self.kind.config_file(&self.from, self.id)
    }

    /// The guest's configuration once it belongs to the new node.
    pub(crate) fn new_config(&self) -> String {
        self.kind.config_file(&self.to, self.id)
    }
}

/// Why a guest is left as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub id: u32,
    pub reasons: Vec<String>,
}

impl Refusal {
    pub fn why(&self) -> String {
        self.reasons.join("; ")
    }
}

/// A guest that needs nothing is in neither list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// In the order of their execution.
    pub moves: Vec<GuestMove>,
    pub refusals: Vec<Refusal>,
}

impl Plan {
    pub fn move_of(&self, id: u32) -> Option<&GuestMove> {
        self.moves.iter().find(|planned| planned.id == id)
    }

    pub fn refusal_of(&self, id: u32) -> Option<&Refusal> {
        self.refusals.iter().find(|refusal| refusal.id == id)
    }
}
