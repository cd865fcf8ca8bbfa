//! What the agent has seen of the gateway VM's last process on this node, in this boot.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use serde::{Deserialize, Serialize};

static LAST_RUN_FILE: JsonFile<LastRun, Strict> =
    JsonFile::local("/run/cias/gateway-run.json", 0o644);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LastRun {
    #[default]
    Unknown,
    /// The agent has connected to the VM's monitor, and has not seen it end.
    Watched,
    /// Somebody has ended the VM, from outside or from inside.
    Stopped,
    Crashed,
}

impl LastRun {
    pub fn read(root: &Sysroot) -> Result<Self> {
        LAST_RUN_FILE.read_or_default(root)
    }

    pub fn write(self, root: &Sysroot) -> Result<()> {
        LAST_RUN_FILE.write_if_changed(root, &self)?;
        Ok(())
    }
}
