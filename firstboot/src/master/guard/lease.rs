//! The kernel's part: rules that close the metadata server's ports unless the guard keeps them open.
//!
//! The rules never change. They look into lists of `xt_recent`, which the guard writes without starting a
//! program, and whose entries the kernel dates itself.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Result;

use super::state::SLOTS;
use super::timing::Timing;
use crate::host::failpoint::is_left_out;
use crate::host::files;
use crate::host::iptables::restore;
use crate::host::runner::Runner;
use crate::host::system::Sysroot;
use crate::services::keepalived::advert::PROTOCOL as VRRP;
use crate::services::moosefs::CHUNKS;

/// Where the kernel shows the lists. Each is there as long as a rule names it.
const LISTS: &str = "/proc/net/xt_recent";

/// How many addresses one list holds. The module's parameter for that cannot be changed while rules use it.
const LIST_CAPACITY: usize = 100;

/// The lists of nodes whose VRRP advertisements are dropped. Two lists hold all nodes of the largest cluster.
const IGNORED: [&str; 2] = ["ignored", "ignored2"];

/// The lists of nodes whose chunkservers are unreachable.
const SILENT: [&str; 2] = ["silent", "silent2"];

/// The ports for metaloggers, chunkservers and clients.
const PORTS: &str = "9419:9421";

const RESET: &str = "-j REJECT --reject-with tcp-reset";

/// The ports by which a node begins a write to shared storage: those of `MooseFS` and of NFS.
const STORAGE: [u16; 2] = [9421, 2049];

/// For each direction: the kernel's chain, ours, and the options for this node's port, for its address, and for
/// looking that address up in a list.
const WAYS: [[&str; 5]; 2] = [
    ["INPUT", "cias-in", "--dport", "-d", "--rdest"],
    ["OUTPUT", "cias-out", "--sport", "-s", "--rsource"],
];

/// Who may reach the metadata server while the lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admitted {
    /// Nobody: a server that runs has metadata of an earlier reign.
    Nobody,
    /// Chunkservers and metaloggers.
    Servers,
    /// Clients, too.
    All,
}

/// The lease of one node.
pub struct Lease {
    root: Sysroot,
    /// The addresses at which its metadata server is reached.
    addresses: Vec<Ipv4Addr>,
    is_prepared: bool,
    admitted: Option<Admitted>,
    is_holding: Option<bool>,
    /// What was last put into the lists of other nodes.
    renewed: BTreeMap<&'static str, Vec<Ipv4Addr>>,
}

impl Lease {
    /// For a node with these addresses.
    pub fn new(root: &Sysroot, addresses: Vec<Ipv4Addr>) -> Self {
        Self {
            root: root.clone(),
            addresses,
            is_prepared: false,
            admitted: None,
            is_holding: None,
            renewed: BTreeMap::new(),
        }
    }

    fn has(&self, list: &str) -> bool {
        self.root.has(&format!("{LISTS}/{list}"))
    }

    /// Makes the rules without putting them in force, which shows that this kernel has what they need.
    pub fn prepare(&mut self, runner: &dyn Runner) -> Result<()> {
        // A guard that has just started replaces the rules, which may be those of another version.
        if self.is_prepared && self.has("cias-clients") && self.has("cias-closed") {
            return Ok(());
        }
        self.admitted = None;
        restore(runner, &rules()).inspect(|()| self.is_prepared = true)
    }

    /// Puts the rules in force, also after somebody has removed them.
    pub fn enforce(&mut self, runner: &dyn Runner) -> Result<()> {
        self.prepare(runner)?;
        // Each jump names an empty list of its own, which shows that the jump is there.
        let missing = WAYS.iter().filter(|[_, own, ..]| !self.has(own));
        let jumps = missing.map(|[chain, own, port, ..]| {
            format!("-I {chain} -p tcp {port} {PORTS} -m recent ! --rcheck --name {own} -j {own}")
        });
        let mut jumps: Vec<String> = jumps.collect();
        if !self.has("cias-frozen") {
            self.is_holding = None;
            jumps.extend(STORAGE.map(|port| {
                format!("-I OUTPUT ! -d 127.0.0.1 -p tcp --dport {port} -m recent --rcheck --rsource --name cias-frozen -j DROP")
            }));
        }
        let recent = format!(
            "-m recent --rcheck --seconds {}",
            Timing::default().gate.as_secs()
        );
        let is_missing = |list: &&str| !self.has(&format!("cias-{list}"));
        for list in IGNORED.into_iter().filter(is_missing) {
            jumps.push(format!(
                "-I INPUT -p {VRRP} {recent} --rsource --name cias-{list} -j DROP"
            ));
        }
        for list in SILENT.into_iter().filter(is_missing) {
            jumps.push(format!(
                "-I OUTPUT -p tcp --dport {CHUNKS} {recent} --rdest --name cias-{list} {RESET}"
            ));
        }
        if jumps.is_empty() {
            Ok(())
        } else {
            restore(runner, &jumps)
        }
    }

    /// Takes a slot's word back, and has its term begin now.
    pub fn stamp(&self, slot: usize) -> Result<()> {
        self.set(&format!("given{slot}"), false)?;
        self.set(&format!("asked{slot}"), true)
    }

    /// Opens the ports for the rest of this slot's term.
    pub fn open(&self, slot: usize) -> Result<()> {
        self.set(&format!("given{slot}"), true)
    }

    /// Closes the ports now.
    pub fn close(&self) -> Result<()> {
        (0..SLOTS).try_for_each(|slot| self.set(&format!("given{slot}"), false))
    }

