//! `[[hook]]`: the user's scripts, which run once after the setup.

pub(crate) mod embed;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::reader::TableReader;
use crate::schema::Effect::{AtNextUse, AtOnce};
use crate::schema::declare;
use crate::values::{self, Validated};
pub use embed::EmbeddedFiles;

/// The limit of `hook.nodes`, which is [`crate::MAX_NODES`].
const MAX_AWAITED_NODES: i64 = 128;

/// The limit of `hook.minutes`: a day.
const MAX_HOOK_MINUTES: i64 = 1440;

const WANTED_PATH: &str = "a path below the site file's directory, made of letters, digits, dots, \
    hyphens and underscores, such as hooks/setup.sh";

/// `[[hook]]`
#[derive(Clone, Debug, Serialize)]
pub struct Hook {
    /// The journals know the hook by this name.
    pub name: String,
    pub once_per: HookScope,
    /// Relative to the site file's directory, as are the `files`.
    pub script: String,
    pub files: Vec<String>,
    /// How many nodes the hook waits for.
    pub nodes: usize,
    /// The time limit.
    pub minutes: u16,
    #[serde(skip)]
    pub embedded: EmbeddedFiles,
}

impl Hook {
    /// The paths of the script and of the other files.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.script).chain(&self.files)
    }

    /// When and where the hook runs, such as "once per cluster, with 3 nodes".
    pub fn describe_schedule(&self) -> String {
        let scope = self.once_per.name();
        match self.nodes {
            1 => format!("once per {scope}"),
            nodes => format!("once per {scope}, with {nodes} nodes"),
        }
    }
}

/// Whether every node runs a hook, or one node for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HookScope {
    Node,
    Cluster,
}

impl HookScope {
    /// The word in the site file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Cluster => "cluster",
        }
    }

    fn parse(text: &str) -> Validated<Self> {
        match text {
            "node" => Ok(Self::Node),
            "cluster" => Ok(Self::Cluster),
            _ => Err("one of: node, cluster".to_owned()),
        }
    }
}

/// Reads all hooks, in the order of the file.
pub(crate) fn read(root: &TableReader) -> Vec<Hook> {
    let mut hooks: Vec<Hook> = Vec::new();
    for section in root.sections("hook") {
        let hook = read_hook(&section);
        if !hook.name.is_empty() && hooks.iter().any(|other| other.name == hook.name) {
            section.report_problem(
                "name",
                format!("this is a second hook named {}", hook.name),
                "rename one of them",
            );
        }
        section.finish();
        hooks.push(hook);
    }
    hooks
}

fn read_hook(section: &TableReader) -> Hook {
    Hook {
        name: declare(section, "name", AtOnce)
            .means("names the [hook](../how-to/run-hooks.md); under a new name it runs again")
            .required("a name such as \"zfs-pool\"", values::dns_label)
            .unwrap_or_default(),
        once_per: declare(section, "once_per", AtOnce)
            .means("whether every node runs the script, or only the Master")
            .required("one of: node, cluster", HookScope::parse)
            .unwrap_or(HookScope::Node),
        script: declare(section, "script", AtNextUse)
            .means("the script, which runs as root")
            .required(WANTED_PATH, relative_path)
            .unwrap_or_default(),
        files: declare(section, "files", AtNextUse)
            .means("further files that the script needs")
            .list(relative_path),
        nodes: declare(section, "nodes", AtOnce)
            .means("how many nodes must be set up and online before the script runs")
            .number_or(1, 1..=MAX_AWAITED_NODES),
        minutes: declare(section, "minutes", AtNextUse)
            .means("the script's time limit")
            .number_or(30, 1..=MAX_HOOK_MINUTES),
        embedded: declare(section, "embedded", AtNextUse)
            .means("the content of the script and the files, in the nodes' copy of the site file")
            .with_caveat("for a hook that has already run only with `cias hook run NAME`")
            .reported_as("hook.embedded")
            .confidential_text(EmbeddedFiles::decode)
            .unwrap_or_default(),
    }
}

/// A path that stays below its directory, both on the workstation and on a node.
fn relative_path(text: &str) -> Validated<String> {
    let path = text.strip_prefix("./").unwrap_or(text);
    let is_valid = values::is_made_of(path, "._-/")
        && path.split('/').all(|name| values::file_name(name).is_ok());
    values::accept_if(is_valid, path, WANTED_PATH)
}
