//! The Ethernet switch between the VMs. Its ports are Unix sockets, on which each frame follows its
//! length, as QEMU's `-netdev stream` has it.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::{Context, Result, ensure};

use super::router::{ETHERNET_HEADER_BYTES, FakeRouter, arp_sender, is_for_forwarder};
use crate::qemu::escape;

/// The forwarder's number among the servers, and that of its port, which is added first.
pub(super) const FORWARDER: usize = 0;

/// The bond whose segment is the LAN.
pub(super) const LAN_BOND: usize = 0;

/// Further frames for a VM that takes none are dropped, so that it does not hold up the others.
const QUEUED_FRAMES: usize = 1024;

/// More than the largest MTU.
const MAX_FRAME_BYTES: usize = 1 << 17;

/// No switch passes frames to these addresses. With LACP, a NIC would hear several partners.
const LINK_LOCAL_PREFIX: [u8; 5] = [1, 0x80, 0xc2, 0, 0];

const VLAN_ETHERTYPE: [u8; 2] = [0x81, 0];

struct SwitchPort {
    server: usize,
    bond: usize,
    queue: Option<SyncSender<Vec<u8>>>,
}

impl SwitchPort {
    fn send(&self, frame: &[u8]) {
        if let (Some(queue), Ok(length)) = (&self.queue, u32::try_from(frame.len())) {
            // The queue is full, or the VM is off.
            let _ = queue.try_send([&length.to_be_bytes(), frame].concat());
        }
    }
}

struct SwitchState {
    ports: Vec<SwitchPort>,
    /// By bond and MAC address.
    learned_ports: BTreeMap<(usize, Vec<u8>), usize>,
    address_holders: BTreeMap<Ipv4Addr, usize>,
    /// What follows the MAC addresses in a frame of the LAN; empty if that is untagged.
    lan_tag: Vec<u8>,
    router: FakeRouter,
}

impl SwitchState {
    fn tagged(&self, frame: &[u8]) -> Vec<u8> {
        [&frame[..12], &self.lan_tag, &frame[12..]].concat()
    }

    fn receive(&mut self, port: usize, frame: &[u8]) {
        if port == FORWARDER {
            return self.pass_to_servers(port, &self.tagged(frame));
        }
        self.pass_to_servers(port, frame);

        let source = &self.ports[port];
        if source.bond == LAN_BOND
            && let Some(rest) = frame[12..].strip_prefix(self.lan_tag.as_slice())
        {
            let untagged = [&frame[..12], rest].concat();
            if let Some(address) = arp_sender(&untagged) {
                self.address_holders.insert(address, source.server);
            }
            if let Some(reply) = self.router.reply_to(&untagged) {
                source.send(&self.tagged(&reply));
            } else if is_for_forwarder(&untagged, self.router.mac()) {
                self.ports[FORWARDER].send(&untagged);
            }
        }
    }

    fn pass_to_servers(&mut self, port: usize, frame: &[u8]) {
        let SwitchPort { server, bond, .. } = self.ports[port];
        self.learned_ports
            .insert((bond, frame[6..12].to_vec()), port);
        let known = self.learned_ports.get(&(bond, frame[..6].to_vec()));
        for (index, other) in self.ports.iter().enumerate() {
            let is_peer = other.bond == bond && ![server, FORWARDER].contains(&other.server);
            if is_peer && known.is_none_or(|known| *known == index) {
                other.send(frame);
            }
        }
    }
}

/// Its threads end with the process.
#[derive(Clone)]
pub(super) struct VirtualSwitch {
    state: Arc<Mutex<SwitchState>>,
    socket_directory: PathBuf,
}

impl VirtualSwitch {
    pub(super) fn new(vlan: Option<u16>, router: FakeRouter, socket_directory: &Path) -> Self {
        let state = SwitchState {
            ports: Vec::new(),
            learned_ports: BTreeMap::new(),
            address_holders: BTreeMap::new(),
            lan_tag: vlan.map_or(Vec::new(), |id| [VLAN_ETHERTYPE, id.to_be_bytes()].concat()),
            router,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            socket_directory: socket_directory.to_owned(),
        }
    }

    /// Adds a port to the segment of `bond`, and returns the value of `-netdev` that plugs into it.
    pub(super) fn add_port(&self, server: usize, bond: usize) -> Result<String> {
        let port = self.lock().ports.len();
        self.lock().ports.push(SwitchPort {
            server,
            bond,
            queue: None,
        });
        let path = self.socket_directory.join(format!("port-{port}"));
        let listener = UnixListener::bind(&path).with_context(|| {
            format!(
                "making the socket {}: set TMPDIR to a short path",
                path.display()
            )
        })?;

        let switch = self.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if let Err(error) = switch.serve(port, stream) {
                    log::debug!("server {server} has left port {port}: {error:#}");
                }
                switch
                    .lock()
                    .address_holders
                    .retain(|_, holder| *holder != server);
            }
        });
        Ok(format!(
            "stream,server=off,addr.type=unix,addr.path={}",
            escape(path.display())
        ))
    }

    /// For each address in the LAN, the running server that has last claimed it by ARP.
    pub(super) fn address_holders(&self) -> BTreeMap<Ipv4Addr, usize> {
        self.lock().address_holders.clone()
    }

    fn lock(&self) -> MutexGuard<'_, SwitchState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes frames until the connection ends.
    fn serve(&self, port: usize, mut stream: UnixStream) -> Result<()> {
        let mut reader = BufReader::new(stream.try_clone()?);
        let (queue, frames) = sync_channel(QUEUED_FRAMES);
        self.lock().ports[port].queue = Some(queue);
        thread::spawn(move || frames.iter().try_for_each(|frame| stream.write_all(&frame)));

        loop {
            let mut length = [0; 4];
            reader.read_exact(&mut length)?;
            let length = u32::from_be_bytes(length) as usize;
            ensure!(length <= MAX_FRAME_BYTES, "a frame has {length} bytes");

            let mut frame = vec![0; length];
            reader.read_exact(&mut frame)?;
            if length >= ETHERNET_HEADER_BYTES && !frame.starts_with(&LINK_LOCAL_PREFIX) {
                self.lock().receive(port, &frame);
            }
        }
    }
}
