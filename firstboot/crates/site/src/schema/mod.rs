//! What is known of each site key: its meaning, default, secrecy, and effect on a running cluster.
//! The redaction of secrets, `cias site apply` and the reference all take it from here.

mod declaration;
pub mod releases;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::sync::LazyLock;

pub(crate) use declaration::{Declaration, declare};

use crate::findings::Findings;
use crate::read;
use crate::reader::TableReader;

/// Every key, in the order in which it is read. Each is declared where it is read, so reading an
/// empty file finds them all. No reader may use this list: it would wait for itself.
pub static SITE_KEYS: LazyLock<Vec<SiteKey>> = LazyLock::new(|| {
    let keys = RefCell::default();
    let findings = Findings::new("", "");
    read::site(&TableReader::empty(&findings, Some(&keys)), None);
    keys.into_inner()
});

/// One key of the site file.
#[derive(Clone, Copy, Debug)]
pub struct SiteKey {
    /// Such as `nodes.machine.mac`.
    pub path: &'static str,
    pub effect: Effect,
    /// For the reference, in Markdown.
    pub meaning: &'static str,
    /// The value in a file that sets only the required keys, as TOML. If other keys change it, the
    /// meaning says how.
    pub default: Option<&'static str>,
    pub is_secret: bool,
    /// The first release that knows the key, unless [`releases::OLDEST_RELEASE`] does.
    pub first_release: Option<&'static str>,
    /// Replaces the validator's general example in the reference.
    pub example: Option<&'static str>,
    /// A warning of `cias site apply`, which completes "KEY takes effect".
    pub caveat: Option<&'static str>,
    /// The name under which nodes report a change of this key to each other: the section and the
    /// field of a serialised site.
    pub change_name: &'static str,
}

/// When a changed key takes effect on a running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    AtOnce,
    /// Nodes have the value at once, but what they made with the old one stays, such as a file
    /// system.
    AtNextUse,
    /// The key shapes the node's interfaces. Nodes that differ in it still work together.
    AfterReboot,
    /// Only an installation reads the key.
    AtInstallation,
    /// A node gets its name and address from the key, once.
    AtJoin,
    /// The key only gives another file its first value. The text says what to change instead.
    Elsewhere(&'static str),
    /// The change is refused, because all nodes must make it at the same time.
    ByRotation,
    /// The change is refused. With another VLAN, for example, the first node to reboot would lose
    /// all others.
    Never,
}

impl Effect {
    /// Completes "KEY takes effect".
    pub fn describe(self) -> &'static str {
        match self {
            Self::AtOnce => "at once",
            Self::AtNextUse => "for what is set up later",
            Self::AfterReboot => "when the nodes reboot, one by one",
            Self::AtInstallation => "only for servers that are installed with it",
            Self::AtJoin => "only for servers that join later",
            Self::Elsewhere(text) => text,
            Self::ByRotation => "only through `cias rotate`",
            Self::Never => "never: it is refused",
        }
    }
}

impl SiteKey {
    pub fn find(path: &str) -> Option<&'static Self> {
        SITE_KEYS.iter().find(|key| key.path == path)
    }

    /// A key whose changes are reported under `name`. `cias site apply` treats all such keys alike.
    pub fn find_by_change_name(name: &str) -> Option<&'static Self> {
        SITE_KEYS.iter().find(|key| key.change_name == name)
    }

    /// The key without its section.
    pub fn name(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }
}
