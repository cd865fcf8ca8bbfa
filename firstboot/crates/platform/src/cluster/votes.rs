//! Lowers the quorum of a cluster that lacks votes.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::System;

use super::pvecm;

const PVECM_TIMEOUT: Duration = Duration::from_mins(1);

/// Gives the nodes that are online quorum, until the daemon restarts or another node joins. The
/// caller must know that the absent nodes cannot have one, too.
pub fn accept_present(system: &System) -> Result<()> {
    let votes = super::of(&system.root).lowest_expected_votes(system)?;
    system
        .runner
        .run(&pvecm::expect_votes(votes).timeout(PVECM_TIMEOUT))?;
    Ok(())
}
