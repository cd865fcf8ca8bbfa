//! The machine of the Master of three nodes hangs, and comes back. Only an emulated server has a
//! kernel that can hang, so the Master's other faults are tested in containers.

use std::time::Instant;

use anyhow::{Result, ensure};
use cias_host::runner::Command;

use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::sibling::SiblingGuest;
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::context::Lab;
use crate::harness::fleet::Fleet;
use crate::harness::install_run::BOOT_TIMEOUT;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::harness::service_cluster::{Surroundings, is_post_of_event};
use crate::harness::{saved_clusters, service_checks, service_cluster};
use crate::node_shell::create_guest_command;
use crate::soak::load::SplitBrainProbe;
use crate::wait::DeadlineMissed;

/// Writes files, and notes the checksum of each one whose `fsync` has returned.
const WRITER_LOOP: &str = "for i in $(seq 9999); do f=/mnt/mfs/a/$HOSTNAME-$i; [ ! -e /root/enough ] || break; \
    seq $i 9999 | dd of=$f conv=fsync && seq $i 9999 | md5sum | sed s,-,$f, >>/root/written; sleep 3; done";

/// The disk of the guest on `MooseFS`.
const GUEST_DISK: &str = "/mnt/mfs/a/images/101/disk.raw";

/// Prints that disk's blocks, one per line.
const PRINT_GUEST_BLOCKS: &str = "tr -d '\\0' </mnt/mfs/a/images/101/disk.raw";

/// The Master's machine does nothing for a while.
pub(crate) fn hung(lab: &Lab) -> Result<()> {
    let fleet = service_cluster::saved_three_nodes(lab, "master-hung")?;
    let environment = Surroundings::start(&fleet)?;
    let mut guests = service_cluster::resume(&fleet)?;
    let result = fail_over(lab, &fleet, &environment, &mut guests);
    save_logs(&fleet);
    result.map_err(|error| {
        let decisions = last_decisions(&fleet);
        if error.is::<DeadlineMissed>() {
            DeadlineMissed(format!("{error:#}\n{decisions}")).into()
        } else {
            eprintln!("{decisions}");
            error
        }
    })
}

/// What the nodes that answer have last logged of the election, the takeover and the guests.
fn last_decisions(fleet: &Fleet) -> String {
    const LINES: &str = "grep -E 'Z [a-z]+: (election|takeover|guests|health):' /var/log/cias/master.log | tail -n 20; \
        grep -E 'Keepalived.*(timed_out|FAULT)' /var/log/syslog | tail -n 3";

    let mut reports = Vec::new();
    for address in NODE_ADDRESSES {
        // This only explains a failure, so a node that does not answer is left out.
        if fleet.net.answers_ping(address).unwrap_or(false)
            && let Ok(lines) = fleet.node(address).run(LINES)
        {
            reports.push(format!("last decisions of {address}:\n{lines}"));
        }
    }
    reports.join("\n")
}

/// Copies the logs of the nodes that answer into the scenario's directory: their disks go with the
/// saved state.
fn save_logs(fleet: &Fleet) {
    const LOGS: &str = "cd /var/log && tail -n 400 cias/{master,agent,firstboot}.log && grep -hi 'keepalived\\|mfs' syslog";
    for address in NODE_ADDRESSES
        .into_iter()
        .filter(|address| fleet.net.answers_ping(address).unwrap_or(false))
    {
        let logs = fleet.net.ssh(address, &fleet.key, LOGS, "");
        let file = fleet.directory.join(format!("{address}.log"));
        if let Err(error) = logs.and_then(|logs| Ok(std::fs::write(&file, logs.stdout)?)) {
            eprintln!("lab: writing {}: {error:#}", file.display());
        }
    }
}

