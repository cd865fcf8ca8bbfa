//! Turns the proof of the storage key off before programs are installed that know no key.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cias_storage::moosefs::key_rounds::{self, local};
use nix::fcntl::Flock;

use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};

/// The line of a plan that includes [`suspend_proof`], unless the proof is off already.
pub(super) fn describe_suspension(local_node: &LocalNode) -> Result<Option<String>> {
    let line = "first the storage stops asking for its key, which that version cannot prove";
    Ok((!key_rounds::is_proof_off(local_node.root)?).then(|| line.to_owned()))
}

/// Returns once the proof is off. It comes back when the result is dropped or the command dies,
/// unless a node has the old programs by then.
pub(super) fn suspend_proof(local_node: &LocalNode) -> Result<Flock<File>> {
    let root = local_node.root;
    let suspension = local::suspend_proof(root)?;
    let check = || {
        if key_rounds::is_proof_off(root)? {
            return Ok(());
        }
        match key_rounds::obstacles(root)?.first() {
            Some((node, _)) => bail!("{node} has yet to stop using the storage key"),
            None => bail!("the nodes still use the storage key"),
        }
    };
    local_node
        .retry(SETTLE_TIMEOUT, Duration::from_secs(1), check)
        .context("nothing was installed")?;
    Ok(suspension)
}
