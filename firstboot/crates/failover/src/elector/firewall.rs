//! The firewall lease: iptables rules that close the metadata server's ports unless the election
//! daemon keeps renewing a grant.
//!
//! The rules never change. They consult `xt_recent` lists, which the daemon writes without starting
//! a program, and whose entries the kernel timestamps itself. Most lists serve as flags: a flag is
//! set if the list contains this node's own addresses.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_election::master::state::LEASE_SLOTS;
use cias_election::master::timing::ElectorTiming;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::files;
use cias_host::runner::Runner;
use cias_host::system::{Sysroot, System};
use cias_master::keepalived::advert::VRRP_PROTOCOL;
use cias_platform::iptables::restore;
use cias_storage::moosefs::CHUNKSERVER_PORT;

/// Where the kernel exposes the lists. A list exists as long as a rule names it.
const RECENT_LISTS_DIRECTORY: &str = "/proc/net/xt_recent";

/// How many addresses one list holds. The module's parameter for that cannot be changed while rules
/// use it.
const LIST_CAPACITY: usize = 100;

/// The lists of nodes whose VRRP advertisements are dropped. Two lists hold all nodes of the
/// largest cluster.
const IGNORED_ADVERT_LISTS: [&str; 2] = ["ignored", "ignored2"];

/// The lists of nodes whose chunkservers are unreachable.
const UNREACHABLE_CHUNKSERVER_LISTS: [&str; 2] = ["silent", "silent2"];

/// The ports for metaloggers, chunkservers and clients.
const METADATA_SERVER_PORTS: &str = "9419:9421";

const REJECT_WITH_RESET: &str = "-j REJECT --reject-with tcp-reset";

/// The ports through which a node begins a write to shared storage: those of `MooseFS` and NFS.
const SHARED_STORAGE_PORTS: [u16; 2] = [9421, 2049];

/// The iptables names and options for one direction of traffic.
struct Direction {
    builtin_chain: &'static str,
    own_chain: &'static str,
    /// Matches this node's port.
    port_option: &'static str,
    /// Matches this node's address.
    address_option: &'static str,
    /// Makes `xt_recent` look up this node's address.
    recent_option: &'static str,
}

const DIRECTIONS: [Direction; 2] = [
    Direction {
        builtin_chain: "INPUT",
        own_chain: "cias-in",
        port_option: "--dport",
        address_option: "-d",
        recent_option: "--rdest",
    },
    Direction {
        builtin_chain: "OUTPUT",
        own_chain: "cias-out",
        port_option: "--sport",
        address_option: "-s",
        recent_option: "--rsource",
    },
];

/// Who may reach the metadata server while the lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Admission {
    /// Nobody: if a metadata server runs, it has the metadata of an earlier term.
    Nobody,
    /// Chunkservers and metaloggers.
    Servers,
    /// Clients, too.
    All,
}

/// Controls the firewall rules of one node.
pub(crate) struct FirewallLease {
    root: Sysroot,
    /// The addresses at which this node's metadata server is reached.
    addresses: Vec<Ipv4Addr>,
    is_prepared: bool,
    admitted: Option<Admission>,
    is_blocking_writes: Option<bool>,
    /// The addresses that were last written to each list of peers.
    listed_peers: BTreeMap<&'static str, Vec<Ipv4Addr>>,
}

impl FirewallLease {
    pub(crate) fn new(root: &Sysroot, addresses: Vec<Ipv4Addr>) -> Self {
        Self {
            root: root.clone(),
            addresses,
            is_prepared: false,
            admitted: None,
            is_blocking_writes: None,
            listed_peers: BTreeMap::new(),
        }
    }

    fn has_list(&self, list: &str) -> bool {
        self.root
            .exists(&format!("{RECENT_LISTS_DIRECTORY}/{list}"))
    }

    /// Creates our chains without activating them, which proves that this kernel has what they
    /// need.
    pub(crate) fn prepare(&mut self, runner: &dyn Runner) -> Result<()> {
        // A daemon that has just started always replaces the rules, which may be another release's.
        if self.is_prepared && self.has_list("cias-clients") && self.has_list("cias-closed") {
            return Ok(());
        }

        self.admitted = None;
        restore(&System::new(self.root.clone(), runner), &chain_rules())?;
        self.is_prepared = true;
        Ok(())
    }

