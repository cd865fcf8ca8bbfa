//! Seeded faults hit bare daemons, while VMs write and other programs use their images.

mod event;
mod faults;
mod model;
mod network;
mod obstacle;
mod onlooker;
mod tally;
mod vm;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use self::event::run_event;
use self::faults::Fault;
use self::obstacle::Obstacle;
use self::tally::Tally;
use self::vm::Vm;
use crate::{Cluster, Daemon, Plan, Programs};

const NODES: usize = 3;
const VMS: usize = 4;

/// Fails at the first wrong sector, I/O error, hang or difference between copies. The seed decides
/// the faults, the migrations and the snapshots, but not the timing.
pub fn soak(programs: Programs, events: usize, seed: u64) -> Result<()> {
    let cluster = Plan::new(programs, NODES)
        .with_key()
        .setting(
            Daemon::Master,
            "WRITES_DELAY_INIT = 0\nREPLICATIONS_DELAY_INIT = 10",
        )
        .setting(Daemon::Master, "CHUNKS_LOOP_MIN_TIME = 60")
        .start()?;
    let first = cluster.node(0);
    first.run("mfssettrashtime", &[&"0", &first.mount()])?;
    let qemu = first.run("qemu-img", &[&"--version"])?;
    println!("{}", qemu.lines().next().unwrap_or_default());
    vm::create_template(first)?;

    let tally = Tally::default();
    let outcome = run_events(&cluster, &tally, events, Rng::with_seed(seed));
    tally.print();
    outcome.with_context(|| format!("the soak with the seed {seed}"))?;
    vm::compare_copies(first, vm::TEMPLATE)?;

    ensure!(
        tally.has(onlooker::VISITS),
        "no other program has used an image"
    );
    ensure!(
        tally.has(vm::WAITING_READS) || !tally.has(&event_counter(Obstacle::FullDisks.name())),
        "no full storage has made a write wait"
    );
    println!("{events} events left no wrong sector and no differing copies");
    Ok(())
}

fn event_counter(kind: &str) -> String {
    format!("events: {kind}")
}

fn run_events(cluster: &Cluster, tally: &Tally, events: usize, mut random: Rng) -> Result<()> {
    let mut vms = (0..VMS)
        .map(|id| Vm::create(cluster, tally, id, random.fork()))
        .collect::<Result<Vec<_>>>()?;

    let start = Instant::now();
    for event in 1..=events {
        let fault = Fault::choose(event, &mut random);
        println!(
            "event {event} at {} s: {fault:?}",
            start.elapsed().as_secs()
        );
        run_event(cluster, tally, &mut vms, &fault, &mut random)
            .with_context(|| format!("event {event}: {fault:?}"))?;
        tally.count(&event_counter(&fault.kind()));

        let vm = &mut vms[event % VMS];
        match random.u8(..3) {
            0 => vm.migrate(random.usize(..NODES), random.bool())?,
            1 => vm.take_moosefs_snapshot()?,
            _ => vm.take_qcow2_snapshot()?,
        }
        let successor_random = random.fork();
        if vm.is_full() {
            vm.check_and_destroy()?;
            *vm = Vm::create(cluster, tally, vm.id + VMS, successor_random)?;
        }
    }
    vms.iter_mut().try_for_each(Vm::check_and_destroy)
}

fn join<T>(thread: std::thread::ScopedJoinHandle<T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
