//! A cluster boots after all its nodes were off.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::fleet::Fleet;
use crate::harness::install_run::{BOOT_TIMEOUT, PHASES_FILE};
use crate::harness::saved_clusters::{CLUSTER_NAME, NODE_ADDRESSES};
use crate::harness::service_cluster::{Surroundings, VIP};
use crate::harness::{saved_clusters, service_checks, service_cluster};
use crate::phases::PhaseTimes;

/// How a cluster goes off and on.
struct BootOrder {
    what: &'static str,
    /// The nodes are shut down cleanly; otherwise their power is cut.
    is_clean_shutdown: bool,
    /// The nodes that are powered on first. The others follow when these have done all that they
    /// can alone.
    first: &'static [usize],
    /// The NAS is on when the nodes come back.
    has_nas: bool,
}

/// The Master is the first node.
const BOOT_ORDERS: [BootOrder; 3] = [
    BootOrder {
        what: "all at once",
        is_clean_shutdown: true,
        first: &[],
        has_nas: true,
    },
    BootOrder {
        what: "Master first",
        is_clean_shutdown: false,
        first: &[0],
        has_nas: true,
    },
    BootOrder {
        what: "Master last",
        is_clean_shutdown: false,
        first: &[1, 2],
        has_nas: false,
    },
];

/// Prints the names, checksums and chunks of all files, and when the file system was created.
/// Files below `cias` are left out, because they are rewritten when they change.
const PRINT_FILES: &str = "cd /mnt/mfs && files=$(find . -path ./cias -prune -o -type f -print | sort) && find . | sort && sha256sum $files && \
                     for file in $files; do mfsfileinfo $file | grep -o 'id:[0-9]*'; done; cat /etc/pve/priv/cias/moosefs-founded";

/// In each order all nodes come up by themselves, and the files are what they were.
pub(crate) fn cold_boot(lab: &Lab) -> Result<()> {
    for order in &BOOT_ORDERS {
        eprintln!("lab: services-cold-boot: {}", order.what);
        let fleet = service_cluster::saved_three_nodes(lab, "services-cold-boot")?;
        let mut environment = Surroundings::start(&fleet)?;
        let mut guests = fleet.start(0..3)?;
        guest::wait_until_all(&mut guests, "answer of the Master", BOOT_TIMEOUT, |_| {
            Ok(fleet.net.answers_ping(VIP)?.then_some(()))
        })?;
        service_checks::check_shared_files(&fleet, &mut guests, &NODE_ADDRESSES, 2)?;
        let before = fleet.node(NODE_ADDRESSES[1]).run(PRINT_FILES)?;
        ensure!(
            before.contains("./a/probe-2"),
            "found no probes in:\n{before}"
        );

        // Which server has which address varies, because any of them may have become the Master.
        let servers = NODE_ADDRESSES
            .iter()
            .map(|address| fleet.index_of(address))
            .collect::<Result<Vec<_>>>()?;
        power_off_all(&fleet, guests, order.is_clean_shutdown)?;
        if !order.has_nas {
            environment.nas.power_off()?;
        }

        let mut phases = PhaseTimes::begin();
        let mut guests = Vec::new();
        for index in order.first {
            guests.push(fleet.boot(servers[*index])?);
        }
        wait_for_first_nodes(&fleet, &mut guests, order)?;
        for index in (0..NODE_ADDRESSES.len()).filter(|index| !order.first.contains(index)) {
            guests.push(fleet.boot(servers[index])?);
        }
        service_cluster::wait_until_services_up(&fleet, &mut guests, &NODE_ADDRESSES, &mut phases)?;
        phases.print_and_save(&fleet.directory.join(PHASES_FILE))?;
        saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;

        // The role moves if the Master shuts down before the others, or comes late.
        let master = fleet.index_of(VIP)?;
        let mut master_first = NODE_ADDRESSES;
        master_first.rotate_left(
            servers
                .iter()
                .position(|server| *server == master)
                .unwrap_or(0),
        );
        service_checks::check_addresses(&fleet, &master_first)?;
        service_checks::check_moosefs(&fleet, &mut guests, &master_first, 2)?;
        for address in NODE_ADDRESSES {
            let after = fleet.node(address).run(PRINT_FILES)?;
            ensure!(
                after == before,
                "{}: {address}: found:\n{after}\nwanted:\n{before}",
                order.what
            );
        }

        service_checks::check_shared_files(&fleet, &mut guests, &NODE_ADDRESSES, 2)?;
        service_checks::check_backup_schedules(&fleet, &NODE_ADDRESSES)?;
        service_checks::check_storages_defined(
            &fleet,
            &mut guests,
            &NODE_ADDRESSES,
            order.has_nas,
        )?;
    }
    Ok(())
}

/// Powers all servers off: by their power buttons, or by a power cut.
fn power_off_all(fleet: &Fleet, mut guests: Vec<QemuGuest>, is_clean_shutdown: bool) -> Result<()> {
    if !is_clean_shutdown {
        for address in NODE_ADDRESSES {
            // Unwritten data is lost in a power cut, which is not what this tests.
            fleet.node(address).run("sync")?;
        }
        // Dropping `guests` cuts their power.
        return Ok(());
    }

    for guest in &guests {
        guest.qmp("system_powerdown", &json!({}))?;
    }
    guests
        .iter_mut()
        .try_for_each(|guest| guest.wait_for_exit(BOOT_TIMEOUT + Duration::from_mins(4)))
}

/// Waits until those that were powered on first have done what they can without the others.
fn wait_for_first_nodes(fleet: &Fleet, guests: &mut [QemuGuest], order: &BootOrder) -> Result<()> {
    for index in order.first {
        let address = NODE_ADDRESSES[*index];
        guest::wait_until_all(
            guests,
            &format!("answer of {address}"),
            BOOT_TIMEOUT,
            |_| Ok(fleet.net.answers_ping(address)?.then_some(())),
        )?;
        // A majority has quorum. A single node also has its cluster file system, but nobody may
        // write there.
        let is_majority = order.first.len() * 2 > NODE_ADDRESSES.len();
        guest::wait_until_all(
            guests,
            &format!("cluster's file system on {address}"),
            BOOT_TIMEOUT,
            |_| {
                let members = saved_clusters::read_members(fleet, address)?;
                let is_as_expected = members
                    .is_some_and(|members| members.is_quorate_in(CLUSTER_NAME) == is_majority);
                Ok(is_as_expected.then_some(()))
            },
        )?;
    }

    if order.first.len() == 1 {
        ensure!(
            !fleet.net.answers_ping(VIP)?,
            "somebody has the VIP before a majority is there"
        );
    }
    Ok(())
}
