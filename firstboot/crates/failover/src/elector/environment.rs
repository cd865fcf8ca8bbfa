//! Everything that the election daemon reads from its machine or does to it.
//!
//! The daemon has no effects but these, so the simulator runs it unchanged on a simulated machine.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::{self, ElectorView, FailoverReport};
use cias_election::founder::{MachineId, Nonce, NonceSource, random_nonces};
use cias_election::master::guest_lease::WATCHDOG_TIMEOUT;
use cias_election::master::wire::{
    self, DecodedFrame, ElectorChannel, Envelope, LeaseMessage, ShutdownScope,
};
use cias_guests::local::processes;
use cias_host::runner::HostRunner;
use cias_host::watchdog::Watchdog;
use cias_host::{clock, files, interfaces};
use cias_platform::capabilities;
use cias_state::role::ELECTOR_VIEW_FILE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::firewall::{Admission, FirewallLease};
use super::shutdown;
use super::sockets::ElectorSockets;

/// A change to the firewall. Each variant stands for the [`FirewallLease`] method of that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FirewallChange {
    Enforce,
    Prepare,
    RestartSlot(usize),
    GrantSlot(usize),
    RevokeSlots,
    Admit(Admission),
    BlockWrites(bool),
    IgnoreAdverts(Vec<Ipv4Addr>),
    RefuseChunkservers(Vec<Ipv4Addr>),
}

/// The machine as the election daemon sees it.
pub(crate) trait DaemonEnvironment {
    /// The time on the monotonic clock.
    fn now(&self) -> Duration;

    fn next_nonce(&mut self) -> Nonce;

    /// Must the daemon exit, either to be restarted or because the machine is shutting down?
    fn must_exit(&self) -> bool;

    /// The failover manager's last report.
    fn failover_report(&self) -> FailoverReport;

    /// Makes the daemon's state available to the other programs.
    fn publish(&mut self, view: &ElectorView) -> Result<()>;

    /// Removes `file`, which a command creates to request something. Returns whether it existed.
    fn take_request(&mut self, file: &str) -> Result<bool>;

    /// What this node knows of a shutdown.
    fn shutdown_scope(&self) -> Option<ShutdownScope>;

    /// Has keepalived given this node the VIP?
    fn has_vip(&self) -> Result<bool>;

    /// Sends an election message to one node, or to all.
    fn send_envelope(&mut self, to: Option<MachineId>, envelope: Envelope) -> Result<()>;

    /// Sends a heartbeat or a grant to one node, or to all.
    fn send_lease_message(&mut self, to: Option<MachineId>, message: LeaseMessage) -> Result<()>;

    fn change_firewall(&mut self, change: FirewallChange) -> Result<()>;

    /// May the daemon open the watchdog and freeze guests on this platform?
    fn fences_guests(&self) -> bool;

    /// The process of each virtual machine that runs here.
    fn running_guests(&self) -> BTreeMap<u32, Pid>;

    /// Sends a signal to a guest's process.
    fn signal(&mut self, process: Pid, signal: Signal);

    /// Opens the watchdog, which arms it.
    fn arm_watchdog(&mut self) -> Result<()>;

    /// Feeds the watchdog, if this process has opened it.
    fn feed_watchdog(&mut self) -> Result<()>;

    /// Disarms the watchdog, if this process has opened it.
    fn disarm_watchdog(&mut self) -> Result<()>;
}

pub(super) struct RealMachine<'n> {
    node: &'n VotingNode,
    runner: HostRunner<'static>,
    channel: ElectorChannel,
    sockets: ElectorSockets,
    firewall: FirewallLease,
    fences_guests: bool,
    watchdog: Option<Watchdog>,
    nonces: NonceSource,
}

impl<'n> RealMachine<'n> {
    /// Opens the sockets, and checks that the kernel has what the firewall rules need.
    pub(crate) fn open(node: &'n VotingNode) -> Result<Self> {
        let network = &node.site.network;
        let runner = cias_platform::programs::quiet_runner();

        let wan = network.wan_address.map(|wan| wan.address);
        let addresses = [network.vip, node.identity.address]
            .into_iter()
            .chain(wan)
            .collect();
        let mut firewall = FirewallLease::new(&node.root, addresses);
        firewall.prepare(&runner)?;

        let channel = ElectorChannel::new(
            &wire::derive_key(&node.site.secrets.key)?,
            node.id,
            random_nonces()?,
        )?;
        let sockets = ElectorSockets::open(network.witness)?;
        Ok(Self {
            node,
            runner,
            channel,
            sockets,
            firewall,
            fences_guests: capabilities::of(&node.root).fences_guests,
            watchdog: None,
            nonces: random_nonces()?,
        })
    }

