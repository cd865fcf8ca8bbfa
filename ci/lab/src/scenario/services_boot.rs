//! A cluster boots after all its nodes were off.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::fleet::Fleet;
use super::install_run::{BOOT, PHASES};
use super::services_snapshots::{self, Environment, VIP};
use super::snapshots::{self, CLUSTER, NODES};
use super::{Lab, services_checks};
use crate::guest::{self, Guest};
use crate::phases::Phases;

/// How a cluster goes off and on.
struct Order {
    what: &'static str,
    /// The nodes are shut down cleanly; otherwise their power is cut.
    is_told: bool,
    /// The nodes that are powered on first. The others follow when these have done all that they
    /// can alone.
    first: &'static [usize],
    /// The NAS is on when the nodes come back.
    has_nas: bool,
}

/// The Master is the first node.
const ORDERS: [Order; 3] = [
    Order {
        what: "all at once",
        is_told: true,
        first: &[],
        has_nas: true,
    },
    Order {
        what: "Master first",
        is_told: false,
        first: &[0],
        has_nas: true,
    },
    Order {
        what: "Master last",
        is_told: false,
        first: &[1, 2],
        has_nas: false,
    },
];

/// Prints the names, checksums and chunks of all files, and when the file system was created.
/// Files below `cias` are left out, because they are rewritten when they change.
const FILES: &str = "cd /mnt/mfs && files=$(find . -path ./cias -prune -o -type f -print | sort) && find . | sort && sha256sum $files && \
                     for file in $files; do mfsfileinfo $file | grep -o 'id:[0-9]*'; done; cat /etc/pve/priv/cias/moosefs-founded";

/// In each order all nodes come up by themselves, and the files are what they were.
pub fn cold_boot(lab: &Lab) -> Result<()> {
    for order in &ORDERS {
        eprintln!("lab: services-cold-boot: {}", order.what);
        let fleet = services_snapshots::three(lab, "services-cold-boot")?;
        let mut environment = Environment::start(&fleet)?;
        let mut guests = fleet.start(0..3)?;
        guest::all(&mut guests, "answer of the Master", BOOT, |_| {
            Ok(fleet.net.answers(VIP)?.then_some(()))
        })?;
        services_checks::files(&fleet, &mut guests, &NODES, 2)?;
        let before = fleet.node(NODES[1]).ask(FILES)?;
        ensure!(
            before.contains("./a/probe-2"),
            "found no probes in:\n{before}"
        );

        // The servers by address: which of them became the Master varies.
        let servers = NODES
            .iter()
            .map(|address| fleet.at(address))
            .collect::<Result<Vec<_>>>()?;
        off(&fleet, guests, order.is_told)?;
        if !order.has_nas {
            environment.nas.off()?;
        }

        let mut phases = Phases::begin();
        let mut guests = Vec::new();
        for index in order.first {
            guests.push(fleet.boot(servers[*index])?);
        }
        first_are_up(&fleet, &mut guests, order)?;
        for index in (0..NODES.len()).filter(|index| !order.first.contains(index)) {
            guests.push(fleet.boot(servers[index])?);
        }
        services_snapshots::up(&fleet, &mut guests, &NODES, &mut phases)?;
        phases.end(&fleet.directory.join(PHASES))?;
        snapshots::whole(&fleet, &NODES)?;

        // The role moves if the Master shuts down before the others, or comes late.
        let master = fleet.at(VIP)?;
        let mut master_first = NODES;
        master_first.rotate_left(
            servers
                .iter()
                .position(|server| *server == master)
                .unwrap_or(0),
        );
        services_checks::addresses(&fleet, &master_first)?;
        services_checks::moosefs(&fleet, &mut guests, &master_first, 2)?;
        for address in NODES {
            let after = fleet.node(address).ask(FILES)?;
            ensure!(
                after == before,
                "{}: {address}: found:\n{after}\nwanted:\n{before}",
                order.what
            );
        }

        services_checks::files(&fleet, &mut guests, &NODES, 2)?;
        services_checks::schedules(&fleet, &NODES)?;
        services_checks::defined(&fleet, &mut guests, &NODES, order.has_nas)?;
    }
    Ok(())
}

/// Powers all servers off: by their power buttons, or by a power cut.
fn off(fleet: &Fleet, mut guests: Vec<Guest>, is_clean_shutdown: bool) -> Result<()> {
    if !is_clean_shutdown {
        for address in NODES {
            // Unwritten data is lost in a power cut, which is not what this tests.
            fleet.node(address).ask("sync")?;
        }
        return Ok(());
    }

    for guest in &guests {
        guest.qmp("system_powerdown", &json!({}))?;
    }
    guests
        .iter_mut()
        .try_for_each(|guest| guest.wait_for_end(BOOT + Duration::from_mins(4)))
}

/// Waits until those that were powered on first have done what they can without the others.
fn first_are_up(fleet: &Fleet, guests: &mut [Guest], order: &Order) -> Result<()> {
    for index in order.first {
        let address = NODES[*index];
        guest::all(guests, &format!("answer of {address}"), BOOT, |_| {
            Ok(fleet.net.answers(address)?.then_some(()))
        })?;
        // A majority has quorum. A single node also has its cluster file system, but nobody may
        // write there.
        let is_majority = order.first.len() * 2 > NODES.len();
        guest::all(
            guests,
            &format!("cluster's file system on {address}"),
            BOOT,
            |_| {
                let members = snapshots::members(fleet, address)?;
                let is_as_expected =
                    members.is_some_and(|members| members.is_quorate_in(CLUSTER) == is_majority);
                Ok(is_as_expected.then_some(()))
            },
        )?;
    }

    if order.first.len() == 1 {
        ensure!(
            !fleet.net.answers(VIP)?,
            "somebody has the VIP before a majority is there"
        );
    }
    Ok(())
}