    /// Activates the rules, and restores them if somebody has removed them.
    pub(crate) fn enforce(&mut self, runner: &dyn Runner) -> Result<()> {
        self.prepare(runner)?;

        // Each of these rules names a list of its own, so a missing list reveals a missing rule.
        let mut missing_rules = Vec::new();
        for Direction {
            builtin_chain,
            own_chain,
            port_option,
            ..
        } in DIRECTIONS
        {
            if !self.has_list(own_chain) {
                missing_rules.push(format!("-I {builtin_chain} -p tcp {port_option} {METADATA_SERVER_PORTS} -m recent ! --rcheck --name {own_chain} -j {own_chain}"));
            }
        }

        if !self.has_list("cias-frozen") {
            self.is_blocking_writes = None;
            missing_rules.extend(SHARED_STORAGE_PORTS.map(|port| {
format!("-I OUTPUT ! -d 127.0.0.1 -p tcp --dport {port} -m recent --rcheck --rsource --name cias-frozen -j DROP")
}));
        }

        let recent = format!(
            "-m recent --rcheck --seconds {}",
            ElectorTiming::default().lease.as_secs()
        );
        let is_missing = |list: &&str| !self.has_list(&format!("cias-{list}"));
        for list in IGNORED_ADVERT_LISTS.into_iter().filter(is_missing) {
            missing_rules.push(format!(
                "-I INPUT -p {VRRP_PROTOCOL} {recent} --rsource --name cias-{list} -j DROP"
            ));
        }
        for list in UNREACHABLE_CHUNKSERVER_LISTS.into_iter().filter(is_missing) {
            missing_rules.push(format!(
                "-I OUTPUT -p tcp --dport {CHUNKSERVER_PORT} {recent} --rdest --name cias-{list} {REJECT_WITH_RESET}"
            ));
        }

        if missing_rules.is_empty() {
            return Ok(());
        }
        restore(&System::new(self.root.clone(), runner), &missing_rules)
    }

    /// Clears the slot's grant, and then restarts its timer.
    pub(crate) fn restart_slot(&self, slot: usize) -> Result<()> {
        self.set_flag(&format!("given{slot}"), false)?;
        self.set_flag(&format!("asked{slot}"), true)
    }

    /// Grants the slot: the ports are open until the slot's timer expires.
    pub(crate) fn grant_slot(&self, slot: usize) -> Result<()> {
        self.set_flag(&format!("given{slot}"), true)
    }

    /// Clears the grants of all slots, which closes the ports at once.
    pub(crate) fn revoke_slots(&self) -> Result<()> {
        (0..LEASE_SLOTS).try_for_each(|slot| self.set_flag(&format!("given{slot}"), false))
    }

    /// Sets who may connect while the ports are open.
    pub(crate) fn admit(&mut self, admitted: Admission) -> Result<()> {
        if self.admitted == Some(admitted) {
            return Ok(());
        }

        // If only one of the writes succeeds, the kernel has neither the old nor the new state.
        self.admitted = None;
        self.set_flag("clients", admitted == Admission::All)?;
        self.set_flag("servers", admitted >= Admission::Servers)?;
        self.admitted = Some(admitted);
        Ok(())
    }

    /// Cuts this node off from shared storage, or reconnects it. Its mounts retry the last writes
    /// of frozen guests for ever, and those guests may have run elsewhere since.
    pub(crate) fn block_writes(&mut self, is_blocking: bool) -> Result<()> {
        if self.is_blocking_writes == Some(is_blocking) || is_left_out(Precaution::HoldWrites) {
            return Ok(());
        }

        self.is_blocking_writes = None;
        self.set_flag("frozen", is_blocking)?;
        self.is_blocking_writes = Some(is_blocking);
        Ok(())
    }

    /// Drops the VRRP advertisements of `nodes` for the length of one lease. Otherwise keepalived
    /// would give the VIP up to any higher priority, such as that of a former Master that wakes
    /// from a hang.
    pub(crate) fn ignore_adverts(&mut self, nodes: &[Ipv4Addr]) -> Result<()> {
        self.list_peers(IGNORED_ADVERT_LISTS, nodes)
    }

    /// Makes connections to the chunkservers of `nodes` fail at once, for the length of one lease.
    /// A write that is forwarded to a dead chunkserver would otherwise wait for 25 s.
    pub(crate) fn refuse_chunkservers(&mut self, nodes: &[Ipv4Addr]) -> Result<()> {
        self.list_peers(UNREACHABLE_CHUNKSERVER_LISTS, nodes)
    }

