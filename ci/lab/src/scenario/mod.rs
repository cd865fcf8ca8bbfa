//! Scenarios: what a server goes through, and what must be true afterwards.

mod asserts;
mod attacker;
mod busy;
mod cluster;
mod demo;
mod failover;
mod fleet;
mod gateway;
mod guard;
pub mod install_run;
mod intruder;
mod join;
mod labels;
mod links;
mod manual;
mod media;
mod one_node;
mod operations;
mod package;
mod person;
mod power;
mod probes;
mod pxe;
mod readme;
mod saved;
mod services;
mod services_alerts;
mod services_boot;
mod services_checks;
mod services_snapshots;
mod sites;
mod snapshots;
mod three;
mod tool;
mod workstation;

pub use self::demo::demo;
use crate::base::Variant;
pub use crate::context::Lab; // shim
pub use crate::context::Scenario; // shim

/// All scenarios.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    EMULATED.iter().chain(operations::ALL).chain([
        &readme::SCENARIO,
        &gateway::SCENARIO,
        &gateway::on_iso::SCENARIO,
        &NEMESIS,
    ])
}

const NEMESIS: Scenario = Scenario {
    name: "nemesis",
    shows: "a short seed of `ci/soak --nemesis`: random faults and commands harm no guest, and the site recovers",
    image: Variant::Services,
    run: crate::nemesis::run_short,
};

