//! Stand-in: three nodes in memory, which panic at a step that would endanger guests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use super::*;

#[derive(Default)]
struct FakeCluster {
    /// The boots of each node that has installed its packages.
    installed: RefCell<BTreeMap<String, u32>>,
    in_maintenance: RefCell<Option<String>>,
    is_known_healthy: Cell<bool>,
    saved: RefCell<UpdateRecord>,
    calls: Cell<u32>,
    /// The call with this number has its effect, and then fails.
    failing_call: u32,
    needed_boots: u32,
    strands_guest: bool,
    /// The nodes that have a new mount.
    remounted: RefCell<BTreeSet<String>>,
    /// The node whose guests cannot move.
    bound_node: Option<&'static str>,
}

impl FakeCluster {
    fn count_call(&self) -> Result<()> {
        self.calls.set(self.calls.get() + 1);
        ensure!(self.calls.get() != self.failing_call, "killed");
        Ok(())
    }

    /// Runs the command on `coordinator`, and resumes after its reboot as the agent does.
    fn update(&self, coordinator: &str) -> Result<()> {
        let current = self.saved.borrow().current.clone();
        let mut remaining = Vec::from(["a", "b", "c"].map(String::from));
        remaining.retain(|name| {
            !self.installed.borrow().contains_key(name) && Some(name) != current.as_ref()
        });
        let mut rollout = Rollout {
            cluster: self,
            record: UpdateRecord {
                coordinator: coordinator.to_owned(),
                current,
                remaining,
                ..UpdateRecord::default()
            },
            evacuation: FOR_UPDATE,
            report: OperationReport::default(),
        };
        while rollout.run()? == RolloutEnd::CoordinatorReboots {
            rollout.record.clone_from(&self.saved.borrow());
        }
        Ok(())
    }

    /// Runs the turns of an upgrade of `MooseFS`, and returns its follow-ups.
    fn replace_mounts(&self) -> Result<Vec<String>> {
        let current = self.in_maintenance.borrow().clone();
        let mut remaining = Vec::from(["a", "b", "c"].map(String::from));
        remaining.retain(|name| {
            !self.remounted.borrow().contains(name) && Some(name) != current.as_ref()
        });
        // The command takes any other maintenance for the administrator's.
        assert!(current.is_none() || current == self.saved.borrow().current);
        let mut rollout = Rollout {
            cluster: self,
            record: UpdateRecord {
                current,
                remaining,
                replaces_mounts: true,
                ..UpdateRecord::default()
            },
            evacuation: EvacuationOptions::default(),
            report: OperationReport::default(),
        };
        rollout.run()?;
        Ok(rollout.report.follow_ups)
    }

    fn boots(&self) -> Vec<u32> {
        self.installed.borrow().values().copied().collect()
    }
}

impl UpdatedCluster for FakeCluster {
    fn save(&self, record: &UpdateRecord) -> Result<()> {
        self.saved.replace(record.clone());
        self.count_call()
    }

    fn execute(&self, node: &str, step: UpdateStep) -> Result<OperationReport> {
        let mut report = OperationReport::default();
        let mut installed = self.installed.borrow_mut();
        let needs_packages = matches!(step, UpdateStep::Download | UpdateStep::Install);
        assert!(!needs_packages || !self.saved.borrow().only_reboots);
        match step {
            UpdateStep::CheckHealthy => self.is_known_healthy.set(true),
            UpdateStep::EvacuateWith(_) => {
                let before = self.in_maintenance.replace(Some(node.to_owned()));
                assert!(before.is_none_or(|other| other == node));
                assert!(self.is_known_healthy.get() || installed.contains_key(node));
                assert_ne!(self.bound_node, Some(node));
            }
            UpdateStep::PlanEvacuationWith(_) => ensure!(self.bound_node != Some(node), "bound"),
            UpdateStep::Download => assert!(!self.saved.borrow().replaces_mounts),
            UpdateStep::ReplaceMount => {
                assert_eq!(self.in_maintenance.borrow().as_deref(), Some(node));
                self.remounted.borrow_mut().insert(node.to_owned());
            }
            UpdateStep::Install | UpdateStep::Reboot => {
                assert_eq!(self.in_maintenance.borrow().as_deref(), Some(node));
                self.is_known_healthy.set(false);
                *installed.entry(node.to_owned()).or_default() +=
                    u32::from(step == UpdateStep::Reboot);
            }
            UpdateStep::EndMaintenance => {
                self.in_maintenance.take();
                if self.strands_guest {
                    report.follow_ups.push("has not come back".to_owned());
                }
            }
            _ => {}
        }
        self.count_call()?;
        Ok(report)
    }

