//! Which services of a node end on which occasion.

use anyhow::Result;

use super::{route, step_down, steward, switch};
use crate::cluster::enrol;
use crate::host::system::{Sysroot, System};
use crate::host::{command, log, outcome, service};
use crate::services::{keepalived, moosefs};

/// Why services end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The Master's addresses have left this node.
    AddressesGone,
    /// This founder has stopped for another one, which must be the only one that clients reach.
    GivingWay,
    /// This node was removed from its cluster, and must not confuse the others.
    Removed,
    /// The machine shuts down.
    Shutdown,
}

/// Ends one service, or what belongs to it.
type End = fn(&System) -> Result<()>;

/// What ends on this occasion, in this order.
fn ends(occasion: Occasion) -> &'static [End] {
    match occasion {
        // The metadata server comes first, because two of them would make two histories. The web view stays:
        // it shows the server that has the role address, and takes long to end.
        Occasion::AddressesGone => &[moosefs::shutdown::end_metadata_server, route::give_up],
        // Here it comes last: it may write for a while, and clients must find the other founder soon.
        Occasion::GivingWay => &[
            keepalived::service::end,
            enrol::service::end,
            step_down::release_address,
            moosefs::shutdown::end_master,
        ],
        Occasion::Removed => &[end_cluster],
        Occasion::Shutdown => &[
            moosefs::shutdown::end,
            switch::give_vote_back,
            steward::await_final_copy,
        ],
    }
}

/// Ends what must end on this occasion, until the next boot. A failure does not keep the rest running.
pub fn end(system: &System, occasion: Occasion) -> Result<()> {
    let mut failed: Vec<_> = ends(occasion)
        .iter()
        .map(|end| end(system))
        .filter(Result::is_err)
        .collect();
    // A single error keeps its class, and with it the exit code.
    if failed.len() == 1 {
        failed.remove(0)
    } else {
        outcome::all(failed)
    }
}

/// `cias end-services`: the boot script calls it when the machine shuts down.
pub fn shut_down(root: &Sysroot) -> Result<()> {
    command::logged(root, "cias end-services", log::FILE, |system| {
        end(system, Occasion::Shutdown)
    })
}

/// Ends the services of Proxmox VE, each before those that it needs.
fn end_cluster(system: &System) -> Result<()> {
    outcome::all(service::installed(&system.root).rev().map(|name| {
        let complaint = service::invoke(system, name, "stop")
            .unwrap_or_else(|error| Some(format!("{error:#}")));
        complaint.map_or(Ok(()), |complaint| {
            Err(anyhow::anyhow!("{name}: {complaint}"))
        })
    }))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::host::log::Log;
    use crate::host::outcome::Class;
    use crate::host::runner::Output;
    use crate::host::runner::fake::Fake;
    use crate::tree::Tree;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    /// Runs commands on a machine with a metadata server that runs until it is stopped.
    pub(crate) fn with_metadata_server() -> Fake {
        let runs = AtomicBool::new(true);
        Fake::default().answers("mfsmaster", move |line| {
            runs.fetch_and(line != "mfsmaster stop", Relaxed);
            let said = if runs.load(Relaxed) {
                "mfsmaster pid: 7"
            } else {
                "mfsmaster is not running"
            };
            Output {
                code: 0,
                stdout: said.into(),
                stderr: String::new(),
            }
        })
    }

    #[test]
    fn a_removed_node_ends_its_cluster_in_the_order_of_its_needs_whatever_fails() {
        let tree = Tree::from_text(
            "/etc/init.d/pve-cluster = x\n/etc/init.d/cman = x\n/etc/init.d/pveproxy = x\n/usr/sbin/mfsmaster = x\n",
        );
        let fake = Fake::default().fails("invoke-rc.d cman stop", 1, "busy");
        let log = Log::silent();
        let system = System {
            root: tree.root(),
            runner: &fake,
            log: &log,
        };
        let error = end(&system, Occasion::Removed).unwrap_err();
        assert_eq!(
            (error.to_string().as_str(), Class::of(&error)),
            ("cman: busy", Class::Failed)
        );
        let stopped =
            ["pveproxy", "cman", "pve-cluster"].map(|name| format!("invoke-rc.d {name} stop"));
        assert_eq!(fake.lines(), stopped);
    }
}
