//! The declaration of each site key: its meaning, default, secrecy, and effect on a running
//! cluster. The parser, the redaction of secrets, `cias site apply` and the reference all read it.

mod declarations;
pub mod releases;
#[cfg(test)]
mod tests;
pub mod widened;

use std::fmt;

pub use declarations::SITE_KEYS;

/// One key of the site file.
#[derive(Clone, Copy, Debug)]
pub struct SiteKey {
    /// Such as `nodes.machine.mac`.
    pub path: &'static str,
    pub effect: Effect,
    /// For the reference, in Markdown.
    pub meaning: &'static str,
    /// The value in a file that sets only the required keys. If other keys change it, the meaning
    /// says how.
    pub default: Option<DefaultValue>,
    pub is_secret: bool,
    /// The first release that knows the key, unless all do. Older nodes refuse it.
    pub first_release: Option<&'static str>,
    /// Replaces the validator's general example in the reference.
    pub example: Option<&'static str>,
    /// A warning of `cias site apply`, which completes "KEY takes effect".
    pub caveat: Option<&'static str>,
    own_change_name: Option<&'static str>,
}

/// When a changed key takes effect on a running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    AtOnce,
    /// Nodes have the value at once, but what they made with the old one stays, such as a file
    /// system.
    AtNextUse,
    /// Only the `identity` stage reads the key. Nodes that differ in it still work together.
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
            Self::AfterReboot => {
                "after `cias run --stage identity --again` and a reboot of each node"
            }
            Self::AtInstallation => "only for servers that are installed with it",
            Self::AtJoin => "only for servers that join later",
            Self::Elsewhere(text) => text,
            Self::ByRotation => "only through `cias rotate`",
            Self::Never => "never: it is refused",
        }
    }
}

/// A default as the user would write it.
#[derive(Clone, Copy, Debug)]
pub enum DefaultValue {
    Text(&'static str),
    Number(i64),
    Flag(bool),
    List(&'static [&'static str]),
}

impl fmt::Display for DefaultValue {
    /// Writes the value as TOML.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(out, "{text:?}"),
            Self::Number(number) => write!(out, "{number}"),
            Self::Flag(flag) => write!(out, "{flag}"),
            Self::List(items) => write!(out, "{items:?}"),
        }
    }
}

/// Declares a key. The effect has no default, so that nobody can forget to decide it.
const fn key(path: &'static str, effect: Effect, meaning: &'static str) -> SiteKey {
    SiteKey {
        path,
        effect,
        meaning,
        default: None,
        is_secret: false,
        first_release: None,
        example: None,
        caveat: None,
        own_change_name: None,
    }
}

impl SiteKey {
    pub fn find(path: &str) -> Option<&'static Self> {
        SITE_KEYS.iter().find(|key| key.path == path)
    }

    /// A key whose changes are reported under `name`. `cias site apply` treats all such keys alike.
    pub fn find_by_change_name(name: &str) -> Option<&'static Self> {
        SITE_KEYS.iter().find(|key| key.change_name() == name)
    }

    /// The key without its section.
    pub fn name(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// The name under which nodes report a change of this key to each other: the section and the
    /// field of a serialised site. Usually these are the first two parts of the path.
    pub fn change_name(&self) -> &'static str {
        let second_dot = self.path.match_indices('.').nth(1);
        let usual = second_dot.map_or(self.path, |(end, _)| &self.path[..end]);
        self.own_change_name.unwrap_or(usual)
    }

    const fn with_default(mut self, value: DefaultValue) -> Self {
        self.default = Some(value);
        self
    }

    const fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }

    const fn since(mut self, release: &'static str) -> Self {
        self.first_release = Some(release);
        self
    }

    const fn with_example(mut self, example: &'static str) -> Self {
        self.example = Some(example);
        self
    }

    const fn with_caveat(mut self, caveat: &'static str) -> Self {
        self.caveat = Some(caveat);
        self
    }

    /// Sets the [`Self::change_name`] of a key whose field has another name.
    const fn reported_as(mut self, name: &'static str) -> Self {
        self.own_change_name = Some(name);
        self
    }
}
