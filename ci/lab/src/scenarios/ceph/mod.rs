//! Sites with Ceph, straight from `init` (docs/dev/testing-ceph.md).

mod cluster;
mod emulated;
mod faults;
mod formation;
mod guests;
mod hardware;
mod steps;
mod update;

use anyhow::Result;

use self::cluster::CephCluster;
use self::steps::Step;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::nas::Nas;
use crate::net::LabNetwork;
use crate::rack::{GuestTraces, Rack};
use crate::{cache, ceph};

const NAS_ADDRESS: &str = "192.168.1.5";

/// A scenario that takes these steps, beginning with an empty rack.
macro_rules! scenario {
    ($name:literal, $description:literal, [$($step:path),+ $(,)?]) => {
        Scenario {
            name: $name,
            description: $description,
            image: ImageVariant::Pve9,
            run: |lab| run(lab, $name, &[$(Step { name: stringify!($step), run: $step }),+]),
        }
    };
}

pub(super) const ALL: &[Scenario] = &[
    scenario!(
        "ceph-life",
        "three servers form a green Ceph site; its guests lose no block through a fourth node, an update, a replacement and a power cut",
        [
            formation::power_on_three,
            formation::time_formation,
            formation::check_result,
            guests::create,
            hardware::add_server,
            guests::check_when_healthy,
            update::run,
            guests::check_when_healthy,
            hardware::kill_monitor_node,
            hardware::remove_dead_node,
            hardware::add_server,
            guests::check_when_healthy,
            hardware::cut_site_power,
            guests::check_when_healthy,
        ]
    ),
    scenario!(
        "ceph-repairs",
        "under guests that write, one of three servers is reinstalled and keeps its OSD; a dead disk and a dead server are replaced",
        [
            formation::power_on_three,
            formation::time_formation,
            guests::create,
            hardware::reinstall_server,
            guests::check_when_healthy,
            hardware::kill_disk,
            hardware::replace_disk,
            guests::check_when_healthy,
            hardware::kill_monitor_node,
            hardware::remove_dead_node,
            hardware::add_server,
            guests::check_when_healthy,
        ]
    ),
    scenario!(
        "ceph-faults",
        "Ceph forms despite an unreachable repository and power cuts within its steps; the firewall admits it, and blocked writes are reported",
        [
            formation::wait_for_repository,
            formation::cut_power_within_steps,
            formation::check_result,
            guests::create,
            faults::enable_firewall,
            faults::block_writes,
            guests::check_when_healthy,
        ]
    ),
    scenario!(
        "ceph-volume",
        "a fourth server in QEMU gets its OSD from the real ceph-volume, keeps it through a power cut and a reinstallation, and gives it up",
        [
            formation::power_on_three,
            formation::time_formation,
            emulated::install,
            emulated::check_osd,
            emulated::cut_power,
            emulated::reinstall,
            emulated::remove_disk,
        ]
    ),
];

fn run(lab: &Lab, name: &str, steps: &[Step]) -> Result<()> {
    let disks = lab.directory.join(format!("{name}-disks"));
    let site = ceph::build_disks(lab, &disks, &format!("nfs={NAS_ADDRESS}:/backups"))?;

    let net = LabNetwork::new()?;
    let rack = Rack::with_site(lab, &net, name, disks.clone(), site)?;
    rack.change_lab_address("add", ceph::ROUTER)?;
    let _nas = Nas::start(&net, &rack.directory(), "backups", NAS_ADDRESS)?;
    let mut cluster = CephCluster {
        rack,
        disks,
        traces: GuestTraces::default(),
        dead_node: None,
        emulated: None,
    };

    let result = steps::take_all(&mut cluster, steps);
    cache::remove(&cluster.disks)?;
    result
}