fn fail_over<'f>(
    lab: &Lab,
    fleet: &'f Fleet,
    environment: &Surroundings,
    guests: &mut Vec<QemuGuest<'f>>,
) -> Result<()> {
    // The firewall lets only the nodes' network reach the metadata server, so the probe needs an
    // address in it.
    fleet.net.run(&Command::new("ip").args([
        "address",
        "replace",
        "10.254.255.254/16",
        "dev",
        "lan",
    ]))?;
    let probe = SplitBrainProbe::start(
        &fleet.net,
        NODE_ADDRESSES
            .iter()
            .map(|address| address.parse())
            .collect::<Result<_, _>>()?,
    )?;
    start_writers(fleet)?;

    let founder = fleet.node(NODE_ADDRESSES[0]).run("hostname")?;
    // The site has no gateway, so VM 100 is an ordinary guest.
    let local = create_guest(lab, fleet, 100, "local")?;
    let shared = create_guest(lab, fleet, 101, "a_mfs")?;
    wait_until_ready_for_fault(fleet, guests, [&local, &shared], &founder)?;

    let index = fleet.index_of(NODE_ADDRESSES[0])?;
    let mut old_master = guests.remove(index);
    let begin = Instant::now();
    old_master.set_hung(true)?;
    let addresses = wait_for_new_master(fleet, environment, guests, begin)?;

    let other_node_name = fleet.node(addresses[1]).run("hostname")?;
    wait_for_guest_writes(guests, &shared, &other_node_name)?;
    ensure!(
        shared.nodes() == [&*founder, &other_node_name],
        "found the guest 101 started on {:?}",
        shared.nodes()
    );
    fleet.node(addresses[1]).run("qm stop 101")?;

    old_master.set_hung(false)?;
    // A Master that has hung must reset by itself.
    old_master.wait_for("GNU GRUB", BOOT_TIMEOUT)?;
    guests.push(old_master);

    // A Master that gets no processor time for 3 s rightly loses the role. A second takeover
    // therefore counts as a missed deadline, which CI retries.
    let takeovers = fleet
        .node(addresses[0])
        .run("ls -d /var/lib/mfs/before-reign-*")?;
    ensure!(
        takeovers.lines().count() == 1,
        DeadlineMissed(format!("the role has moved more than once:\n{takeovers}"))
    );

    check_former_master(fleet, guests, &addresses)?;
    fleet
        .node(NODE_ADDRESSES[0])
        .assert_output("ls /etc/pve/local/qemu-server", "100.conf")?;
    ensure!(
        local.nodes().iter().all(|node| *node == founder),
        "found the guest 100 on {:?}",
        local.nodes()
    );
    shared.verify_blocks(&fleet.node(NODE_ADDRESSES[0]).run(PRINT_GUEST_BLOCKS)?)?;

    check_aftermath(fleet, environment, guests, addresses[0])?;
    check_double_run_is_noticed(fleet, guests, &shared, &addresses)?;
    probe.finish()
}

fn create_guest(lab: &Lab, fleet: &Fleet, id: u16, storage: &str) -> Result<SiblingGuest> {
    let sibling = SiblingGuest::new(&fleet.net, &lab.base, id, &fleet.directory)?;
    fleet.node(NODE_ADDRESSES[0]).run(&create_guest_command(
        id.into(),
        storage,
        &sibling.kvm_options(),
    ))?;
    Ok(sibling)
}

/// Waits until both other nodes could take over, and the writers and the founder's guests are at
/// work.
fn wait_until_ready_for_fault(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    siblings: [&SiblingGuest; 2],
    founder: &str,
) -> Result<()> {
    for address in &NODE_ADDRESSES[1..] {
        saved_clusters::wait_for_condition(
            fleet,
            guests,
            address,
            "cias check-master",
            "node that could take over",
        )?;
    }

    wait_for_writers(fleet, guests)?;
    for sibling in siblings {
        wait_for_guest_writes(guests, sibling, founder)?;
    }

    let knows_local = r#"grep -q '"in_force":{"guests":{"100":"local"' /run/cias/guard.json"#;
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        NODE_ADDRESSES[0],
        knows_local,
        "node that knows its local guest",
    )
}

/// Waits until another node serves as the Master, and then stops the writers. Returns the addresses
/// of the new Master, the other node and the former Master.
fn wait_for_new_master(
    fleet: &Fleet,
    environment: &Surroundings,
    guests: &mut [QemuGuest],
    fault_time: Instant,
) -> Result<[&'static str; 3]> {
    let moved = guest::wait_until_all(guests, "post of the new Master", BOOT_TIMEOUT, |_| {
        Ok(environment
            .posts
            .received()
            .iter()
            .find(|post| is_post_of_event(post, "master-moved"))
            .map(crate::sink::http::WebhookPost::json))
    })?;
    eprintln!(
        "lab: notified after {} s, which are {} s on the nodes:\n{}",
        fault_time.elapsed().as_secs(),
        SlowMotion::for_this_host()
            .to_server_time(fault_time.elapsed())
            .as_secs(),
        moved["machine"].as_str().unwrap_or_default()
    );

    let master = if moved["node"] == fleet.node(NODE_ADDRESSES[1]).run("hostname -f")? {
        1
    } else {
        2
    };
    let addresses = [
        NODE_ADDRESSES[master],
        NODE_ADDRESSES[3 - master],
        NODE_ADDRESSES[0],
    ];
    wait_for_writers(fleet, guests)?;

    let serves =
        "grep -q '\"phase\": \"serving\"' /run/cias/agent.json && [ -e /run/cias/enrol-sshd.pid ]";
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        addresses[0],
        serves,
        "new Master that lets servers join",
    )?;

    for address in &NODE_ADDRESSES[1..] {
        fleet.node(address).run("touch /root/enough")?;
    }
    Ok(addresses)
}

