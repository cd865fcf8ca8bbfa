//! Takes a scenario's steps. Forming a cluster with Ceph takes minutes, so with `CIAS_LAB_HOLD` a
//! failed step leaves the servers running.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cluster::CephCluster;
use crate::wait;

const HOLD_VARIABLE: &str = "CIAS_LAB_HOLD";

const HOLD_TIMEOUT: Duration = Duration::from_hours(1);

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) run: fn(&mut CephCluster) -> Result<()>,
}

pub(super) fn take_all(cluster: &mut CephCluster, steps: &[Step]) -> Result<()> {
    let mut failed = Vec::new();
    let mut number = 0;
    while let Some(Step { name, run }) = steps.get(number) {
        cluster.rack.note(&format!("step {number}, {name}"));
        match run(cluster).context(*name) {
            Ok(()) => number += 1,
            Err(error) if std::env::var_os(HOLD_VARIABLE).is_some() => {
                cluster.rack.note(&format!("{error:#}"));
                failed.push(name);
                number = hold(cluster)?;
            }
            Err(error) => return Err(error),
        }
    }
    ensure!(failed.is_empty(), "these steps needed help: {failed:?}");
    Ok(())
}

/// Keeps the servers running until a person names the next step.
fn hold(cluster: &CephCluster) -> Result<usize> {
    let file = cluster.rack.directory().join("next-step");
    cluster.rack.note(&format!(
        "HELD until {} has the number of a step",
        file.display()
    ));
    let number = wait::until(HOLD_TIMEOUT, || {
        cluster.running()?;
        Ok(fs::read_to_string(&file)
            .unwrap_or_default()
            .trim()
            .parse()
            .ok())
    })?;
    crate::cache::remove(&file)?;
    number.context("nobody has named the next step")
}
