//! Everything that the election daemon reads from its machine or does to it.
//!
//! The daemon has no effects but these, so the simulator runs it unchanged on a simulated machine.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::halt;
use super::lease::{Admitted, Lease};
use super::sockets::Sockets;
use super::view::{self, Report, View};
use crate::election::{Draw, MachineId, Nonce, nonces};
use crate::host::watchdog::Watchdog;
use crate::host::{clock, files, port};
use crate::master::guests::processes;
use crate::master::resident::Node;
use crate::state::role::VIEW;
use cias_election::master::life::WATCHDOG;
use cias_election::master::wire::{self, Halt, Heard, Letter, Wire, Word};

/// A change to the firewall. Each variant stands for the method of [`Lease`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Enforce,
    Prepare,
    Stamp(usize),
    Open(usize),
    Close,
    Admit(Admitted),
    HoldWrites(bool),
    IgnoreAdverts(Vec<Ipv4Addr>),
    RefuseChunkservers(Vec<Ipv4Addr>),
}

/// The machine as the election daemon sees it.
pub(super) trait Platform {
    /// The time on the monotonic clock.
    fn now(&self) -> Duration;

    fn draw(&mut self) -> Nonce;

    /// Must the daemon exit, either to be restarted or because the machine is shutting down?
    fn is_outdated(&self) -> bool;

    /// The failover manager's last report.
    fn report(&self) -> Report;

    /// Makes the daemon's state available to the other programs.
    fn publish(&mut self, view: &View) -> Result<()>;

    /// Removes `file`, which a command creates to request something. Returns whether it existed.
    fn take_request(&mut self, file: &str) -> Result<bool>;

    /// What this node knows of a shutdown.
    fn halt(&self) -> Option<Halt>;

    /// Has keepalived given this node the VIP?
    fn has_vip(&self) -> Result<bool>;

    /// Sends an election message to one node, or to all.
    fn send_letter(&mut self, to: Option<MachineId>, envelope: Letter) -> Result<()>;

    /// Sends a heartbeat or a grant to one node, or to all.
    fn send_word(&mut self, to: Option<MachineId>, message: Word) -> Result<()>;

    fn filter(&mut self, change: Filter) -> Result<()>;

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

pub(super) struct Machine<'n> {
    node: &'n Node,
    host: cias_host::runner::Host<'static>,
    wire: Wire,
    sockets: Sockets,
    lease: Lease,
    watchdog: Option<Watchdog>,
    draw: Draw,
}

impl<'n> Machine<'n> {
    /// Opens the sockets, and checks that the kernel has what the firewall rules need.
    pub fn open(node: &'n Node) -> Result<Self> {
        let network = &node.site.network;
        let host = cias_platform::programs::quiet_runner();

        let wan = network.wan_address.map(|wan| wan.address);
        let addresses = [network.vip, node.place.address]
            .into_iter()
            .chain(wan)
            .collect();
        let mut lease = Lease::new(&node.root, addresses);
        lease.prepare(&host)?;

        let wire = Wire::new(&wire::key(&node.site.secrets.key)?, node.id, nonces()?)?;
        let sockets = Sockets::open(network.witness)?;
        Ok(Self {
            node,
            host,
            wire,
            sockets,
            lease,
            watchdog: None,
            draw: nonces()?,
        })
    }

    /// Returns the frames that have arrived, after waiting at most `timeout` for the first one.
    pub fn receive(&mut self, timeout: Duration) -> Result<Vec<Vec<u8>>> {
        self.sockets.receive(timeout)
    }

    /// Verifies and decodes a frame. If the handshake calls for a reply, sends it.
    pub fn read(&mut self, frame: &[u8]) -> Result<Heard> {
        let decoded = self.wire.read(frame, clock::monotonic())?;
        if let Heard::Reply(reply) = &decoded {
            self.sockets.send(reply)?;
        }
        Ok(decoded)
    }
}

impl Platform for Machine<'_> {
    fn now(&self) -> Duration {
        clock::monotonic()
    }

    fn draw(&mut self) -> Nonce {
        (self.draw)()
    }

    fn is_outdated(&self) -> bool {
        self.node.is_outdated()
    }

    fn report(&self) -> Report {
        Report::last(&self.node.root)
    }

    fn publish(&mut self, view: &View) -> Result<()> {
        view::publish(&self.node.root, VIEW, view)
    }

    fn take_request(&mut self, file: &str) -> Result<bool> {
        if !self.node.root.has(file) {
            return Ok(false);
        }
        files::remove(&self.node.root.path(file))?;
        Ok(true)
    }

    fn halt(&self) -> Option<Halt> {
        halt::read(&self.node.root)
    }

    fn has_vip(&self) -> Result<bool> {
        port::has(self.node.site.network.vip)
    }

    fn send_letter(&mut self, to: Option<MachineId>, envelope: Letter) -> Result<()> {
        self.sockets.send(&self.wire.write(to, envelope)?)
    }

    fn send_word(&mut self, to: Option<MachineId>, message: Word) -> Result<()> {
        self.sockets.send(&self.wire.say(to, message)?)
    }

    fn filter(&mut self, change: Filter) -> Result<()> {
        match change {
            Filter::Enforce => self.lease.enforce(&self.host),
            Filter::Prepare => self.lease.prepare(&self.host),
            Filter::Stamp(slot) => self.lease.stamp(slot),
            Filter::Open(slot) => self.lease.open(slot),
            Filter::Close => self.lease.close(),
            Filter::Admit(admitted) => self.lease.admit(admitted),
            Filter::HoldWrites(is_blocking) => self.lease.hold_writes(is_blocking),
            Filter::IgnoreAdverts(nodes) => self.lease.ignore_adverts(&nodes),
            Filter::RefuseChunkservers(nodes) => self.lease.refuse_chunkservers(&nodes),
        }
    }

    fn running_guests(&self) -> BTreeMap<u32, Pid> {
        processes::running(&self.node.root)
    }

    fn signal(&mut self, process: Pid, signal: Signal) {
        processes::signal(process, signal);
    }

    fn arm_watchdog(&mut self) -> Result<()> {
        self.watchdog = Some(Watchdog::arm(&self.node.root, WATCHDOG)?);
        Ok(())
    }

    fn feed_watchdog(&mut self) -> Result<()> {
        self.watchdog.as_mut().map_or(Ok(()), Watchdog::feed)
    }

    fn disarm_watchdog(&mut self) -> Result<()> {
        self.watchdog.take().map_or(Ok(()), Watchdog::disarm)
    }
}
