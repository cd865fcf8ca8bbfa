//! The Master of three nodes fails, and comes back. `lab soak` counts what is lost; here the whole
//! node takes part, with its boot, its agent and the cluster of Proxmox VE.

use std::time::Instant;

use anyhow::{Result, ensure};
use cias_host::runner::Command;

use super::fleet::Fleet;
use super::install_run::BOOT;
use super::services_snapshots::{self, Environment, is_posted};
use super::snapshots::{self, NODES};
use super::{Lab, services_checks};
use crate::guest::{self, Guest};
use crate::node_shell::creation;
use crate::sibling::Sibling;
use crate::slow_motion::SlowMotion;
use crate::soak::load::Probe;
use crate::wait::Late;

/// Writes files, and notes the checksum of each one whose `fsync` has returned.
const WRITER: &str = "for i in $(seq 9999); do f=/mnt/mfs/a/$HOSTNAME-$i; [ ! -e /root/enough ] || break; \
    seq $i 9999 | dd of=$f conv=fsync && seq $i 9999 | md5sum | sed s,-,$f, >>/root/written; sleep 3; done";

/// The disk of the guest on `MooseFS`.
const DISK: &str = "/mnt/mfs/a/images/101/disk.raw";

/// Prints that disk's blocks, one per line.
const BLOCKS: &str = "tr -d '\\0' </mnt/mfs/a/images/101/disk.raw";

/// What happens to the Master.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Killed,
    Isolated,
    Hung,
}

/// The Master loses power, and is powered on again.
pub fn killed(lab: &Lab) -> Result<()> {
    run(lab, "master-killed", Fault::Killed)
}

/// The Master's ports of the switch pass nothing for a while.
pub fn isolated(lab: &Lab) -> Result<()> {
    run(lab, "master-isolated", Fault::Isolated)
}

/// The Master's machine does nothing for a while.
pub fn hung(lab: &Lab) -> Result<()> {
    run(lab, "master-hung", Fault::Hung)
}

