//! Reads and writes UEFI variables through efivarfs. The installer's root may lack efibootmgr.
#![expect(
    clippy::disallowed_methods,
    reason = "efivarfs takes a variable in one write, and cannot rename"
)]

use std::fs::File;
use std::io::Write;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

const EFIVARS_DIR: &str = "/sys/firmware/efi/efivars";

/// The vendor of the variables that the UEFI specification defines.
const GLOBAL_VENDOR: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
const CIAS_VENDOR: &str = "c1a5f0b7-6d2e-4b83-9a41-7e05d3c8b962";

/// Each file begins with the attributes. These are: non-volatile, and accessible during the boot
/// and afterwards.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

pub(super) struct Variable {
    path: String,
}

impl Variable {
    pub(super) fn global(name: &str) -> Self {
        Self {
            path: format!("{EFIVARS_DIR}/{name}-{GLOBAL_VENDOR}"),
        }
    }

    /// Our own variable. It holds the mount stamp that the installed system had when `BootNext` was
    /// last set.
    pub(super) fn last_start_attempt() -> Self {
        Self {
            path: format!("{EFIVARS_DIR}/CiasStartAttempt-{CIAS_VENDOR}"),
        }
    }

    /// The names of all variables that the specification defines.
    pub(super) fn global_names(root: &Sysroot) -> Vec<String> {
        let suffix = format!("-{GLOBAL_VENDOR}");
        let files = root.list_dir(EFIVARS_DIR);
        let names = files.iter().filter_map(|file| file.strip_suffix(&suffix));
        names.map(str::to_owned).collect()
    }

    /// The value, or `None` if it is missing or unreadable.
    pub(super) fn read(&self, root: &Sysroot) -> Option<Vec<u8>> {
        let bytes = std::fs::read(root.path(&self.path)).ok()?;
        Some(bytes.get(ATTRIBUTES.len()..)?.to_vec())
    }

    pub(super) fn write(&self, system: &System, value: &[u8]) -> Result<()> {
        self.remove(system)?;
        File::create_new(system.root.path(&self.path))
            .and_then(|mut file| file.write_all(&[&ATTRIBUTES, value].concat()))
            .with_context(|| format!("writing {}", self.path))
    }

    pub(super) fn remove(&self, system: &System) -> Result<()> {
        let path = system.root.path(&self.path);
        if !path.exists() {
            return Ok(());
        }

        // The kernel makes each variable immutable that it does not know.
        let make_mutable = Command::new("chattr").args(["-i", &path.to_string_lossy()]);
        system.runner.run(&make_mutable)?;
        std::fs::remove_file(&path).with_context(|| format!("removing {}", self.path))
    }
}
