//! Limits the work that one image can cause.

use anyhow::Result;

use super::source::damaged_image_error;

/// What one walk over an image may use up, so that a hostile image ends in an error instead of a
/// long wait.
pub(super) struct WalkBudget {
    entries: u32,
    bytes: u64,
}

impl WalkBudget {
    /// Ten times what the largest Proxmox ISO needs.
    pub(super) fn new() -> Self {
        Self {
            entries: 500_000,
            bytes: 256 << 20,
        }
    }

    pub(super) fn count_entry(&mut self) -> Result<()> {
        self.entries = self
            .entries
            .checked_sub(1)
            .ok_or_else(|| damaged_image_error("it has more than 500000 files"))?;
        Ok(())
    }

    pub(super) fn spend(&mut self, bytes: u64) -> Result<()> {
        self.bytes = self
            .bytes
            .checked_sub(bytes)
            .ok_or_else(|| damaged_image_error("its directories are longer than 256 MiB"))?;
        Ok(())
    }
}