    fn wait_until_passed(&self, node: &str, check: UpdateStep) -> Result<()> {
        self.execute(node, check).map(drop)
    }

    fn boot_state(&self, node: &str) -> Result<BootState> {
        self.count_call()?;
        let boots = self.installed.borrow()[node];
        Ok(BootState {
            boot_id: boots.to_string(),
            reboot_reason: (boots < self.needed_boots).then(|| "old kernel".to_owned()),
        })
    }

    fn wait_for_boot(&self, node: &str, boot_before: &str) -> Result<BootState> {
        let state = self.boot_state(node)?;
        assert_ne!(state.boot_id, boot_before);
        Ok(state)
    }
}

#[test]
fn an_update_stops_at_any_failure_and_another_node_finishes_it_without_a_spare_reboot() {
    for needed_boots in [0, 1] {
        for failing_call in 1.. {
            let cluster = FakeCluster {
                failing_call,
                needed_boots,
                ..FakeCluster::default()
            };
            if cluster.update("c").is_ok() {
                assert!(cluster.calls.get() < failing_call);
                break;
            }
            assert_eq!(cluster.calls.get(), failing_call);

            cluster.update("a").unwrap();

            assert_eq!(cluster.boots(), [needed_boots; 3], "call {failing_call}");
            assert!(cluster.in_maintenance.take().is_none() && cluster.is_known_healthy.get());
        }
    }
}

#[test]
fn a_node_that_boots_its_old_kernel_stays_in_maintenance_and_is_not_rebooted_again() {
    let cluster = FakeCluster {
        needed_boots: 9,
        ..FakeCluster::default()
    };
    let error = cluster.update("a").unwrap_err();
    assert!(error.to_string().contains("old kernel"));
    assert_eq!(cluster.boots(), [1]);
    assert!(cluster.in_maintenance.take().is_some());
}

#[test]
fn new_settings_take_one_reboot_of_each_node_and_no_packages() {
    let cluster = FakeCluster {
        needed_boots: 1,
        installed: RefCell::new(["a", "b"].map(|name| (name.to_owned(), 0)).into()),
        ..FakeCluster::default()
    };
    let mut rollout = Rollout {
        cluster: &cluster,
        record: UpdateRecord {
            coordinator: "c".to_owned(),
            remaining: vec!["a".to_owned(), "b".to_owned()],
            only_reboots: true,
            ..UpdateRecord::default()
        },
        evacuation: FOR_UPDATE,
        report: OperationReport::default(),
    };
    assert_eq!(rollout.run().unwrap(), RolloutEnd::Finished);
    assert_eq!(cluster.boots(), [1, 1]);
}

#[test]
fn a_guest_that_cannot_return_stops_the_update() {
    let cluster = FakeCluster {
        strands_guest: true,
        ..FakeCluster::default()
    };
    assert!(cluster.update("c").is_err());
    assert_eq!(cluster.boots(), [0]);
}

#[test]
fn a_node_whose_guests_cannot_move_stops_an_update_but_not_the_other_nodes_new_mounts() {
    let cluster = FakeCluster {
        bound_node: Some("b"),
        ..FakeCluster::default()
    };
    let follow_ups = cluster.replace_mounts().unwrap();
    assert_eq!(follow_ups, ["b keeps its mount: bound"]);
    assert_eq!(Vec::from_iter(cluster.remounted.take()), ["a", "c"]);

    assert!(cluster.update("a").is_err());
    assert_eq!(cluster.boots(), [0]);
}

#[test]
fn the_mounts_are_replaced_after_any_failure_and_without_packages_or_reboots() {
    for failing_call in 1..40 {
        let cluster = FakeCluster {
            failing_call,
            needed_boots: 1,
            ..FakeCluster::default()
        };
        if !cluster.replace_mounts().is_ok_and(|kept| kept.is_empty()) {
            assert_eq!(cluster.replace_mounts().unwrap(), [""; 0]);
        }

        assert_eq!(cluster.remounted.take().len(), 3, "call {failing_call}");
        assert!(cluster.in_maintenance.take().is_none() && cluster.boots().is_empty());
    }
}
