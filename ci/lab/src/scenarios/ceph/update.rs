//! `cias update` replaces the OSDs' program, so each node must reboot.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cluster::{CephCluster, POLL_PAUSE};
use crate::wait;

const UPDATE_TIMEOUT: Duration = Duration::from_mins(20);

/// Debian has only one version of Ceph, so this hook of apt stands in for another.
const REPLACE_OSD_PROGRAM: &str = "DPkg::Post-Invoke { \"cd /usr/bin && cp ceph-osd ceph-osd.new && mv ceph-osd.new ceph-osd\"; };\n";

pub(super) fn run(cluster: &mut CephCluster) -> Result<()> {
    let rack = &cluster.rack;
    for server in &rack.servers {
        server.write_file(
            "/root/repository",
            0o755,
            include_str!("../operations/update-repository.sh"),
        )?;
        server.run(
            "dpkg -s pve-qemu-kvm || { /root/repository 11.0 && dpkg -i /srv/apt/lab-update.deb; } \
             && /root/repository 11.1 && touch /root/update-needs-no-reboot",
        )?;
        server.write_file(
            "/etc/apt/apt.conf.d/lab-new-ceph",
            0o644,
            REPLACE_OSD_PROGRAM,
        )?;
    }

    let wanted_boots: Vec<u32> = rack.boot_counts().iter().map(|count| count + 1).collect();
    let flagged = observe_update(cluster)?;
    let boots = rack.boot_counts();
    ensure!(
        boots == wanted_boots,
        "found {boots:?} boots, wanted {wanted_boots:?}"
    );
    ensure!(
        flagged.len() == boots.len(),
        "only the OSDs {flagged:?} have had noout"
    );
    Ok(())
}

/// Runs the update, during which only one OSD at a time may be down. Returns those that had `noout`.
fn observe_update(cluster: &CephCluster) -> Result<BTreeSet<u32>> {
    let rack = &cluster.rack;
    let output = rack.directory().join("update");
    let mut command = rack.servers[0]
        .spawn("cias update --yes", File::create(&output)?)?
        .context("the server is off")?;

    let mut flagged = BTreeSet::new();
    let ended = wait::until_with_pause(UPDATE_TIMEOUT, POLL_PAUSE, || {
        // A server that reboots does not answer.
        let osds = cluster.osds().unwrap_or_default();
        flagged.extend(
            osds.iter()
                .filter(|osd| osd.has_state("noout"))
                .map(|osd| osd.id),
        );
        let down = osds.iter().filter(|osd| !osd.has_state("up")).count();
        ensure!(down <= 1, "{down} OSDs are down: {osds:?}");

        let Some(status) = command.try_wait()? else {
            return Ok(None);
        };
        ensure!(
            status.success(),
            "`cias update` has failed: {}",
            fs::read_to_string(&output)?
        );
        let find_end =
            "grep -E 'the update (is finished|has stopped)' /var/log/cias/operations.log";
        Ok(cluster.run(find_end).ok())
    })?;

    rack.note(&fs::read_to_string(&output)?);
    let end = ended.context("the update does not end")?;
    ensure!(end.contains("is finished"), "{end}");
    Ok(flagged)
}
