//! What the tests of other crates need.

use std::path::Path;

use anyhow::Result;

use crate::master::votes_file::{PersistentState, VotesFile};

/// What an elector that starts finds in the votes file at `path`.
pub fn read_votes(path: &Path) -> Result<Option<PersistentState>> {
    Ok(VotesFile::open(path.to_owned())?.1)
}