    /// Returns the frames that have arrived, after waiting at most `timeout` for the first one.
    pub(crate) fn receive_frames(&mut self, timeout: Duration) -> Result<Vec<Vec<u8>>> {
        self.sockets.receive(timeout)
    }

    /// Verifies and decodes a frame. If the handshake calls for a reply, sends it.
    pub(crate) fn decode_frame(&mut self, frame: &[u8]) -> Result<DecodedFrame> {
        let decoded = self.channel.decode(frame, clock::monotonic())?;
        if let DecodedFrame::Reply(reply) = &decoded {
            self.sockets.send(reply)?;
        }
        Ok(decoded)
    }
}

impl DaemonEnvironment for RealMachine<'_> {
    fn now(&self) -> Duration {
        clock::monotonic()
    }

    fn next_nonce(&mut self) -> Nonce {
        (self.nonces)()
    }

    fn must_exit(&self) -> bool {
        self.node.must_exit()
    }

    fn failover_report(&self) -> FailoverReport {
        FailoverReport::read_last(&self.node.root)
    }

    fn publish(&mut self, view: &ElectorView) -> Result<()> {
        view::publish(&self.node.root, ELECTOR_VIEW_FILE, view)
    }

    fn take_request(&mut self, file: &str) -> Result<bool> {
        if !self.node.root.exists(file) {
            return Ok(false);
        }
        files::remove(&self.node.root.path(file))?;
        Ok(true)
    }

    fn shutdown_scope(&self) -> Option<ShutdownScope> {
        shutdown::detect_shutdown(&self.node.root)
    }

    fn has_vip(&self) -> Result<bool> {
        interfaces::has_address(self.node.site.network.vip)
    }

    fn send_envelope(&mut self, to: Option<MachineId>, envelope: Envelope) -> Result<()> {
        self.sockets
            .send(&self.channel.encode_envelope(to, envelope)?)
    }

    fn send_lease_message(&mut self, to: Option<MachineId>, message: LeaseMessage) -> Result<()> {
        self.sockets
            .send(&self.channel.encode_lease_message(to, message)?)
    }

    fn change_firewall(&mut self, change: FirewallChange) -> Result<()> {
        match change {
            FirewallChange::Enforce => self.firewall.enforce(&self.runner),
            FirewallChange::Prepare => self.firewall.prepare(&self.runner),
            FirewallChange::RestartSlot(slot) => self.firewall.restart_slot(slot),
            FirewallChange::GrantSlot(slot) => self.firewall.grant_slot(slot),
            FirewallChange::RevokeSlots => self.firewall.revoke_slots(),
            FirewallChange::Admit(admitted) => self.firewall.admit(admitted),
            FirewallChange::BlockWrites(is_blocking) => self.firewall.block_writes(is_blocking),
            FirewallChange::IgnoreAdverts(nodes) => self.firewall.ignore_adverts(&nodes),
            FirewallChange::RefuseChunkservers(nodes) => self.firewall.refuse_chunkservers(&nodes),
        }
    }

    fn fences_guests(&self) -> bool {
        self.fences_guests
    }

    fn running_guests(&self) -> BTreeMap<u32, Pid> {
        processes::running(&self.node.root)
    }

    fn signal(&mut self, process: Pid, signal: Signal) {
        processes::signal(process, signal);
    }

    fn arm_watchdog(&mut self) -> Result<()> {
        self.watchdog = Some(Watchdog::arm(&self.node.root, WATCHDOG_TIMEOUT)?);
        Ok(())
    }

    fn feed_watchdog(&mut self) -> Result<()> {
        self.watchdog.as_mut().map_or(Ok(()), Watchdog::feed)
    }

    fn disarm_watchdog(&mut self) -> Result<()> {
        self.watchdog.take().map_or(Ok(()), Watchdog::disarm)
    }
}
