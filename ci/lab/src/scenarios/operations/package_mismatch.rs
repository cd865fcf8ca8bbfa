//! A server whose `MooseFS` differs from the cluster's joins without storage, and takes part once
//! its packages match.

use anyhow::{Result, ensure};

use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::{NODE_NAMES, Rack};

const DPKG_STATUS: &str = "/var/lib/dpkg/status";

/// Stand-in for other install media: dpkg's database claims `MooseFS` 3.0, while the programs stay
/// the shipped ones.
const CLAIM_VERSION_3: &str = "/^Package: cias-moosefs$/,/^$/{s/^Package:.*/Package: moosefs-master/;s/^Version:.*/Version: 3.0.117-1/}";

const IS_NODE_DONE: &str =
    "cias status --json | grep '\"state\": \"done\"' || { cias status; false; }";

/// Succeeds on a node that runs neither `MooseFS` nor keepalived, has no metadata, and cannot write
/// to `/mnt/mfs`.
const IS_WITHOUT_STORAGE: &str = "! pgrep '^(mfs|keepalived)' && ! grep ' /mnt/mfs ' /proc/mounts \
    && ! ls /var/lib/mfs | grep -v '\\.empty$' && [ ! -e /var/lib/cias/votes ] && ! mkdir /mnt/mfs/a";

const REMEDY: &str = "`cias-builder build`";

pub(crate) fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "package-mismatch")?;
    rack.grow_to(1)?;

    let other_status =
        rack.servers[0].run(&format!("sed '{CLAIM_VERSION_3}' {DPKG_STATUS}"))? + "\n\n";
    let true_status = rack.servers[0].run(&format!("cat {DPKG_STATUS}"))? + "\n\n";
    ensure!(
        other_status != true_status,
        "found no package cias-moosefs on the founder"
    );

    let newcomer = rack.add_server()?;
    newcomer.write_file(DPKG_STATUS, 0o644, other_status)?;
    newcomer.power_on()?;
    rack.wait_on(1, IS_NODE_DONE)?;
    rack.servers[1].run(IS_WITHOUT_STORAGE)?;
    rack.run_and_show(
        1,
        "cias status",
        &["MooseFS 3.0, but the cluster has MooseFS 4", REMEDY],
    )?;
    rack.servers[1].run_expecting("cias switch --force", 5, &["never becomes Master"])?;

    // The matching nodes begin to vote without waiting for it.
    rack.add_server()?.power_on()?;
    rack.wait_on(2, IS_NODE_DONE)?;
    rack.wait_on(0, "cias status | grep 'is the Master.*; 2 of 2 voters'")?;
    rack.wait_on(
        0,
        &format!("cias status | grep '{}.*without storage'", NODE_NAMES[1]),
    )?;
    rack.wait_on(
        0,
        &format!(
            "cias doctor --patient | grep '^{}: .*cias-builder build'",
            NODE_NAMES[1]
        ),
    )?;

    rack.servers[1].power_off()?;
    rack.servers[1].power_on()?;
    rack.wait_on(
        1,
        &format!("[ -e /run/cias/guests-started ] && {IS_NODE_DONE}"),
    )?;
    rack.servers[1].run(IS_WITHOUT_STORAGE)?;
    rack.note("the node is still without storage after a boot");

    rack.servers[1].write_file(DPKG_STATUS, 0o644, true_status)?;
    rack.wait_until_healthy(3)
}