/// The scenarios whose servers run in QEMU.
const EMULATED: &[Scenario] = &[
    Scenario {
        name: "services",
        shows: "three nodes: addresses, MooseFS with two copies, storages, schedules, the NAS and mail",
        image: Variant::Services,
        run: services::services,
    },
    Scenario {
        name: "three-nodes",
        shows: "three servers powered on together become one cluster: one founder, two that join, nobody else gets in",
        image: Variant::Services,
        run: three::three_nodes,
    },
    Scenario {
        name: "master-killed",
        shows: "the Master of three loses power: another node takes over, writers go on, and it returns as a node",
        image: Variant::Services,
        run: failover::killed,
    },
    Scenario {
        name: "master-isolated",
        shows: "the same with a Master that is cut off and runs on",
        image: Variant::Services,
        run: failover::isolated,
    },
    Scenario {
        name: "master-hung",
        shows: "the same with a Master whose machine hangs and comes back: its watchdog restarts it",
        image: Variant::Services,
        run: failover::hung,
    },
    Scenario {
        name: "one-node",
        shows: "installed unattended without video, DHCP or keyboard onto the second BIOS disk, which was used before, and provisioned (probes 12 to 15)",
        image: Variant::Plain,
        run: one_node::one_node,
    },
    Scenario {
        name: "used-disk",
        shows: "a system disk with an old GPT, LVM and md signatures is cleared and installed (probe 14); one-node shows it, too",
        image: Variant::Plain,
        run: one_node::used_disk,
    },
    Scenario {
        name: "medium-left-in",
        shows: "with the CD or a USB drive left in, an installed server starts its own system; the overrides work",
        image: Variant::Plain,
        run: guard::medium_left_in,
    },
    Scenario {
        name: "media",
        shows: "an image that is no hybrid starts as CD, as USB drive and as hard disk",
        image: Variant::Media,
        run: media::media,
    },
    Scenario {
        name: "pxe",
        shows: "two servers install over the network, by BIOS PXE and by iPXE, once each, with network boot left first",
        image: Variant::Plain,
        run: pxe::pxe,
    },
    Scenario {
        name: "power-cut-install",
        shows: "an installation that loses power starts afresh; one that was finished boots",
        image: Variant::Plain,
        run: power::install,
    },
    Scenario {
        name: "power-cut-identity",
        shows: "a node that loses power while it settles its name and network ends as if nothing had happened",
        image: Variant::Plain,
        run: power::identity,
    },
    Scenario {
        name: "power-cut-disks",
        shows: "the same while it formats its data disks",
        image: Variant::Plain,
        run: power::disks,
    },
    Scenario {
        name: "busy-disks",
        shows: "disks in use, read-only or broken stay as they are, byte for byte, whatever the site allows to wipe",
        image: Variant::Plain,
        run: busy::busy_disks,
    },
    Scenario {
        name: "nic-loss",
        shows: "the address stays reachable with either NIC's link off, and is back after all were off",
        image: Variant::Plain,
        run: links::nic_loss,
    },
    Scenario {
        name: "cluster-of-one",
        shows: "the stand-ins of pmxcfs, pvecm and cman make a quorate cluster of one on real corosync",
        image: Variant::Plain,
        run: cluster::of_one,
    },
    Scenario {
        name: "no-network",
        shows: "installed without DHCP and without a cable in any NIC (probe 12)",
        image: Variant::Plain,
        run: probes::no_network,
    },
    Scenario {
        name: "no-video",
        shows: "installed without a video card (probe 13)",
        image: Variant::Plain,
        run: probes::no_video,
    },
    Scenario {
        name: "two-disks",
        shows: "the boot loader goes to the chosen disk, the second of the firmware (probe 15)",
        image: Variant::Plain,
        run: probes::two_disks,
    },
    Scenario {
        name: "package",
        shows: "the package passes lintian and is installed, upgraded, removed and purged by dpkg in the image's base system",
        image: Variant::Plain,
        run: package::package,
    },
    Scenario {
        name: "tool",
        shows: "cias-builder makes an image after each way to install it, in a freshly installed Debian, as an ordinary user",
        image: Variant::Services,
        run: tool::tool,
    },
    Scenario {
        name: "not-founder",
        shows: "a server that the site does not pin waits, says so, and boots to a login prompt",
        image: Variant::Plain,
        run: one_node::not_founder,
    },
    Scenario {
        name: "elected",
        shows: "where nobody is pinned, the agent of a lone server elects it, and it comes up under its name without a reboot",
        image: Variant::Plain,
        run: one_node::elected,
    },
    Scenario {
        name: "saved-fleet",
        shows: "two running servers are saved and go on from the same state twice",
        image: Variant::Plain,
        run: saved::saved_fleet,
    },
    Scenario {
        name: "manual-setup",
        shows: "of two servers that a person installed by the stock label, `cias setup` makes the founder and a node that joins it",
        image: Variant::Plain,
        run: manual::manual_setup,
    },
    Scenario {
        name: "join-interrupted",
        shows: "the power of a joining node goes, then the Master's during a join: both recover, nobody is there twice",
        image: Variant::Plain,
        run: join::join_interrupted,
    },
    Scenario {
        name: "attacker",
        shows: "a stranger who records, forges, floods and claims to be the Master keeps no server out and gets in nowhere",
        image: Variant::Plain,
        run: attacker::attacker,
    },
    Scenario {
        name: "late-joiner",
        shows: "servers whose clocks stand in 2000 and days ahead get the time and an address, and join",
        image: Variant::Plain,
        run: join::late_joiner,
    },
    Scenario {
        name: "rejoin",
        shows: "a server that is installed again gets its old address; after it was removed, another one",
        image: Variant::Plain,
        run: join::rejoin,
    },
    Scenario {
        name: "two-sites",
        shows: "two sites on one wire form two clusters; with equal addresses the second founder stops",
        image: Variant::Plain,
        run: sites::two_sites,
    },
    Scenario {
        name: "multicast-dropped",
        shows: "a join over a wire without multicast is not begun, and the message names the IGMP querier",
        image: Variant::Plain,
        run: sites::multicast_dropped,
    },
    Scenario {
        name: "services-one-node",
        shows: "one founder alone has the addresses, keeps files in one copy, and serves",
        image: Variant::Services,
        run: services::one_node,
    },
    Scenario {
        name: "services-cold-boot",
        shows: "three nodes that were off, powered on in three orders, have the same files again with nobody's help",
        image: Variant::Services,
        run: services_boot::cold_boot,
    },
    Scenario {
        name: "vendor-label",
        shows: "the stock label still reaches the stock X starter",
        image: Variant::Plain,
        run: labels::vendor_label,
    },
    Scenario {
        name: "refused",
        shows: "without a disk that fits, nothing is written, the reason is on the screen and the server does not reboot",
        image: Variant::Plain,
        run: labels::refused,
    },
];
