//! Names the configuration files of `MooseFS`, and reads them as its daemons do, so that files with
//! the same meaning are equal.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

pub(crate) const MFS_CONFIG_DIR: &str = "/etc/mfs";

/// The first characters of every file that this program has written.
pub(crate) const GENERATED_HEADER: &str = "# Written by cias ";

/// A configuration file of `MooseFS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigFile {
    /// The metadata server.
    Master,
    /// Who may mount.
    Exports,
    /// The metalogger.
    Metalogger,
    /// The chunkserver.
    Chunkserver,
    /// The chunkserver's disks.
    Disks,
}

impl ConfigFile {
    pub(crate) const ALL: [Self; 5] = [
        Self::Master,
        Self::Exports,
        Self::Metalogger,
        Self::Chunkserver,
        Self::Disks,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Master => "mfsmaster.cfg",
            Self::Exports => "mfsexports.cfg",
            Self::Metalogger => "mfsmetalogger.cfg",
            Self::Chunkserver => "mfschunkserver.cfg",
            Self::Disks => "mfshdd.cfg",
        }
    }

    pub(crate) fn path(self) -> String {
        format!("{MFS_CONFIG_DIR}/{}", self.name())
    }
}

/// Creates [`MFS_CONFIG_DIR`] if it is missing. An existing one keeps its mode.
pub(super) fn ensure_config_dir(root: &Sysroot) -> Result<()> {
    if !root.exists(MFS_CONFIG_DIR) {
        files::create_dir(&root.path(MFS_CONFIG_DIR), 0o755)?;
    }
    Ok(())
}

/// The lines of `text` without comments and with whitespace collapsed. `A=1` stays different from
/// `A = 1`, because 1.6.27 rejects a whole file that lacks the spaces (docs/dev/facts.md 18).
pub(crate) fn normalized_lines(text: &str) -> Vec<String> {
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let collapsed = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    collapsed.filter(|line| !line.is_empty()).collect()
}

/// Splits a normalised line into key and value.
pub(crate) fn split_setting(line: &str) -> Option<(&str, &str)> {
    line.split_once(" = ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitespace_and_comments_are_ignored() {
        let one = normalized_lines("# mine\nA = 1\n/data/x -5MiB\n");
        assert_eq!(one, ["A = 1", "/data/x -5MiB"]);
        for (other, is_same) in [
            ("A  =  1\n\n  # why\n/data/x\t-5MiB", true),
            ("A=1\n/data/x -5MiB\n", false),
            ("A = 2\n/data/x -5MiB\n", false),
            ("A = 1\n/data/x\n", false),
            ("/data/x -5MiB\nA = 1\n", false),
        ] {
            assert_eq!(normalized_lines(other) == one, is_same, "{other}");
        }
        assert_eq!(
            (split_setting("A = 1"), split_setting("/data/x -5MiB")),
            (Some(("A", "1")), None)
        );
    }
}
