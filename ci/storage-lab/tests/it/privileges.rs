//! What a server does with root's privileges before it gives them up. All servers share that code.

use std::fs;
use std::os::unix::fs::chown;

use anyhow::{Context, Result};
use storage_lab::Daemon::Metalogger;
use storage_lab::{Cluster, Plan};

const NOBODY: u32 = 65534;

fn start_as_nobody(plan: Plan, wrapper: &[&str]) -> Result<Cluster> {
    // Only root can follow the lab's usual path to this directory.
    let cluster = plan
        .setting(Metalogger, "WORKING_USER = nobody\nWORKING_GROUP = nogroup")
        .setting(Metalogger, "DATA_PATH = /run/node0/system/mfsmetalogger")
        .create()?;
    chown(cluster.node(0).state(Metalogger), Some(NOBODY), None)?;
    cluster.node(0).start_under(Metalogger, wrapper)?;
    Ok(cluster)
}

#[test]
fn a_server_asks_for_protection_from_the_oom_killer_as_root() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    // The request is checked instead of its effect, because root in a container is refused too.
    let cluster = start_as_nobody(plan, &["strace", "-Dqqy", "--trace=write,writev,setuid"])?;

    let log = cluster.node(0).log(Metalogger);
    let (as_root, _) = log.split_once("setuid(").context("the server is root")?;
    let is_request = |line: &str| line.contains("/oom_score_adj>") && line.contains("\"-1000");
    assert!(as_root.lines().any(is_request), "{log}");
    Ok(())
}

#[test]
fn a_server_keeps_none_of_roots_groups() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = start_as_nobody(plan, &["setpriv", "--groups=0,6"])?;

    let pid = cluster.node(0).pid(Metalogger).context("no metalogger")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let groups = status.lines().find_map(|line| line.strip_prefix("Groups:"));
    assert_eq!(groups.map(str::trim), Some(NOBODY.to_string().as_str()));
    Ok(())
}