    /// Says who gets in while the ports are open.
    pub fn admit(&mut self, who: Admitted) -> Result<()> {
        if self.admitted.replace(who) != Some(who) {
            self.set("clients", who == Admitted::All)?;
            self.set("servers", who >= Admitted::Servers)?;
        }
        Ok(())
    }

    /// Keeps this node from shared storage, or lets it back. Its mounts repeat the last writes of frozen guests
    /// for ever, and those guests may have run elsewhere since.
    pub fn hold_writes(&mut self, is_holding: bool) -> Result<()> {
        if self.is_holding.replace(is_holding) == Some(is_holding) || is_left_out("hold") {
            Ok(())
        } else {
            self.set("frozen", is_holding)
        }
    }

    /// Keeps the adverts of these `nodes` from this node's keepalived for one more term. It would give the
    /// addresses up to any higher priority, such as that of a former Master that wakes from a hang.
    pub fn ignore_adverts(&mut self, nodes: &[Ipv4Addr]) -> Result<()> {
        self.renew(IGNORED, nodes)
    }

    /// Has connections to the chunkservers of these `nodes` fail at once, for one more term. A write that is passed
    /// on to a dead one would otherwise wait for 25 s.
    pub fn refuse_chunkservers(&mut self, nodes: &[Ipv4Addr]) -> Result<()> {
        self.renew(SILENT, nodes)
    }

    fn renew(&mut self, lists: [&'static str; 2], nodes: &[Ipv4Addr]) -> Result<()> {
        let mut parts = nodes.chunks(LIST_CAPACITY);
        for list in lists {
            let part = parts.next().unwrap_or_default();
            if self.renewed.get(list).is_none_or(|last| last != part) {
                self.set(list, false)?;
            }
            self.add(list, part)?;
            self.renewed.insert(list, part.to_vec());
        }
        Ok(())
    }

    fn set(&self, list: &str, is_listed: bool) -> Result<()> {
        if is_listed {
            self.add(list, &self.addresses)
        } else {
            self.tell(list, "/")
        }
    }

    fn add(&self, list: &str, addresses: &[Ipv4Addr]) -> Result<()> {
        addresses
            .iter()
            .try_for_each(|address| self.tell(list, &format!("+{address}")))
    }

    fn tell(&self, list: &str, word: &str) -> Result<()> {
        files::tell_kernel(
            &self.root.path(&format!("{LISTS}/cias-{list}")),
            &format!("{word}\n"),
        )
    }
}

/// The rules of our chains. Those who may not come in are reset, because clients try again sooner after a reset
/// than after silence. But a client's connection to the last Master is kept waiting until it can have a new one
/// (`steward::reconnect`). The steward itself reaches the server at 127.0.0.1.
fn rules() -> Vec<String> {
    let seconds = if is_left_out("lease") {
        3600
    } else {
        Timing::default().gate.as_secs()
    };
    let mut rules: Vec<String> = WAYS
        .iter()
        .map(|[_, own, ..]| format!(":{own} - [0:0]"))
        .collect();
    rules.extend(
        WAYS.map(|[_, own, _, address, _]| format!("-A {own} {address} 127.0.0.1 -j RETURN")),
    );
    rules.extend([
        "-A cias-in -p tcp --dport 9421 ! --syn -m recent ! --rcheck --rdest --name cias-clients -j DROP"
            .to_owned(),
        format!("-A cias-in -p tcp -m recent ! --rcheck --rdest --name cias-servers {RESET}"),
        format!("-A cias-in -p tcp --dport 9421 -m recent ! --rcheck --rdest --name cias-clients {RESET}"),
        "-A cias-out -p tcp --tcp-flags RST RST -j RETURN".to_owned(),
        // What `host::tickle` sends.
        "-A cias-out -o lo -p tcp --tcp-flags URG URG -j RETURN".to_owned(),
    ]);
    for [_, own, _, _, side] in WAYS {
        rules.extend((0..SLOTS).map(|slot| {
            format!(
                "-A {own} -m recent --rcheck {side} --seconds {seconds} --name cias-asked{slot} \
                 -m recent --rcheck {side} --name cias-given{slot} -j RETURN"
            )
        }));
    }
    rules.extend(
        [
            "-A cias-in -j DROP",
            "-A cias-out -m recent ! --rcheck --name cias-closed -j DROP",
        ]
        .map(String::from),
    );
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::iptables::testing::{in_new_network, shell};
    use crate::host::runner::Host;
    use crate::tree::Tree;

    #[test]
    fn the_kernel_keeps_all_nodes_of_the_largest_cluster() {
        in_new_network(|| {
            // `/proc/net` is that of the process, and this thread has its own.
            let tree = Tree::from_text("/proc/\n");
            std::os::unix::fs::symlink("/proc/thread-self/net", tree.root().path("/proc/net"))
                .unwrap();
            let mut lease = Lease::new(&tree.root(), vec![Ipv4Addr::new(10, 254, 0, 1)]);
            lease.enforce(&Host::new(|_| ())).unwrap();

            for count in [128, 3] {
                let nodes: Vec<_> = (1..=count)
                    .map(|position| Ipv4Addr::new(10, 254, 1, position))
                    .collect();
                lease.ignore_adverts(&nodes).unwrap();
                lease.refuse_chunkservers(&nodes).unwrap();

                for kind in ["ignored", "silent"] {
                    let listed = shell(&format!("cat {LISTS}/cias-{kind}*"));
                    assert_eq!(listed.lines().count(), nodes.len(), "{kind}");
                }
            }
        });
    }
}