/// The new Master has run a Master's steps, and no failure was reported.
fn check_aftermath(
    fleet: &Fleet,
    environment: &Surroundings,
    guests: &mut [QemuGuest],
    new_master: &str,
) -> Result<()> {
    let has_run = "grep -q 'run the metadata server' /var/lib/cias/journal.json && cias status | grep -q '): done'";
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        new_master,
        has_run,
        "new Master that has done a Master's steps",
    )?;

    for event in ["rival", "stopped", "takeover-failed"] {
        let posts = environment.posts.received();
        ensure!(
            !posts.iter().any(|post| is_post_of_event(post, event)),
            "found the event {event} in {posts:?}"
        );
    }
    Ok(())
}

/// Waits until a guest has written two blocks on the node with this name.
fn wait_for_guest_writes(
    guests: &mut [QemuGuest],
    sibling: &SiblingGuest,
    node: &str,
) -> Result<()> {
    guest::wait_until_all(guests, &format!("guest on {node}"), BOOT_TIMEOUT, |_| {
        Ok((sibling.blocks_on(node) > 1).then_some(()))
    })
}

/// Proves that the check of the guest's disk can fail, by running the guest on two nodes at once
/// without Proxmox VE.
fn check_double_run_is_noticed(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    sibling: &SiblingGuest,
    addresses: &[&str; 3],
) -> Result<()> {
    let start = format!(
        "exec -a kvm qm -pidfile /run/twice {} -drive {GUEST_DISK}",
        sibling.kvm_options()
    );
    for address in &addresses[1..] {
        fleet.node(address).run(&format!(
            "setsid -f bash -c '{start}' >/dev/null 2>&1 </dev/null"
        ))?;
    }

    let is_refused = |blocks: String| sibling.verify_blocks(&blocks).is_err().then_some(());
    guest::wait_until_all(
        guests,
        "spoilt disk of a guest that runs twice",
        BOOT_TIMEOUT,
        |_| {
            Ok(sibling
                .has_seen_corruption()
                .then(|| fleet.node(addresses[0]).run(PRINT_GUEST_BLOCKS))
                .transpose()?
                .and_then(is_refused))
        },
    )
}

/// Starts a writer on each node but the founder.
fn start_writers(fleet: &Fleet) -> Result<()> {
    let line =
        format!("touch /root/written; setsid bash -c '{WRITER_LOOP}' >/dev/null 2>&1 </dev/null &");
    for address in &NODE_ADDRESSES[1..] {
        fleet.node(address).run(&line)?;
    }
    Ok(())
}

/// Waits until each writer has written two more files.
fn wait_for_writers(fleet: &Fleet, guests: &mut [QemuGuest]) -> Result<()> {
    for address in &NODE_ADDRESSES[1..] {
        let before = fleet.node(address).run("wc -l </root/written")?;
        saved_clusters::wait_for_condition(
            fleet,
            guests,
            address,
            &format!("[ $(wc -l </root/written) -gt $(({before} + 1)) ]"),
            "writer",
        )?;
    }
    Ok(())
}

/// The former Master, the last of `addresses`, is an ordinary node and reads what the others wrote.
fn check_former_master(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str; 3],
) -> Result<()> {
    let former_master = fleet.node(NODE_ADDRESSES[0]);
    guest::wait_until_all(guests, "answer of the former Master", BOOT_TIMEOUT, |_| {
        Ok(fleet.net.answers_ping(NODE_ADDRESSES[0])?.then_some(()))
    })?;

    let is_node = "grep -q ' /mnt/mfs fuse' /proc/mounts && grep -q '\"phase\": \"member\"' /run/cias/agent.json \
        && ls /var/lib/mfs/before-reign-*/metadata.mfs* && grep -q '3 of 3 voters are heard' /etc/issue";
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        NODE_ADDRESSES[0],
        is_node,
        "former Master that is a node",
    )?;
    guest::wait_until_all(guests, "former Master that is done", BOOT_TIMEOUT, |_| {
        Ok(former_master.is_done()?.then_some(()))
    })?;

    service_checks::check_addresses(fleet, addresses)?;
    former_master.assert_output("ss -Hltn 'sport = :9421' | wc -l", "0")?;
    for address in &NODE_ADDRESSES[1..] {
        let written = fleet.node(address).run("cat /root/written")?;
        let intact: usize = former_master
            .run_with_stdin("md5sum -c | grep -c ': OK$'", &written)?
            .parse()?;
        ensure!(
            intact == written.lines().count(),
            "found {intact} of these files whole:\n{written}"
        );
    }
    Ok(())
}