fn run(lab: &Lab, name: &str, fault: Fault) -> Result<()> {
    let fleet = services_snapshots::three(lab, name)?;
    let environment = Environment::start(&fleet)?;
    let mut guests = fleet.start(0..3)?;
    let result = fail_over(lab, &fleet, &environment, &mut guests, fault);
    keep_logs(&fleet);
    result.map_err(|error| {
        let decisions = last_decisions(&fleet);
        if error.is::<Late>() {
            Late(format!("{error:#}\n{decisions}")).into()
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
    for address in NODES {
        // This only explains a failure, so a node that does not answer is left out.
        if fleet.net.answers(address).unwrap_or(false)
            && let Ok(lines) = fleet.node(address).ask(LINES)
        {
            reports.push(format!("last decisions of {address}:\n{lines}"));
        }
    }
    reports.join("\n")
}

/// Copies the logs of the nodes that answer into the scenario's directory: their disks go with the
/// saved state.
fn keep_logs(fleet: &Fleet) {
    const LOGS: &str = "cd /var/log && tail -n 400 cias/{master,agent,firstboot}.log && grep -hi 'keepalived\\|mfs' syslog";
    for address in NODES
        .into_iter()
        .filter(|address| fleet.net.answers(address).unwrap_or(false))
    {
        let logs = fleet.net.ssh(address, &fleet.key, LOGS, "");
        let file = fleet.directory.join(format!("{address}.log"));
        if let Err(error) = logs.and_then(|logs| Ok(std::fs::write(&file, logs.stdout)?)) {
            eprintln!("lab: writing {}: {error:#}", file.display());
        }
    }
}

/// Notes which guests a node freezes first. A guest's own writes cannot show that: its disk is
/// served over the cable that is cut.
const NOTE_FROZEN: &str = r#"until grep -o '"frozen":\[[0-9][0-9,]*]' /run/cias/guard.json >/root/frozen; do sleep 3; done; sync /root/frozen"#;

fn fail_over<'f>(
    lab: &Lab,
    fleet: &'f Fleet,
    environment: &Environment,
    guests: &mut Vec<Guest<'f>>,
    fault: Fault,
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
    let probe = Probe::start(
        &fleet.net,
        NODES
            .iter()
            .map(|address| address.parse())
            .collect::<Result<_, _>>()?,
    )?;
    start_writers(fleet)?;

    let founder = fleet.node(NODES[0]).ask("hostname")?;
    // The site has no gateway, so VM 100 is an ordinary guest.
    let local = create_guest(lab, fleet, 100, "local")?;
    let shared = create_guest(lab, fleet, 101, "a_mfs")?;
    wait_until_ready_for_fault(fleet, guests, [&local, &shared], &founder)?;
    if fault == Fault::Isolated {
        let master = fleet.node(NODES[0]);
        master.told("cat >/root/note-frozen", NOTE_FROZEN)?;
        master.ask("setsid -f bash /root/note-frozen >/dev/null 2>&1 </dev/null")?;
    }

    let index = fleet.at(NODES[0])?;
    let mut old = Some(guests.remove(index));
    if fault == Fault::Killed {
        // Dropping a server cuts its power.
        old = None;
    }
    let begin = Instant::now();
    let set_fault = |is_active: bool| match &old {
        Some(old) if fault == Fault::Hung => old.hang(is_active),
        _ => old
            .iter()
            .flat_map(Guest::ports)
            .try_for_each(|port| fleet.net.connect(port, !is_active)),
    };
    set_fault(true)?;
    let order = wait_for_new_master(fleet, environment, guests, begin)?;

    let name = fleet.node(order[1]).ask("hostname")?;
    writes_on(guests, &shared, &name)?;
    ensure!(
        shared.nodes() == [&*founder, &name],
        "found the guest 101 started on {:?}",
        shared.nodes()
    );
    fleet.node(order[1]).ask("qm stop 101")?;

    set_fault(false)?;
    let mut old = old.map_or_else(|| fleet.boot(index), Ok)?;
    // A server that has run on must restart by itself.
    old.wait_for("GNU GRUB", BOOT)?;
    guests.push(old);

    // A Master that gets no processor for 3 s rightly loses the role, so this is a deadline like
    // others.
    let takeovers = fleet
        .node(order[0])
        .ask("ls -d /var/lib/mfs/before-reign-*")?;
    ensure!(
        takeovers.lines().count() == 1,
        Late(format!("the role has moved more than once:\n{takeovers}"))
    );

    is_back(fleet, guests, &order)?;
    fleet
        .node(NODES[0])
        .equals("ls /etc/pve/local/qemu-server", "100.conf")?;
    ensure!(
        local.nodes().iter().all(|node| *node == founder),
        "found the guest 100 on {:?}",
        local.nodes()
    );
    shared.judge(&fleet.node(NODES[0]).ask(BLOCKS)?)?;

    check_aftermath(fleet, environment, guests, order[0], fault)?;
    if fault == Fault::Killed {
        twice_is_noticed(fleet, guests, &shared, &order)?;
    }
    probe.end()
}

fn create_guest(lab: &Lab, fleet: &Fleet, id: u16, storage: &str) -> Result<Sibling> {
    let sibling = Sibling::new(&fleet.net, &lab.base, id, &fleet.directory)?;
    fleet
        .node(NODES[0])
        .ask(&creation(id.into(), storage, &sibling.options()))?;
    Ok(sibling)
}

/// Waits until both other nodes could take over, and the writers and the founder's guests are at
/// work.
fn wait_until_ready_for_fault(
    fleet: &Fleet,
    guests: &mut [Guest],
    siblings: [&Sibling; 2],
    founder: &str,
) -> Result<()> {
    for address in &NODES[1..] {
        snapshots::holds(
            fleet,
            guests,
            address,
            "cias check-master",
            "node that could take over",
        )?;
    }

    writers_go_on(fleet, guests)?;
    for sibling in siblings {
        writes_on(guests, sibling, founder)?;
    }

    let knows_local = r#"grep -q '"in_force":{"guests":{"100":"local"' /run/cias/guard.json"#;
    snapshots::holds(
        fleet,
        guests,
        NODES[0],
        knows_local,
        "node that knows its local guest",
    )
}

/// Waits until another node serves as the Master, and then stops the writers. Returns the addresses
/// of the new Master, the other node and the former Master.
fn wait_for_new_master(
    fleet: &Fleet,
    environment: &Environment,
    guests: &mut [Guest],
    fault_time: Instant,
) -> Result<[&'static str; 3]> {
    let moved = guest::all(guests, "post of the new Master", BOOT, |_| {
        Ok(environment
            .posts
            .received()
            .iter()
            .find(|post| is_posted(post, "master-moved"))
            .map(crate::sink::http::Post::json))
    })?;
    eprintln!(
        "lab: notified after {} s, which are {} s on the nodes:\n{}",
        fault_time.elapsed().as_secs(),
        SlowMotion::here().inside(fault_time.elapsed()).as_secs(),
        moved["machine"].as_str().unwrap_or_default()
    );

    let master = if moved["node"] == fleet.node(NODES[1]).ask("hostname -f")? {
        1
    } else {
        2
    };
    let order = [NODES[master], NODES[3 - master], NODES[0]];
    writers_go_on(fleet, guests)?;

    let serves =
        "grep -q '\"phase\": \"serving\"' /run/cias/agent.json && [ -e /run/cias/enrol-sshd.pid ]";
    snapshots::holds(
        fleet,
        guests,
        order[0],
        serves,
        "new Master that lets servers join",
    )?;

    for address in &NODES[1..] {
        fleet.node(address).ask("touch /root/enough")?;
    }
    Ok(order)
}

/// The new Master has run a Master's steps, no failure was reported, and an isolated Master has
/// frozen only its shared guest before it reset.
fn check_aftermath(
    fleet: &Fleet,
    environment: &Environment,
    guests: &mut [Guest],
    new_master: &str,
    fault: Fault,
) -> Result<()> {
    let has_run = "grep -q 'run the metadata server' /var/lib/cias/journal.json && cias status | grep -q '): done'";
    snapshots::holds(
        fleet,
        guests,
        new_master,
        has_run,
        "new Master that has done a Master's steps",
    )?;

    for event in ["rival", "stopped", "takeover-failed"] {
        let posts = environment.posts.received();
        ensure!(
            !posts.iter().any(|post| is_posted(post, event)),
            "found the event {event} in {posts:?}"
        );
    }

    if fault == Fault::Isolated {
        let former_master = fleet.node(NODES[0]);
        former_master.contains("cat /var/log/cias/master.log", "this machine restarts")?;
        former_master.equals("cat /root/frozen", r#""frozen":[101]"#)?;
    }
    Ok(())
}

/// Waits until a guest has written two blocks on the node with this name.
fn writes_on(guests: &mut [Guest], sibling: &Sibling, node: &str) -> Result<()> {
    guest::all(guests, &format!("guest on {node}"), BOOT, |_| {
        Ok((sibling.blocks_on(node) > 1).then_some(()))
    })
}

/// The check of the guest's disk can fail: two nodes run it at once, behind the back of Proxmox VE.
fn twice_is_noticed(
    fleet: &Fleet,
    guests: &mut [Guest],
    sibling: &Sibling,
    order: &[&str; 3],
) -> Result<()> {
    let start = format!(
        "exec -a kvm qm -pidfile /run/twice {} -drive {DISK}",
        sibling.options()
    );
    for address in &order[1..] {
        fleet.node(address).ask(&format!(
            "setsid -f bash -c '{start}' >/dev/null 2>&1 </dev/null"
        ))?;
    }
    let is_refused = |blocks: String| sibling.judge(&blocks).is_err().then_some(());
    guest::all(
        guests,
        "spoilt disk of a guest that runs twice",
        BOOT,
        |_| {
            Ok(sibling
                .has_spoilt()
                .then(|| fleet.node(order[0]).ask(BLOCKS))
                .transpose()?
                .and_then(is_refused))
        },
    )
}

/// Starts a writer on each node but the founder.
fn start_writers(fleet: &Fleet) -> Result<()> {
    let line =
        format!("touch /root/written; setsid bash -c '{WRITER}' >/dev/null 2>&1 </dev/null &");
    NODES[1..]
        .iter()
        .try_for_each(|address| fleet.node(address).ask(&line).map(drop))
}

/// Waits until each writer has written two more files.
fn writers_go_on(fleet: &Fleet, guests: &mut [Guest]) -> Result<()> {
    NODES[1..].iter().try_for_each(|address| {
        let before = fleet.node(address).ask("wc -l </root/written")?;
        snapshots::holds(
            fleet,
            guests,
            address,
            &format!("[ $(wc -l </root/written) -gt $(({before} + 1)) ]"),
            "writer",
        )
    })
}

/// The former Master, the last of `order`, is an ordinary node and reads what the others wrote.
fn is_back(fleet: &Fleet, guests: &mut [Guest], order: &[&str; 3]) -> Result<()> {
    let old = fleet.node(NODES[0]);
    guest::all(guests, "answer of the former Master", BOOT, |_| {
        Ok(fleet.net.answers(NODES[0])?.then_some(()))
    })?;
    let is_node = "grep -q ' /mnt/mfs fuse' /proc/mounts && grep -q '\"phase\": \"member\"' /run/cias/agent.json \
        && ls /var/lib/mfs/before-reign-*/metadata.mfs* && grep -q '3 of 3 voters are heard' /etc/issue";
    snapshots::holds(
        fleet,
        guests,
        NODES[0],
        is_node,
        "former Master that is a node",
    )?;
    guest::all(guests, "former Master that is done", BOOT, |_| {
        Ok(old.is_done()?.then_some(()))
    })?;

    services_checks::addresses(fleet, order)?;
    old.equals("ss -Hltn 'sport = :9421' | wc -l", "0")?;
    for address in &NODES[1..] {
        let written = fleet.node(address).ask("cat /root/written")?;
        let whole: usize = old.told("md5sum -c | grep -c ': OK$'", &written)?.parse()?;
        // A writer has one file at most within the Master's last second.
        ensure!(
            whole + 1 >= written.lines().count(),
            "found {whole} of these files whole:\n{written}"
        );
    }
    Ok(())
}
