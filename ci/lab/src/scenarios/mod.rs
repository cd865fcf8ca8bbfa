//! Scenarios: what a server goes through, and what must be true afterwards.

mod attacker;
mod boot_check;
mod boot_menu;
mod builder_install;
mod busy_disks;
mod ceph;
mod cluster_forms;
mod formation;
mod founder_reinstalled;
mod gateway;
mod health;
mod late_joiner;
mod manual_setup;
mod media;
mod mini_pcs;
mod mixed_nics;
mod notification_checks;
mod one_node;
mod operations;
mod package;
mod power_cuts;
mod pve9_contract;
pub(crate) mod pve9_install;
mod pve9_media;
mod pve9_pxe;
mod pxe;
pub(crate) mod readme;
mod readme_install;
mod segment;
mod service_checks;
mod start_again;
mod status_page;
mod system_volume;
mod tagged_lan;
pub(crate) mod trial;
mod two_networks;
mod unlike_servers;
mod zfs;

use crate::base::ImageVariant;
use crate::context::Scenario;

/// All scenarios.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    let in_containers = formation::ALL
        .iter()
        .chain(operations::ALL)
        .chain(ceph::ALL);
    let in_qemu = QEMU_SCENARIOS.iter().chain(zfs::ALL);
    in_qemu.chain(in_containers).chain([
        &cluster_forms::SCENARIO,
        &pve9_contract::SCENARIO,
        &founder_reinstalled::SCENARIO,
        &start_again::SCENARIO,
        &manual_setup::SCENARIO,
        &readme_install::SCENARIO,
        &attacker::SCENARIO,
        &segment::TWO_SITES,
        &segment::MULTICAST_DROPPED,
        &mini_pcs::SCENARIO,
        &system_volume::ON_PVE9,
        &status_page::SCENARIO,
        &health::SCENARIO,
        &gateway::SCENARIO,
        &gateway::crash::SCENARIO,
        &gateway::on_iso::SCENARIO,
        &NEMESIS,
        &NEMESIS_NETWORKS,
        &two_networks::SCENARIO,
        &unlike_servers::SCENARIO,
        &pve9_install::SECURE_BOOT,
        &pve9_install::BIOS,
        &pve9_install::NEW_KERNEL,
        &pve9_media::SCENARIO,
        &pve9_pxe::SCENARIO,
        &trial::ON_PVE3,
        &trial::ON_PVE9,
    ])
}

/// The scenarios in containers that run on both platforms from one description.
const ON_BOTH_PLATFORMS: &[&str] = &[
    "cluster-forms",
    "silent-ports",
    "join-cut",
    "metadata-server-dies",
    "founder-reinstalled",
    "start-again",
    "mixed-platforms",
    "without-moosefs",
    "recover-one",
    "recover-three",
    "address-range",
    "no-data-disk",
    "day-two",
    "guides",
    "guides-removal",
    "hooks",
    "one-site-file",
    "declared-storage",
    "upgrade",
    "database-corrupt",
    "databases-of-two",
    "two-histories",
    "cman-dead",
    "one-left-of-three",
    "half-joined",
    "doctor",
    "gateway-moves",
    "status-page",
    "health",
    "alerts",
    "alerts-once",
    "whole-site-power-loss",
    "site-power-cut",
    "database-guest",
    "master-boots-last",
    "join-master-cut",
    "power-flicker",
    "mount-hangs",
    "closed-storage",
    "full-system-disk",
    "guest-addresses",
    "master-dies",
    "master-cut-off",
    "remove-dead",
    "leave",
    "maintenance",
    "restores",
    "failed-moves",
    "remove-living",
    "maintenance-refusals",
    "prediction",
    "watcher-restores",
    "site-maintenance",
    "doctor-guests",
    "maintenance-last-copy",
    "leave-cut",
    "rebuild-cut",
    "rotate-cut",
    "maintenance-cut",
    "hangups",
    "nemesis",
];

/// The scenarios of Proxmox VE 9: its own, and those of both platforms.
pub fn on_pve9() -> impl Iterator<Item = Scenario> {
    all()
        .filter(|scenario| {
            scenario.image == ImageVariant::Pve9 || ON_BOTH_PLATFORMS.contains(&scenario.name)
        })
        .map(|scenario| Scenario {
            image: ImageVariant::Pve9,
            ..*scenario
        })
}

const NEMESIS: Scenario = Scenario {
    name: "nemesis",
    description: "a short seed of `ci/soak --nemesis`: random faults and commands harm no guest, and the site recovers",
    image: ImageVariant::Services,
    run: crate::nemesis::run_short,
};

const NEMESIS_NETWORKS: Scenario = Scenario {
    name: "nemesis-networks",
    description: "the nemesis takes each of two networks from one node and from all: no guest is harmed, and no node is reset",
    image: ImageVariant::Pve9,
    run: crate::nemesis::run_short_with_two_networks,
};

/// The scenarios whose servers run in QEMU.
pub(crate) const QEMU_SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "one-node",
        description: "installed unattended without video, DHCP or keyboard onto the second BIOS disk, which was used before, and provisioned (probes 12 to 15)",
        image: ImageVariant::Plain,
        run: one_node::one_node,
    },
    Scenario {
        name: "medium-left-in",
        description: "with the CD or a USB drive left in, an installed server starts its own system; the overrides work",
        image: ImageVariant::Plain,
        run: boot_check::medium_left_in,
    },
    Scenario {
        name: "media",
        description: "an image that is no hybrid starts as CD, as USB drive and as hard disk",
        image: ImageVariant::Media,
        run: media::media,
    },
    Scenario {
        name: "pxe",
        description: "two servers install over the network, by BIOS PXE and by iPXE, once each, with network boot left first",
        image: ImageVariant::Plain,
        run: pxe::pxe,
    },
    Scenario {
        name: "power-cut-install",
        description: "an installation that loses power starts afresh; one that was finished boots",
        image: ImageVariant::Plain,
        run: power_cuts::install,
    },
    system_volume::ON_PVE3,
    Scenario {
        name: "busy-disks",
        description: "disks in use, read-only or broken stay as they are, byte for byte, whatever the site allows to wipe",
        image: ImageVariant::Plain,
        run: busy_disks::busy_disks,
    },
    Scenario {
        name: "mixed-nics",
        description: "installed without a cable (probe 12); only the NICs that reach the LAN stay in bond0, each alone is enough, and a further network has its own bond",
        image: ImageVariant::Plain,
        run: mixed_nics::mixed_nics,
    },
    Scenario {
        name: "package",
        description: "the package passes lintian and is installed, upgraded, removed and purged by dpkg in the image's base system",
        image: ImageVariant::Plain,
        run: package::package,
    },
    Scenario {
        name: "not-founder",
        description: "a server that the site does not pin waits, says so, and boots to a login prompt",
        image: ImageVariant::Plain,
        run: one_node::not_founder,
    },
    Scenario {
        name: "late-joiner",
        description: "a server whose clock stands in 2000 joins a founder in a tagged VLAN with jumbo frames, gets the time, and uses a NAS that comes late",
        image: ImageVariant::Services,
        run: late_joiner::run,
    },
    Scenario {
        name: "vendor-label",
        description: "the stock label still reaches the stock X starter",
        image: ImageVariant::Plain,
        run: boot_menu::vendor_label,
    },
    Scenario {
        name: "refused",
        description: "without a disk that fits, nothing is written, the reason is on the screen and the server does not reboot",
        image: ImageVariant::Plain,
        run: boot_menu::refused,
    },
];