    fn list_peers(&mut self, lists: [&'static str; 2], nodes: &[Ipv4Addr]) -> Result<()> {
        let mut parts = nodes.chunks(LIST_CAPACITY);
        for list in lists {
            let part = parts.next().unwrap_or_default();
            if self.listed_peers.get(list).is_none_or(|last| last != part) {
                self.set_flag(list, false)?;
            }
            self.add_to_list(list, part)?;
            self.listed_peers.insert(list, part.to_vec());
        }
        Ok(())
    }

    fn set_flag(&self, list: &str, is_set: bool) -> Result<()> {
        if is_set {
            self.add_to_list(list, &self.addresses)
        } else {
            // A slash empties the list.
            self.write_list_command(list, "/")
        }
    }

    fn add_to_list(&self, list: &str, addresses: &[Ipv4Addr]) -> Result<()> {
        addresses
            .iter()
            .try_for_each(|address| self.write_list_command(list, &format!("+{address}")))
    }

    fn write_list_command(&self, list: &str, command: &str) -> Result<()> {
        let file = format!("{RECENT_LISTS_DIRECTORY}/cias-{list}");
        files::write_kernel_file(&self.root.path(&file), &format!("{command}\n"))
    }
}

/// The rules of our own chains.
///
/// Peers that are not admitted get a reset, because clients retry sooner after a reset than after a
/// timeout. But a client's connection to the previous Master is kept waiting until the client can
/// have a new one (`failover::reconnect`). The failover manager itself reaches the server at
/// 127.0.0.1.
fn chain_rules() -> Vec<String> {
    let seconds = if is_left_out(Precaution::Lease) {
        3600
    } else {
        ElectorTiming::default().lease.as_secs()
    };

    let mut rules = Vec::new();
    for Direction { own_chain, .. } in DIRECTIONS {
        rules.push(format!(":{own_chain} - [0:0]"));
    }
    for Direction {
        own_chain,
        address_option,
        ..
    } in DIRECTIONS
    {
        rules.push(format!(
            "-A {own_chain} {address_option} 127.0.0.1 -j RETURN"
        ));
    }

    rules.extend([
        "-A cias-in -p tcp --dport 9421 ! --syn -m recent ! --rcheck --rdest --name cias-clients -j DROP"
            .to_owned(),
        format!("-A cias-in -p tcp -m recent ! --rcheck --rdest --name cias-servers {REJECT_WITH_RESET}"),
        format!("-A cias-in -p tcp --dport 9421 -m recent ! --rcheck --rdest --name cias-clients {REJECT_WITH_RESET}"),
        "-A cias-out -p tcp --tcp-flags RST RST -j RETURN".to_owned(),
        // What `cias_host::tickle` sends.
        "-A cias-out -o lo -p tcp --tcp-flags URG URG -j RETURN".to_owned(),
    ]);

    // The lease itself: a packet passes if some slot has both a running timer and a grant.
    for Direction {
        own_chain,
        recent_option,
        ..
    } in DIRECTIONS
    {
        for slot in 0..LEASE_SLOTS {
            rules.push(format!(
                "-A {own_chain} -m recent --rcheck {recent_option} --seconds {seconds} --name cias-asked{slot} \
                 -m recent --rcheck {recent_option} --name cias-given{slot} -j RETURN"
));
        }
    }

    rules.push("-A cias-in -j DROP".to_owned());
    rules.push("-A cias-out -m recent ! --rcheck --name cias-closed -j DROP".to_owned());
    rules
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::network::{in_new_network, shell};

    use super::*;

    #[test]
    fn a_write_that_the_kernel_refused_is_tried_again() {
        let tree = Tree::from_text("/proc/\n");
        let mut firewall = FirewallLease::new(&tree.root(), vec![Ipv4Addr::new(10, 254, 0, 1)]);

        for _ in 0..2 {
            assert!(firewall.admit(Admission::Nobody).is_err());
            assert!(firewall.block_writes(true).is_err());
        }
    }
    #[test]
    fn the_kernel_keeps_all_nodes_of_the_largest_cluster() {
        cias_host::needs_root!();
        in_new_network(|| {
            // `/proc/net` shows the network namespace of the process, but this thread has its own.
            let tree = Tree::from_text("/proc/\n");
            std::os::unix::fs::symlink("/proc/thread-self/net", tree.root().path("/proc/net"))
                .unwrap();
            let mut firewall = FirewallLease::new(&tree.root(), vec![Ipv4Addr::new(10, 254, 0, 1)]);
            firewall
                .enforce(&cias_platform::programs::quiet_runner())
                .unwrap();

            for count in [128, 3] {
                let nodes: Vec<_> = (1..=count)
                    .map(|position| Ipv4Addr::new(10, 254, 1, position))
                    .collect();
                firewall.ignore_adverts(&nodes).unwrap();
                firewall.refuse_chunkservers(&nodes).unwrap();

                for kind in ["ignored", "silent"] {
                    let listed = shell(&format!("cat {RECENT_LISTS_DIRECTORY}/cias-{kind}*"));
                    assert_eq!(listed.lines().count(), nodes.len(), "{kind}");
                }
            }
        });
    }
}
