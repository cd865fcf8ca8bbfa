//! One round on whole nodes: writers start, the Master fails and returns, and the files are read.
//!
//! While the writers are timed, the lab only reads the nodes' files, and starts no program to poll.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use cias_firstboot::master::elector::view::ElectorView;
use cias_firstboot::services::moosefs::chunks::MetadataClient;
use cias_host::system::Sysroot;
use cias_site::installed;

use super::NODES;
use super::faults::MasterFault;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::rack::Rack;
use crate::soak::WARM_UP_MILLIS;
use crate::soak::load::SplitBrainProbe;
use crate::soak::round::is_settled;
use crate::soak::workload::{RoundFigures, Workload};

const PVE_FIREWALL_RULES: &str = include_str!("pve-firewall.rules");

/// A read of a chunk that is lost would be repeated for minutes.
const MOUNT_AGAIN: &str = "mkdir -p /run/new-mount && mfsmount /run/new-mount -o mfsmaster=cias-pve-master,mfsioretries=8";

/// Prints the steps of the node's last takeover, with their times.
const SHOW_TAKEOVER: &str = "tac /var/log/cias/master.log | sed -n 's/.* takeover: 2[-0-9]*T//p' \
    | sed '/ votes of /q' | tac";

/// Runs a round. With a `firewall` backend, the nodes get rules like those of `pve-firewall` first.
pub(super) fn run(
    rack: &Rack,
    fault: &MasterFault,
    seed: u64,
    firewall: Option<&str>,
) -> Result<RoundFigures> {
    let (master, term) = wait_until_settled(rack)?;
    if let Some(backend) = firewall {
        enable_firewall(rack, backend)?;
    }

    let directory = format!("soak-{seed}");
    rack.servers[master].run(&format!(
        "cd /mnt/mfs && mkdir {directory} && mfssettrashtime 0 {directory}"
    ))?;
    let mut workload = Workload::default();
    for node in (0..NODES).filter(|node| *node != master) {
        workload.start_writers(node, &path_on(rack, node, "/mnt/mfs")?.join(&directory))?;
    }
    let addresses = NODE_ADDRESSES.iter().map(|address| address.parse());
    let probe = SplitBrainProbe::start(rack.net, addresses.collect::<Result<_, _>>()?)?;
    wait_for_writers(rack, &workload)?;
    let warm_up = fastrand::Rng::with_seed(seed).u64(WARM_UP_MILLIS);
    std::thread::sleep(Duration::from_millis(warm_up));

    let now = humantime::format_rfc3339_millis(SystemTime::now());
    rack.note(&format!("{}: server {master} at {now}", fault.name));
    let begin = Instant::now();
    (fault.inject)(rack, master)?;
    let successor = wait_for_term_after(rack, term)?;
    wait_for_writers(rack, &workload)?;
    let steps = rack.servers[successor].run(SHOW_TAKEOVER)?;
    rack.note(&format!("server {successor} has taken over:\n{steps}"));

    (fault.repair)(rack, master)?;
    wait_until_settled(rack)?;
    wait_for_writers(rack, &workload)?;
    workload.stop(begin);
    probe.finish()?;

    // A mount prefers its own node's chunkserver, and the former Master's may have missed writes.
    let reader = &rack.servers[master];
    reader.run(MOUNT_AGAIN)?;
    let figures =
        workload.verify_files(&path_on(rack, master, "/run/new-mount")?.join(&directory))?;
    reader.run(&format!(
        "umount -l /run/new-mount && rm -r /mnt/mfs/{directory}"
    ))?;
    Ok(figures)
}

fn path_on(rack: &Rack, node: usize, path: &str) -> Result<PathBuf> {
    rack.servers[node]
        .path(path)
        .with_context(|| format!("server {node} is off"))
}

fn elector_view(rack: &Rack, node: usize) -> Option<ElectorView> {
    ElectorView::read_fresh(&Sysroot::new(rack.servers[node].path("")?))
}

/// The node that is the Master, and its term.
fn current_master(rack: &Rack) -> Result<(usize, u64)> {
    (0..rack.servers.len())
        .find_map(|node| {
            let view = elector_view(rack, node).filter(|view| view.is_master)?;
            Some((node, view.serving_term?))
        })
        .context("there is no Master")
}

/// Waits for a Master with a later term, and returns it.
fn wait_for_term_after(rack: &Rack, old_term: u64) -> Result<usize> {
    rack.retry(|| {
        let (master, term) = current_master(rack)?;
        ensure!(term > old_term, "server {master} is still the Master");
        Ok(master)
    })
}

/// Waits until each node could succeed the Master, and has its chunkserver and its mount. Returns
/// the Master and its term.
pub(crate) fn wait_until_settled(rack: &Rack) -> Result<(usize, u64)> {
    let nodes = rack.servers.len();
    rack.retry(|| {
        for node in 0..nodes {
            let is_ready = elector_view(rack, node).is_some_and(|view| is_settled(&view, nodes));
            ensure!(
                is_ready || !rack.has_votes(),
                "server {node} could not succeed the Master"
            );
            let mounts = std::fs::read_to_string(path_on(rack, node, "/proc/1/mounts")?)?;
            ensure!(mounts.contains(" /mnt/mfs "), "server {node} has no mount");
        }

        let (master, term) = if rack.has_votes() {
            current_master(rack)?
        } else {
            (0, 0)
        };
        let root = Sysroot::new(path_on(rack, master, "")?);
        let server = MetadataClient::at_vip(&root, &installed::load(&root)?)?;
        let usage = rack.net.enter(|| server.usage())?;
        let connected = usage.iter().filter(|server| server.is_connected).count();
        ensure!(
            connected == nodes,
            "found the chunkservers {usage:?}, wanted {nodes} that are connected"
        );
        Ok((master, term))
    })
}

/// Waits until each writer has written some more files.
fn wait_for_writers(rack: &Rack, workload: &Workload) -> Result<()> {
    let now = Instant::now();
    rack.retry(|| {
        ensure!(workload.has_progressed_since(now), "a writer stands still");
        Ok(())
    })
}

/// Makes `backend` the default, and appends the rules to it. Like `pve-firewall`, this rewrites its
/// own chains if they exist already.
fn enable_firewall(rack: &Rack, backend: &str) -> Result<()> {
    for server in &rack.servers {
        server.write_file("/run/pve-firewall.rules", 0o644, PVE_FIREWALL_RULES)?;
        server.run(&format!(
            "set -e; update-alternatives --set iptables /usr/sbin/iptables-{backend}
            iptables-restore --wait --noflush /run/pve-firewall.rules
            for chain in INPUT OUTPUT; do
                iptables --wait -C $chain -j PVEFW-$chain || iptables --wait -A $chain -j PVEFW-$chain
            done"
        ))?;
    }
    Ok(())
}
