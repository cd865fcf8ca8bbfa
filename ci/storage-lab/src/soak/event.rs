//! One fault, and what the VMs do during and after it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fastrand::Rng;

use super::faults::{Fault, Guests};
use super::tally::Tally;
use super::vm::Vm;
use super::{NODES, VMS, join, onlooker};
use crate::{Cluster, KillSwitch, wait_until};

/// How long the VMs work before and after each fault.
const WORKING_TIME: Duration = Duration::from_millis(500);

/// A VM whose QEMU the fault kills.
struct Victim {
    id: usize,
    old_node: usize,
    next_node: usize,
    switch: KillSwitch,
    has_moved: AtomicBool,
}

struct Event<'a> {
    fault: &'a Fault,
    /// Each VM's node and file.
    images: Vec<(usize, String)>,
    victims: Vec<Victim>,
    has_ended: AtomicBool,
}

impl Guests for Event<'_> {
    fn images(&self) -> Vec<&str> {
        let images = self.images.iter();
        images.map(|(_, image)| image.as_str()).collect()
    }

    fn kill_and_wait(&self, time: Duration) -> Result<()> {
        for victim in &self.victims {
            victim.switch.kill()?;
        }
        let start = Instant::now();
        let has_moved = |victim: &Victim| victim.has_moved.load(Ordering::Relaxed);
        wait_until("the killed VMs", || {
            self.victims.iter().all(has_moved) || start.elapsed() > time
        })
    }
}

impl<'a> Event<'a> {
    /// Starts each QEMU, because none must be starting while its node loses power.
    fn prepare(fault: &'a Fault, vms: &mut [Vm], random: &mut Rng) -> Result<Self> {
        // The first VM has Proxmox's default disk.
        let target = match fault {
            Fault::FullStorage { .. } => 0,
            _ => random.usize(..VMS),
        };
        if let Some(node) = fault.node_that_needs_vm() {
            vms[target].migrate(node, random.bool())?;
        }

        let mut victims = Vec::new();
        for (index, vm) in vms.iter_mut().enumerate() {
            vm.drive()?;
            // Some of the target's neighbours live on, and must get no error from the same mount.
            let is_chosen = random.bool() || index == target;
            let distance = random.usize(1..NODES);
            if is_chosen && matches!(*fault, Fault::Kill { node, .. } if node == vm.node) {
                println!("  kills {}", vm.describe());
                victims.push(Victim {
                    id: vm.id,
                    old_node: vm.node,
                    next_node: (vm.node + distance) % NODES,
                    switch: vm.drive()?.kill_switch()?,
                    has_moved: AtomicBool::new(false),
                });
            }
        }
        Ok(Self {
            fault,
            images: vms.iter().map(|vm| (vm.node, vm.image.clone())).collect(),
            victims,
            has_ended: AtomicBool::new(false),
        })
    }

    fn run_guest(&self, vm: &mut Vm, mut random: Rng) -> Result<()> {
        let has_ended = &self.has_ended;
        if let Some(victim) = self.victims.iter().find(|victim| victim.id == vm.id) {
            return vm.outlive_kill(victim.next_node, has_ended, &victim.has_moved);
        }
        match *self.fault {
            Fault::Delay { node, .. } if node == vm.node => vm.provoke_late_write(has_ended),
            Fault::PowerCut {
                ref nodes,
                follows_stall,
            } if nodes.contains(&vm.node) && (follows_stall || random.bool()) => {
                vm.commit_until(has_ended, 50)
            }
            Fault::FullStorage { time, .. } if vm.is_raw_and_direct() => {
                vm.read_among_waiting_writes(has_ended, time / 2)
            }
            _ => vm.work_until(has_ended),
        }
    }

    /// Returns how each VM has fared.
    fn run(
        &self,
        cluster: &Cluster,
        tally: &Tally,
        vms: &mut [Vm],
        random: &mut Rng,
    ) -> Result<Vec<Result<()>>> {
        let avoided = self.fault.nodes_without_power();
        std::thread::scope(|scope| {
            let mut guests = Vec::new();
            for vm in vms {
                let random = random.fork();
                guests.push(scope.spawn(|| self.run_guest(vm, random)));
            }
            let onlooker_random = random.fork();
            let onlooker = scope.spawn(|| {
                let (has_ended, images) = (&self.has_ended, &self.images);
                onlooker::visit_until(has_ended, cluster, tally, images, avoided, onlooker_random)
            });

            sleep(WORKING_TIME);
            let injected = self.fault.inject(cluster, self, random.fork());
            sleep(WORKING_TIME);
            self.has_ended.store(true, Ordering::Relaxed);

            let outcomes = guests.into_iter().map(join).collect();
            injected.and(join(onlooker)).map(|()| outcomes)
        })
    }
}

pub(super) fn run_event(
    cluster: &Cluster,
    tally: &Tally,
    vms: &mut [Vm],
    fault: &Fault,
    random: &mut Rng,
) -> Result<()> {
    let mut event = Event::prepare(fault, vms, random)?;
    let outcomes = event.run(cluster, tally, vms, random)?;

    for (vm, outcome) in vms.iter_mut().zip(outcomes) {
        let victim = event.victims.extract_if(.., |it| it.id == vm.id).next();
        check_after_event(vm, outcome, fault, victim).with_context(|| vm.describe())?;
    }
    Ok(())
}

fn check_after_event(
    vm: &mut Vm,
    outcome: Result<()>,
    fault: &Fault,
    victim: Option<Victim>,
) -> Result<()> {
    let has_lost_power = fault.nodes_without_power().contains(&vm.node);
    match outcome {
        Err(error) if !has_lost_power || !error.is::<std::io::Error>() => return Err(error),
        _ if has_lost_power => vm.recover_from_power_cut()?,
        _ => {}
    }
    if let Some(victim) = victim {
        victim.switch.wait_for_end()?;
        vm.check_from(victim.old_node)?;
    }
    // A later restart would make differing copies equal, and so hide them.
    vm.flush_and_compare_copies()
}
